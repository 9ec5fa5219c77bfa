//! Checks the order in which each client sent and read.

use std::collections::HashMap;

use ottla_types::{Offset, PartitionIndex};

use crate::operation::{ClientId, Operation, OperationKind, Outcome, Value};
use crate::report::{Anomaly, Finding, Report};
use crate::values::ObservedOffsets;

/// Each client's last offset per partition, and the index of the operation that contained it.
type LastOffsets = HashMap<(ClientId, PartitionIndex), (Offset, usize)>;

/// Finds clients whose offsets moved backwards or that skipped a record.
pub(crate) fn check(
    operations: &[Operation],
    observed_offsets: &ObservedOffsets,
    report: &mut Report,
) {
    let mut last_sent = LastOffsets::new();
    let mut last_read = LastOffsets::new();

    for (at, Operation { client, deed, .. }) in operations.iter().enumerate() {
        let client = *client;
        match deed {
            OperationKind::Send(sent, Outcome::Acked) => {
                for sent in sent {
                    let Some(offset) = sent.offset else { continue };
                    let previous = last_sent.insert((client, sent.partition), (offset, at));
                    let Some((last, last_operation)) = previous else { continue };
                    if offset > last {
                        continue;
                    }

                    let same_operation = last_operation == at;
                    let anomaly = if same_operation {
                        Anomaly::IntNonmonotonicSend
                    } else {
                        Anomaly::NonmonotonicSend
                    };
                    let found = finding(anomaly, client, sent.partition, offset, sent.value);
                    report.add_finding(found);
                }
            }
            OperationKind::Poll(read) => {
                for read in read {
                    let previous = last_read.insert((client, read.partition), (read.offset, at));
                    let Some((last, last_operation)) = previous else { continue };

                    let moved_back = read.offset <= last;
                    if !moved_back
                        && !has_record_between(observed_offsets, read.partition, last, read.offset)
                    {
                        continue;
                    }

                    let same_operation = last_operation == at;
                    let anomaly = match (moved_back, same_operation) {
                        (true, true) => Anomaly::IntNonmonotonicPoll,
                        (true, false) => Anomaly::NonmonotonicPoll,
                        (false, true) => Anomaly::IntPollSkip,
                        (false, false) => Anomaly::PollSkip,
                    };

                    let found = finding(anomaly, client, read.partition, read.offset, read.value);
                    report.add_finding(found);
                }
            }
            OperationKind::Assign => last_read.retain(|(id, _), _| *id != client),
            _ => {}
        }
    }
}

fn finding(
    anomaly: Anomaly,
    client: ClientId,
    partition: PartitionIndex,
    offset: Offset,
    value: Value,
) -> Finding {
    Finding { anomaly, client, partition, offset: Some(offset), value: Some(value) }
}

/// Whether any client observed a record strictly between the offsets `last` and `next`.
fn has_record_between(
    observed_offsets: &ObservedOffsets,
    partition: PartitionIndex,
    last: Offset,
    next: Offset,
) -> bool {
    if next == last.next() {
        return false;
    }
    let Some(offsets) = observed_offsets.get(&partition) else { return false };
    let after_last = offsets.partition_point(|offset| *offset <= last);
    offsets.get(after_last).is_some_and(|offset| *offset < next)
}
