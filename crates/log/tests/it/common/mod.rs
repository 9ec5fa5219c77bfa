//! Shared test helpers that create, open and read logs.

#![allow(dead_code, reason = "each test binary uses only some of the helpers")]

pub(crate) mod scripted_log;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use ottla_log::storage::SimStorage;
use ottla_log::{
    AppendOrigin, DeletedFiles, EpochEnd, LogConfig, OpenError, OpenInfo, PartitionLog,
    PreparedAppend, RecoveryReport, Storage, UnrecoveredLog,
};
use ottla_record::{BatchBuilder, Batches, Compression, DecompressLimits, Record};
use ottla_types::{Offset, Timestamp, TopicId, TopicPartition, WallTime};

pub(crate) const PARENT: &str = "data";
pub(crate) const DIR: &str = "data/t-0";

pub(crate) type Log = PartitionLog<SimStorage>;

/// Applies retention, without writing a checkpoint.
pub(crate) fn apply_retention(
    log: &mut Log,
    now: i64,
    high_watermark: Offset,
) -> Option<DeletedFiles<SimStorage>> {
    let expiry = log.expire(wall_time(now), high_watermark).expect("decides")?;
    log.delete_expired(expiry).expect("deletes")
}

pub(crate) fn wall_time(millis: i64) -> WallTime {
    WallTime::from_millis(millis)
}

pub(crate) fn partition() -> TopicPartition {
    TopicPartition::parse("t-0").expect("valid partition name")
}

pub(crate) fn config() -> LogConfig {
    LogConfig { retention: None, ..LogConfig::default() }
}

pub(crate) fn create(config: LogConfig) -> (Arc<SimStorage>, Log) {
    let storage = Arc::new(SimStorage::new());
    let log = try_create(&storage, &Arc::new(config)).expect("created");
    (storage, log)
}

pub(crate) fn try_create(
    storage: &Arc<SimStorage>,
    config: &Arc<LogConfig>,
) -> Result<Log, OpenError> {
    let (storage, config) = (Arc::clone(storage), Arc::clone(config));
    PartitionLog::create(
        storage,
        Path::new(PARENT),
        partition(),
        None,
        Offset(0),
        config,
        wall_time(0),
    )
}

pub(crate) fn open_info(config: &Arc<LogConfig>, clean: bool, recovery_point: u64) -> OpenInfo {
    OpenInfo {
        partition: partition(),
        topic_id: None,
        clean,
        recovery_point: Offset(recovery_point),
        log_start: Offset(0),
        config: Arc::clone(config),
        accept_damage: false,
        now: wall_time(0),
    }
}

pub(crate) fn open_with_info(
    storage: &SimStorage,
    info: OpenInfo,
) -> Result<UnrecoveredLog<SimStorage>, OpenError> {
    UnrecoveredLog::open(Arc::new(storage.clone()), PathBuf::from(DIR), info)
}

pub(crate) fn open_with_topic_id(
    storage: &SimStorage,
    config: &Arc<LogConfig>,
    topic_id: Option<TopicId>,
) -> Result<UnrecoveredLog<SimStorage>, OpenError> {
    open_with_info(storage, OpenInfo { topic_id, ..open_info(config, true, 0) })
}

pub(crate) fn try_open(
    storage: &SimStorage,
    config: &Arc<LogConfig>,
    clean: bool,
    recovery_point: u64,
    accept_corruption: bool,
) -> Result<(Log, RecoveryReport), OpenError> {
    let info = open_info(config, clean, recovery_point);
    open_with_info(storage, OpenInfo { accept_damage: accept_corruption, ..info })?.recover()
}

pub(crate) fn reopen(
    storage: &SimStorage,
    config: &Arc<LogConfig>,
    clean: bool,
    recovery_point: u64,
) -> (Log, RecoveryReport) {
    try_open(storage, config, clean, recovery_point, false).expect("opens")
}

/// A client batch with these values; all timestamps are 1.
pub(crate) fn batch(values: &[&str]) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    for value in values {
        builder.push_pair(Timestamp(1), None, Some(value.as_bytes()));
    }
    builder.build().expect("builds")
}

pub(crate) fn client_batch(log: &Log, values: &[&str]) -> PreparedAppend {
    log.config().prepare(batch(values), AppendOrigin::Client, wall_time(5)).expect("acceptable")
}

pub(crate) fn timestamped_batch(log: &Log, millis: i64) -> PreparedAppend {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push_pair(Timestamp(millis), None, Some(b"x"));
    let bytes = builder.build().expect("builds");
    log.config().prepare(bytes, AppendOrigin::Client, wall_time(millis)).expect("acceptable")
}

/// All records of the log, read a few batches at a time.
pub(crate) fn read_records(log: &mut Log) -> Vec<Record> {
    let mut records = Vec::new();
    let mut from = log.log_start_offset();
    while from < log.end_offset() {
        let slice = log.read(from, 200, log.end_offset(), true).expect("reads");
        let bytes = match slice.records {
            Some(ottla_codec::Part::Bytes(bytes)) => bytes,
            other => panic!("simulated storage never returns a file range: {other:?}"),
        };
        assert_eq!(bytes.len(), slice.len);
        for batch in Batches::new(bytes) {
            let batch = batch.expect("valid batch");
            ottla_record::check_crc(batch.bytes()).expect("valid CRC");
            let decoded = batch.records(&DecompressLimits::default()).expect("records");
            records.extend(decoded.map(|record| record.expect("valid record")));
        }
        assert!(from < slice.next_offset, "each read must make progress");
        from = slice.next_offset;
    }
    records.retain(|record| record.offset >= log.log_start_offset());
    records
}

pub(crate) fn read_values(log: &mut Log) -> Vec<String> {
    let text = |record: Record| {
        String::from_utf8_lossy(&record.value.expect("record has a value")).into_owned()
    };
    read_records(log).into_iter().map(text).collect()
}

pub(crate) fn read_offsets(log: &mut Log) -> Vec<u64> {
    read_records(log).into_iter().map(|record| record.offset.0).collect()
}

/// Names of the files in the partition's directory.
pub(crate) fn file_names(storage: &SimStorage) -> Vec<String> {
    let mut file_names: Vec<_> =
        storage.list(Path::new(DIR)).expect("lists").into_iter().map(|entry| entry.name).collect();
    file_names.sort();
    file_names
}

/// The offset to which a follower truncates before it fetches again (KIP-279). `leader` is the leader's largest epoch
/// up to the follower's latest epoch, with its end offset.
pub(crate) fn truncation_offset(log: &Log, leader: EpochEnd) -> Offset {
    let common = match log.end_offset_for_epoch(leader.epoch) {
        Some(local) if local.epoch != leader.epoch => local.end_offset,
        Some(local) => local.end_offset.min(leader.end_offset),
        None => leader.end_offset,
    };
    common.min(log.end_offset())
}
