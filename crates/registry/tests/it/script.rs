//! Runs tables of requests and records.
//!
//! A line is `METHOD URL [BODY] => EXPECTED`, or `RECORD KEY | VALUE` with `null` for a tombstone, or `COMPACT`.
//! `EXPECTED` is `ok`, or `error CODE [TEXT]`, or JSON whose objects list only the fields to compare, with null for
//! an absent one. `$NAME` is one of [`SCHEMAS`] as a JSON string; as a whole body, it is a request with that schema.

use ottla_registry::{Access, AllowAll, Record};
use serde_json::{Value, json};

use crate::harness::Registry;

pub(crate) const SCHEMAS: &[(&str, &str)] = &[
    ("$EMPTY", r#"{"type":"record","name":"R","fields":[]}"#),
    ("$SPACED", r#"{ "name": "R", "fields": [], "type": "record" }"#),
    ("$INT", r#"{"type":"record","name":"R","fields":[{"name":"a","type":"int"}]}"#),
    ("$LONG", r#"{"type":"record","name":"R","fields":[{"name":"a","type":"long"}]}"#),
    ("$TEXT", r#"{"type":"record","name":"R","fields":[{"name":"a","type":"string"}]}"#),
    (
        "$HINTED",
        r#"{"type":"record","name":"R","fields":[{"name":"a","type":{"type":"string","avro.java.string":"String"}}]}"#,
    ),
    (
        "$DEFAULT",
        r#"{"type":"record","name":"R","fields":[{"name":"a","type":"int","default":0}]}"#,
    ),
    ("$BAD", r#"{"type":"record","name":"R","fields":[{"name":"a","type":"int","default":"x"}]}"#),
    ("$OUTER", r#"{"type":"record","name":"O","fields":[{"name":"r","type":"R"}]}"#),
    (
        "$INLINED",
        r#"{"type":"record","name":"O","fields":[{"name":"r","type":{"type":"record","name":"R","fields":[]}}]}"#,
    ),
    ("$TOP", r#"{"type":"record","name":"T","fields":[{"name":"o","type":"O"}]}"#),
    ("$MILLIS", r#"{"type":"long","logicalType":"timestamp-millis"}"#),
    ("$MICROS", r#"{"type":"long","logicalType":"timestamp-micros"}"#),
    ("$SORTED", r#"{"title":"x","type":"object"}"#),
    ("$UNSORTED", r#"{"type":"object","title":"x"}"#),
    ("$PROPERTY", r#"{"type":"object","properties":{"a":{"type":"string"}}}"#),
    ("$PROTO", "syntax = \"proto3\";\n\nmessage A {\n  int32 a = 1;\n}\n"),
];

/// Runs `script` on a new registry, and checks that the result survives compaction.
#[track_caller]
pub(crate) fn run(script: &str) -> Registry {
    let mut registry = Registry::default();

    registry.run(script);
    registry.assert_survives_compaction(registry.end_offset);
    registry
}

impl Registry {
    #[track_caller]
    pub(crate) fn run(&mut self, script: &str) {
        self.run_as(&AllowAll::default(), script);
    }

    #[track_caller]
    pub(crate) fn run_as(&mut self, access: &dyn Access, script: &str) {
        for line in script.lines().map(str::trim).filter(|it| !it.is_empty()) {
            if line == "COMPACT" {
                self.assert_survives_compaction(self.end_offset);
            } else if let Some(record) = line.strip_prefix("RECORD ") {
                let (key, value) = record.split_once(" | ").unwrap();
                let value = (value != "null").then(|| expand(value).into_bytes());
                self.append(Record::new(key.into(), value));
            } else {
                self.run_request(access, line);
            }
        }
    }

    #[track_caller]
    fn run_request(&mut self, access: &dyn Access, line: &str) {
        let (request, expected) = line.split_once(" => ").unwrap();
        let (method, rest) = request.split_once(' ').unwrap();
        let (url, body) = rest.split_once(' ').unwrap_or((rest, ""));

        let body =
            if body.starts_with('$') { format!(r#"{{"schema":{body}}}"#) } else { body.to_owned() };
        let result = self.send_as(access, method, url, &expand(&body));

        let is_expected = match (&result, expected.strip_prefix("error ")) {
            (Err(error), Some(expected)) => {
                let (code, text) = expected.split_once(' ').unwrap_or((expected, ""));
                error.code().to_string() == code && error.to_string().contains(text)
            }
            (Ok(_), None) if expected == "ok" => true,
            (Ok(outcome), None) => {
                let actual = serde_json::from_str(&outcome.body).unwrap();
                matches(&actual, &serde_json::from_str(&expand(expected)).unwrap())
            }
            _ => false,
        };
        assert!(is_expected, "{line}\nresulted in {:?}", result.map(|it| it.body));
    }
}

pub(crate) fn expand(text: &str) -> String {
    let used = SCHEMAS.iter().filter(|(name, _)| text.contains(name));
    used.fold(text.to_owned(), |text, (name, schema)| {
        text.replace(name, &json!(schema).to_string())
    })
}

fn matches(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Object(_), Value::Object(fields)) => {
            fields.iter().all(|(name, value)| matches(&actual[name], value))
        }
        (Value::Array(actual), Value::Array(expected)) => {
            actual.len() == expected.len()
                && actual.iter().zip(expected).all(|(a, b)| matches(a, b))
        }
        _ => actual == expected,
    }
}
