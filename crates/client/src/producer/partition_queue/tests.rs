//! Tests a partition queue against a model leader that rejects batches, loses responses, and handles lost requests
//! late.

use std::collections::BTreeMap;

use ottla_record::{Batch, Compression, DecompressLimits};
use ottla_types::ProducerId;

use super::*;
use crate::error::BrokerError;

#[derive(Default)]
struct ModelLeader {
    log: Vec<u64>,
    epoch: u16,
    /// Base sequence, record count and base offset of the last five batches.
    recent: VecDeque<(u32, u32, u64)>,
}

fn rejected(code: ErrorCode) -> BatchResult {
    Err(Arc::new(BrokerError { what: String::new(), code, message: None }.into()))
}

impl ModelLeader {
    fn append(&mut self, bytes: Bytes) -> BatchResult {
        let batch = Batch::parse_checked(bytes).unwrap();
        let header = *batch.header();
        let epoch = header.producer_epoch.unwrap().0;
        let first = header.base_sequence.unwrap().0;
        let records = batch.records(&DecompressLimits::default()).unwrap();
        let values: Vec<_> = records
            .map(|it| u64::from_be_bytes(it.unwrap().value.unwrap()[..].try_into().unwrap()))
            .collect();
        if values.len() > 5 || values.iter().any(|value| value % 97 == 96) {
            return rejected(ErrorCode::MessageTooLarge);
        }
        let duplicate = self
            .recent
            .iter()
            .find(|it| (self.epoch, it.0, it.1) == (epoch, first, header.record_count));
        match (duplicate, self.recent.back()) {
            (Some(duplicate), _) => return Ok(Some(Offset(duplicate.2))),
            // As in Kafka, an unknown producer may start with any sequence number.
            (_, None) => {}
            _ if epoch < self.epoch => return rejected(ErrorCode::InvalidProducerEpoch),
            _ if self.epoch < epoch && first == 0 => self.recent.clear(),
            (_, Some(last)) if self.epoch == epoch && last.0 + last.1 == first => {}
            _ => return rejected(ErrorCode::OutOfOrderSequenceNumber),
        }
        let offset = self.log.len() as u64;
        self.epoch = epoch;
        self.recent.push_back((first, header.record_count, offset));
        self.recent.drain(..self.recent.len().saturating_sub(5));
        self.log.extend(values);
        Ok(Some(Offset(offset)))
    }
}

fn simulate(seed: u64) -> (ModelLeader, SendState) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let compression = if seed.is_multiple_of(8) { Compression::Snappy } else { Compression::None };
    let retries = [None, None, None, Some(0), Some(1)][(seed % 5) as usize];
    let options =
        ProducerOptions { batch_bytes: 200, compression, retries, ..ProducerOptions::default() };
    let mut now = Instant::now();
    let mut queue = PartitionQueue::new("t".into(), PartitionIndex(0), Arc::new(options), now);
    let identity = Some(ProducerIdentity { id: ProducerId(1), epoch: ProducerEpoch(0) });
    let mut leader = ModelLeader::default();
    let mut send_state = SendState { identity, ..SendState::default() };
    let mut in_flight = VecDeque::new();
    let mut delayed = Vec::new();
    let mut values = 0..RECORDS;
    for step in 0..100_000 {
        now += Duration::from_millis(if rng.u32(..300) == 0 { 119_500 } else { 20 });
        queue.expire(now, &mut send_state);
        match rng.u32(..10) {
            0..5 => match values.next() {
                Some(value) => {
                    if !queue.has_room(16) {
                        queue.open_batch(now);
                    }
                    queue.push(
                        &NewRecord { value: Some(&value.to_be_bytes()), ..Default::default() },
                        value,
                        None,
                    );
                }
                None if queue.is_empty() => break,
                None => {}
            },
            5..8 if in_flight.len() < 5 && queue.due_at(false).is_some_and(|due| due <= now) => {
                in_flight
                    .extend(queue.take_batch(step, &mut send_state).map(|bytes| (step, bytes)));
            }
            5..8 => drop(delayed.pop_if(|_| rng.u32(..20) == 0).map(|bytes| leader.append(bytes))),
            _ => {
                let Some((request_id, bytes)) = in_flight.pop_front() else { continue };
                let result = match rng.u32(..16) {
                    0 => rejected(ErrorCode::NotEnoughReplicas),
                    1 => leader.append(bytes).and_then(|_| rejected(ErrorCode::RequestTimedOut)),
                    2 => {
                        delayed.push(bytes);
                        rejected(ErrorCode::NetworkException)
                    }
                    _ => leader.append(bytes),
                };
                queue.handle_response(request_id, result, now, &mut send_state);
            }
        }
    }
    (leader, send_state)
}

#[test]
fn records_are_written_once_in_order_with_accurate_results() {
    let mut totals = ProducerStats::default();
    for seed in 0..400 {
        let (leader, send_state) = simulate(seed);
        assert!(leader.log.is_sorted_by(|one, next| one < next), "seed {seed}: {:?}", leader.log);
        let offsets: BTreeMap<u64, u64> = leader.log.into_iter().zip(0..).collect();
        for CompletedBatch { receipt, .. } in
            send_state.results.iter().filter(|it| !it.receipt.is_in_doubt)
        {
            for (tag, at) in receipt.tags.iter().zip(0..) {
                let reported = receipt.result.as_ref().ok().map(|base| base.unwrap().0 + at);
                assert_eq!(offsets.get(tag).copied(), reported, "seed {seed}, record {tag}");
            }
        }
        assert_eq!(send_state.stats.records + send_state.stats.failed, RECORDS, "seed {seed}");
        totals.records += send_state.stats.records;
        totals.failed += send_state.stats.failed;
        totals.splits += send_state.stats.splits;
    }
    assert!(totals.splits > 0 && totals.failed > 0 && totals.failed < totals.records, "{totals:?}");
}

const RECORDS: u64 = 200;

#[test]
fn batch_fails_once_its_retries_are_used_up() {
    for retries in [0, 2] {
        let options =
            ProducerOptions { retries: Some(retries), idempotent: false, ..Default::default() };
        let now = Instant::now();
        let mut send_state = SendState::default();
        let mut queue = PartitionQueue::new("t".into(), PartitionIndex(0), Arc::new(options), now);
        queue.open_batch(now);
        let timestamp = ottla_types::Timestamp(1);
        queue.push(&NewRecord { timestamp, key: None, value: None, headers: &[] }, 0, None);
        for request_id in 0..=u64::from(retries) {
            queue.take_batch(request_id, &mut send_state).unwrap();
            queue.handle_response(
                request_id,
                rejected(ErrorCode::NotLeaderOrFollower),
                now,
                &mut send_state,
            );
        }
        assert!(queue.is_empty());
        assert_eq!((send_state.stats.failed, send_state.stats.retries), (1, retries.into()));
    }
}
