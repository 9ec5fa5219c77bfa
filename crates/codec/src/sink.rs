//! Encoding targets: a byte counter and a writer that builds a list of parts.

use bytes::Bytes;

use crate::block::Block;
use crate::{EncodeError, InlineVec, Part, Parts, RecordData};

// Payloads below this size are copied into the current block: a separate part costs more than the copy.
const MIN_SHARED_LEN: usize = 512;

// How many integers `put_i32s` encodes into its stack buffer per call to `put`.
const I32_CHUNK_LEN: usize = 64;

/// A destination for big-endian encoded values.
pub trait Sink {
    /// Appends raw bytes (copied).
    fn put(&mut self, bytes: &[u8]);

    /// Appends bytes. The sink may keep a reference to them instead of copying them.
    fn put_shared(&mut self, bytes: &Bytes);

    /// Appends record data without copying it, unless it is a small in-memory buffer.
    fn put_records(&mut self, records: &RecordData);

    /// The number of bytes written so far.
    fn len(&self) -> usize;

    /// Whether nothing has been written yet.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Appends an `int8`.
    fn put_i8(&mut self, value: i8) {
        self.put(&value.to_be_bytes());
    }

    /// Appends a `bool`.
    fn put_bool(&mut self, value: bool) {
        self.put_i8(value.into());
    }

    /// Appends an `int16`.
    fn put_i16(&mut self, value: i16) {
        self.put(&value.to_be_bytes());
    }

    /// Appends an error code as an `int16`. [`Writer`] also counts it; see [`Writer::errors`].
    fn put_error_code(&mut self, code: i16) {
        self.put_i16(code);
    }

    /// Appends a `uint16`.
    fn put_u16(&mut self, value: u16) {
        self.put(&value.to_be_bytes());
    }

    /// Appends an `int32`.
    fn put_i32(&mut self, value: i32) {
        self.put(&value.to_be_bytes());
    }

    /// Appends a slice of `int32` values. Faster than appending them individually.
    fn put_i32s(&mut self, values: &[i32]) {
        let mut block = [0_u8; I32_CHUNK_LEN * size_of::<i32>()];
        for chunk in values.chunks(I32_CHUNK_LEN) {
            for (slot, value) in block.chunks_exact_mut(size_of::<i32>()).zip(chunk) {
                slot.copy_from_slice(&value.to_be_bytes());
            }
            self.put(block.get(..size_of_val(chunk)).unwrap_or_default());
        }
    }

    /// Appends a `uint32`.
    fn put_u32(&mut self, value: u32) {
        self.put(&value.to_be_bytes());
    }

    /// Appends an `int64`.
    fn put_i64(&mut self, value: i64) {
        self.put(&value.to_be_bytes());
    }

    /// Appends a `float64`.
    fn put_f64(&mut self, value: f64) {
        self.put(&value.to_be_bytes());
    }

    /// Appends an unsigned variable-length integer.
    fn put_uvarint(&mut self, value: u32) {
        self.put_base128(value.into());
    }

    /// Appends a zigzag variable-length integer of 32 bits.
    fn put_varint(&mut self, value: i32) {
        self.put_base128(((value << 1) ^ (value >> 31)).cast_unsigned().into());
    }

    /// Appends a zigzag variable-length integer of 64 bits.
    fn put_varlong(&mut self, value: i64) {
        self.put_base128(((value << 1) ^ (value >> 63)).cast_unsigned());
    }

    /// Appends `value` as an unsigned varint: seven bits per byte, least significant first.
    fn put_base128(&mut self, mut value: u64) {
        // Most are a short length or an empty list of tagged fields.
        if let Ok(byte @ ..0x80) = u8::try_from(value) {
            return self.put(&[byte]);
        }

        let mut groups = [0_u8; 10];
        let mut used = 0;
        for group in &mut groups {
            used += 1;
            let low = u8::try_from(value & 0x7f).unwrap_or_default();
            value >>= 7;
            if value == 0 {
                *group = low;
                break;
            }
            *group = low | 0x80;
        }
        self.put(groups.get(..used).unwrap_or_default());
    }

    /// Appends a string with an `int16` length; `None` is -1.
    fn put_string(&mut self, field: &'static str, text: Option<&[u8]>) -> Result<(), EncodeError> {
        match text {
            None => self.put_i16(-1),
            Some(text) => {
                let len = i16::try_from(text.len())
                    .map_err(|_| EncodeError::TooLong { field, len: text.len() })?;
                self.put_i16(len);
                self.put(text);
            }
        }
        Ok(())
    }

    /// Appends a compact string, prefixed by its length plus one as an unsigned varint; `None` is 0.
    fn put_compact_string(
        &mut self,
        field: &'static str,
        text: Option<&[u8]>,
    ) -> Result<(), EncodeError> {
        match text {
            None => self.put_uvarint(0),
            Some(text) if text.len() > 0x7fff => {
                return Err(EncodeError::TooLong { field, len: text.len() });
            }
            Some(text) => {
                self.put_compact_len(field, Some(text.len()))?;
                self.put(text);
            }
        }
        Ok(())
    }

    /// Appends an `int32` count or length; `None` is -1.
    fn put_len(&mut self, field: &'static str, len: Option<usize>) -> Result<(), EncodeError> {
        let raw = match len {
            None => -1,
            Some(len) => i32::try_from(len).map_err(|_| EncodeError::TooLong { field, len })?,
        };
        self.put_i32(raw);
        Ok(())
    }

    /// Appends a count or length plus one as an unsigned variable-length integer; `None` is 0.
    fn put_compact_len(
        &mut self,
        field: &'static str,
        len: Option<usize>,
    ) -> Result<(), EncodeError> {
        let raw = match len {
            None => 0,
            Some(len) => len
                .checked_add(1)
                .filter(|&raw| raw <= 0x7fff_ffff)
                .and_then(|raw| u32::try_from(raw).ok())
                .ok_or(EncodeError::TooLong { field, len })?,
        };
        self.put_uvarint(raw);
        Ok(())
    }
}

/// The encoded size of `value` as an unsigned varint.
pub const fn uvarint_len(value: u32) -> usize {
    base128_len(value as u64)
}

/// The encoded size of `value` as a 32-bit zigzag varint.
pub const fn varint_len(value: i32) -> usize {
    base128_len(((value << 1) ^ (value >> 31)).cast_unsigned() as u64)
}

/// The encoded size of `value` as a 64-bit zigzag varint.
pub const fn varlong_len(value: i64) -> usize {
    base128_len(((value << 1) ^ (value >> 63)).cast_unsigned())
}

const fn base128_len(value: u64) -> usize {
    if value < 0x80 {
        return 1;
    }

    let bits = 64 - value.leading_zeros() as usize;
    bits.div_ceil(7)
}

/// Counts bytes without storing them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counter {
    len: usize,
}

impl Sink for Counter {
    fn put(&mut self, bytes: &[u8]) {
        self.len += bytes.len();
    }

    fn put_shared(&mut self, bytes: &Bytes) {
        self.len += bytes.len();
    }

    fn put_records(&mut self, records: &RecordData) {
        self.len += records.len();
    }

    fn len(&self) -> usize {
        self.len
    }

    fn put_i32s(&mut self, values: &[i32]) {
        self.len += size_of_val(values);
    }

    fn put_base128(&mut self, value: u64) {
        self.len += base128_len(value);
    }
}

/// Builds the parts of an encoded message.
#[derive(Debug, Default)]
pub struct Writer {
    /// All copied bytes, concatenated.
    block: Block,
    /// The parts that were not copied, each with the position in `block` at which it is inserted.
    shared: InlineVec<(usize, Part)>,
    shared_len: usize,
    errors: ErrorTally,
}

/// Counts the occurrences of each error code in a response; 0 is success.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ErrorTally {
    /// The first code seen and its count. Most responses have only one code, so `others` rarely allocates.
    first: Option<(i16, u64)>,
    others: Vec<(i16, u64)>,
}

impl ErrorTally {
    fn record(&mut self, code: i16) {
        let first = self.first.get_or_insert((code, 0));
        if first.0 == code {
            first.1 += 1;
        } else if let Some(other) = self.others.iter_mut().find(|other| other.0 == code) {
            other.1 += 1;
        } else {
            self.others.push((code, 1));
        }
    }

    /// Iterates over the distinct codes and their counts.
    pub fn iter(&self) -> impl Iterator<Item = (i16, u64)> {
        self.first.iter().chain(&self.others).copied()
    }
}

impl Writer {
    /// Creates a writer with capacity for `capacity` copied bytes.
    pub fn with_capacity(capacity: usize) -> Self {
        Self { block: Block::with_capacity(capacity), ..Self::default() }
    }

    /// The error codes that were written.
    pub fn errors(&self) -> &ErrorTally {
        &self.errors
    }

    /// The parts, in order; none is empty.
    pub fn into_parts(self) -> Parts {
        let mut block = self.block.freeze();
        let mut parts =
            Parts::with_capacity(self.shared.len() * 2 + usize::from(!block.is_empty()));

        let mut consumed = 0;
        for (position, part) in self.shared {
            if consumed < position {
                parts.push(Part::Bytes(block.split_to(position - consumed)));
                consumed = position;
            }
            parts.push(part);
        }
        if !block.is_empty() {
            parts.push(Part::Bytes(block));
        }

        parts
    }

    /// Concatenates all parts into one buffer.
    ///
    /// # Panics
    /// Panics if a file range was written, since this crate cannot read files.
    pub fn into_bytes(self) -> Bytes {
        if self.shared.is_empty() {
            return self.block.freeze();
        }
        let mut buffer = Vec::with_capacity(self.len());
        for part in &self.into_parts() {
            match part {
                Part::Bytes(bytes) => buffer.extend_from_slice(bytes),
                Part::File(_) => panic!("cannot convert a file range to in-memory bytes"),
            }
        }
        buffer.into()
    }

    fn push_shared_part(&mut self, part: Part) {
        self.shared_len += part.len();
        self.shared.push((self.block.len(), part));
    }
}

impl Sink for Writer {
    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        self.block.put(bytes);
    }

    fn put_error_code(&mut self, code: i16) {
        self.errors.record(code);
        self.put_i16(code);
    }

    fn put_shared(&mut self, bytes: &Bytes) {
        if bytes.len() < MIN_SHARED_LEN {
            self.put(bytes);
        } else {
            self.push_shared_part(Part::Bytes(bytes.clone()));
        }
    }

    fn put_records(&mut self, records: &RecordData) {
        match records {
            RecordData::Bytes(bytes) => self.put_shared(bytes),
            RecordData::Parts(parts) => {
                for part in parts.iter().filter(|part| !part.is_empty()) {
                    self.push_shared_part(part.clone());
                }
            }
        }
    }

    fn len(&self) -> usize {
        self.shared_len + self.block.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_payloads_are_shared_and_small_ones_copied() {
        let large = Bytes::from(vec![7; MIN_SHARED_LEN]);
        let mut writer = Writer::default();
        writer.put_i32(1);
        writer.put_shared(&Bytes::from_static(b"small"));
        writer.put_records(&RecordData::Bytes(large.clone()));
        writer.put_i8(2);
        assert_eq!(writer.len(), 4 + 5 + MIN_SHARED_LEN + 1);
        let parts = writer.into_parts();
        assert_eq!(parts.iter().map(Part::len).collect::<Vec<_>>(), [9, MIN_SHARED_LEN, 1]);
        let Part::Bytes(shared) = &parts[1] else { panic!("expected in-memory bytes") };
        assert_eq!(shared.as_ptr(), large.as_ptr(), "the payload was copied");
    }

    #[test]
    fn varint_len_matches_encoded_size() {
        for value in [0, 1, 127, 128, 16383, 16384, u32::MAX >> 1, u32::MAX] {
            let mut writer = Writer::default();
            writer.put_uvarint(value);
            assert_eq!(writer.len(), uvarint_len(value), "{value}");
        }
        for value in [0, -1, 63, -64, 64, i64::MAX, i64::MIN] {
            let mut writer = Writer::default();
            writer.put_varlong(value);
            assert_eq!(writer.len(), varlong_len(value), "{value}");
        }
    }

    #[test]
    fn put_i32s_matches_individual_writes() {
        for count in [0, 1, 63, 64, 65, 200] {
            let values: Vec<i32> = (0..count).map(|n| n * -1_000_003).collect();
            let (mut writer, mut counter) = (Writer::default(), Counter::default());
            writer.put_i32s(&values);
            counter.put_i32s(&values);
            let expected: Vec<u8> = values.iter().flat_map(|value| value.to_be_bytes()).collect();
            assert_eq!(counter.len(), expected.len(), "{count}");
            assert_eq!(writer.into_bytes(), expected, "{count}");
        }
    }

    #[test]
    fn overlong_strings_are_rejected() {
        let text = vec![b'x'; 0x8000];
        let mut counter = Counter::default();
        let error = EncodeError::TooLong { field: "f", len: 0x8000 };
        assert_eq!(counter.put_string("f", Some(&text)), Err(error.clone()));
        assert_eq!(counter.put_compact_string("f", Some(&text)), Err(error));
    }
}
