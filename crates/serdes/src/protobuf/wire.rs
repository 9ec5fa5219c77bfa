//! Reads and writes Protobuf's wire format.

use crate::limits::DEPTH_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WireType {
    Varint,
    Fixed64,
    Bytes,
    GroupStart,
    GroupEnd,
    Fixed32,
}

impl WireType {
    pub(super) fn description(self) -> &'static str {
        match self {
            Self::Varint => "a varint",
            Self::Fixed64 => "a 64-bit value",
            Self::Bytes => "a length-delimited value",
            Self::GroupStart => "a group",
            Self::GroupEnd => "the end of a group",
            Self::Fixed32 => "a 32-bit value",
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Tag {
    pub(super) number: i32,
    pub(super) wire_type: WireType,
}

/// Why bytes are not in the wire format.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum Malformed {
    #[error("the data ends inside a value")]
    Truncated,
    #[error("a varint is longer than 10 bytes")]
    LongVarint,
    #[error("a tag has an invalid field number or wire type")]
    Tag,
    #[error("the start and the end of a group do not match")]
    Group,
    #[error("the nesting is deeper than {DEPTH_MAX} levels")]
    TooDeep,
}

pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    /// The next tag, or `None` at the end of the data, or of the group with the number `group`.
    #[inline]
    pub(super) fn tag(&mut self, group: Option<i32>) -> Result<Option<Tag>, Malformed> {
        if self.0.is_empty() {
            return if group.is_none() { Ok(None) } else { Err(Malformed::Group) };
        }

        let tag = u32::try_from(self.varint()?).map_err(|_| Malformed::Tag)?;
        let number = (tag >> 3).cast_signed();
        let wire_type = match tag & 7 {
            _ if number == 0 => return Err(Malformed::Tag),
            0 => WireType::Varint,
            1 => WireType::Fixed64,
            2 => WireType::Bytes,
            3 => WireType::GroupStart,
            4 => WireType::GroupEnd,
            5 => WireType::Fixed32,
            _ => return Err(Malformed::Tag),
        };

        if wire_type == WireType::GroupEnd && group == Some(number) {
            return Ok(None);
        }
        Ok(Some(Tag { number, wire_type }))
    }

    #[inline]
    pub(super) fn varint(&mut self) -> Result<u64, Malformed> {
        let mut value = 0;
        let mut shift = 0;
        while let [byte, rest @ ..] = self.0 {
            self.0 = rest;
            value |= u64::from(byte & 0x7f) << shift;
            if *byte < 0x80 {
                return Ok(value);
            }

            shift += 7;
            if shift > 63 {
                return Err(Malformed::LongVarint);
            }
        }
        Err(Malformed::Truncated)
    }

    #[inline]
    pub(super) fn bytes(&mut self) -> Result<&'a [u8], Malformed> {
        let length = usize::try_from(self.varint()?).map_err(|_| Malformed::Truncated)?;
        self.take(length)
    }

    /// Skips the value after `tag`, in a message at the level `depth`.
    pub(super) fn skip(&mut self, tag: Tag, depth: usize) -> Result<(), Malformed> {
        match tag.wire_type {
            WireType::Varint => self.varint().map(drop),
            WireType::Fixed64 => self.take(8).map(drop),
            WireType::Fixed32 => self.take(4).map(drop),
            WireType::Bytes => self.bytes().map(drop),
            WireType::GroupEnd => Err(Malformed::Group),
            WireType::GroupStart if depth >= DEPTH_MAX => Err(Malformed::TooDeep),
            WireType::GroupStart => {
                while let Some(inner) = self.tag(Some(tag.number))? {
                    self.skip(inner, depth + 1)?;
                }
                Ok(())
            }
        }
    }

    #[inline]
    fn take(&mut self, length: usize) -> Result<&'a [u8], Malformed> {
        self.0.split_off(..length).ok_or(Malformed::Truncated)
    }
}

/// The varints and length-delimited values of one message. Descriptors have no others.
#[derive(Default)]
pub(super) struct Record<'a> {
    integers: Vec<(i32, u64)>,
    strings: Vec<(i32, &'a [u8])>,
}

impl<'a> Record<'a> {
    pub(super) fn read(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut record = Self::default();
        record.merge(bytes)?;
        Ok(record)
    }

    fn merge(&mut self, bytes: &'a [u8]) -> Result<(), Malformed> {
        let mut reader = Reader(bytes);
        while let Some(tag) = reader.tag(None)? {
            match tag.wire_type {
                WireType::Varint => self.integers.push((tag.number, reader.varint()?)),
                WireType::Bytes => self.strings.push((tag.number, reader.bytes()?)),
                _ => reader.skip(tag, 0)?,
            }
        }
        Ok(())
    }

    /// The values of a repeated `int32`, packed or not.
    pub(super) fn integers(&self, number: i32) -> Result<Vec<i32>, Malformed> {
        let unpacked = self.integers.iter().filter(|it| it.0 == number);
        let mut values: Vec<i32> = unpacked.map(|it| int32(it.1)).collect();

        for packed in self.strings(number) {
            let mut reader = Reader(packed);
            while !reader.0.is_empty() {
                values.push(int32(reader.varint()?));
            }
        }
        Ok(values)
    }

    pub(super) fn integer(&self, number: i32) -> Option<i32> {
        self.integers.iter().rfind(|it| it.0 == number).map(|it| int32(it.1))
    }

    pub(super) fn is_true(&self, number: i32) -> bool {
        self.integer(number).is_some_and(|it| it != 0)
    }

    pub(super) fn strings(&self, number: i32) -> impl Iterator<Item = &'a [u8]> {
        self.strings.iter().filter(move |it| it.0 == number).map(|it| it.1)
    }

    pub(super) fn string(&self, number: i32) -> Option<&'a [u8]> {
        self.strings(number).last()
    }

    /// A singular message, whose occurrences are merged. It is empty if there is none.
    pub(super) fn record(&self, number: i32) -> Result<Self, Malformed> {
        let mut record = Self::default();
        for bytes in self.strings(number) {
            record.merge(bytes)?;
        }
        Ok(record)
    }
}

#[expect(clippy::cast_possible_truncation, reason = "an int32 is the low half of its varint")]
fn int32(varint: u64) -> i32 {
    varint as i32
}

#[derive(Default)]
pub(super) struct Writer(pub(super) Vec<u8>);

impl Writer {
    pub(super) fn integer(&mut self, number: i32, value: i32) {
        self.varint(u64::from(number.cast_unsigned()) << 3);
        self.varint(i64::from(value).cast_unsigned());
    }

    pub(super) fn bytes(&mut self, number: i32, value: &[u8]) {
        self.varint(u64::from(number.cast_unsigned()) << 3 | 2);
        self.varint(value.len() as u64);
        self.0.extend_from_slice(value);
    }

    pub(super) fn string(&mut self, number: i32, value: &str) {
        self.bytes(number, value.as_bytes());
    }

    pub(super) fn message(&mut self, number: i32, value: &Self) {
        self.bytes(number, &value.0);
    }

    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.0.push((value & 0x7f) as u8 | 0x80);
            value >>= 7;
        }
        self.0.push((value & 0x7f) as u8);
    }
}
