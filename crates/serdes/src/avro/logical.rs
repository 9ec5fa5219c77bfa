//! Logical types. One that is unknown or does not suit its type has no effect, as the specification requires.

use std::f64::consts::LOG10_2;

use super::document::{find, find_str};
use super::model::{Kind, Primitive, Type, Types};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Logical<'a> {
    Decimal {
        precision: i32,
        scale: i32,
    },
    /// A logical type without parameters.
    Plain(&'a str),
}

impl<'a> Logical<'a> {
    pub(super) fn of(types: &Types, annotated: &'a Type) -> Option<Self> {
        let name = find_str(&annotated.properties, "logicalType")?;

        let is_suitable = match (name, &annotated.kind) {
            ("decimal", _) => return decimal(annotated),
            ("big-decimal", Kind::Primitive(Primitive::Bytes))
            | ("uuid", Kind::Primitive(Primitive::String) | Kind::Fixed(16))
            | ("duration", Kind::Fixed(12))
            | ("date" | "time-millis", Kind::Primitive(Primitive::Int))
            | ("time-micros", Kind::Primitive(Primitive::Long)) => true,
            (_, Kind::Primitive(Primitive::Long)) => matches!(
                name.strip_prefix("local-").unwrap_or(name),
                "timestamp-millis" | "timestamp-micros" | "timestamp-nanos"
            ),
            // Confluent registers these two.
            ("map", Kind::Array(entry)) => is_map_entry(types.get(*entry)),
            ("variant", _) => is_variant(types, annotated),
            _ => false,
        };
        is_suitable.then_some(Self::Plain(name))
    }

    pub(super) fn name(self) -> &'a str {
        match self {
            Self::Decimal { .. } => "decimal",
            Self::Plain(name) => name,
        }
    }
}

fn decimal(annotated: &Type) -> Option<Logical<'static>> {
    let precision = find(&annotated.properties, "precision")?.as_i32()?;
    let scale = match find(&annotated.properties, "scale") {
        Some(scale) => scale.as_i32()?,
        None => 0,
    };

    let digits_max = match annotated.kind {
        Kind::Primitive(Primitive::Bytes) => f64::INFINITY,
        Kind::Fixed(size) => LOG10_2 * (8.0 * size as f64 - 1.0),
        _ => return None,
    };
    let is_valid =
        precision > 0 && f64::from(precision) <= digits_max && (0..=precision).contains(&scale);
    is_valid.then_some(Logical::Decimal { precision, scale })
}

fn is_map_entry(entry: &Type) -> bool {
    let Kind::Record(record) = &entry.kind else { return false };
    record.fields.iter().map(|it| it.name.as_str()).eq(["key", "value"])
}

fn is_variant(types: &Types, annotated: &Type) -> bool {
    let Kind::Record(record) = &annotated.kind else { return false };
    let is_bytes = |name| {
        let kind = record.field(name).map(|it| &types.get(it.type_id).kind);
        matches!(kind, Some(Kind::Primitive(Primitive::Bytes)))
    };

    record.fields.len() == 2 && is_bytes("metadata") && is_bytes("value")
}
