//! `ottla log`: inspects and repairs partition files without a broker. This module implements `dump`.

mod repair;
mod verify;

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use ottla_admin::log::{list_files, read_file, walk_segment};
use ottla_admin::{Exit, Failure};
use ottla_cli_support::segment_file::{FileKind, IndexEntry, index_entries};
use ottla_log::format::INCARNATION_SUFFIX;
use ottla_record::{Batch, BatchHeader, ControlType, DecompressLimits, Record, TimestampType};
use serde::Serialize;
use serde_json::Value;

use super::report_failures;
use crate::output::{Render, Text};
use crate::terminal::Terminal;

/// Commands of `ottla log`.
#[derive(Debug, Subcommand)]
pub(crate) enum LogCommand {
    /// Dump .log, .index, .timeindex and .txnindex files, and check the CRC of each record batch
    Dump(DumpArgs),
    /// Check the record batches, indexes, producer snapshots and metadata files of partitions for corruption; replays
    /// a crashed node's journal in memory, and changes no file
    ///
    /// After a crash, an incomplete last batch or an empty or zeroed new producer snapshot does not count as corruption.
    /// A missing segment is found only if the checkpoints of a stopped node show the loss.
    Verify(verify::VerifyArgs),
    /// Repair a partition of a stopped node, as log recovery after a crash would
    ///
    /// Moves an incomplete last batch to a .quarantine file, and rebuilds indexes and producer snapshots. Other
    /// corruption or lost flushed records require --accept-damage, because another replica may still have the records.
    /// After a crash, it first replays and removes the journal of the whole log directory.
    Repair(repair::RepairArgs),
    /// Manage a partition's indexes
    #[command(subcommand)]
    Index(IndexCommand),
    /// Compact a partition of a stopped node, regardless of the topic's cleanup.policy; the active segment is skipped
    ///
    /// After a crash, it first replays and removes the journal of the whole log directory.
    Compact(repair::CompactArgs),
}

/// Commands of `ottla log index`.
#[derive(Debug, Subcommand)]
pub(crate) enum IndexCommand {
    /// Rebuild all indexes of a partition from its record batches; the node must be stopped
    ///
    /// After a crash, it first replays and removes the journal of the whole log directory.
    Rebuild(repair::RebuildArgs),
}

/// Arguments of `ottla log dump`.
#[derive(Debug, Args)]
pub(crate) struct DumpArgs {
    /// Files or partition directories
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Also print the records in each batch
    #[arg(short, long)]
    records: bool,
}

pub(crate) fn run(command: LogCommand, terminal: Terminal) -> Result<Exit, Failure> {
    match command {
        LogCommand::Dump(args) => dump_all(&args, terminal),
        LogCommand::Verify(args) => verify::run(&args, terminal),
        LogCommand::Repair(args) => repair::repair(&args, terminal),
        LogCommand::Index(IndexCommand::Rebuild(args)) => repair::rebuild(&args, terminal),
        LogCommand::Compact(args) => repair::compact(&args, terminal),
    }
}

fn dump_all(args: &DumpArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let mut files = Vec::new();
    for path in &args.files {
        files.extend(list_files(path)?);
    }
    let mut failures = Vec::new();
    for path in &files {
        match dump(path, args.records) {
            Ok(file) => {
                let corruption = file.damage.clone();
                terminal.print(&file)?;
                if let Some(corruption) = corruption {
                    failures.push(corruption_failure(path, &corruption));
                }
            }
            Err(failure) => failures.push(failure),
        }
    }
    Ok(report_failures(terminal, files.len(), failures))
}

fn corruption_failure(path: &Path, corruption: &str) -> Failure {
    let failure = Failure::new(Exit::Unhealthy, format!("{}: {corruption}", path.display()));

    // If the directory cannot be listed, only the hint is missing.
    let mut siblings = std::fs::read_dir(path.with_file_name(".")).into_iter().flatten().flatten();
    if !siblings.any(|file| file.file_name().to_string_lossy().ends_with(INCARNATION_SUFFIX)) {
        return failure;
    }

    failure.with_hint(
        "After a crash, the end of this log may be only in the journal. `ottla log verify` checks both together.",
    )
}

#[derive(Serialize)]
struct DumpedFile {
    file: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    batches: Vec<DumpedBatch>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    entries: Vec<IndexEntry>,
    damage: Option<String>,
}

#[derive(Serialize)]
struct DumpedBatch {
    position: u64,
    size: usize,
    base_offset: u64,
    last_offset: u64,
    count: u32,
    leader_epoch: Option<u32>,
    max_timestamp_ms: i64,
    timestamp_type: &'static str,
    compression: &'static str,
    transactional: bool,
    control: bool,
    producer_id: Option<u64>,
    producer_epoch: Option<u16>,
    base_sequence: Option<u32>,
    crc: u32,
    valid: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    records: Vec<Value>,
}

impl Render for DumpedFile {
    fn text(&self, text: &mut Text) {
        text.line(format!("{}:", self.file));
        for batch in &self.batches {
            text.line(batch.line());
            for record in &batch.records {
                text.line(format!("    {record}"));
            }
        }
        for entry in &self.entries {
            text.line(match entry {
                IndexEntry::Offset { relative_offset, position } => {
                    format!("  offset +{relative_offset} at byte {position}")
                }
                IndexEntry::Time { timestamp_ms, relative_offset } => {
                    format!("  timestamp {timestamp_ms} at offset +{relative_offset}")
                }
                IndexEntry::Aborted { producer_id, first_offset, last_offset, last_stable_offset } => {
                    format!(
                        "  {first_offset}-{last_offset} aborted by producer {producer_id}, last stable \
                         offset {last_stable_offset}"
                    )
                }
            });
        }
        if let Some(corruption) = &self.damage {
            text.line(format!("  CORRUPT: {corruption}"));
        }
    }
}

impl DumpedBatch {
    fn new(position: u64, header: &BatchHeader, valid: bool, records: Vec<Value>) -> Self {
        Self {
            position,
            size: header.total_len(),
            base_offset: header.base_offset.0,
            last_offset: header.last_offset().0,
            count: header.record_count,
            leader_epoch: header.leader_epoch.map(|epoch| epoch.0),
            max_timestamp_ms: header.max_timestamp.0,
            timestamp_type: match header.attributes.timestamp_type() {
                TimestampType::CreateTime => "CreateTime",
                TimestampType::LogAppendTime => "LogAppendTime",
            },
            compression: header.compression().map_or("unknown", |codec| codec.name()),
            transactional: header.attributes.is_transactional(),
            control: header.attributes.is_control(),
            producer_id: header.producer_id.map(|id| id.0),
            producer_epoch: header.producer_epoch.map(|epoch| epoch.0),
            base_sequence: header.base_sequence.map(|sequence| sequence.0),
            crc: header.crc,
            valid,
            records,
        }
    }

    fn line(&self) -> String {
        let mut line = format!(
            "  {}-{} count {} at {} size {} epoch {} {} {} {}",
            self.base_offset,
            self.last_offset,
            self.count,
            self.position,
            self.size,
            crate::output::format_or_dash(self.leader_epoch),
            self.timestamp_type,
            self.max_timestamp_ms,
            self.compression,
        );
        if let (Some(id), Some(epoch)) = (self.producer_id, self.producer_epoch) {
            let sequence = crate::output::format_or_dash(self.base_sequence);
            line.push_str(&format!(" producer {id}/{epoch} sequence {sequence}"));
        }
        for (is_set, label) in [
            (self.transactional, " transactional"),
            (self.control, " control"),
            (!self.valid, " BAD CHECKSUM"),
        ] {
            if is_set {
                line.push_str(label);
            }
        }
        line
    }
}

fn dump(path: &Path, records: bool) -> Result<DumpedFile, Failure> {
    let mut file = DumpedFile {
        file: path.display().to_string(),
        batches: Vec::new(),
        entries: Vec::new(),
        damage: None,
    };
    match FileKind::from_path(path) {
        Some(FileKind::Log) => {
            let decode = |batch: &Batch| if records { records_to_json(batch) } else { Vec::new() };
            file.damage = walk_segment(path, |position, batch, valid| {
                let records = if valid { decode(batch) } else { Vec::new() };
                file.batches.push(DumpedBatch::new(position, batch.header(), valid, records));
            })?;
        }
        Some(kind) => file.entries = index_entries(&read_file(path)?, kind),
        None => {
            let message =
                format!("{} is not a .log, .index, .timeindex or .txnindex file", path.display());
            return Err(Failure::usage(message));
        }
    }
    Ok(file)
}

fn records_to_json(batch: &Batch) -> Vec<Value> {
    let is_control = batch.header().attributes.is_control();
    match batch.records(&DecompressLimits::default()) {
        Ok(records) => records
            .map(|record| match record {
                Ok(record) => record_to_json(&record, is_control),
                Err(error) => Value::String(format!("unreadable: {error}")),
            })
            .collect(),
        Err(error) => vec![Value::String(format!("unreadable: {error}"))],
    }
}

fn record_to_json(record: &Record, is_control: bool) -> Value {
    let mut object = serde_json::Map::new();
    object.insert("offset".to_owned(), Value::from(record.offset.0));
    object.insert("timestamp_ms".to_owned(), Value::from(record.timestamp.0));

    if is_control {
        let kind =
            ControlType::of(record).map_or_else(|_| "unknown".to_owned(), |k| format!("{k:?}"));
        object.insert("control".to_owned(), Value::String(kind));
        return Value::Object(object);
    }

    for (name, part) in [("key", &record.key), ("value", &record.value)] {
        match part.as_deref() {
            None => object.insert(name.to_owned(), Value::Null),
            Some(bytes) => match std::str::from_utf8(bytes) {
                Ok(text) => object.insert(name.to_owned(), Value::from(text)),
                Err(_) => {
                    object.insert(format!("{name}_base64"), Value::String(STANDARD.encode(bytes)))
                }
            },
        };
    }

    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let headers: Vec<Value> = record
        .headers
        .iter()
        .map(|header| {
            Value::from(vec![
                Value::from(text(&header.key)),
                header.value.as_deref().map_or(Value::Null, |value| Value::from(text(value))),
            ])
        })
        .collect();
    if !headers.is_empty() {
        object.insert("headers".to_owned(), Value::Array(headers));
    }

    Value::Object(object)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ottla_record::{BatchBuilder, Compression};
    use ottla_testkit::TempDir;
    use ottla_types::{Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

    fn segment() -> Vec<u8> {
        let mut first = BatchBuilder::new(Compression::Zstd).base_offset(Offset(10)).producer(
            ProducerId(7),
            ProducerEpoch(0),
            Sequence(3),
        );
        first.push_pair(Timestamp(1_000), Some(b"k"), Some(b"v"));
        first.push_pair(Timestamp(1_001), None, Some(b"\xff"));
        let mut second = BatchBuilder::new(Compression::None).base_offset(Offset(12));
        second.push_pair(Timestamp(1_002), None, None);
        [first.build().unwrap(), second.build().unwrap()].concat()
    }

    fn dump_to_string(name: &str, data: &[u8]) -> String {
        let dir = TempDir::new("dump").unwrap();
        let path = dir.path().join(name);
        std::fs::write(&path, data).unwrap();
        let mut text = Text::default();
        dump(&path, true).unwrap().text(&mut text);
        // Mask the temporary directory, which varies between runs.
        text.into_string().replace(&dir.path().display().to_string(), "DIR")
    }

    #[test]
    fn dump_shows_batches_and_records() {
        let text = dump_to_string("0.log", &segment());
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "DIR/0.log:");
        assert!(lines[1].starts_with("  10-11 count 2 at 0 size "), "{text}");
        assert!(lines[1].ends_with(" CreateTime 1001 zstd producer 7/0 sequence 3"), "{text}");
        assert_eq!(
            lines[2..4],
            [
                r#"    {"offset":10,"timestamp_ms":1000,"key":"k","value":"v"}"#,
                r#"    {"offset":11,"timestamp_ms":1001,"key":null,"value_base64":"/w=="}"#
            ]
        );
        assert!(lines[4].starts_with("  12-12 count 1 at "), "{text}");
        assert_eq!(lines.len(), 6);
    }

    #[test]
    fn dump_reports_corruption_but_not_preallocated_space() {
        let intact = segment();
        let preallocated = [intact.clone(), vec![0; 100]].concat();
        assert!(!dump_to_string("0.log", &preallocated).contains("CORRUPT"));
        let truncated = dump_to_string("0.log", &intact[..intact.len() - 1]);
        assert!(truncated.contains("incomplete batch of"), "{truncated}");
        let mut flipped = intact;
        flipped[70] ^= 1;
        let flipped = dump_to_string("0.log", &flipped);
        assert!(
            flipped.contains("BAD CHECKSUM") && flipped.contains("CORRUPT: at byte 0"),
            "{flipped}"
        );
    }

    #[test]
    fn index_dump_omits_preallocated_entries() {
        let entry =
            |offset: i32, position: i32| [offset.to_be_bytes(), position.to_be_bytes()].concat();
        let index = [entry(5, 4_096), entry(9, 8_192), vec![0; 80]].concat();
        assert_eq!(
            dump_to_string("0.index", &index),
            "DIR/0.index:\n  offset +5 at byte 4096\n  offset +9 at byte 8192\n"
        );
        let time = [&1_000_i64.to_be_bytes()[..], &3_i32.to_be_bytes()].concat();
        assert_eq!(
            dump_to_string("0.timeindex", &time),
            "DIR/0.timeindex:\n  timestamp 1000 at offset +3\n"
        );
        let numbers = [9_i64, 5, 12, 13].map(i64::to_be_bytes).concat();
        let text = "DIR/0.txnindex:\n  5-12 aborted by producer 9, last stable offset 13\n";
        assert_eq!(dump_to_string("0.txnindex", &[vec![0, 0], numbers].concat()), text);
    }
}
