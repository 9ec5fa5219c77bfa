//! Fetcher metrics: per-fetcher request and byte rates, the minimum fetch rate, and the number of dead fetchers.

use std::sync::Arc;

use ottla_client::HostPort;
use ottla_metrics::{Meter, Registry, label, table};
use ottla_types::MonoTime;
use parking_lot::Mutex;

use super::FetcherId;

/// Metrics of one fetcher. As in Kafka, they are registered only while it has partitions to fetch.
#[derive(Default)]
pub(super) struct FetcherMetrics {
    meters: Mutex<Option<FetcherMeters>>,
    /// The last error, while the requests keep failing.
    pub(super) lasting_error: Mutex<Option<String>>,
    /// The error, while the leader responds but keeps rejecting all of this fetcher's partitions.
    pub(super) lasting_rejection: Mutex<Option<String>>,
}

struct FetcherMeters {
    leader: HostPort,
    requests: Arc<Meter>,
    bytes: Arc<Meter>,
}

impl FetcherMetrics {
    /// Records a request to the leader at this address.
    pub(super) fn record_request(&self, registry: &Registry, source: FetcherId, leader: &HostPort) {
        let mut meters = self.meters.lock();
        if meters.as_ref().is_none_or(|meters| meters.leader != *leader) {
            let name = thread_name(source);
            registry.remove_by_label("clientId", &name);
            let port = leader.port.to_string();
            let labels =
                label::FetcherLeader { client: &*name, host: &*leader.host, port: &*port }.pairs();
            *meters = Some(FetcherMeters {
                leader: leader.clone(),
                requests: registry.meter(&table::FETCHER_REQUESTS, &labels),
                bytes: registry.meter(&table::FETCHER_BYTES, &labels),
            });
        }
        if let Some(meters) = &*meters {
            meters.requests.mark(1);
        }
    }

    /// Records the number of bytes appended.
    pub(super) fn record_bytes(&self, bytes: usize) {
        if let Some(meters) = &*self.meters.lock() {
            meters.bytes.mark(u64::try_from(bytes).unwrap_or_default());
        }
    }

    /// Unregisters the metrics, because there is nothing left to fetch.
    pub(super) fn unregister(&self, registry: &Registry, source: FetcherId) {
        if self.meters.lock().take().is_some() {
            registry.remove_by_label("clientId", &thread_name(source));
        }
    }

    /// Requests per second, over about the last minute.
    pub(super) fn rate(&self, now: MonoTime) -> Option<f64> {
        let meters = self.meters.lock();
        Some(meters.as_ref()?.requests.rates(now.since(MonoTime::ZERO)).one_minute)
    }
}

/// The name of the equivalent fetcher thread in Kafka, used as a metric label.
pub(super) fn thread_name((leader, number): FetcherId) -> String {
    format!("ReplicaFetcherThread-{number}-{leader}")
}
