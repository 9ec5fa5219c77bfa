//! The metrics of mirrors. A broker exports them only if the cluster has a mirror.

use super::Area;
use crate::definition::{Definition, MetricType};
use crate::label;

area! {
    "Mirrors" {
        MIRROR_LAG_OFFSETS = Definition::new("ottla_mirror_lag_offsets", MetricType::Gauge).tags(label::MirrorPartition::NAMES),
            "Number of offsets from the partition's high watermark to the source's last known end; reported by the leader \
             until the promotion. Absent if that end is unknown, or has been reached but may be outdated.";
        MIRROR_LAG_SECONDS = Definition::new("ottla_mirror_lag_seconds", MetricType::Gauge).tags(label::MirrorPartition::NAMES),
            "Time since the partition last had everything that the source had. It grows while the source is unreachable, \
             and while the partition is paused or stopped.";
        MIRROR_LOST_OFFSETS = Definition::new("ottla_mirror_lost_offsets", MetricType::Gauge).tags(label::MirrorPartition::NAMES),
            "Number of offsets that the source deleted before they were copied, since the first copy began.";
        MIRROR_STALE_RATIO = Definition::new("ottla_mirror_stale_ratio", MetricType::Gauge).tags(label::MirrorPartition::NAMES),
            "For a compacted partition with records, the fraction of the source's delete.retention.ms for which it has been \
             behind. At 1, it may have to be copied again.";
        MIRROR_PARTITIONS = Definition::new("ottla_mirror_partitions", MetricType::Gauge).tags(label::MirrorState::NAMES),
            "Number of the mirror's partitions that this broker leads, by state: copying, verifying, waiting, paused, \
             stopped or promoted.";
        MIRROR_FETCHED_BYTES = Definition::new("ottla_mirror_fetched_bytes_total", MetricType::Counter).tags(label::Mirror::NAMES),
            "Bytes of record batches that this broker has fetched from the source.";
        MIRROR_THROTTLE_TIME = Definition::new("ottla_mirror_throttle_seconds_total", MetricType::Counter).tags(label::Mirror::NAMES),
            "Time that this broker's fetchers have waited for the throttle, summed over the fetchers.";
        MIRROR_SOURCE_FAILING = Definition::new("ottla_mirror_source_failing", MetricType::Gauge).tags(label::Mirror::NAMES),
            "1 while this broker has partitions to copy and cannot read the source's metadata, otherwise 0.";
        MIRROR_SYNC_FAILING = Definition::new("ottla_mirror_sync_failing", MetricType::Gauge).tags(label::Mirror::NAMES),
            "1 if the last sync of topics, configs, group offsets and ACLs failed or skipped a topic or group, otherwise 0; \
             reported by the one broker that syncs the mirror.";
        MIRROR_OFFSETS_AGE = Definition::new("ottla_mirror_group_offsets_age_seconds", MetricType::Gauge).tags(label::Mirror::NAMES),
            "Time since the copied group offsets were read from the source, or since the syncing broker began if it has \
             copied none; reported until all topics are promoted.";
        MIRROR_LATE_OFFSETS = Definition::new("ottla_mirror_late_offsets", MetricType::Gauge).tags(label::Mirror::NAMES),
            "Number of offsets that the source has beyond the promotion offsets; reported by the syncing broker once a topic \
             is promoted. Absent if none were found and the source cannot be checked.";
    }
}
