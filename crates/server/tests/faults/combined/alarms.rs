//! Checks that a fault explains each problem that a broker logs. Replication or a restart would hide most of them from the
//! other checks.

use anyhow::{Result, ensure};

use super::feature::Feature;
use super::plan::Plan;
use super::violation::ViolationKind::FalseAlarm;

/// Whether a feature can cause an alarm.
type Cause = fn(Feature) -> bool;

const ALARMS: [(&str, Cause); 9] = [
    ("committed records may be missing", |it| {
        it.destroys_replicas()
            || it.loses_unsynced_data()
            || matches!(it, Feature::QuorumRecovery | Feature::StaleQuorumRecovery)
    }),
    ("did not reach the disk", Feature::loses_unsynced_data),
    ("the log has lost synced records", Feature::destroys_replicas),
    ("journal batches are not contiguous", Feature::destroys_replicas),
    ("the log directory failed", Feature::causes_io_errors),
    ("compaction failed;", makes_segments_unreadable),
    ("leader epoch cache was wrong", makes_segments_unreadable),
    ("not serving corrupt data", makes_segments_unreadable),
    ("scrub found corruption", makes_segments_unreadable),
];

fn makes_segments_unreadable(feature: Feature) -> bool {
    feature == Feature::CorruptSegment || feature.causes_io_errors()
}

pub(super) fn check(plan: &Plan, node_log: &str) -> Result<()> {
    let is_unclean_election = |line: &str| {
        line.contains("may be missing")
            && plan.topics.iter().any(|topic| topic.may_lose_records && line.contains(topic.name))
    };

    // A broker that has crashed before it created a log cannot know that it never had one.
    let creates_partitions = plan.has(Feature::AddPartitions) || plan.has(Feature::RecreateTopics);
    let is_new_partition = |line: &str| {
        creates_partitions && line.contains("may be missing") && line.ends_with(" end=0")
    };

    for (text, is_cause) in ALARMS {
        if plan.features.iter().copied().any(is_cause) {
            continue;
        }

        for line in node_log.lines().filter(|line| line.contains(text)) {
            ensure!(
                is_unclean_election(line) || is_new_partition(line),
                FalseAlarm.with_detail(line)
            );
        }
    }
    Ok(())
}
