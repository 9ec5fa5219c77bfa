//! Checks that each value is present exactly once, at the offset that was reported for it.

use std::collections::{BTreeMap, HashMap};

use ottla_types::{Offset, PartitionIndex};

use crate::operation::{ClientId, Deed, Operation, Outcome, Read, Sent, Value};
use crate::report::{Anomaly, Finding, Report};

/// Offsets of the records that clients have observed, sorted and deduplicated.
pub(crate) type Known = BTreeMap<PartitionIndex, Vec<Offset>>;

/// The send outcome and the reads of one value.
#[derive(Clone, Copy, Debug)]
struct Fate {
    outcome: Option<Outcome>,
    /// The first reported partition and offset.
    place: Option<(PartitionIndex, Offset)>,
    read_times: u32,
    /// Whether the value was already reported as a duplicate.
    is_duplicate: bool,
}

/// One observation of a record's offset: an acknowledgement or a read.
struct Sight {
    offset: Offset,
    value: Value,
    client: ClientId,
}

/// Finds records that are missing, duplicated or changed, and returns the offsets that have records.
pub(crate) fn check(operations: &[Operation], report: &mut Report) -> Known {
    let mut fates: HashMap<Value, Fate> = HashMap::new();
    let mut sights: BTreeMap<PartitionIndex, Vec<Sight>> = BTreeMap::new();
    for (client, sent, outcome) in sends(operations) {
        count(report, outcome);
        let fate = fates.entry(sent.value).or_insert(NEW);
        fate.outcome = Some(outcome);
        if let (Outcome::Acked, Some(offset)) = (outcome, sent.offset) {
            fate.place = Some((sent.partition, offset));
            let sight = Sight { offset, value: sent.value, client };
            sights.entry(sent.partition).or_default().push(sight);
        }
    }
    let mut last_read: BTreeMap<PartitionIndex, Offset> = BTreeMap::new();
    for (client, read) in reads(operations) {
        note(&mut fates, client, read, report);
        let last = last_read.entry(read.partition).or_default();
        *last = read.offset.max(*last);
        let sight = Sight { offset: read.offset, value: read.value, client };
        sights.entry(read.partition).or_default().push(sight);
    }
    for (client, sent, outcome) in sends(operations) {
        let is_read = fates.get(&sent.value).is_some_and(|fate| 0 < fate.read_times);
        if outcome != Outcome::Acked || is_read {
            continue;
        }
        let passed = sent.offset.is_some_and(|offset| {
            last_read.get(&sent.partition).is_some_and(|last| offset < *last)
        });
        report.find(Finding {
            anomaly: if passed { Anomaly::LostWrite } else { Anomaly::Unseen },
            client,
            partition: sent.partition,
            offset: sent.offset,
            value: Some(sent.value),
        });
    }
    for fate in fates.values().filter(|fate| 0 < fate.read_times) {
        *report.read_times.entry(fate.read_times).or_default() += 1;
    }
    sights
        .into_iter()
        .map(|(partition, sights)| (partition, settle(partition, sights, report)))
        .collect()
}

const NEW: Fate = Fate { outcome: None, place: None, read_times: 0, is_duplicate: false };

fn sends(operations: &[Operation]) -> impl Iterator<Item = (ClientId, &Sent, Outcome)> {
    operations.iter().flat_map(|operation| {
        let (sent, outcome) = match &operation.deed {
            Deed::Send(sent, outcome) => (&sent[..], *outcome),
            _ => (&[][..], Outcome::Unknown),
        };
        sent.iter().map(move |sent| (operation.client, sent, outcome))
    })
}

fn reads(operations: &[Operation]) -> impl Iterator<Item = (ClientId, &Read)> {
    operations.iter().flat_map(|operation| {
        let read = if let Deed::Poll(read) = &operation.deed { &read[..] } else { &[][..] };
        read.iter().map(|read| (operation.client, read))
    })
}

fn count(report: &mut Report, outcome: Outcome) {
    match outcome {
        Outcome::Acked => report.acked += 1,
        Outcome::Failed => report.failed += 1,
        Outcome::Unknown => report.unknown += 1,
    }
}

/// Records that a value was read.
fn note(fates: &mut HashMap<Value, Fate>, client: ClientId, read: &Read, report: &mut Report) {
    let fate = fates.entry(read.value).or_insert(NEW);
    let place = (read.partition, read.offset);
    let anomaly = match fate.outcome {
        // Reported once for each value.
        None if fate.read_times == 0 => Some(Anomaly::Phantom),
        Some(Outcome::Failed) if fate.read_times == 0 => Some(Anomaly::AbortedRead),
        _ if !fate.is_duplicate && fate.place.is_some_and(|first| first != place) => {
            fate.is_duplicate = true;
            Some(Anomaly::Duplicate)
        }
        _ => None,
    };
    fate.place.get_or_insert(place);
    fate.read_times += 1;
    if let Some(anomaly) = anomaly {
        let (partition, offset) = (read.partition, Some(read.offset));
        report.find(Finding { anomaly, client, partition, offset, value: Some(read.value) });
    }
}

/// Reports offsets observed with different values, and returns the distinct offsets.
fn settle(partition: PartitionIndex, mut sights: Vec<Sight>, report: &mut Report) -> Vec<Offset> {
    // Each client reports its offsets in order, so this merges a few sorted runs.
    sights.sort_by_key(|sight| sight.offset);
    let mut offsets: Vec<Offset> = Vec::new();
    let mut first: Option<&Sight> = None;
    let mut told = false;
    for sight in &sights {
        match first {
            Some(same) if same.offset == sight.offset => {
                if same.value != sight.value && !told {
                    told = true;
                    report.find(Finding {
                        anomaly: Anomaly::InconsistentOffsets,
                        client: sight.client,
                        partition,
                        offset: Some(sight.offset),
                        value: Some(sight.value),
                    });
                }
            }
            _ => {
                first = Some(sight);
                told = false;
                offsets.push(sight.offset);
            }
        }
    }
    offsets
}
