//! The default values of fields: how they are read, checked and normalized.

use std::collections::HashMap;

use super::document::{Json, Member, java_order};
use super::message::quote;
use super::model::{Field, Kind, Primitive, Record, Type, TypeId, Types};
use crate::limits::DEPTH_MAX;
use crate::{Budget, SchemaError, TooComplex};

/// Enough for a text that consists only of defaults. Unions of records can need exponentially more.
const CHECK_STEPS: u64 = 2_000_000;

/// The default of a float or a double may be a string, which is the only way to write NaN and the infinities.
pub(super) fn parse(default: &Json, kind: &Kind) -> Json {
    let (Json::String(text), Kind::Primitive(Primitive::Float | Primitive::Double)) =
        (default, kind)
    else {
        return default.clone();
    };

    let text = text.trim_matches(|it| it <= ' ');
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let number = if unsigned.starts_with(|it: char| it.is_ascii_digit() || it == '.') {
        text.strip_suffix(['f', 'F', 'd', 'D']).unwrap_or(text).parse().ok()
    } else if unsigned == "NaN" || unsigned == "Infinity" {
        text.parse().ok()
    } else {
        None
    };
    number.map_or_else(|| default.clone(), Json::Double)
}

/// Checks the defaults of all records among `ids`.
pub(super) fn check(types: &Types, ids: &[TypeId]) -> Result<(), SchemaError> {
    let mut checker = Checker { types, budget: Budget::new(CHECK_STEPS) };

    for id in ids {
        let owner = types.get(*id);
        if let Kind::Record(record) = &owner.kind {
            record.fields.iter().try_for_each(|field| checker.check_field(owner, field))?;
        }
    }
    Ok(())
}

struct Checker<'a> {
    types: &'a Types,
    budget: Budget,
}

impl Checker<'_> {
    fn check_field(&mut self, owner: &Type, field: &Field) -> Result<(), SchemaError> {
        let Some(default) = &field.default else { return Ok(()) };
        let place = || format!("field {} of {}", quote(&field.name), owner.describe());

        match self.fits(default, field.type_id, 0) {
            Ok(true) => Ok(()),
            Ok(false) => Err(SchemaError::Invalid(format!(
                "{}: the default {} is not a value of the field's type, {}",
                place(),
                quote(&default.to_string()),
                self.types.get(field.type_id).describe()
            ))),
            Err(TooComplex) => Err(SchemaError::TooLarge(format!(
                "{}: the default contains itself, or is too complex to check; simplify it",
                place()
            ))),
        }
    }

    /// Like Java, this accepts any string for an enum and a fixed, and a value of any branch for a union.
    fn fits(&mut self, value: &Json, id: TypeId, depth: usize) -> Result<bool, TooComplex> {
        self.budget.spend(1)?;
        if depth > DEPTH_MAX {
            return Err(TooComplex);
        }

        match (&self.types.get(id).kind, value) {
            (Kind::Primitive(primitive), _) => Ok(fits_primitive(value, *primitive)),
            (Kind::Enum(_) | Kind::Fixed(_), Json::String(_)) => Ok(true),
            (Kind::Array(item), Json::Array(items)) => self.all_fit(items.iter(), *item, depth),
            (Kind::Map(item), Json::Object(members)) => {
                self.all_fit(members.iter().map(|it| &it.value), *item, depth)
            }
            (Kind::Record(record), Json::Object(members)) => {
                self.fits_record(members, record, depth)
            }
            (Kind::Union(branches), _) => {
                for branch in branches {
                    if self.fits(value, *branch, depth)? {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
            _ => Ok(false),
        }
    }

    fn all_fit<'v>(
        &mut self,
        values: impl Iterator<Item = &'v Json>,
        id: TypeId,
        depth: usize,
    ) -> Result<bool, TooComplex> {
        for value in values {
            if !self.fits(value, id, depth + 1)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn fits_record(
        &mut self,
        members: &[Member],
        record: &Record,
        depth: usize,
    ) -> Result<bool, TooComplex> {
        let mut values = HashMap::new();
        for member in members {
            self.budget.spend(1 + member.key.len() / 64)?;
            values.insert(member.key.as_str(), &member.value);
        }

        for field in &record.fields {
            self.budget.spend(field.name.len() / 64)?;
            let value = values.get(field.name.as_str()).copied().or(field.default.as_ref());
            match value {
                Some(value) if self.fits(value, field.type_id, depth + 1)? => {}
                _ => return Ok(false),
            }
        }
        Ok(true)
    }
}

fn fits_primitive(value: &Json, primitive: Primitive) -> bool {
    match primitive {
        Primitive::Null => matches!(value, Json::Null),
        Primitive::Boolean => matches!(value, Json::Bool(_)),
        Primitive::Int => value.as_i32().is_some(),
        Primitive::Long => value.as_i64().is_some(),
        Primitive::Float | Primitive::Double => matches!(value, Json::Integer(_) | Json::Double(_)),
        Primitive::Bytes | Primitive::String => matches!(value, Json::String(_)),
    }
}

/// Sorts keys, and rounds numbers to their type. A value that is not of a union's first branch is only sorted;
/// Confluent drops it, and so changes what the schema can read.
pub(super) fn normalize(types: &Types, value: &Json, id: TypeId) -> Json {
    match (&types.get(id).kind, value) {
        (Kind::Union(branches), _) => match branches.first() {
            Some(first) => normalize(types, value, *first),
            None => value.sorted(),
        },
        (Kind::Primitive(Primitive::Double), _) => {
            as_double(value).map_or_else(|| value.sorted(), Json::Double)
        }
        (Kind::Primitive(Primitive::Float), _) => {
            as_double(value).and_then(round_to_float).map_or_else(|| value.sorted(), Json::Double)
        }
        (Kind::Array(item), Json::Array(items)) => {
            Json::Array(items.iter().map(|it| normalize(types, it, *item)).collect())
        }
        (Kind::Map(item), Json::Object(members)) => {
            normalize_object(types, members, &|_| Some(*item))
        }
        (Kind::Record(record), Json::Object(members)) => {
            normalize_object(types, members, &|key| record.field(key).map(|it| it.type_id))
        }
        _ => value.sorted(),
    }
}

fn normalize_object(
    types: &Types,
    members: &[Member],
    type_of: &dyn Fn(&str) -> Option<TypeId>,
) -> Json {
    let mut normalized = Vec::new();
    for Member { key, value } in members {
        let value = type_of(key).map_or_else(|| value.sorted(), |id| normalize(types, value, id));
        normalized.push(Member { key: key.clone(), value });
    }

    normalized.sort_by(|left, right| java_order(&left.key, &right.key));
    Json::Object(normalized)
}

fn as_double(value: &Json) -> Option<f64> {
    match value {
        Json::Double(number) => Some(*number),
        _ => value.as_i64().map(|it| it as f64),
    }
}

/// The double with the digits of the nearest float, unless that is infinite.
#[allow(clippy::cast_possible_truncation, reason = "rounding is the purpose")]
fn round_to_float(number: f64) -> Option<f64> {
    let rounded = number as f32;
    if rounded.is_finite() { rounded.to_string().parse().ok() } else { None }
}
