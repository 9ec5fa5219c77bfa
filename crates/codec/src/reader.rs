//! Reads Kafka's primitive types from a frame, within limits and without panics.

use bytes::Bytes;

use crate::{DecodeError, DecodeErrorKind, Str};

/// The maximum number of elements in an array (the same limit as Kafka 4.4).
pub const MAX_ARRAY_LEN: usize = 1_000_000;

/// The maximum number of tagged fields in a section (the same limit as Kafka 4.4).
pub const MAX_TAGS: usize = 10_000;

// The default memory budget for decoded arrays is a constant plus a multiple of the input size. Valid messages stay
// well below it: their structs are at most eight times the size of their wire form.
const BUDGET_BASE: usize = 512 << 10;
const BUDGET_PER_BYTE: usize = 8;

/// A cursor over one frame.
///
/// Reads are big-endian. Byte strings are returned as slices that share the frame. Invalid UTF-8 in a string is
/// replaced ([`Str::from_utf8_lossy`]), not rejected, since some clients send names in their platform's encoding.
#[derive(Clone, Debug)]
pub struct Reader {
    frame: Bytes,
    position: usize,
    budget: usize,
}

impl Reader {
    /// Starts at the first byte of `frame`.
    pub fn new(frame: Bytes) -> Self {
        let budget = frame.len().saturating_mul(BUDGET_PER_BYTE).saturating_add(BUDGET_BASE);
        Self { frame, position: 0, budget }
    }

    /// Like [`Reader::new`], but decoded arrays may use at most `budget` bytes of memory instead of the default.
    pub fn with_budget(frame: Bytes, budget: usize) -> Self {
        Self { frame, position: 0, budget }
    }

    /// Deducts `bytes` from the memory budget. Generated code calls this before growing a vector.
    pub fn charge(&mut self, field: &'static str, bytes: usize) -> Result<(), DecodeError> {
        match self.budget.checked_sub(bytes) {
            Some(left) => {
                self.budget = left;
                Ok(())
            }
            None => Err(DecodeError { field, kind: DecodeErrorKind::BudgetExhausted }),
        }
    }

    /// The number of unread bytes.
    pub fn remaining(&self) -> usize {
        self.frame.len() - self.position
    }

    /// Whether all bytes have been read.
    pub fn is_empty(&self) -> bool {
        self.remaining() == 0
    }

    /// The number of bytes read so far.
    pub fn position(&self) -> usize {
        self.position
    }

    /// The unread bytes, as a slice of the frame.
    pub fn rest(&self) -> Bytes {
        self.frame.slice(self.position..)
    }

    fn read_array<const N: usize>(&mut self, field: &'static str) -> Result<[u8; N], DecodeError> {
        let rest = self.frame.get(self.position..).unwrap_or_default();
        match rest.first_chunk::<N>() {
            Some(chunk) => {
                self.position += N;
                Ok(*chunk)
            }
            None => Err(truncated_error(field, N, rest.len())),
        }
    }

    /// Reads an `int8`.
    pub fn i8(&mut self, field: &'static str) -> Result<i8, DecodeError> {
        self.read_array(field).map(i8::from_be_bytes)
    }

    /// Reads an unsigned byte.
    pub fn u8(&mut self, field: &'static str) -> Result<u8, DecodeError> {
        self.read_array(field).map(u8::from_be_bytes)
    }

    /// Reads an `int16`.
    pub fn i16(&mut self, field: &'static str) -> Result<i16, DecodeError> {
        self.read_array(field).map(i16::from_be_bytes)
    }

    /// Reads a `uint16`.
    pub fn u16(&mut self, field: &'static str) -> Result<u16, DecodeError> {
        self.read_array(field).map(u16::from_be_bytes)
    }

    /// Reads an `int32`.
    pub fn i32(&mut self, field: &'static str) -> Result<i32, DecodeError> {
        self.read_array(field).map(i32::from_be_bytes)
    }

    /// Reads a `uint32`.
    pub fn u32(&mut self, field: &'static str) -> Result<u32, DecodeError> {
        self.read_array(field).map(u32::from_be_bytes)
    }

    /// Reads an `int64`.
    pub fn i64(&mut self, field: &'static str) -> Result<i64, DecodeError> {
        self.read_array(field).map(i64::from_be_bytes)
    }

    /// Reads a `float64`.
    pub fn f64(&mut self, field: &'static str) -> Result<f64, DecodeError> {
        self.read_array(field).map(f64::from_be_bytes)
    }

    /// Reads a `bool`; any non-zero byte is true, as in Kafka.
    pub fn bool(&mut self, field: &'static str) -> Result<bool, DecodeError> {
        self.i8(field).map(|byte| byte != 0)
    }

    /// Reads 16 bytes, such as a uuid.
    pub fn array16(&mut self, field: &'static str) -> Result<[u8; 16], DecodeError> {
        self.read_array(field)
    }

    /// Reads an unsigned variable-length integer of at most 32 bits.
    pub fn uvarint(&mut self, field: &'static str) -> Result<u32, DecodeError> {
        let raw = self.read_base128(field, 5)?;
        u32::try_from(raw).map_err(|_| DecodeError { field, kind: DecodeErrorKind::VarintTooLong })
    }

    /// Reads a zigzag variable-length integer of at most 32 bits.
    #[inline]
    pub fn varint(&mut self, field: &'static str) -> Result<i32, DecodeError> {
        let raw = match self.read_short_base128() {
            Some(raw) => raw,
            None => self.uvarint(field)?,
        };
        Ok((raw >> 1).cast_signed() ^ -(raw & 1).cast_signed())
    }

    /// Reads a zigzag variable-length integer of at most 64 bits.
    #[inline]
    pub fn varlong(&mut self, field: &'static str) -> Result<i64, DecodeError> {
        let raw = match self.read_short_base128() {
            Some(raw) => raw.into(),
            None => self.read_base128(field, 10)?,
        };
        Ok((raw >> 1).cast_signed() ^ -(raw & 1).cast_signed())
    }

    /// Reads a varint if it has one or two bytes, as most of those in a record do.
    #[inline]
    fn read_short_base128(&mut self) -> Option<u32> {
        let (value, len) = match *self.frame.get(self.position..)? {
            [low @ ..0x80, ..] => (u32::from(low), 1),
            [low, high @ ..0x80, ..] => (u32::from(low & 0x7f) | u32::from(high) << 7, 2),
            _ => return None,
        };

        self.position += len;
        Some(value)
    }

    fn read_base128(&mut self, field: &'static str, max_bytes: u32) -> Result<u64, DecodeError> {
        let mut value = 0_u64;
        for at in 0..max_bytes {
            let byte = self.u8(field)?;
            let bits = u64::from(byte & 0x7f);
            let shift = at * 7;
            if shift == 63 && bits > 1 {
                break;
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(DecodeError { field, kind: DecodeErrorKind::VarintTooLong })
    }

    /// Reads exactly `len` bytes as a slice of the frame.
    pub fn bytes_exact(&mut self, field: &'static str, len: usize) -> Result<Bytes, DecodeError> {
        if self.remaining() < len {
            return Err(truncated_error(field, len, self.remaining()));
        }
        let start = self.position;
        self.position += len;
        Ok(self.frame.slice(start..self.position))
    }

    /// Skips `len` bytes.
    pub fn skip(&mut self, field: &'static str, len: usize) -> Result<(), DecodeError> {
        if self.remaining() < len {
            return Err(truncated_error(field, len, self.remaining()));
        }
        self.position += len;
        Ok(())
    }

    /// Reads a string with an `int16` length.
    pub fn string(&mut self, field: &'static str) -> Result<Str, DecodeError> {
        require_non_null(field, self.nullable_string(field)?)
    }

    /// Reads a string with an `int16` length, where -1 is null.
    pub fn nullable_string(&mut self, field: &'static str) -> Result<Option<Str>, DecodeError> {
        let len = decode_nullable_len(field, self.i16(field)?.into())?;
        self.read_string(field, len)
    }

    /// Reads a compact string, prefixed by its length plus one as an unsigned varint.
    pub fn compact_string(&mut self, field: &'static str) -> Result<Str, DecodeError> {
        require_non_null(field, self.compact_nullable_string(field)?)
    }

    /// Reads a compact string, prefixed by its length plus one as an unsigned varint; 0 is null.
    pub fn compact_nullable_string(
        &mut self,
        field: &'static str,
    ) -> Result<Option<Str>, DecodeError> {
        let len = self.compact_len(field)?;
        if let Some(len) = len
            && len > MAX_STRING_LEN
        {
            let kind = DecodeErrorKind::TooLong { len, limit: MAX_STRING_LEN };
            return Err(DecodeError { field, kind });
        }
        self.read_string(field, len)
    }

    fn read_string(
        &mut self,
        field: &'static str,
        len: Option<usize>,
    ) -> Result<Option<Str>, DecodeError> {
        let Some(len) = len else { return Ok(None) };
        let text = Str::from_utf8_lossy(self.bytes_exact(field, len)?);
        // U+FFFD takes three bytes, so replacing invalid bytes can make the string too long to encode again.
        let encoded_len = text.as_bytes().len();
        if encoded_len > MAX_STRING_LEN {
            let kind = DecodeErrorKind::TooLong { len: encoded_len, limit: MAX_STRING_LEN };
            return Err(DecodeError { field, kind });
        }
        self.charge(field, encoded_len.saturating_sub(len))?;
        Ok(Some(text))
    }

    /// Reads bytes with an `int32` length.
    pub fn bytes(&mut self, field: &'static str) -> Result<Bytes, DecodeError> {
        require_non_null(field, self.nullable_bytes(field)?)
    }

    /// Reads bytes with an `int32` length, where -1 is null.
    pub fn nullable_bytes(&mut self, field: &'static str) -> Result<Option<Bytes>, DecodeError> {
        match decode_nullable_len(field, self.i32(field)?.into())? {
            Some(len) => self.bytes_exact(field, len).map(Some),
            None => Ok(None),
        }
    }

    /// Reads compact bytes, prefixed by their length plus one as an unsigned varint.
    pub fn compact_bytes(&mut self, field: &'static str) -> Result<Bytes, DecodeError> {
        require_non_null(field, self.compact_nullable_bytes(field)?)
    }

    /// Reads compact bytes, prefixed by their length plus one as an unsigned varint; 0 is null.
    pub fn compact_nullable_bytes(
        &mut self,
        field: &'static str,
    ) -> Result<Option<Bytes>, DecodeError> {
        match self.compact_len(field)? {
            Some(len) => self.bytes_exact(field, len).map(Some),
            None => Ok(None),
        }
    }

    /// Reads the `int32` count of an array whose elements take at least `min_size` bytes each.
    pub fn array_len(
        &mut self,
        field: &'static str,
        min_size: usize,
    ) -> Result<usize, DecodeError> {
        require_non_null(field, self.nullable_array_len(field, min_size)?)
    }

    /// Like [`Reader::array_len`], where -1 is null.
    pub fn nullable_array_len(
        &mut self,
        field: &'static str,
        min_size: usize,
    ) -> Result<Option<usize>, DecodeError> {
        let len = decode_nullable_len(field, self.i32(field)?.into())?;
        self.check_array_len(field, len, min_size)
    }

    /// Like [`Reader::array_len`], for a compact array: the count plus one as an unsigned varint.
    pub fn compact_array_len(
        &mut self,
        field: &'static str,
        min_size: usize,
    ) -> Result<usize, DecodeError> {
        require_non_null(field, self.compact_nullable_array_len(field, min_size)?)
    }

    /// Like [`Reader::compact_array_len`], where 0 is null.
    pub fn compact_nullable_array_len(
        &mut self,
        field: &'static str,
        min_size: usize,
    ) -> Result<Option<usize>, DecodeError> {
        let len = self.compact_len(field)?;
        self.check_array_len(field, len, min_size)
    }

    fn check_array_len(
        &self,
        field: &'static str,
        len: Option<usize>,
        min_size: usize,
    ) -> Result<Option<usize>, DecodeError> {
        let Some(len) = len else { return Ok(None) };
        if len > MAX_ARRAY_LEN {
            let kind = DecodeErrorKind::TooLong { len, limit: MAX_ARRAY_LEN };
            return Err(DecodeError { field, kind });
        }
        let needed = len.saturating_mul(min_size.max(1));
        if self.remaining() < needed {
            return Err(truncated_error(field, needed, self.remaining()));
        }
        Ok(Some(len))
    }

    fn compact_len(&mut self, field: &'static str) -> Result<Option<usize>, DecodeError> {
        let raw = self.uvarint(field)?;
        Ok(raw.checked_sub(1).map(|len| usize::try_from(len).unwrap_or(usize::MAX)))
    }

    /// Reads a section of tagged fields.
    ///
    /// `read_field` is called with each tag and a reader limited to that field's bytes, and returns whether it decoded
    /// the field. Unknown fields are skipped.
    pub fn tags(
        &mut self,
        field: &'static str,
        mut read_field: impl FnMut(u32, &mut Self) -> Result<bool, DecodeError>,
    ) -> Result<(), DecodeError> {
        let count = usize::try_from(self.uvarint(field)?).unwrap_or(usize::MAX);
        if count > MAX_TAGS {
            let kind = DecodeErrorKind::TooLong { len: count, limit: MAX_TAGS };
            return Err(DecodeError { field, kind });
        }

        let mut last = None;
        for _ in 0..count {
            let tag = self.uvarint(field)?;
            if last.is_some_and(|last| tag <= last) {
                return Err(DecodeError { field, kind: DecodeErrorKind::TagOrder(tag) });
            }
            last = Some(tag);

            let len = usize::try_from(self.uvarint(field)?).unwrap_or(usize::MAX);
            let bytes = self.bytes_exact(field, len)?;
            let mut inner = Self { frame: bytes, position: 0, budget: self.budget };
            let was_read = read_field(tag, &mut inner)?;
            self.budget = inner.budget;
            if was_read && !inner.is_empty() {
                let kind = DecodeErrorKind::TrailingBytes(inner.remaining());
                return Err(DecodeError { field, kind });
            }
        }

        Ok(())
    }
}

// Maximum string length in bytes. It comes from the `int16` length prefix, but Kafka applies it to compact strings too.
const MAX_STRING_LEN: usize = 0x7fff;

fn truncated_error(field: &'static str, needed: usize, remaining: usize) -> DecodeError {
    DecodeError { field, kind: DecodeErrorKind::Truncated { needed, remaining } }
}

fn require_non_null<T>(field: &'static str, value: Option<T>) -> Result<T, DecodeError> {
    value.ok_or(DecodeError { field, kind: DecodeErrorKind::UnexpectedNull })
}

// Kafka accepts only -1 for null; its older writers never wrote other negative lengths.
fn decode_nullable_len(field: &'static str, raw: i64) -> Result<Option<usize>, DecodeError> {
    if raw == -1 {
        return Ok(None);
    }
    match usize::try_from(raw) {
        Ok(len) => Ok(Some(len)),
        Err(_) => Err(DecodeError { field, kind: DecodeErrorKind::NegativeLength(raw) }),
    }
}

#[cfg(test)]
mod tests;
