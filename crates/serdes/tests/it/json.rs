//! JSON schemas. The tables write `'` for `"`, and a leading `@4`, `@2019` or `@2020` for `$schema`.

mod compare;
mod hostile;
mod parse;
mod properties;
mod validate;

use ottla_serdes::{
    Budget, Comparison, Import, Origin, PayloadError, Policy, Schema, SchemaError, SchemaType,
};

fn expand(text: &str) -> String {
    let text = text.replace('\'', "\"");
    let Some((draft, rest)) = text.strip_prefix('@').and_then(|it| it.split_once('{')) else {
        return text;
    };

    let path = match draft {
        "4" => "draft-04",
        "6" => "draft-06",
        "2019" => "draft/2019-09",
        "2020" => "draft/2020-12",
        _ => panic!("unknown draft {draft}"),
    };
    format!(r#"{{"$schema":"https://json-schema.org/{path}/schema",{rest}"#)
}

/// Each import is a name and a text.
fn try_parse(text: &str, imports: &[[&str; 2]], origin: Origin) -> Result<Schema, SchemaError> {
    let texts: Vec<_> = imports.iter().map(|[_, text]| expand(text)).collect();
    let imports: Vec<_> =
        imports.iter().zip(&texts).map(|([name, _], text)| Import::new(name, text)).collect();

    Schema::parse(SchemaType::Json, &expand(text), &imports, origin)
}

fn parse(text: &str) -> Schema {
    try_parse(text, &[], Origin::New).unwrap_or_else(|error| panic!("{text:.300}: {error}"))
}

fn compare(reader: &Schema, writer: &Schema, policy: Policy) -> Comparison {
    let mut budget = Budget::for_comparisons();
    reader.compare_as_reader(writer, policy, &mut budget).expect("within the budget")
}

fn validate(schema: &Schema, payload: &str) -> Result<(), PayloadError> {
    schema.validate(&[], expand(payload).as_bytes(), &mut Budget::for_payload(payload.len()))
}

/// The rows of a table, whose columns are separated by ` | `.
fn rows<const COLUMNS: usize>(table: &str) -> impl Iterator<Item = [&str; COLUMNS]> {
    table.lines().map(str::trim).filter(|it| !it.is_empty()).map(|line| {
        let columns: Vec<_> = line.split(" | ").map(str::trim).collect();
        columns.try_into().unwrap_or_else(|_| panic!("expected {COLUMNS} columns: {line}"))
    })
}

#[track_caller]
fn assert_mentions(message: &str, expected: &str) {
    assert!(message.replace('"', "'").contains(expected), "expected `{expected}` in `{message}`");
}
