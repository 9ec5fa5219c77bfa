//! Expiry of unused offsets and groups (`offsets.retention.minutes`, KIP-211).

use ottla_types::{Timestamp, WallTime};

use super::GroupShard;
use crate::api::OffsetValue;
use crate::classic::ClassicGroup;
use crate::registry::Group;
use crate::state::State;
use crate::timers::Timer;
use crate::types::{GroupId, Now};

/// When the retention time of an offset starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RetentionStart {
    /// When the offset was committed.
    AtCommit,
    /// When the group became empty.
    AtEmpty(WallTime),
}

impl GroupShard {
    pub(super) fn schedule_retention_check(&mut self, now: Now) {
        let at = now.mono.after(self.fx.config.offsets_retention_check_interval);
        self.fx.timers.schedule(at, Timer::Retention);
    }

    pub(super) fn expire_offsets(&mut self, now: Now) {
        let mut ids: Vec<GroupId> = self.groups.all().map(|(id, _)| id.clone()).collect();
        ids.sort();
        for id in ids {
            self.expire_group_offsets(&id, now);
        }
        self.schedule_retention_check(now);
    }

    /// Removes the expired offsets of a group, and the group too if it is unused and has no offsets left.
    fn expire_group_offsets(&mut self, id: &GroupId, now: Now) {
        let Some(group) = self.groups.get(id) else { return };

        let mut expired = Vec::new();
        let mut keeps_offsets = self.offsets.has_pending(id);
        if let Some(topics) = self.offsets.newest_group_offsets(id) {
            let Some(start) = retention_start(group) else { return };
            for (topic, partitions) in topics {
                let subscribed = is_subscribed(group, topic);
                for (partition, entry) in partitions {
                    if !subscribed
                        && self.is_expired(&entry.value, start, now.wall)
                        && !self.offsets.is_pending(id, topic, *partition)
                    {
                        expired.push((topic.clone(), *partition));
                    } else {
                        keeps_offsets = true;
                    }
                }
            }
        }

        let unused = match group {
            // A pending member is about to join, so its group is still in use.
            Group::Classic(group) => {
                matches!(group.state(), State::Empty) && !group.has_pending_joins()
            }
            Group::Consumer(group) => group.is_empty(),
            // A share group never expires; it keeps its state until it is deleted.
            Group::Share(_) => false,
            Group::Streams(group) => group.is_empty(),
        };

        let mut records = Vec::new();
        let mut ops = Vec::new();
        for (topic, partition) in expired {
            self.remove_offset(id, &topic, partition, &mut records, &mut ops);
            self.fx.counters.offset_expirations += 1;
        }
        if unused && !keeps_offsets {
            self.remove_group(id, &mut records, &mut ops);
        }

        if !records.is_empty() {
            self.fx.append(records, ops, Vec::new());
        }
    }

    fn is_expired(&self, value: &OffsetValue, start: RetentionStart, now: WallTime) -> bool {
        if let Some(Timestamp(at)) = value.expires_at
            && !super::mirror::is_mirrored(value)
        {
            return at <= now.as_millis();
        }
        let start = match start {
            RetentionStart::AtCommit => WallTime::from_millis(value.committed_at.0),
            RetentionStart::AtEmpty(at) => at,
        };
        start.plus(self.fx.config.offsets_retention) <= now
    }
}

/// When the retention period of the group's offsets starts; `None` if they cannot expire in its current state.
fn retention_start(group: &Group) -> Option<RetentionStart> {
    let group: &ClassicGroup = match group {
        Group::Classic(group) => group,
        Group::Consumer(_) | Group::Share(_) | Group::Streams(_) => {
            return Some(RetentionStart::AtCommit);
        }
    };
    if group.protocol_type.is_none() {
        return Some(RetentionStart::AtCommit);
    }
    match group.state() {
        // Older GroupMetadata versions have no state timestamp.
        State::Empty => {
            Some(group.state_since.map_or(RetentionStart::AtCommit, RetentionStart::AtEmpty))
        }
        State::Stable if group.uses_consumer_protocol_type() && group.has_known_subscription() => {
            Some(RetentionStart::AtCommit)
        }
        _ => None,
    }
}

fn is_subscribed(group: &Group, topic: &str) -> bool {
    match group {
        Group::Classic(group) => group.is_subscribed_to(topic),
        Group::Consumer(group) => group.is_subscribed_to(topic),
        Group::Share(_) => false,
        Group::Streams(group) => group.is_subscribed_to(topic),
    }
}
