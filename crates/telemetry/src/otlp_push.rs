//! Pushes all metrics and sampled request traces to an OpenTelemetry collector, if `ottla.otlp.endpoint` is set.
//!
//! A push is gzip-compressed protobuf over plain HTTP (port 4318 on most collectors), split into parts of one request
//! each. If the collector is busy, a part is retried after its `Retry-After` delay, or else with exponential backoff.
//! Parts that are unsent when the next push is due are dropped: counters are cumulative, and traces are only samples.

use std::sync::{Arc, Weak};
use std::time::Duration;

use ottla_config::HostPort;
use ottla_metrics::{write_otlp_parts, write_spans};
use ottla_record::{Compression, CompressionSettings, compress};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior};

use self::collector::{Collector, PushOutcome};
use crate::scrape::Scrape;
use crate::{Telemetry, VERSION};

mod collector;
mod response;

/// Size of a part before compression, in bytes. Collectors accept 20 MiB by default.
const PART_BYTES: usize = 4 << 20;
/// Minimum part size, in bytes. The part size is halved whenever the collector rejects a part as too large.
const MIN_PART_BYTES: usize = 64 << 10;
/// Maximum number of spans per part; each takes a few hundred bytes.
const SPANS_PER_PART: usize = 2_500;

/// One request to the collector.
pub(crate) struct ExportRequest {
    /// The OTLP signal, which ends the URL path: `metrics` or `traces`.
    signal: &'static str,
    body: Vec<u8>,
    is_compressed: bool,
}

/// Starts the push task, if `ottla.otlp.endpoint` is set.
pub fn start(telemetry: &Arc<Telemetry>) -> Option<JoinHandle<()>> {
    let (endpoint, interval) = telemetry.node.config.load().otlp.clone()?;
    Some(tokio::spawn(run(Arc::downgrade(telemetry), endpoint, interval)))
}

async fn run(telemetry: Weak<Telemetry>, endpoint: HostPort, interval: Duration) {
    let uri = format!("http://{endpoint}/v1");
    let mut collector = Collector::new(uri.clone());
    let mut part_bytes = PART_BYTES;
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut is_failing = false;

    loop {
        ticks.tick().await;
        // The collector may have requested a backoff longer than the interval.
        tokio::time::sleep_until(collector.earliest_retry_time()).await;
        let Some(telemetry) = telemetry.upgrade() else { return };

        // The sampling rate is a dynamic config.
        let every = telemetry.node.config.load().trace_every;
        telemetry.requests.traces.set_sample_rate(every);

        // Use a blocking thread, because rendering many partitions is slow.
        let compressed = collector.accepts_gzip();
        let encoded =
            tokio::task::spawn_blocking(move || encode_parts(&telemetry, part_bytes, compressed))
                .await;
        let Ok(parts) = encoded else { return };

        let outcome = collector.push(parts, Instant::now() + interval).await;
        if outcome == PushOutcome::TooLarge {
            part_bytes = (part_bytes / 2).max(MIN_PART_BYTES);
        }

        match outcome.error_message() {
            None if is_failing => {
                tracing::info!(uri, "pushes to the OTLP collector are succeeding again")
            }
            // Log only the first of consecutive failures.
            Some(error) if !is_failing => {
                tracing::warn!(
                    uri,
                    error,
                    "push to the OTLP collector failed or was partially rejected"
                );
            }
            _ => {}
        }
        is_failing = outcome.error_message().is_some();
    }
}

/// Encodes all metrics and the collected traces.
fn encode_parts(telemetry: &Telemetry, part_bytes: usize, compressed: bool) -> Vec<ExportRequest> {
    let scrape = Scrape::start(telemetry);
    let now = scrape.now;
    let time = scrape.unix_time;
    let started = ottla_sys::process_usage().map_or(time, |usage| usage.started);

    let instance = telemetry.node.identity.instance_id();
    let resource = [
        ("service.name", "ottla"),
        ("service.version", VERSION),
        ("service.instance.id", instance.as_str()),
        ("kafka.cluster.id", telemetry.node.cluster_id()),
    ];
    let metrics = write_otlp_parts(&scrape.registry, &resource, now, (started, time), part_bytes);
    drop(scrape);

    let mut encoded_bytes = 0;
    let metrics = metrics.inspect(|body| encoded_bytes += body.len());
    let spans = telemetry.requests.traces.take_spans();
    let traces = spans.chunks(SPANS_PER_PART).map(|spans| write_spans(&resource, spans));
    let metrics = metrics.map(|body| ExportRequest::new("metrics", body, compressed));
    let traces = traces.map(|body| ExportRequest::new("traces", body, compressed));
    let requests = metrics.chain(traces).collect();

    telemetry.memory.note_freed(encoded_bytes);
    requests
}

impl ExportRequest {
    fn new(signal: &'static str, body: Vec<u8>, compressed: bool) -> Self {
        let gzip = CompressionSettings::from(Compression::Gzip);
        match compressed.then(|| compress(gzip, &body)) {
            Some(Ok(body)) => Self { signal, body, is_compressed: true },
            _ => Self { signal, body, is_compressed: false },
        }
    }
}
