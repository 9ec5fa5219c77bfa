//! Measures one request from the arrival of its frame to its response.

use std::sync::Arc;
use std::time::Duration;

use ottla_codec::ErrorTally;
use ottla_metrics::{OneRequest, Phases};
use ottla_telemetry::{Sender, Traced, TracedRequest};
use ottla_types::{ErrorCode, MonoTime};

use crate::parts::Parts;
use crate::request::RequestContext;

/// Measures one request from the arrival of its frame to its response.
pub(crate) struct RequestTimer {
    parts: Arc<Parts>,
    request: Arc<OneRequest>,
    version: i16,
    bytes: u64,
    received: MonoTime,
    begun: MonoTime,
    local: Option<Duration>,
    /// The client's throttle time.
    throttle: Duration,
    sender: Sender,
    traced: Option<Box<Traced>>,
}

impl RequestTimer {
    /// Starts the measurement, before the handler is called.
    pub(crate) fn start(parts: &Arc<Parts>, ctx: &RequestContext, sender: Sender) -> Self {
        Self {
            parts: parts.clone(),
            request: parts.telemetry.requests.request(ctx.api, sender),
            version: ctx.version,
            bytes: ctx.bytes,
            received: ctx.received,
            begun: ctx.begun,
            local: None,
            throttle: Duration::ZERO,
            sender,
            traced: parts.telemetry.requests.traces.sample(|| TracedRequest {
                api: ctx.api,
                version: ctx.version,
                client_id: ctx.client(),
                peer: ctx.peer,
                bytes: ctx.bytes,
            }),
        }
    }

    /// Ends the local processing time; the rest counts as remote time.
    pub(crate) fn waits(&mut self) {
        self.local = Some(self.parts.node.clock.now().since(self.begun));
    }

    /// The node's components.
    pub(crate) fn parts(&self) -> &Arc<Parts> {
        &self.parts
    }

    /// The request's processing time so far, excluding waits.
    pub(crate) fn worked(&self, now: MonoTime) -> Duration {
        self.local.unwrap_or_else(|| now.since(self.begun))
    }

    /// The sender of the request.
    pub(crate) fn sender(&self) -> Sender {
        self.sender
    }

    /// Sets the client's throttle time.
    pub(crate) fn throttled(&mut self, wait: Duration) {
        self.throttle = wait;
    }

    /// Ends the measurement and counts the response's error codes, including NONE.
    pub(crate) fn answered(&self, errors: Option<&ErrorTally>) {
        for (code, count) in errors.into_iter().flat_map(ErrorTally::iter) {
            let error = ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError);
            self.request.errors(error.name(), count);
        }
        let now = self.parts.node.clock.now();
        let worked = now.since(self.begun);
        let local = self.local.unwrap_or(worked);
        let phases = Phases {
            queue: self.begun.since(self.received),
            local,
            remote: worked.saturating_sub(local),
            throttle: self.throttle,
        };
        self.request.answered(self.version, self.bytes, &phases);
        if let Some(traced) = &self.traced {
            let (traces, clock) = (&self.parts.telemetry.requests.traces, self.parts.node.clock);
            traces.end(traced, clock, self.received, &phases, errors);
        }
    }
}
