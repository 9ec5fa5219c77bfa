//! Turns a record's key and value into something readable: by the user's choice, the topic, or a schema id.

use std::sync::Arc;

use bytes::Bytes;
use ottla_admin::{Exit, Failure};
use ottla_cli_support::coordinator_records;
use ottla_client::ConsumedRecord;
use ottla_transcoder::{
    Conversion, RecordPart, SchemaId, SchemaKey, SchemaRegistry, TaggedPayload, Transcoder,
};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;

use crate::api::ApiError;
use crate::registry;
use crate::routes::Console;
use crate::session::Caller;

/// Binary data that merely starts like a schema id may have a different id in every record.
const FAILED_LOOKUPS_MAX: usize = 8;
const PASTED_SCHEMA_BYTES_MAX: usize = 256 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Format {
    Auto,
    Text,
    Hex,
    /// A big-endian signed integer, as Kafka's serializers write it.
    Integer,
    /// With the schema that the user has pasted, or without one.
    Protobuf,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Formats {
    key: Format,
    value: Format,
    #[serde(default)]
    proto: Option<PastedSchema>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PastedSchema {
    source: String,
    /// Empty if keys are decoded without the schema.
    key_message: String,
    /// Empty for the first message that no other one uses.
    value_message: String,
}

/// A key or a value.
#[derive(Debug, Default)]
pub(crate) struct Payload {
    /// What filters search and the page shows: decoded text, or the original bytes. `None` is null.
    pub(super) content: Option<Bytes>,
    /// The format's name; `None` if it is still to be detected from the content.
    format: Option<&'static str>,
    pub(super) schema_id: Option<SchemaId>,
    /// Why the payload could not be decoded.
    pub(super) error: Option<String>,
}

#[derive(Debug)]
pub(crate) struct Decoded {
    pub(super) key: Payload,
    pub(super) value: Payload,
}

impl Payload {
    pub(super) fn raw(content: Option<Bytes>) -> Self {
        Self { content, ..Self::default() }
    }

    fn failed(content: Bytes, error: String) -> Self {
        Self { error: Some(error), ..Self::raw(Some(content)) }
    }

    fn decoded(format: &'static str, text: impl Into<Bytes>) -> Self {
        Self { content: Some(text.into()), format: Some(format), ..Self::default() }
    }

    pub(super) fn format(&self) -> &'static str {
        let Some(content) = &self.content else { return "null" };
        self.format.unwrap_or_else(|| match std::str::from_utf8(content) {
            Ok(text)
                if text.trim_start().starts_with(['{', '['])
                    && serde_json::from_str::<IgnoredAny>(text).is_ok() =>
            {
                "json"
            }
            Ok(text) if text.bytes().all(|byte| byte >= b' ' || b"\t\n\r\x1b".contains(&byte)) => {
                "text"
            }
            _ => "hex",
        })
    }
}

pub(crate) struct Decoder<'a> {
    topic: String,
    key: PartFormat,
    value: PartFormat,
    registry: Registry<'a>,
    transcoder: &'a Transcoder,
    failed_lookups: usize,
    first_error: Option<String>,
}

struct PartFormat {
    format: Format,
    /// Applies if the format is [`Format::Protobuf`].
    protobuf: Conversion,
}

/// The registry is not looked for until a record has a schema id.
enum Registry<'a> {
    Unknown(&'a Console, &'a Caller<'a>),
    /// `None` if there is none.
    Known(Result<Option<Arc<SchemaRegistry>>, String>),
}

impl Formats {
    fn of(&self, part: RecordPart) -> PartFormat {
        let proto = self.proto.as_ref();
        let (format, message) = match part {
            RecordPart::Key => {
                (self.key, proto.map(|it| &it.key_message).filter(|it| !it.is_empty()))
            }
            RecordPart::Value => (self.value, proto.map(|it| &it.value_message)),
        };

        let protobuf = match proto.zip(message) {
            Some((proto, message)) if format == Format::Protobuf => {
                Conversion::decode_protobuf(proto.source.clone(), message.clone())
            }
            _ => Conversion::decode_protobuf_wire(),
        };
        PartFormat { format, protobuf }
    }
}

impl Registry<'_> {
    async fn get(&mut self) -> Result<Option<Arc<SchemaRegistry>>, String> {
        let found = match self {
            Self::Known(found) => return found.clone(),
            Self::Unknown(console, session) => registry::for_session(console, session).await,
        };

        let found = match found {
            // Kafka's brokers have no registry, but they too deny the question to most users.
            Err(Failure { exit: Exit::Usage | Exit::Denied, .. }) => Ok(None),
            other => other.map(Some).map_err(|failure| failure.message),
        };
        *self = Self::Known(found.clone());
        found
    }
}

impl<'a> Decoder<'a> {
    pub(crate) fn new(
        console: &'a Console,
        session: &'a Caller<'a>,
        topic: &str,
        formats: &Formats,
    ) -> Result<Self, ApiError> {
        let size =
            |it: &PastedSchema| it.source.len() + it.key_message.len() + it.value_message.len();
        if formats.proto.as_ref().is_some_and(|it| size(it) > PASTED_SCHEMA_BYTES_MAX) {
            return Err(ApiError::invalid(format!(
                "the schema is larger than {} KiB",
                PASTED_SCHEMA_BYTES_MAX >> 10
            )));
        }

        Ok(Self::with(topic, formats, Registry::Unknown(console, session), &console.transcoder))
    }

    fn with(
        topic: &str,
        formats: &Formats,
        registry: Registry<'a>,
        transcoder: &'a Transcoder,
    ) -> Self {
        Self {
            topic: topic.to_owned(),
            key: formats.of(RecordPart::Key),
            value: formats.of(RecordPart::Value),
            registry,
            transcoder,
            failed_lookups: 0,
            first_error: None,
        }
    }

    fn format_of(&self, part: RecordPart) -> &PartFormat {
        match part {
            RecordPart::Key => &self.key,
            RecordPart::Value => &self.value,
        }
    }

    /// The reason for the first payload that could not be decoded.
    pub(super) fn first_error(&self) -> Option<&str> {
        self.first_error.as_deref()
    }

    pub(crate) async fn decode(&mut self, record: &ConsumedRecord) -> Decoded {
        let (mut key, mut value) = self.decode_internal(record).unzip();
        let parts = [
            (RecordPart::Key, &mut key, &record.key),
            (RecordPart::Value, &mut value, &record.value),
        ];

        for (part, payload, bytes) in parts {
            if let Some(bytes) = bytes
                && (payload.is_none() || self.format_of(part).format != Format::Auto)
            {
                *payload = Some(self.decode_payload(record, part, bytes.clone()).await);
            }
            if self.first_error.is_none() {
                self.first_error = payload.as_ref().and_then(|it| it.error.clone());
            }
        }
        Decoded { key: key.unwrap_or_default(), value: value.unwrap_or_default() }
    }

    fn decode_internal(&self, record: &ConsumedRecord) -> Option<(Payload, Payload)> {
        let schemas = coordinator_records::schemas_of(&self.topic)?;
        let decoded =
            match coordinator_records::decode(schemas, record.key.clone()?, record.value.clone()) {
                Ok(Some(decoded)) => decoded,
                failed => {
                    let error = Some(failed.map_or_else(
                        |error| error.to_string(),
                        |_| "the record type is unknown".to_owned(),
                    ));
                    return Some((
                        Payload { error, ..Payload::raw(record.key.clone()) },
                        Payload::raw(record.value.clone()),
                    ));
                }
            };

        let mut key = serde_json::Map::from_iter([(
            "type".to_owned(),
            json!(decoded.name.trim_end_matches("Key")),
        )]);
        key.extend(decoded.key.as_object().cloned().unwrap_or_default());
        let value =
            decoded.value.map(|(_, fields)| Payload::decoded("internal", fields.to_string()));
        Some((Payload::decoded("internal", json!(key).to_string()), value.unwrap_or_default()))
    }

    /// Decodes `bytes`, which are this part of `record`. On an error, the payload keeps them.
    async fn decode_payload(
        &mut self,
        record: &ConsumedRecord,
        part: RecordPart,
        bytes: Bytes,
    ) -> Payload {
        let failed = |error| Payload::failed(bytes.clone(), error);

        match (self.format_of(part).format, &*bytes) {
            (Format::Text, _) => Payload::decoded("text", bytes),
            (Format::Hex, _) => Payload::decoded("hex", bytes),
            (Format::Integer, [first, rest @ ..]) if [2, 4, 8].contains(&bytes.len()) => {
                // Big-endian, with the sign in the first byte.
                let number = rest.iter().fold(i64::from(first.cast_signed()), |number, byte| {
                    number << 8 | i64::from(*byte)
                });
                Payload::decoded("integer", number.to_string())
            }
            (Format::Integer, _) => {
                failed(format!("an integer has 2, 4 or 8 bytes, not {}", bytes.len()))
            }
            (Format::Protobuf, _) => {
                let json = self.transcoder.convert(&self.format_of(part).protobuf, bytes.clone());

                Box::pin(json).await.map_or_else(failed, |json| Payload::decoded("protobuf", json))
            }
            (Format::Auto, _) => match TaggedPayload::find(part, &bytes, &record.headers) {
                Ok(Some(tagged)) => Box::pin(self.decode_tagged(part, bytes, tagged)).await,
                Ok(None) => Payload::raw(Some(bytes)),
                Err(error) => failed(error),
            },
        }
    }

    async fn decode_tagged(
        &mut self,
        part: RecordPart,
        bytes: Bytes,
        tagged: TaggedPayload,
    ) -> Payload {
        let decoded = match self.registry.get().await {
            Ok(Some(registry)) => self.decode_with(&registry, part, &tagged).await,
            Ok(None) => return Payload::raw(Some(bytes)),
            Err(error) => Err(error),
        };

        let id = tagged.id;
        let failed = |error| Payload::failed(bytes, format!("schema {id}: {error}"));
        Payload { schema_id: Some(id), ..decoded.unwrap_or_else(failed) }
    }

    async fn decode_with(
        &mut self,
        registry: &SchemaRegistry,
        part: RecordPart,
        tagged: &TaggedPayload,
    ) -> Result<Payload, String> {
        let key = SchemaKey::new(tagged.id, &self.topic, part);
        let lookup = match registry.cached(&key) {
            Some(cached) => cached,
            None if self.failed_lookups >= FAILED_LOOKUPS_MAX => {
                return Err("too many schema lookups have failed".to_owned());
            }
            None => registry.load(key).await.inspect_err(|_| self.failed_lookups += 1),
        };
        let schema = lookup.map_err(|error| error.to_string())?;

        Ok(Payload::decoded(schema.format(), schema.decode(self.transcoder, tagged).await?))
    }
}

#[cfg(test)]
mod tests {
    use ottla_types::{Offset, PartitionIndex};

    use super::*;

    async fn decode(topic: &str, format: Format, key: &'static [u8]) -> (&'static str, String) {
        let mut record = ConsumedRecord::new(topic, PartitionIndex(0), Offset(0));
        record.key = Some(Bytes::from_static(key));
        let formats = Formats { key: format, value: Format::Auto, proto: None };
        let registry = Registry::Known(Ok(None));
        let decoded =
            Decoder::with(topic, &formats, registry, &Transcoder::default()).decode(&record).await;
        assert_eq!(decoded.value.format(), "null");
        let text = String::from_utf8_lossy(decoded.key.content.as_ref().unwrap()).into_owned();
        (decoded.key.format(), decoded.key.error.unwrap_or(text))
    }

    #[tokio::test]
    async fn formats_are_detected_or_follow_the_choice() {
        for (format, bytes, expected) in [
            (Format::Auto, &b" {\"a\":1}"[..], "json"),
            (Format::Auto, b"{\"a\":", "text"),
            (Format::Auto, b"", "text"),
            (Format::Auto, b"\0\0\0\0\0\0\0\x07", "hex"),
            (Format::Auto, b"\xff", "hex"),
            (Format::Text, b"\xff", "text"),
            (Format::Hex, b"{}", "hex"),
        ] {
            assert_eq!(decode("t", format, bytes).await.0, expected, "{bytes:?}");
        }
        assert_eq!(
            decode("t", Format::Integer, b"\xff\xff\xff\xfe").await,
            ("integer", "-2".to_owned())
        );
        assert_eq!(
            decode("t", Format::Integer, b"\x7f\xff\xff\xff\xff\xff\xff\xff").await.1,
            i64::MAX.to_string()
        );
        assert_eq!(
            decode("t", Format::Integer, b"abc").await.1,
            "an integer has 2, 4 or 8 bytes, not 3"
        );
    }

    #[tokio::test]
    async fn internal_topics_are_decoded() {
        let commit =
            decode("__consumer_offsets", Format::Auto, b"\0\x01\0\x01g\0\x01t\0\0\0\x02").await;
        assert_eq!(
            commit,
            (
                "internal",
                r#"{"type":"OffsetCommit","group":"g","topic":"t","partition":2}"#.to_owned()
            )
        );
        assert_eq!(
            decode("__consumer_offsets", Format::Auto, b"\0\x63").await,
            ("hex", "the record type is unknown".to_owned())
        );
    }
}
