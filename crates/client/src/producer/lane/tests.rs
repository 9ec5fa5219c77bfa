//! Tests a partition queue against a model leader that rejects batches, loses responses, and handles lost requests
//! late.

use std::collections::BTreeMap;

use ottla_record::{Batch, Compression, DecompressLimits};
use ottla_types::ProducerId;

use super::*;
use crate::error::Refusal;

#[derive(Default)]
struct Leader {
    log: Vec<u64>,
    epoch: u16,
    /// Base sequence, record count and base offset of the last five batches.
    recent: VecDeque<(u32, u32, u64)>,
}

fn refused(code: ErrorCode) -> Answer {
    Err(Arc::new(Refusal { what: String::new(), code, message: None }.into()))
}

impl Leader {
    fn append(&mut self, bytes: Bytes) -> Answer {
        let batch = Batch::parse_checked(bytes).unwrap();
        let header = *batch.header();
        let (epoch, first) = (header.producer_epoch.unwrap().0, header.base_sequence.unwrap().0);
        let records = batch.records(&DecompressLimits::default()).unwrap();
        let values: Vec<_> = records
            .map(|it| u64::from_be_bytes(it.unwrap().value.unwrap()[..].try_into().unwrap()))
            .collect();
        if 5 < values.len() || values.iter().any(|value| value % 97 == 96) {
            return refused(ErrorCode::MessageTooLarge);
        }
        let same = self
            .recent
            .iter()
            .find(|it| (self.epoch, it.0, it.1) == (epoch, first, header.record_count));
        match (same, self.recent.back()) {
            (Some(same), _) => return Ok(Some(Offset(same.2))),
            // As in Kafka, an unknown producer may start with any sequence number.
            (_, None) => {}
            _ if epoch < self.epoch => return refused(ErrorCode::InvalidProducerEpoch),
            _ if self.epoch < epoch && first == 0 => self.recent.clear(),
            (_, Some(last)) if self.epoch == epoch && last.0 + last.1 == first => {}
            _ => return refused(ErrorCode::OutOfOrderSequenceNumber),
        }
        let offset = self.log.len() as u64;
        self.epoch = epoch;
        self.recent.push_back((first, header.record_count, offset));
        self.recent.drain(..self.recent.len().saturating_sub(5));
        self.log.extend(values);
        Ok(Some(Offset(offset)))
    }
}

fn run(seed: u64) -> (Leader, Ledger) {
    let mut random = fastrand::Rng::with_seed(seed);
    let compression = if seed.is_multiple_of(8) { Compression::Snappy } else { Compression::None };
    let options = ProducerOptions { batch_bytes: 200, compression, ..ProducerOptions::default() };
    let mut now = Instant::now();
    let mut lane = Lane::new("t".into(), PartitionIndex(0), Arc::new(options), now);
    let identity = Some(Identity { id: ProducerId(1), epoch: ProducerEpoch(0) });
    let (mut leader, mut ledger) = (Leader::default(), Ledger { identity, ..Ledger::default() });
    let (mut flights, mut late, mut values) = (VecDeque::new(), Vec::new(), 0..RECORDS);
    for step in 0..100_000 {
        now += Duration::from_millis(if random.u32(..300) == 0 { 119_500 } else { 20 });
        lane.expire(now, &mut ledger);
        match random.u32(..10) {
            0..5 => match values.next() {
                Some(value) => {
                    if !lane.has_room(16) {
                        lane.open_batch(now);
                    }
                    lane.push(
                        &NewRecord { value: Some(&value.to_be_bytes()), ..Default::default() },
                        value,
                        None,
                    );
                }
                None if lane.is_empty() => break,
                None => {}
            },
            5..8 if flights.len() < 5 && lane.due(false).is_some_and(|due| due <= now) => {
                flights.extend(lane.take(step, &mut ledger).map(|bytes| (step, bytes)));
            }
            5..8 => drop(late.pop_if(|_| random.u32(..20) == 0).map(|bytes| leader.append(bytes))),
            _ => {
                let Some((flight, bytes)) = flights.pop_front() else { continue };
                let answer = match random.u32(..16) {
                    0 => refused(ErrorCode::NotEnoughReplicas),
                    1 => leader.append(bytes).and_then(|_| refused(ErrorCode::RequestTimedOut)),
                    2 => {
                        late.push(bytes);
                        refused(ErrorCode::NetworkException)
                    }
                    _ => leader.append(bytes),
                };
                lane.answered(flight, answer, now, &mut ledger);
            }
        }
    }
    (leader, ledger)
}

#[test]
fn records_are_written_once_and_in_order_and_their_results_are_true() {
    let mut all = ProducerStats::default();
    for seed in 0..400 {
        let (leader, ledger) = run(seed);
        assert!(leader.log.is_sorted_by(|one, next| one < next), "seed {seed}: {:?}", leader.log);
        let places: BTreeMap<u64, u64> = leader.log.into_iter().zip(0..).collect();
        for Finished { receipt, .. } in ledger.results.iter().filter(|it| !it.receipt.is_in_doubt) {
            for (tag, at) in receipt.tags.iter().zip(0..) {
                let told = receipt.result.as_ref().ok().map(|base| base.unwrap().0 + at);
                assert_eq!(places.get(tag).copied(), told, "seed {seed}, record {tag}");
            }
        }
        assert_eq!(ledger.stats.records + ledger.stats.failed, RECORDS, "seed {seed}");
        all.records += ledger.stats.records;
        all.failed += ledger.stats.failed;
        all.splits += ledger.stats.splits;
    }
    assert!(0 < all.splits && 0 < all.failed && all.failed < all.records, "{all:?}");
}

const RECORDS: u64 = 200;
