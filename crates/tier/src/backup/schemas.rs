//! The copy of `_schemas` that accompanies a [`Backup`]. The topic is compacted, so it has no remote segments.
//!
//! Each line is a checksum and a JSON value: a [`SchemasHeader`], the records, and a trailer. So a copy can be written
//! without holding it in memory.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use ottla_record::crc32c;
use ottla_types::{Offset, Timestamp, TopicId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Backup;

const VERSION: u32 = 1;
const SUFFIX: &str = ".schemas";

/// The records of `_schemas` at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SchemasBackup {
    /// The topic's state when the copy began.
    pub header: SchemasHeader,
    /// In the order of the log, tombstones included.
    pub records: Vec<SchemasRecord>,
}

/// The state of `_schemas` at one time. It starts a copy, and is all of a confirmation that the copy is still complete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SchemasHeader {
    /// When the lookup of the other fields began, in milliseconds since the epoch.
    pub time_ms: i64,
    /// The log start offset.
    pub start_offset: u64,
    /// The high watermark. A copy may also have later records.
    pub end_offset: u64,
    /// No record before `end_offset` has a larger timestamp. `None` if that is not known.
    pub max_timestamp: Option<i64>,
    /// The [checksum](SchemasRecord::checksum) of the record directly before `end_offset`, if there is one.
    pub last_checksum: Option<u32>,
    /// Whether the cluster's own registry manages the topic.
    pub is_managed: bool,
}

/// A record of `_schemas`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SchemasRecord {
    /// The offset, on which the validity of Redpanda's records depends.
    pub offset: Offset,
    /// The key.
    pub key: Option<Bytes>,
    /// The value; `None` is a tombstone.
    pub value: Option<Bytes>,
}

#[derive(Deserialize)]
struct Version {
    version: u32,
}

#[derive(Serialize)]
struct HeaderLine {
    version: u32,
    #[serde(flatten)]
    header: SchemasHeader,
}

#[derive(Serialize, Deserialize)]
struct RecordLine {
    offset: u64,
    key: Option<String>,
    value: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct TrailerLine {
    records: usize,
}

impl SchemasBackup {
    /// The topic's name.
    pub const TOPIC: &str = "_schemas";

    /// The key of the copy that accompanies the backup with the id `backup`. It includes the id of `_schemas`, so that a
    /// recreated topic does not replace the copy of the deleted one.
    pub fn key(prefix: &str, backup: TopicId, topic: TopicId) -> String {
        format!("{}{backup}.{topic}{SUFFIX}", Backup::directory(prefix))
    }

    /// Returns the id of `_schemas`, if `key` is that of a copy that accompanies this backup.
    pub fn parse_key(prefix: &str, backup: TopicId, key: &str) -> Option<TopicId> {
        let rest = key.strip_prefix(&format!("{}{backup}.", Backup::directory(prefix)))?;
        rest.strip_suffix(SUFFIX)?.parse().ok().map(TopicId)
    }

    /// The key of the object that says until when the copy with the key `copy` was complete.
    pub fn confirmation_key(copy: &str) -> String {
        format!("{copy}-confirmed")
    }

    /// The last line of a copy with this many records.
    pub fn encode_trailer(records: usize) -> Vec<u8> {
        encode_line(&TrailerLine { records })
    }

    /// Decodes a copy.
    ///
    /// # Errors
    /// Returns the reason why it is corrupt or unsupported.
    pub fn decode(object: &[u8]) -> Result<Self, String> {
        let header = SchemasHeader::decode(object)?;

        let mut lines = object.split_inclusive(|byte| *byte == b'\n');
        lines.next();
        let trailer: TrailerLine = decode_line(lines.next_back().unwrap_or_default())
            .map_err(|reason| format!("it is truncated or corrupt: its last line {reason}"))?;

        let mut records = Vec::new();
        for (number, line) in (2_u64..).zip(lines) {
            let record = SchemasRecord::decode(line);
            records.push(record.map_err(|reason| format!("line {number} {reason}"))?);
        }

        if records.len() != trailer.records || !records.is_sorted_by(|a, b| a.offset < b.offset) {
            return Err("its records are incomplete or out of order".to_owned());
        }
        Ok(Self { header, records })
    }
}

impl SchemasHeader {
    /// Every header has exactly this size, so that a ranged read can fetch it.
    pub const BYTES: usize = 256;

    /// Whether both describe the same contents of the topic, at whatever time.
    pub fn has_same_state(&self, other: &Self) -> bool {
        *self == Self { time_ms: self.time_ms, ..*other }
    }

    /// Whether the topic has since been truncated at either end. Compaction moves neither.
    pub fn has_lost_records_since(&self, earlier: &Self) -> bool {
        self.end_offset < earlier.end_offset || self.start_offset > earlier.start_offset
    }

    /// Encodes the line.
    pub fn encode(&self) -> Vec<u8> {
        let mut line = encode_line(&HeaderLine { version: VERSION, header: *self });

        line.pop();
        line.resize(Self::BYTES - 1, b' ');
        line.push(b'\n');
        line
    }

    /// Decodes the first line of `object`.
    ///
    /// # Errors
    /// Returns the reason why it is corrupt or unsupported.
    pub fn decode(object: &[u8]) -> Result<Self, String> {
        let line = object.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let describe = |reason| format!("its header {reason}");

        let Version { version } = decode_line(line).map_err(describe)?;
        if version != VERSION {
            return Err(format!("it has version {version}, which needs a newer release of Ottla"));
        }
        decode_line(line).map_err(describe)
    }
}

impl SchemasRecord {
    /// A record with these fields.
    pub fn new(offset: Offset, key: Option<Bytes>, value: Option<Bytes>) -> Self {
        Self { offset, key, value }
    }

    /// Encodes the line.
    pub fn encode(&self) -> Vec<u8> {
        encode_line(&RecordLine {
            offset: self.offset.0,
            key: self.key.as_ref().map(|it| BASE64.encode(it)),
            value: self.value.as_ref().map(|it| BASE64.encode(it)),
        })
    }

    /// The CRC-32C of the line and the record's timestamp, which distinguishes it from an equal record that was written
    /// again.
    pub fn checksum(&self, timestamp: Timestamp) -> u32 {
        crc32c(&[self.encode(), timestamp.0.to_be_bytes().to_vec()].concat())
    }

    fn decode(line: &[u8]) -> Result<Self, String> {
        let RecordLine { offset, key, value } = decode_line(line)?;
        let decode = |text: Option<String>| {
            let bytes = text.map(|it| BASE64.decode(it).map(Bytes::from)).transpose();
            bytes.map_err(|error| format!("is invalid: {error}"))
        };

        Ok(Self::new(Offset(offset), decode(key)?, decode(value)?))
    }
}

fn encode_line(value: &impl Serialize) -> Vec<u8> {
    let json = serde_json::to_string(value).expect("all keys are strings");
    format!("{:08x} {json}\n", crc32c(json.as_bytes())).into_bytes()
}

/// The error completes a sentence about the line.
fn decode_line<T: DeserializeOwned>(line: &[u8]) -> Result<T, String> {
    let (checksum, json) = line.trim_ascii_end().split_at_checked(9).ok_or("is too short")?;
    if checksum != format!("{:08x} ", crc32c(json)).as_bytes() {
        return Err("has a wrong checksum".to_owned());
    }

    serde_json::from_slice(json).map_err(|error| format!("is invalid: {error}"))
}
