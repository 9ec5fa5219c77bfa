//! NoRedeliveryAfterAck: once a leader has confirmed that a record is accepted or rejected, that leader does not
//! deliver it again, and no leader of a later epoch ever delivers it.
//!
//! A delivery by a later leader is a violation even if it happens before the old leader's confirmation. The later
//! leader fenced the old one when it read the share-partition state, so the old leader's write should have failed. As
//! in Kafka, a leader of an earlier epoch that does not know it is deposed may still deliver the record, because an
//! acquisition writes nothing.
//!
//! Source: KIP-932, durable share-partition state and fencing by leader epoch.

use std::collections::BTreeMap;

use ottla_share::{Ack, ShareKey};
use ottla_types::LeaderEpoch;

use super::Invariant;
use crate::event::Event;
use crate::group_event::{LeaderEvent, ShareEvent};

#[derive(Debug, Default)]
struct RecordHistory {
    /// The latest epoch in which the record was delivered.
    delivered: Option<LeaderEpoch>,
    /// The first epoch in which the record was confirmed.
    confirmed: Option<LeaderEpoch>,
}

/// Checks that confirmed records are not redelivered.
#[derive(Debug, Default)]
pub struct NoRedeliveryAfterAck {
    records: BTreeMap<ShareKey, BTreeMap<u64, RecordHistory>>,
}

impl Invariant for NoRedeliveryAfterAck {
    fn name(&self) -> &'static str {
        "NoRedeliveryAfterAck"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Event::Share { key, event: ShareEvent::Leader(epoch, event), .. } = event else {
            return Ok(());
        };
        let (offsets, is_delivery) = match event {
            LeaderEvent::Acquired { offsets, .. } => (offsets, true),
            LeaderEvent::Confirmed { offsets, ack: Ack::Accept | Ack::Reject } => (offsets, false),
            _ => return Ok(()),
        };
        let records = self.records.entry(key.clone()).or_default();
        for offset in offsets.start.0..offsets.end.0 {
            let record = records.entry(offset).or_default();
            let is_violated = if is_delivery {
                record.delivered = record.delivered.max(Some(*epoch));
                record.confirmed.is_some_and(|confirmed| confirmed <= *epoch)
            } else {
                record.confirmed.get_or_insert(*epoch);
                Some(*epoch) < record.delivered
            };
            if is_violated {
                return Err(format!(
                    "offset {offset} of {key} was both confirmed and redelivered: {record:?}"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::group_fixtures::{acquired_event, leader_event, offsets};
    use super::super::testing::first_violation;
    use super::*;

    #[test]
    fn detects_redelivery_by_the_same_or_a_later_leader() {
        let check = |events: &[Event]| first_violation(NoRedeliveryAfterAck::default(), events);
        let confirmed =
            |ack| leader_event(2, LeaderEvent::Confirmed { offsets: offsets(0..3), ack });
        let delivered = |epoch| acquired_event(epoch, "a", 2..4, 1);
        assert!(check(&[confirmed(Ack::Accept), delivered(2)]).is_some());
        assert!(check(&[confirmed(Ack::Reject), delivered(3)]).is_some());
        assert!(check(&[delivered(3), confirmed(Ack::Accept)]).is_some());
        assert_eq!(check(&[delivered(2), confirmed(Ack::Accept), delivered(1)]), None);
        assert_eq!(check(&[confirmed(Ack::Release), delivered(2)]), None);
    }
}
