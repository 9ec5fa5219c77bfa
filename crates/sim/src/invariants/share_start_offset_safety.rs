//! ShareStartOffsetSafety: after its initial value, the share-partition start offset advances only past finished
//! records, on every leader.
//!
//! A record is finished when a member has accepted or rejected it, when it has reached the delivery count limit, or
//! when a client has deleted it from the log. If the group has a dead-letter topic, a record that is rejected or has
//! reached the limit is finished only once it is written to that topic, and no other record may be written there.
//!
//! Source: KIP-932, share-partition start offset and log retention; KIP-1191.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ottla_share::{Ack, ShareKey, SharePartitionConfig};
use ottla_types::Offset;

use super::Invariant;
use crate::event::{BrokerEvent, Event, Partition};
use crate::group_event::{LeaderEvent, ShareEvent};

#[derive(Debug, Default)]
struct SharePartitionProgress {
    /// The highest start offset so far.
    start: Option<u64>,
    finished: BTreeSet<u64>,
    /// Records that were rejected or have reached the delivery count limit.
    failed: BTreeSet<u64>,
}

/// Checks that the share-partition start offset skips no unfinished record.
#[derive(Debug)]
pub struct ShareStartOffsetSafety {
    rules: SharePartitionConfig,
    share_partitions: BTreeMap<ShareKey, SharePartitionProgress>,
    deleted_before: BTreeMap<Partition, u64>,
}

impl ShareStartOffsetSafety {
    /// Creates the invariant for groups with these settings.
    pub fn new(rules: SharePartitionConfig) -> Self {
        Self { rules, share_partitions: BTreeMap::new(), deleted_before: BTreeMap::new() }
    }

    fn observe_share(&mut self, key: &ShareKey, event: &ShareEvent) -> Result<(), String> {
        let progress = self.share_partitions.entry(key.clone()).or_default();
        let each = |offsets: &Range<Offset>| offsets.start.0..offsets.end.0;
        let event = match event {
            ShareEvent::Leader(_, event) => event,
            ShareEvent::DeadLettered(offsets) => {
                progress.finished.extend(each(offsets));
                let wrong = each(offsets).find(|offset| !progress.failed.contains(offset));
                let error = |offset| {
                    Err(format!(
                        "offset {offset} of {key} was dead-lettered, but was not rejected and did not reach the \
                         delivery count limit"
                    ))
                };
                return wrong.map_or(Ok(()), error);
            }
            _ => return Ok(()),
        };
        match event {
            LeaderEvent::Acknowledged { offsets, ack: Ack::Accept, .. } => {
                progress.finished.extend(each(offsets));
            }
            LeaderEvent::Acknowledged { offsets, ack: Ack::Reject, .. } => {
                progress.failed.extend(each(offsets));
            }
            LeaderEvent::Acquired { offsets, delivery_count, .. }
                if self.rules.deliveries_max <= *delivery_count =>
            {
                progress.failed.extend(each(offsets));
            }
            LeaderEvent::StartOffset(Offset(start)) => {
                let checked = progress.start.unwrap_or(*start);
                progress.start = Some(checked.max(*start));
                let deleted = self.deleted_before.get(&Partition(key.topic, key.partition));
                let is_finished = |offset: &u64| {
                    progress.finished.contains(offset)
                        || (!self.rules.dead_letters && progress.failed.contains(offset))
                };
                let mut passed = checked.max(deleted.copied().unwrap_or_default())..*start;
                if let Some(offset) = passed.find(|offset| !is_finished(offset)) {
                    return Err(format!(
                        "the start offset of {key} is {start}, but offset {offset} is not finished"
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl Invariant for ShareStartOffsetSafety {
    fn name(&self) -> &'static str {
        "ShareStartOffsetSafety"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        match event {
            Event::Share { key, event, .. } => return self.observe_share(key, event),
            Event::Replica {
                partition,
                broker_event: BrokerEvent::DeletionRequested { before },
                ..
            } => {
                let deleted = self.deleted_before.entry(*partition).or_default();
                *deleted = (*deleted).max(*before);
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::group_fixtures::{
        acknowledged_event, acquired_event, offsets, share_event, start_offset_event,
    };
    use super::super::testing::{first_violation, replica_event};
    use super::*;

    /// The start offset is 10 before the events, and 12 after them.
    fn check(dead_letters: bool, events: &[Event]) -> Option<String> {
        let mut rules = SharePartitionConfig::default();
        (rules.deliveries_max, rules.dead_letters) = (2, dead_letters);
        let events = [&[start_offset_event(1, 10)], events, &[start_offset_event(2, 12)]].concat();
        first_violation(ShareStartOffsetSafety::new(rules), &events)
    }

    #[test]
    fn detects_skipped_record() {
        assert!(check(false, &[acknowledged_event(1, "a", 11..12, Ack::Accept)]).is_some());
        assert!(check(false, &[acknowledged_event(1, "a", 10..12, Ack::Release)]).is_some());
        assert!(check(false, &[acquired_event(1, "a", 10..12, 1)]).is_some());
        assert_eq!(check(false, &[acquired_event(1, "a", 10..12, 2)]), None);
        let deleted = replica_event(1, BrokerEvent::DeletionRequested { before: 11 });
        assert_eq!(check(false, &[deleted, acknowledged_event(1, "a", 11..12, Ack::Accept)]), None);
    }

    #[test]
    fn detects_missing_and_needless_dead_letters() {
        let rejected = || acknowledged_event(1, "a", 10..12, Ack::Reject);
        let written = || share_event(ShareEvent::DeadLettered(offsets(10..12)));
        assert_eq!(check(false, &[rejected()]), None);
        assert_eq!(check(true, &[rejected(), written()]), None);
        assert!(check(true, &[rejected()]).is_some());
        assert!(check(true, &[written()]).is_some());
    }
}
