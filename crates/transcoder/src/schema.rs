//! A schema from a registry, ready to decode or to encode with.

use bytes::Bytes;
use ottla_serdes::SchemaType;
use serde::de::IgnoredAny;

use crate::conversion::{Conversion, ConversionSpec, Converted, SchemaText};
use crate::schema_id::with_prefix;
use crate::{TaggedPayload, Transcoder};

/// Decodes the payloads of one schema to JSON.
#[derive(Debug)]
pub struct SchemaDecoder {
    schema_type: SchemaType,
    /// `None` if the payloads are JSON already.
    conversion: Option<Conversion>,
}

/// Encodes JSON with one schema.
#[derive(Debug)]
pub struct SchemaEncoder {
    id: u32,
    conversion: Conversion,
}

impl SchemaDecoder {
    pub(crate) fn new(schema_type: SchemaType, schema: SchemaText) -> Self {
        let spec = match schema_type {
            SchemaType::Avro => Some(ConversionSpec::DecodeAvro(schema)),
            SchemaType::Protobuf => Some(ConversionSpec::DecodeProtobuf(schema)),
            _ => None,
        };

        Self { schema_type, conversion: spec.as_ref().map(Conversion::new) }
    }

    /// `avro`, `protobuf` or `json`.
    pub fn format(&self) -> &'static str {
        match self.schema_type {
            SchemaType::Avro => "avro",
            SchemaType::Protobuf => "protobuf",
            _ => "json",
        }
    }

    /// Decodes one payload.
    ///
    /// # Errors
    /// Returns a message if the schema or the payload is invalid, or exceeds a limit.
    pub async fn decode(&self, transcoder: &Transcoder, payload: &TaggedPayload) -> Converted {
        let mut results = self.decode_batch(transcoder, &[payload]).await;

        results.pop().expect("a batch has at least one result")
    }

    /// Decodes the first payloads, at least one, and as many as fit in one response of the child process.
    pub async fn decode_batch(
        &self,
        transcoder: &Transcoder,
        payloads: &[&TaggedPayload],
    ) -> Vec<Converted> {
        let input = |tagged: &&TaggedPayload| match self.schema_type {
            SchemaType::Protobuf => tagged.indexed_payload(),
            _ => tagged.payload(),
        };
        let inputs = payloads.iter().map(input);

        match &self.conversion {
            Some(conversion) => transcoder.convert_batch(conversion, &Vec::from_iter(inputs)).await,
            None => inputs.map(check_json).collect(),
        }
    }

    /// The memory that this takes, roughly.
    pub(crate) fn size(&self) -> usize {
        self.conversion.as_ref().map_or(0, |conversion| conversion.spec.len())
    }
}

/// Skipping over JSON does not recurse, so it needs no sandbox.
fn check_json(payload: Bytes) -> Converted {
    let text = std::str::from_utf8(&payload).map_err(|error| format!("invalid JSON: {error}"))?;
    serde_json::from_str::<IgnoredAny>(text).map_err(|error| format!("invalid JSON: {error}"))?;

    Ok(payload)
}

impl SchemaEncoder {
    /// Compiles the schema. `message` names a Protobuf message; the default is the first.
    ///
    /// # Errors
    /// Returns a message if the schema is invalid, or lacks the message.
    pub async fn compile(
        transcoder: &Transcoder,
        schema: SubjectSchema,
        message: Option<&str>,
    ) -> Result<Self, String> {
        let SubjectSchema { id, schema_type, text } = schema;

        let spec = match (schema_type, message) {
            (SchemaType::Protobuf, _) => {
                ConversionSpec::EncodeProtobuf { schema: text, message: message.map(str::to_owned) }
            }
            (_, Some(_)) => {
                return Err(format!("only Protobuf has messages, and the schema is {schema_type}"));
            }
            (SchemaType::Avro, None) => ConversionSpec::EncodeAvro(text),
            (_, None) => ConversionSpec::ValidateJson(text),
        };

        let conversion = Conversion::new(&spec);
        transcoder.compile(&conversion).await?;
        Ok(Self { id, conversion })
    }

    /// Encodes each JSON text as a key or a value that starts with the schema id. An error names the field.
    pub async fn encode_all(&self, transcoder: &Transcoder, texts: &[Bytes]) -> Vec<Converted> {
        let mut results = Vec::with_capacity(texts.len());

        while let Some(rest @ [_, ..]) = texts.get(results.len()..) {
            let batch = transcoder.convert_batch(&self.conversion, rest).await;
            results.extend(batch.into_iter().map(|payload| Ok(with_prefix(self.id, &payload?))));
        }
        results
    }
}

/// One version of a subject, with the schemas that it references.
#[derive(Debug)]
pub struct SubjectSchema {
    pub(crate) id: u32,
    pub(crate) schema_type: SchemaType,
    pub(crate) text: SchemaText,
}
