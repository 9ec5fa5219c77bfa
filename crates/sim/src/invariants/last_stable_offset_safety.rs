//! LastStableOffsetSafety: a replica's last stable offset never exceeds its high watermark, and decreases only if the
//! high watermark does.
//!
//! Source: KIP-98. Both offsets may be lower after a replica is reopened or truncated.

use std::collections::BTreeMap;

use super::Invariant;
use crate::event::{BrokerEvent, Event, Partition};

/// Checks each replica's last stable offset against its high watermark.
#[derive(Debug, Default)]
pub struct LastStableOffsetSafety {
    /// Each replica's last stable offset and high watermark, as of the most recent read from it.
    last_read: BTreeMap<(u32, Partition), (u64, u64)>,
}

impl Invariant for LastStableOffsetSafety {
    fn name(&self) -> &'static str {
        "LastStableOffsetSafety"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Event::Replica { node, partition, broker_event } = event else { return Ok(()) };
        let replica = (*node, *partition);
        match broker_event {
            BrokerEvent::Opened { .. } | BrokerEvent::Truncated { .. } | BrokerEvent::Removed => {
                self.last_read.remove(&replica);
            }
            BrokerEvent::ReadCommitted { last_stable_offset, high_watermark, .. } => {
                let (previous_stable, previous_high_watermark) =
                    self.last_read.get(&replica).copied().unwrap_or_default();
                let has_regressed = *last_stable_offset < previous_stable
                    && previous_high_watermark <= *high_watermark;
                if high_watermark < last_stable_offset || has_regressed {
                    return Err(format!(
                        "broker {node} has last stable offset {last_stable_offset} and high watermark {high_watermark} for \
                         {partition:?}; they were {previous_stable} and {previous_high_watermark}"
                    ));
                }
                self.last_read.insert(replica, (*last_stable_offset, *high_watermark));
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{first_violation, replica_event};
    use super::*;

    #[test]
    fn detects_last_stable_offset_that_regresses_or_exceeds_high_watermark() {
        let read = |last_stable_offset, high_watermark| {
            let batches = Vec::new();
            replica_event(
                1,
                BrokerEvent::ReadCommitted {
                    reader: 1,
                    last_stable_offset,
                    high_watermark,
                    batches,
                },
            )
        };
        let check = |events: &[Event]| first_violation(LastStableOffsetSafety::default(), events);
        assert!(check(&[read(5, 4)]).is_some());
        assert!(check(&[read(5, 6), read(4, 6)]).is_some());
        let truncated = replica_event(1, BrokerEvent::Truncated { start: 0, end: 2 });
        assert_eq!(check(&[read(4, 6), read(5, 6), truncated, read(2, 2)]), None);
    }
}
