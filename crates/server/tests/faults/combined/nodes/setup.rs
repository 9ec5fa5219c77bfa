//! Writes the configs of the nodes, and formats their directories.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context as _, Result};
use ottla_types::{NodeId, Uuid};

use super::Nodes;
use crate::combined::feature::Feature;
use crate::combined::plan::{Plan, RETENTION_DELAY_MS};
use crate::combined::{operator, security, store};

/// Short timeouts, so that failover and housekeeping happen many times within a run, and small internal topics.
const CONFIGS: &[(&str, &str)] = &[
    ("auto.create.topics.enable", "false"),
    ("broker.heartbeat.interval.ms", "300"),
    ("broker.session.timeout.ms", "2500"),
    ("group.consumer.heartbeat.interval.ms", "500"),
    ("group.consumer.min.heartbeat.interval.ms", "500"),
    ("group.consumer.min.session.timeout.ms", "4000"),
    ("group.consumer.session.timeout.ms", "4000"),
    ("group.min.session.timeout.ms", "4000"),
    ("group.share.heartbeat.interval.ms", "500"),
    ("group.share.initialize.retry.interval.ms", "1000"),
    ("group.share.delivery.count.limit", "10"),
    ("group.share.min.heartbeat.interval.ms", "500"),
    ("group.share.min.record.lock.duration.ms", "3000"),
    ("group.share.min.session.timeout.ms", "4000"),
    ("group.share.record.lock.duration.ms", "3000"),
    ("group.share.session.timeout.ms", "4000"),
    ("group.streams.heartbeat.interval.ms", "500"),
    ("group.streams.initial.rebalance.delay.ms", "0"),
    ("group.streams.min.heartbeat.interval.ms", "500"),
    ("group.streams.min.session.timeout.ms", "4000"),
    ("group.streams.session.timeout.ms", "4000"),
    // As in Kafka, a broker exits if it cannot register in time, so allow for restarts during a long quorum outage.
    ("initial.broker.registration.timeout.ms", "600000"),
    ("leader.imbalance.check.interval.seconds", "5"),
    ("log.initial.task.delay.ms", "0"),
    // A long outage must expire neither records nor offsets that the checker expects.
    ("log.retention.ms", "-1"),
    ("offsets.retention.minutes", "525600"),
    ("log.segment.bytes", "1048576"),
    ("log.segment.delete.delay.ms", "500"),
    ("offsets.topic.num.partitions", "2"),
    ("ottla.balancer.dead.broker.timeout.ms", "3000"),
    ("ottla.balancer.delay.ms", "0"),
    ("ottla.balancer.interval.ms", "1000"),
    ("replica.fetch.backoff.ms", "200"),
    ("replica.lag.time.max.ms", "3000"),
    ("share.coordinator.state.topic.num.partitions", "2"),
    ("transaction.abort.timed.out.transaction.cleanup.interval.ms", "500"),
    ("transaction.state.log.num.partitions", "2"),
];

/// Longer than a client retries, or a fault delays its request.
const PRODUCER_EXPIRATION: &str = "\
producer.id.expiration.ms=25000
transactional.id.expiration.ms=25000
transaction.remove.expired.transaction.cleanup.interval.ms=2000
";

impl Nodes {
    pub(super) fn configure(&self, plan: &Plan, node: NodeId) -> Result<()> {
        let mut text = self.security.node_properties();
        for (key, value) in CONFIGS.iter().chain(&plan.broker_configs) {
            writeln!(text, "{key}={value}")?;
        }
        for key in [
            "min.insync.replicas",
            "share.coordinator.state.topic.min.isr",
            "transaction.state.log.min.isr",
        ] {
            writeln!(text, "{key}={}", plan.min_isr)?;
        }

        if plan.has_store() {
            text += &self.store.properties();
        }
        if plan.has(Feature::EncryptedSegments) {
            text += &store::encryption_properties(self.dir.path())?;
        }
        // After a step of the wall clock, a producer could expire during its retries.
        if !plan.has(Feature::LongOutage) && !plan.has(Feature::ClockSkew) {
            text += PRODUCER_EXPIRATION;
        } else {
            writeln!(text, "producer.id.expiration.ms={}", i32::MAX)?;
        }
        // It must apply to no topic, not even an internal or a restored one.
        if plan.has(Feature::ShortDefaultRetention) {
            text += "log.retention.ms=2000\n";
        }
        if plan.has(Feature::DelayedRetention) {
            writeln!(text, "log.initial.task.delay.ms={RETENTION_DELAY_MS}")?;
        }
        // The rejected copies must be able to occupy all threads.
        if plan.has(Feature::RejectedTopic) {
            text += "remote.log.manager.copier.thread.pool.size=1\n";
            text += "remote.log.manager.task.retry.backoff.max.ms=12000\n";
        }
        if plan.has(Feature::CorruptSegment) {
            text += "ottla.scrub.interval.ms=4000\n";
        }
        if let Some(address) = self.registries.get(&node) {
            writeln!(text, "ottla.schema.registry.listener={address}")?;
            writeln!(text, "ottla.schema.registry.replication.factor={}", plan.brokers.min(3))?;
        }

        let log_dirs =
            Vec::from_iter(self.log_dirs(node).iter().map(|it| it.display().to_string()));
        writeln!(text, "log.dirs={}", log_dirs.join(","))?;
        if let Some(disk) = self.metadata_disks.get(&node) {
            writeln!(text, "metadata.log.dir={}", disk.log_dir().display())?;
        }

        self.set_properties(node, &text)
    }

    /// Takes effect from each node's next start.
    pub(crate) fn remove_retention_delay(&self) -> Result<()> {
        self.ids()
            .into_iter()
            .try_for_each(|node| self.set_properties(node, "log.initial.task.delay.ms=0"))
    }

    /// Adds the lines of `text` to a node's config, or replaces those with the same keys.
    fn set_properties(&self, node: NodeId, text: &str) -> Result<()> {
        let path = self.processes.properties_file(node);
        let old = std::fs::read_to_string(&path)?;

        let mut lines = BTreeMap::new();
        for line in old.lines().chain(text.lines()) {
            lines.insert(line.split('=').next(), format!("{line}\n"));
        }
        Ok(std::fs::write(path, String::from_iter(lines.into_values()))?)
    }

    /// Changes all configs, with effect from each node's next start.
    pub(crate) fn set_dynamic_quorum(&mut self, is_dynamic: bool) -> Result<()> {
        if std::mem::replace(&mut self.has_dynamic_quorum, is_dynamic) == is_dynamic {
            return Ok(());
        }

        let voters = &self.static_voters;
        let addresses =
            Vec::from_iter(voters.split(',').filter_map(|voter| voter.split('@').nth(1)));
        let text = if is_dynamic {
            format!(
                "controller.quorum.voters=\ncontroller.quorum.bootstrap.servers={}\n",
                addresses.join(",")
            )
        } else {
            format!("controller.quorum.voters={voters}\ncontroller.quorum.bootstrap.servers=\n")
        };

        self.ids().into_iter().try_for_each(|node| self.set_properties(node, &text))
    }

    /// Formats all nodes, with all controllers as voters.
    pub(crate) fn format_cluster(&self) -> Result<()> {
        let voters = &self.static_voters;
        let voters = (1..)
            .zip(voters.split(','))
            .map(|(number, voter)| format!("{voter}:{}", Uuid::from_parts(1, number)));
        let flag = format!("--initial-controllers {}", Vec::from_iter(voters).join(","));

        self.ids().into_iter().try_for_each(|node| self.format_with(node, &flag))
    }

    /// Formats the empty directories of a stopped node in an existing cluster.
    pub(crate) fn format(&self, node: NodeId) -> Result<()> {
        self.format_with(node, "--no-initial-controllers")
    }

    fn format_with(&self, node: NodeId, voters_flag: &str) -> Result<()> {
        let needs_flag = self.has_dynamic_quorum && self.controllers.contains(&node);

        operator::run_offline(&format!(
            "storage format --ignore-formatted --cluster-id {} --config {} --add-scram {} {} {}",
            self.cluster_id,
            self.processes.properties_file(node).display(),
            security::BROKER_CREDENTIAL,
            if needs_flag { voters_flag } else { "" },
            if self.has_old_feature_levels { operator::OLD_FEATURE_LEVELS } else { "" },
        ))
        .map(drop)
    }
}

pub(super) fn allocate_registries(plan: &Plan) -> Result<BTreeMap<NodeId, String>> {
    if !plan.has(Feature::SchemaRegistry) {
        return Ok(BTreeMap::new());
    }

    plan.broker_ids().into_iter().map(|id| Ok((id, ottla_testkit::free_address()?))).collect()
}

pub(super) fn read_property(config: &Path, key: &str) -> Result<String> {
    let text = std::fs::read_to_string(config)?;
    let value = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));

    Ok(value.with_context(|| format!("{config:?} does not set {key}"))?.to_owned())
}
