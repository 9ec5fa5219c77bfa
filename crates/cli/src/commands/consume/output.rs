//! Prints consumed records as formatted text, JSON or YAML. `ottla produce --input json` reads the JSON form.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ottla_admin::{Exit, Failure};
use ottla_client::ConsumedRecord;
use serde::Serialize;

use crate::format::RecordFormat;
use crate::output::OutputFormat;
use crate::terminal::Terminal;

pub(super) struct Printer {
    pub(super) format: RecordFormat,
    pub(super) terminal: Terminal,
}

impl Printer {
    /// Prints records, each with its delivery count if it comes from a share group.
    pub(super) fn print<'a>(
        &self,
        records: impl Iterator<Item = (&'a ConsumedRecord, Option<u16>)>,
    ) -> Result<(), Failure> {
        let failed = |error: String| Failure::new(Exit::Failed, error);
        let mut out = Vec::new();
        for (record, deliveries) in records {
            match self.terminal.format() {
                OutputFormat::Text => self.format.write(record, &mut out),
                // One object per line, so that programs can read the output as a stream.
                OutputFormat::Json => {
                    serde_json::to_writer(&mut out, &RecordOutput::new(record, deliveries))
                        .map_err(|error| failed(error.to_string()))?;
                    out.push(b'\n');
                }
                OutputFormat::Yaml => {
                    let document = serde_norway::to_string(&RecordOutput::new(record, deliveries))
                        .map_err(|error| failed(error.to_string()))?;
                    out.extend_from_slice(b"---\n");
                    out.extend(document.into_bytes());
                }
            }
        }
        if out.is_empty() { Ok(()) } else { self.terminal.write_raw(&out) }
    }
}

/// A record as one line of `ottla consume --json`, without the line break.
///
/// # Errors
/// Fails if serialization does.
pub fn record_to_json(record: &ConsumedRecord) -> serde_json::Result<String> {
    serde_json::to_string(&RecordOutput::new(record, None))
}

/// A record in JSON or YAML output.
#[derive(Serialize)]
struct RecordOutput<'a> {
    topic: &'a str,
    partition: u32,
    offset: u64,
    timestamp_ms: i64,
    #[serde(flatten)]
    key: KeyField<'a>,
    #[serde(flatten)]
    value: ValueField<'a>,
    /// Bytes that are not UTF-8 are replaced here.
    headers: Headers,
    /// The exact headers, if any of them is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    headers_base64: Option<Headers>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delivery_count: Option<u16>,
}

type Headers = Vec<(String, Option<String>)>;

/// A record's key: `key` if it is null or valid UTF-8, and `key_base64` otherwise.
#[derive(Serialize)]
#[serde(untagged)]
enum KeyField<'a> {
    Text { key: Option<&'a str> },
    Base64 { key_base64: String },
}

#[derive(Serialize)]
#[serde(untagged)]
enum ValueField<'a> {
    Text { value: Option<&'a str> },
    Base64 { value_base64: String },
}

impl<'a> RecordOutput<'a> {
    fn new(record: &'a ConsumedRecord, delivery_count: Option<u16>) -> Self {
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
            key: match text_or_base64(record.key.as_deref()) {
                Ok(key) => KeyField::Text { key },
                Err(key_base64) => KeyField::Base64 { key_base64 },
            },
            value: match text_or_base64(record.value.as_deref()) {
                Ok(value) => ValueField::Text { value },
                Err(value_base64) => ValueField::Base64 { value_base64 },
            },
            headers: headers(|bytes| String::from_utf8_lossy(bytes).into_owned()),
            headers_base64: has_binary_header.then(|| headers(|bytes| STANDARD.encode(bytes))),
            delivery_count,
        }
    }
}

/// The bytes as text, or else in base64.
fn text_or_base64(bytes: Option<&[u8]>) -> Result<Option<&str>, String> {
    bytes.map(|bytes| std::str::from_utf8(bytes).map_err(|_| STANDARD.encode(bytes))).transpose()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ottla_types::{Offset, PartitionIndex, Timestamp};

    use super::*;

    #[test]
    fn json_encodes_non_utf8_as_base64() {
        let mut record = ConsumedRecord::new("t", PartitionIndex(1), Offset(2));
        record.timestamp = Timestamp(3);
        record.value = Some(Bytes::from_static(b"\xff"));
        record.headers = vec![(Bytes::from_static(b"h"), None)];
        assert_eq!(
            serde_json::to_string(&RecordOutput::new(&record, None)).unwrap(),
            "{\"topic\":\"t\",\"partition\":1,\"offset\":2,\"timestamp_ms\":3,\"key\":null,\
             \"value_base64\":\"/w==\",\"headers\":[[\"h\",null]]}"
        );
    }
}
