//! What the parent asks of the child process, and the messages between the two.
//!
//! A request is an operation, the hash of a conversion, and either its specification as JSON or a list of inputs. A
//! response is a list of results, each a status and the output or an error message. Every item of a list follows its
//! big-endian 32-bit length.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

pub(crate) const COMPILE: u8 = 0;
pub(crate) const CONVERT: u8 = 1;
pub(crate) const SUCCESS: u8 = 0;
pub(crate) const FAILURE: u8 = 1;

pub(crate) type ConversionHash = [u8; 32];
/// The names and texts of referenced schemas, each after those that it references.
pub(crate) type References = Vec<(String, String)>;

/// The output for one input, or why there is none.
pub type Converted = Result<Bytes, String>;

/// A conversion to or from JSON that is ready to be sent to the child process.
#[derive(Debug)]
pub struct Conversion {
    pub(crate) hash: ConversionHash,
    pub(crate) spec: Vec<u8>,
    pub(crate) input_bytes_max: usize,
}

#[derive(Deserialize, Serialize)]
pub(crate) enum ConversionSpec {
    DecodeAvro(SchemaText),
    /// Each payload starts with the indexes of its message.
    DecodeProtobuf(SchemaText),
    DecodePastedProtobuf {
        text: String,
        message: String,
    },
    DecodeProtobufWire,
    EncodeAvro(SchemaText),
    EncodeProtobuf {
        schema: SchemaText,
        message: Option<String>,
    },
    ValidateJson(SchemaText),
}

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct SchemaText {
    pub(crate) text: String,
    pub(crate) references: References,
}

impl Conversion {
    /// Decodes one message of a `.proto` file. An empty `message` selects the first that no other one uses.
    pub fn decode_protobuf(text: String, message: String) -> Self {
        Self::new(&ConversionSpec::DecodePastedProtobuf { text, message })
    }

    /// Decodes Protobuf without a schema, so that fields are named by their numbers.
    pub fn decode_protobuf_wire() -> Self {
        Self::new(&ConversionSpec::DecodeProtobufWire)
    }

    pub(crate) fn new(spec: &ConversionSpec) -> Self {
        // Decoding can take fifty times a payload's size in memory. JSON is less dense.
        let input_bytes_max = match spec {
            ConversionSpec::EncodeAvro(_)
            | ConversionSpec::EncodeProtobuf { .. }
            | ConversionSpec::ValidateJson(_) => 8 << 20,
            _ => 2 << 20,
        };
        let spec = serde_json::to_vec(spec).expect("a specification has only strings");

        Self { hash: Sha256::digest(&spec).into(), spec, input_bytes_max }
    }
}

/// Appends one item, which consists of `parts`, to a list.
pub(crate) fn push_item(list: &mut Vec<u8>, parts: &[&[u8]]) {
    let length: usize = parts.iter().map(|part| part.len()).sum();

    list.extend(u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
    parts.iter().for_each(|part| list.extend_from_slice(part));
}

/// The items of a list, up to the first that is cut off.
pub(crate) fn items(mut list: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = list.split_first_chunk()?;
        let (item, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;

        list = rest;
        Some(item)
    })
}
