//! Encodes Protobuf's canonical JSON as a message, after the indexes of its type.

use prost_reflect::prost::Message as _;
use prost_reflect::prost::encoding::encode_varint;
use prost_reflect::prost_types::Any;
use prost_reflect::{
    Cardinality, DynamicMessage, FileDescriptor, MessageDescriptor, ReflectMessage as _, Value,
};

use super::json_path::describe_error;
use super::protobuf::{UNKNOWN_TYPE_URL, find_by_name, replace_any};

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
        let mut deserializer = serde_json::Deserializer::from_slice(json);
        let mut message = DynamicMessage::deserialize(self.message.clone(), &mut deserializer)
            .and_then(|message| deserializer.end().map(|()| message))
            .map_err(|error| describe_error(json, &error))?;

        finish(&mut message)?;
        Ok([self.indexes.as_slice(), &message.encode_to_vec()].concat())
    }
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
