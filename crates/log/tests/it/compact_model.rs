//! Model test: random logs with tombstones and transactions are compacted at random times and compared with a list of
//! the appended records.

use std::collections::BTreeMap;

use crate::common::reopen;
use crate::common::scripted_log::{RETENTION_MS, ScriptedLog, compaction_config, data_records};
use ottla_log::LogConfig;
use ottla_log::storage::CrashMode;
use ottla_testkit::scaled;
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum Op {
    /// Keys, each with a value or as a tombstone. With a producer, the batch is transactional.
    Append {
        keys: Vec<(u8, bool)>,
        producer: Option<u8>,
    },
    End {
        producer: u8,
        commit: bool,
    },
    Roll,
    /// Milliseconds since the last pass, and the capacity of the offset map in keys.
    Compact {
        elapsed_ms: u8,
        keys: u8,
    },
    Recover(u64),
}

fn op() -> impl Strategy<Value = Op> {
    let record = (0..12_u8, prop::bool::weighted(0.8));
    let records = prop::collection::vec(record, 1..6);
    prop_oneof![
        12 => (records, prop::option::weighted(0.4, 1..4_u8))
            .prop_map(|(keys, producer)| Op::Append { keys, producer }),
        3 => (1..4_u8, any::<bool>()).prop_map(|(producer, commit)| Op::End { producer, commit }),
        3 => Just(Op::Roll),
        3 => (any::<u8>(), prop_oneof![3 => Just(200_u8), 1 => 1..12_u8])
            .prop_map(|(elapsed_ms, keys)| Op::Compact { elapsed_ms, keys }),
        1 => any::<u64>().prop_map(Op::Recover),
    ]
}

#[derive(Clone, Debug)]
struct AppendedRecord {
    key: String,
    value: Option<String>,
    /// `None` while its transaction is open, then whether it was committed.
    committed: Option<bool>,
    producer: Option<u8>,
    /// When a cleaner pass could first have read the record.
    first_cleaned_at: Option<i64>,
}

#[derive(Debug, Default)]
struct Model {
    /// Records by offset.
    records: BTreeMap<u64, AppendedRecord>,
    now: i64,
    last_value: u32,
}

impl Model {
    fn append(&mut self, scripted: &mut ScriptedLog, keys: &[(u8, bool)], producer: Option<u8>) {
        let mut line = producer.map_or_else(String::new, |id| format!("t{id}"));
        for (offset, &(key, has_value)) in (scripted.log.end_offset().0..).zip(keys) {
            self.last_value += 1;
            let key = format!("k{key}");
            let value = has_value.then(|| self.last_value.to_string());
            line += &match &value {
                Some(value) => format!(" {key}={value}"),
                None => format!(" -{key}"),
            };
            let committed = producer.is_none().then_some(true);
            let appended =
                AppendedRecord { key, value, committed, producer, first_cleaned_at: None };
            self.records.insert(offset, appended);
        }
        scripted.run_script(&line);
    }

    fn end_transaction(&mut self, scripted: &mut ScriptedLog, producer: u8, commit: bool) {
        let open = self
            .records
            .values_mut()
            .filter(|record| record.producer == Some(producer) && record.committed.is_none());
        let count = open.map(|record| record.committed = Some(commit)).count();
        if count > 0 {
            scripted.run_script(&format!("{} {producer}", if commit { "commit" } else { "abort" }));
        }
    }

    fn compact(&mut self, scripted: &mut ScriptedLog, keys: u8) {
        scripted.log.flush().expect("flushes");
        let cleanable = scripted.log.cleanable(
            scripted.cleaned_to,
            scripted.log.end_offset(),
            crate::common::wall_time(self.now),
        );
        let cleanable = cleanable.expect("decides");
        if cleanable.dirty_bytes > 0 {
            let cleanable_records = self.records.range_mut(..cleanable.until.0);
            cleanable_records.for_each(|(_, record)| {
                record.first_cleaned_at = record.first_cleaned_at.or(Some(self.now))
            });
        }
        scripted.run_script(&format!("compact {} map={keys}", self.now));
        self.check(scripted);
        if let Some(cleaned_to) = scripted.cleaned_to {
            self.check_compacted(scripted, cleaned_to.0);
        }
    }

    /// Checks that every record in the log was appended at that offset, and that no key's latest value is missing.
    fn check(&self, scripted: &ScriptedLog) {
        let found = data_records(&scripted.storage);
        assert!(found.is_sorted_by(|a, b| a.0 < b.0), "{found:?}");
        for (offset, key, value) in &found {
            let appended = self.records.get(offset).expect("record was appended");
            assert_eq!((&appended.key, &appended.value), (key, value));
        }
        let offsets: Vec<_> = found.iter().map(|record| record.0).collect();
        let mut latest: BTreeMap<&str, (u64, &AppendedRecord)> = BTreeMap::new();
        for (&offset, record) in &self.records {
            match record.committed {
                Some(true) => drop(latest.insert(&record.key, (offset, record))),
                Some(false) => {}
                None => assert!(
                    offsets.contains(&offset),
                    "record {offset} of an open transaction is missing"
                ),
            }
        }
        for (offset, record) in latest.into_values() {
            let horizon =
                record.first_cleaned_at.map(|first_cleaned_at| first_cleaned_at + RETENTION_MS);
            let may_be_removed = record.value.is_none() && horizon.is_some_and(|at| at <= self.now);
            assert!(
                may_be_removed || offsets.contains(&offset),
                "record {offset} is missing: {record:?}"
            );
        }
    }

    /// Checks that below `cleaned_to` each key occurs only once and no aborted record remains.
    fn check_compacted(&self, scripted: &ScriptedLog, cleaned_to: u64) {
        let mut keys = BTreeMap::new();
        for (offset, key, _) in data_records(&scripted.storage) {
            if offset < cleaned_to {
                let appended = self.records.get(&offset).expect("record was appended");
                assert_eq!(appended.committed, Some(true), "aborted record {offset} was retained");
                let earlier = keys.insert(key, offset);
                assert_eq!(
                    earlier, None,
                    "duplicate key at offset {offset}, cleaned up to {cleaned_to}"
                );
            }
        }
    }

    fn recover(&self, scripted: &mut ScriptedLog, seed: u64) {
        scripted.log.flush().expect("flushes");
        let end = scripted.log.end_offset();
        let found = scripted.storage.crash(CrashMode::Prefix(seed));
        let config = scripted.log.config().clone();
        let (log, _) = reopen(&found, &config, false, end.0 / 2);
        assert_eq!(log.end_offset(), end);
        (scripted.storage, scripted.log) = (std::sync::Arc::new(found), log);
        self.check(scripted);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: scaled(300), ..ProptestConfig::default() })]

    #[test]
    fn compacted_log_keeps_the_latest_value_of_every_key(
        ops in prop::collection::vec(op(), 1..80),
        segment_bytes in prop_oneof![Just(300_u64), Just(1000), Just(1 << 20)],
    ) {
        let mut scripted = ScriptedLog::new(LogConfig { segment_bytes, ..compaction_config() });
        let mut model = Model { now: 1000, ..Model::default() };
        for op in ops {
            match op {
                Op::Append { keys, producer } => model.append(&mut scripted, &keys, producer),
                Op::End { producer, commit } => model.end_transaction(&mut scripted, producer, commit),
                Op::Roll => drop(scripted.run_script("roll")),
                Op::Compact { elapsed_ms, keys } => {
                    model.now += i64::from(elapsed_ms);
                    model.compact(&mut scripted, keys);
                }
                Op::Recover(seed) => model.recover(&mut scripted, seed),
            }
        }
        // Finally, commit all transactions and compact everything. A second pass must not change the result.
        for producer in 1..4 {
            model.end_transaction(&mut scripted, producer, true);
        }
        scripted.run_script("roll");
        scripted.cleaned_to = None;
        model.compact(&mut scripted, 200);
        let after_first_pass = data_records(&scripted.storage);
        scripted.cleaned_to = None;
        model.compact(&mut scripted, 200);
        prop_assert_eq!(data_records(&scripted.storage), after_first_pass);
        let end = scripted.log.end_offset();
        prop_assert_eq!(scripted.cleaned_to, (end.0 > 0).then_some(end));
    }
}
