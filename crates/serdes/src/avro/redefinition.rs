//! The rule that a name may be defined again only in the same way.
//!
//! Stored texts depend on it: they repeat the definitions of the types that are nested in their imports.

use super::defaults;
use super::document::sorted_members;
use super::model::{Field, Kind, Type, TypeId, Types};
use crate::SchemaError;

pub(super) fn check(types: &Types, first: TypeId, again: TypeId) -> Result<(), SchemaError> {
    if first == again || is_same_definition(types, types.get(first), types.get(again)) {
        return Ok(());
    }
    Err(SchemaError::Invalid(format!(
        "{} has two different definitions; refer to the first by its name, or rename one",
        types.get(again).describe()
    )))
}

/// As in Java, docs, aliases and an enum's default may differ.
fn is_same_definition(types: &Types, left: &Type, right: &Type) -> bool {
    let is_same_kind = match (&left.kind, &right.kind) {
        (Kind::Primitive(left), Kind::Primitive(right)) => left == right,
        (Kind::Fixed(left), Kind::Fixed(right)) => left == right,
        (Kind::Enum(left), Kind::Enum(right)) => left.symbols == right.symbols,
        (Kind::Array(left), Kind::Array(right)) | (Kind::Map(left), Kind::Map(right)) => {
            is_same_use(types, *left, *right)
        }
        (Kind::Union(left), Kind::Union(right)) => {
            left.len() == right.len()
                && left.iter().zip(right).all(|(left, right)| is_same_use(types, *left, *right))
        }
        (Kind::Record(left), Kind::Record(right)) => {
            let mut pairs = left.fields.iter().zip(&right.fields);
            left.fields.len() == right.fields.len()
                && pairs.all(|(left, right)| is_same_field(types, left, right))
        }
        _ => false,
    };
    is_same_kind && sorted_members(&left.properties) == sorted_members(&right.properties)
}

fn is_same_field(types: &Types, left: &Field, right: &Field) -> bool {
    // A normalized text must agree with its imports, which may not be normalized. As text, NaN equals itself.
    let default = |field: &Field| {
        field.default.as_ref().map(|it| defaults::normalize(types, it, field.type_id).to_string())
    };

    left.name == right.name
        && left.order == right.order
        && default(left) == default(right)
        && sorted_members(&left.properties) == sorted_members(&right.properties)
        && is_same_use(types, left.type_id, right.type_id)
}

/// Named types have their own check, so the recursion is no deeper than the text.
fn is_same_use(types: &Types, left: TypeId, right: TypeId) -> bool {
    let left = types.get(left);
    let right = types.get(right);

    match (left.name(), right.name()) {
        (None, None) => is_same_definition(types, left, right),
        (left, right) => left == right,
    }
}
