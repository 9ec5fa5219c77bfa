//! The topic and broker configs that a plan draws.

use ottla_testkit::Random;

use super::Plan;
use crate::combined::feature::Feature;

/// Topic configs that are drawn at topic creation and for config changes. None of them allows a broker to remove
/// records. `segment.bytes` is at least 1 MiB, so small segments come from `segment.ms` and from a small index.
pub(super) const TUNABLE_CONFIGS: [(&str, &[&str]); 10] = [
    ("segment.ms", &["500", "2000", "5000", "600000"]),
    ("segment.index.bytes", &["60", "120", "480", "10485760"]),
    ("index.interval.bytes", &["1", "1", "1024", "4096"]),
    ("min.cleanable.dirty.ratio", &["0.01", "0.01", "0.5"]),
    ("min.compaction.lag.ms", &["0", "0", "0", "1000"]),
    ("max.compaction.lag.ms", &["9223372036854775807", "9223372036854775807", "3000"]),
    ("file.delete.delay.ms", &["0", "100", "2000"]),
    ("compression.type", &["producer", "producer", "producer", "lz4"]),
    ("flush.messages", &["9223372036854775807", "9223372036854775807", "50"]),
    ("ottla.durability", &["fsync", "fsync", "os"]),
];

/// The broker configs that only a simulation draws. The small values age a cluster within seconds.
const SIMULATED_CONFIGS: [(&str, &[&str]); 10] = [
    ("log.cleaner.delete.retention.ms", &["1000", "86400000"]),
    ("follower.fetch.last.tiered.offset.enable", &["false", "true"]),
    ("log.roll.ms", &["2000", "604800000"]),
    ("metadata.log.max.snapshot.interval.ms", &["3000", "3600000"]),
    ("metadata.max.retention.ms", &["1000", "604800000"]),
    ("ottla.log.dir.hang.timeout.ms", &["2000"]),
    ("ottla.scrub.interval.ms", &["10000", "604800000", "604800000"]),
    ("ottla.worker.threads", &["1", "2", "2", "4"]),
    ("share.coordinator.snapshot.update.records.per.snapshot", &["2", "10", "500"]),
    ("share.coordinator.state.topic.prune.interval.ms", &["2000", "300000"]),
];

const BROKER_CONFIGS: [(&str, &[&str]); 8] = [
    ("remote.log.manager.copier.thread.pool.size", &["1", "1", "10"]),
    ("remote.log.manager.task.retry.backoff.max.ms", &["1000", "12000", "12000"]),
    ("log.cleaner.backoff.ms", &["100", "1000", "3000"]),
    ("log.cleaner.threads", &["1", "2"]),
    ("log.retention.check.interval.ms", &["200", "1000"]),
    ("log.flush.offset.checkpoint.interval.ms", &["300", "3000", "60000"]),
    ("replica.high.watermark.checkpoint.interval.ms", &["300", "5000"]),
    ("metadata.log.max.record.bytes.between.snapshots", &["20000", "20971520"]),
];

/// Valid values that make rare code paths common, such as those for a full buffer or a partial fetch.
const UNUSUAL_CONFIGS: &[(&str, &str)] = &[
    ("connections.max.idle.ms", "1500"),
    ("controller.quorum.fetch.max.bytes", "500"),
    ("controller.quorum.fetch.snapshot.max.bytes", "1000"),
    ("fetch.max.bytes", "2048"),
    ("group.share.partition.max.record.locks", "100"),
    ("log.cleaner.io.buffer.load.factor", "0.000005"),
    ("log.cleaner.io.buffer.size", "400"),
    ("log.flush.interval.ms", "500"),
    ("max.incremental.fetch.session.cache.slots", "1"),
    ("max.request.partition.size.limit", "2"),
    ("metadata.log.segment.ms", "2000"),
    ("metadata.max.idle.interval.ms", "0"),
    ("num.io.threads", "1"),
    ("num.recovery.threads.per.data.dir", "1"),
    ("num.replica.fetchers", "2"),
    ("offsets.load.buffer.size", "200"),
    ("offsets.retention.check.interval.ms", "2000"),
    ("offsets.topic.compression.codec", "3"),
    ("ottla.crash.detection.enable", "false"),
    ("ottla.produce.validation", "records"),
    ("ottla.tier.read.ahead.bytes", "0"),
    ("replica.fetch.max.bytes", "500"),
    ("replica.fetch.response.max.bytes", "3000"),
    ("rsm.config.chunk.size", "1024"),
    ("rsm.config.compression.enabled", "true"),
    ("share.coordinator.cold.partition.snapshot.interval.ms", "2000"),
    ("share.coordinator.load.buffer.size", "200"),
    ("transaction.state.log.load.buffer.size", "200"),
];

/// The cluster-wide configs that change during a run. A number of threads may at most double or halve.
pub(crate) const DYNAMIC_BROKER_CONFIGS: [(&str, &[&str]); 8] = [
    ("follower.fetch.last.tiered.offset.enable", &["false", "true"]),
    ("log.cleaner.io.buffer.load.factor", &["0.000005", "0.9"]),
    ("log.cleaner.threads", &["1", "2"]),
    ("log.roll.ms", &["2000", "604800000"]),
    ("num.replica.fetchers", &["1", "2"]),
    ("remote.log.manager.copy.max.bytes.per.second", &["2000000", "1000000000"]),
    ("remote.log.manager.fetch.max.bytes.per.second", &["2000000", "1000000000"]),
    ("replica.alter.log.dirs.io.max.bytes.per.second", &["2000000", "1000000000"]),
];

pub(super) fn draw_broker_configs(
    plan: &Plan,
    random: &mut Random,
) -> Vec<(&'static str, &'static str)> {
    let mut choices = BROKER_CONFIGS.to_vec();
    if plan.is_simulated() {
        choices.extend(SIMULATED_CONFIGS);
    }

    let mut configs =
        Vec::from_iter(choices.into_iter().map(|(key, values)| (key, *random.choose(values))));

    // The log is then trimmed only if it has a snapshot, and as in production, that snapshot is usually old.
    if plan.has(Feature::LargeMetadata) {
        configs.retain(|(key, _)| !key.starts_with("metadata.log.max."));
        configs.push(("metadata.log.max.record.bytes.between.snapshots", "2097152"));
    }

    if plan.has(Feature::UnusualConfigs) {
        let mut unusual = UNUSUAL_CONFIGS.to_vec();
        random.shuffle(&mut unusual);
        configs.extend(&unusual[..unusual.len() / 3]);
    }
    configs
}
