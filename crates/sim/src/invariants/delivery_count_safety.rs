//! DeliveryCountSafety: a record's delivery count starts at 1, never exceeds the limit, and increases by one with each
//! delivery by the same leader. A later leader continues with the last count or the next one.
//!
//! Acquisitions are not stored, so a new leader may repeat a count, as KIP-932 allows. In Ottla a count also never
//! decreases, because a record is redelivered only after its release is stored. If a newer leader has already delivered
//! a record, a deposed leader's delivery of it is checked only against the limit.
//!
//! Source: KIP-932, delivery count and `group.share.delivery.count.limit`.

use std::collections::BTreeMap;

use ottla_share::ShareKey;
use ottla_types::LeaderEpoch;

use super::Invariant;
use crate::event::Event;
use crate::group_event::{LeaderEvent, ShareEvent};

/// Checks the delivery count of each acquired record.
#[derive(Debug)]
pub struct DeliveryCountSafety {
    limit: u16,
    /// The leader epoch and the count of each record's last delivery.
    deliveries: BTreeMap<ShareKey, BTreeMap<u64, (LeaderEpoch, u16)>>,
}

impl DeliveryCountSafety {
    /// Creates the invariant for groups with this `share.delivery.count.limit`.
    pub fn new(limit: u16) -> Self {
        Self { limit, deliveries: BTreeMap::new() }
    }
}

impl Invariant for DeliveryCountSafety {
    fn name(&self) -> &'static str {
        "DeliveryCountSafety"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Event::Share { key, event: ShareEvent::Leader(epoch, event), .. } = event else {
            return Ok(());
        };
        let LeaderEvent::Acquired { offsets, delivery_count: count, .. } = event else {
            return Ok(());
        };
        if self.limit < *count {
            return Err(format!(
                "offsets {offsets:?} of {key} have delivery count {count}, which exceeds the limit"
            ));
        }
        let deliveries = self.deliveries.entry(key.clone()).or_default();
        for offset in offsets.start.0..offsets.end.0 {
            let last = deliveries.get(&offset).copied();
            let allowed = match last {
                None => 1..=1,
                Some((last_epoch, _)) if *epoch < last_epoch => continue,
                Some((last_epoch, last)) => last + u16::from(last_epoch == *epoch)..=last + 1,
            };
            if !allowed.contains(count) {
                return Err(format!(
                    "offset {offset} of {key} has delivery count {count} in epoch {epoch}; last (epoch, count): {last:?}"
                ));
            }
            deliveries.insert(offset, (*epoch, *count));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::group_fixtures::acquired_event;
    use super::super::testing::first_violation;
    use super::*;

    #[test]
    fn detects_count_that_exceeds_the_limit_stalls_jumps_or_falls() {
        let check = |deliveries: &[(u32, u16)]| {
            let events =
                deliveries.iter().map(|(epoch, count)| acquired_event(*epoch, "a", 0..2, *count));
            first_violation(DeliveryCountSafety::new(3), &Vec::from_iter(events))
        };
        assert_eq!(check(&[(1, 1), (2, 1), (2, 2), (1, 1), (3, 3)]), None);
        assert!(check(&[(1, 1), (1, 2), (1, 3), (1, 4)]).is_some());
        assert!(check(&[(1, 2)]).is_some());
        assert!(check(&[(1, 1), (1, 1)]).is_some());
        assert!(check(&[(1, 1), (2, 3)]).is_some());
        assert!(check(&[(1, 1), (1, 2), (2, 1)]).is_some());
    }
}
