//! The write-ahead log `ottla-quorum.wal`: encoding and recovery.
//!
//! Entries are written here before they are committed and appended to the metadata log. The file is append-only: a
//! record whose index is not above its predecessor's replaces the entry at that index and all later entries.
//! `docs/formats/quorum.md` shows the layout. This module does no I/O.

use bytes::{BufMut, Bytes, BytesMut};
use ottla_codec::{DecodeError, Reader};
use ottla_types::Offset;

use crate::entry::{EntryError, EntryKind, LogEntry};
use crate::ids::RaftId;

const MAGIC: &[u8; 8] = b"ottlawal";
const FORMAT: u32 = 1;
/// Bytes before the first record.
pub const WAL_HEADER_LEN: usize = 24;
const PREFIX_LEN: usize = 8;
const FIXED_LEN: usize = 45;

const KIND_EMPTY: i8 = 0;
const KIND_BATCH: i8 = 1;
const KIND_ADD: i8 = 2;
const KIND_REMOVE: i8 = 3;

/// The recovered content of a write-ahead log.
#[derive(Debug, Default)]
pub struct WalContents {
    /// Generation of this log; the log is obsolete if the state file has a higher generation.
    pub generation: u64,
    /// The entries, in index order, without gaps.
    pub entries: Vec<LogEntry>,
    /// Sequence number of the last complete write.
    pub last_write: u64,
    /// Length of the valid part, in bytes.
    pub valid_len: usize,
    /// Whether an incomplete write follows; it was never acknowledged.
    pub torn: bool,
}

/// Why a write-ahead log cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WalError {
    /// The file does not start with a valid header of this format.
    #[error("ottla-quorum.wal has no valid header")]
    Header,
    /// A record is corrupt although a later write is complete. The corrupt record must therefore have been synced, so
    /// the disk has lost acknowledged data.
    #[error(
        "ottla-quorum.wal is corrupt at byte {at}; valid records follow, so this is not a torn write"
    )]
    Damaged {
        /// Position of the corrupt record.
        at: usize,
    },
    /// A record is intact but does not follow its predecessor.
    #[error("ottla-quorum.wal: entry {index} at byte {at} does not follow entry {last}")]
    Gap {
        /// Position of the record.
        at: usize,
        /// The record's index.
        index: u64,
        /// The previous record's index.
        last: u64,
    },
    /// A record is intact but its batch is not.
    #[error("ottla-quorum.wal has an invalid entry at byte {at}")]
    Entry {
        /// Position of the record.
        at: usize,
        /// The cause.
        #[source]
        source: EntryError,
    },
    /// A newer release wrote the file. Holds the file's format version.
    #[error(
        "ottla-quorum.wal has version {0}, and this release reads up to {FORMAT}: start the newer release that wrote it"
    )]
    Newer(u32),
}

pub(crate) fn encode_wal_header(generation: u64) -> Bytes {
    let mut out = BytesMut::with_capacity(WAL_HEADER_LEN);
    out.put_slice(MAGIC);
    out.put_u32(FORMAT);
    out.put_u64(generation);
    out.put_u32(crc_fast::crc32_iscsi(&out));
    out.freeze()
}

/// Encodes entries that are written and synced together; `write` is the write's sequence number.
pub(crate) fn encode_wal_write(write: u64, entries: &[LogEntry]) -> Bytes {
    let payload: usize = entries.iter().map(|entry| entry.batch.len()).sum();
    let fixed = PREFIX_LEN + FIXED_LEN + size_of::<u64>();
    let mut out = BytesMut::with_capacity(payload + entries.len() * fixed);

    for (at, entry) in entries.iter().enumerate() {
        let start = out.len();
        out.put_bytes(0, PREFIX_LEN);
        out.put_u64(write);
        out.put_u32(
            u32::try_from(entries.len() - 1 - at).expect("a write has fewer than 2^32 entries"),
        );
        out.put_u64(entry.index);
        out.put_u64(entry.term);
        out.put_u64(entry.base.0);

        let (kind, id) = match entry.kind {
            EntryKind::Empty => (KIND_EMPTY, 0),
            EntryKind::Batch => (KIND_BATCH, 0),
            EntryKind::AddVoter(id) => (KIND_ADD, id.to_wire()),
            EntryKind::RemoveVoter(id) => (KIND_REMOVE, id.to_wire()),
        };
        out.put_i8(kind);
        out.put_u64(id);
        out.put_slice(&entry.batch);

        let record = out.get_mut(start..).expect("the record was just written");
        let (prefix, body) = record.split_at_mut(PREFIX_LEN);
        let len = u32::try_from(body.len()).expect("a batch is smaller than 2 GiB");
        let (len_field, crc_field) = prefix.split_at_mut(4);
        len_field.copy_from_slice(&len.to_be_bytes());
        crc_field.copy_from_slice(&crc_fast::crc32_iscsi(body).to_be_bytes());
    }

    out.freeze()
}

/// Reads a write-ahead log, possibly after a crash.
///
/// A corrupt or incomplete tail is dropped if it can be part of the last write, which was never acknowledged. It is an
/// error if an intact record of a later write follows the corruption.
///
/// # Errors
/// The file is corrupt, or not a write-ahead log.
pub fn read_wal(bytes: &Bytes) -> Result<WalContents, WalError> {
    let generation = read_header(bytes)?;
    Ok(WalContents { generation, ..read_writes(bytes, WAL_HEADER_LEN)? })
}

/// Reads the bytes of one append to a write-ahead log: records without a header.
///
/// # Errors
/// Same as [`read_wal`].
pub fn read_wal_append(bytes: &Bytes) -> Result<WalContents, WalError> {
    read_writes(bytes, 0)
}

fn read_writes(bytes: &Bytes, start: usize) -> Result<WalContents, WalError> {
    let mut contents = WalContents::default();
    let mut at = start;
    // Number of records still missing from the last write.
    let mut remaining = 0;
    while at < bytes.len() {
        let Some(record) = read_record(bytes, at) else {
            let bad_write = contents.last_write + if remaining > 0 { 0 } else { 1 };
            if (at + 1..bytes.len()).any(|later| is_later_write(bytes, later, bad_write)) {
                return Err(WalError::Damaged { at });
            }
            contents.torn = true;
            break;
        };

        push_entry(&mut contents.entries, &record, at)?;
        remaining = record.remaining;
        contents.last_write = record.write;
        at += record.len;
    }

    contents.valid_len = at;
    Ok(contents)
}

fn read_header(bytes: &Bytes) -> Result<u64, WalError> {
    let header = bytes.get(..WAL_HEADER_LEN).ok_or(WalError::Header)?;
    let (body, crc) = header.split_at(WAL_HEADER_LEN - 4);
    let crc_valid = crc == crc_fast::crc32_iscsi(body).to_be_bytes();
    let mut reader = Reader::new(bytes.slice(..WAL_HEADER_LEN));
    let header_valid = crc_valid
        && reader.bytes_exact("magic", MAGIC.len()).is_ok_and(|magic| &magic[..] == MAGIC);
    match (reader.u32("format"), reader.i64("generation")) {
        (Ok(FORMAT), Ok(generation)) if header_valid => Ok(generation.cast_unsigned()),
        (Ok(newer), _) if header_valid && newer > FORMAT => Err(WalError::Newer(newer)),
        _ => Err(WalError::Header),
    }
}

struct WalRecord {
    len: usize,
    write: u64,
    remaining: u32,
    index: u64,
    term: u64,
    base: Offset,
    kind: EntryKind,
    batch: Bytes,
}

// Reads a complete record with a valid checksum.
fn read_record(bytes: &Bytes, at: usize) -> Option<WalRecord> {
    let prefix = bytes.get(at..at.checked_add(PREFIX_LEN)?)?;
    let (len, crc) = prefix.split_at(4);
    let len = usize::try_from(u32::from_be_bytes(*len.first_chunk()?)).ok()?;
    let start = at + PREFIX_LEN;
    let body = bytes.get(start..start.checked_add(len)?)?;
    if len < FIXED_LEN || crc != crc_fast::crc32_iscsi(body).to_be_bytes() {
        return None;
    }
    read_body(bytes.slice(start..start + len)).ok()?
}

fn read_body(body: Bytes) -> Result<Option<WalRecord>, DecodeError> {
    let len = PREFIX_LEN + body.len();
    let mut reader = Reader::new(body);
    let write = reader.i64("write")?.cast_unsigned();
    let remaining = reader.u32("left")?;
    let index = reader.i64("index")?.cast_unsigned();
    let term = reader.i64("term")?.cast_unsigned();
    let base = Offset(reader.i64("base offset")?.cast_unsigned());

    let kind = reader.i8("kind")?;
    let id = RaftId::from_wire(reader.i64("raft id")?.cast_unsigned());
    let kind = match (kind, id) {
        (KIND_EMPTY, None) => EntryKind::Empty,
        (KIND_BATCH, None) => EntryKind::Batch,
        (KIND_ADD, Some(id)) => EntryKind::AddVoter(id),
        (KIND_REMOVE, Some(id)) => EntryKind::RemoveVoter(id),
        _ => return Ok(None),
    };

    let batch = reader.bytes_exact("batch", reader.remaining())?;
    Ok(Some(WalRecord { len, write, remaining, index, term, base, kind, batch }))
}

// Whether an intact record starts at byte `at` and has a write sequence number above `write`.
fn is_later_write(bytes: &Bytes, at: usize, write: u64) -> bool {
    read_record(bytes, at).is_some_and(|record| record.write > write)
}

fn push_entry(entries: &mut Vec<LogEntry>, record: &WalRecord, at: usize) -> Result<(), WalError> {
    let WalRecord { index, term, base, kind, .. } = *record;
    let entry = LogEntry::from_batch(index, term, base, kind, record.batch.clone());
    let entry = entry.map_err(|source| WalError::Entry { at, source })?;

    // A record for an existing index replaces that entry and all later ones, which were never committed.
    let retained = entries.iter().position(|old| old.index >= entry.index).unwrap_or(entries.len());
    entries.truncate(retained);

    let last = entries.last();
    let follows = last.is_none_or(|last| last.index + 1 == entry.index && last.end == entry.base);
    if !follows {
        let last = last.map_or(0, |last| last.index);
        return Err(WalError::Gap { at, index: entry.index, last });
    }

    entries.push(entry);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use ottla_record::{BatchBuilder, Compression};
    use ottla_types::{LeaderEpoch, Timestamp};

    use super::*;

    fn entry(index: u64, term: u32, base: u64, records: u64) -> LogEntry {
        let raft_term = u64::from(term);
        if records == 0 {
            return LogEntry::from_batch(
                index,
                raft_term,
                Offset(base),
                EntryKind::Empty,
                Bytes::new(),
            )
            .unwrap();
        }
        let builder = BatchBuilder::new(Compression::None).base_offset(Offset(base));
        let mut builder = builder.leader_epoch(LeaderEpoch(term));
        for _ in 0..records {
            builder.push_pair(Timestamp(0), None, Some(b"x"));
        }
        let batch = builder.build().unwrap();
        LogEntry::from_batch(index, raft_term, Offset(base), EntryKind::Batch, batch).unwrap()
    }

    // The file header and three writes: entries 8 and 9, then entry 10, then a replacement for entry 10.
    fn three_writes() -> Vec<Bytes> {
        vec![
            encode_wal_header(5),
            encode_wal_write(1, &[entry(8, 1, 10, 0), entry(9, 1, 10, 2)]),
            encode_wal_write(2, &[entry(10, 1, 12, 1)]),
            encode_wal_write(3, &[entry(10, 2, 12, 3)]),
        ]
    }

    fn describe_wal(bytes: &[u8]) -> String {
        let contents = match read_wal(&Bytes::copy_from_slice(bytes)) {
            Ok(contents) => contents,
            Err(error) => return error.to_string(),
        };
        let mut text = format!("generation {}", contents.generation);
        for entry in &contents.entries {
            let LogEntry { index, term, base, end, .. } = entry;
            write!(text, ", {index}@{term} {base}..{end}").unwrap();
        }
        let torn = if contents.torn { ", torn" } else { "" };
        write!(text, ", write {}{torn}", contents.last_write).unwrap();
        text
    }

    #[test]
    fn later_writes_replace_the_tail() {
        let complete = three_writes().concat();
        assert_eq!(
            describe_wal(&complete),
            "generation 5, 8@1 10..10, 9@1 10..12, 10@2 12..15, write 3"
        );
        assert_eq!(describe_wal(&complete[..24]), "generation 5, write 0");
    }

    #[test]
    fn truncation_or_bit_flip_in_last_write_is_a_torn_tail() {
        let writes = three_writes();
        let (synced, complete) = (writes[..3].concat(), writes.concat());
        let before = "generation 5, 8@1 10..10, 9@1 10..12, 10@1 12..13, write 2";
        assert_eq!(describe_wal(&synced), before);
        for cut in synced.len() + 1..complete.len() {
            assert_eq!(
                describe_wal(&complete[..cut]),
                format!("{before}, torn"),
                "truncated at {cut}"
            );
        }
        for at in synced.len()..complete.len() {
            let mut flipped = complete.clone();
            flipped[at] ^= 0x10;
            assert_eq!(describe_wal(&flipped), format!("{before}, torn"), "bit flip at {at}");
        }
    }

    #[test]
    fn corruption_before_a_complete_write_is_an_error() {
        let writes = three_writes();
        let (synced, complete) = (writes[..2].concat(), writes.concat());
        for at in WAL_HEADER_LEN..synced.len() {
            let mut flipped = complete.clone();
            flipped[at] ^= 0x10;
            assert!(describe_wal(&flipped).contains("is corrupt at byte"), "bit flip at {at}");
        }
        let mut flipped = complete;
        flipped[3] ^= 1;
        assert_eq!(describe_wal(&flipped), "ottla-quorum.wal has no valid header");
    }

    #[test]
    fn a_hole_in_the_last_write_is_a_torn_tail() {
        // The pages of one write may reach the disk in any order.
        let header = encode_wal_header(1);
        let write = encode_wal_write(1, &[entry(1, 1, 0, 1), entry(2, 1, 1, 1)]);
        let mut bytes = [header, write].concat();
        bytes[WAL_HEADER_LEN + 20] ^= 1;
        assert_eq!(describe_wal(&bytes), "generation 1, write 0, torn");
    }

    #[test]
    fn gap_between_entries_is_an_error() {
        let header = encode_wal_header(1);
        let writes =
            [encode_wal_write(1, &[entry(1, 1, 0, 1)]), encode_wal_write(2, &[entry(3, 1, 1, 1)])];
        let bytes = [header, writes[0].clone(), writes[1].clone()].concat();
        let at = bytes.len() - writes[1].len();
        let expected = format!("ottla-quorum.wal: entry 3 at byte {at} does not follow entry 1");
        assert_eq!(describe_wal(&bytes), expected);
    }
}
