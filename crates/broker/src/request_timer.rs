//! Measures one request from the arrival of its frame to its response.

use std::sync::Arc;
use std::time::Duration;

use ottla_codec::ErrorTally;
use ottla_metrics::Phases;
use ottla_protocol::ApiKey;
use ottla_telemetry::{RequestSender, RequestSpan, TracedRequest};
use ottla_types::{ErrorCode, MonoTime};

use crate::parts::NodeParts;
use crate::request::RequestContext;

pub(crate) struct RequestTimer {
    parts: Arc<NodeParts>,
    api: ApiKey,
    version: i16,
    bytes: u64,
    received: MonoTime,
    started: MonoTime,
    local: Option<Duration>,
    throttle: Duration,
    sender: RequestSender,
    traced: Option<Box<RequestSpan>>,
}

impl RequestTimer {
    /// Starts the measurement, before the handler is called.
    pub(crate) fn start(
        parts: &Arc<NodeParts>,
        ctx: &RequestContext,
        sender: RequestSender,
    ) -> Self {
        Self {
            parts: parts.clone(),
            api: ctx.api,
            version: ctx.version,
            bytes: ctx.bytes,
            received: ctx.received,
            started: ctx.started,
            local: None,
            throttle: Duration::ZERO,
            sender,
            traced: parts.telemetry.requests.traces.sample(|| TracedRequest {
                api: ctx.api,
                version: ctx.version,
                client_id: ctx.client_id_or_empty(),
                peer: ctx.peer,
                bytes: ctx.bytes,
            }),
        }
    }

    /// Counts only `share` of the time so far as the request's own. The rest was spent on others, and is queue time.
    pub(crate) fn limit_local_time_to(&mut self, share: Duration) {
        // One reading for the whole group would charge each request for the responses before its own.
        let now = self.parts.node.clock.now();
        let share_nanos = u64::try_from(share.as_nanos()).unwrap_or(u64::MAX);
        let own_start = MonoTime::from_nanos(now.as_nanos().saturating_sub(share_nanos));

        self.started = self.started.max(own_start);
    }

    /// Ends the local processing time; the rest counts as remote time.
    pub(crate) fn end_local_time(&mut self) {
        self.local = Some(self.parts.node.clock.now().since(self.started));
    }

    pub(crate) fn parts(&self) -> &Arc<NodeParts> {
        &self.parts
    }

    /// The request's processing time so far, excluding waits.
    pub(crate) fn local_time(&self, now: MonoTime) -> Duration {
        self.local.unwrap_or_else(|| now.since(self.started))
    }

    pub(crate) fn sender(&self) -> RequestSender {
        self.sender
    }

    pub(crate) fn set_throttle_time(&mut self, wait: Duration) {
        self.throttle = wait;
    }

    /// Ends the measurement and counts the response's error codes, including NONE.
    pub(crate) fn finish(&self, errors: Option<&ErrorTally>) {
        let metrics = self.parts.telemetry.requests.for_api(self.api, self.sender);
        for (code, count) in errors.into_iter().flat_map(ErrorTally::iter) {
            let error = ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError);
            metrics.record_errors(error.name(), count);
        }

        let now = self.parts.node.clock.now();
        let elapsed = now.since(self.started);
        let local = self.local.unwrap_or(elapsed);
        let phases = Phases {
            queue: self.started.since(self.received),
            local,
            remote: elapsed.saturating_sub(local),
            throttle: self.throttle,
        };
        metrics.record_request(self.version, self.bytes, &phases);

        if let Some(traced) = &self.traced {
            let traces = &self.parts.telemetry.requests.traces;
            let clock = self.parts.node.clock;
            traces.finish_span(traced, clock, self.received, &phases, errors);
        }
    }
}
