//! StableIsSound: a replica's last stable offset never exceeds its high watermark, and decreases only if the high
//! watermark does.
//!
//! Source: KIP-98. Both offsets may be lower after a replica is reopened or truncated.

use std::collections::BTreeMap;

use super::Invariant;
use crate::event::{BrokerEvent, Event, Partition};

/// Checks each replica's last stable offset against its high watermark.
#[derive(Debug, Default)]
pub struct StableIsSound {
    /// The last stable offset and the high watermark of each replica at the last read.
    known: BTreeMap<(u32, Partition), (u64, u64)>,
}

impl Invariant for StableIsSound {
    fn name(&self) -> &'static str {
        "StableIsSound"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Event::Replica { node, partition, broker_event } = event else { return Ok(()) };
        let replica = (*node, *partition);
        match broker_event {
            BrokerEvent::Opened { .. } | BrokerEvent::Cut { .. } | BrokerEvent::Removed => {
                self.known.remove(&replica);
            }
            BrokerEvent::ReadStable { stable, high_watermark, .. } => {
                let (before, committed) = self.known.get(&replica).copied().unwrap_or_default();
                let goes_back = *stable < before && committed <= *high_watermark;
                if high_watermark < stable || goes_back {
                    return Err(format!(
                        "broker {node} has last stable offset {stable} and high watermark {high_watermark} for \
                         {partition:?}; they were {before} and {committed}"
                    ));
                }
                self.known.insert(replica, (*stable, *high_watermark));
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{feed, replica};
    use super::*;

    #[test]
    fn it_bites() {
        let read = |stable, high_watermark| {
            let batches = Vec::new();
            replica(1, BrokerEvent::ReadStable { reader: 1, stable, high_watermark, batches })
        };
        let check = |events: &[Event]| feed(StableIsSound::default(), events);
        assert!(check(&[read(5, 4)]).is_some());
        assert!(check(&[read(5, 6), read(4, 6)]).is_some());
        let cut = replica(1, BrokerEvent::Cut { start: 0, end: 2 });
        assert_eq!(check(&[read(4, 6), read(5, 6), cut, read(2, 2)]), None);
    }
}
