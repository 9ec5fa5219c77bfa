//! Model test: applies random operations to a log and to a list of records, which must always have the same content.

use std::sync::Arc;
use std::time::Duration;

use crate::common::{Log, apply_retention, config, create, read_records, reopen, wall_time};
use ottla_log::storage::{CrashMode, SimStorage};
use ottla_log::{AppendOrigin, LogConfig};
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::scaled;
use ottla_types::{LeaderEpoch, Offset, Timestamp};
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum Op {
    Append { count: u8, len: u8, codec: Compression },
    Flush,
    Roll,
    NextEpoch,
    // Positions are fractions of the log, in units of 1/256.
    Truncate(u8),
    DeleteRecords(u8),
    Retention,
    Release,
    ReopenClean,
    ReopenUnclean(u8),
    FindTimestamp(u8),
}

fn op() -> impl Strategy<Value = Op> {
    let codec = prop_oneof![
        3 => Just(Compression::None),
        1 => Just(Compression::Lz4),
        1 => Just(Compression::Snappy),
    ];
    prop_oneof![
        10 => (1..6_u8, any::<u8>(), codec)
            .prop_map(|(count, len, codec)| Op::Append { count, len, codec }),
        2 => Just(Op::Flush),
        1 => Just(Op::Roll),
        1 => Just(Op::NextEpoch),
        1 => any::<u8>().prop_map(Op::Truncate),
        1 => any::<u8>().prop_map(Op::DeleteRecords),
        1 => Just(Op::Retention),
        1 => Just(Op::Release),
        1 => Just(Op::ReopenClean),
        2 => any::<u8>().prop_map(Op::ReopenUnclean),
        2 => any::<u8>().prop_map(Op::FindTimestamp),
    ]
}

/// The expected content of the log.
#[derive(Clone, Debug, Default)]
struct Model {
    // Timestamp and value; the index is the offset minus the first offset.
    records: Vec<(i64, Vec<u8>)>,
    // First offset and epoch of each batch.
    batches: Vec<(u64, u32)>,
    start: u64,
    epoch: u32,
    clock: i64,
}

impl Model {
    fn end(&self) -> u64 {
        self.records.len() as u64
    }

    fn offset_at(&self, fraction: u8) -> u64 {
        self.start + (self.end() - self.start) * u64::from(fraction) / 255
    }
}

struct ModelRunner {
    storage: Arc<SimStorage>,
    log: Log,
    model: Model,
}

impl ModelRunner {
    fn step(&mut self, op: &Op) {
        match *op {
            Op::Append { count, len, codec } => self.append(count, len, codec),
            Op::Flush => {
                let end = Offset(self.model.end());
                assert_eq!(self.log.flush().expect("flushes"), end);
            }
            Op::Roll => self.log.roll(wall_time(self.model.clock)).expect("rolls"),
            Op::NextEpoch => self.model.epoch += 1,
            Op::Truncate(fraction) => self.truncate(fraction),
            Op::DeleteRecords(fraction) => {
                self.model.start = self.model.offset_at(fraction);
                let end = self.log.end_offset();
                let start = self.log.delete_records(Offset(self.model.start), end);
                assert_eq!(start.expect("in range"), Offset(self.model.start));
            }
            Op::Retention => {
                let end = self.log.end_offset();
                if let Some(deleted) = apply_retention(&mut self.log, self.model.clock, end) {
                    deleted.remove().expect("removes");
                }
                self.model.start = self.log.log_start_offset().0;
            }
            Op::Release => {
                self.log.release_files().expect("releases");
            }
            Op::ReopenClean => {
                self.log.close().expect("closes");
                self.reopen(true, self.model.end());
            }
            Op::ReopenUnclean(fraction) => {
                let flushed = self.log.flushed_to().0;
                let recovery_point = flushed * u64::from(fraction) / 255;
                self.storage = Arc::new(self.storage.crash(CrashMode::Everything));
                self.reopen(false, recovery_point);
            }
            Op::FindTimestamp(fraction) => self.check_timestamp_lookup(fraction),
        }
    }

    fn append(&mut self, count: u8, len: u8, codec: Compression) {
        let model = &mut self.model;
        let mut builder = BatchBuilder::new(codec);
        model.batches.push((model.end(), model.epoch));
        for index in 0..count {
            model.clock += 7;
            // Timestamps go up and down within a batch, and are repeated in other batches.
            let timestamp = model.clock - i64::from(index % 3) * 5;
            let value = vec![index; len.into()];
            builder.push_pair(Timestamp(timestamp), None, Some(&value));
            model.records.push((timestamp, value));
        }
        let now = wall_time(model.clock);
        let bytes = builder.build().expect("builds");
        let prepared = self.log.config().prepare(bytes, AppendOrigin::Client, now);
        let info = self.log.append(&prepared.expect("fine"), LeaderEpoch(self.model.epoch), now);
        assert_eq!(info.expect("appends").last_offset.next(), Offset(self.model.end()));
    }

    fn truncate(&mut self, fraction: u8) {
        let to = self.model.offset_at(fraction);
        let new_end = self.log.truncate_to(Offset(to)).expect("truncates").0;
        // The entire batch that contains the offset is removed.
        let base_offsets =
            self.model.batches.iter().map(|batch| batch.0).filter(|&base| base <= to);
        let expected = if to == self.model.end() { to } else { base_offsets.max().unwrap_or(to) };
        assert_eq!(new_end, expected);
        self.model.records.truncate(usize::try_from(new_end).expect("small"));
        self.model.batches.retain(|batch| batch.0 < new_end);
        self.model.start = self.model.start.min(new_end);
        // After a truncation the replica leads in a new epoch.
        self.model.epoch += 1;
    }

    fn reopen(&mut self, clean: bool, recovery_point: u64) {
        let config = Arc::clone(self.log.config());
        let (log, _) = reopen(&self.storage, &config, clean, recovery_point);
        self.log = log;
        // The log start offset set by DeleteRecords is stored only in the directory's checkpoint, which this test does
        // not write.
        let start = Offset(self.model.start);
        self.log.delete_records(start, self.log.end_offset()).expect("in range");
    }

    fn check_timestamp_lookup(&mut self, fraction: u8) {
        let target = self.model.clock * i64::from(fraction) / 255;
        let found = self.log.offset_for_timestamp(Timestamp(target)).expect("searches");
        let mut candidates = (0_u64..).zip(&self.model.records);
        let expected = candidates
            .find(|(offset, record)| *offset >= self.model.start && record.0 >= target)
            .map(|(offset, record)| (offset, record.0));
        assert_eq!(found.map(|found| (found.offset.0, found.timestamp.0)), expected);
    }

    fn assert_matches_model(&mut self) {
        let model = &self.model;
        assert_eq!(self.log.end_offset(), Offset(model.end()));
        assert_eq!(self.log.log_start_offset(), Offset(model.start));
        let got = read_records(&mut self.log);
        let got: Vec<_> = got
            .into_iter()
            .map(|record| (record.offset.0, record.timestamp.0, record.value.unwrap_or_default()))
            .collect();
        let expected: Vec<_> = (0_u64..)
            .zip(&model.records)
            .skip_while(|(offset, _)| *offset < model.start)
            .map(|(offset, (timestamp, value))| (offset, *timestamp, value.clone().into()))
            .collect();
        assert_eq!(got, expected);
        for (base, epoch) in model.batches.iter().filter(|batch| batch.0 >= model.start) {
            assert_eq!(self.log.epoch_at(Offset(*base)), Some(LeaderEpoch(*epoch)));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: scaled(300), ..ProptestConfig::default() })]

    #[test]
    fn log_matches_model_after_random_operations(
        ops in prop::collection::vec(op(), 1..60),
        segment_bytes in 400..3000_u64,
        index_interval_bytes in 0..600_u32,
    ) {
        let log_config = LogConfig {
            segment_bytes: segment_bytes + 1500,
            index_interval_bytes,
            retention: Some(Duration::from_millis(500)),
            ..config()
        };
        let (storage, log) = create(log_config);
        let mut runner = ModelRunner { storage, log, model: Model::default() };
        for op in &ops {
            runner.step(op);
            runner.assert_matches_model();
        }
    }
}
