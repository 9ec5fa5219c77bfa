//! Generates random messages from a schema table, and encodes them with a slow but simple interpreter.
//!
//! The generated code is checked against this interpreter, which renders a value as Kafka's JSON, as bytes, and as the
//! `Debug` output of the Rust struct. It shares only the table parser with the code generator.

#![allow(
    clippy::cast_possible_truncation,
    reason = "only the low bits are needed, and counts in tests are small"
)]

use std::fmt::Write as _;

use crate::seed::Random;
use ottla_schema::{Field, Message, Struct, Type};

/// A value of any schema type.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// Null.
    Null,
    /// `bool`
    Bool(bool),
    /// Any integer.
    Number(i64),
    /// `float64`
    Float(f64),
    /// `string`
    Text(String),
    /// `bytes` and `records`
    Bytes(Vec<u8>),
    /// `uuid`
    Uuid([u8; 16]),
    /// An array.
    Array(Vec<Self>),
    /// The values of a struct's fields, in schema order.
    Struct(Vec<Self>),
}

/// One version of a message in a schema table.
#[derive(Clone, Copy, Debug)]
pub struct MessageVersion<'a> {
    /// The message.
    pub message: &'a Message,
    /// The message version.
    pub version: i16,
}

impl MessageVersion<'_> {
    /// A random value that is valid in this version; fields that the version lacks have their defaults.
    pub fn random_value(self, random: &mut Random) -> Value {
        let mut budget = 60;
        self.random_struct(self.root_struct(), random, &mut budget)
    }

    /// The value in which every field has its default.
    pub fn default_value(self) -> Value {
        self.default_struct(self.root_struct())
    }

    /// The JSON that Kafka's `...JsonConverter` classes read and write.
    pub fn to_json(self, value: &Value) -> serde_json::Value {
        self.json_of(&Type::Struct(self.message.name.clone()), value, false)
    }

    /// Like [`Self::to_json`], but includes the tagged fields that have their defaults, so that the reader's own
    /// defaults do not apply.
    pub fn to_explicit_json(self, value: &Value) -> serde_json::Value {
        self.json_of(&Type::Struct(self.message.name.clone()), value, true)
    }

    /// The encoded message.
    pub fn encode(self, value: &Value) -> Vec<u8> {
        let mut out = Vec::new();
        self.put_struct(self.root_struct(), value, &mut out);
        out
    }

    /// The `{:?}` output of the Rust struct.
    pub fn to_debug_string(self, value: &Value) -> String {
        let mut out = String::new();
        self.write_debug_value(&Type::Struct(self.message.name.clone()), value, &mut out);
        out
    }

    /// Values that each differ from the default in one field, at any depth. Together they give every field each of
    /// its null, empty and extreme values.
    pub fn edge_values(self) -> Vec<Value> {
        self.edge_values_of(&Type::Struct(self.message.name.clone()))
    }

    fn edge_values_of(self, ty: &Type) -> Vec<Value> {
        let signed = |max: i64| [-max - 1, -1, 0, max].map(Value::Number).into();
        match ty {
            Type::Plain("bool") => [false, true].map(Value::Bool).into(),
            Type::Plain("string") => [String::new(), "\0é😀".repeat(20)].map(Value::Text).into(),
            Type::Plain("bytes" | "records") => [vec![], vec![0xff; 128]].map(Value::Bytes).into(),
            Type::Plain("float64") => [0.0, -0.125].map(Value::Float).into(),
            Type::Plain("uuid") => [[0; 16], [0xff; 16]].map(Value::Uuid).into(),
            Type::Plain("uint16") => [0, 0xffff].map(Value::Number).into(),
            Type::Plain("uint32") => [0, 0xffff_ffff].map(Value::Number).into(),
            Type::Plain("int8") => signed(i8::MAX.into()),
            Type::Plain("int16") => signed(i16::MAX.into()),
            Type::Plain("int32") => signed(i32::MAX.into()),
            Type::Plain(_) => signed(i64::MAX),
            Type::Array(element) => {
                let single = self.edge_values_of(element).into_iter().map(|value| vec![value]);
                single.chain([Vec::new()]).map(Value::Array).collect()
            }
            Type::Struct(name) => {
                let fields = &self.struct_named(name).fields;
                let defaults = Vec::from_iter(fields.iter().map(|field| self.default_of(field)));
                let mut all = vec![Value::Struct(defaults.clone())];
                for (at, field) in fields.iter().enumerate().filter(|it| self.has_field(it.1)) {
                    let null = field.nullable.contains(self.version).then_some(Value::Null);
                    for value in self.edge_values_of(&field.ty).into_iter().chain(null) {
                        if value != defaults[at] {
                            let mut values = defaults.clone();
                            values[at] = value;
                            all.push(Value::Struct(values));
                        }
                    }
                }
                all
            }
        }
    }

    /// Returns a message's JSON with its record data blanked, as Kafka prints it.
    pub fn without_records(self, json: &serde_json::Value) -> serde_json::Value {
        self.blank_records(&Type::Struct(self.message.name.clone()), json)
    }

    fn blank_records(self, ty: &Type, json: &serde_json::Value) -> serde_json::Value {
        use serde_json::Value as Json;
        match (ty, json) {
            (Type::Plain("records"), Json::String(_)) => Json::String(String::new()),
            (Type::Array(element), Json::Array(values)) => {
                values.iter().map(|value| self.blank_records(element, value)).collect()
            }
            (Type::Struct(name), Json::Object(values)) => {
                let fields = &self.struct_named(name).fields;
                let find_field =
                    |key: &str| fields.iter().find(|field| to_camel_case(&field.name) == *key);
                let blank = |(key, value): (&String, &Json)| match find_field(key) {
                    Some(field) => (key.clone(), self.blank_records(&field.ty, value)),
                    None => (key.clone(), value.clone()),
                };
                Json::Object(values.iter().map(blank).collect())
            }
            _ => json.clone(),
        }
    }

    fn root_struct(&self) -> &Struct {
        self.struct_named(&self.message.name)
    }

    /// The struct with this name.
    pub fn struct_named(&self, name: &str) -> &Struct {
        self.message.find(name).expect("the parser checked that the struct exists")
    }

    /// Whether this version uses the flexible encoding (KIP-482).
    pub fn is_flexible(self) -> bool {
        self.message.flexible.contains(self.version)
    }

    fn fields<'f>(
        definition: &'f Struct,
        value: &'f Value,
    ) -> impl Iterator<Item = (&'f Field, &'f Value)> {
        let Value::Struct(values) = value else { panic!("{value:?} is not a {}", definition.name) };
        assert_eq!(definition.fields.len(), values.len(), "{}", definition.name);
        definition.fields.iter().zip(values)
    }

    /// Whether this version has the field.
    pub fn has_field(self, field: &Field) -> bool {
        field.versions.contains(self.version)
    }

    /// The field's tag, if it is a tagged field in this version.
    pub fn tag(self, field: &Field) -> Option<u32> {
        let (tag, versions) = field.tag?;
        (self.has_field(field) && versions.contains(self.version)).then_some(tag)
    }
}

/// Default and random values.
impl MessageVersion<'_> {
    fn default_struct(self, definition: &Struct) -> Value {
        Value::Struct(definition.fields.iter().map(|field| self.default_of(field)).collect())
    }

    /// A field's default value, which also applies in versions that lack the field.
    pub fn default_of(self, field: &Field) -> Value {
        let text = field.default.as_deref().map(|text| text.trim_matches('"'));
        if text == Some("null")
            || (field.ty == Type::Plain("records") && !field.nullable.is_empty())
        {
            return Value::Null;
        }
        match &field.ty {
            Type::Plain("bool") => Value::Bool(text == Some("true")),
            Type::Plain("string") => Value::Text(text.unwrap_or_default().to_owned()),
            Type::Plain("bytes" | "records") => Value::Bytes(Vec::new()),
            Type::Plain("float64") => Value::Float(0.0),
            Type::Plain("uuid") => Value::Uuid([0; 16]),
            Type::Plain(_) => Value::Number(parse_number(text.unwrap_or("0"))),
            Type::Array(_) => Value::Array(Vec::new()),
            Type::Struct(name) => self.default_struct(self.struct_named(name)),
        }
    }

    fn random_struct(self, definition: &Struct, random: &mut Random, budget: &mut u32) -> Value {
        let value = |field: &Field| {
            if !self.has_field(field) || (self.tag(field).is_some() && random.once_in(3)) {
                return self.default_of(field);
            }
            if field.nullable.contains(self.version) && random.once_in(4) {
                return Value::Null;
            }
            self.random_value_of_type(&field.ty, random, budget)
        };
        Value::Struct(definition.fields.iter().map(value).collect())
    }

    fn random_value_of_type(self, ty: &Type, random: &mut Random, budget: &mut u32) -> Value {
        match ty {
            Type::Plain("bool") => Value::Bool(random.once_in(2)),
            Type::Plain("string") => Value::Text(random_text(random)),
            Type::Plain("bytes" | "records") => {
                let len = if random.once_in(8) { 600 } else { random.index(12) };
                Value::Bytes(random.bytes(len))
            }
            Type::Plain("float64") => Value::Float(random_number(random, 32) as f64 / 8.0),
            Type::Plain("uuid") => Value::Uuid(random.bytes(16).try_into().expect("16 bytes")),
            Type::Plain("uint16") => Value::Number(random_number(random, 16) & 0xffff),
            Type::Plain("uint32") => Value::Number(random_number(random, 32) & 0xffff_ffff),
            Type::Plain("int8") => Value::Number(random_number(random, 8)),
            Type::Plain("int16") => Value::Number(random_number(random, 16)),
            Type::Plain("int32") => Value::Number(random_number(random, 32)),
            Type::Plain(_) => Value::Number(random_number(random, 64)),
            Type::Array(element) => {
                // Occasionally use 130 elements, so that the compact encoding needs two bytes for the array length.
                let long = matches!(**element, Type::Plain(_)) && random.once_in(40);
                let desired = if long { 130 } else { random.below(4) as u32 };
                let count = if long { desired } else { desired.min(*budget) };
                *budget = budget.saturating_sub(count);
                Value::Array(
                    (0..count)
                        .map(|_| self.random_value_of_type(element, random, budget))
                        .collect(),
                )
            }
            Type::Struct(name) => self.random_struct(self.struct_named(name), random, budget),
        }
    }
}

fn parse_number(text: &str) -> i64 {
    let parsed = match text.strip_prefix("0x") {
        Some(hex) => i64::from_str_radix(hex, 16),
        None => text.parse(),
    };
    parsed.unwrap_or_else(|_| panic!("{text} is not a number"))
}

/// A random signed integer of `bits` bits, often at the edge of its range.
fn random_number(random: &mut Random, bits: u32) -> i64 {
    let unused = 64 - bits;
    let raw = match random.below(4) {
        0 => *random.choose(&[0, 1, -1, i64::MAX, i64::MIN, 127, 128]),
        1 => random.below(1000).cast_signed(),
        _ => random.next_u64().cast_signed(),
    };
    (raw << unused) >> unused
}

fn random_text(random: &mut Random) -> String {
    const PIECES: &[&str] = &["a", "topic-1", "ü", "€", "😀", "\"", "\\", " ", "_.", "\u{0}"];
    // Occasionally use 128 pieces, so that the compact encoding needs two bytes for the string length.
    let pieces = if random.once_in(20) { 128 } else { random.index(5) };
    (0..pieces).map(|_| *random.choose(PIECES)).collect()
}

/// JSON output.
impl MessageVersion<'_> {
    fn json_of(self, ty: &Type, value: &Value, explicit: bool) -> serde_json::Value {
        match (ty, value) {
            (_, Value::Null) => serde_json::Value::Null,
            (_, Value::Bool(value)) => (*value).into(),
            (_, Value::Number(value)) => (*value).into(),
            (_, Value::Float(value)) => (*value).into(),
            (_, Value::Text(value)) => value.clone().into(),
            (_, Value::Bytes(value)) => to_base64(value).into(),
            (_, Value::Uuid(value)) => base64(value, URL_SAFE, false).into(),
            (Type::Array(element), Value::Array(values)) => {
                values.iter().map(|value| self.json_of(element, value, explicit)).collect()
            }
            (Type::Struct(name), value) => {
                let definition = self.struct_named(name);
                let present = Self::fields(definition, value).filter(|(field, value)| {
                    self.has_field(field)
                        && (explicit
                            || self.tag(field).is_none()
                            || **value != self.default_of(field))
                });
                let pairs = present.map(|(field, value)| {
                    (to_camel_case(&field.name), self.json_of(&field.ty, value, explicit))
                });
                serde_json::Value::Object(pairs.collect())
            }
            (ty, value) => panic!("{value:?} is not a {ty:?}"),
        }
    }
}

/// Converts a schema field name to Kafka's JSON name by lowercasing the first letter.
pub(crate) fn to_camel_case(name: &str) -> String {
    let mut chars = name.chars();
    let first = chars.next().map(|first| first.to_ascii_lowercase());
    first.into_iter().chain(chars).collect()
}

const STANDARD: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
const URL_SAFE: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Encodes bytes as standard Base64, the format of delegation token passwords.
pub fn to_base64(bytes: &[u8]) -> String {
    base64(bytes, STANDARD, true)
}

fn base64(bytes: &[u8], alphabet: &[u8; 64], pad: bool) -> String {
    let mut out = String::new();
    for chunk in bytes.chunks(3) {
        let mut group = [0_u8; 3];
        group[..chunk.len()].copy_from_slice(chunk);
        let bits = u32::from_be_bytes([0, group[0], group[1], group[2]]);
        for at in 0..4 {
            if at <= chunk.len() {
                out.push(alphabet[(bits >> (18 - 6 * at) & 63) as usize].into());
            } else if pad {
                out.push('=');
            }
        }
    }
    out
}

/// Binary encoding.
impl MessageVersion<'_> {
    fn put_struct(self, definition: &Struct, value: &Value, out: &mut Vec<u8>) {
        let mut tagged = Vec::new();
        for (field, value) in
            Self::fields(definition, value).filter(|(field, _)| self.has_field(field))
        {
            match self.tag(field) {
                None => self.put_field(field, value, out),
                Some(tag) if *value != self.default_of(field) => {
                    let mut body = Vec::new();
                    self.put_field(field, value, &mut body);
                    tagged.push((tag, body));
                }
                Some(_) => {}
            }
        }
        if !self.is_flexible() {
            return;
        }
        tagged.sort();
        put_uvarint(tagged.len(), out);
        for (tag, body) in tagged {
            put_uvarint(tag as usize, out);
            put_uvarint(body.len(), out);
            out.extend(body);
        }
    }

    fn put_field(self, field: &Field, value: &Value, out: &mut Vec<u8>) {
        let compact = self.is_flexible() && !field.classic;
        if let Type::Struct(_) = field.ty
            && field.nullable.contains(self.version)
        {
            let null = if self.tag(field).is_some() { 0 } else { 0xff };
            out.push(if *value == Value::Null { null } else { 1 });
            if *value == Value::Null {
                return;
            }
        }
        self.put_value(&field.ty, value, compact, out);
    }

    fn put_value(self, ty: &Type, value: &Value, compact: bool, out: &mut Vec<u8>) {
        let len_bytes = if *ty == Type::Plain("string") { 2 } else { 4 };
        match (ty, value) {
            (_, Value::Null) => put_len(None, compact, len_bytes, out),
            (_, Value::Bool(value)) => out.push((*value).into()),
            (_, Value::Float(value)) => out.extend(value.to_be_bytes()),
            (_, Value::Uuid(value)) => out.extend(value),
            (Type::Plain(plain), Value::Number(value)) => {
                let bytes = value.to_be_bytes();
                let width = match *plain {
                    "int8" => 1,
                    "int16" | "uint16" => 2,
                    "int32" | "uint32" => 4,
                    _ => 8,
                };
                out.extend(&bytes[8 - width..]);
            }
            (_, Value::Text(value)) => {
                put_len(Some(value.len()), compact, len_bytes, out);
                out.extend(value.as_bytes());
            }
            (_, Value::Bytes(value)) => {
                put_len(Some(value.len()), compact, len_bytes, out);
                out.extend(value);
            }
            (Type::Array(element), Value::Array(values)) => {
                put_len(Some(values.len()), compact, len_bytes, out);
                values.iter().for_each(|value| self.put_value(element, value, compact, out));
            }
            (Type::Struct(name), value) => self.put_struct(self.struct_named(name), value, out),
            (ty, value) => panic!("{value:?} is not a {ty:?}"),
        }
    }
}

fn put_len(len: Option<usize>, compact: bool, bytes: usize, out: &mut Vec<u8>) {
    match (compact, len) {
        (true, len) => put_uvarint(len.map_or(0, |len| len + 1), out),
        (false, None) => out.extend(&[0xff; 4][..bytes]),
        (false, Some(len)) => out.extend(&len.to_be_bytes()[8 - bytes..]),
    }
}

fn put_uvarint(mut value: usize, out: &mut Vec<u8>) {
    while value > 0x7f {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// `Debug` output.
impl MessageVersion<'_> {
    fn write_debug_value(self, ty: &Type, value: &Value, out: &mut String) {
        match (ty, value) {
            (_, Value::Null) => out.push_str("None"),
            (_, Value::Bool(value)) => out.push_str(&value.to_string()),
            (_, Value::Number(value)) => out.push_str(&value.to_string()),
            (_, Value::Float(value)) => out.push_str(&format!("{value:?}")),
            (_, Value::Text(value)) => out.push_str(&format!("{value:?}")),
            (_, Value::Uuid(value)) => out.push_str(&base64(value, URL_SAFE, false)),
            (Type::Plain("records"), Value::Bytes(value)) => {
                let _ = write!(out, "Bytes({:?})", bytes::Bytes::copy_from_slice(value));
            }
            (_, Value::Bytes(value)) => {
                let _ = write!(out, "{:?}", bytes::Bytes::copy_from_slice(value));
            }
            (Type::Array(element), Value::Array(values)) => {
                out.push('[');
                for (at, value) in values.iter().enumerate() {
                    out.push_str(if at == 0 { "" } else { ", " });
                    self.write_debug_value(element, value, out);
                }
                out.push(']');
            }
            (Type::Struct(name), value) => self.write_debug_struct(name, value, out),
            (ty, value) => panic!("{value:?} is not a {ty:?}"),
        }
    }

    fn write_debug_struct(self, name: &str, value: &Value, out: &mut String) {
        out.push_str(name);
        let mut first = true;
        for (field, value) in Self::fields(self.struct_named(name), value) {
            out.push_str(if first { " { " } else { ", " });
            first = false;
            let _ = write!(out, "{}: ", to_snake_case(&field.name));
            let optional = !field.nullable.is_empty() && *value != Value::Null;
            out.push_str(if optional { "Some(" } else { "" });
            self.write_debug_value(&field.ty, value, out);
            out.push_str(if optional { ")" } else { "" });
        }
        out.push_str(if first { "" } else { " }" });
    }
}

/// Converts `ReplicaId` to `replica_id`: an uppercase letter starts a word if it follows a lowercase letter or a digit,
/// or precedes a lowercase letter.
fn to_snake_case(name: &str) -> String {
    let chars: Vec<char> = name.replace("KRaft", "Kraft").chars().collect();
    let mut out = String::new();
    for (at, c) in chars.iter().enumerate() {
        let follows_lowercase = at > 0 && !chars[at - 1].is_ascii_uppercase();
        let precedes_lowercase = chars.get(at + 1).is_some_and(char::is_ascii_lowercase);
        if at > 0 && c.is_ascii_uppercase() && (follows_lowercase || precedes_lowercase) {
            out.push('_');
        }
        out.push(c.to_ascii_lowercase());
    }
    match out.as_str() {
        "type" | "match" => out + "_",
        _ => out,
    }
}
