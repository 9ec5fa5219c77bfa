//! Recent group events, for diagnosing why a group rebalances.
//!
//! A shard keeps its latest events in memory. They are not persisted, so a new coordinator starts with none. An event
//! may describe a change that failed to be written to the log.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ottla_types::{MonoTime, WallTime};

use crate::types::{GroupId, MemberId, Now};

/// A group event.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupEvent {
    /// When the event occurred.
    pub at: WallTime,
    /// The group.
    pub group: GroupId,
    /// The type and details of the event.
    pub what: GroupChange,
}

/// The type and details of a group event.
#[derive(Clone, Debug, PartialEq)]
pub enum GroupChange {
    /// A member joined.
    Joined {
        /// The member id.
        member: MemberId,
        /// The client id.
        client_id: String,
        /// The client address, formatted as `/127.0.0.1`.
        client_host: String,
    },
    /// A member requested a rebalance, with an optional reason (KIP-800).
    Asked(MemberId, Option<String>),
    /// A member left or was removed by an administrator, with an optional reason.
    Left(MemberId, Option<String>),
    /// A static member left temporarily.
    Away(MemberId),
    /// A member was removed because its session timed out.
    Silent(MemberId),
    /// A member was removed because it did not rejoin, sync or complete a revocation within the rebalance timeout.
    Late(MemberId),
    /// A rebalance began.
    Rebalancing,
    /// A rebalance completed.
    Rebalanced {
        /// The group's generation, or its epoch.
        generation: u32,
        /// Number of members; 0 if the group is empty.
        members: usize,
        /// Duration of the rebalance.
        took: Duration,
    },
}

impl GroupEvent {
    /// The approximate size in memory, in bytes. Most strings come from clients and can be long.
    fn size(&self) -> usize {
        let optional = |text: &Option<String>| text.as_ref().map_or(0, String::len);
        let string_bytes = match &self.what {
            GroupChange::Joined { member, client_id, client_host } => {
                member.len() + client_id.len() + client_host.len()
            }
            GroupChange::Asked(member, reason) | GroupChange::Left(member, reason) => {
                member.len() + optional(reason)
            }
            GroupChange::Away(member) | GroupChange::Silent(member) | GroupChange::Late(member) => {
                member.len()
            }
            GroupChange::Rebalancing | GroupChange::Rebalanced { .. } => 0,
        };
        size_of::<Self>() + self.group.len() + string_bytes
    }
}

/// The maximum size of a shard's event history, in bytes: about a thousand typical events.
const HISTORY_BYTES_MAX: usize = 256 << 10;

/// The latest events of one shard.
#[derive(Debug, Default)]
pub(crate) struct History {
    events: VecDeque<GroupEvent>,
    /// The total size of `events`.
    bytes: usize,
    /// The start time of each rebalance in progress.
    rebalance_starts: BTreeMap<GroupId, MonoTime>,
}

impl History {
    pub(crate) fn events(&self) -> impl Iterator<Item = &GroupEvent> {
        self.events.iter()
    }

    pub(crate) fn record(&mut self, now: Now, group: &GroupId, change: GroupChange) {
        let event = GroupEvent { at: now.wall, group: group.clone(), what: change };
        self.bytes += event.size();
        self.events.push_back(event);
        while self.bytes > HISTORY_BYTES_MAX
            && let Some(oldest) = self.events.pop_front()
        {
            self.bytes -= oldest.size();
        }
    }

    /// Records the start of a rebalance. A restarted rebalance keeps its original start time.
    pub(crate) fn record_rebalance_start(&mut self, now: Now, group: &GroupId) {
        if !self.rebalance_starts.contains_key(group) {
            self.rebalance_starts.insert(group.clone(), now.mono);
            self.record(now, group, GroupChange::Rebalancing);
        }
    }

    pub(crate) fn is_rebalancing(&self, group: &GroupId) -> bool {
        self.rebalance_starts.contains_key(group)
    }

    pub(crate) fn record_rebalance_end(
        &mut self,
        now: Now,
        group: &GroupId,
        generation: u32,
        members: usize,
    ) {
        if let Some(started_at) = self.rebalance_starts.remove(group) {
            let took = now.mono.since(started_at);
            self.record(now, group, GroupChange::Rebalanced { generation, members, took });
        }
    }

    /// Stops tracking the rebalance of a group that was removed or changed its type.
    pub(crate) fn remove_group(&mut self, group: &GroupId) {
        self.rebalance_starts.remove(group);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_events_evict_older_events() {
        let now = Now { mono: MonoTime::ZERO, wall: WallTime::from_millis(0) };
        let mut history = History::default();
        for _ in 0..100 {
            let change = GroupChange::Left("m".into(), Some("x".repeat(32_000)));
            history.record(now, &"g".into(), change);
        }
        assert_eq!(history.events().count(), 8);
        assert_eq!(history.bytes, history.events().map(GroupEvent::size).sum::<usize>());
    }
}
