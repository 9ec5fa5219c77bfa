//! Encodes Protobuf's canonical JSON as a message, after the indexes of its type.

use prost_reflect::prost::Message as _;
use prost_reflect::prost::encoding::encode_varint;
use prost_reflect::prost_types::Any;
use prost_reflect::{
    Cardinality, DynamicMessage, FileDescriptor, MessageDescriptor, ReflectMessage as _, Value,
};

use super::json_numbers::{Double, find_doubles};
use super::json_path::describe_error;
use super::protobuf::{UNKNOWN_TYPE_URL, find_by_name, replace_any};

/// From 2^53 on, a double lacks some integers.
const EXACT_INTEGERS_END: f64 = 9_007_199_254_740_992.0;

pub(super) struct ProtobufEncoder {
    message: MessageDescriptor,
    indexes: Vec<u8>,
}

impl ProtobufEncoder {
    /// Without a name, it encodes the first message, as Confluent's console producer does.
    pub(super) fn new(file: &FileDescriptor, name: Option<&str>) -> Result<Self, String> {
        let message = match name {
            None => file.messages().next().ok_or("the schema has no messages")?,
            // Message indexes cannot name an imported message or a map entry.
            Some(name) => find_by_name(file, name)
                .filter(|it| it.parent_file() == *file && !it.is_map_entry())
                .ok_or_else(|| {
                    let names = Vec::from_iter(file.messages().map(|it| it.name().to_owned()));
                    format!("the schema has no message {name}; it has: {}", names.join(", "))
                })?,
        };

        Ok(Self { indexes: encode_indexes(&message), message })
    }

    pub(super) fn encode(&self, json: &[u8]) -> Result<Vec<u8>, String> {
        let mut message = self.parse(json)?;

        // The library casts a double to an integer field's type, but parses a string exactly. Other fields that take a
        // number also take a string.
        if let Some(quoted) = quote_inexact_integers(json) {
            self.parse(&quoted).map_err(|error| {
                format!("{error}; write an integer in its range, without a point or an exponent")
            })?;
        }

        finish(&mut message)?;
        Ok([self.indexes.as_slice(), &message.encode_to_vec()].concat())
    }

    fn parse(&self, json: &[u8]) -> Result<DynamicMessage, String> {
        let mut deserializer = serde_json::Deserializer::from_slice(json);

        DynamicMessage::deserialize(self.message.clone(), &mut deserializer)
            .and_then(|message| deserializer.end().map(|()| message))
            .map_err(|error| describe_error(json, &error))
    }
}

/// Puts quotes around each number that may be parsed as another integer than its text says; `None` if there is none.
fn quote_inexact_integers(json: &[u8]) -> Option<Vec<u8>> {
    let is_inexact = |it: &Double| {
        it.value.fract() == 0.0 && (it.is_rounded || it.value.abs() >= EXACT_INTEGERS_END)
    };
    let mut quoted = Vec::new();
    let mut copied = 0;

    for Double { range, .. } in find_doubles(json).into_iter().filter(is_inexact) {
        for end in [range.start, range.end] {
            quoted.extend_from_slice(json.get(copied..end)?);
            quoted.push(b'"');
            copied = end;
        }
    }

    if quoted.is_empty() {
        return None;
    }
    quoted.extend_from_slice(json.get(copied..)?);
    Some(quoted)
}

/// The inverse of [`split_indexes`](super::protobuf_wire::split_indexes).
fn encode_indexes(message: &MessageDescriptor) -> Vec<u8> {
    let position = |message: MessageDescriptor| {
        let siblings = match message.parent_message() {
            Some(parent) => Vec::from_iter(parent.child_messages()),
            None => Vec::from_iter(message.parent_file().messages()),
        };
        siblings.iter().take_while(|it| **it != message).filter(|it| !it.is_map_entry()).count()
    };
    let ancestors = std::iter::successors(Some(message.clone()), |it| it.parent_message());
    let innermost_first = Vec::from_iter(ancestors.map(position));

    if innermost_first == [0] {
        return vec![0];
    }

    let mut bytes = Vec::new();
    for number in [innermost_first.len()].iter().chain(innermost_first.iter().rev()) {
        encode_varint(2 * *number as u64, &mut bytes);
    }
    bytes
}

/// Checks `required` fields, which the library does not, and restores each `Any` that decoding has wrapped.
fn finish(message: &mut DynamicMessage) -> Result<(), String> {
    let descriptor = message.descriptor();
    if descriptor.full_name() == "google.protobuf.Any" {
        return finish_any(message);
    }

    let mut required = descriptor.fields().filter(|it| it.cardinality() == Cardinality::Required);
    if let Some(missing) = required.find(|field| !message.has_field(field)) {
        return Err(format!("the required field {} is missing", missing.full_name()));
    }

    message.fields_mut().try_for_each(|(_, value)| finish_value(value))
}

fn finish_value(value: &mut Value) -> Result<(), String> {
    match value {
        Value::Message(message) => finish(message),
        Value::List(items) => items.iter_mut().try_for_each(finish_value),
        Value::Map(entries) => entries.values_mut().try_for_each(finish_value),
        _ => Ok(()),
    }
}

fn finish_any(message: &mut DynamicMessage) -> Result<(), String> {
    let invalid = |error| format!("invalid Any: {error}");
    let mut any = message.transcode_to::<Any>().map_err(invalid)?;
    let name = any.type_url.rsplit('/').next().unwrap_or_default();

    if any.type_url == UNKNOWN_TYPE_URL {
        any = Any::decode(any.value.as_slice()).map_err(invalid)?;
    } else if let Some(inner) = message.descriptor().parent_pool().get_message_by_name(name) {
        let mut inner = DynamicMessage::decode(inner, any.value.as_slice()).map_err(invalid)?;
        finish(&mut inner)?;
        any.value = inner.encode_to_vec();
    }

    replace_any(message, any);
    Ok(())
}
