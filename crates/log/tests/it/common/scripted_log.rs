//! Builds a log of keyed records from a script. Used by all compaction tests.
//!
//! Each line of a script appends a batch or runs a command:
//!
//! - `a=1 b=2 -a ?x`: a batch of records; `-a` is a tombstone, `?x` a value without a key,
//! - `#7 a=1`: a batch from idempotent producer 7; `t7 a=1`: a transactional batch from it,
//! - `commit 7`, `abort 7`: the marker that ends its transaction,
//! - `roll`: rolls a new segment,
//! - `compact 500`: runs a cleaner pass at that time; `compact 500 map=3`: with an offset map that holds three keys.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_log::storage::SimStorage;
use ottla_log::{CompactionError, CompactionStats, LogConfig, MapSettings, PartitionLog, Storage};
use ottla_record::{
    BatchBuilder, Batches, Compression, ControlType, DecompressLimits, NewRecord, Record,
    delete_horizon,
};
use ottla_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

use super::{DIR, Log, config, create, wall_time};

/// How long tombstones are kept, in milliseconds.
pub(crate) const RETENTION_MS: i64 = 100;

pub(crate) fn compaction_config() -> LogConfig {
    let delete_retention = Duration::from_millis(RETENTION_MS.unsigned_abs());
    LogConfig { compact: true, delete: false, delete_retention, ..config() }
}

/// A log that is filled by a script.
pub(crate) struct ScriptedLog {
    pub(crate) storage: Arc<SimStorage>,
    pub(crate) log: Log,
    pub(crate) codec: Compression,
    pub(crate) cleaned_to: Option<Offset>,
    pub(crate) stats: Vec<CompactionStats>,
    sequences: HashMap<i64, u32>,
}

impl ScriptedLog {
    pub(crate) fn new(config: LogConfig) -> Self {
        let (storage, log) = create(config);
        Self::from_log(storage, log)
    }

    pub(crate) fn from_log(storage: Arc<SimStorage>, log: Log) -> Self {
        Self {
            storage,
            log,
            codec: Compression::None,
            cleaned_to: None,
            stats: Vec::new(),
            sequences: HashMap::new(),
        }
    }

    pub(crate) fn run_script(&mut self, script: &str) -> &mut Self {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            self.run_line(line);
        }
        self
    }

    fn run_line(&mut self, line: &str) {
        let tokens: Vec<_> = line.split_whitespace().collect();
        let id = |token: &str| token.parse::<i64>().expect("numeric argument");
        match *tokens.as_slice() {
            ["roll"] => self.log.roll(wall_time(0)).expect("rolls"),
            ["commit", producer] => self.append_marker(id(producer), ControlType::Commit),
            ["abort", producer] => self.append_marker(id(producer), ControlType::Abort),
            ["compact", now] => self.compact(id(now), 1000),
            ["compact", now, map] => {
                self.compact(id(now), id(map.trim_start_matches("map=")).unsigned_abs());
            }
            [first, ref rest @ ..] if first.starts_with('#') => {
                self.append_records(rest, Some(id(&first[1..])), false);
            }
            [first, ref rest @ ..]
                if first.starts_with('t') && first.len() > 1 && !first.contains('=') =>
            {
                self.append_records(rest, Some(id(&first[1..])), true);
            }
            ref records => self.append_records(records, None, false),
        }
    }

    fn append_records(&mut self, tokens: &[&str], producer: Option<i64>, transactional: bool) {
        let base = self.log.end_offset();
        let mut batch = self.builder(self.codec);
        if let Some(id) = producer {
            let sequence = self.sequences.entry(id).or_default();
            let first = Sequence(*sequence);
            *sequence += u32::try_from(tokens.len()).expect("few");
            batch = batch.producer(
                ProducerId::from_wire(id).expect("valid producer id"),
                ProducerEpoch(0),
                first,
            );
            if transactional {
                batch = batch.transactional();
            }
        }
        for (offset, token) in (base.0..).zip(tokens) {
            let timestamp = Timestamp(i64::try_from(offset + 1).expect("small"));
            let (key, value) = match (token.strip_prefix('-'), token.strip_prefix('?')) {
                (Some(key), _) => (Some(key), None),
                (None, Some(value)) => (None, Some(value)),
                (None, None) => {
                    let (key, value) = token.split_once('=').expect("key=value");
                    (Some(key), Some(value))
                }
            };
            let [key, value] = [key, value].map(|text| text.map(str::as_bytes));
            batch.push(&NewRecord { timestamp, key, value, headers: &[(b"h", Some(b"1"))] });
        }
        self.append(batch);
    }

    fn builder(&self, codec: Compression) -> BatchBuilder {
        BatchBuilder::new(codec).base_offset(self.log.end_offset()).leader_epoch(LeaderEpoch(3))
    }

    fn append(&mut self, batch: BatchBuilder) {
        let bytes = batch.build().expect("builds");
        self.log.append_with_offsets(bytes, wall_time(0)).expect("appends");
    }

    fn append_marker(&mut self, id: i64, kind: ControlType) {
        let producer = ProducerId::from_wire(id).expect("valid producer id");
        let batch = self.builder(Compression::None).marker_producer(producer, ProducerEpoch(0));
        let mut batch = batch.transactional().control();
        let value = [0, 0, 0, 0, 0, 0];
        batch.push_pair(Timestamp(7), Some(&kind.key()), Some(&value));
        self.append(batch);
    }

    fn compact(&mut self, now: i64, map_capacity: u64) {
        self.log.flush().expect("flushes");
        let end = self.log.end_offset();
        self.cleaned_to =
            run_cleaner(&mut self.log, self.cleaned_to, end, now, map_capacity, &mut self.stats)
                .expect("compacts");
    }

    /// Formats the segments and their batches, one per line.
    pub(crate) fn dump(&self) -> String {
        let mut text = String::new();
        for name in super::file_names(&self.storage) {
            if let Some(base) = name.strip_suffix(".log") {
                let base = base.trim_start_matches('0');
                text += &format!("segment {}\n", if base.is_empty() { "0" } else { base });
                text += &dump_file(&self.storage, &name);
            } else if name.ends_with(".txnindex") {
                let content = self.storage.read_small(&Path::new(DIR).join(&name));
                let content = content.expect("reads").expect("file exists");
                text += &format!("  aborted {}\n", content.len() / 34);
            }
        }
        text
    }
}

/// Offset, key and value of all records except markers, in order.
pub(crate) fn data_records(storage: &SimStorage) -> Vec<(u64, String, Option<String>)> {
    let mut data_records = Vec::new();
    for name in super::file_names(storage).iter().filter(|name| name.ends_with(".log")) {
        let content = storage.read_small(&Path::new(DIR).join(name)).expect("reads");
        for batch in Batches::new(Bytes::from(content.expect("file exists"))) {
            let batch = batch.expect("valid batch");
            if batch.header().attributes.is_control() {
                continue;
            }
            for record in batch.records(&DecompressLimits::default()).expect("records") {
                let record = record.expect("valid record");
                let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
                let key = text(&record.key.expect("record has a key"));
                data_records.push((record.offset.0, key, record.value.as_ref().map(text)));
            }
        }
    }
    data_records
}

fn dump_file(storage: &SimStorage, name: &str) -> String {
    let content = storage.read_small(&Path::new(DIR).join(name)).expect("reads");
    let mut text = String::new();
    for batch in Batches::new(Bytes::from(content.expect("file exists"))) {
        let batch = batch.expect("valid batch");
        ottla_record::check_crc(batch.bytes()).expect("valid CRC");
        let header = batch.header();
        text += &format!("  {}..{}", header.base_offset, header.last_offset());
        if let Some(id) = header.producer_id {
            let sequence = header.base_sequence.map(|sequence| format!("/{}", sequence.0));
            text += &format!(" #{id}{}", sequence.unwrap_or_default());
        }
        for record in batch.records(&DecompressLimits::default()).expect("records") {
            text += &format_record(&record.expect("valid record"), header.attributes.is_control());
        }
        if let Some(horizon) = delete_horizon(header) {
            text += &format!(" until {horizon}");
        }
        text += "\n";
    }
    text
}

fn format_record(record: &Record, control: bool) -> String {
    if control {
        return format!(" {:?}", ControlType::of(record).expect("valid control record"));
    }
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    assert_eq!(record.headers.len(), 1, "headers are preserved");
    assert!(
        record.timestamp.0 == record.offset.to_wire() + 1,
        "timestamps are preserved: {record:?}"
    );
    match (&record.key, &record.value) {
        (Some(key), Some(value)) => format!(" {}={}", text(key), text(value)),
        (Some(key), None) => format!(" -{}", text(key)),
        (None, value) => format!(" ?{}", text(value.as_ref().expect("record has a value"))),
    }
}

/// Runs one cleaner pass. Returns the offset it cleaned up to, or `cleaned_to` if nothing is dirty.
pub(crate) fn run_cleaner<S: Storage>(
    log: &mut PartitionLog<S>,
    cleaned_to: Option<Offset>,
    high_watermark: Offset,
    now: i64,
    map_capacity: u64,
    stats: &mut Vec<CompactionStats>,
) -> Result<Option<Offset>, CompactionError> {
    let mut throttle = |_| ControlFlow::Continue(());
    let cleanable = log.cleanable(cleaned_to, high_watermark, wall_time(now))?;
    let Some(mut job) = log.prepare_compaction(cleanable, wall_time(now))? else {
        return Ok(cleaned_to);
    };
    let memory = usize::try_from(map_capacity * 24).expect("small");
    let mut map = job.offset_map(MapSettings { memory, load: 1.0, seed: 5 });
    job.build_offset_map(&mut map, &mut throttle)?;
    while let Some(cleaned) = job.clean_next(&map, &mut throttle)? {
        let deleted = log.complete_compaction(cleaned)?;
        deleted.remove().map_err(CompactionError::Write)?;
    }
    stats.push(job.stats());
    Ok(Some(job.cleaned_to()))
}
