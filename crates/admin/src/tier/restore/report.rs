//! The typed summary of a restore.

use serde::Serialize;

use super::RestoreAction;
use super::plan::Plan;

/// What a restore creates.
#[derive(Serialize)]
pub struct RestoreReport {
    /// Whether nothing is changed.
    pub dry_run: bool,
    /// The selected topics, including skipped ones, ordered by name.
    pub topics: Vec<RestoredTopic>,
    /// The number of ACLs to create.
    pub acls: usize,
    /// The number of groups whose offsets are restored.
    pub groups: usize,
    /// Whether `_schemas` is restored from a copy.
    pub has_schemas: bool,
}

/// One topic of a [`RestoreReport`].
#[derive(Serialize)]
pub struct RestoredTopic {
    /// The topic's name.
    pub topic: String,
    /// The number of partitions.
    pub partitions: u32,
    /// The number of its segments in the bucket.
    pub segments: usize,
    /// The size of those segments, before compression.
    pub bytes: u64,
    /// Offsets between the first and the last one that no segment has.
    pub missing_offsets: u64,
    /// What the restore does with the topic.
    pub action: RestoreAction,
}

impl RestoreReport {
    pub(super) fn new(plan: &Plan, dry_run: bool) -> Self {
        let topics = plan.topics.iter().map(|topic| {
            let segments = || topic.imports.values().flat_map(|import| &import.segments);
            RestoredTopic {
                topic: topic.new.name.clone(),
                partitions: topic.new.partitions.unwrap_or_default(),
                segments: segments().count(),
                bytes: segments().map(|it| u64::from(it.bytes)).sum(),
                missing_offsets: topic.gaps().map(|(_, gap)| gap.end.since(gap.start)).sum(),
                action: topic.action,
            }
        });

        Self {
            dry_run,
            topics: topics.collect(),
            acls: plan.acls.len(),
            groups: plan.groups.len(),
            has_schemas: plan.schemas.as_ref().is_some_and(|it| it.has_copy),
        }
    }
}
