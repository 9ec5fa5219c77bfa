//! Metrics of the metadata quorum and of the metadata applied on this node.

use std::sync::Arc;
use std::time::Duration;

use ottla_metadata::features::VersionRange;
use ottla_metadata_service::quorum::{ChannelMetrics, QuorumMetrics, QuorumStatus};
use ottla_metrics::{Counter, label, table as names};
use ottla_quorum::Role;
use ottla_types::{LeaderEpoch, MonoTime, NodeId, Offset, Timestamp};
use parking_lot::Mutex;

use crate::controller::static_voters_ignored_gauge;
use crate::gauges::{bool_to_f64, u64_to_f64, usize_to_f64};
use crate::process::IdleRatio;
use crate::{Telemetry, register_gauge, register_gauge_table};

type StatusMetric = fn(&QuorumStatus) -> f64;
type ChannelCounter = fn(&ChannelMetrics) -> &Counter;
type LatencyMetric = fn(&QuorumMetrics, Duration) -> Option<f64>;

pub(crate) fn register(telemetry: &Arc<Telemetry>) {
    register_raft_state(telemetry);
    register_latencies(telemetry);
    register_channel_metrics(telemetry);
    register_metadata(telemetry);
    register_features(telemetry);
}

fn register_raft_state(telemetry: &Arc<Telemetry>) {
    let registry = &telemetry.node.metrics;
    let weak = Arc::downgrade(telemetry);
    registry.register_state(&names::RAFT_STATE, &[], move || {
        let role = weak.upgrade().map(|s| s.quorum.status().quorum.role);
        role.map_or("unattached", role_name).to_owned()
    });

    let weak = Arc::downgrade(telemetry);
    registry.register_state(&names::RAFT_VOTE_DIRECTORY, &[], move || {
        let vote = weak.upgrade().and_then(|s| s.quorum.status().quorum.vote);
        vote.and_then(|vote| vote.directory).unwrap_or_default().to_string()
    });

    let metrics: [(_, StatusMetric); 10] = [
        (&names::RAFT_VOTE, |it| node_id_value(it.quorum.vote.map(|key| key.node))),
        (&names::RAFT_LEADER, |it| node_id_value(it.leader)),
        (&names::RAFT_EPOCH, |it| f64::from(it.epoch.to_wire())),
        (&names::RAFT_HIGH_WATERMARK, |it| u64_to_f64(it.high_watermark.0)),
        (&names::RAFT_LOG_END_OFFSET, |it| u64_to_f64(it.quorum.log_end.0)),
        (&names::RAFT_LOG_END_EPOCH, |it| {
            f64::from(LeaderEpoch::option_to_wire(it.quorum.log_end_epoch))
        }),
        (&names::RAFT_VOTERS, |it| usize_to_f64(it.quorum.voters)),
        (&names::RAFT_OBSERVERS, |it| usize_to_f64(it.quorum.observers)),
        (&names::RAFT_VOTER_CHANGE, |it| bool_to_f64(it.changing_voters)),
        (&names::CURRENT_CONTROLLER, |it| node_id_value(it.leader)),
    ];
    for (definition, metric) in metrics {
        register_gauge(telemetry, definition, &[], move |s| metric(&s.quorum.status()));
    }
}

fn node_id_value(id: Option<NodeId>) -> f64 {
    f64::from(NodeId::option_to_wire(id))
}

fn register_latencies(telemetry: &Arc<Telemetry>) {
    let latencies: [(_, LatencyMetric); 4] = [
        (&names::RAFT_COMMIT_LATENCY_AVG, |s, now| s.commit.read(now).map(|(mean, _)| mean)),
        (&names::RAFT_COMMIT_LATENCY_MAX, |s, now| s.commit.read(now).map(|(_, max)| max)),
        (&names::RAFT_ELECTION_LATENCY_AVG, |s, now| s.election.read(now).map(|(mean, _)| mean)),
        (&names::RAFT_ELECTION_LATENCY_MAX, |s, now| s.election.read(now).map(|(_, max)| max)),
    ];
    let rates: [(_, LatencyMetric); 2] = [
        (&names::RAFT_APPEND_RATE, |s, now| Some(s.appended.rates(now).one_minute)),
        (&names::RAFT_FETCH_RATE, |s, now| Some(s.fetched.rates(now).one_minute)),
    ];
    for (definition, latency) in latencies.into_iter().chain(rates) {
        register_gauge(telemetry, definition, &[], move |s| {
            let now = s.node.clock.now().since(MonoTime::ZERO);
            // Kafka reports NaN if there is no recent sample.
            latency(s.quorum.metrics(), now).unwrap_or(f64::NAN)
        });
    }
    register_gauge(telemetry, &names::RAFT_IDLE, &[], quorum_thread_idle_ratio());
}

/// Returns a gauge function for the fraction of time that the quorum thread was idle since the previous reading.
pub(super) fn quorum_thread_idle_ratio() -> impl Fn(&Telemetry) -> f64 + Send + Sync + 'static {
    let idleness = IdleRatio::default();
    move |s| {
        let busy = s.quorum.metrics().busy_nanos.get();
        idleness.read(s.node.clock.now(), Duration::from_nanos(busy), 1)
    }
}

fn register_channel_metrics(telemetry: &Arc<Telemetry>) {
    let counters: [(_, ChannelCounter); 4] = [
        (&names::RAFT_REQUESTS_SENT, |channel| &channel.sent),
        (&names::RAFT_RESPONSES, |channel| &channel.received),
        (&names::RAFT_BYTES_SENT, |channel| &channel.sent_bytes),
        (&names::RAFT_BYTES_RECEIVED, |channel| &channel.received_bytes),
    ];
    for (definition, counter) in counters {
        register_gauge(telemetry, definition, &[], move |s| {
            u64_to_f64(counter(&s.quorum.metrics().channel).get())
        });
    }
}

fn register_features(telemetry: &Arc<Telemetry>) {
    register_gauge_table(telemetry, &[&names::FEATURE_LEVEL], |s| {
        let image = s.node.image.load();
        let row = |(name, level): (&String, &i16)| {
            let name = to_camel_case(name);
            (label::Feature { feature: Arc::from(name) }.pairs().into(), vec![f64::from(*level)])
        };
        image.features().iter().map(row).collect()
    });
    register_gauge_table(telemetry, &[&names::FEATURE_MAX, &names::FEATURE_MIN], |_| {
        let row = |(name, range): (&str, VersionRange)| {
            let labels = label::KnownFeature { feature: Arc::from(name.replace('.', "-")) };
            (labels.pairs().into(), vec![f64::from(range.max), f64::from(range.min)])
        };
        ottla_metadata::features::supported().map(row).collect()
    });
}

/// Converts a feature name to the camel case that Kafka uses in this metric, e.g. `metadataVersion`.
fn to_camel_case(name: &str) -> String {
    let mut words = name.split('.');
    let mut out = words.next().unwrap_or_default().to_owned();
    for word in words {
        let (first, rest) = word.split_at(word.len().min(1));
        out += &first.to_uppercase();
        out += rest;
    }
    out
}

/// Size in bytes and age in milliseconds of the newest snapshot, if there is one.
fn snapshot_size_and_age(telemetry: &Telemetry) -> Option<(f64, f64)> {
    let quorum = &telemetry.quorum;
    let newest = quorum.status().snapshot?;
    let path = quorum.directory().join(newest.file_name());

    let file =
        telemetry.snapshot_samples.sample("newest snapshot", || std::fs::metadata(path).ok())?;
    let age = file.modified().ok()?.elapsed().unwrap_or_default();
    Some((u64_to_f64(file.len()), u64_to_f64(u64::try_from(age.as_millis()).unwrap_or(u64::MAX))))
}

fn register_metadata(telemetry: &Arc<Telemetry>) {
    register_gauge(telemetry, &names::SNAPSHOT_BYTES, &[], |s| {
        snapshot_size_and_age(s).map_or(0.0, |(size, _)| size)
    });
    register_gauge(telemetry, &names::SNAPSHOT_AGE, &[], |s| {
        snapshot_size_and_age(s).map_or(0.0, |(_, age)| age)
    });

    register_gauge(telemetry, &names::METADATA_APPLIED_OFFSET, &[], last_applied_offset);
    register_gauge(telemetry, &names::METADATA_APPLIED_TIMESTAMP, &[], last_timestamp);
    register_gauge(telemetry, &names::METADATA_APPLIED_LAG, &[], metadata_lag_ms);
    register_gauge(telemetry, &names::METADATA_IGNORED_VOTERS, &[], static_voters_ignored_gauge);
    register_gauge(telemetry, &names::CURRENT_METADATA_VERSION, &[], |s| {
        s.node.image.load().metadata_version().map_or(0.0, |version| f64::from(version.level()))
    });

    // Cached, because metrics are rendered more often than the metadata changes.
    let last = Mutex::new((Offset::ZERO, 0));
    register_gauge(telemetry, &names::METADATA_HASH, &[], move |s| {
        let image = s.node.image.load();
        let mut last = last.lock();
        if last.0 != image.end() {
            *last = (image.end(), image.hash().short());
        }
        f64::from(last.1)
    });
}

/// Offset of the last applied metadata record.
pub(super) fn last_applied_offset(telemetry: &Telemetry) -> f64 {
    u64_to_f64(telemetry.node.image.load().end().max(Offset(1)).0 - 1)
}

/// Timestamp of the last committed metadata record, in Unix milliseconds; 0 if there is none.
pub(super) fn last_timestamp(telemetry: &Telemetry) -> f64 {
    let timestamp = telemetry.quorum.status().last_timestamp;
    u64_to_f64(u64::try_from(timestamp.0).unwrap_or_default())
}

/// Milliseconds since the last committed metadata record was written; 0 if there is none.
pub(super) fn metadata_lag_ms(telemetry: &Telemetry) -> f64 {
    let timestamp = Some(telemetry.quorum.status().last_timestamp);
    let timestamp = timestamp.filter(|timestamp| *timestamp != Timestamp::NONE);
    let lag = timestamp
        .map(|timestamp| telemetry.node.clock.wall().as_millis().saturating_sub(timestamp.0));
    lag.map_or(0.0, |lag| u64_to_f64(u64::try_from(lag).unwrap_or_default()))
}

/// Kafka's name for a node's quorum role.
fn role_name(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Prospective => "prospective",
        Role::Observer => "observer",
        _ => "unattached",
    }
}
