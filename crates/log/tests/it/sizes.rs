//! A log's size in the `ottla-log-sizes` file is valid until the log is opened or another program uses the directory.
#![allow(clippy::unwrap_used, reason = "test code may panic")]

use std::path::Path;
use std::sync::Arc;

use ottla_log::storage::{Fault, SimStorage};
use ottla_log::{Checkpoint, CleanShutdown, LogDirectory, LogSize, Offsets, PartitionLog, Storage};
use ottla_types::{BrokerEpoch, Offset, TopicPartition, WallTime};

fn topic_partition(index: u32) -> TopicPartition {
    TopicPartition::parse(&format!("t-{index}")).unwrap()
}

fn write_marker(directory: &LogDirectory<SimStorage>, epoch: u64) {
    directory
        .write_clean_shutdown_marker(CleanShutdown { broker_epoch: Some(BrokerEpoch(epoch)) })
        .unwrap();
}

/// A directory with two logs after a clean shutdown in broker epoch 7.
fn cleanly_shut_down_dir() -> LogDirectory<SimStorage> {
    let directory = LogDirectory::open(Arc::new(SimStorage::new()), Path::new("/data")).unwrap();
    let size = |partition: TopicPartition| {
        let (storage, now) = (directory.storage().clone(), WallTime::default());
        let log = PartitionLog::create(
            storage,
            directory.path(),
            partition.clone(),
            None,
            Offset::ZERO,
            Arc::default(),
            now,
        );
        (partition, LogSize::of(&log.unwrap()))
    };
    directory
        .write_sizes(
            Some(BrokerEpoch(7)),
            [topic_partition(0), topic_partition(1)].map(size).into(),
        )
        .unwrap();
    write_marker(&directory, 7);
    directory
}

fn stored_partitions(directory: &LogDirectory<SimStorage>) -> Vec<TopicPartition> {
    directory.read_sizes().unwrap().into_keys().collect()
}

#[test]
fn sizes_outlive_the_clean_shutdown_marker_until_removed() {
    let directory = cleanly_shut_down_dir();
    directory.take_clean_shutdown_marker().unwrap();
    assert_eq!(stored_partitions(&directory), [topic_partition(0), topic_partition(1)]);
    directory.retain_sizes(|partition| *partition == topic_partition(1)).unwrap();
    assert_eq!(stored_partitions(&directory), [topic_partition(1)]);
    directory.storage().inject(Fault::any().out_of_descriptors());
    directory.retain_sizes(|_| false).unwrap();
    assert_eq!(stored_partitions(&directory), []);
}

#[test]
fn clean_shutdown_marker_with_another_epoch_discards_all_sizes() {
    let directory = cleanly_shut_down_dir();
    write_marker(&directory, 8);
    directory.take_clean_shutdown_marker().unwrap();
    assert_eq!(stored_partitions(&directory), []);
}

#[test]
fn changed_checkpoint_permanently_discards_the_partition_size() {
    for checkpoint in [Checkpoint::RecoveryPoints, Checkpoint::CleanerOffsets] {
        let directory = cleanly_shut_down_dir();
        directory.take_clean_shutdown_marker().unwrap();
        for offsets in [Offsets::from([(topic_partition(0), Offset(5))]), Offsets::new()] {
            directory.write_checkpoint(checkpoint, &offsets).unwrap();
            assert_eq!(stored_partitions(&directory), [topic_partition(1)], "{checkpoint:?}");
        }
    }
}

#[test]
fn sizes_file_is_discarded_if_corrupt_or_of_unknown_version() {
    for text in ["2 7\nt-0 0 0 0 0\n", "1 7\nt-0 0 0\n", "\0\0"] {
        let (directory, path) = (cleanly_shut_down_dir(), Path::new("/data/ottla-log-sizes"));
        directory.storage().replace_small(path, text.as_bytes()).unwrap();
        assert_eq!(stored_partitions(&directory), []);
        assert_eq!(directory.storage().read_small(path).unwrap(), None);
    }
}
