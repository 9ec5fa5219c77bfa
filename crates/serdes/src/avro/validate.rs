//! Checks a payload in Avro's binary encoding. It allocates only to report an error.

use super::message::{PathStep, place};
use super::model::{Kind, Primitive, Record, TypeId, Types};
use crate::limits::DEPTH_MAX;
use crate::{Budget, PayloadError, TooComplex};

pub(super) fn validate(
    types: &Types,
    root: TypeId,
    payload: &[u8],
    budget: &mut Budget,
) -> Result<(), PayloadError> {
    // Confluent's serializers write a top-level `bytes` as it is, without a length.
    if matches!(types.get(root).kind, Kind::Primitive(Primitive::Bytes)) {
        return Ok(());
    }

    let mut walker = Walker { types, rest: payload, budget, failed_path: Vec::new() };
    let fault = match walker.value(root, 0) {
        Ok(()) if walker.rest.is_empty() => return Ok(()),
        Ok(()) => Fault::TrailingBytes,
        Err(fault) => fault,
    };

    let rule = fault.rule().ok_or(PayloadError::TooComplex)?;
    let offset = payload.len() - walker.rest.len();
    walker.failed_path.reverse();
    Err(PayloadError::Invalid(format!(
        "{}, near byte {offset}: {rule}",
        place(&walker.failed_path)
    )))
}

#[derive(Clone, Copy)]
enum Fault {
    Truncated,
    TrailingBytes,
    Boolean,
    IntRange,
    LongRange,
    NegativeLength,
    Utf8,
    EnumIndex,
    UnionIndex,
    BlockSize,
    TooComplex,
}

impl Fault {
    fn rule(self) -> Option<&'static str> {
        Some(match self {
            Self::Truncated => "the payload ends before the value does",
            Self::TrailingBytes => "the payload continues after the value",
            Self::Boolean => "a boolean must be the byte 0 or 1",
            Self::IntRange => "an int must fit in 32 bits",
            Self::LongRange => "a long must fit in 64 bits",
            Self::NegativeLength => "a length must not be negative",
            Self::Utf8 => "a string must be valid UTF-8",
            Self::EnumIndex => "the enum has no symbol with this index",
            Self::UnionIndex => "the union has no branch with this index",
            Self::BlockSize => "the size of the block differs from the size of its items",
            Self::TooComplex => return None,
        })
    }
}

impl From<TooComplex> for Fault {
    fn from(_: TooComplex) -> Self {
        Self::TooComplex
    }
}

struct Walker<'a> {
    types: &'a Types,
    rest: &'a [u8],
    budget: &'a mut Budget,
    /// The path to a fault, innermost step first. It is collected while returning the fault.
    failed_path: Vec<PathStep<'a>>,
}

impl<'a> Walker<'a> {
    /// `depth` counts the enclosing records, arrays and maps. A union cannot directly contain a union.
    fn value(&mut self, id: TypeId, depth: usize) -> Result<(), Fault> {
        self.budget.spend(1)?;

        match &self.types.get(id).kind {
            Kind::Primitive(primitive) => self.primitive(*primitive),
            Kind::Fixed(size) => self.take(*size).map(drop),
            Kind::Enum(values) => {
                values.symbols.get(self.index()?).map(drop).ok_or(Fault::EnumIndex)
            }
            Kind::Union(branches) => {
                let branch = branches.get(self.index()?).ok_or(Fault::UnionIndex)?;
                self.value(*branch, depth)
            }
            _ if depth == DEPTH_MAX => Err(Fault::TooComplex),
            Kind::Record(record) => self.record(record, depth + 1),
            Kind::Array(item) => self.blocks(*item, PathStep::ArrayItem, depth + 1),
            Kind::Map(item) => self.blocks(*item, PathStep::MapValue, depth + 1),
            Kind::Undefined => Err(Fault::TooComplex),
        }
    }

    fn primitive(&mut self, primitive: Primitive) -> Result<(), Fault> {
        match primitive {
            Primitive::Null => Ok(()),
            Primitive::Boolean => match self.take(1)? {
                [0 | 1] => Ok(()),
                _ => Err(Fault::Boolean),
            },
            Primitive::Int => self.int().map(drop),
            Primitive::Long => self.long().map(drop),
            Primitive::Float => self.take(4).map(drop),
            Primitive::Double => self.take(8).map(drop),
            Primitive::Bytes => self.bytes().map(drop),
            Primitive::String => self.string(),
        }
    }

    fn record(&mut self, record: &'a Record, depth: usize) -> Result<(), Fault> {
        for field in &record.fields {
            if let Err(fault) = self.value(field.type_id, depth) {
                self.failed_path.push(PathStep::Field(&field.name));
                return Err(fault);
            }
        }
        Ok(())
    }

    /// A negative count is followed by the block's size in bytes. Readers that skip the block rely on it.
    fn blocks(&mut self, item: TypeId, step: PathStep<'a>, depth: usize) -> Result<(), Fault> {
        loop {
            let count = self.long()?;
            if count == 0 {
                return Ok(());
            }

            let size = if count < 0 { Some(self.length()?) } else { None };
            let bytes_before = self.rest.len();
            if let Err(fault) = self.items(item, step, count.unsigned_abs(), depth) {
                self.failed_path.push(step);
                return Err(fault);
            }

            if size.is_some_and(|size| size != bytes_before - self.rest.len()) {
                return Err(Fault::BlockSize);
            }
        }
    }

    fn items(
        &mut self,
        item: TypeId,
        step: PathStep<'_>,
        count: u64,
        depth: usize,
    ) -> Result<(), Fault> {
        for done in 1..=count {
            let bytes_before = self.rest.len();
            if matches!(step, PathStep::MapValue) {
                self.string()?;
            }
            self.value(item, depth)?;

            // If one item has no bytes, none has. They still cost steps, because a consumer allocates each.
            if self.rest.len() == bytes_before {
                let others = usize::try_from(count - done).unwrap_or(usize::MAX);
                return Ok(self.budget.spend(others)?);
            }
        }
        Ok(())
    }

    fn string(&mut self) -> Result<(), Fault> {
        let bytes = self.bytes()?;
        self.budget.spend(bytes.len() / 64)?;

        if bytes.is_ascii() || str::from_utf8(bytes).is_ok() { Ok(()) } else { Err(Fault::Utf8) }
    }

    fn bytes(&mut self) -> Result<&'a [u8], Fault> {
        let length = self.length()?;
        self.take(length)
    }

    fn length(&mut self) -> Result<usize, Fault> {
        usize::try_from(self.long()?).map_err(|_| Fault::NegativeLength)
    }

    /// A negative index becomes one that nothing has.
    fn index(&mut self) -> Result<usize, Fault> {
        Ok(usize::try_from(self.int()?).unwrap_or(usize::MAX))
    }

    fn int(&mut self) -> Result<i64, Fault> {
        self.varint(i32::BITS, Fault::IntRange)
    }

    fn long(&mut self) -> Result<i64, Fault> {
        self.varint(i64::BITS, Fault::LongRange)
    }

    /// Reads a zigzag varint of at most `bits` bits.
    fn varint(&mut self, bits: u32, too_large: Fault) -> Result<i64, Fault> {
        let mut zigzag = 0;
        let mut shift = 0;

        loop {
            let (&byte, rest) = self.rest.split_first().ok_or(Fault::Truncated)?;
            self.rest = rest;

            // In the last possible byte, this also rejects the continuation bit.
            if bits - shift < 7 && byte >> (bits - shift) != 0 {
                return Err(too_large);
            }

            zigzag |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
            }
            shift += 7;
        }
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], Fault> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or(Fault::Truncated)?;
        self.rest = rest;
        Ok(taken)
    }
}
