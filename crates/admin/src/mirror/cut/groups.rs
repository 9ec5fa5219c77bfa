//! Moves the group offsets that a cut would leave beyond the common records, or before the log. Either would skip records.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use ottla_client::{Admin, ClientError};
use ottla_group::{MIRROR_RETENTION, MIRROR_TAKEOVER_RETENTION};
use ottla_mirror::{GroupOffsets, PartitionName};
use ottla_types::{ErrorCode, Offset, PartitionIndex};

use super::PartitionCut;
use crate::mirror::{CONCURRENCY, concurrently};
use crate::{Failure, Reporter};

type Limits = BTreeMap<PartitionName, RangeInclusive<Offset>>;

/// Call it before the cut. In a reversal, it also hands all offsets in these partitions over to the mirror, which leaves a
/// client's commits alone.
pub(super) async fn lower_offsets(
    admin: &Admin,
    cuts: &[PartitionCut],
    is_reversal: bool,
    reporter: &dyn Reporter,
) -> Result<(), Failure> {
    let limits = cuts.iter().map(|it| (partition_of(it), Offset::ZERO..=it.group_offset_limit()));
    apply_limits(admin, &limits.collect(), is_reversal, reporter).await
}

/// Raises the offsets before the start of a new copy. Call it after the cut: if that fails, their records stay.
pub(super) async fn raise_offsets(
    admin: &Admin,
    cuts: &[PartitionCut],
    reporter: &dyn Reporter,
) -> Result<(), Failure> {
    let copies = cuts.iter().filter(|it| it.copies_again && it.source_start > 0);
    let limits: Limits =
        copies.map(|it| (partition_of(it), Offset(it.source_start)..=Offset(u64::MAX))).collect();

    if limits.is_empty() {
        return Ok(());
    }
    apply_limits(admin, &limits, false, reporter).await
}

fn partition_of(cut: &PartitionCut) -> PartitionName {
    (cut.topic.clone(), PartitionIndex(cut.partition))
}

async fn apply_limits(
    admin: &Admin,
    limits: &Limits,
    is_reversal: bool,
    reporter: &dyn Reporter,
) -> Result<(), Failure> {
    let results = concurrently(admin.list_groups().await?, CONCURRENCY, |group| {
        Box::pin(async move {
            let result = match group.kind.eq_ignore_ascii_case("share") {
                true => reset_share_group(admin, &group.id, limits, is_reversal).await,
                false => limit_group(admin, &group.id, limits, is_reversal).await,
            };
            (group.id, result)
        })
    });

    for (id, result) in results.await {
        match result {
            Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => {}
            Err(error)
                if matches!(
                    error.code(),
                    Some(ErrorCode::UnknownMemberId | ErrorCode::NonEmptyGroup)
                ) =>
            {
                reporter.warn(&format!("group {id} has members, so its offsets stay; stop them and reset its offsets, or it may skip records"));
            }
            other => other?,
        }
    }
    Ok(())
}

async fn limit_group(
    admin: &Admin,
    id: &str,
    limits: &Limits,
    is_reversal: bool,
) -> Result<(), ClientError> {
    let mut offsets = GroupOffsets::new();
    for (name, committed) in admin.group_offsets(id).await? {
        let Some(safe) = limits.get(&name) else { continue };

        if is_reversal || !safe.contains(&committed.offset) {
            let offset = committed.offset.clamp(*safe.start(), *safe.end());
            offsets.insert(name, (offset, committed.metadata));
        }
    }
    if offsets.is_empty() {
        return Ok(());
    }

    // A group that has moved here keeps the offsets as its own.
    let retention = if is_reversal { MIRROR_TAKEOVER_RETENTION } else { MIRROR_RETENTION };
    match admin.commit_offsets(id, &offsets, Some(retention)).await {
        Err(error) if error.code() == Some(ErrorCode::IllegalGeneration) => {
            admin.commit_offsets(id, &offsets, None).await
        }
        other => other,
    }
}

/// The mirror sets start offsets only where there are none or its own, so they are deleted instead of lowered.
async fn reset_share_group(
    admin: &Admin,
    id: &str,
    limits: &Limits,
    is_reversal: bool,
) -> Result<(), ClientError> {
    let offsets = admin.share_group_offsets(id).await?;
    let affected = offsets.iter().filter(|(name, it)| {
        limits.get(*name).is_some_and(|safe| is_reversal || *safe.end() < it.start)
    });

    for topic in BTreeSet::from_iter(affected.map(|((topic, _), _)| topic)) {
        admin.delete_share_group_offsets(id, topic).await?;
    }
    Ok(())
}
