//! ShareDeliveryLiveness: after the faults have stopped, the start offset of every share-partition of a non-empty group
//! reaches the high watermark that its partition had when the cluster recovered.
//!
//! Together with `ShareStartOffsetSafety`, this means that every record is eventually accepted or archived. It
//! exercises every component: the partition is initialized and assigned, its state is loaded, locks expire, and dead
//! letters are written.
//!
//! Source: KIP-932, at-least-once delivery.

use std::collections::BTreeMap;

use ottla_share::ShareKey;
use ottla_types::Offset;

use super::Invariant;
use crate::event::Event;
use crate::group_event::{LeaderEvent, ShareEvent};

/// Checks that every share-partition catches up by the end of a run.
#[derive(Debug, Default)]
pub struct ShareDeliveryLiveness {
    start_offsets: BTreeMap<ShareKey, Offset>,
}

impl Invariant for ShareDeliveryLiveness {
    fn name(&self) -> &'static str {
        "ShareDeliveryLiveness"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Event::Share { key, event, .. } = event else { return Ok(()) };
        match event {
            ShareEvent::Leader(_, LeaderEvent::StartOffset(start)) => {
                self.start_offsets.insert(key.clone(), *start);
            }
            ShareEvent::RunEnded(target) => {
                let start = self.start_offsets.get(key);
                if start < Some(target) {
                    return Err(format!("{key} has start offset {start:?}, expected >= {target}"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::group_fixtures::{share_event, start_offset_event};
    use super::super::testing::first_violation;
    use super::*;

    #[test]
    fn detects_share_partition_that_is_stuck_or_never_loaded() {
        let check = |events: &[Event]| first_violation(ShareDeliveryLiveness::default(), events);
        let ended = || share_event(ShareEvent::RunEnded(Offset(5)));
        assert_eq!(check(&[start_offset_event(1, 0), start_offset_event(2, 5), ended()]), None);
        assert!(check(&[start_offset_event(1, 4), ended()]).is_some());
        assert!(check(&[ended()]).is_some());
    }
}
