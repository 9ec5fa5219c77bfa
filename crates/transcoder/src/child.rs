//! The child process: compiles schemas and converts payloads, as its parent requests.
//!
//! The libraries that parse schemas and payloads are recursive and have no limits, so the modules below this one must
//! run only there.

mod avro;
mod avro_encode;
mod avro_logical;
mod json_numbers;
mod json_path;
mod known_imports;
mod proto_source;
mod protobuf;
mod protobuf_encode;
mod protobuf_wire;
#[cfg(test)]
mod round_trips;

use std::collections::HashMap;
use std::io;

use ottla_serdes::{Budget, Import, Origin, Schema, SchemaType};

use self::avro::AvroSchema;
use self::protobuf::ProtobufSchema;
use self::protobuf_encode::ProtobufEncoder;
use crate::conversion::{
    COMPILE, CONVERT, ConversionHash, ConversionSpec, FAILURE, SUCCESS, SchemaText, items,
    push_item,
};
use crate::sandbox::{self, MESSAGE_BYTES_MAX};

/// An error may quote its input.
const ERROR_BYTES_MAX: usize = 500;
/// A result's length and status.
const RESULT_OVERHEAD_BYTES: usize = 5;
const MALFORMED: &str = "the request to the transcoder process is malformed";

type Output = Result<Vec<u8>, String>;
type Converter = Box<dyn Fn(&[u8]) -> Output + Send>;

/// Runs the child process of the [`Transcoder`](crate::Transcoder) in process `parent`. A program that has one must
/// call this, and nothing else, if its first argument is [`SANDBOX_ARGUMENT`](crate::SANDBOX_ARGUMENT).
///
/// # Errors
/// Fails if the process cannot be limited, or its connection to the parent breaks.
pub fn run_child(parent: u32) -> io::Result<()> {
    let mut converters = HashMap::new();

    sandbox::serve(parent, move |request| {
        handle(&mut converters, request).unwrap_or_else(|message| respond([Err(message)]))
    })
}

fn handle(converters: &mut HashMap<ConversionHash, Converter>, request: &[u8]) -> Output {
    let (operation, rest) = request.split_first().ok_or(MALFORMED)?;
    let (hash, body) = rest.split_first_chunk().ok_or(MALFORMED)?;

    match (*operation, converters.get(hash)) {
        (COMPILE, _) => {
            let spec = serde_json::from_slice(body).map_err(|_| MALFORMED)?;
            converters.insert(*hash, compile(spec)?);
            Ok(Vec::new())
        }
        (CONVERT, Some(convert)) => Ok(respond(items(body).map(convert))),
        _ => Err(MALFORMED.to_owned()),
    }
}

/// The response with as many results as fit, which is at least one.
fn respond(results: impl IntoIterator<Item = Output>) -> Vec<u8> {
    let fits =
        |used: usize, bytes: &[u8]| used + RESULT_OVERHEAD_BYTES + bytes.len() <= MESSAGE_BYTES_MAX;
    let mut response = Vec::new();

    for result in results {
        let (status, bytes) = match result {
            Ok(output) if fits(0, &output) => (SUCCESS, output),
            Ok(_) => (FAILURE, "the converted record is too large".into()),
            Err(mut message) => {
                message.truncate(message.floor_char_boundary(ERROR_BYTES_MAX));
                (FAILURE, message.into())
            }
        };

        if !fits(response.len(), &bytes) {
            break;
        }
        push_item(&mut response, &[&[status], &bytes]);
    }
    response
}

fn compile(spec: ConversionSpec) -> Result<Converter, String> {
    let protobuf_decoder = |schema: ProtobufSchema| -> Converter {
        Box::new(move |payload| schema.to_json(payload).map(Vec::from))
    };

    Ok(match spec {
        ConversionSpec::DecodeAvro(SchemaText { text, references }) => {
            let schema = AvroSchema::parse(&text, &references)?;
            Box::new(move |payload| schema.to_json(payload).map(Vec::from))
        }
        ConversionSpec::DecodeProtobuf(SchemaText { text, references }) => {
            protobuf_decoder(ProtobufSchema::parse(&text, references)?)
        }
        ConversionSpec::DecodePastedProtobuf { text, message } => {
            protobuf_decoder(ProtobufSchema::parse_pasted(&text, &message)?)
        }
        ConversionSpec::DecodeProtobufWire => {
            Box::new(|payload| protobuf_wire::to_json(payload).map(Vec::from))
        }
        ConversionSpec::EncodeAvro(SchemaText { text, references }) => {
            let schema = AvroSchema::parse(&text, &references)?;
            Box::new(move |json| avro_encode::encode(&schema, json))
        }
        ConversionSpec::EncodeProtobuf { schema, message } => {
            let schema = ProtobufSchema::parse(&schema.text, schema.references)?;
            let encoder = ProtobufEncoder::new(&schema.file, message.as_deref())?;
            Box::new(move |json| encoder.encode(json))
        }
        ConversionSpec::ValidateJson(schema) => json_validator(&schema)?,
    })
}

fn json_validator(schema: &SchemaText) -> Result<Converter, String> {
    let imports = schema.references.iter().map(|(name, text)| Import::new(name, text));
    let schema =
        Schema::parse(SchemaType::Json, &schema.text, &Vec::from_iter(imports), Origin::Stored)
            .map_err(|error| format!("invalid JSON schema: {error}"))?;

    Ok(Box::new(move |json| {
        let json = json.trim_ascii();
        let validated = schema.validate(&[], json, &mut Budget::for_payload(json.len()));

        validated.map(|()| json.to_vec()).map_err(|error| error.to_string())
    }))
}
