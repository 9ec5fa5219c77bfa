//! Request metrics, updated by the server.
//!
//! An update costs a few atomic additions, because metrics are looked up once and cached.

use std::sync::{Arc, OnceLock};

use ottla_metrics::{Meter, Registry, RequestMetrics, RequestTypeMetrics, label, table};
use ottla_net::{MemoryBudget, NetStats};
use ottla_protocol::ApiKey;

use crate::traces::RequestTracer;

/// Counts and times requests.
pub struct RequestStats {
    requests: RequestMetrics,
    by_api: Vec<OnceLock<Arc<RequestTypeMetrics>>>,
    by_follower: OnceLock<Arc<RequestTypeMetrics>>,
    /// Expired delayed requests: consumer fetches, follower fetches and produce requests.
    expired: [Arc<Meter>; 3],
    /// Sampled request traces for the OTLP collector.
    pub traces: RequestTracer,
    /// Network counters of the listeners.
    pub net: Arc<NetStats>,
    /// The request memory pool.
    pub budget: MemoryBudget,
}

impl RequestStats {
    /// Registers the metrics in `registry`.
    pub fn new(registry: &Registry, net: Arc<NetStats>, budget: MemoryBudget) -> Self {
        let last_slot = ApiKey::all().map(slot_of).max().unwrap_or(0);
        Self {
            requests: RequestMetrics::new(registry),
            by_api: (0..=last_slot).map(|_| OnceLock::new()).collect(),
            by_follower: OnceLock::new(),
            expired: [
                registry.meter(
                    &table::EXPIRED_FETCHES,
                    &label::FetcherType { kind: "consumer" }.pairs(),
                ),
                registry.meter(
                    &table::EXPIRED_FETCHES,
                    &label::FetcherType { kind: "follower" }.pairs(),
                ),
                registry.meter(&table::EXPIRED_PRODUCES, &[]),
            ],
            traces: RequestTracer::default(),
            net,
            budget,
        }
    }

    /// Counts an expired delayed request.
    pub fn record_expired(&self, operation: ExpiredOperation) {
        let [consumer, follower, produce] = &self.expired;
        let meter = match operation {
            ExpiredOperation::Fetch(RequestSender::Client) => consumer,
            ExpiredOperation::Fetch(RequestSender::Follower) => follower,
            ExpiredOperation::Produce => produce,
        };
        meter.mark(1);
    }

    /// The request metrics for one API.
    pub fn for_api(&self, api: ApiKey, sender: RequestSender) -> &RequestTypeMetrics {
        if sender == RequestSender::Follower {
            return self
                .by_follower
                .get_or_init(|| self.requests.for_request_type("FetchFollower"));
        }
        let name = if api == ApiKey::Fetch { "FetchConsumer" } else { api.name() };
        let slot = self.by_api.get(slot_of(api)).expect("every API has a slot");
        slot.get_or_init(|| self.requests.for_request_type(name))
    }

    /// The metrics of an API's client requests, if there has been one. Unlike [`Self::for_api`], it registers nothing.
    pub(crate) fn if_used(&self, api: ApiKey) -> Option<&RequestTypeMetrics> {
        self.by_api.get(slot_of(api))?.get().map(|metrics| &**metrics)
    }
}

fn slot_of(api: ApiKey) -> usize {
    api.key().unsigned_abs().into()
}

/// The sender of a request. As in Kafka, follower fetches have their own metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestSender {
    /// Any sender other than a fetching follower, including other nodes.
    Client,
    /// A fetching follower.
    Follower,
}

/// A delayed request that expired.
#[derive(Clone, Copy, Debug)]
pub enum ExpiredOperation {
    /// A fetch that was waiting for records.
    Fetch(RequestSender),
    /// A produce request that was waiting for the high watermark.
    Produce,
}
