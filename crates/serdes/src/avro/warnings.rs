//! Changes that Avro's resolution allows, but that make the reader see other values than the writer meant.

use super::AvroSchema;
use super::logical::Logical;
use super::message::quote_some;
use super::model::{Kind, Primitive};
use super::resolution::{Pair, Resolution};

pub(super) enum Warning<'a> {
    Scale { reader: i32, writer: i32 },
    Precision { reader: i32, writer: i32 },
    TimeUnit { reader: &'a str, writer: &'a str },
    LogicalType { reader: Option<&'a str>, writer: Option<&'a str> },
    Rounding { reader: Primitive, writer: Primitive },
    BytesAsString,
    DefaultedSymbols(&'a [&'a str]),
}

/// The warnings about a pair without a mismatch, apart from those about its nested pairs.
pub(super) fn find<'a>(
    reader: &'a AvroSchema,
    writer: &'a AvroSchema,
    pair: Pair,
    resolution: &'a Resolution<'a>,
) -> Vec<Warning<'a>> {
    let reader_type = reader.types.get(pair.reader);
    let writer_type = writer.types.get(pair.writer);
    let mut warnings = Vec::new();

    match (&reader_type.kind, &writer_type.kind) {
        (Kind::Union(_), _) | (_, Kind::Union(_)) => return warnings,
        (Kind::Primitive(reader), Kind::Primitive(writer)) => {
            warnings.extend(promotion(*reader, *writer));
        }
        _ => {}
    }

    let reader_logical = Logical::of(&reader.types, reader_type);
    let writer_logical = Logical::of(&writer.types, writer_type);
    warnings.extend(logical_change(reader_logical, writer_logical));

    if !resolution.defaulted_symbols.is_empty() {
        warnings.push(Warning::DefaultedSymbols(&resolution.defaulted_symbols));
    }
    warnings
}

fn promotion(reader: Primitive, writer: Primitive) -> Option<Warning<'static>> {
    match (reader, writer) {
        (Primitive::Float, Primitive::Int | Primitive::Long)
        | (Primitive::Double, Primitive::Long) => Some(Warning::Rounding { reader, writer }),
        (Primitive::String, Primitive::Bytes) => Some(Warning::BytesAsString),
        _ => None,
    }
}

fn logical_change<'a>(
    reader: Option<Logical<'a>>,
    writer: Option<Logical<'a>>,
) -> Option<Warning<'a>> {
    match (reader, writer) {
        _ if reader == writer => None,
        (
            Some(Logical::Decimal { precision, scale }),
            Some(Logical::Decimal { precision: writer_precision, scale: writer_scale }),
        ) => {
            if scale != writer_scale {
                Some(Warning::Scale { reader: scale, writer: writer_scale })
            } else if precision < writer_precision {
                Some(Warning::Precision { reader: precision, writer: writer_precision })
            } else {
                None
            }
        }
        (Some(Logical::Plain(reader)), Some(Logical::Plain(writer)))
            if without_unit(reader) == without_unit(writer) =>
        {
            Some(Warning::TimeUnit { reader, writer })
        }
        _ => Some(Warning::LogicalType {
            reader: reader.map(Logical::name),
            writer: writer.map(Logical::name),
        }),
    }
}

fn without_unit(name: &str) -> &str {
    ["-millis", "-micros", "-nanos"].iter().find_map(|unit| name.strip_suffix(unit)).unwrap_or(name)
}

impl Warning<'_> {
    pub(super) fn describe(&self) -> String {
        match self {
            Self::Scale { reader, writer } => format!(
                "the reader's decimal has scale {reader}, but the writer's has scale {writer}, so values are read \
                 multiplied by 10^{}; keep the scale, or add a new field",
                writer - reader
            ),
            Self::Precision { reader, writer } => format!(
                "the reader's decimal has precision {reader}, but the writer's has precision {writer}, so long values \
                 are rounded or rejected; keep the precision"
            ),
            Self::TimeUnit { reader, writer } => format!(
                "the reader has {reader}, but the writer has {writer}, and values are not converted to the reader's \
                 unit; keep the unit, or add a new field"
            ),
            Self::LogicalType { reader, writer } => format!(
                "the reader's logical type is {}, but the writer's is {}, so the same bytes get another meaning; \
                 keep the logical type, or add a new field",
                reader.unwrap_or("none"),
                writer.unwrap_or("none")
            ),

            Self::Rounding { reader, writer } => format!(
                "the reader's {} rounds values of the writer's {} beyond 2^{}; keep the type if values can be so large",
                reader.name(),
                writer.name(),
                if *reader == Primitive::Float {
                    f32::MANTISSA_DIGITS
                } else {
                    f64::MANTISSA_DIGITS
                }
            ),
            Self::BytesAsString => {
                "the reader's string alters or rejects the writer's bytes unless they are UTF-8; \
                 keep the type if they can be binary"
                    .to_owned()
            }
            Self::DefaultedSymbols(symbols) => format!(
                "the reader's enum replaces the writer's symbols {} with its default; add them to tell them apart",
                quote_some(symbols)
            ),
        }
    }
}
