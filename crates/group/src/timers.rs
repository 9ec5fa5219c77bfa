//! All timers of a shard. There is at most one per key, so their number is bounded by the number of groups and members.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use ottla_types::{Generation, MonoTime};

use crate::types::{Epoch, GroupId, MemberId};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum TimerKey {
    /// The deadline of the join phase.
    Join(GroupId),
    /// The deadline of the sync phase.
    Sync(GroupId),
    /// The session timeout of a member or pending member.
    Session(GroupId, MemberId),
    /// The deadline for a consumer or streams group member to revoke partitions or tasks.
    Rebalance(GroupId, MemberId),
    /// The deadline for a classic member of a consumer group to rejoin.
    MemberJoin(GroupId, MemberId),
    /// The deadline for a classic member of a consumer group to fetch its assignment.
    MemberSync(GroupId, MemberId),
    /// The next resolution of a group's regular expressions.
    Resolve(GroupId),
    /// The next check for expired offsets.
    Retention,
    /// The commit timeout of the oldest waiting response.
    Commit,
}

/// The action to take when a timer fires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Timer {
    /// Complete the join phase with the members that have joined.
    CompleteJoin(GroupId),
    /// Complete the first join phase, or extend it if new members have joined.
    InitialJoin { group: GroupId, delay: Duration, remaining: Duration },
    /// Remove the members that have not fetched the assignment of this generation.
    PendingSync(GroupId, Generation),
    /// Remove a member that sent no heartbeat.
    Session(GroupId, MemberId),
    /// Remove a member that has not completed its revocation in time, unless its epoch has changed since.
    Rebalance(GroupId, MemberId, Epoch),
    /// Remove a classic member that has not rejoined.
    MemberJoin(GroupId, MemberId),
    /// Remove a classic member that has not fetched its assignment.
    MemberSync(GroupId, MemberId),
    /// Find the topics that match the regular expressions of a group.
    Resolve(GroupId),
    /// Check for expired offsets.
    Retention,
    /// Fail the requests that timed out waiting for a commit.
    Commit,
}

impl Timer {
    fn key(&self) -> TimerKey {
        match self {
            Self::CompleteJoin(group) | Self::InitialJoin { group, .. } => {
                TimerKey::Join(group.clone())
            }
            Self::PendingSync(group, _) => TimerKey::Sync(group.clone()),
            Self::Session(group, member) => TimerKey::Session(group.clone(), member.clone()),
            Self::Rebalance(group, member, _) => TimerKey::Rebalance(group.clone(), member.clone()),
            Self::MemberJoin(group, member) => TimerKey::MemberJoin(group.clone(), member.clone()),
            Self::MemberSync(group, member) => TimerKey::MemberSync(group.clone(), member.clone()),
            Self::Resolve(group) => TimerKey::Resolve(group.clone()),
            Self::Retention => TimerKey::Retention,
            Self::Commit => TimerKey::Commit,
        }
    }
}

/// All timers. Timers with the same deadline fire in the order in which they were scheduled.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    by_key: HashMap<TimerKey, (MonoTime, u64)>,
    by_time: BTreeMap<(MonoTime, u64), Timer>,
    next_sequence: u64,
}

impl Timers {
    /// Sets a timer; replaces an earlier one with the same key.
    pub(crate) fn schedule(&mut self, at: MonoTime, timer: Timer) {
        self.next_sequence += 1;
        let key = timer.key();
        let sort_key = (at, self.next_sequence);
        if let Some(old) = self.by_key.insert(key, sort_key) {
            self.by_time.remove(&old);
        }
        self.by_time.insert(sort_key, timer);
        assert!(
            self.by_key.len() == self.by_time.len(),
            "both timer indexes must have the same size"
        );
    }

    pub(crate) fn cancel(&mut self, key: &TimerKey) {
        if let Some(sort_key) = self.by_key.remove(key) {
            let timer = self.by_time.remove(&sort_key);
            assert!(timer.is_some(), "a keyed timer must be in the deadline index");
        }
    }

    pub(crate) fn is_set(&self, key: &TimerKey) -> bool {
        self.by_key.contains_key(key)
    }

    pub(crate) fn next_deadline(&self) -> Option<MonoTime> {
        self.by_time.keys().next().map(|(at, _)| *at)
    }

    /// Removes and returns the next timer that is due.
    pub(crate) fn pop_due(&mut self, now: MonoTime) -> Option<Timer> {
        let first = self.by_time.first_entry()?;
        if now < first.key().0 {
            return None;
        }
        let timer = first.remove();
        let sort_key = self.by_key.remove(&timer.key());
        assert!(sort_key.is_some(), "a due timer must be in the key index");
        Some(timer)
    }

    pub(crate) fn clear(&mut self) {
        self.by_key.clear();
        self.by_time.clear();
    }

    pub(crate) fn len(&self) -> usize {
        self.by_key.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rescheduling_replaces_timer_and_ties_fire_in_order() {
        let at = MonoTime::from_millis;
        let mut timers = Timers::default();
        timers.schedule(at(10), Timer::CompleteJoin("a".into()));
        timers.schedule(at(5), Timer::CompleteJoin("b".into()));
        timers.schedule(at(5), Timer::CompleteJoin("a".into()));
        timers.schedule(at(7), Timer::Retention);
        timers.cancel(&TimerKey::Retention);
        assert_eq!(timers.len(), 2);
        assert_eq!(timers.next_deadline(), Some(at(5)));
        assert_eq!(timers.pop_due(at(4)), None);
        assert_eq!(timers.pop_due(at(5)), Some(Timer::CompleteJoin("b".into())));
        assert_eq!(timers.pop_due(at(5)), Some(Timer::CompleteJoin("a".into())));
        assert_eq!(timers.pop_due(at(100)), None);
    }
}
