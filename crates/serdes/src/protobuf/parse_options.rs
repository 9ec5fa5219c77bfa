//! Parses options, whose values are in Protobuf's text format.

use std::collections::BTreeMap;
use std::mem;

use super::ast::{Entry, Key, Setting, Value};
use super::lexer::Tokens;
use crate::SchemaError;

/// `option name = value;`
pub(super) fn statement(tokens: &mut Tokens<'_>) -> Result<Setting, SchemaError> {
    tokens.expect("option")?;
    let setting = setting(tokens)?;
    tokens.expect(";")?;
    Ok(setting)
}

/// `[name = value, ...]`, or nothing.
pub(super) fn bracketed(tokens: &mut Tokens<'_>) -> Result<Vec<Setting>, SchemaError> {
    if !tokens.accept("[") {
        return Ok(Vec::new());
    }

    let mut settings = vec![setting(tokens)?];
    while tokens.accept(",") {
        settings.push(setting(tokens)?);
    }
    tokens.expect("]")?;
    Ok(settings)
}

fn setting(tokens: &mut Tokens<'_>) -> Result<Setting, SchemaError> {
    let key = setting_key(tokens)?;

    // Normalization turns each further key into a level of nesting.
    let mut path = Vec::new();
    while tokens.accept(".") {
        tokens.enter(1)?;
        path.push(setting_key(tokens)?);
    }

    tokens.expect("=")?;
    let value = value(tokens)?;
    tokens.leave(path.len());
    Ok(Setting { key, path, value })
}

fn setting_key(tokens: &mut Tokens<'_>) -> Result<Key, SchemaError> {
    if !tokens.accept("(") {
        return Ok(Key { name: tokens.name()?, is_extension: false });
    }

    let name = tokens.dotted_name()?;
    tokens.expect(")")?;
    Ok(Key { name, is_extension: true })
}

fn value(tokens: &mut Tokens<'_>) -> Result<Value, SchemaError> {
    match tokens.peek() {
        "{" => map(tokens, "}"),
        "<" => map(tokens, ">"),
        "[" => list(tokens),
        _ if tokens.is_at_string() => Ok(Value::Text(tokens.bytes()?)),
        "-" => {
            tokens.advance();
            Ok(Value::Word(format!("-{}", tokens.word("a number")?)))
        }
        _ if tokens.peek_second() == "." => Ok(Value::Word(tokens.dotted_name()?)),
        _ => Ok(Value::Word(tokens.word("a value")?.to_owned())),
    }
}

/// The values of a repeated key become one list, at the place of the first.
fn map(tokens: &mut Tokens<'_>, closing: &str) -> Result<Value, SchemaError> {
    tokens.enter(1)?;
    tokens.advance();

    let mut entries: Vec<Entry> = Vec::new();
    let mut positions = BTreeMap::new();
    while !tokens.accept(closing) {
        let entry = entry(tokens)?;
        let position = *positions.entry(entry.key.clone()).or_insert(entries.len());

        if let Some(first) = entries.get_mut(position) {
            let mut items = mem::replace(&mut first.value, Value::List(Vec::new())).into_items();
            items.extend(entry.value.into_items());
            first.value = Value::List(items);
        } else {
            entries.push(entry);
        }
    }

    tokens.leave(1);
    Ok(Value::Map(entries))
}

fn entry(tokens: &mut Tokens<'_>) -> Result<Entry, SchemaError> {
    let is_extension = tokens.accept("[");
    let mut name = tokens.dotted_name()?;
    if is_extension {
        // The type URL of an `Any`.
        if tokens.accept("/") {
            name = format!("{name}/{}", tokens.dotted_name()?);
        }
        tokens.expect("]")?;
    }

    if !matches!(tokens.peek(), "{" | "<" | "[") {
        tokens.expect(":")?;
    }
    let value = value(tokens)?;

    if matches!(tokens.peek(), "," | ";") {
        tokens.advance();
    }
    Ok(Entry { key: Key { name, is_extension }, value })
}

fn list(tokens: &mut Tokens<'_>) -> Result<Value, SchemaError> {
    tokens.advance();

    let mut items = Vec::new();
    while !tokens.accept("]") {
        // Only a list in a list counts as nesting, since repeated keys are printed as a list.
        let levels = usize::from(tokens.peek() == "[");
        tokens.enter(levels)?;
        items.push(value(tokens)?);
        tokens.leave(levels);

        if tokens.peek() != "]" {
            tokens.expect(",")?;
        }
    }
    Ok(Value::List(items))
}
