//! OnlyCommittedIsRead: a `read_committed` consumer reads no records of a transaction whose client never requested a
//! commit.
//!
//! If the client requested a commit and got no response, either outcome is valid.
//!
//! Source: `isolation.level`; Jepsen's G1a (aborted read) and precommitted read.

use std::collections::BTreeSet;

use super::Invariant;
use crate::event::{BrokerEvent, Event};

/// Checks that `read_committed` consumers see no uncommitted transactions.
#[derive(Debug, Default)]
pub struct OnlyCommittedIsRead {
    asked: BTreeSet<u64>,
}

impl Invariant for OnlyCommittedIsRead {
    fn name(&self) -> &'static str {
        "OnlyCommittedIsRead"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        match event {
            Event::CommitAsked { attempt } => {
                self.asked.insert(*attempt);
            }
            Event::Replica {
                node,
                partition,
                broker_event: BrokerEvent::ReadStable { batches, .. },
            } => {
                let read = batches.iter().filter(|batch| batch.counts);
                let mut read = read.flat_map(|batch| &batch.copied);
                if let Some(copied) = read.find(|copied| !self.asked.contains(&copied.attempt)) {
                    return Err(format!(
                        "broker {node} returned {copied:?} from {partition:?}, but no client committed that \
                         transaction"
                    ));
                }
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
    use crate::event::{Copied, InTransaction};

    #[test]
    fn it_bites() {
        let read = |counts| {
            let copied = vec![Copied { attempt: 7, input: 0, number: 0 }];
            let batches = vec![InTransaction { base: 0, producer: 1, epoch: 0, counts, copied }];
            replica(1, BrokerEvent::ReadStable { reader: 1, stable: 9, high_watermark: 9, batches })
        };
        let check = |events: &[Event]| feed(OnlyCommittedIsRead::default(), events);
        assert!(check(&[read(true)]).is_some());
        assert_eq!(check(&[read(false), Event::CommitAsked { attempt: 7 }, read(true)]), None);
    }
}
