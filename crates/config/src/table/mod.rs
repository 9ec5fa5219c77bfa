//! The table of all config keys.
//!
//! The parser's types and bounds, the documentation, suggestions for misspelled keys, DescribeConfigs, and the
//! validation of topic configs and dynamic updates all derive from it. It contains the broker, topic and group keys of
//! Apache Kafka 4.4, and Ottla's own keys.

mod group;
mod log;
mod network;
mod node;
mod ottla;
mod quota;
mod remote;
mod replication;
mod resource;
mod security;
mod topic;
mod txn;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::key::Key;

/// A section of the table, used to group the documentation.
#[derive(Clone, Copy, Debug)]
pub struct Area {
    /// The section heading.
    pub title: &'static str,
    /// The keys, in documentation order.
    pub keys: &'static [Key],
}

/// Broker and controller keys by area.
pub const BROKER: &[Area] = &[
    Area { title: "Ottla-specific configs", keys: ottla::KEYS },
    Area { title: "Node, quorum and metadata log", keys: node::KEYS },
    Area { title: "Listeners and connections", keys: network::KEYS },
    Area { title: "Directories, topics and logs", keys: log::KEYS },
    Area { title: "Replication", keys: replication::KEYS },
    Area { title: "Groups and offsets", keys: group::KEYS },
    Area { title: "Transactions", keys: txn::KEYS },
    Area { title: "Tiered storage", keys: remote::KEYS },
    Area { title: "Quotas, metrics and telemetry", keys: quota::KEYS },
    Area { title: "Security", keys: security::KEYS },
];

/// Broker keys that can only be set dynamically.
pub const BROKER_DYNAMIC_ONLY: &[Key] = ottla::DYNAMIC_ONLY;

/// Topic configs, sorted by name.
pub const TOPIC: &[Key] = topic::KEYS;

/// Group configs, sorted by name.
pub const GROUP: &[Key] = resource::KEYS;

/// Client metrics subscription configs, sorted by name.
pub const CLIENT_METRICS: &[Key] = resource::CLIENT_METRICS;

/// All broker keys that can be set in a configuration file.
pub fn broker_keys() -> impl Iterator<Item = &'static Key> {
    BROKER.iter().flat_map(|area| area.keys)
}

/// Looks up a broker key by name, including dynamic-only keys.
pub fn broker_key(name: &str) -> Option<&'static Key> {
    static BY_NAME: LazyLock<BTreeMap<&str, &Key>> = LazyLock::new(|| {
        broker_keys().chain(BROKER_DYNAMIC_ONLY).map(|key| (key.name, key)).collect()
    });
    BY_NAME.get(name).copied()
}

/// Looks up a topic config by name.
pub fn topic_key(name: &str) -> Option<&'static Key> {
    TOPIC.iter().find(|key| key.name == name)
}

/// Looks up a group config by name.
pub fn group_key(name: &str) -> Option<&'static Key> {
    GROUP.iter().find(|key| key.name == name)
}

/// Looks up a client metrics config by name.
pub fn client_metrics_key(name: &str) -> Option<&'static Key> {
    CLIENT_METRICS.iter().find(|key| key.name == name)
}

/// Returns `name` and its synonyms in other units, in order of precedence: the first one that is set applies. For
/// `listener.name.X.KEY`, the unprefixed key comes second.
pub fn broker_synonyms(name: &str) -> Vec<String> {
    for family in UNIT_SYNONYMS {
        if family.contains(&name) {
            return family.iter().map(|member| (*member).to_owned()).collect();
        }
    }
    let mut names = vec![name.to_owned()];
    if name == "log.flush.interval.ms" {
        names.push("log.flush.scheduler.interval.ms".to_owned());
    } else if let Some(base) = listener_base(name) {
        names.push(base.to_owned());
    }
    names
}

/// Extracts `KEY` from `listener.name.X.KEY`, also stripping the mechanism prefix of SASL keys.
pub fn listener_base(name: &str) -> Option<&str> {
    let (_, rest) = name.strip_prefix("listener.name.")?.split_once('.')?;
    // Strip the `oauthbearer.` prefix from any key: OAUTHBEARER has too many to list in `PER_MECHANISM_KEYS`.
    let rest = rest.strip_prefix("oauthbearer.").unwrap_or(rest);
    let with_mechanism = PER_MECHANISM_KEYS.iter().find(|key| rest.ends_with(*key));
    Some(with_mechanism.copied().unwrap_or(rest))
}

pub(crate) const UNIT_SYNONYMS: &[&[&str]] = &[
    &["log.roll.ms", "log.roll.hours"],
    &["log.roll.jitter.ms", "log.roll.jitter.hours"],
    &["log.retention.ms", "log.retention.minutes", "log.retention.hours"],
];

const PER_MECHANISM_KEYS: &[&str] = &[
    "sasl.jaas.config",
    "sasl.login.callback.handler.class",
    "sasl.login.class",
    "sasl.server.callback.handler.class",
    "connections.max.reauth.ms",
];
