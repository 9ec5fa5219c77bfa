//! Decodes Avro and Protobuf to JSON.
//!
//! Any producer can choose schemas and records, and the libraries that parse them are recursive and have no
//! limits. They therefore run only in a [sandbox](crate::sandbox); everything below [`child`] belongs there.

mod avro;
mod child;
mod known_imports;
mod proto_source;
mod protobuf;
mod protobuf_wire;
mod registry;

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::sandbox::{Sandbox, SandboxFailure};

pub use child::run_decoder;
pub(crate) use registry::RegisteredSchema;
pub use registry::SchemaRegistry;

const COMPILE_TIMEOUT: Duration = Duration::from_secs(5);
const DECODE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a schema that has failed to compile is not tried again.
const FAILURE_BACKOFF: Duration = Duration::from_secs(60);
const FAILURES_MAX: usize = 256;
/// The child is replaced when it has compiled this many schemas, or has been idle for this long.
const COMPILED_MAX: usize = 256;
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Decoding can take fifty times the payload's size in memory.
const PAYLOAD_BYTES_MAX: usize = 2 << 20;

/// A request is one of these bytes, the schema's hash, and its source as JSON or a payload.
const COMPILE: u8 = 0;
const DECODE: u8 = 1;
/// A response is this byte and the JSON, or another byte and the error message.
const SUCCESS: u8 = 0;

type SchemaHash = [u8; 32];
/// The names and texts of referenced schemas, each after those that it references.
type References = Vec<(String, String)>;

#[derive(Deserialize, Serialize)]
pub(crate) enum SchemaSource {
    Avro {
        text: String,
        references: References,
    },
    /// From a registry, so that each payload starts with the indexes of its message.
    Protobuf {
        text: String,
        references: References,
    },
    /// From a user. An empty `message` selects the first.
    PastedProtobuf {
        text: String,
        message: String,
    },
    /// No schema: fields are shown by their numbers.
    ProtobufWire,
}

/// A schema that is ready to be sent to the child.
pub(crate) struct Schema {
    hash: SchemaHash,
    source: Vec<u8>,
    /// The name of its format, for the page.
    pub(crate) format: &'static str,
}

impl Schema {
    pub(crate) fn new(source: &SchemaSource) -> Self {
        let format = if matches!(source, SchemaSource::Avro { .. }) { "avro" } else { "protobuf" };
        let source = serde_json::to_vec(source).expect("a source has only strings");

        Self { hash: Sha256::digest(&source).into(), source, format }
    }
}

/// The console's one child process, which is started when a record needs it.
#[derive(Default)]
pub(crate) struct SchemaDecoder(Mutex<DecoderState>);

#[derive(Default)]
struct DecoderState {
    /// A call takes the process out, so that cancelling the call kills it.
    process: Option<DecoderProcess>,
    failures: HashMap<SchemaHash, (String, Instant)>,
}

struct DecoderProcess {
    sandbox: Sandbox,
    compiled: HashSet<SchemaHash>,
    used_at: Instant,
}

enum DecodeError {
    /// The schema cannot be used.
    Schema(String),
    Payload(String),
}

impl SchemaDecoder {
    pub(crate) async fn decode(&self, schema: &Schema, payload: &[u8]) -> Result<Bytes, String> {
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(format!("payloads above {} MiB are not decoded", PAYLOAD_BYTES_MAX >> 20));
        }

        let mut state = self.0.lock().await;
        state.failures.retain(|_, (_, at)| at.elapsed() < FAILURE_BACKOFF);
        if let Some((message, _)) = state.failures.get(&schema.hash) {
            return Err(message.clone());
        }

        match state.decode(schema, payload).await {
            Ok(json) => Ok(json),
            Err(DecodeError::Payload(message)) => Err(message),
            Err(DecodeError::Schema(message)) => {
                if state.failures.len() < FAILURES_MAX {
                    state.failures.insert(schema.hash, (message.clone(), Instant::now()));
                }
                Err(message)
            }
        }
    }

    /// Ends the process if it is idle.
    pub(crate) fn expire(&self) {
        if let Ok(mut state) = self.0.try_lock() {
            state.process.take_if(|it| it.used_at.elapsed() >= IDLE_TIMEOUT);
        }
    }
}

impl DecoderState {
    async fn decode(&mut self, schema: &Schema, payload: &[u8]) -> Result<Bytes, DecodeError> {
        // An old process may have been killed, or have spent its memory on other schemas.
        if let Some(old) = self.process.take().filter(|it| it.compiled.len() < COMPILED_MAX) {
            match self.decode_in(old, schema, payload).await {
                Err((_, Some(SandboxFailure::Crashed))) => {}
                result => return result.map_err(|(error, _)| error),
            }
        }

        let sandbox = Sandbox::start().map_err(|error| {
            DecodeError::Schema(format!("failed to start the decoder process: {error}"))
        })?;
        let new = DecoderProcess { sandbox, compiled: HashSet::new(), used_at: Instant::now() };

        self.decode_in(new, schema, payload).await.map_err(|(error, _)| error)
    }

    /// Keeps `process` for the next call, unless it fails.
    async fn decode_in(
        &mut self,
        mut process: DecoderProcess,
        schema: &Schema,
        payload: &[u8],
    ) -> Result<Bytes, (DecodeError, Option<SandboxFailure>)> {
        process.used_at = Instant::now();

        if !process.compiled.contains(&schema.hash) {
            let request: [&[u8]; 3] = [&[COMPILE], &schema.hash, &schema.source];
            let response =
                process.sandbox.call(&request, COMPILE_TIMEOUT).await.map_err(|failure| {
                    (DecodeError::Schema(describe(failure, "compiling the schema")), Some(failure))
                })?;

            if let Err(message) = parse_response(response) {
                self.process = Some(process);
                return Err((DecodeError::Schema(message), None));
            }
            process.compiled.insert(schema.hash);
        }

        let request: [&[u8]; 3] = [&[DECODE], &schema.hash, payload];
        let response = process.sandbox.call(&request, DECODE_TIMEOUT).await.map_err(|failure| {
            (DecodeError::Payload(describe(failure, "decoding the record")), Some(failure))
        })?;

        self.process = Some(process);
        parse_response(response).map_err(|message| (DecodeError::Payload(message), None))
    }
}

fn parse_response(response: Vec<u8>) -> Result<Bytes, String> {
    match response.as_slice() {
        [SUCCESS, ..] => Ok(Bytes::from(response).slice(1..)),
        other => Err(String::from_utf8_lossy(other.get(1..).unwrap_or_default()).into_owned()),
    }
}

fn describe(failure: SandboxFailure, work: &str) -> String {
    match failure {
        SandboxFailure::TimedOut => format!("{work} took too long"),
        SandboxFailure::Crashed => {
            format!("{work} crashed the decoder process; it may be too large or nested too deeply")
        }
    }
}
