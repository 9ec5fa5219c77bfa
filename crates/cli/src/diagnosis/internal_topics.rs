//! Checks that the topics which brokers create on first use can be created and written to: those of the three
//! coordinators, and users' topics.

use std::collections::{BTreeMap, BTreeSet};

use ottla_cli_support::pluralize;

use super::finding::join_with_and;
use super::{Causes, Finding, Gap, Observations, Severity, check};

/// A feature that depends on a topic which is created on first use.
struct Feature {
    name: &'static str,
    /// `None` for the topics of users.
    topic: Option<&'static str>,
    replicas_key: &'static str,
    min_isr_key: &'static str,
}

const SHARE_TOPIC: &str = "__share_group_state";
const AUTO_CREATE_KEY: &str = "auto.create.topics.enable";

const FEATURES: [Feature; 4] = [
    Feature {
        name: "consumer groups",
        topic: Some("__consumer_offsets"),
        replicas_key: "offsets.topic.replication.factor",
        min_isr_key: "min.insync.replicas",
    },
    Feature {
        name: "transactions",
        topic: Some("__transaction_state"),
        replicas_key: "transaction.state.log.replication.factor",
        min_isr_key: "transaction.state.log.min.isr",
    },
    Feature {
        name: "share groups",
        topic: Some(SHARE_TOPIC),
        replicas_key: "share.coordinator.state.topic.replication.factor",
        min_isr_key: "share.coordinator.state.topic.min.isr",
    },
    Feature {
        name: "automatic topic creation",
        topic: None,
        replicas_key: "default.replication.factor",
        min_isr_key: "min.insync.replicas",
    },
];

/// Why a feature would not work.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    /// The topic would have this many replicas, and fewer brokers are registered. Fenced brokers can get replicas.
    Replicas(usize),
    /// Too few brokers are live for the new topic to accept writes.
    MinIsr,
}

/// The broker configs that [`check`] reads.
pub(super) fn config_keys() -> BTreeSet<&'static str> {
    let keys = FEATURES.iter().flat_map(|it| [it.replicas_key, it.min_isr_key]);
    keys.chain([AUTO_CREATE_KEY]).collect()
}

/// The internal topics whose absence would be a finding.
pub(super) fn at_risk(observed: &Observations) -> Vec<&'static str> {
    obstacles(observed).into_values().flatten().filter_map(|it| it.topic).collect()
}

pub(super) fn check(observed: &Observations, causes: &mut Causes) {
    for (obstacle, features) in obstacles(observed) {
        let names = join_with_and(&Vec::from_iter(features.iter().map(|it| it.name)));

        match obstacle {
            Obstacle::Replicas(replicas) => {
                let brokers = observed.brokers.len();
                let keys =
                    join_with_and(&Vec::from_iter(features.iter().map(|it| it.replicas_key)));

                let finding = Finding::new(
                    (check::INTERNAL_TOPICS, "too_few_brokers"),
                    Severity::Failed,
                    format!(
                        "{names} will not work: a topic cannot be created with {replicas} replicas on {}",
                        pluralize(brokers, "broker")
                    ),
                    format!("Start more brokers, or set {keys} to {brokers} and restart."),
                );
                causes.add(None, finding);
            }
            Obstacle::MinIsr => {
                let fenced = observed.brokers.iter().filter(|it| it.node.fenced);
                let cause = causes.find(&Vec::from_iter(fenced.map(|it| it.node.id)));

                let finding = Finding::new(
                    (check::INTERNAL_TOPICS, "too_few_live_brokers"),
                    Severity::Failed,
                    format!("{names} cannot be used"),
                    "A new topic would have fewer in-sync replicas than its minimum.",
                );
                causes.add(cause, finding);
            }
        }
    }
}

pub(super) fn gap(observed: &Observations) -> Option<Gap> {
    if let Some(topic) = observed.hidden_topics.first() {
        return Some(Gap::not_permitted(&format!("Describe on topic {topic}")));
    }
    if observed.brokers.iter().any(|it| it.configs.is_ok()) {
        return None;
    }

    let asked = observed.brokers.iter().max_by_key(|it| it.is_serving())?;
    asked.configs.as_ref().err().cloned()
}

/// Any broker may get the request that creates a topic, so the configs of each one count.
fn obstacles(observed: &Observations) -> BTreeMap<Obstacle, Vec<&'static Feature>> {
    let mut found = BTreeMap::<_, Vec<_>>::new();

    for feature in FEATURES.iter().filter(|it| is_pending(observed, it)) {
        let configs = observed.brokers.iter().filter_map(|it| it.configs.as_ref().ok());
        if let Some(obstacle) = configs.filter_map(|it| obstacle(observed, feature, it)).min() {
            found.entry(obstacle).or_default().push(feature);
        }
    }
    found
}

/// Whether the feature is enabled, and still has to create its topic.
fn is_pending(observed: &Observations, feature: &Feature) -> bool {
    let Some(topic) = feature.topic else { return true };

    (topic != SHARE_TOPIC || observed.has_share_groups)
        && observed.metadata.topic(topic).is_none()
        && !observed.hidden_topics.contains(topic)
}

fn obstacle(
    observed: &Observations,
    feature: &Feature,
    configs: &BTreeMap<String, String>,
) -> Option<Obstacle> {
    if feature.topic.is_none() && configs.get(AUTO_CREATE_KEY)? != "true" {
        return None;
    }

    let number = |key: &str| configs.get(key)?.parse::<usize>().ok();
    let replicas = number(feature.replicas_key)?;
    if replicas > observed.brokers.len() {
        return Some(Obstacle::Replicas(replicas));
    }

    let live = observed.brokers.iter().filter(|it| !it.node.fenced).count();
    (live < replicas.min(number(feature.min_isr_key)?)).then_some(Obstacle::MinIsr)
}
