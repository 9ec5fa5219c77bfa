//! Reads a partition's files: segment batches and index entries.

use std::path::Path;

use bytes::Bytes;
use ottla_record::Batch;
use serde::Serialize;

/// The type of a partition file, determined by its extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// Batches: a segment, or a snapshot of the metadata log.
    Log,
    /// The offset index, which maps offsets to byte positions in the segment.
    Index,
    /// The time index, which maps timestamps to offsets.
    TimeIndex,
    /// The transaction index, which lists aborted transactions.
    TxnIndex,
}

impl FileKind {
    /// The kind of the file at `path`, or `None` if the extension is not recognised.
    pub fn from_path(path: &Path) -> Option<Self> {
        match path.extension()?.to_str()? {
            // Metadata log snapshots also consist of batches.
            "log" | "checkpoint" => Some(Self::Log),
            "index" => Some(Self::Index),
            "timeindex" => Some(Self::TimeIndex),
            "txnindex" => Some(Self::TxnIndex),
            _ => None,
        }
    }
}

/// An index entry. A `relative_offset` is relative to the segment's base offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum IndexEntry {
    /// The position of a batch.
    Offset {
        /// Last offset of the batch.
        relative_offset: i32,
        /// Byte position in the segment.
        position: i32,
    },
    /// The largest timestamp up to an offset.
    Time {
        /// The timestamp.
        timestamp_ms: i64,
        /// Last offset of the batch with that timestamp.
        relative_offset: i32,
    },
    /// An aborted transaction.
    Aborted {
        /// The producer ID.
        producer_id: i64,
        /// Offset of its first record.
        first_offset: i64,
        /// Offset of its abort marker.
        last_offset: i64,
        /// The last stable offset at the time of the abort.
        last_stable_offset: i64,
    },
}

/// Calls `visit` with the position of every batch in a file, the batch, and whether its checksum is valid. Returns a
/// description of the first corruption.
pub fn walk_batches(data: Bytes, mut visit: impl FnMut(u64, &Batch, bool)) -> Option<String> {
    let len = data.len();
    let mut batches = ottla_record::Batches::new(data);
    let mut corruption = None;

    loop {
        let position = (len - batches.rest().len()) as u64;
        match batches.next() {
            None => break,
            // Zeros are preallocated space.
            Some(Err(_)) if batches.rest().iter().all(|byte| *byte == 0) => return corruption,
            Some(Err(error)) => return Some(format!("at byte {position}: {error}")),
            Some(Ok(batch)) => {
                let crc_result = ottla_record::check_crc(batch.bytes());
                visit(position, &batch, crc_result.is_ok());
                if let Err(error) = crc_result {
                    corruption.get_or_insert_with(|| format!("at byte {position}: {error}"));
                }
            }
        }
    }

    // The rest is an incomplete batch.
    let rest = batches.rest();
    if corruption.is_none() && rest.iter().any(|byte| *byte != 0) {
        let position = len - rest.len();
        corruption = Some(format!("at byte {position}: incomplete batch of {} bytes", rest.len()));
    }
    corruption
}

/// Parses the entries of an index. All-zero offset and time entries are skipped as preallocated space: a real entry for
/// position 0 cannot exist, because a segment's first batch is never indexed.
pub fn index_entries(data: &[u8], kind: FileKind) -> Vec<IndexEntry> {
    let offset = |entry: &[u8; 8]| {
        let (offset, position) = entry.split_at(4);
        let relative_offset = read_i32(offset);
        let position = read_i32(position);
        ((relative_offset, position) != (0, 0))
            .then_some(IndexEntry::Offset { relative_offset, position })
    };
    let time = |entry: &[u8; 12]| {
        let (time, offset) = entry.split_at(8);
        let timestamp_ms = read_i64(time);
        let relative_offset = read_i32(offset);
        ((timestamp_ms, relative_offset) != (0, 0))
            .then_some(IndexEntry::Time { timestamp_ms, relative_offset })
    };
    // The entry begins with a version, which is 0.
    let aborted = |entry: &[u8; 34]| {
        let numbers: Vec<i64> = entry.get(2..)?.chunks_exact(8).map(read_i64).collect();
        let [producer_id, first_offset, last_offset, last_stable_offset] = numbers[..] else {
            return None;
        };
        Some(IndexEntry::Aborted { producer_id, first_offset, last_offset, last_stable_offset })
    };
    match kind {
        FileKind::Log => Vec::new(),
        FileKind::Index => data.as_chunks().0.iter().filter_map(offset).collect(),
        FileKind::TimeIndex => data.as_chunks().0.iter().filter_map(time).collect(),
        FileKind::TxnIndex => data.as_chunks().0.iter().filter_map(aborted).collect(),
    }
}

fn read_i64(bytes: &[u8]) -> i64 {
    bytes.first_chunk().map_or(0, |bytes| i64::from_be_bytes(*bytes))
}

fn read_i32(bytes: &[u8]) -> i32 {
    bytes.first_chunk().map_or(0, |bytes| i32::from_be_bytes(*bytes))
}
