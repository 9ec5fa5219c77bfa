//! The scalar types.

use std::ops::RangeInclusive;

use super::wire::WireType;

/// The values are those of a descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scalar {
    Double = 1,
    Float = 2,
    Int64 = 3,
    Uint64 = 4,
    Int32 = 5,
    Fixed64 = 6,
    Fixed32 = 7,
    Bool = 8,
    String = 9,
    Bytes = 12,
    Uint32 = 13,
    Sfixed32 = 15,
    Sfixed64 = 16,
    Sint32 = 17,
    Sint64 = 18,
}

const NAMES: [(Scalar, &str); 15] = [
    (Scalar::String, "string"),
    (Scalar::Int32, "int32"),
    (Scalar::Int64, "int64"),
    (Scalar::Bool, "bool"),
    (Scalar::Double, "double"),
    (Scalar::Float, "float"),
    (Scalar::Bytes, "bytes"),
    (Scalar::Uint32, "uint32"),
    (Scalar::Uint64, "uint64"),
    (Scalar::Sint32, "sint32"),
    (Scalar::Sint64, "sint64"),
    (Scalar::Fixed32, "fixed32"),
    (Scalar::Fixed64, "fixed64"),
    (Scalar::Sfixed32, "sfixed32"),
    (Scalar::Sfixed64, "sfixed64"),
];

impl Scalar {
    pub(super) fn from_name(name: &str) -> Option<Self> {
        NAMES.iter().find(|it| it.1 == name).map(|it| it.0)
    }

    /// The name of the type with this value in a descriptor.
    pub(super) fn name_of(code: i32) -> Option<&'static str> {
        NAMES.iter().find(|it| it.0 as i32 == code).map(|it| it.1)
    }

    pub(super) fn wire_type(self) -> WireType {
        match self {
            Self::Double | Self::Fixed64 | Self::Sfixed64 => WireType::Fixed64,
            Self::Float | Self::Fixed32 | Self::Sfixed32 => WireType::Fixed32,
            Self::String | Self::Bytes => WireType::Bytes,
            _ => WireType::Varint,
        }
    }

    /// One type that stands for all those with the same encoding.
    pub(super) fn family(self) -> Self {
        match self {
            Self::Int32 | Self::Uint32 | Self::Uint64 | Self::Bool => Self::Int64,
            Self::Sint32 => Self::Sint64,
            Self::Sfixed32 => Self::Fixed32,
            Self::Sfixed64 => Self::Fixed64,
            Self::String => Self::Bytes,
            other => other,
        }
    }

    /// The values of an integer type or `bool`.
    pub(super) fn range(self) -> Option<RangeInclusive<i128>> {
        Some(match self {
            Self::Bool => 0..=1,
            Self::Int32 | Self::Sint32 | Self::Sfixed32 => i32::MIN.into()..=i32::MAX.into(),
            Self::Int64 | Self::Sint64 | Self::Sfixed64 => i64::MIN.into()..=i64::MAX.into(),
            Self::Uint32 | Self::Fixed32 => 0..=u32::MAX.into(),
            Self::Uint64 | Self::Fixed64 => 0..=u64::MAX.into(),
            Self::Double | Self::Float | Self::String | Self::Bytes => return None,
        })
    }
}
