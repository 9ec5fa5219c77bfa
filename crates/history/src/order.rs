//! Checks the order in which each client sent and read.

use std::collections::HashMap;

use ottla_types::{Offset, PartitionIndex};

use crate::operation::{ClientId, Deed, Operation, Outcome, Value};
use crate::report::{Anomaly, Finding, Report};
use crate::values::Known;

/// Each client's last offset per partition, and the index of the operation that contained it.
type Last = HashMap<(ClientId, PartitionIndex), (Offset, usize)>;

/// Finds clients whose offsets moved backwards or that skipped a record.
pub(crate) fn check(operations: &[Operation], known: &Known, report: &mut Report) {
    let (mut sent_last, mut read_last) = (Last::new(), Last::new());
    for (at, Operation { client, deed, .. }) in operations.iter().enumerate() {
        let client = *client;
        match deed {
            Deed::Send(sent, Outcome::Acked) => {
                for sent in sent {
                    let Some(offset) = sent.offset else { continue };
                    let before = sent_last.insert((client, sent.partition), (offset, at));
                    if let Some((last, when)) = before.filter(|(last, _)| offset <= *last) {
                        let _ = last;
                        let anomaly = if when == at {
                            Anomaly::IntNonmonotonicSend
                        } else {
                            Anomaly::NonmonotonicSend
                        };
                        let place = (sent.partition, offset, sent.value);
                        report.find(finding(anomaly, client, place));
                    }
                }
            }
            Deed::Poll(read) => {
                for read in read {
                    let before = read_last.insert((client, read.partition), (read.offset, at));
                    let Some((last, when)) = before else { continue };
                    let inside = when == at;
                    let anomaly = if read.offset <= last {
                        if inside {
                            Anomaly::IntNonmonotonicPoll
                        } else {
                            Anomaly::NonmonotonicPoll
                        }
                    } else if is_between(known, read.partition, last, read.offset) {
                        if inside { Anomaly::IntPollSkip } else { Anomaly::PollSkip }
                    } else {
                        continue;
                    };
                    let place = (read.partition, read.offset, read.value);
                    report.find(finding(anomaly, client, place));
                }
            }
            Deed::Assign => read_last.retain(|(who, _), _| *who != client),
            _ => {}
        }
    }
}

fn finding(
    anomaly: Anomaly,
    client: ClientId,
    (partition, offset, value): (PartitionIndex, Offset, Value),
) -> Finding {
    Finding { anomaly, client, partition, offset: Some(offset), value: Some(value) }
}

/// Whether there is a record between two offsets. Most reads continue where the last one ended and need no search.
fn is_between(known: &Known, partition: PartitionIndex, last: Offset, next: Offset) -> bool {
    if next == last.next() {
        return false;
    }
    let Some(offsets) = known.get(&partition) else { return false };
    let behind = offsets.partition_point(|offset| *offset <= last);
    offsets.get(behind).is_some_and(|offset| *offset < next)
}
