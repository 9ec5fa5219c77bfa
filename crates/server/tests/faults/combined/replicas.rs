//! Checks the segment files of every replica after the final shutdown, so that a healthy leader cannot hide a corrupt
//! follower.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use ottla_log::storage::if_exists;
use ottla_types::{LeaderEpoch, Offset, PartitionIndex, TopicId, Uuid};

use super::batches::{append_segment, empty_read};
use super::broker_client::Assignment;
use super::checker::{Isolation, PartitionId, PartitionRead};
use super::context::Context;
use super::nodes::Nodes;
use super::violation::{Violation, ViolationKind};

/// The content of a partition directory.
pub(super) struct Replica {
    pub(super) read: PartitionRead,
    /// Keyed by base offset.
    batches: BTreeMap<Offset, Bytes>,
}

/// Checks the replicas of these partitions, which were all in sync at the shutdown.
pub(super) fn check_all(context: &Context, assignments: &[Assignment]) -> Result<()> {
    for Assignment { partition, replicas, .. } in assignments {
        let mut loaded = Vec::new();
        for broker in replicas {
            let directory = find_partition_directory(*partition, &context.log_dirs[broker])?;
            let mut replica = load(*partition, &directory)?;

            // The earlier records of a tiered topic are in the store, and were read through the leader.
            if context.plan.topic(partition.topic).is_some_and(|topic| topic.is_tiered) {
                context.add_to_counter(
                    "offsets_not_local",
                    usize::try_from(replica.read.range.start.0)?,
                );
                replica.read.log_start = Offset::ZERO;
                context.checker().check_read(&replica.read)?;
            } else {
                context.checker().check_replica(&replica.read)?;
            }

            // Retention may have advanced it since the last read.
            let log_start = checkpointed_offset(&directory, "log-start-offset-checkpoint")?;
            replica.read.log_start = log_start.unwrap_or_default().max(replica.read.range.start);

            let epochs = read_epoch_checkpoint(&directory)?;
            context.checker().check_epoch_checkpoint(
                &replica.read,
                &epochs,
                context.plan.brokers == 1,
            )?;
            loaded.push(replica);
        }
        // Replicas of a compacted topic may differ, because each broker compacts at different times.
        if context.plan.topic(partition.topic).is_some_and(|topic| !topic.is_compacted) {
            loaded.windows(2).try_for_each(|pair| compare(&pair[0], &pair[1]))?;
        }
        context.add_to_counter("replicas_checked", loaded.len());
    }
    Ok(())
}

/// Checks that all nodes have equal metadata batches at equal offsets.
pub(super) fn check_metadata_logs(nodes: &Nodes) -> Result<()> {
    let partition = PartitionId {
        topic: "__cluster_metadata",
        topic_id: TopicId(Uuid::ONE),
        index: PartitionIndex(0),
    };

    let mut logs = Vec::new();
    for node in nodes.ids() {
        let directory = nodes.metadata_disk(node).log_dir().join("__cluster_metadata-0");
        let log = load(partition, &directory)?;

        logs.iter().try_for_each(|other| compare(other, &log))?;
        logs.push(log);
    }
    Ok(())
}

/// The entry for a partition's directory in a checkpoint file of its log directory.
pub(super) fn checkpointed_offset(directory: &Path, file: &str) -> Result<Option<Offset>> {
    let text =
        if_exists(std::fs::read_to_string(directory.with_file_name(file)))?.unwrap_or_default();
    let prefix =
        directory.file_name().unwrap_or_default().to_string_lossy().replace('-', " ") + " ";

    Ok(text.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok().map(Offset)))
}

fn read_epoch_checkpoint(directory: &Path) -> Result<BTreeMap<Offset, LeaderEpoch>> {
    let text = if_exists(std::fs::read_to_string(directory.join("leader-epoch-checkpoint")))?
        .unwrap_or_default();
    let entries = text.lines().filter_map(|line| line.split_once(' '));

    entries
        .map(|(epoch, start)| Ok((Offset(start.parse()?), LeaderEpoch(epoch.parse()?))))
        .collect()
}

pub(super) fn find_partition_directory(
    partition: PartitionId,
    log_dirs: &[PathBuf],
) -> Result<PathBuf, Violation> {
    let name = format!("{}-{}", partition.topic, partition.index);
    let mut found =
        Vec::from_iter(log_dirs.iter().map(|it| it.join(&name)).filter(|it| it.is_dir()));
    if found.len() != 1 {
        let detail =
            format!("expected one directory for {partition}, found {found:?} in {log_dirs:?}");
        return Err(ViolationKind::ReplicaMismatch.with_detail(detail));
    }
    Ok(found.remove(0))
}

pub(super) fn first_base_offset(segments: &[PathBuf]) -> Result<Offset> {
    let base_offset = |path: &PathBuf| path.file_stem()?.to_str()?.parse().ok().map(Offset);
    segments
        .first()
        .map_or(Some(Offset::ZERO), base_offset)
        .context("no base offset in the segment name")
}

fn load(partition: PartitionId, directory: &Path) -> Result<Replica> {
    load_segments(partition, directory, ottla_testkit::matching_files(directory, ".log")?)
}

pub(super) fn load_segments(
    partition: PartitionId,
    directory: &Path,
    segments: Vec<PathBuf>,
) -> Result<Replica> {
    let start = first_base_offset(&segments)?;
    let source = directory.display().to_string();
    let mut read = empty_read(partition, source, Isolation::ReadUncommitted, start);
    let mut batches = BTreeMap::new();
    for segment in segments {
        let appended = append_segment(&mut read, std::fs::read(segment)?.into())?;
        batches.extend(appended.into_iter().map(|it| (it.header().base_offset, it.into_bytes())));
    }
    Ok(Replica { read, batches })
}

/// Compares entire batches, including leader epochs and transaction markers, in the offset range common to both
/// replicas.
fn compare(one: &Replica, other: &Replica) -> Result<(), Violation> {
    let start = one.read.range.start.max(other.read.range.start);
    let end = one.read.range.end.min(other.read.range.end).max(start);
    let mut offsets = one.batches.range(start..end).chain(other.batches.range(start..end));
    match offsets.find(|(offset, _)| one.batches.get(offset) != other.batches.get(offset)) {
        None => Ok(()),
        Some((offset, _)) => Err(ViolationKind::ReplicaMismatch.with_detail(format!(
            "the batch at offset {offset} differs between {} and {}",
            one.read.source, other.read.source
        ))),
    }
}

#[cfg(test)]
mod tests {
    use ottla_record::{BatchBuilder, Compression};
    use ottla_testkit::TempDir;
    use ottla_types::Timestamp;

    use super::*;

    const PARTITION: PartitionId =
        PartitionId { topic: "orders", topic_id: TopicId(Uuid::ONE), index: PartitionIndex(0) };

    /// One batch for each pair of offset and leader epoch.
    fn segment(batches: &[(u64, u32)]) -> Vec<u8> {
        let build = |(offset, epoch): &(u64, u32)| {
            let mut builder = BatchBuilder::new(Compression::None)
                .base_offset(Offset(*offset))
                .leader_epoch(LeaderEpoch(*epoch));
            builder.push_pair(Timestamp(1), Some(b"key"), Some(b"value"));
            builder.build().unwrap()
        };
        batches.iter().flat_map(build).collect()
    }

    fn load_segment(base_offset: u64, content: &[u8]) -> Result<Replica, ViolationKind> {
        let dir = TempDir::new("replica").unwrap();
        std::fs::write(dir.path().join(format!("{base_offset:020}.log")), content).unwrap();
        load(PARTITION, dir.path()).map_err(|error| error.downcast::<Violation>().unwrap().kind)
    }

    #[test]
    fn detects_flipped_bit_and_partial_batch() {
        let mut content = segment(&[(0, 1), (1, 1)]);
        assert_eq!(load_segment(0, &content).unwrap().read.records.len(), 2);
        let last = content.len() - 1;
        assert_eq!(load_segment(0, &content[..last]).err(), Some(ViolationKind::CorruptBatch));
        content[last - 2] ^= 1;
        assert_eq!(load_segment(0, &content).err(), Some(ViolationKind::CorruptBatch));
    }

    #[test]
    fn detects_different_batches_in_the_common_range() {
        let leader = load_segment(0, &segment(&[(0, 1), (1, 1), (2, 1)])).unwrap();
        let differs = |base, batches: &[(u64, u32)]| {
            compare(&leader, &load_segment(base, &segment(batches)).unwrap()).is_err()
        };
        assert!(!differs(1, &[(1, 1), (2, 1)]));
        assert!(differs(1, &[(1, 1), (2, 2)]));
        assert!(differs(0, &[(0, 1), (2, 1)]));
    }

    #[test]
    fn detects_missing_and_duplicate_partition_directory() {
        let dir = TempDir::new("replica").unwrap();
        let log_dirs = ["one", "two"].map(|name| dir.path().join(name));
        assert!(find_partition_directory(PARTITION, &log_dirs).is_err());
        std::fs::create_dir_all(log_dirs[0].join("orders-0")).unwrap();
        assert!(find_partition_directory(PARTITION, &log_dirs).is_ok());
        std::fs::create_dir_all(log_dirs[1].join("orders-0")).unwrap();
        assert!(find_partition_directory(PARTITION, &log_dirs).is_err());
    }
}
