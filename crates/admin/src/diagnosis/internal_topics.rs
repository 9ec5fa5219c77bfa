//! Checks that the topics which brokers create on first use can be created and written to: those of the three
//! coordinators, and users' topics.

use std::collections::{BTreeMap, BTreeSet};

use ottla_cli_support::pluralize;
use ottla_metadata::controller::BrokerMode;
use ottla_types::NodeId;

use super::finding::{format_subject, join_with_and};
use super::{Causes, Finding, Gap, Observations, Problem, Severity, check};
use crate::reassignment::snapshot;

/// A feature that depends on a topic which is created on first use.
struct Feature {
    name: &'static str,
    /// `None` for the topics of users.
    topic: Option<&'static str>,
    replicas_key: &'static str,
    min_isr_key: &'static str,
}

/// The problem of a cluster that has too few brokers only for share groups.
pub(super) const NO_SHARE_GROUPS: &str = "too_few_brokers_for_share_groups";
const TOO_FEW_BROKERS: Problem = Problem { check: check::INTERNAL_TOPICS, name: "too_few_brokers" };
const UNLISTED_ADVICE: &str = "That lasts until the missing brokers are started or replaced.";
const SHARE_TOPIC: &str = "__share_group_state";
pub(super) const DEFAULT_REPLICAS_KEY: &str = "default.replication.factor";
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
        replicas_key: DEFAULT_REPLICAS_KEY,
        min_isr_key: "min.insync.replicas",
    },
];

/// Why a feature would not work.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    /// The topic would have this many replicas, and fewer brokers can take one.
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

/// Whether an Ottla broker creates topics automatically with the controller's replication factor.
pub(super) fn uses_controller_default(observed: &Observations) -> bool {
    let ottla = observed.brokers.iter().filter(|it| it.runs_ottla() == Some(true));

    ottla.flat_map(|it| &it.configs).any(|configs| {
        configs.get(AUTO_CREATE_KEY).is_some_and(|it| it == "true")
            && !configs.contains_key(DEFAULT_REPLICAS_KEY)
    })
}

/// The number of brokers that can take a new replica. Fenced ones can.
fn placeable_brokers(observed: &Observations) -> usize {
    let unlisted = if observed.lists_fenced { 0 } else { observed.unlisted_brokers().len() };
    unlisted + observed.brokers.len() - closed_brokers(observed).len()
}

/// The brokers that take no new replicas, because they are draining or cordoned.
fn closed_brokers(observed: &Observations) -> BTreeSet<NodeId> {
    let is_draining = |id| snapshot::has_mode(&observed.defaults, BrokerMode::Draining, id);
    let closed = observed.brokers.iter().filter(|it| it.is_cordoned() || is_draining(it.node.id));

    closed.map(|it| it.node.id).collect()
}

fn too_few_brokers(observed: &Observations, features: &[&Feature], replicas: usize) -> Finding {
    let names = join_with_and(&Vec::from_iter(features.iter().map(|it| it.name)));
    let keys = join_with_and(&Vec::from_iter(features.iter().map(|it| it.replicas_key)));

    let brokers = placeable_brokers(observed);
    let closed = closed_brokers(observed);

    let detail = format!(
        "{names} will not work: a topic cannot be created with {} on {}",
        pluralize(replicas, "replica"),
        pluralize(brokers, "broker")
    );
    if closed.is_empty() {
        let advice = format!("Start more brokers, or set {keys} to {brokers} and restart.");
        return Finding::new(TOO_FEW_BROKERS, Severity::Failed, detail, advice);
    }

    Finding::new(
        TOO_FEW_BROKERS,
        Severity::Failed,
        format!("{detail}, because {} drained or cordoned", format_subject("broker", &closed)),
        "Start more brokers, run `ottla broker undrain ID`, or clear cordoned.log.dirs.",
    )
}

pub(super) fn check(observed: &Observations, causes: &mut Causes) {
    let obstacles = obstacles(observed);
    let unlisted = Vec::from_iter(observed.unlisted_brokers());

    for (obstacle, features) in &obstacles {
        match *obstacle {
            Obstacle::Replicas(replicas) => {
                add_too_few_brokers(observed, features, replicas, &unlisted, causes)
            }
            Obstacle::MinIsr => add_too_few_live_brokers(observed, features, &unlisted, causes),
        }
    }

    // A lack of brokers for share groups alone does not make a cluster unhealthy, so it must not hide another finding.
    let has_reported_lack = obstacles.iter().any(|(obstacle, features)| {
        matches!(obstacle, Obstacle::Replicas(_)) && !is_only_share_groups(features)
    });
    if let Ok(Some(reason)) = &observed.default_replicas_rejection
        && !has_reported_lack
    {
        let detail = format!("automatic topic creation will not work: {reason}");
        let advice =
            format!("Start more brokers, or lower {DEFAULT_REPLICAS_KEY} on the controllers.");
        let cause = causes.find(&unlisted);
        causes.add(cause, Finding::new(TOO_FEW_BROKERS, Severity::Failed, detail, advice));
    }
}

fn add_too_few_brokers(
    observed: &Observations,
    features: &[&Feature],
    replicas: usize,
    unlisted: &[NodeId],
    causes: &mut Causes,
) {
    let mut finding = too_few_brokers(observed, features, replicas);

    // A lower replication factor is the wrong remedy for a broker that can return.
    let unlisted_would_suffice =
        observed.lists_fenced && replicas <= placeable_brokers(observed) + unlisted.len();
    if unlisted_would_suffice {
        UNLISTED_ADVICE.clone_into(&mut finding.advice);
        let cause = causes.find(unlisted);
        return causes.add(cause, finding);
    }

    if is_only_share_groups(features) {
        finding.problem = NO_SHARE_GROUPS;
    }
    causes.add(None, finding);
}

fn add_too_few_live_brokers(
    observed: &Observations,
    features: &[&Feature],
    unlisted: &[NodeId],
    causes: &mut Causes,
) {
    let fenced = observed.brokers.iter().filter(|it| it.node.fenced);
    let down = fenced.map(|it| it.node.id).chain(unlisted.iter().copied());
    let cause = causes.find(&Vec::from_iter(down));

    let names = join_with_and(&Vec::from_iter(features.iter().map(|it| it.name)));
    let finding = Finding::new(
        Problem { check: check::INTERNAL_TOPICS, name: "too_few_live_brokers" },
        Severity::Failed,
        format!("{names} cannot be used"),
        "A new topic would have fewer in-sync replicas than its minimum.",
    );
    causes.add(cause, finding);
}

fn is_only_share_groups(features: &[&Feature]) -> bool {
    features.iter().all(|it| it.topic == Some(SHARE_TOPIC))
}

pub(super) fn gap(observed: &Observations) -> Option<Gap> {
    if let Some(topic) = observed.hidden_topics.first() {
        return Some(Gap::not_permitted(&format!("Describe on topic {topic}")));
    }
    if observed.brokers.iter().any(|it| it.configs.is_ok()) {
        return observed.default_replicas_rejection.clone().err();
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
    // The controller's default is unknown here, but a topic needs at least one replica.
    let replicas = number(feature.replicas_key).or_else(|| feature.topic.is_none().then_some(1))?;
    if replicas > placeable_brokers(observed) {
        return Some(Obstacle::Replicas(replicas));
    }

    let live = observed.brokers.iter().filter(|it| !it.node.fenced).count();
    (live < replicas.min(number(feature.min_isr_key)?)).then_some(Obstacle::MinIsr)
}
