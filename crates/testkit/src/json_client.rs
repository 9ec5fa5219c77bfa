//! A connection to a broker on which requests and responses are JSON, with the field names of Kafka's JSON converters.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use ottla_codec::Reader;
use ottla_schema::{JsonStyle, Table, Type};
use serde_json::Value as Json;

use crate::codec::from_hex;
use crate::wire::{MessageVersion, Value, to_camel_case};

static SCHEMAS: Table = Table::new(include_str!("../../protocol/schemas/rpc.schema"));

const TIMEOUT: Duration = Duration::from_secs(600);

/// A blocking connection. An API is given by name and version, such as `("Metadata", 1)`.
#[derive(Debug)]
pub struct JsonClient(TcpStream);

impl JsonClient {
    /// Connects to a plaintext listener.
    pub fn connect(address: &str) -> Result<Self> {
        let stream = TcpStream::connect(address)
            .with_context(|| format!("failed to connect to {address}"))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self(stream))
    }

    /// Sends a request and returns its response; fails if that has any error code.
    pub fn call(&mut self, api: (&str, i16), request: &Json) -> Result<Json> {
        self.send(api, request)?;
        self.receive(api)
    }

    /// Sends a request. Omitted fields get their defaults, and bytes are hexadecimal.
    pub fn send(&mut self, api: (&str, i16), request: &Json) -> Result<()> {
        let shape = find_message(api, "Request")?;
        let value = to_value(shape, &Type::Struct(shape.message.name.clone()), request)?;
        self.send_bytes(api, &shape.encode(&value))
    }

    /// Sends an encoded request body.
    pub fn send_bytes(&mut self, api: (&str, i16), body: &[u8]) -> Result<()> {
        let shape = find_message(api, "Request")?;
        let key = shape.message.key.context("the request has no API key")?;
        // The correlation id, an empty client id and, in flexible versions, an empty tag buffer.
        let zeros = &[0; 7][..6 + usize::from(shape.is_flexible())];
        let len = u32::try_from(4 + zeros.len() + body.len())?.to_be_bytes();
        let frame = [&len[..], &key.to_be_bytes(), &api.1.to_be_bytes(), zeros, body].concat();
        self.0.write_all(&frame).with_context(|| format!("failed to send {}", api.0))
    }

    /// Reads the next response; fails if it has any error code.
    pub fn receive(&mut self, api: (&str, i16)) -> Result<Json> {
        let mut reader = Reader::new(self.receive_bytes(api)?);
        let shape = find_message(api, "Response")?;
        let response = shape.message.read_json(api.1, &mut reader, JsonStyle::Kafka)?;
        match find_error(&response) {
            Some(error) => bail!("{} failed: {:.500}", api.0, error.to_string()),
            None => Ok(response),
        }
    }

    /// Reads the body of the next response.
    pub fn receive_bytes(&mut self, api: (&str, i16)) -> Result<Bytes> {
        let mut len = [0; 4];
        self.0.read_exact(&mut len).with_context(|| format!("no response to {}", api.0))?;
        let mut frame = vec![0; usize::try_from(u32::from_be_bytes(len))?];
        self.0.read_exact(&mut frame)?;
        let has_tags = find_message(api, "Response")?.is_flexible() && api.0 != "ApiVersions";
        Ok(Bytes::from(frame).slice(4 + usize::from(has_tags)..))
    }
}

fn find_message((api, version): (&str, i16), kind: &str) -> Result<MessageVersion<'static>> {
    let message =
        SCHEMAS.by_name(&format!("{api}{kind}")).with_context(|| format!("unknown API {api}"))?;
    Ok(MessageVersion { message, version })
}

fn to_value(shape: MessageVersion<'_>, ty: &Type, json: &Json) -> Result<Value> {
    Ok(match (ty, json) {
        (_, Json::Null) => Value::Null,
        (_, Json::Bool(value)) => Value::Bool(*value),
        (_, Json::Number(value)) => Value::Number(value.as_i64().context("not an integer")?),
        (Type::Plain("string"), Json::String(text)) => Value::Text(text.clone()),
        (Type::Plain("bytes"), Json::String(hex)) => Value::Bytes(from_hex(hex)),
        (Type::Plain("uuid"), Json::String(text)) => {
            Value::Uuid(URL_SAFE_NO_PAD.decode(text)?.as_slice().try_into()?)
        }
        (Type::Array(element), Json::Array(items)) => Value::Array(
            items.iter().map(|item| to_value(shape, element, item)).collect::<Result<_>>()?,
        ),
        (Type::Struct(name), Json::Object(object)) => {
            let fields = &shape.struct_named(name).fields;
            let mut values: Vec<_> = fields.iter().map(|field| shape.default_of(field)).collect();
            for (key, json) in object {
                let at = fields.iter().position(|field| to_camel_case(&field.name) == *key);
                let at = at.with_context(|| format!("{name} has no field {key}"))?;
                values[at] = to_value(shape, &fields[at].ty, json)?;
            }
            Value::Struct(values)
        }
        _ => bail!("{json} is not a valid {ty:?}"),
    })
}

/// The first struct, at any depth, whose error code is not 0.
fn find_error(json: &Json) -> Option<&Json> {
    match json {
        Json::Object(fields) if fields.get("errorCode").is_some_and(|code| code != 0) => Some(json),
        Json::Object(fields) => fields.values().find_map(find_error),
        Json::Array(items) => items.iter().find_map(find_error),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn nested_error_is_found() {
        let response =
            |code| json!({"errorCode": 0, "topics": [{"partitions": [{"errorCode": code}]}]});
        assert_eq!(find_error(&response(0)), None);
        assert_eq!(find_error(&response(3)), Some(&json!({"errorCode": 3})));
    }

    #[test]
    fn omitted_fields_get_defaults_and_unknown_fields_are_rejected() {
        let shape = find_message(("Metadata", 4), "Request").unwrap();
        let convert = |json| to_value(shape, &Type::Struct(shape.message.name.clone()), &json);
        let value = convert(json!({"topics": [{"name": "t"}]})).unwrap();
        assert_eq!(shape.encode(&value), [0, 0, 0, 1, 0, 1, b't', 1]);
        assert!(convert(json!({"topic": []})).is_err());
    }
}
