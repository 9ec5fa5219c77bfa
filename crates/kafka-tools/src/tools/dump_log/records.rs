//! Formats batches and records for `kafka-dump-log`, and implements its decoders.
//!
//! Batches are parsed and validated by the same code as in `ottla log dump`; coordinator and metadata records are
//! decoded through [`Table`].

use std::fmt::Write;
use std::path::Path;

use bytes::Bytes;
use ottla_cli_support::coordinator_records::{
    self, GROUP_RECORDS, SHARE_RECORDS, TRANSACTION_RECORDS,
};
use ottla_cli_support::segment_file::walk_batches;
use ottla_codec::{DecodeError, Reader};
use ottla_record::{Batch, ControlType, DecompressLimits, Record, TimestampType};
use ottla_schema::{JsonStyle, Table};
use serde_json::json;

use super::{absolute_path, parse_base_offset, read_file};
use crate::early_exit::{EarlyExit, ToolResult, option_exception, uncaught_exception};
use crate::joptsimple::Options;
use crate::output::{print_bytes, print_line};

/// What to print, and how to decode records.
#[derive(Debug)]
pub(super) struct DumpOptions {
    print_records: bool,
    print_contents: bool,
    print_metadata: bool,
    max_bytes: Option<usize>,
    parser: RecordParser,
}

#[derive(Clone, Copy, Debug)]
enum RecordParser {
    Decoders {
        key: Decoder,
        value: Decoder,
    },
    /// Decodes coordinator records with the schemas in this table.
    Coordinator(&'static Table),
    Metadata,
    RemoteMetadata,
}

#[derive(Clone, Copy, Debug)]
enum Decoder {
    Text,
    Long,
    Integer,
    Bytes,
}

impl DumpOptions {
    pub(super) fn from_options(options: &Options) -> ToolResult<Self> {
        let decoders = ["key-decoder-class", "value-decoder-class"];
        let record_decoders = [
            "offsets-decoder",
            "transaction-log-decoder",
            "cluster-metadata-decoder",
            "remote-log-metadata-decoder",
            "share-group-state-decoder",
        ];
        let record_decoder = options.first_present(&record_decoders);
        let has_decoder = record_decoder.is_some() || options.count(&decoders) > 0;
        let print_contents = has_decoder || options.has("print-data-log");

        let parser = match record_decoder {
            Some("offsets-decoder") => RecordParser::Coordinator(&GROUP_RECORDS),
            Some("transaction-log-decoder") => RecordParser::Coordinator(&TRANSACTION_RECORDS),
            Some("share-group-state-decoder") => RecordParser::Coordinator(&SHARE_RECORDS),
            Some("remote-log-metadata-decoder") => RecordParser::RemoteMetadata,
            // The remaining option is `cluster-metadata-decoder`.
            Some(_) => RecordParser::Metadata,
            None => {
                let decoder = |name| {
                    let class = options.value(name).map_err(|text| option_exception(&text))?;
                    Decoder::from_class_name(class)
                };
                let value = decoder("value-decoder-class")?;
                RecordParser::Decoders { key: decoder("key-decoder-class")?, value }
            }
        };

        let max = options.number::<i32>("max-bytes").map_err(|text| option_exception(&text))?;
        Ok(Self {
            print_records: print_contents || options.has("deep-iteration"),
            print_contents,
            print_metadata: !options.has("skip-record-metadata"),
            // `i32::MAX` and negative values mean no limit.
            max_bytes: max.filter(|max| *max != i32::MAX).and_then(|max| usize::try_from(max).ok()),
            parser,
        })
    }
}

impl Decoder {
    fn from_class_name(class: Option<&str>) -> ToolResult<Self> {
        match class.map_or("StringDecoder", |name| {
            name.strip_prefix("org.apache.kafka.tools.api.").unwrap_or("")
        }) {
            "StringDecoder" => Ok(Self::Text),
            "LongDecoder" => Ok(Self::Long),
            "IntegerDecoder" => Ok(Self::Integer),
            "DefaultDecoder" => Ok(Self::Bytes),
            _ => Err(uncaught_exception(
                "java.lang.RuntimeException",
                "Failed to load decoder class",
            )),
        }
    }

    fn decode(self, bytes: &[u8]) -> ToolResult<String> {
        let underflow = || {
            EarlyExit::fail_with_stderr(
                "Exception in thread \"main\" java.nio.BufferUnderflowException",
            )
        };
        Ok(match self {
            Self::Text => String::from_utf8_lossy(bytes).into_owned(),
            Self::Long => {
                i64::from_be_bytes(*bytes.first_chunk().ok_or_else(underflow)?).to_string()
            }
            Self::Integer => {
                i32::from_be_bytes(*bytes.first_chunk().ok_or_else(underflow)?).to_string()
            }
            // Java prints an array's type and identity hash, not its contents.
            Self::Bytes => "[B@0".to_owned(),
        })
    }
}

static METADATA_RECORDS: Table = Table::new(ottla_metadata::SCHEMA);
static CONTROL_RECORDS: Table = Table::new(ottla_record::SCHEMA);

/// Prints a log segment or a metadata snapshot, and collects offset gaps in `gaps`.
pub(super) fn dump(
    path: &Path,
    options: &DumpOptions,
    gaps: &mut Vec<(String, Vec<String>)>,
) -> ToolResult<()> {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    print_file_header(path, name)?;

    let data = read_file(path)?;
    let data = data.slice(..options.max_bytes.map_or(data.len(), |max| max.min(data.len())));

    let mut printer =
        BatchPrinter { options, last_offset: -1, gaps: Vec::new(), valid_bytes: 0, result: Ok(()) };
    walk_batches(data.clone(), |position, batch, valid| {
        if printer.result.is_ok() {
            printer.result = printer.print_batch(position, batch, valid);
        }
    });
    let BatchPrinter { gaps: file_gaps, valid_bytes, result, .. } = printer;
    result?;

    let rest = data.get(valid_bytes..).unwrap_or_default();
    check_trailing_batch_length(rest, path)?;
    if !rest.is_empty() && options.max_bytes.is_none() {
        print_line(&format!("Found {} invalid bytes at the end of {name}", rest.len()));
    }
    if !file_gaps.is_empty() {
        gaps.push((absolute_path(path).display().to_string(), file_gaps));
    }

    Ok(())
}

fn print_file_header(path: &Path, name: &str) -> ToolResult<()> {
    if name.ends_with(".log") {
        print_line(&format!("Log starting offset: {}", parse_base_offset(path)?));
    } else if name == "bootstrap.checkpoint" {
        print_line("KRaft bootstrap snapshot");
    } else {
        // A snapshot is named OFFSET-EPOCH.checkpoint, with 20 and 10 digits.
        let number = |text: Option<&str>| text.and_then(|text| text.parse::<u64>().ok());
        let offset = number(name.get(..20));
        let epoch = number(name.get(21..31));
        let (Some(offset), Some(epoch)) = (offset, epoch) else {
            return Err(uncaught_exception(
                "java.lang.RuntimeException",
                "invalid snapshot file name",
            ));
        };
        print_line(&format!("Snapshot end offset: {offset}, epoch: {epoch}"));
    }
    Ok(())
}

/// Fails if the bytes after the last complete batch start with a batch header whose length is too small.
fn check_trailing_batch_length(rest: &[u8], path: &Path) -> ToolResult<()> {
    // The length is at bytes 8 to 12 of the header, and the magic byte is the 17th.
    if rest.len() >= 17
        && let Some(size) = rest.get(8..12).and_then(|size| size.first_chunk())
    {
        let size = i32::from_be_bytes(*size);
        if size < RECORD_OVERHEAD {
            return Err(uncaught_exception(
                "org.apache.kafka.common.errors.CorruptRecordException",
                &format!(
                    "Found record size {size} smaller than minimum record overhead \
                     ({RECORD_OVERHEAD}) in file {}.",
                    path.display()
                ),
            ));
        }
    }
    Ok(())
}

/// The smallest value of a batch's length field that Kafka's tool accepts.
const RECORD_OVERHEAD: i32 = 14;

struct BatchPrinter<'a> {
    options: &'a DumpOptions,
    last_offset: i64,
    gaps: Vec<String>,
    /// The end position of the last batch that could be parsed.
    valid_bytes: usize,
    result: ToolResult<()>,
}

impl BatchPrinter<'_> {
    fn print_batch(&mut self, position: u64, batch: &Batch, valid: bool) -> ToolResult<()> {
        let mut text = batch_line(position, batch, valid);
        self.valid_bytes =
            usize::try_from(position).unwrap_or(usize::MAX) + batch.header().total_len();
        let result =
            if self.options.print_records { self.append_records(batch, &mut text) } else { Ok(()) };
        print_bytes(text.as_bytes());
        result
    }

    /// Appends a line for each record to `text`, and notes gaps between offsets.
    fn append_records(&mut self, batch: &Batch, text: &mut String) -> ToolResult<()> {
        let unreadable = |error: ottla_record::BatchError| {
            uncaught_exception("org.apache.kafka.common.KafkaException", &error.to_string())
        };

        let is_control = batch.header().attributes.is_control();
        for record in batch.records(&DecompressLimits::default()).map_err(unreadable)? {
            let record = record.map_err(unreadable)?;
            let offset = i64::try_from(record.offset.0).unwrap_or(i64::MAX);
            if offset != self.last_offset + 1 {
                self.gaps.push(format!("  {} is followed by {offset}", self.last_offset));
            }
            self.last_offset = offset;

            if self.options.print_metadata {
                append_record_line(batch, &record, text);
                if is_control {
                    text.push_str(&format_control_record(&record));
                }
            }

            if self.options.print_contents && !is_control {
                let mut prefix = if self.options.print_metadata { " " } else { "| " };
                let (key, value) = self.options.parser.parse(&record)?;
                for (name, part) in [("key", key), ("payload", value)] {
                    if let Some(part) = part {
                        let _ = write!(text, "{prefix}{name}: {part}");
                        prefix = " ";
                    }
                }
            }

            text.push('\n');
        }
        Ok(())
    }
}

fn timestamp_type_name(kind: TimestampType) -> &'static str {
    match kind {
        TimestampType::CreateTime => "CreateTime",
        TimestampType::LogAppendTime => "LogAppendTime",
    }
}

fn batch_line(position: u64, batch: &Batch, valid: bool) -> String {
    let header = batch.header();
    let flags = header.attributes;
    let or_none = |number: Option<u64>| number.map_or(-1, |it| i64::try_from(it).unwrap_or(-1));
    let sequence = or_none(header.base_sequence.map(|it| u64::from(it.0)));
    let last_sequence = or_none(header.last_sequence().map(|it| u64::from(it.0)));
    let horizon = if flags.has_delete_horizon() {
        format!("OptionalLong[{}]", header.base_timestamp.0)
    } else {
        "OptionalLong.empty".to_owned()
    };

    format!(
        "baseOffset: {} lastOffset: {} count: {} baseSequence: {sequence} lastSequence: \
         {last_sequence} producerId: {} producerEpoch: {} partitionLeaderEpoch: {} \
         isTransactional: {} isControl: {} deleteHorizonMs: {horizon} position: {position} {}: {} \
         size: {} magic: 2 compresscodec: {} crc: {} isvalid: {valid}\n",
        header.base_offset.0,
        header.last_offset().0,
        header.record_count,
        or_none(header.producer_id.map(|id| id.0)),
        or_none(header.producer_epoch.map(|epoch| u64::from(epoch.0))),
        or_none(header.leader_epoch.map(|epoch| u64::from(epoch.0))),
        flags.is_transactional(),
        flags.is_control(),
        timestamp_type_name(flags.timestamp_type()),
        header.max_timestamp.0,
        header.total_len(),
        header.compression().map_or("unknown", |codec| codec.name()),
        header.crc,
    )
}

fn append_record_line(batch: &Batch, record: &Record, text: &mut String) {
    let size = |part: &Option<Bytes>| {
        part.as_ref().map_or(-1, |part| i64::try_from(part.len()).unwrap_or(-1))
    };
    let keys = record.headers.iter().map(|header| String::from_utf8_lossy(&header.key));
    let _ = write!(
        text,
        "| offset: {} {}: {} keySize: {} valueSize: {} sequence: {} headerKeys: [{}]",
        record.offset.0,
        timestamp_type_name(batch.header().attributes.timestamp_type()),
        record.timestamp.0,
        size(&record.key),
        size(&record.value),
        record.sequence.map_or(-1, |sequence| i64::from(sequence.0)),
        keys.collect::<Vec<_>>().join(",")
    );
}

fn format_control_record(record: &Record) -> String {
    let kind = ControlType::of(record);
    let (title, name) = match kind {
        Ok(ControlType::LeaderChange) => (" LeaderChange: ", "LeaderChangeMessage"),
        Ok(ControlType::SnapshotHeader) => (" SnapshotHeader ", "SnapshotHeaderRecord"),
        Ok(ControlType::SnapshotFooter) => (" SnapshotFooter ", "SnapshotFooterRecord"),
        Ok(ControlType::KraftVersion) => (" KRaftVersion ", "KRaftVersionRecord"),
        Ok(ControlType::KraftVoters) => (" KRaftVoters ", "VotersRecord"),
        Ok(ControlType::Abort | ControlType::Commit) => {
            let marker = if kind == Ok(ControlType::Commit) { "COMMIT" } else { "ABORT" };
            let value = record.value.clone().unwrap_or_default();
            let epoch = value.get(2..).and_then(|epoch| epoch.first_chunk());
            let epoch = epoch.map_or(-1, |epoch| i32::from_be_bytes(*epoch));
            return format!(" endTxnMarker: {marker} coordinatorEpoch: {epoch}");
        }
        Ok(ControlType::Unknown(id)) => return format!(" controlType: UNKNOWN({id})"),
        Err(error) => return format!(" controlType: {error}"),
    };

    let value = record.value.clone().unwrap_or_default();
    let version = Reader::new(value.clone()).i16("version").unwrap_or_default();
    let decoded = CONTROL_RECORDS
        .by_name(name)
        .map(|message| message.read_json(version, &mut Reader::new(value), JsonStyle::Kafka));
    match decoded {
        Some(Ok(decoded)) => format!("{title}{decoded}"),
        Some(Err(error)) => format!("{title}{error}"),
        None => title.to_owned(),
    }
}

type KeyAndPayload = (Option<String>, Option<String>);

impl RecordParser {
    fn parse(self, record: &Record) -> ToolResult<KeyAndPayload> {
        match self {
            Self::Decoders { key, value } => {
                let decode = |decoder: Decoder, part: &Option<Bytes>| {
                    part.as_deref().map(|bytes| decoder.decode(bytes)).transpose()
                };
                Ok((decode(key, &record.key)?, decode(value, &record.value)?))
            }
            Self::Metadata => {
                let value = record.value.clone().unwrap_or_default();
                let text = decode_metadata_record(value).unwrap_or_else(|error| {
                    format!("Error at {}, skipping. {error}", record.offset.0)
                });
                Ok((None, Some(text)))
            }
            Self::RemoteMetadata => {
                let value = record.value.clone().unwrap_or_default();
                let text = super::remote_metadata::format(value).unwrap_or_else(|error| {
                    format!("Error at offset {}, skipping. {error}", record.offset.0)
                });
                Ok((None, Some(text)))
            }
            Self::Coordinator(schemas) => parse_coordinator_record(schemas, record),
        }
    }
}

fn decode_metadata_record(value: Bytes) -> Result<String, String> {
    let text = |error: DecodeError| error.to_string();
    let mut reader = Reader::new(value);
    reader.uvarint("frame version").map_err(text)?;
    let key = reader.uvarint("type").map_err(text)?;
    let version = reader.uvarint("version").map_err(text)?;
    let message = i16::try_from(key).ok().and_then(|key| METADATA_RECORDS.by_key("metadata", key));
    let message = message.ok_or_else(|| format!("Unknown metadata id {key}"))?;
    let version = i16::try_from(version).ok().filter(|version| message.versions.contains(*version));
    let version = version.ok_or("Unknown record version")?;
    let data = message.read_json(version, &mut reader, JsonStyle::Kafka).map_err(text)?;
    Ok(json!({"type": screaming_snake_case(&message.name), "version": version, "data": data})
        .to_string())
}

/// Converts `TopicRecord` to `TOPIC_RECORD`.
fn screaming_snake_case(name: &str) -> String {
    let mut text = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !text.is_empty() {
            text.push('_');
        }
        text.extend(letter.to_uppercase());
    }
    text
}

fn parse_coordinator_record(schemas: &'static Table, record: &Record) -> ToolResult<KeyAndPayload> {
    let offset = record.offset.0;
    let Some(key) = &record.key else {
        let text = format!(
            "Failed to decode message at offset {offset} using the specified decoder \
             (message had a missing key)"
        );
        return Err(uncaught_exception("java.lang.RuntimeException", &text));
    };

    let notice = match decode_coordinator_record(schemas, key.clone(), record.value.clone()) {
        Ok(Some((key, value))) => return Ok((Some(key), Some(value))),
        Ok(None) => {
            let kind = key.first_chunk().map_or(-1, |kind| i16::from_be_bytes(*kind));
            format!("Unknown record type {kind} at offset {offset}, skipping.")
        }
        Err(error) => format!("Error at offset {offset}, skipping. {error}"),
    };
    Ok((Some(notice), None))
}

/// Decodes the key and value of a coordinator record; `None` if its type is unknown.
fn decode_coordinator_record(
    schemas: &'static Table,
    key: Bytes,
    value: Option<Bytes>,
) -> Result<Option<(String, String)>, DecodeError> {
    Ok(coordinator_records::decode(schemas, key, value)?.map(|record| {
        let key = json!({"type": record.kind.to_string(), "data": record.key});
        let value = record.value.map_or_else(
            || "<DELETE>".to_owned(),
            |(version, data)| json!({"version": version.to_string(), "data": data}).to_string(),
        );
        (key.to_string(), value)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_names_convert_to_screaming_snake_case() {
        assert_eq!(screaming_snake_case("FeatureLevelRecord"), "FEATURE_LEVEL_RECORD");
        assert_eq!(screaming_snake_case("NoOpRecord"), "NO_OP_RECORD");
    }

    #[test]
    fn undecodable_records_are_reported() {
        assert!(decode_metadata_record(Bytes::from_static(&[1, 12, 0, 0x85])).is_err());
        assert_eq!(
            decode_metadata_record(Bytes::from_static(&[1, 99, 0])),
            Err("Unknown metadata id 99".into())
        );
        let unknown = decode_coordinator_record(&GROUP_RECORDS, Bytes::from_static(&[0, 99]), None);
        assert_eq!(unknown.unwrap(), None);
        let no_op = decode_metadata_record(Bytes::from_static(&[1, 20, 0, 0])).unwrap();
        assert_eq!(no_op, r#"{"type":"NO_OP_RECORD","version":0,"data":{}}"#);
    }
}
