//! Checks that each value is present exactly once, at the offset that was reported for it.

use std::collections::{BTreeMap, HashMap};

use ottla_types::{Offset, PartitionIndex};

use crate::operation::{ClientId, Operation, OperationKind, Outcome, Read, Sent, Value};
use crate::report::{Anomaly, Finding, Report};

/// Offsets of the records that clients have observed, sorted and deduplicated.
pub(crate) type ObservedOffsets = BTreeMap<PartitionIndex, Vec<Offset>>;

/// The send outcome and the reads of one value.
#[derive(Clone, Copy, Debug)]
struct ValueState {
    outcome: Option<Outcome>,
    /// The first reported partition and offset.
    location: Option<(PartitionIndex, Offset)>,
    read_times: u32,
    /// Whether the value was already reported as a duplicate.
    is_duplicate: bool,
}

/// One observation of a record's offset: an acknowledgement or a read.
struct Observation {
    offset: Offset,
    value: Value,
    client: ClientId,
}

/// Finds records that are missing, duplicated or changed, and returns the offsets that have records.
pub(crate) fn check(operations: &[Operation], report: &mut Report) -> ObservedOffsets {
    let mut states: HashMap<Value, ValueState> = HashMap::new();
    let mut observations: BTreeMap<PartitionIndex, Vec<Observation>> = BTreeMap::new();
    for (client, sent, outcome) in sends(operations) {
        count_outcome(report, outcome);
        let state = states.entry(sent.value).or_insert(INITIAL_STATE);
        state.outcome = Some(outcome);
        if let (Outcome::Acked, Some(offset)) = (outcome, sent.offset) {
            state.location = Some((sent.partition, offset));
            let observation = Observation { offset, value: sent.value, client };
            observations.entry(sent.partition).or_default().push(observation);
        }
    }

    let mut highest_read: BTreeMap<PartitionIndex, Offset> = BTreeMap::new();
    for (client, read) in reads(operations) {
        record_read(&mut states, client, read, report);
        let highest = highest_read.entry(read.partition).or_default();
        *highest = read.offset.max(*highest);
        let observation = Observation { offset: read.offset, value: read.value, client };
        observations.entry(read.partition).or_default().push(observation);
    }

    report_unread_sends(operations, &states, &highest_read, report);

    for state in states.values().filter(|state| state.read_times > 0) {
        *report.read_times.entry(state.read_times).or_default() += 1;
    }

    observations
        .into_iter()
        .map(|(partition, observations)| {
            (partition, check_offsets(partition, observations, report))
        })
        .collect()
}

/// Reports acknowledged values that no client has read. Such a value is lost if a higher offset was read.
fn report_unread_sends(
    operations: &[Operation],
    states: &HashMap<Value, ValueState>,
    highest_read: &BTreeMap<PartitionIndex, Offset>,
    report: &mut Report,
) {
    for (client, sent, outcome) in sends(operations) {
        let is_read = states.get(&sent.value).is_some_and(|state| state.read_times > 0);
        if outcome != Outcome::Acked || is_read {
            continue;
        }

        let later_was_read = sent.offset.is_some_and(|offset| {
            highest_read.get(&sent.partition).is_some_and(|highest| offset < *highest)
        });
        report.add_finding(Finding {
            anomaly: if later_was_read { Anomaly::LostWrite } else { Anomaly::Unseen },
            client,
            partition: sent.partition,
            offset: sent.offset,
            value: Some(sent.value),
        });
    }
}

const INITIAL_STATE: ValueState =
    ValueState { outcome: None, location: None, read_times: 0, is_duplicate: false };

fn sends(operations: &[Operation]) -> impl Iterator<Item = (ClientId, &Sent, Outcome)> {
    operations.iter().flat_map(|operation| {
        let (sent, outcome) = match &operation.deed {
            OperationKind::Send(sent, outcome) => (&sent[..], *outcome),
            _ => (&[][..], Outcome::Unknown),
        };
        sent.iter().map(move |sent| (operation.client, sent, outcome))
    })
}

fn reads(operations: &[Operation]) -> impl Iterator<Item = (ClientId, &Read)> {
    operations.iter().flat_map(|operation| {
        let read =
            if let OperationKind::Poll(read) = &operation.deed { &read[..] } else { &[][..] };
        read.iter().map(|read| (operation.client, read))
    })
}

fn count_outcome(report: &mut Report, outcome: Outcome) {
    match outcome {
        Outcome::Acked => report.acked += 1,
        Outcome::Failed => report.failed += 1,
        Outcome::Unknown => report.unknown += 1,
    }
}

fn record_read(
    states: &mut HashMap<Value, ValueState>,
    client: ClientId,
    read: &Read,
    report: &mut Report,
) {
    let state = states.entry(read.value).or_insert(INITIAL_STATE);
    let location = (read.partition, read.offset);
    let anomaly = match state.outcome {
        // Each of these anomalies is reported at most once per value.
        None if state.read_times == 0 => Some(Anomaly::Phantom),
        Some(Outcome::Failed) if state.read_times == 0 => Some(Anomaly::AbortedRead),
        _ if !state.is_duplicate && state.location.is_some_and(|first| first != location) => {
            state.is_duplicate = true;
            Some(Anomaly::Duplicate)
        }
        _ => None,
    };
    state.location.get_or_insert(location);
    state.read_times += 1;
    if let Some(anomaly) = anomaly {
        let partition = read.partition;
        let offset = Some(read.offset);
        report.add_finding(Finding { anomaly, client, partition, offset, value: Some(read.value) });
    }
}

/// Reports offsets observed with different values, and returns the distinct offsets.
fn check_offsets(
    partition: PartitionIndex,
    mut observations: Vec<Observation>,
    report: &mut Report,
) -> Vec<Offset> {
    // This sort is cheap: each client's observations are already in offset order.
    observations.sort_by_key(|observation| observation.offset);

    let mut offsets = Vec::new();
    for same_offset in observations.chunk_by(|one, other| one.offset == other.offset) {
        let Some((first, others)) = same_offset.split_first() else { continue };
        offsets.push(first.offset);

        if let Some(conflict) = others.iter().find(|other| other.value != first.value) {
            report.add_finding(Finding {
                anomaly: Anomaly::InconsistentOffsets,
                client: conflict.client,
                partition,
                offset: Some(conflict.offset),
                value: Some(conflict.value),
            });
        }
    }

    offsets
}
