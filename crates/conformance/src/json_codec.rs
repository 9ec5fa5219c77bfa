//! Converts messages to and from JSON using the schema table instead of generated code: encodes requests from partial
//! JSON and decodes responses to complete JSON. Field names match Kafka's JSON converters.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use ottla_codec::Reader;
use ottla_schema::{Field, Message, Struct, Type};
use ottla_testkit::wire::{MessageVersion, Value};
use ottla_types::Uuid;
use serde_json::{Map, Value as Json};

/// Prefix that makes a JSON string encode as ISO 8859-1. A test can then send invalid UTF-8 by writing an umlaut.
const LATIN_1: &str = "latin1:";

/// The schema table of all requests and responses.
pub const SCHEMA_TABLE: &str = include_str!("../../protocol/schemas/rpc.schema");

/// Encodes a request from partial JSON; omitted fields get their defaults. Fields that this version lacks are ignored,
/// so the same JSON works for many versions.
pub fn encode(message: &Message, version: i16, json: &Json) -> Result<Vec<u8>> {
    let shape = MessageVersion { message, version };
    let value = struct_from_json(shape, shape.struct_named(&message.name), json)?;
    Ok(shape.encode(&value))
}

/// Decodes a response and fails on trailing bytes.
pub fn decode(message: &Message, version: i16, bytes: Bytes) -> Result<Json> {
    let mut reader = Reader::new(bytes);
    let shape = MessageVersion { message, version };
    let json = read_struct(shape, shape.struct_named(&message.name), &mut reader)?;
    ensure!(
        reader.is_empty(),
        "{} version {version}: {} trailing bytes",
        message.name,
        reader.remaining()
    );
    Ok(json)
}

/// Returns Kafka's JSON name for a field.
fn camel_case(name: &str) -> String {
    let mut chars = name.chars();
    chars.next().map_or_else(String::new, |first| first.to_lowercase().chain(chars).collect())
}

fn struct_from_json(shape: MessageVersion<'_>, inner: &Struct, json: &Json) -> Result<Value> {
    let object =
        json.as_object().with_context(|| format!("{}: {json} is not an object", inner.name))?;
    for name in object.keys() {
        ensure!(
            inner.fields.iter().any(|f| camel_case(&f.name) == *name),
            "{} has no field {name}",
            inner.name
        );
    }
    let values = inner.fields.iter().map(|field| match object.get(&camel_case(&field.name)) {
        Some(json) if shape.has_field(field) => {
            value_from_json(shape, &field.ty, json).with_context(|| field.name.clone())
        }
        _ => Ok(shape.default_of(field)),
    });
    Ok(Value::Struct(values.collect::<Result<_>>()?))
}

fn value_from_json(shape: MessageVersion<'_>, ty: &Type, json: &Json) -> Result<Value> {
    Ok(match (ty, json) {
        (_, Json::Null) => Value::Null,
        (Type::Struct(name), _) => struct_from_json(shape, shape.struct_named(name), json)?,
        (Type::Array(element), Json::Array(items)) => Value::Array(
            items.iter().map(|i| value_from_json(shape, element, i)).collect::<Result<_>>()?,
        ),
        (Type::Plain("bool"), Json::Bool(value)) => Value::Bool(*value),
        (Type::Plain("float64"), Json::Number(value)) => {
            Value::Float(value.as_f64().context("float")?)
        }
        (Type::Plain("string"), Json::String(text)) => match text.strip_prefix(LATIN_1) {
            Some(text) => {
                let bytes = text.chars().map(|ch| u8::try_from(u32::from(ch)));
                Value::Bytes(bytes.collect::<Result<_, _>>().with_context(|| text.to_owned())?)
            }
            None => Value::Text(text.clone()),
        },
        (Type::Plain("uuid"), Json::String(text)) => Value::Uuid(text.parse::<Uuid>()?.bytes()),
        (Type::Plain("bytes" | "records"), Json::String(hex)) => {
            Value::Bytes(ottla_testkit::codec::from_hex(hex))
        }
        (Type::Plain(_), Json::Number(value)) => Value::Number(value.as_i64().context("integer")?),
        // A script writes a number from an earlier response as `"{NAME}"`, so it arrives here as a string.
        (Type::Plain(_), Json::String(text)) => {
            Value::Number(text.parse().with_context(|| text.clone())?)
        }
        _ => bail!("{json} is not a valid {ty:?}"),
    })
}

fn read_struct(shape: MessageVersion<'_>, inner: &Struct, reader: &mut Reader) -> Result<Json> {
    let mut fields = Map::new();
    for field in inner.fields.iter().filter(|f| shape.has_field(f) && shape.tag(f).is_none()) {
        let json = read_field(shape, field, reader)
            .with_context(|| format!("{}.{}", inner.name, field.name))?;
        fields.insert(camel_case(&field.name), json);
    }
    if shape.is_flexible() {
        for _ in 0..reader.uvarint("tags")? {
            let tag = reader.uvarint("tag")?;
            let len = usize::try_from(reader.uvarint("tag length")?)?;
            let mut body = Reader::new(reader.bytes_exact("tag", len)?);
            let field = inner.fields.iter().find(|f| shape.tag(f) == Some(tag));
            let field = field.with_context(|| format!("{} has no tag {tag}", inner.name))?;
            fields.insert(camel_case(&field.name), read_field(shape, field, &mut body)?);
        }
    }
    Ok(Json::Object(fields))
}

fn read_field(shape: MessageVersion<'_>, field: &Field, reader: &mut Reader) -> Result<Json> {
    let compact = shape.is_flexible() && !field.classic;
    if let Type::Struct(_) = field.ty
        && field.nullable.contains(shape.version)
        && reader.i8("presence")? < 0
    {
        return Ok(Json::Null);
    }
    read_value(shape, &field.ty, compact, reader)
}

fn read_value(
    shape: MessageVersion<'_>,
    ty: &Type,
    compact: bool,
    reader: &mut Reader,
) -> Result<Json> {
    Ok(match ty {
        Type::Struct(name) => read_struct(shape, shape.struct_named(name), reader)?,
        Type::Array(element) => {
            let len = match compact {
                true => reader.compact_nullable_array_len("array", 1)?,
                false => reader.nullable_array_len("array", 1)?,
            };
            let Some(len) = len else { return Ok(Json::Null) };
            (0..len)
                .map(|_| read_value(shape, element, compact, reader))
                .collect::<Result<Vec<_>>>()?
                .into()
        }
        Type::Plain("string") => {
            let text = match compact {
                true => reader.compact_nullable_string("string")?,
                false => reader.nullable_string("string")?,
            };
            text.map_or(Json::Null, |t| t.as_str().into())
        }
        Type::Plain("bytes" | "records") => {
            let bytes = match compact {
                true => reader.compact_nullable_bytes("bytes")?,
                false => reader.nullable_bytes("bytes")?,
            };
            bytes.map_or(Json::Null, |b| ottla_testkit::codec::to_hex(&b).into())
        }
        Type::Plain("bool") => reader.bool("bool")?.into(),
        Type::Plain("int8") => reader.i8("int8")?.into(),
        Type::Plain("int16") => reader.i16("int16")?.into(),
        Type::Plain("uint16") => reader.u16("uint16")?.into(),
        Type::Plain("int32") => reader.i32("int32")?.into(),
        Type::Plain("uint32") => reader.u32("uint32")?.into(),
        Type::Plain("int64") => reader.i64("int64")?.into(),
        Type::Plain("float64") => reader.f64("float64")?.into(),
        Type::Plain(_) => Uuid(reader.array16("uuid")?).to_string().into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ottla_schema::parse;
    use serde_json::json;

    #[test]
    fn same_json_encodes_in_all_versions() {
        let messages = parse(SCHEMA_TABLE).unwrap();
        let message = messages.iter().find(|m| m.name == "MetadataRequest").unwrap();
        let json = json!({"topics": [{"name": "t"}], "allowAutoTopicCreation": false});
        for version in 1..=13 {
            let bytes = encode(message, version, &json).unwrap();
            let decoded = decode(message, version, bytes.into()).unwrap();
            assert_eq!(decoded["topics"][0]["name"], json!("t"), "version {version}");
            assert_eq!(decoded.get("allowAutoTopicCreation").is_some(), version >= 4);
        }
    }

    #[test]
    fn unknown_field_is_an_error() {
        let messages = parse(SCHEMA_TABLE).unwrap();
        let message = messages.iter().find(|m| m.name == "MetadataRequest").unwrap();
        assert!(encode(message, 1, &json!({"topic": []})).is_err());
    }
}
