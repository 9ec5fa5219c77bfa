//! The decoder process: compiles schemas and decodes payloads, as its parent requests.

use std::collections::HashMap;
use std::io;

use super::avro::AvroSchema;
use super::protobuf::ProtobufSchema;
use super::{COMPILE, DECODE, SUCCESS, SchemaHash, SchemaSource, protobuf_wire};
use crate::sandbox::{self, MESSAGE_BYTES_MAX};

const FAILURE: u8 = 1;
/// An error may quote its input.
const ERROR_BYTES_MAX: usize = 500;

enum CompiledSchema {
    Avro(AvroSchema),
    Protobuf(ProtobufSchema),
    ProtobufWire,
}

/// Runs the decoder process of the console in process `parent`. A program that serves the console must call this, and
/// nothing else, if its first argument is [`SANDBOX_ARGUMENT`](crate::SANDBOX_ARGUMENT).
///
/// # Errors
/// Fails if the process cannot be limited, or its connection to the parent breaks.
pub fn run_decoder(parent: u32) -> io::Result<()> {
    let mut schemas = HashMap::new();

    sandbox::serve(parent, move |request| {
        let (status, mut text) = match handle(&mut schemas, request) {
            Ok(json) if json.len() < MESSAGE_BYTES_MAX => (SUCCESS, json),
            Ok(_) => (FAILURE, "the decoded record is too large".to_owned()),
            Err(message) => (FAILURE, message),
        };

        if status == FAILURE {
            text.truncate(text.floor_char_boundary(ERROR_BYTES_MAX));
        }
        [&[status], text.as_bytes()].concat()
    })
}

fn handle(
    schemas: &mut HashMap<SchemaHash, CompiledSchema>,
    request: &[u8],
) -> Result<String, String> {
    const MALFORMED: &str = "the request to the decoder process is malformed";

    let (operation, rest) = request.split_first().ok_or(MALFORMED)?;
    let (hash, body) = rest.split_first_chunk().ok_or(MALFORMED)?;

    match (*operation, schemas.get(hash)) {
        (COMPILE, _) => {
            let source = serde_json::from_slice(body).map_err(|_| MALFORMED)?;
            schemas.insert(*hash, compile(source)?);
            Ok(String::new())
        }
        (DECODE, Some(CompiledSchema::Avro(schema))) => schema.to_json(body),
        (DECODE, Some(CompiledSchema::Protobuf(schema))) => schema.to_json(body),
        (DECODE, Some(CompiledSchema::ProtobufWire)) => protobuf_wire::to_json(body),
        _ => Err(MALFORMED.to_owned()),
    }
}

fn compile(source: SchemaSource) -> Result<CompiledSchema, String> {
    Ok(match source {
        SchemaSource::Avro { text, references } => {
            CompiledSchema::Avro(AvroSchema::parse(&text, &references)?)
        }
        SchemaSource::Protobuf { text, references } => {
            CompiledSchema::Protobuf(ProtobufSchema::parse(&text, references)?)
        }
        SchemaSource::PastedProtobuf { text, message } => {
            CompiledSchema::Protobuf(ProtobufSchema::parse_pasted(&text, &message)?)
        }
        SchemaSource::ProtobufWire => CompiledSchema::ProtobufWire,
    })
}
