//! Controller metrics, including cluster-wide counts such as brokers, topics and offline partitions.

use std::sync::Arc;

use ottla_metadata::controller::Stats;
use ottla_metadata::{BrokerRegistration, ImageStats};
use ottla_metadata_service::quorum::RequestTimes;
use ottla_metrics::{Columns, Row, label, table as names};
use ottla_types::Offset;

use crate::gauges::{bool_to_f64, u64_to_f64, usize_to_f64};
use crate::quorum::{
    last_applied_offset, last_timestamp, metadata_lag_ms, quorum_thread_idle_ratio,
};
use crate::{Telemetry, register_gauge, register_gauge_table};

type ImageMetric = fn(&ImageStats) -> usize;
type CounterMetric = fn(&Stats) -> u64;

/// Registers the gauges. As in Kafka, broker-only nodes do not have them.
pub(crate) fn register(telemetry: &Arc<Telemetry>) {
    if !telemetry.node.config.load().roles.controller {
        return;
    }

    let metrics: [(_, ImageMetric); 7] = [
        (&names::ACTIVE_BROKERS, |it| it.active_brokers),
        (&names::FENCED_BROKERS, |it| it.fenced_brokers),
        (&names::LEAVING_BROKERS, |it| it.leaving_brokers),
        (&names::GLOBAL_TOPICS, |it| it.topics),
        (&names::GLOBAL_PARTITIONS, |it| it.partitions),
        (&names::OFFLINE_PARTITIONS, |it| it.offline_partitions),
        (&names::PREFERRED_IMBALANCE, |it| it.imbalanced_partitions),
    ];
    for (definition, metric) in metrics {
        register_gauge(telemetry, definition, &[], move |s| {
            usize_to_f64(metric(&s.node.image.load().stats()))
        });
    }

    register_gauge(telemetry, &names::LAST_APPLIED_OFFSET, &[], last_applied_offset);
    register_gauge(telemetry, &names::LAST_APPLIED_TIMESTAMP, &[], last_timestamp);
    register_gauge(telemetry, &names::LAST_APPLIED_LAG, &[], |s| match stats(s).active {
        true => 0.0,
        false => metadata_lag_ms(s),
    });
    register_gauge(telemetry, &names::LAST_COMMITTED_OFFSET, &[], |s| {
        let end = s.quorum.status().high_watermark;
        u64_to_f64(end.max(Offset(1)).0 - 1)
    });

    register_gauge(telemetry, &names::ACTIVE_CONTROLLERS, &[], |s| bool_to_f64(stats(s).active));
    register_gauge(telemetry, &names::NEW_CONTROLLERS, &[], |s| {
        u64_to_f64(s.quorum.metrics().leader_changes.get())
    });
    register_gauge(telemetry, &names::IGNORED_STATIC_VOTERS, &[], static_voters_ignored_gauge);

    register_request_metrics(telemetry);
    register_gauge_table(telemetry, &[&names::BROKER_REGISTRATION_STATE], |s| {
        let image = s.node.image.load();
        image.brokers().values().map(|it| broker_row(it, registration_state(it))).collect()
    });
    register_gauge_table(telemetry, &[&names::SINCE_HEARTBEAT], time_since_heartbeat);
}

fn stats(telemetry: &Telemetry) -> Stats {
    telemetry.quorum.status().controller
}

/// 1 if `controller.quorum.voters` is set but ignored because the quorum is dynamic (KIP-853); otherwise 0.
pub(super) fn static_voters_ignored_gauge(telemetry: &Telemetry) -> f64 {
    let is_dynamic = telemetry.quorum.kraft_version() > 0;
    bool_to_f64(is_dynamic && !telemetry.node.config.load().quorum.voters.is_empty())
}

fn register_request_metrics(telemetry: &Arc<Telemetry>) {
    let counters: [(_, CounterMetric); 2] = [
        (&names::CONTROLLER_REQUESTS, |stats| stats.requests),
        (&names::EXPIRED_SESSIONS, |stats| stats.expired_sessions),
    ];
    for (definition, counter) in counters {
        register_gauge(telemetry, definition, &[], move |s| u64_to_f64(counter(&stats(s))));
    }
    let registry = &telemetry.node.metrics;
    // Register eagerly so that dashboards show zero before the first election.
    for elections in [&names::UNCLEAN_ELECTIONS, &names::ELIGIBLE_ELECTIONS] {
        let _ = registry.meter(elections, &[]);
    }
    let _ = registry.counter(&names::CRASHED_BROKERS, &[]);
    let queued = registry.histogram(&names::CONTROLLER_QUEUE_TIME, &[]);
    let processing = registry.histogram(&names::CONTROLLER_PROCESSING_TIME, &[]);
    // `set` fails only on a second call, and this function runs once per node.
    let _ = telemetry.quorum.metrics().requests.set(RequestTimes { queued, processing });
    register_gauge(telemetry, &names::CONTROLLER_IDLE, &[], quorum_thread_idle_ratio());
}

fn broker_row(broker: &BrokerRegistration, value: f64) -> Row {
    let labels = label::Broker { broker: Arc::from(broker.id.to_string()) };
    (labels.pairs().into(), vec![value])
}

/// Kafka's numeric code for a broker's registration state.
fn registration_state(broker: &BrokerRegistration) -> f64 {
    match (broker.fenced, broker.in_controlled_shutdown) {
        (true, _) => 10.0,
        (false, true) => 20.0,
        (false, false) => 30.0,
    }
}

/// Time since each broker's last heartbeat, capped at the session timeout. Only the active controller reports it.
fn time_since_heartbeat(telemetry: &Telemetry) -> Columns {
    if !stats(telemetry).active {
        return Columns::default();
    }
    let session_timeout = telemetry.node.config.load().lifecycle.session_timeout;
    let now = telemetry.node.clock.now();
    let image = telemetry.node.image.load();
    let heartbeats = telemetry.heartbeats.lock();
    let since = |broker: &Arc<BrokerRegistration>| {
        let since = heartbeats
            .get(&broker.id)
            .map_or(session_timeout, |last| now.since(*last).min(session_timeout));
        broker_row(broker, u64_to_f64(u64::try_from(since.as_millis()).unwrap_or(u64::MAX)))
    };
    image.brokers().values().map(since).collect()
}
