//! ExactlyOnceCopy: a `read_committed` consumer reads each number of an input exactly once, and in order, in every
//! partition that it is copied to.
//!
//! A copier commits its position in the same transaction. A number that is missing from one partition means that a
//! transaction was only partially committed. A duplicate means that part of a transaction was lost, or that two
//! processes used the same transactional id at the same time.
//!
//! Source: KIP-98, KIP-447 (atomic transactions and consume-transform-produce).

use std::collections::BTreeMap;

use super::Invariant;
use crate::event::{BrokerEvent, Event, Partition};

/// Checks that each input number is read exactly once and in order.
#[derive(Debug, Default)]
pub struct ExactlyOnceCopy {
    /// The next expected number for each consumer, partition and input.
    next: BTreeMap<(usize, Partition, u32), u64>,
}

impl Invariant for ExactlyOnceCopy {
    fn name(&self) -> &'static str {
        "ExactlyOnceCopy"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Event::Replica {
            node,
            partition,
            broker_event: BrokerEvent::ReadCommitted { reader, batches, .. },
        } = event
        else {
            return Ok(());
        };
        for batch in batches.iter().filter(|batch| batch.is_committed) {
            for record in &batch.records {
                let next = self.next.entry((*reader, *partition, record.input)).or_default();
                if record.number != *next {
                    return Err(format!(
                        "broker {node} returned {record:?} at offset {} of {partition:?}, expected number {next}",
                        batch.base
                    ));
                }
                *next += 1;
            }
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
    fn detects_missing_and_duplicate_numbers() {
        let read = |numbers: &[(u64, bool)]| {
            let batch = |(number, is_committed): &(u64, bool)| {
                let records = vec![CopiedRecord { attempt: 1, input: 0, number: *number }];
                TxnBatch { base: 0, producer: 1, epoch: 0, is_committed: *is_committed, records }
            };
            let batches = numbers.iter().map(batch).collect();
            let broker_event = BrokerEvent::ReadCommitted {
                reader: 1,
                last_stable_offset: 9,
                high_watermark: 9,
                batches,
            };
            first_violation(ExactlyOnceCopy::default(), &[replica_event(1, broker_event)])
        };
        assert_eq!(read(&[(0, true), (1, false), (1, true), (2, true)]), None);
        assert!(read(&[(0, true), (2, true)]).is_some());
        assert!(read(&[(0, true), (0, true)]).is_some());
    }
}
