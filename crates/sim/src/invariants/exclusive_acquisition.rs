//! ExclusiveAcquisition: within a leader epoch, a record is not acquired while a member holds its acquisition lock,
//! and no other member can acknowledge it.
//!
//! A lock ends when its member acknowledges the record or closes its session, when the lock duration has passed since
//! the acquisition or the last renewal, or when the start offset passes the record. Locks are not stored, so the
//! leaders of two epochs may give a record to two members.
//!
//! Source: KIP-932, record states and acquisition locks; KIP-1222 for renewals.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_share::{Ack, Member, ShareKey};
use ottla_types::{LeaderEpoch, MonoTime, Offset};

use super::Invariant;
use crate::event::Event;
use crate::group_event::{LeaderEvent, ShareEvent};

/// The holder and the expiry of the lock on each offset.
type Locks = BTreeMap<u64, (Member, MonoTime)>;

/// Checks that at most one member holds a record's acquisition lock.
#[derive(Debug)]
pub struct ExclusiveAcquisition {
    lock_duration: Duration,
    locks: BTreeMap<(ShareKey, LeaderEpoch), Locks>,
}

impl ExclusiveAcquisition {
    /// Creates the invariant for groups with this `share.record.lock.duration.ms`.
    pub fn new(lock_duration: Duration) -> Self {
        Self { lock_duration, locks: BTreeMap::new() }
    }
}

impl Invariant for ExclusiveAcquisition {
    fn name(&self) -> &'static str {
        "ExclusiveAcquisition"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Event::Share { key, time, event: ShareEvent::Leader(epoch, event) } = event else {
            return Ok(());
        };
        let locks = self.locks.entry((key.clone(), *epoch)).or_default();
        let (member, offsets, ack) = match event {
            LeaderEvent::Acquired { member, offsets, .. } => (member, offsets, None),
            LeaderEvent::Acknowledged { member, offsets, ack } => (member, offsets, Some(*ack)),
            LeaderEvent::SessionClosed(member) => {
                locks.retain(|_, (holder, _)| holder != member);
                return Ok(());
            }
            LeaderEvent::StartOffset(Offset(start)) => {
                *locks = locks.split_off(start);
                return Ok(());
            }
            LeaderEvent::Confirmed { .. } => return Ok(()),
        };
        for offset in offsets.start.0..offsets.end.0 {
            let lock = locks.remove(&offset);
            if let Some((holder, expiry)) = &lock
                && time < expiry
                && (ack.is_none() || holder != member)
            {
                return Err(format!(
                    "{holder} holds the lock on offset {offset} of {key} in epoch {epoch}, which conflicts with \
                     {event:?}"
                ));
            }
            if ack.is_none() || (ack == Some(Ack::Renew) && lock.is_some()) {
                locks.insert(offset, (member.clone(), time.after(self.lock_duration)));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::group_fixtures::{
        acknowledged_event, acquired_event, at_second, leader_event, start_offset_event,
    };
    use super::super::testing::first_violation;
    use super::*;

    /// Member `a` acquires offsets 0 to 4 for ten seconds; then the events follow.
    fn check(events: &[Event]) -> Option<String> {
        let events = [&[acquired_event(1, "a", 0..5, 1)], events].concat();
        first_violation(ExclusiveAcquisition::new(Duration::from_secs(10)), &events)
    }

    #[test]
    fn detects_acquisition_of_locked_record() {
        let again = |second| at_second(second, acquired_event(1, "b", 4..6, 2));
        assert!(check(&[again(9)]).is_some());
        assert!(
            check(&[at_second(5, acknowledged_event(1, "a", 0..5, Ack::Renew)), again(14)])
                .is_some()
        );
        assert_eq!(check(&[again(10)]), None);
        assert_eq!(check(&[acknowledged_event(1, "a", 4..5, Ack::Release), again(1)]), None);
        assert_eq!(
            check(&[leader_event(1, LeaderEvent::SessionClosed("a".into())), again(1)]),
            None
        );
        assert_eq!(check(&[acquired_event(2, "b", 0..5, 1)]), None);
    }

    #[test]
    fn detects_acknowledgement_by_another_member() {
        assert!(check(&[acknowledged_event(1, "b", 0..1, Ack::Accept)]).is_some());
        assert_eq!(
            check(&[start_offset_event(1, 1), acknowledged_event(1, "b", 0..1, Ack::Accept)]),
            None
        );
    }
}
