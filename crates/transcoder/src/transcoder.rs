//! The parent's side of the child process: starts it, has it compile schemas, and sends it batches of inputs.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::conversion::{
    COMPILE, CONVERT, Conversion, ConversionHash, Converted, SUCCESS, items, push_item,
};
use crate::sandbox::{MESSAGE_BYTES_MAX, Sandbox, SandboxFailure};

/// The most inputs in one request to the child process.
pub const BATCH_INPUTS_MAX: usize = 512;
/// The most bytes of input in one request, unless it has only one input.
pub const BATCH_BYTES_MAX: usize = 128 << 10;

const COMPILE_TIMEOUT: Duration = Duration::from_secs(5);
const CONVERT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a schema that has failed to compile is not tried again.
const FAILURE_BACKOFF: Duration = Duration::from_secs(60);
const FAILURES_MAX: usize = 256;
/// The child is replaced when it has compiled this many schemas, or has been idle for this long.
const COMPILED_MAX: usize = 256;
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs conversions in one child process, which is started when it is needed.
///
/// Use it only on threads that outlive it, because the kernel kills the child when the thread that started it ends.
#[derive(Default)]
pub struct Transcoder(Mutex<State>);

#[derive(Default)]
struct State {
    /// A call takes the process out, so that cancelling the call kills it.
    process: Option<Process>,
    failures: HashMap<ConversionHash, (String, Instant)>,
}

struct Process {
    sandbox: Sandbox,
    compiled: HashSet<ConversionHash>,
    used_at: Instant,
}

enum CallError {
    /// The schema cannot be used.
    Schema(String),
    Compiling(SandboxFailure),
    Converting(SandboxFailure),
}

impl Transcoder {
    /// Converts one input.
    ///
    /// # Errors
    /// Returns a message if the schema or the input is invalid, or exceeds a limit.
    pub async fn convert(&self, conversion: &Conversion, input: Bytes) -> Converted {
        let mut results = self.convert_batch(conversion, &[input]).await;

        results.pop().expect("a batch has at least one result")
    }

    /// Ends the process if it is idle.
    pub fn expire(&self) {
        if let Ok(mut state) = self.0.try_lock() {
            state.process.take_if(|it| it.used_at.elapsed() >= IDLE_TIMEOUT);
        }
    }

    pub(crate) async fn compile(&self, conversion: &Conversion) -> Result<(), String> {
        self.call(conversion, &[]).await.map(drop).map_err(|error| error.describe())
    }

    /// Converts the first inputs, at least one. Stopping early bounds the memory of the results.
    pub(crate) async fn convert_batch(
        &self,
        conversion: &Conversion,
        inputs: &[Bytes],
    ) -> Vec<Converted> {
        let batch = first_batch(inputs);
        if batch.iter().any(|input| input.len() > conversion.input_bytes_max) {
            let limit = conversion.input_bytes_max >> 20;
            return vec![Err(format!("payloads above {limit} MiB are not converted"))];
        }

        match self.call(conversion, batch).await {
            Ok(results) => results,
            Err(CallError::Converting(_)) if batch.len() > 1 => {
                self.convert_singly(conversion, batch).await
            }
            Err(error) => vec![Err(error.describe()); batch.len()],
        }
    }

    /// Keeps an input that crashes or stalls the process from failing the others in its batch.
    async fn convert_singly(&self, conversion: &Conversion, inputs: &[Bytes]) -> Vec<Converted> {
        let mut results = Vec::new();
        let mut output_bytes = 0;

        for input in inputs.chunks(1) {
            let called = self.call(conversion, input).await;
            let called = called.unwrap_or_else(|error| vec![Err(error.describe())]);

            output_bytes += called.iter().flatten().map(Bytes::len).sum::<usize>();
            results.extend(called);
            if output_bytes > MESSAGE_BYTES_MAX {
                break;
            }
        }
        results
    }

    async fn call(
        &self,
        conversion: &Conversion,
        inputs: &[Bytes],
    ) -> Result<Vec<Converted>, CallError> {
        let mut state = self.0.lock().await;
        state.failures.retain(|_, (_, at)| at.elapsed() < FAILURE_BACKOFF);
        if let Some((message, _)) = state.failures.get(&conversion.hash) {
            return Err(CallError::Schema(message.clone()));
        }

        let result = Box::pin(state.call(conversion, inputs)).await;
        if let Err(error @ (CallError::Schema(_) | CallError::Compiling(_))) = &result
            && state.failures.len() < FAILURES_MAX
        {
            state.failures.insert(conversion.hash, (error.describe(), Instant::now()));
        }
        result
    }
}

fn first_batch(inputs: &[Bytes]) -> &[Bytes] {
    let mut bytes = 0;
    let fitting = inputs.iter().take(BATCH_INPUTS_MAX).take_while(|input| {
        bytes += input.len();
        bytes <= BATCH_BYTES_MAX
    });

    inputs.get(..fitting.count().max(1)).unwrap_or_default()
}

impl State {
    async fn call(
        &mut self,
        conversion: &Conversion,
        inputs: &[Bytes],
    ) -> Result<Vec<Converted>, CallError> {
        // An old process may have been killed, or have spent its memory on other schemas.
        if let Some(old) = self.process.take().filter(|it| it.compiled.len() < COMPILED_MAX) {
            match self.call_in(old, conversion, inputs).await {
                Err(
                    CallError::Compiling(SandboxFailure::Crashed)
                    | CallError::Converting(SandboxFailure::Crashed),
                ) => {}
                result => return result,
            }
        }

        let sandbox = Sandbox::start().map_err(|error| {
            CallError::Schema(format!("failed to start the transcoder process: {error}"))
        })?;
        let new = Process { sandbox, compiled: HashSet::new(), used_at: Instant::now() };

        self.call_in(new, conversion, inputs).await
    }

    /// Keeps `process` for the next call, unless it fails.
    async fn call_in(
        &mut self,
        mut process: Process,
        conversion: &Conversion,
        inputs: &[Bytes],
    ) -> Result<Vec<Converted>, CallError> {
        process.used_at = Instant::now();

        if !process.compiled.contains(&conversion.hash) {
            let request: [&[u8]; 3] = [&[COMPILE], &conversion.hash, &conversion.spec];
            let response = process.sandbox.call(&request, COMPILE_TIMEOUT).await;

            if let Some(Err(message)) = parse_results(response.map_err(CallError::Compiling)?).pop()
            {
                self.process = Some(process);
                return Err(CallError::Schema(message));
            }
            process.compiled.insert(conversion.hash);
        }

        let mut list = Vec::new();
        inputs.iter().for_each(|input| push_item(&mut list, &[input]));
        let request: [&[u8]; 3] = [&[CONVERT], &conversion.hash, &list];
        let response = process.sandbox.call(&request, CONVERT_TIMEOUT).await;

        // Callers repeat the call until every input has a result, so it must make progress.
        let results = parse_results(response.map_err(CallError::Converting)?);
        if !(inputs.len().min(1)..=inputs.len()).contains(&results.len()) {
            return Err(CallError::Converting(SandboxFailure::Crashed));
        }

        self.process = Some(process);
        Ok(results)
    }
}

fn parse_results(response: Vec<u8>) -> Vec<Converted> {
    let response = Bytes::from(response);
    let parse = |item: &[u8]| match item {
        [SUCCESS, output @ ..] => Ok(response.slice_ref(output)),
        other => Err(String::from_utf8_lossy(other.get(1..).unwrap_or_default()).into_owned()),
    };

    items(&response).map(parse).collect()
}

impl CallError {
    fn describe(&self) -> String {
        let (work, failure) = match self {
            Self::Schema(message) => return message.clone(),
            Self::Compiling(failure) => ("compiling the schema", failure),
            Self::Converting(failure) => ("converting the record", failure),
        };

        match failure {
            SandboxFailure::TimedOut => format!("{work} took too long"),
            SandboxFailure::Crashed => format!(
                "{work} crashed the transcoder process; it may be too large or nested too deeply"
            ),
        }
    }
}
