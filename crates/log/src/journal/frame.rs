//! The journal's format: a sequence of frames. A frame holds records of several partitions, and is written and synced
//! as a unit.
//!
//! A frame begins at a multiple of [`ALIGNMENT`]. A frame is written only after the previous one was synced, so a
//! complete frame proves that all earlier ones are complete.

use bytes::Bytes;
use ottla_codec::{DecodeError, DecodeErrorKind, Reader};
use ottla_record::crc32c;
use ottla_sys::AlignedBuffer;
use ottla_types::{Offset, TopicId, Uuid};

use super::Incarnation;

/// First bytes of a frame: `OTLJ`.
const MAGIC: u32 = 0x4f54_4c4a;
/// Version of the format; newer versions are rejected.
pub(super) const VERSION: u16 = 3;
/// Frames without a [`TAIL`] entry keep this version, so that release 0.1.2 can replay them.
const VERSION_WITHOUT_TAILS: u16 = 2;
/// Length of a frame header. Fields, in bytes: magic 4, version 2, zero 2, CRC-32C of everything after it 4, length of
/// the entries 4, log directory id 16, file number 8, frame number within the file 8.
pub(super) const HEADER_LEN: usize = 48;
const CRC_AT: usize = 8;
const CRC_FROM: usize = 12;
/// Alignment for direct I/O: a multiple of the disk block size and the memory page size.
pub(super) const ALIGNMENT: u64 = ALIGNMENT_USIZE as u64;
const ALIGNMENT_USIZE: usize = 4096;
const _: () = assert!(AlignedBuffer::ALIGNMENT.is_multiple_of(ALIGNMENT_USIZE));
/// Maximum total size of a frame's entries. Appends that exceed it bypass the journal: their segments are synced
/// instead.
pub(super) const ENTRIES_MAX: usize = 16 << 20;
/// The most bytes that a tail entry leaves out. Replay reads them into memory.
pub(crate) const SYNCED_LEN_MAX: u32 = 16 << 20;
/// Maximum buffer size that is retained between frames, in bytes.
const RETAINED_BUFFER_MAX: usize = 8 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) version: u16,
    pub(super) crc: u32,
    pub(super) len: usize,
    pub(super) directory: Uuid,
    pub(super) file: u64,
    pub(super) frame: u64,
}

impl Header {
    /// Parses a header; `None` if the bytes are not a valid header.
    pub(super) fn parse(bytes: &[u8; HEADER_LEN]) -> Option<Self> {
        let mut reader = Reader::new(Bytes::copy_from_slice(bytes));
        let mut parse = || -> Result<Option<Self>, DecodeError> {
            if reader.u32("magic")? != MAGIC {
                return Ok(None);
            }
            let version = reader.u16("version")?;
            reader.skip("zero", 2)?;
            let crc = reader.u32("checksum")?;
            let len = usize::try_from(reader.u32("length")?).unwrap_or(usize::MAX);
            let directory = Uuid(reader.array16("directory")?);
            let [file, frame] = [reader.i64("file")?, reader.i64("frame")?];
            let header = Self {
                version,
                crc,
                len,
                directory,
                file: file.cast_unsigned(),
                frame: frame.cast_unsigned(),
            };
            Ok((len <= ENTRIES_MAX).then_some(header))
        };
        parse().ok().flatten()
    }

    /// Distance from this frame to the next one, in bytes.
    pub(super) fn padded_len(&self) -> u64 {
        ((HEADER_LEN + self.len) as u64).next_multiple_of(ALIGNMENT)
    }

    /// Verifies the checksum of `frame`, which must include the header and the entries.
    pub(super) fn checksum_matches(&self, frame: &[u8]) -> bool {
        frame.get(CRC_FROM..HEADER_LEN + self.len).is_some_and(|bytes| crc32c(bytes) == self.crc)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    /// Batches that were appended to a segment.
    Bytes(SegmentBytes),
    /// Invalidates all earlier entries of this partition; written only by version 1.
    Void { partition: String },
}

/// Batches that were appended to a segment, or their last bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SegmentBytes {
    /// Name of the partition's directory.
    pub(super) partition: String,
    pub(super) topic: TopicId,
    pub(super) base: Offset,
    /// The number in the name of the segment's journal marker (see [`Incarnation`]); absent in version 1.
    pub(super) incarnation: Option<u64>,
    /// The position of `bytes` in the segment.
    pub(super) position: u64,
    /// The batches begin this many bytes before `position`. That part was durable in the segment before the entry was
    /// written.
    pub(super) synced_len: u32,
    pub(super) bytes: Bytes,
}

/// The part of a segment that an entry holds; see [`SegmentBytes`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    pub(super) position: u64,
    pub(super) len: usize,
    pub(super) synced_len: u32,
}

/// Upper bound on an entry's size without its payload, given that a file name has at most 255 bytes.
const ENTRY_OVERHEAD_MAX: usize = 512;

const BYTES_V1: u8 = 1;
const VOID_V1: u8 = 2;
const BYTES: u8 = 3;
const TAIL: u8 = 4;

/// Parses the entries of a frame with a valid checksum.
pub(super) fn parse_entries(payload: Bytes) -> Result<Vec<Entry>, DecodeError> {
    let mut reader = Reader::new(payload);
    let mut entries = Vec::new();
    while !reader.is_empty() {
        let kind = reader.u8("kind")?;
        let partition = reader.string("partition")?.to_string();
        entries.push(match kind {
            BYTES | BYTES_V1 | TAIL => {
                Entry::Bytes(parse_segment_bytes(&mut reader, kind, partition)?)
            }
            VOID_V1 => Entry::Void { partition },
            other => {
                let kind = DecodeErrorKind::InvalidValue(other.into());
                return Err(DecodeError { field: "kind", kind });
            }
        });
    }

    Ok(entries)
}

/// Parses the fields that follow the partition in an entry of `kind`.
fn parse_segment_bytes(
    reader: &mut Reader,
    kind: u8,
    partition: String,
) -> Result<SegmentBytes, DecodeError> {
    let topic = TopicId(Uuid(reader.array16("topic id")?));
    let base = Offset(reader.i64("segment")?.cast_unsigned());
    let incarnation =
        if kind == BYTES_V1 { None } else { Some(reader.i64("incarnation")?.cast_unsigned()) };
    let position = reader.i64("position")?.cast_unsigned();
    let synced_len = if kind == TAIL { parse_synced_len(reader, position)? } else { 0 };
    let bytes = reader.bytes("bytes")?;

    Ok(SegmentBytes { partition, topic, base, incarnation, position, synced_len, bytes })
}

fn parse_synced_len(reader: &mut Reader, position: u64) -> Result<u32, DecodeError> {
    let field = "synced length";
    let len = reader.u32(field)?;

    if len > SYNCED_LEN_MAX || u64::from(len) > position {
        return Err(DecodeError { field, kind: DecodeErrorKind::InvalidValue(len.into()) });
    }
    Ok(len)
}

/// Builds frames in a reusable buffer.
#[derive(Debug, Default)]
pub(super) struct FrameBuilder {
    /// Bytes after `len` are left over from earlier frames, because clearing them would take as long as filling them.
    bytes: AlignedBuffer,
    len: usize,
    has_tails: bool,
}

impl FrameBuilder {
    pub(super) fn start_frame(&mut self) {
        if self.bytes.len() > RETAINED_BUFFER_MAX {
            self.bytes = AlignedBuffer::default();
        }
        self.len = 0;
        self.has_tails = false;
        self.reserve(HEADER_LEN).fill(0);
    }

    /// Reserves the next bytes of the frame, for the caller to overwrite.
    fn reserve(&mut self, len: usize) -> &mut [u8] {
        let from = self.len;
        let to = self.len + len;
        if self.bytes.len() < to {
            self.grow(to);
        }
        self.len = to;
        &mut self.bytes[from..to]
    }

    #[cold]
    fn grow(&mut self, len: usize) {
        let mut bytes = AlignedBuffer::new(len.next_power_of_two());
        bytes[..self.len].copy_from_slice(&self.bytes[..self.len]);
        self.bytes = bytes;
    }

    fn put(&mut self, bytes: &[u8]) {
        self.reserve(bytes.len()).copy_from_slice(bytes);
    }

    /// Current length of the frame, rounded up to a multiple of [`ALIGNMENT`].
    pub(super) fn padded_len(&self) -> u64 {
        (self.len as u64).next_multiple_of(ALIGNMENT)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len <= HEADER_LEN
    }

    /// Upper bound on the frame's length after adding an entry of `payload_len` bytes.
    pub(super) fn max_len_after_entry(&self, payload_len: usize) -> usize {
        self.len + ENTRY_OVERHEAD_MAX + payload_len
    }

    /// Adds an entry whose bytes the `read` callback fills in. On error the frame is unchanged.
    pub(super) fn add_entry<E>(
        &mut self,
        incarnation: &Incarnation,
        topic: TopicId,
        Extent { position, len, synced_len }: Extent,
        read: impl FnOnce(&mut [u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let before = self.len;
        let Incarnation { partition, segment, number, .. } = incarnation;
        let is_tail = synced_len > 0;

        self.put(&[if is_tail { TAIL } else { BYTES }]);
        self.put(&u16::try_from(partition.len()).unwrap_or(u16::MAX).to_be_bytes());
        self.put(partition.as_bytes());
        self.put(&topic.0.bytes());
        self.put(&segment.0.to_be_bytes());
        self.put(&number.to_be_bytes());
        self.put(&position.to_be_bytes());
        if is_tail {
            self.has_tails = true;
            self.put(&synced_len.to_be_bytes());
        }
        self.put(&u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes());

        let read = read(self.reserve(len));
        if read.is_err() {
            self.len = before;
        }
        read
    }

    /// Writes the header and checksum, and returns the frame, padded with zeros to a multiple of [`ALIGNMENT`].
    pub(super) fn finish(&mut self, directory: Uuid, file: u64, frame: u64) -> &[u8] {
        let end = self.len;
        let len = u32::try_from(end - HEADER_LEN).unwrap_or(u32::MAX);
        let version = if self.has_tails { VERSION } else { VERSION_WITHOUT_TAILS };

        self.len = 0;
        self.put(&MAGIC.to_be_bytes());
        self.put(&version.to_be_bytes());
        self.put(&[0; 6]);
        self.put(&len.to_be_bytes());
        self.put(&directory.bytes());
        self.put(&file.to_be_bytes());
        self.put(&frame.to_be_bytes());
        self.len = end;
        let crc = crc32c(&self.bytes[CRC_FROM..end]);
        self.bytes[CRC_AT..CRC_FROM].copy_from_slice(&crc.to_be_bytes());
        self.reserve(end.next_multiple_of(ALIGNMENT_USIZE) - end).fill(0);
        &self.bytes[..self.len]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_keeps_its_entries_while_its_buffer_grows() {
        let incarnation = Incarnation::new("t-0".to_owned(), Offset(5), 12);
        let lens = [100, 20_000, 20_000, 3 << 20, 100];
        let mut builder = FrameBuilder::default();
        builder.start_frame();

        for (value, len) in (1..).zip(lens) {
            let extent = Extent { position: 0, len, synced_len: 0 };
            let fill = |bytes: &mut [u8]| -> Result<(), ()> {
                bytes.fill(value);
                Ok(())
            };
            builder.add_entry(&incarnation, TopicId(Uuid::ONE), extent, fill).unwrap();
        }

        let frame = builder.finish(Uuid::ONE, 1, 0);
        let header = Header::parse(frame.first_chunk().unwrap()).unwrap();
        assert_eq!(frame.as_ptr().addr() % ALIGNMENT_USIZE, 0);
        assert!(header.checksum_matches(frame));

        let payload = Bytes::copy_from_slice(&frame[HEADER_LEN..HEADER_LEN + header.len]);
        let entries = parse_entries(payload).unwrap();
        assert_eq!(entries.len(), lens.len());
        for ((value, len), entry) in (1..).zip(lens).zip(entries) {
            assert!(matches!(entry, Entry::Bytes(it) if it.bytes == vec![value; len]), "{value}");
        }
    }

    #[test]
    fn only_a_buffer_above_the_limit_is_dropped_between_frames() {
        for (len, is_kept) in [(RETAINED_BUFFER_MAX, true), (RETAINED_BUFFER_MAX + 1, false)] {
            let mut builder = FrameBuilder::default();
            builder.reserve(len);

            builder.start_frame();
            assert_eq!(builder.bytes.len() >= len, is_kept, "{len}");

            let frame = builder.finish(Uuid::ONE, 1, 0);
            assert!(Header::parse(frame.first_chunk().unwrap()).unwrap().checksum_matches(frame));
        }
    }

    #[test]
    fn frames_round_trip() {
        let mut builder = FrameBuilder::default();
        builder.start_frame();
        assert!(builder.is_empty());
        let fill = |bytes: &mut [u8]| -> Result<(), ()> {
            bytes.fill(7);
            Ok(())
        };
        let topic = TopicId(Uuid::ONE);
        let incarnation = Incarnation::new("t-0".to_owned(), Offset(5), 12);
        let extent = Extent { position: 900, len: 3, synced_len: 0 };
        builder.add_entry(&incarnation, topic, extent, fill).unwrap();
        assert_eq!(builder.add_entry(&incarnation, topic, extent, |_| Err(())), Err(()));
        let frame = builder.finish(Uuid::ONE, 4, 9).to_vec();
        assert_eq!(frame.len() as u64 % ALIGNMENT, 0);
        let header = Header::parse(frame.first_chunk().unwrap()).unwrap();
        assert_eq!((header.file, header.frame, header.directory), (4, 9, Uuid::ONE));
        assert_eq!((header.version, header.padded_len()), (2, frame.len() as u64));
        assert!(header.checksum_matches(&frame));
        let payload = Bytes::copy_from_slice(&frame[HEADER_LEN..HEADER_LEN + header.len]);
        let bytes = Entry::Bytes(SegmentBytes {
            partition: "t-0".to_owned(),
            topic,
            base: Offset(5),
            incarnation: Some(12),
            position: 900,
            synced_len: 0,
            bytes: Bytes::from_static(&[7; 3]),
        });
        assert_eq!(parse_entries(payload).unwrap(), [bytes]);
        for at in [CRC_AT, CRC_FROM, 40, HEADER_LEN, HEADER_LEN + header.len - 1] {
            let mut corrupt = frame.clone();
            corrupt[at] ^= 1;
            let header = Header::parse(corrupt.first_chunk().unwrap());
            assert!(header.is_none_or(|header| !header.checksum_matches(&corrupt)), "byte {at}");
        }
    }
}
