//! Offsets that a mirror copies from another cluster. They never replace a commit that was made here.
//!
//! A mirror commits with a retention that no client uses. The record keeps it, so the coordinator can tell mirrored
//! offsets from others after any failover, in Kafka's format. They expire by `offsets.retention.minutes` nevertheless.

use std::time::Duration;

use ottla_types::WallTime;

use super::GroupShard;
use crate::api::{GroupError, OffsetCommit, OffsetValue};
use crate::offsets::ReadIsolation;

/// The `retention_time_ms` of a mirror's OffsetCommit request: about ten years. The request fails with
/// `UNKNOWN_MEMBER_ID` if the group has members, and with `ILLEGAL_GENERATION` if a client has committed one of its
/// partitions.
pub const MIRROR_RETENTION: Duration = Duration::from_millis(315_360_020_000);

/// Like [`MIRROR_RETENTION`], but also replaces clients' commits, so that a mirror may update them from then on.
pub const MIRROR_TAKEOVER_RETENTION: Duration = Duration::from_millis(315_360_020_001);

impl GroupShard {
    /// Rejects a mirror's commit to a group that has moved to this cluster.
    pub(super) fn check_mirror_commit(&self, request: &OffsetCommit) -> Result<(), GroupError> {
        if request.retention != Some(MIRROR_RETENTION) {
            return Ok(());
        }

        let group = &request.group;
        for topic in &request.topics {
            for index in topic.partitions.iter().map(|it| it.partition) {
                let stored = self.offsets.get(ReadIsolation::Newest, group, &topic.topic, index);
                let is_own = stored.is_some_and(|value| !is_mirrored(value));

                if is_own || self.offsets.is_pending(group, &topic.topic, index) {
                    return Err(GroupError::IllegalGeneration);
                }
            }
        }
        Ok(())
    }
}

pub(super) fn stored_retention(requested: Duration) -> Duration {
    if requested == MIRROR_TAKEOVER_RETENTION { MIRROR_RETENTION } else { requested }
}

pub(super) fn is_mirrored(value: &OffsetValue) -> bool {
    let committed_at = WallTime::from_millis(value.committed_at.0);
    value.expires_at == Some(committed_at.plus(MIRROR_RETENTION).timestamp())
}
