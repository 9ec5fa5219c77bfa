//! Request metrics, by request type. Every request updates them, so they are sharded across threads.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::RwLock;

use crate::{
    instrument::{Counter, Histogram, Meter},
    label,
    registry::Registry,
    table,
};

/// Durations of the phases of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Phases {
    /// Queue time, from arrival to the start of processing.
    pub queue: Duration,
    /// Processing time on this node.
    pub local: Duration,
    /// Time spent waiting for data or for other nodes.
    pub remote: Duration,
    /// Quota throttle time after the response.
    pub throttle: Duration,
}

impl Phases {
    /// Total time from arrival to response.
    pub fn total(&self) -> Duration {
        self.queue + self.local + self.remote
    }
}

/// Metrics for all request types.
#[derive(Debug)]
pub struct RequestMetrics {
    registry: Registry,
    by_name: RwLock<BTreeMap<&'static str, Arc<RequestTypeMetrics>>>,
}

/// Metrics for one request type.
#[derive(Debug)]
pub struct RequestTypeMetrics {
    registry: Registry,
    name: &'static str,
    versions: [OnceLock<Arc<Meter>>; VERSIONS],
    /// Counts responses without an error, the common case.
    successes: OnceLock<Arc<Meter>>,
    errors: RwLock<BTreeMap<&'static str, Arc<Meter>>>,
    total: Arc<Histogram>,
    queue: Arc<Histogram>,
    local: Arc<Histogram>,
    remote: Arc<Histogram>,
    throttle: Arc<Histogram>,
    bytes: Arc<Histogram>,
}

/// Kafka's error name for success.
const SUCCESS: &str = "NONE";

/// Number of API versions with their own series; higher versions share the last series.
const VERSIONS: usize = 32;

impl RequestMetrics {
    /// Creates request metrics in this registry.
    pub fn new(registry: &Registry) -> Self {
        Self { registry: registry.clone(), by_name: RwLock::default() }
    }

    /// The metrics for a request type, such as `Produce`, `FetchConsumer` or `FetchFollower`. Handlers should keep the
    /// returned handle.
    pub fn for_request_type(&self, name: &'static str) -> Arc<RequestTypeMetrics> {
        if let Some(found) = self.by_name.read().get(name) {
            return found.clone();
        }
        let mut all = self.by_name.write();
        all.entry(name)
            .or_insert_with(|| Arc::new(RequestTypeMetrics::new(&self.registry, name)))
            .clone()
    }
}

impl RequestTypeMetrics {
    fn new(registry: &Registry, name: &'static str) -> Self {
        let labels = label::Request { request: name }.pairs();
        let histogram = |definition| registry.histogram_with(definition, &labels, Histogram::hot);
        Self {
            registry: registry.clone(),
            name,
            versions: Default::default(),
            successes: OnceLock::new(),
            errors: RwLock::default(),
            total: histogram(&table::TOTAL_TIME),
            queue: histogram(&table::QUEUE_TIME),
            local: histogram(&table::LOCAL_TIME),
            remote: histogram(&table::REMOTE_TIME),
            throttle: histogram(&table::THROTTLE_TIME),
            bytes: histogram(&table::REQUEST_BYTES),
        }
    }

    /// Records a completed request.
    pub fn record_request(&self, version: i16, bytes: u64, phases: &Phases) {
        let at = usize::try_from(version).unwrap_or(0).min(VERSIONS - 1);
        let meter = self.versions[at].get_or_init(|| {
            let labels = label::RequestVersion { request: self.name, version: &*at.to_string() };
            self.registry.meter_with(&table::REQUESTS_TOTAL, &labels.pairs(), Counter::hot)
        });
        meter.mark(1);
        self.bytes.record(bytes);
        self.total.record_time(phases.total());
        self.queue.record_time(phases.queue);
        self.local.record_time(phases.local);
        self.remote.record_time(phases.remote);
        self.throttle.record_time(phases.throttle);
    }

    /// The time from arrival to response, in microseconds.
    pub fn total_time(&self) -> &Histogram {
        &self.total
    }

    /// The processing time on this node, in microseconds.
    pub fn local_time(&self) -> &Histogram {
        &self.local
    }

    /// Records `count` occurrences of an error in a response. `error` is Kafka's error name, or `NONE` for success.
    pub fn record_errors(&self, error: &'static str, count: u64) {
        let create_meter = |counter: fn() -> Counter| {
            let labels = label::RequestError { request: self.name, error };
            self.registry.meter_with(&table::ERRORS_TOTAL, &labels.pairs(), counter)
        };
        if error == SUCCESS {
            return self.successes.get_or_init(|| create_meter(Counter::hot)).mark(count);
        }
        if let Some(meter) = self.errors.read().get(error) {
            return meter.mark(count);
        }
        let meter = create_meter(Counter::small);
        meter.mark(count);
        self.errors.write().insert(error, meter);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completed_request_is_recorded_in_every_phase() {
        let registry = Registry::default();
        let metrics = RequestMetrics::new(&registry);
        let ms = Duration::from_millis;
        let phases = Phases { local: ms(1), remote: ms(2), ..Phases::default() };
        metrics.for_request_type("Produce").record_request(13, 100, &phases);
        metrics.for_request_type("Produce").record_errors("NONE", 2);
        metrics.for_request_type("Produce").record_errors("NONE", 1);
        let text = crate::render(&registry, Duration::ZERO);
        for line in [
            "kafka_network_requestmetrics_requests_total{request=\"Produce\",version=\"13\"} 1",
            "kafka_network_requestmetrics_errors_total{request=\"Produce\",error=\"NONE\"} 3",
            "kafka_network_requestmetrics_totaltimems_sum{request=\"Produce\"} 3",
            "kafka_network_requestmetrics_requestbytes_count{request=\"Produce\"} 1",
            "kafka_network_requestmetrics_remotetimems_sum{request=\"Produce\"} 2",
        ] {
            assert!(text.contains(&format!("{line}\n")), "{line}\n{text}");
        }
    }
}
