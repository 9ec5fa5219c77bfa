//! `kafka-dump-log`: selects the files, and prints indexes and snapshots. Batches and records are printed by
//! [`records`].

mod records;
mod remote_metadata;

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf, absolute};

use bytes::Bytes;
use ottla_cli_support::segment_file::{FileKind, IndexEntry, index_entries};
use ottla_codec::Reader;
use ottla_schema::{JsonStyle, Table};
use serde_json::Value;

use crate::early_exit::{EarlyExit, ToolResult, option_exception, uncaught_exception};
use crate::handle_help_or_version;
use crate::java::{HASH_MAP_CAPACITY, sort_in_hash_map_order};
use crate::joptsimple::{ArgumentKind, OptionSpec, Options, flag, option_with_argument};
use crate::output::{print_error, print_line};
use records::DumpOptions;

pub(super) const OPTIONS: &[OptionSpec] = &[
    flag("cluster-metadata-decoder", "Decode the records as cluster metadata."),
    flag(
        "deep-iteration",
        "Print records as well as batches; implied by --print-data-log and the decoders.",
    ),
    option_with_argument(
        "files",
        "file1, file2, ...",
        "REQUIRED: comma-separated log and index files.",
    ),
    flag(
        "index-sanity-check",
        "Skip dumping and verifying index entries. Checks nothing: any readable index passes.",
    ),
    OptionSpec {
        name: "key-decoder-class",
        argument: ArgumentKind::Optional("String"),
        about: "The key decoder: one of Kafka's built-in decoders; StringDecoder by default.",
    },
    option_with_argument(
        "max-bytes",
        "Integer: size",
        "The maximum number of bytes to read from each log file.",
    ),
    option_with_argument("max-message-size", "Integer: size", "The size of the largest batch."),
    flag("offsets-decoder", "Decode the records as __consumer_offsets records."),
    flag("print-data-log", "Print keys and values; implied by the decoders."),
    flag("remote-log-metadata-decoder", "Decode the records as __remote_log_metadata records."),
    flag("share-group-state-decoder", "Decode the records as __share_group_state records."),
    flag("skip-record-metadata", "Print only the key and value of each record."),
    flag("transaction-log-decoder", "Decode the records as __transaction_state records."),
    OptionSpec {
        name: "value-decoder-class",
        argument: ArgumentKind::Optional("String"),
        about: "The value decoder; see --key-decoder-class.",
    },
    flag("verify-index-only", "Verify indexes without printing their entries."),
];

static STORAGE_FILES: Table = Table::new(ottla_log::SCHEMA);

const ABOUT: &str = "This tool helps to parse a log file and dump its contents to the console, \
                     useful for debugging a seemingly corrupt log segment.";

pub(super) fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments).map_err(|text| option_exception(&text))?;
    handle_help_or_version(&options, ABOUT)?;
    options.require(&["files"]).map_err(EarlyExit::Usage)?;
    let files = options.value("files").map_err(|text| option_exception(&text))?;
    let mut errors = DumpErrors::default();
    for name in files.unwrap_or_default().split(',') {
        print_line(&format!("Dumping {name}"));
        dump_file(Path::new(name), &options, &mut errors)?;
    }
    errors.print();
    Ok(())
}

fn dump_file(path: &Path, options: &Options, errors: &mut DumpErrors) -> ToolResult<()> {
    match path.extension().and_then(|extension| extension.to_str()) {
        Some("log" | "checkpoint") => {
            let dump = DumpOptions::from_options(options)?;
            records::dump(path, &dump, &mut errors.gaps)
        }
        Some("index") => dump_index(path, options, errors),
        Some("timeindex") => dump_time_index(path, options, errors),
        Some("snapshot") => dump_producer_snapshot(path),
        Some("txnindex") => dump_txn_index(path),
        _ => {
            print_error(&format!("Ignoring unknown file {}", path.display()));
            Ok(())
        }
    }
}

/// Reads a file, reporting an error as an uncaught Java exception.
pub(super) fn read_file(path: &Path) -> ToolResult<Bytes> {
    match fs::read(path) {
        Ok(bytes) => Ok(bytes.into()),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let name = path.display().to_string();
            Err(uncaught_exception("java.nio.file.NoSuchFileException", &name))
        }
        Err(error) => {
            Err(uncaught_exception("java.io.IOException", &format!("{}: {error}", path.display())))
        }
    }
}

/// Parses the base offset from a file name.
pub(super) fn parse_base_offset(path: &Path) -> ToolResult<i64> {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let stem = name.split('.').next().unwrap_or_default();
    let format_error = |_| {
        uncaught_exception(
            "java.lang.NumberFormatException",
            &format!("For input string: \"{stem}\""),
        )
    };
    stem.parse().map_err(format_error)
}

/// The absolute path, as Kafka's tool prints it in its summary.
pub(super) fn absolute_path(path: &Path) -> PathBuf {
    absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// The absolute path of another file of the same segment, such as the `.log` file for an `.index` file.
fn sibling_file_path(path: &Path, extension: &str) -> PathBuf {
    absolute_path(path).with_extension(extension)
}

fn dump_index(path: &Path, options: &Options, errors: &mut DumpErrors) -> ToolResult<()> {
    let base = parse_base_offset(path)?;
    let max_bytes =
        options.number::<i32>("max-message-size").map_err(|text| option_exception(&text))?;
    let max_bytes = usize::try_from(max_bytes.unwrap_or(5 * 1024 * 1024)).unwrap_or(0);
    let log = read_file(&sibling_file_path(path, "log"))?;
    let entries = index_entries(&read_file(path)?, FileKind::Index);

    let name = path.display();
    if entries.is_empty() {
        print_line(&format!("{name} is empty."));
        return Ok(());
    }
    if options.has("index-sanity-check") {
        print_line(&format!("{name} passed sanity check."));
        return Ok(());
    }

    let mut mismatches = Vec::new();
    for (at, entry) in entries.into_iter().enumerate() {
        let IndexEntry::Offset { relative_offset, position } = entry else { continue };
        // A zero offset after the first entry marks the start of the unused, preallocated part of the index.
        if at > 0 && relative_offset == 0 {
            break;
        }

        let offset = base + i64::from(relative_offset);
        let start = usize::try_from(position).unwrap_or(usize::MAX);
        let last_offset = batch_at(&log, start, max_bytes)?.last_offset;
        if last_offset != offset {
            mismatches.push(format!("  Index offset: {offset}, log offset: {last_offset}"));
        }
        if !options.has("verify-index-only") {
            print_line(&format!("offset: {offset} position: {position}"));
        }
    }

    mismatches.reverse();
    errors.record("Mismatches in :", path, mismatches);
    Ok(())
}

/// The batch at position `start` of a segment. Reads at most `max_bytes`.
fn batch_at(log: &[u8], start: usize, max_bytes: usize) -> ToolResult<BatchSummary> {
    let rest = log.get(start..).unwrap_or_default();
    let bytes = Bytes::copy_from_slice(rest.get(..max_bytes).unwrap_or(rest));

    let first_only = true;
    batch_summaries(&bytes, first_only).into_iter().next().ok_or_else(|| {
        uncaught_exception(
            "java.util.NoSuchElementException",
            "no record batch at the indexed position",
        )
    })
}

struct BatchSummary {
    max_timestamp_ms: i64,
    last_offset: i64,
}

/// Summarizes each batch; stops after the first batch if `first_only` is set.
fn batch_summaries(log: &Bytes, first_only: bool) -> Vec<BatchSummary> {
    let mut found = Vec::new();
    let _ = ottla_cli_support::segment_file::walk_batches(log.clone(), |_, batch, _| {
        if first_only && !found.is_empty() {
            return;
        }
        let header = batch.header();
        let last_offset = i64::try_from(header.last_offset().0).unwrap_or(i64::MAX);
        found.push(BatchSummary { max_timestamp_ms: header.max_timestamp.0, last_offset });
    });
    found
}

fn dump_time_index(path: &Path, options: &Options, errors: &mut DumpErrors) -> ToolResult<()> {
    let base = parse_base_offset(path)?;
    let log = read_file(&sibling_file_path(path, "log"))?;
    let offset_index = fs::read(sibling_file_path(path, "index")).unwrap_or_default();
    let offset_index = index_entries(&offset_index, FileKind::Index);
    let times = index_entries(&read_file(path)?, FileKind::TimeIndex);

    if options.has("index-sanity-check") {
        print_line(&format!("{} passed sanity check.", path.display()));
        return Ok(());
    }

    let mut mismatches = Vec::new();
    let mut out_of_order = Vec::new();
    let mut missing = Vec::new();
    let mut previous_ms = -1;
    for (at, entry) in times.into_iter().enumerate() {
        let IndexEntry::Time { timestamp_ms, relative_offset } = entry else { continue };
        // The unused, preallocated part of the index starts here.
        if at > 0 && relative_offset == 0 {
            break;
        }

        let offset = base + i64::from(relative_offset);
        let start = indexed_position(&offset_index, relative_offset).min(log.len());
        let first_only = false;
        let batches = batch_summaries(&log.slice(start..), first_only);

        match batches.into_iter().find(|batch| batch.last_offset >= offset) {
            Some(batch) if batch.last_offset == offset => {
                let largest = batch.max_timestamp_ms;
                if largest != timestamp_ms {
                    mismatches.push(format!(
                        "  Index timestamp: {timestamp_ms}, log timestamp: {largest}"
                    ));
                }
                if timestamp_ms <= previous_ms {
                    out_of_order.push(format!(
                        "  Index timestamp: {timestamp_ms}, Previously indexed timestamp: \
                         {previous_ms}"
                    ));
                }
            }
            later_batch => {
                let last = later_batch.map_or(-1, |batch| batch.last_offset);
                missing.push(format!("Indexed offset: {offset}, found log offset: {last}"));
            }
        }

        if !options.has("verify-index-only") {
            print_line(&format!("timestamp: {timestamp_ms} offset: {offset}"));
        }
        previous_ms = timestamp_ms;
    }

    errors.record("Found timestamp mismatch in :", path, mismatches);
    errors.record("Found out of order timestamp in :", path, out_of_order);
    errors.record("The following indexed offsets are not found in :", path, missing);
    Ok(())
}

/// The position in the segment from which to search for `target`, according to the offset index.
fn indexed_position(offset_index: &[IndexEntry], target: i32) -> usize {
    let positions = offset_index.iter().filter_map(|entry| match entry {
        IndexEntry::Offset { relative_offset, position } => {
            (*relative_offset <= target).then_some(*position)
        }
        IndexEntry::Time { .. } | IndexEntry::Aborted { .. } => None,
    });
    usize::try_from(positions.max().unwrap_or(0)).unwrap_or(usize::MAX)
}

fn dump_producer_snapshot(path: &Path) -> ToolResult<()> {
    let bytes = read_file(path)?;
    let message = STORAGE_FILES.by_name("ProducerSnapshot");
    let mut reader = Reader::new(bytes.clone());
    let version = reader.i16("version").unwrap_or_default();
    let decoded =
        message.and_then(|message| message.read_json(version, &mut reader, JsonStyle::Kafka).ok());

    let decoded = match decoded {
        Some(decoded) if version == 1 => decoded,
        _ => {
            print_error("Snapshot failed schema validation");
            return Ok(());
        }
    };

    let stored = decoded.get("crc").and_then(Value::as_i64).unwrap_or_default();
    // The checksum covers what follows the version and the checksum itself.
    let checksummed = bytes.get(size_of::<i16>() + size_of::<u32>()..).unwrap_or_default();
    let computed = i64::from(ottla_record::crc32c(checksummed));
    if stored != computed {
        print_error(&format!(
            "Snapshot is corrupt (CRC is no longer valid). Stored crc: {stored}. Computed crc: \
             {computed}"
        ));
        return Ok(());
    }

    for entry in decoded.get("producerEntries").and_then(Value::as_array).into_iter().flatten() {
        print_line(&format_producer_entry(entry));
    }

    Ok(())
}

fn format_producer_entry(entry: &Value) -> String {
    let number = |name: &str| entry.get(name).and_then(Value::as_i64).unwrap_or_default();
    let current = match number("currentTxnFirstOffset") {
        -1 => "OptionalLong.empty".to_owned(),
        offset => format!("OptionalLong[{offset}]"),
    };
    let mut line = format!(
        "producerId: {} producerEpoch: {} coordinatorEpoch: {} currentTxnFirstOffset: \
         {current} lastTimestamp: {}",
        number("producerId"),
        number("epoch"),
        number("coordinatorEpoch"),
        number("timestamp")
    );

    let last = number("lastSequence");
    let delta = number("offsetDelta");
    if number("lastOffset") >= 0 {
        // Sequence numbers wrap around to 0.
        let first = (last - delta).rem_euclid(1 << 31);
        line.push_str(&format!(
            " firstSequence: {first} lastSequence: {last} lastOffset: {} offsetDelta: {delta} \
             timestamp: {}",
            number("lastOffset"),
            number("timestamp")
        ));
    }
    line
}

fn dump_txn_index(path: &Path) -> ToolResult<()> {
    parse_base_offset(path)?;
    let bytes = fs::read(path).unwrap_or_default();
    let Some(message) = STORAGE_FILES.by_name("AbortedTxn") else { return Ok(()) };
    let mut reader = Reader::new(bytes.into());
    while !reader.is_empty() {
        let version = reader.i16("version").unwrap_or_default();
        let Ok(decoded) = message.read_json(version, &mut reader, JsonStyle::Kafka) else { break };
        let number = |name: &str| decoded.get(name).and_then(Value::as_i64).unwrap_or_default();
        print_line(&format!(
            "version: {version} producerId: {} firstOffset: {} lastOffset: {} lastStableOffset: {}",
            number("producerId"),
            number("firstOffset"),
            number("lastOffset"),
            number("lastStableOffset")
        ));
    }
    Ok(())
}

/// Inconsistencies found in the files, printed after all files have been read.
#[derive(Debug, Default)]
struct DumpErrors {
    indexes: Vec<(&'static str, String, Vec<String>)>,
    /// Gaps between offsets, by file.
    gaps: Vec<(String, Vec<String>)>,
}

impl DumpErrors {
    fn record(&mut self, title: &'static str, path: &Path, lines: Vec<String>) {
        if !lines.is_empty() {
            self.indexes.push((title, absolute_path(path).display().to_string(), lines));
        }
    }

    fn print(mut self) {
        for title in [
            "Mismatches in :",
            "Found timestamp mismatch in :",
            "Found out of order timestamp in :",
            "The following indexed offsets are not found in :",
        ] {
            let mut matching: Vec<_> =
                self.indexes.iter().filter(|(kind, ..)| *kind == title).collect();
            sort_in_hash_map_order(&mut matching, HASH_MAP_CAPACITY, |(_, name, _)| name);
            for (_, name, lines) in matching {
                print_error(&format!("{title}{name}"));
                lines.iter().for_each(|line| print_error(line));
            }
        }
        sort_in_hash_map_order(&mut self.gaps, HASH_MAP_CAPACITY, |(name, _)| name);
        for (name, lines) in self.gaps {
            print_error(&format!("Non-consecutive offsets in {name}"));
            lines.iter().for_each(|line| print_error(line));
        }
    }
}
