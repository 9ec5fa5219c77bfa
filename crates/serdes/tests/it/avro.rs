//! Avro schemas.
#![allow(clippy::indexing_slicing, reason = "a panic fails the test")]

mod compare;
mod generate;
mod limits;
mod model;
mod oracle;
mod parse;
mod properties;
mod validate;

use ottla_serdes::{
    Budget, Comparison, Import, Origin, PayloadError, Policy, Schema, SchemaError, SchemaType,
};

fn try_parse(text: &str, imports: &[&str], origin: Origin) -> Result<Schema, SchemaError> {
    let imports: Vec<Import<'_>> = imports.iter().map(|text| Import::new("other", text)).collect();
    Schema::parse(SchemaType::Avro, text, &imports, origin)
}

fn parse(text: &str) -> Schema {
    try_parse(text, &[], Origin::New).unwrap_or_else(|error| panic!("{text}: {error}"))
}

fn compare(reader: &Schema, writer: &Schema) -> Comparison {
    let mut budget = Budget::for_comparisons();
    reader.compare_as_reader(writer, Policy::Strict, &mut budget).expect("within the budget")
}

fn validate(schema: &Schema, payload: &[u8]) -> Result<(), PayloadError> {
    schema.validate(&[], payload, &mut Budget::for_payload(payload.len()))
}

fn record(name: &str, fields: &str) -> String {
    format!(r#"{{"type":"record","name":"{name}","fields":[{fields}]}}"#)
}

/// The record `R` with the field `f`.
fn with_field(field_type: &str) -> String {
    record("R", &format!(r#"{{"name":"f","type":{field_type}}}"#))
}
