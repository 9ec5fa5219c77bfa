//! An entry of `ottla-log-sizes` is valid until its log is opened or another program has used the directory.
#![allow(clippy::unwrap_used, reason = "test code may panic")]

use std::path::Path;
use std::sync::Arc;

use ottla_log::storage::{Fault, SimStorage};
use ottla_log::{Checkpoint, CleanShutdown, LogDirectory, LogSize, Offsets, PartitionLog, Storage};
use ottla_types::{BrokerEpoch, Offset, TopicPartition, WallTime};

fn name(index: u32) -> TopicPartition {
    TopicPartition::parse(&format!("t-{index}")).unwrap()
}

fn mark(directory: &LogDirectory<SimStorage>, epoch: u64) {
    directory.write_clean_mark(CleanShutdown { broker_epoch: Some(BrokerEpoch(epoch)) }).unwrap();
}

/// A directory with two logs after a clean shutdown in broker epoch 7.
fn stopped() -> LogDirectory<SimStorage> {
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
    directory.write_sizes(Some(BrokerEpoch(7)), [name(0), name(1)].map(size).into()).unwrap();
    mark(&directory, 7);
    directory
}

fn stored(directory: &LogDirectory<SimStorage>) -> Vec<TopicPartition> {
    directory.read_sizes().unwrap().into_keys().collect()
}

#[test]
fn a_size_outlasts_the_marker_until_it_is_removed() {
    let directory = stopped();
    directory.take_clean_mark().unwrap();
    assert_eq!(stored(&directory), [name(0), name(1)]);
    directory.retain_sizes(|partition| *partition == name(1)).unwrap();
    assert_eq!(stored(&directory), [name(1)]);
    directory.storage().inject(Fault::any().out_of_descriptors());
    directory.retain_sizes(|_| false).unwrap();
    assert_eq!(stored(&directory), []);
}

#[test]
fn another_clean_shutdown_discards_all_sizes() {
    let directory = stopped();
    mark(&directory, 8);
    directory.take_clean_mark().unwrap();
    assert_eq!(stored(&directory), []);
}

#[test]
fn a_changed_checkpoint_discards_the_size_of_its_partition_for_good() {
    for which in [Checkpoint::RecoveryPoints, Checkpoint::CleanerOffsets] {
        let directory = stopped();
        directory.take_clean_mark().unwrap();
        for offsets in [Offsets::from([(name(0), Offset(5))]), Offsets::new()] {
            directory.write_checkpoint(which, &offsets).unwrap();
            assert_eq!(stored(&directory), [name(1)], "{which:?}");
        }
    }
}

#[test]
fn a_corrupt_file_or_one_of_another_version_is_discarded() {
    for text in ["2 7\nt-0 0 0 0 0\n", "1 7\nt-0 0 0\n", "\0\0"] {
        let (directory, path) = (stopped(), Path::new("/data/ottla-log-sizes"));
        directory.storage().replace_small(path, text.as_bytes()).unwrap();
        assert_eq!(stored(&directory), []);
        assert_eq!(directory.storage().read_small(path).unwrap(), None);
    }
}
