//! Samples one in every N requests as a span for an OpenTelemetry collector.
//!
//! If `ottla.otlp.trace.every` is not set, a request costs only one atomic load.

use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use ottla_codec::ErrorTally;
use ottla_metrics::{Phases, Span};
use ottla_node_context::Clock;
use ottla_protocol::ApiKey;
use ottla_types::{ErrorCode, MonoTime};
use parking_lot::Mutex;

/// Maximum number of spans queued for the next push; further spans are dropped.
const MAX_QUEUED_SPANS: usize = 10_000;

/// Maximum number of client id characters in a span, since clients control the length.
const MAX_CLIENT_ID_CHARS: usize = 100;

/// The sampling rate and the collected spans.
#[derive(Debug, Default)]
pub struct RequestTracer {
    /// One in this many requests is traced; 0 disables tracing.
    every: AtomicU64,
    requests: AtomicU64,
    spans: Mutex<Vec<Span>>,
}

/// The request attributes recorded in a span.
#[derive(Clone, Copy, Debug)]
pub struct TracedRequest<'a> {
    /// The API.
    pub api: ApiKey,
    /// The API version.
    pub version: i16,
    /// Client id.
    pub client_id: &'a str,
    /// Address of the client.
    pub peer: SocketAddr,
    /// Size of the request frame.
    pub bytes: u64,
}

/// The span of a sampled request.
#[derive(Debug)]
pub struct RequestSpan(Span);

impl RequestTracer {
    /// Sets the sampling rate to one in `every` requests.
    pub fn set_sample_rate(&self, every: u64) {
        self.every.store(every, Relaxed);
    }

    /// Returns a span if this request is sampled; `request` is called only in that case.
    pub fn sample<'a>(
        &self,
        request: impl FnOnce() -> TracedRequest<'a>,
    ) -> Option<Box<RequestSpan>> {
        let every = self.every.load(Relaxed);
        if every == 0 || !self.requests.fetch_add(1, Relaxed).is_multiple_of(every) {
            return None;
        }
        let request = request();
        let attributes = vec![
            ("messaging.system", "kafka".to_owned()),
            ("messaging.client.id", request.client_id.chars().take(MAX_CLIENT_ID_CHARS).collect()),
            ("client.address", request.peer.ip().to_string()),
            ("kafka.api.version", request.version.to_string()),
            ("kafka.request.bytes", request.bytes.to_string()),
        ];
        Some(Box::new(RequestSpan(Span {
            id: ottla_sys::random_bytes(),
            name: request.api.name().to_owned(),
            began: Default::default(),
            took: Default::default(),
            attributes,
            error: None,
        })))
    }

    /// Completes a request's span once the response is ready, and queues it for the next push.
    pub fn finish_span(
        &self,
        request_span: &RequestSpan,
        clock: Clock,
        received: MonoTime,
        phases: &Phases,
        errors: Option<&ErrorTally>,
    ) {
        let mut span = request_span.0.clone();
        span.took = clock.now().since(received);
        let wall = u64::try_from(clock.wall().as_millis()).unwrap_or_default();
        span.began = std::time::Duration::from_millis(wall).saturating_sub(span.took);
        let parts = [("kafka.local.us", phases.local), ("kafka.remote.us", phases.remote)];
        let parts = parts.map(|(name, time)| (name, time.as_micros().to_string()));
        span.attributes.extend(parts);
        let failure = |(code, _): (i16, u64)| {
            ErrorCode::from_code(code).filter(|code| *code != ErrorCode::None)
        };
        span.error = errors.and_then(|errors| errors.iter().find_map(failure)).map(ErrorCode::name);
        let mut spans = self.spans.lock();
        if spans.len() < MAX_QUEUED_SPANS {
            spans.push(span);
        }
    }

    /// Takes the spans that were collected since the last call.
    pub fn take_spans(&self) -> Vec<Span> {
        std::mem::take(&mut self.spans.lock())
    }
}
