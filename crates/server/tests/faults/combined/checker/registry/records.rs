//! Checks that Confluent can read a record of `_schemas`; docs/formats/schemas.md describes the format.

use serde_json::Value;

use crate::combined::checker::CheckResult;
use crate::combined::violation::ViolationKind::UnreadableSchemaRecord;

/// A key type that the workload can cause.
struct Shape {
    keytype: &'static str,
    magic: u64,
    /// The fields between `keytype` and `magic`, in order. The value repeats them.
    key_fields: &'static [&'static str],
    value_fields: &'static [&'static str],
}

const SHAPES: [Shape; 6] = [
    Shape {
        keytype: "SCHEMA",
        magic: 1,
        key_fields: &["subject", "version"],
        value_fields: &["id", "schema", "deleted"],
    },
    Shape {
        keytype: "DELETE_SUBJECT",
        magic: 0,
        key_fields: &["subject"],
        value_fields: &["version"],
    },
    Shape {
        keytype: "CONFIG",
        magic: 0,
        key_fields: &["subject"],
        value_fields: &["compatibilityLevel"],
    },
    Shape { keytype: "MODE", magic: 0, key_fields: &["subject"], value_fields: &["mode"] },
    Shape { keytype: "CONTEXT", magic: 0, key_fields: &["tenant", "context"], value_fields: &[] },
    Shape { keytype: "NOOP", magic: 0, key_fields: &[], value_fields: &[] },
];

pub(crate) fn check_record(key: &[u8], value: Option<&[u8]>) -> CheckResult {
    find_problem(key, value).map_err(|problem| {
        let key = String::from_utf8_lossy(key);
        let value = value.map(String::from_utf8_lossy);

        UnreadableSchemaRecord.with_detail(format!("{problem}: key {key}, value {value:?}"))
    })
}

fn find_problem(key: &[u8], value: Option<&[u8]>) -> Result<(), &'static str> {
    let key: Value = serde_json::from_slice(key).or(Err("the key is not JSON"))?;
    let shape = SHAPES.iter().find(|it| key["keytype"] == it.keytype).ok_or("unknown key type")?;

    let names = key.as_object().into_iter().flat_map(|object| object.keys().map(String::as_str));
    if !names.eq([&["keytype"], shape.key_fields, &["magic"]].concat())
        || key["magic"] != shape.magic
        || !shape.key_fields.iter().all(|name| has_field(&key, name))
    {
        return Err("the key has other fields than Confluent's");
    }

    let Some(value) = value else { return Ok(()) };
    let value: Value = serde_json::from_slice(value).or(Err("the value is not JSON"))?;
    if shape.key_fields.iter().any(|name| value[name] != key[name]) {
        return Err("the value disagrees with the key");
    }
    if !shape.value_fields.iter().all(|name| has_field(&value, name)) {
        return Err("a field of the value is missing, or has another type");
    }
    Ok(())
}

fn has_field(object: &Value, name: &str) -> bool {
    match name {
        "id" | "version" => object[name].as_i64().is_some_and(|it| i32::try_from(it).is_ok()),
        "deleted" => object[name].is_boolean(),
        _ => object[name].is_string(),
    }
}
