//! Protobuf schemas.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic fails the test")]

mod compatibility;
mod descriptors;
mod generate;
mod hostile;
mod payloads;
mod properties;
mod text;

use ottla_serdes::{
    Budget, Comparison, Import, Origin, PayloadError, Policy, Schema, SchemaError, SchemaType,
};

/// Uses every construct of proto2.
const SHOP: &str = include_str!("protobuf/shop.proto");

fn parse(text: &str, imports: &[Import<'_>], origin: Origin) -> Result<Schema, SchemaError> {
    Schema::parse(SchemaType::Protobuf, text, imports, origin)
}

#[track_caller]
fn schema(text: &str) -> Schema {
    parse(text, &[], Origin::New).unwrap_or_else(|error| panic!("{error}\n{text}"))
}

/// Parses declarations after `2:`, `3:` or `e:`, which select proto2, proto3 or edition 2023.
#[track_caller]
fn short(text: &str) -> Schema {
    schema(&expand(text))
}

fn expand(text: &str) -> String {
    match text.split_at_checked(2) {
        Some(("2:", rest)) => format!("syntax = 'proto2';{rest}"),
        Some(("3:", rest)) => format!("syntax = 'proto3';{rest}"),
        Some(("e:", rest)) => format!("edition = '2023';{rest}"),
        _ => text.to_owned(),
    }
}

fn serialized(schema: &Schema) -> String {
    schema.format("serialized").unwrap()
}

fn compare(reader: &Schema, writer: &Schema) -> Comparison {
    reader.compare_as_reader(writer, Policy::Strict, &mut Budget::for_comparisons()).unwrap()
}

fn validate(schema: &Schema, indexes: &[u32], payload: &[u8]) -> Result<(), PayloadError> {
    schema.validate(indexes, payload, &mut Budget::for_payload(payload.len()))
}

fn varint(mut value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while value >= 0x80 {
        bytes.push((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    bytes.push((value & 0x7f) as u8);
    bytes
}

fn delimited(number: u64, content: &[u8]) -> Vec<u8> {
    [&varint(number << 3 | 2), &varint(content.len() as u64), content].concat()
}
