//! Pushes all metrics and sampled request traces to an OpenTelemetry collector, if `ottla.otlp.endpoint` is set.
//!
//! Uses protobuf over plain HTTP (port 4318 on most collectors), gzip-compressed and split into parts small enough for
//! any collector. If the collector is busy, a part is retried after the delay it specifies, or else with exponential
//! backoff, until the next push is due. The rest is then dropped: the next push carries the same counters, and traces
//! are only samples.

use std::sync::{Arc, Weak};
use std::time::Duration;

use ottla_config::HostPort;
use ottla_metrics::{write_otlp_parts, write_spans};
use ottla_record::{Compression, CompressionSettings, compress};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior};

use self::collector::{Collector, Outcome};
use crate::{Telemetry, VERSION};

mod answer;
mod collector;

/// Size of a part before compression, in bytes. Collectors accept 20 MiB by default.
const PART_BYTES: usize = 4 << 20;
/// Minimum part size; parts do not shrink further even if the collector still rejects them.
const PART_BYTES_MIN: usize = 64 << 10;
/// Maximum number of spans per part; each takes a few hundred bytes.
const PART_SPANS: usize = 2_500;

/// One request to the collector.
pub(crate) struct Part {
    /// `metrics` or `traces`.
    what: &'static str,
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
    let mut fails = false;
    loop {
        ticks.tick().await;
        // The collector may have requested a backoff longer than the interval.
        tokio::time::sleep_until(collector.not_before()).await;
        let Some(telemetry) = telemetry.upgrade() else { return };
        // The sampling rate is a dynamic config.
        let every = telemetry.node.config.load().trace_every;
        telemetry.requests.traces.set_every(every);
        // Use a blocking thread, because rendering many partitions is slow.
        let compressed = collector.takes_gzip();
        let written =
            tokio::task::spawn_blocking(move || written(&telemetry, part_bytes, compressed)).await;
        let Ok(parts) = written else { return };
        let outcome = collector.push(parts, Instant::now() + interval).await;
        if outcome == Outcome::TooLarge {
            part_bytes = (part_bytes / 2).max(PART_BYTES_MIN);
        }
        match outcome.complaint() {
            None if fails => {
                tracing::info!(uri, "pushes to the OTLP collector are succeeding again")
            }
            // Log only the first of consecutive failures.
            Some(error) if !fails => {
                tracing::warn!(
                    uri,
                    error,
                    "push to the OTLP collector failed or was partially rejected"
                );
            }
            _ => {}
        }
        fails = outcome.complaint().is_some();
    }
}

/// Encodes all metrics and the collected traces.
fn written(telemetry: &Telemetry, part_bytes: usize, compressed: bool) -> Vec<Part> {
    let ((now, time), _overview) = crate::refreshed(telemetry);
    let started = ottla_sys::process_usage().map_or(time, |usage| usage.started);
    let instance = telemetry.node.identity.instance();
    let about = [
        ("service.name", "ottla"),
        ("service.version", VERSION),
        ("service.instance.id", instance.as_str()),
        ("kafka.cluster.id", telemetry.node.cluster_id()),
    ];
    let registry = &telemetry.node.metrics;
    let metrics = write_otlp_parts(registry, &about, now, (started, time), part_bytes);
    let spans = telemetry.requests.traces.take();
    let traces = spans.chunks(PART_SPANS).map(|spans| write_spans(&about, spans));
    let metrics = metrics.map(|body| Part::new("metrics", body, compressed));
    metrics.chain(traces.map(|body| Part::new("traces", body, compressed))).collect()
}

impl Part {
    fn new(what: &'static str, body: Vec<u8>, compressed: bool) -> Self {
        let gzip = CompressionSettings::from(Compression::Gzip);
        match compressed.then(|| compress(gzip, &body)) {
            Some(Ok(body)) => Self { what, body, is_compressed: true },
            _ => Self { what, body, is_compressed: false },
        }
    }
}
