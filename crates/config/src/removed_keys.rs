//! Keys removed from Kafka, with the reason each has no effect.
//!
//! They produce a notice, never an error, since the configuration works without them.

/// The reason a removed key has no effect, or `None` if `name` is not a removed key.
pub(crate) fn removal_reason(name: &str) -> Option<&'static str> {
    let found = REMOVED_KEYS.iter().find(|(pattern, _)| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == *pattern,
    });
    found.map(|(_, reason)| *reason)
}

const ZOOKEEPER_REMOVED: &str = "ZooKeeper mode was removed in Kafka 4.0";
const REMOVED_IN_4_0: &str = "it was removed in Kafka 4.0";
const SINGLE_MESSAGE_FORMAT: &str =
    "it was removed in Kafka 4.0; only message format v2 is supported";
const USE_LISTENERS: &str = "it was removed in Kafka 3.0; use listeners and advertised.listeners";

/// Key names, or prefixes followed by `*`, each with its reason.
const REMOVED_KEYS: &[(&str, &str)] = &[
    ("zookeeper.*", ZOOKEEPER_REMOVED),
    (
        "password.encoder.*",
        "it encrypted secrets stored in ZooKeeper, and ZooKeeper mode was removed in Kafka 4.0",
    ),
    ("broker.id.generation.enable", "it was removed in Kafka 4.0; set node.id"),
    ("reserved.broker.max.id", "it was removed in Kafka 4.0; set node.id"),
    ("control.plane.listener.name", "it was removed in Kafka 4.0; use controller.listener.names"),
    ("inter.broker.protocol.version", "it was removed in Kafka 4.0; metadata.version replaces it"),
    ("log.message.format.version", SINGLE_MESSAGE_FORMAT),
    ("log.message.downconversion.enable", SINGLE_MESSAGE_FORMAT),
    (
        "log.message.timestamp.difference.max.ms",
        "it was removed in Kafka 4.0; see log.message.timestamp.before.max.ms and \
         log.message.timestamp.after.max.ms",
    ),
    ("controlled.shutdown.max.retries", REMOVED_IN_4_0),
    ("controlled.shutdown.retry.backoff.ms", REMOVED_IN_4_0),
    ("leader.imbalance.per.broker.percentage", REMOVED_IN_4_0),
    (
        "offsets.commit.required.acks",
        "it was removed in Kafka 4.0; offset commits always use acks=all",
    ),
    (
        "delegation.token.master.key",
        "it was removed in Kafka 4.0; delegation.token.secret.key replaces it",
    ),
    ("alter.config.policy.kraft.compatibility.enable", REMOVED_IN_4_0),
    ("auto.include.jmx.reporter", REMOVED_IN_4_0),
    (
        "eligible.leader.replicas.enable",
        "it was removed in Kafka 4.0; the feature eligible.leader.replicas.version replaces it",
    ),
    ("group.coordinator.new.enable", REMOVED_IN_4_0),
    ("group.share.enable", "it was removed in Kafka 4.1; the feature share.version replaces it"),
    ("group.share.max.groups", "it was removed in Kafka 4.1"),
    ("metadata.log.segment.min.bytes", REMOVED_IN_4_0),
    (
        "unstable.metadata.versions.enable",
        "it was renamed in Kafka 4.0; see unstable.feature.versions.enable",
    ),
    ("advertised.host.name", USE_LISTENERS),
    ("advertised.port", USE_LISTENERS),
    ("host.name", USE_LISTENERS),
    ("port", USE_LISTENERS),
    ("quota.producer.default", "it was removed in Kafka 3.0; quotas are set with kafka-configs"),
    ("quota.consumer.default", "it was removed in Kafka 3.0; quotas are set with kafka-configs"),
    (
        "replica.lag.max.messages",
        "it was removed in Kafka 0.9; replica.lag.time.max.ms replaces it",
    ),
];
