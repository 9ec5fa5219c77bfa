//! Writes JSON values as compact text.

use std::collections::BTreeMap;

use super::document::{Kind, Member, Value};
use super::text_steps;
use crate::{Budget, TooComplex};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    /// As Confluent's registry stores a schema.
    Stored,
    /// Also with sorted keys.
    Normalized,
    /// Also with one spelling for each number, so that equal values have equal texts.
    Key,
}

pub(super) fn to_string(value: Value<'_>, style: Style) -> String {
    let mut out = String::new();
    write(value, style, &mut out);
    out
}

/// Appends the value in [`Style::Key`], and pays for it.
pub(super) fn write_key(
    value: Value<'_>,
    out: &mut String,
    budget: &mut Budget,
) -> Result<(), TooComplex> {
    budget.spend(value.token_count())?;

    let start = out.len();
    write(value, Style::Key, out);
    budget.spend(text_steps(out.get(start..).unwrap_or_default()))
}

/// The parser limits the depth of this recursion.
fn write(value: Value<'_>, style: Style, out: &mut String) {
    match value.kind() {
        Kind::Array => write_array(value, style, out),
        Kind::Object => write_object(value, style, out),
        Kind::String => write_string(&value.as_str().unwrap_or_default(), out),
        Kind::Null | Kind::Boolean | Kind::Number => match value.as_number() {
            Some(number) if style == Style::Key => number.write_key(out),
            Some(number) => number.write(out),
            None => out.push_str(value.text()),
        },
    }
}

fn write_array(array: Value<'_>, style: Style, out: &mut String) {
    out.push('[');

    for (position, item) in array.items().enumerate() {
        if position > 0 {
            out.push(',');
        }
        write(item, style, out);
    }

    out.push(']');
}

fn write_object(object: Value<'_>, style: Style, out: &mut String) {
    out.push('{');

    for (position, member) in ordered_members(object, style).iter().enumerate() {
        if position > 0 {
            out.push(',');
        }
        write_string(&member.name, out);
        out.push(':');
        write(member.value, style, out);
    }

    out.push('}');
}

fn ordered_members(object: Value<'_>, style: Style) -> Vec<Member<'_>> {
    if style == Style::Stored {
        return distinct_members(object);
    }

    let mut members: Vec<_> = object.members().collect();
    members.sort_unstable_by(|left, right| {
        if style == Style::Key {
            return left.name.cmp(&right.name);
        }

        // Java compares strings by their UTF-16 code units.
        left.name.encode_utf16().cmp(right.name.encode_utf16())
    });
    members
}

/// A repeated name keeps its first position and its last value.
fn distinct_members(object: Value<'_>) -> Vec<Member<'_>> {
    let mut last_values = BTreeMap::new();
    for member in object.members() {
        last_values.insert(member.name, member.value);
    }

    let members = object.members();
    members.filter_map(|it| Some(Member { value: last_values.remove(&it.name)?, ..it })).collect()
}

pub(super) fn write_string(text: &str, out: &mut String) {
    out.push('"');

    for character in text.chars() {
        match character {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\u{8}' => out.push_str("\\b"),
            '\u{c}' => out.push_str("\\f"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            ..' ' => out.push_str(&format!("\\u{:04X}", u32::from(character))),
            _ => out.push(character),
        }
    }

    out.push('"');
}
