//! Prints consumed records as formatted text, JSON or YAML. `ottla produce --input json` reads the JSON form.

use std::cell::Cell;
use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ottla_admin::{Exit, Failure};
use ottla_cli_support::pluralize;
use ottla_client::ConsumedRecord;
use ottla_transcoder::BATCH_INPUTS_MAX;
use serde::ser::SerializeMap as _;
use serde::{Serialize, Serializer};

use super::decode::{Decoded, DecodedRecord, RecordDecoder};
use crate::format::RecordFormat;
use crate::output::OutputFormat;
use crate::terminal::Terminal;

pub(super) struct Printer {
    format: RecordFormat,
    terminal: Terminal,
    pub(super) decoder: Option<RecordDecoder>,
    /// The number of records that have failed to decode.
    undecoded: Cell<u64>,
}

impl Printer {
    pub(super) fn new(format: RecordFormat, terminal: Terminal) -> Self {
        Self { format, terminal, decoder: None, undecoded: Cell::new(0) }
    }

    /// Prints the first records, at least one, and returns their number. Each comes with its delivery count if it is
    /// from a share group. A cancelled call prints nothing.
    pub(super) async fn print_batch<'a>(
        &self,
        records: impl Iterator<Item = (&'a ConsumedRecord, Option<u16>)> + Clone,
    ) -> Result<usize, Failure> {
        let mut out = Vec::new();
        let mut count = 0;

        if let Some(decoder) = &self.decoder {
            let batch = Vec::from_iter(records.clone().take(BATCH_INPUTS_MAX).map(|it| it.0));
            let decoded = Box::pin(decoder.decode_batch(&batch)).await?;

            for ((record, deliveries), decoded) in records.zip(&decoded) {
                self.report_failures(record, decoded);
                self.write(record, deliveries, decoded, &mut out)?;
                count += 1;
            }
        } else {
            for (record, deliveries) in records {
                self.write(record, deliveries, &DecodedRecord::default(), &mut out)?;
                count += 1;
            }
        }

        if !out.is_empty() {
            self.terminal.write_raw(&out)?;
        }
        Ok(count)
    }

    /// Turns a success into a failure if any record was not decoded.
    pub(super) fn finish(&self, exit: Exit) -> Result<Exit, Failure> {
        if exit != Exit::Ok || self.undecoded.get() == 0 {
            return Ok(exit);
        }

        let message = format!("failed to decode {}", pluralize(self.undecoded.get(), "record"));
        Err(Failure::new(Exit::PartialFailure, message).with_hint(
            "Such a key or value is printed as it is. If the keys are binary data without a schema, use \
             --decode=value.",
        ))
    }

    fn report_failures(&self, record: &ConsumedRecord, decoded: &DecodedRecord) {
        let mut has_failed = false;

        for (name, part) in [("key", &decoded.key), ("value", &decoded.value)] {
            let Decoded::Failed(reason) = part else { continue };
            has_failed = true;
            self.terminal.warn(format!(
                "failed to decode the {name} at offset {} of {}-{}: {reason}",
                record.offset, record.topic, record.partition
            ));
        }
        self.undecoded.set(self.undecoded.get() + u64::from(has_failed));
    }

    fn write(
        &self,
        record: &ConsumedRecord,
        deliveries: Option<u16>,
        decoded: &DecodedRecord,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let failed = |error: String| Failure::new(Exit::Failed, error);

        match self.terminal.format() {
            OutputFormat::Text if self.decoder.is_none() => self.format.write(record, out),
            OutputFormat::Text => self.format.write(&with_json(record, decoded), out),
            // One object per line, so that programs can read the output as a stream.
            OutputFormat::Json => {
                RecordOutput::new(record, deliveries, decoded, Embedding::Verbatim)
                    .serialize(&mut serde_json::Serializer::with_formatter(
                        &mut *out,
                        VerbatimBytes,
                    ))
                    .map_err(|error| failed(error.to_string()))?;
                out.push(b'\n');
            }
            OutputFormat::Yaml => {
                let output = RecordOutput::new(record, deliveries, decoded, Embedding::Parsed);
                let document =
                    serde_norway::to_string(&output).map_err(|error| failed(error.to_string()))?;
                out.extend_from_slice(b"---\n");
                out.extend(document.into_bytes());
            }
        }
        Ok(())
    }
}

/// The record with JSON in place of its decoded key and value.
fn with_json(record: &ConsumedRecord, decoded: &DecodedRecord) -> ConsumedRecord {
    let mut record = record.clone();

    for (bytes, part) in [(&mut record.key, &decoded.key), (&mut record.value, &decoded.value)] {
        if let Decoded::Json { json, .. } = part {
            *bytes = Some(on_one_line(json));
        }
    }
    record
}

/// In valid JSON, a line break can only be white space.
fn on_one_line(json: &Bytes) -> Bytes {
    match memchr::memchr2(b'\n', b'\r', json) {
        None => json.clone(),
        Some(_) => json.iter().copied().filter(|byte| !b"\n\r".contains(byte)).collect(),
    }
}

/// A record as one line of `ottla consume --json`, without the line break.
///
/// # Errors
/// Fails if serialization does.
pub fn record_to_json(record: &ConsumedRecord) -> serde_json::Result<String> {
    let decoded = DecodedRecord::default();

    serde_json::to_string(&RecordOutput::new(record, None, &decoded, Embedding::Parsed))
}

/// A record in JSON or YAML output.
#[derive(Serialize)]
struct RecordOutput<'a> {
    topic: &'a str,
    partition: u32,
    offset: u64,
    timestamp_ms: i64,
    #[serde(flatten)]
    key: PartOutput<'a>,
    #[serde(flatten)]
    value: PartOutput<'a>,
    /// Bytes that are not UTF-8 are replaced here.
    headers: Headers,
    /// The exact headers, if any of them is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    headers_base64: Option<Headers>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delivery_count: Option<u16>,
}

type Headers = Vec<(String, Option<String>)>;

/// A key, or likewise a value: `key` if it is null, valid UTF-8 or decoded, and `key_base64` otherwise. Decoding adds
/// `key_schema_id` or `key_error`.
struct PartOutput<'a> {
    name: &'static str,
    bytes: Option<&'a [u8]>,
    decoded: &'a Decoded,
    embedding: Embedding,
}

/// How decoded JSON gets into the output.
#[derive(Clone, Copy)]
enum Embedding {
    /// As bytes for [`VerbatimBytes`], which keeps every digit of its numbers.
    Verbatim,
    Parsed,
}

/// Serializes JSON text as bytes.
struct JsonText(Bytes);

/// Writes bytes, which must be JSON text, as they are.
struct VerbatimBytes;

impl<'a> RecordOutput<'a> {
    fn new(
        record: &'a ConsumedRecord,
        delivery_count: Option<u16>,
        decoded: &'a DecodedRecord,
        embedding: Embedding,
    ) -> Self {
        let part = |name, bytes, decoded| PartOutput { name, bytes, decoded, embedding };
        let headers = |encode: fn(&[u8]) -> String| -> Headers {
            let all = record.headers.iter();
            all.map(|(key, value)| (encode(key), value.as_deref().map(encode))).collect()
        };
        let mut header_parts =
            record.headers.iter().flat_map(|(key, value)| value.iter().chain([key]));
        let has_binary_header = header_parts.any(|bytes| std::str::from_utf8(bytes).is_err());
        Self {
            topic: &record.topic,
            partition: record.partition.0,
            offset: record.offset.0,
            timestamp_ms: record.timestamp.0,
            key: part("key", record.key.as_deref(), &decoded.key),
            value: part("value", record.value.as_deref(), &decoded.value),
            headers: headers(|bytes| String::from_utf8_lossy(bytes).into_owned()),
            headers_base64: has_binary_header.then(|| headers(|bytes| STANDARD.encode(bytes))),
            delivery_count,
        }
    }
}

impl Serialize for PartOutput<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let name = self.name;
        let mut fields = serializer.serialize_map(None)?;

        match (self.decoded, self.embedding) {
            (Decoded::Json { json, .. }, Embedding::Verbatim) => {
                fields.serialize_entry(name, &JsonText(on_one_line(json)))?;
            }
            (Decoded::Json { json, .. }, Embedding::Parsed) => {
                // What is too deep or too large for the parser stays text.
                let text = |_| String::from_utf8_lossy(json).into();
                let parsed: serde_json::Value = serde_json::from_slice(json).unwrap_or_else(text);
                fields.serialize_entry(name, &parsed)?;
            }
            _ => match self.bytes.map(std::str::from_utf8).transpose() {
                Ok(text) => fields.serialize_entry(name, &text)?,
                Err(_) => {
                    let base64 = self.bytes.map(|bytes| STANDARD.encode(bytes));
                    fields.serialize_entry(&format!("{name}_base64"), &base64)?;
                }
            },
        }

        match self.decoded {
            Decoded::Unchanged => {}
            Decoded::Json { id, .. } => {
                fields.serialize_entry(&format!("{name}_schema_id"), &id.to_json())?;
            }
            Decoded::Failed(reason) => fields.serialize_entry(&format!("{name}_error"), reason)?,
        }
        fields.end()
    }
}

impl Serialize for JsonText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl serde_json::ser::Formatter for VerbatimBytes {
    fn write_byte_array<W: ?Sized + io::Write>(
        &mut self,
        out: &mut W,
        json: &[u8],
    ) -> io::Result<()> {
        out.write_all(json)
    }
}

#[cfg(test)]
mod tests {
    use ottla_types::{Offset, PartitionIndex, Timestamp};

    use super::*;

    #[test]
    fn json_encodes_non_utf8_as_base64() {
        let mut record = ConsumedRecord::new("t", PartitionIndex(1), Offset(2));
        record.timestamp = Timestamp(3);
        record.value = Some(Bytes::from_static(b"\xff"));
        record.headers = vec![(Bytes::from_static(b"h"), None)];
        assert_eq!(
            record_to_json(&record).unwrap(),
            "{\"topic\":\"t\",\"partition\":1,\"offset\":2,\"timestamp_ms\":3,\"key\":null,\
             \"value_base64\":\"/w==\",\"headers\":[[\"h\",null]]}"
        );
    }
}
