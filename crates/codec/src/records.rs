//! Outgoing record data: in-memory bytes or a file range, passed to the socket by reference.
#![expect(clippy::disallowed_types, reason = "only passes along files that the caller opened")]

use std::fs::File;
use std::sync::Arc;

use bytes::Bytes;

use crate::InlineVec;

/// A range of an open file, which the caller sends (with sendfile if possible).
///
/// This crate does not open or read files.
#[derive(Clone, Debug)]
pub struct FileRange {
    /// The file; stays open for as long as the range is referenced.
    pub file: Arc<File>,
    /// The file position at which the range starts.
    pub position: u64,
    /// The length of the range in bytes.
    pub len: usize,
}

/// Ranges are equal if they share the same open file, position and length.
impl PartialEq for FileRange {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.file, &other.file)
            && self.position == other.position
            && self.len == other.len
    }
}

/// One piece of an encoded message.
#[derive(Clone, Debug, PartialEq)]
pub enum Part {
    /// Bytes in memory.
    Bytes(Bytes),
    /// A range of a file.
    File(FileRange),
}

impl Part {
    /// The length of this part in bytes.
    pub fn len(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::File(range) => range.len,
        }
    }

    /// Whether it is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Value of a `records` field: record batches, back to back.
#[derive(Clone, Debug, PartialEq)]
pub enum RecordData {
    /// One block in memory; decoding always returns this.
    Bytes(Bytes),
    /// Several parts that are sent in order.
    Parts(InlineVec<Part>),
}

impl RecordData {
    /// The total length in bytes.
    pub fn len(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::Parts(parts) => parts.iter().map(Part::len).sum(),
        }
    }

    /// Whether it has no bytes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The bytes, if the data is a single in-memory block. This is always the case after decoding.
    pub fn as_bytes(&self) -> Option<&Bytes> {
        match self {
            Self::Bytes(bytes) => Some(bytes),
            Self::Parts(_) => None,
        }
    }
}

impl Default for RecordData {
    fn default() -> Self {
        Self::Bytes(Bytes::new())
    }
}

impl From<Bytes> for RecordData {
    fn from(bytes: Bytes) -> Self {
        Self::Bytes(bytes)
    }
}
