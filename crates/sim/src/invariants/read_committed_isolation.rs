//! ReadCommittedIsolation: a `read_committed` consumer reads no records of a transaction whose client never requested a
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
pub struct ReadCommittedIsolation {
    commit_requested: BTreeSet<u64>,
}

impl Invariant for ReadCommittedIsolation {
    fn name(&self) -> &'static str {
        "ReadCommittedIsolation"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        match event {
            Event::CommitRequested { attempt } => {
                self.commit_requested.insert(*attempt);
            }
            Event::Replica {
                node,
                partition,
                broker_event: BrokerEvent::ReadCommitted { batches, .. },
            } => {
                let read = batches.iter().filter(|batch| batch.is_committed);
                let mut read = read.flat_map(|batch| &batch.records);
                if let Some(record) =
                    read.find(|record| !self.commit_requested.contains(&record.attempt))
                {
                    return Err(format!(
                        "broker {node} returned {record:?} from {partition:?}, but no client committed that \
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
    use super::super::testing::{first_violation, replica_event};
    use super::*;
    use crate::event::{CopiedRecord, TxnBatch};

    #[test]
    fn detects_read_of_uncommitted_transaction() {
        let read = |is_committed| {
            let records = vec![CopiedRecord { attempt: 7, input: 0, number: 0 }];
            let batches = vec![TxnBatch { base: 0, producer: 1, epoch: 0, is_committed, records }];
            replica_event(
                1,
                BrokerEvent::ReadCommitted {
                    reader: 1,
                    last_stable_offset: 9,
                    high_watermark: 9,
                    batches,
                },
            )
        };
        let check = |events: &[Event]| first_violation(ReadCommittedIsolation::default(), events);
        assert!(check(&[read(true)]).is_some());
        assert_eq!(check(&[read(false), Event::CommitRequested { attempt: 7 }, read(true)]), None);
    }
}
