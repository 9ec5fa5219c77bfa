//! Metrics for this broker's part in mirrors. An unknown value is NaN, which omits its series.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use ottla_config::MetricsDetail;
use ottla_metadata::mirror::FEATURE;
use ottla_metrics::{Columns, Definition, label, table as names};
use ottla_mirror::{GroupState, MirrorStatus, PartitionState, PartitionStatus};

use crate::gauges::{bool_to_f64, u64_to_f64, usize_to_f64};
use crate::partition_table::PartitionTable;
use crate::partition_table::PerTopic::{Max, SumOfAll};
use crate::scrape::Scrape;
use crate::{Telemetry, register_gauge_table};

/// An older end of the source does not show that the lag is zero.
const SOURCE_END_AGE_MAX_MS: u64 = 30_000;
/// By this time, a broker that has begun to sync has either looked for late writes or failed.
const FIRST_SYNC_MS: u64 = 30_000;

/// A metric, and its value for a mirror.
type MirrorMetric = (&'static Definition, fn(&MirrorStatus) -> f64);

const MIRRORS: &[MirrorMetric] = &[
    (&names::MIRROR_FETCHED_BYTES, |status| u64_to_f64(status.fetched_bytes)),
    (&names::MIRROR_THROTTLE_TIME, |status| to_seconds(status.throttled_ms)),
    (&names::MIRROR_SOURCE_FAILING, |status| bool_to_f64(status.error.is_some())),
    (&names::MIRROR_SYNC_FAILING, |status| is_sync_failing(status).map_or(f64::NAN, bool_to_f64)),
    (&names::MIRROR_OFFSETS_AGE, |status| offsets_age_ms(status).map_or(f64::NAN, to_seconds)),
    (&names::MIRROR_LATE_OFFSETS, |status| late_offsets(status).map_or(f64::NAN, u64_to_f64)),
];

const PARTITIONS: PartitionTable<CopiedPartition> = PartitionTable {
    labels: |CopiedPartition { mirror, status: PartitionStatus { topic, partition, .. } }, push| {
        push(&label::MirrorPartition::<&dyn Display> { mirror, topic, partition }.pairs());
    },
    is_same_topic: |one, other| one.status.topic == other.status.topic,
    metrics: &[
        (&names::MIRROR_LAG_OFFSETS, SumOfAll, |row| {
            lag_offsets(&row.status).map_or(f64::NAN, u64_to_f64)
        }),
        (&names::MIRROR_LAG_SECONDS, Max, |row| to_seconds(row.status.lag_ms)),
        (&names::MIRROR_LOST_OFFSETS, SumOfAll, |row| {
            lost_offsets(&row.status).map_or(f64::NAN, u64_to_f64)
        }),
        (&names::MIRROR_STALE_RATIO, Max, |row| stale_ratio(&row.status).unwrap_or(f64::NAN)),
    ],
};

/// What one scrape knows of the mirrors.
#[derive(Default)]
pub(crate) struct MirrorOverview {
    statuses: BTreeMap<String, MirrorStatus>,
}

/// A partition that this broker leads, and that has not been promoted.
struct CopiedPartition {
    mirror: Arc<str>,
    status: PartitionStatus,
}

pub(crate) fn register(telemetry: &Arc<Telemetry>) {
    // A controller copies nothing.
    if !telemetry.node.is_broker() {
        return;
    }

    let definitions = Vec::from_iter(MIRRORS.iter().map(|(definition, _)| *definition));
    register_gauge_table(telemetry, &definitions, |s| {
        MirrorOverview::of(&Scrape::current(s), s).mirror_columns()
    });
    register_gauge_table(telemetry, &[&names::MIRROR_PARTITIONS], |s| {
        MirrorOverview::of(&Scrape::current(s), s).state_columns()
    });
    register_gauge_table(telemetry, &PARTITIONS.definitions(), |s| {
        let scrape = Scrape::current(s);
        MirrorOverview::of(&scrape, s).partition_columns(scrape.detail)
    });
}

impl MirrorOverview {
    fn of<'a>(scrape: &'a Scrape, telemetry: &Telemetry) -> &'a Self {
        scrape.mirrors.get_or_init(|| {
            // The status is computed from the configs of all topics.
            if telemetry.node.image.load().feature(FEATURE) == 0 {
                return Self::default();
            }
            Self { statuses: telemetry.server.mirrors() }
        })
    }

    fn mirror_columns(&self) -> Columns {
        let rows = self.statuses.iter().map(|(name, status)| {
            let labels = label::Mirror { mirror: Arc::from(name.as_str()) }.pairs();
            (labels.into(), MIRRORS.iter().map(|(_, value)| value(status)).collect())
        });
        rows.collect()
    }

    fn state_columns(&self) -> Columns {
        let mut rows = Vec::new();

        for (name, status) in &self.statuses {
            // No broker leads a partition whose state is unknown.
            for state in PartitionState::ALL.iter().filter(|it| **it != PartitionState::Unknown) {
                let count = status.partitions.iter().filter(|it| it.state == *state).count();
                let labels = label::MirrorState { mirror: name.as_str(), state: state.name() };
                let labels = labels.pairs().map(|(tag, value)| (tag, Arc::from(value)));
                rows.push((labels.into(), vec![usize_to_f64(count)]));
            }
        }
        rows.into_iter().collect()
    }

    fn partition_columns(&self, detail: MetricsDetail) -> Columns {
        let mut rows = Vec::new();

        for (name, status) in &self.statuses {
            let mirror = Arc::<str>::from(name.as_str());
            let is_copied = |it: &&PartitionStatus| {
                status.topics.get(&it.topic).is_some_and(|topic| !topic.is_promoted)
            };
            let copied = status.partitions.iter().filter(is_copied).cloned();
            rows.extend(copied.map(|status| CopiedPartition { mirror: mirror.clone(), status }));
        }
        PARTITIONS.columns(&rows, detail)
    }
}

/// A lag that is computed from an outdated end is a lower bound, so only zero needs a recent one.
fn lag_offsets(status: &PartitionStatus) -> Option<u64> {
    let is_current = status.state == PartitionState::Copying
        && status.source_end_age_ms.is_some_and(|age| age <= SOURCE_END_AGE_MAX_MS);

    status.lag_offsets().filter(|lag| *lag > 0 || is_current)
}

/// A new leader reads the count together with the source's last known end.
fn lost_offsets(status: &PartitionStatus) -> Option<u64> {
    (status.lost_offsets > 0 || status.source_end.is_some()).then_some(status.lost_offsets)
}

/// An empty log has no record whose tombstone it could miss.
fn stale_ratio(status: &PartitionStatus) -> Option<f64> {
    let percent = status.stale_percent?;
    (status.log_start < status.log_end).then(|| u64_to_f64(percent) / 100.0)
}

/// Nothing is synced after the last promotion.
fn is_all_promoted(status: &MirrorStatus) -> bool {
    !status.topics.is_empty() && status.topics.values().all(|it| it.is_promoted)
}

fn is_sync_failing(status: &MirrorStatus) -> Option<bool> {
    let sync = status.sync.as_ref()?;
    let is_incomplete = !sync.skipped_topics.is_empty()
        || sync.groups.values().any(|it| it.state == GroupState::Failed);

    Some(sync.error.is_some() || (is_incomplete && !is_all_promoted(status)))
}

/// Before a broker's first commit, the offsets are at least as old as its sync.
fn offsets_age_ms(status: &MirrorStatus) -> Option<u64> {
    let sync = status.sync.as_ref()?;
    (!is_all_promoted(status)).then(|| sync.offsets_age_ms.unwrap_or(sync.running_ms))
}

fn late_offsets(status: &MirrorStatus) -> Option<u64> {
    let sync = status.sync.as_ref()?;
    let offsets = sync.late_writes.iter().map(|it| it.offsets).fold(0, u64::saturating_add);

    let is_checked = sync.error.is_none()
        && sync.running_ms >= FIRST_SYNC_MS
        && status.topics.values().any(|it| it.is_promoted);
    (offsets > 0 || is_checked).then_some(offsets)
}

fn to_seconds(millis: u64) -> f64 {
    u64_to_f64(millis) / 1000.0
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ottla_metrics::Registry;
    use serde_json::{Value, json};

    use super::*;

    /// The series of a mirror `m` with this status, without the prefix of their names.
    fn series(status: &Value, detail: MetricsDetail) -> Vec<String> {
        let statuses = serde_json::from_value(json!({ "m": status })).unwrap();
        let overview = Arc::new(MirrorOverview { statuses });
        let registry = Registry::default();

        let definitions = Vec::from_iter(MIRRORS.iter().map(|(definition, _)| *definition));
        let mirrors = overview.clone();
        registry.register_gauge_table(&definitions, move || mirrors.mirror_columns());
        registry.register_gauge_table(&PARTITIONS.definitions(), move || {
            overview.partition_columns(detail)
        });

        let text = ottla_metrics::render(&registry, Duration::ZERO);
        text.lines().filter_map(|it| it.strip_prefix("ottla_mirror_")).map(str::to_owned).collect()
    }

    fn value(status: &Value, name: &str) -> Option<f64> {
        let all = series(status, MetricsDetail::Partition);
        let line = all.iter().find(|it| it.starts_with(&format!("{name}{{")))?;
        Some(line.rsplit_once(' ').unwrap().1.parse().unwrap())
    }

    /// A partition of topic `t` that is caught up, with these changes.
    fn partition(changes: Value) -> Value {
        let mut status = json!({
            "topic": "t", "state": "copying", "high_watermark": 10, "log_end": 10,
            "source_end": 10, "source_end_age_ms": 500,
        });
        status.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        status
    }

    #[test]
    fn unknown_values_of_a_partition_are_omitted() {
        for (changes, name, expected) in [
            (json!({}), "lag_offsets", Some(0.0)),
            (json!({"source_end": null}), "lag_offsets", None),
            (json!({"source_end_age_ms": 60_000}), "lag_offsets", None),
            (json!({"state": "waiting"}), "lag_offsets", None),
            (json!({"state": "waiting", "source_end": 14}), "lag_offsets", Some(4.0)),
            (json!({"source_end": null, "lag_ms": 1_500}), "lag_seconds", Some(1.5)),
            (json!({}), "lost_offsets", Some(0.0)),
            (json!({"source_end": null}), "lost_offsets", None),
            (json!({"lost_offsets": 3}), "lost_offsets", Some(3.0)),
            (json!({}), "stale_ratio", None),
            (json!({"stale_percent": 75}), "stale_ratio", Some(0.75)),
            (json!({"stale_percent": 75, "log_start": 10}), "stale_ratio", None),
        ] {
            let status = json!({"topics": {"t": {}}, "partitions": [partition(changes)]});
            assert_eq!(value(&status, name), expected, "{name} of {status}");
        }
    }

    #[test]
    fn unknown_values_of_the_sync_are_omitted() {
        let late = json!([{"topic": "t", "partition": 0, "offsets": 2}]);

        for (is_promoted, sync, name, expected) in [
            (false, Value::Null, "sync_failing", None),
            (false, json!({}), "sync_failing", Some(0.0)),
            (false, json!({"error": "e"}), "sync_failing", Some(1.0)),
            (false, json!({"skipped_topics": {"u": "e"}}), "sync_failing", Some(1.0)),
            (false, json!({"groups": {"g": {"state": "failed"}}}), "sync_failing", Some(1.0)),
            (false, json!({"running_ms": 9_000}), "group_offsets_age_seconds", Some(9.0)),
            (false, json!({"offsets_age_ms": 2_000}), "group_offsets_age_seconds", Some(2.0)),
            (true, json!({"offsets_age_ms": 2_000}), "group_offsets_age_seconds", None),
            (false, json!({"running_ms": 60_000}), "late_offsets", None),
            (true, json!({}), "late_offsets", None),
            (true, json!({"running_ms": 60_000}), "late_offsets", Some(0.0)),
            (true, json!({"running_ms": 60_000, "error": "e"}), "late_offsets", None),
            (true, json!({"late_writes": late, "error": "e"}), "late_offsets", Some(2.0)),
        ] {
            let status = json!({"topics": {"t": {"is_promoted": is_promoted}}, "sync": sync});
            assert_eq!(value(&status, name), expected, "{name} of {status}");
        }
    }

    #[test]
    fn lag_of_a_topic_needs_all_its_partitions_and_ends_with_the_promotion() {
        let status = json!({
            "topics": {"t": {}, "u": {}, "v": {"is_promoted": true}},
            "partitions": [
                partition(json!({"source_end": 11, "lag_ms": 1_000})),
                partition(json!({"partition": 1, "source_end": 12, "lag_ms": 2_000})),
                partition(json!({"topic": "u"})),
                partition(json!({"topic": "u", "partition": 1, "source_end": null, "lag_ms": 9_000})),
                partition(json!({"topic": "v", "state": "waiting"})),
            ],
        });

        let mut lags = series(&status, MetricsDetail::Topic);
        lags.retain(|it| it.starts_with("lag_"));
        assert_eq!(
            lags,
            [
                r#"lag_offsets{mirror="m",topic="t"} 3"#,
                r#"lag_seconds{mirror="m",topic="t"} 2"#,
                r#"lag_seconds{mirror="m",topic="u"} 9"#,
            ]
        );
    }
}
