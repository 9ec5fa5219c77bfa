//! Plans an offset reset: resolves a target to an offset for each partition.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::{Admin, ClientError, OffsetSpec};
use ottla_types::{Offset, PartitionIndex, Timestamp};

type Partition = (String, PartitionIndex);

/// An offset for each partition.
pub type PartitionOffsets = BTreeMap<Partition, Offset>;

/// The position to reset to.
#[derive(Debug)]
pub enum ResetTarget {
    /// The log start offset.
    Earliest,
    /// The latest offset.
    Latest,
    /// The first record at or after this time, or the latest offset if there is none.
    Timestamp(Timestamp),
    /// These committed offsets, or the latest offset for a partition without one.
    Committed(PartitionOffsets),
    /// These offsets, clamped to the log range, since an out-of-range offset would trigger `auto.offset.reset`.
    Explicit(PartitionOffsets),
}

impl ResetTarget {
    /// The same offset in all partitions.
    pub fn offset(partitions: &[Partition], offset: Offset) -> Self {
        Self::Explicit(partitions.iter().map(|key| (key.clone(), offset)).collect())
    }

    /// Adds `by` to each committed offset. Fails with the first partition that has no committed offset.
    pub fn shift<'a>(
        partitions: &'a [Partition],
        committed: &PartitionOffsets,
        by: i64,
    ) -> Result<Self, &'a Partition> {
        let shifted = partitions.iter().map(|key| {
            let current = committed.get(key).ok_or(key)?;
            Ok((key.clone(), Offset(current.0.saturating_add_signed(by))))
        });
        shifted.collect::<Result<_, _>>().map(Self::Explicit)
    }
}

/// How a lookup handles a partition without a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderlessPolicy {
    /// Omits it from the result.
    Skip,
    /// Fails the lookup.
    Fail,
}

/// Returns the new offsets, and the partitions that fell back to the latest offset because `target` has no offset for
/// them. A lookup on a leaderless partition fails the whole plan, so that no partition is silently skipped.
pub async fn plan(
    admin: &Admin,
    partitions: &[Partition],
    target: ResetTarget,
) -> Result<(PartitionOffsets, Vec<Partition>), ClientError> {
    let lookup = |spec| lookup_offsets(admin, partitions, spec, LeaderlessPolicy::Fail);
    let mut offsets = match target {
        ResetTarget::Earliest => return Ok((lookup(OffsetSpec::Earliest).await?, Vec::new())),
        ResetTarget::Latest => return Ok((lookup(OffsetSpec::Latest).await?, Vec::new())),
        ResetTarget::Explicit(requested) => {
            return Ok((clamp_to_log_range(admin, requested).await?, Vec::new()));
        }
        // Clamp to 0, because ListOffsets gives negative timestamps special meanings, such as -1 for latest.
        ResetTarget::Timestamp(time) => lookup(OffsetSpec::At(Timestamp(time.0.max(0)))).await?,
        ResetTarget::Committed(committed) => {
            partitions.iter().filter_map(|key| Some((key.clone(), *committed.get(key)?))).collect()
        }
    };
    let missing = BTreeSet::from_iter(partitions.iter().filter(|key| !offsets.contains_key(*key)));
    let missing: Vec<Partition> = missing.into_iter().cloned().collect();
    offsets
        .extend(lookup_offsets(admin, &missing, OffsetSpec::Latest, LeaderlessPolicy::Fail).await?);
    Ok((offsets, missing))
}

async fn clamp_to_log_range(
    admin: &Admin,
    requested: PartitionOffsets,
) -> Result<PartitionOffsets, ClientError> {
    let partitions = Vec::from_iter(requested.keys().cloned());
    let starts =
        lookup_offsets(admin, &partitions, OffsetSpec::Earliest, LeaderlessPolicy::Fail).await?;
    let ends =
        lookup_offsets(admin, &partitions, OffsetSpec::Latest, LeaderlessPolicy::Fail).await?;
    let clamped = requested.into_iter().filter_map(|(key, offset)| {
        let offset = offset.min(*ends.get(&key)?).max(*starts.get(&key)?);
        Some((key, offset))
    });
    Ok(clamped.collect())
}

/// Looks up each partition's offset for `spec`, omitting partitions that have no such offset.
pub async fn lookup_offsets(
    admin: &Admin,
    partitions: &[Partition],
    spec: OffsetSpec,
    leaderless: LeaderlessPolicy,
) -> Result<PartitionOffsets, ClientError> {
    let mut by_topic = BTreeMap::<&String, BTreeSet<PartitionIndex>>::new();
    for (topic, index) in partitions {
        by_topic.entry(topic).or_default().insert(*index);
    }
    let mut found = PartitionOffsets::new();
    for (topic, mut indexes) in by_topic {
        if leaderless == LeaderlessPolicy::Skip {
            let metadata = admin.client().refreshed_topic(topic, false).await?;
            indexes
                .retain(|index| metadata.partition(*index).is_some_and(|it| it.leader.is_some()));
        }
        let indexes = Vec::from_iter(indexes);
        for (index, result) in admin.list_offsets(topic, &indexes, spec).await? {
            found.extend(result?.offset.map(|offset| ((topic.clone(), index), offset)));
        }
    }
    Ok(found)
}
