//! Metrics about clients: their telemetry pushes (KIP-714) and their software.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_metrics::{Labels, label, table as names};

use crate::client_metrics::TelemetryCounts;
use crate::gauges::{u64_to_f64, usize_to_f64};
use crate::{Telemetry, register_gauge, register_gauge_table};

type CounterMetric = fn(&TelemetryCounts) -> u64;

pub(crate) fn register(telemetry: &Arc<Telemetry>) {
    register_gauge(telemetry, &names::CLIENT_INSTANCES, &[], |s| {
        usize_to_f64(s.client_metrics.counts().clients)
    });

    let counters: [(_, CounterMetric); 4] = [
        (&names::CLIENT_THROTTLES, |counts| counts.throttled),
        (&names::CLIENT_UNKNOWN_SUBSCRIPTIONS, |counts| counts.unknown_subscriptions),
        (&names::CLIENT_PUSHES, |counts| counts.pushes),
        (&names::CLIENT_PUSH_ERRORS, |counts| counts.rejected),
    ];
    for (definition, counter) in counters {
        register_gauge(telemetry, definition, &[], move |s| {
            u64_to_f64(counter(&s.client_metrics.counts()))
        });
    }

    register_gauge_table(telemetry, &[&names::CLIENT_SOFTWARE], |s| {
        let mut software: BTreeMap<Labels, usize> = BTreeMap::new();
        for client in s.clients.all() {
            let reported =
                client.software().map(|(name, version)| (name.as_str(), version.as_str()));
            // Kafka uses these values for clients that do not report their software.
            let (name, version) = reported.unwrap_or(("unknown", "unknown"));
            let labels = label::ClientSoftware {
                name: Arc::from(name),
                version: Arc::from(version),
                listener: client.listener().clone(),
                processor: Arc::from("0"),
            };
            *software.entry(labels.pairs().into()).or_default() += 1;
        }
        software.into_iter().map(|(labels, open)| (labels, vec![usize_to_f64(open)])).collect()
    });
}
