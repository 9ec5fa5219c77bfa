//! What stands in the way of a migration in either direction, as a pure function of the inventory.

use ottla_cli_support::pluralize;
use ottla_metadata::features::{self, Feature, METADATA_VERSION, MetadataVersion};
use ottla_metadata::mirror;
use ottla_types::NodeId;
use serde::Serialize;

use super::inventory::{FeatureRanges, Inventory, Software};
use super::{configs, mirrors, schemas};
use crate::cluster::format_level;
use crate::text::{abbreviate_list, format_bytes};

/// The `metadata.version` of Kafka 3.9, the oldest release that was tested.
const OLDEST_RELEASE_LEVEL: i16 = 21;
/// Enough for the indexes that Kafka rebuilds at startup, or for Ottla's reserved space.
const MIN_FREE_BYTES: u64 = 256 << 20;

/// Whether an obstacle stops a migration. The most severe sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// No node is replaced.
    Blocker,
    /// No node is replaced without `--allow-downtime`.
    Downtime,
    /// The migration proceeds.
    Warning,
}

/// A reason not to migrate, or to take care.
#[derive(Clone, Debug, Serialize)]
pub struct Obstacle {
    /// A stable identifier, such as `disk_full`.
    pub problem: &'static str,
    /// Whether it stops the migration.
    pub severity: Severity,
    /// What was found.
    pub detail: String,
    /// What the operator can do about it.
    pub advice: &'static str,
    /// The nodes or topics.
    pub affected: Vec<String>,
}

impl Obstacle {
    /// The detail and the first few affected nodes or topics, in one line.
    pub fn summary(&self) -> String {
        match self.affected.as_slice() {
            [] => self.detail.clone(),
            names => format!("{} ({})", self.detail, abbreviate_list(names)),
        }
    }
}

/// What all obstacles with the same problem have in common.
#[derive(Clone, Copy)]
pub(super) struct Kind {
    pub(super) problem: &'static str,
    pub(super) severity: Severity,
    pub(super) advice: &'static str,
}

/// Obstacles, in which those with the same text are merged.
#[derive(Default)]
pub(super) struct Obstacles(Vec<Obstacle>);

impl Obstacles {
    pub(super) fn add(&mut self, kind: Kind, detail: String, affected: Option<String>) {
        let Kind { problem, severity, advice } = kind;
        match self.0.iter_mut().find(|it| it.problem == problem && it.detail == detail) {
            Some(known) => known.affected.extend(affected),
            None => {
                self.0.push(Obstacle {
                    problem,
                    severity,
                    detail,
                    advice,
                    affected: Vec::from_iter(affected),
                });
            }
        }
    }

    pub(super) fn add_for_node(&mut self, kind: Kind, detail: String, node: u32) {
        self.add(kind, detail, Some(format!("node {node}")));
    }

    fn into_sorted(mut self) -> Vec<Obstacle> {
        self.0.sort_by_key(|it| it.severity);
        self.0
    }
}

const UNREACHABLE: Kind = Kind {
    problem: "node_unreachable",
    severity: Severity::Blocker,
    advice: "Start the node, and allow this client to describe the cluster's configs. A dedicated controller may need \
     --controller-config. To replace a node that does not start, pass --node; a voter goes back to Kafka only while the \
     other voters run. If a broker was retired, remove its registration with `ottla broker unregister`.",
};
const EVEN_VOTERS: Kind = Kind {
    problem: "even_voters",
    severity: Severity::Blocker,
    advice: "Halfway, neither Kafka nor Ottla would have a majority. Add or remove a controller first.",
};
const SINGLE_VOTER: Kind = Kind {
    problem: "single_voter",
    severity: Severity::Downtime,
    advice: "Add two controllers, or pass --allow-downtime to `run` or `back`.",
};
const NO_SPARE_REPLICA: Kind = Kind {
    problem: "no_spare_replica",
    severity: Severity::Downtime,
    advice: "Raise the replication factor above min.insync.replicas, with `ottla partition move TOPIC --replication-factor 3`, or \
     pass --allow-downtime to `run` or `back`.",
};
const DISK_FULL: Kind = Kind {
    problem: "disk_full",
    severity: Severity::Blocker,
    advice: "Free space first. On a full disk, Kafka erases a log that it fails to recover, and Ottla cannot reserve space.",
};
const DISK_UNKNOWN: Kind = Kind {
    problem: "disk_unknown",
    severity: Severity::Warning,
    advice: "Check with `df` that its metadata.log.dir has 256 MiB free.",
};
const REDIRECTED_MOVE: Kind = Kind {
    problem: "redirected_reassignment",
    severity: Severity::Blocker,
    advice: "Wait until it has finished, or cancel it.",
};
const OLD_RELEASE: Kind = Kind {
    problem: "kafka_too_old",
    severity: Severity::Blocker,
    advice: "Upgrade to Kafka 3.9 or later first.",
};
const OLD_METADATA: Kind = Kind {
    problem: "metadata_version_too_old",
    severity: Severity::Blocker,
    advice: "Raise it with `kafka-features.sh upgrade`. That cannot be undone.",
};
const NEW_FEATURE: Kind = Kind {
    problem: "feature_unsupported",
    severity: Severity::Blocker,
    advice: "Use a newer release of Ottla, or lower the level with `kafka-features.sh downgrade`.",
};
const FEATURE_NOT_IN_KAFKA: Kind = Kind {
    problem: "feature_not_in_kafka",
    severity: Severity::Blocker,
    advice: "Install a newer Kafka and pass its --kafka-version, or lower the level with `ottla cluster features --downgrade`; \
     metadata.version usually cannot be lowered.",
};
const UNKNOWN_RELEASE: Kind = Kind {
    problem: "kafka_version_unknown",
    severity: Severity::Blocker,
    advice: "Pass --kafka-version, or the --state file that `ottla migrate run` wrote.",
};

/// The obstacles on the way to Ottla, most severe first.
pub(super) fn to_ottla(inventory: &Inventory) -> Vec<Obstacle> {
    let mut found = check_restarts(inventory, Software::Ottla);
    for (id, report) in inventory.reports(Software::Kafka) {
        if report.supported.get(METADATA_VERSION).is_none_or(|it| it.1 < OLDEST_RELEASE_LEVEL) {
            found.add_for_node(OLD_RELEASE, "Kafka is older than 3.9".to_owned(), id);
        }
        configs::check_kafka_node(id, &report.configs, &mut found);
        if inventory.nodes.iter().any(|it| it.node.id.0 == id && it.node.is_voter) {
            configs::check_kafka_controller(id, &report.configs, &mut found);
        }
    }

    for (feature, level) in inventory.finalized() {
        if feature == METADATA_VERSION
            && let Some(version) = MetadataVersion::from_level(level)
            && !version.supports_directory_assignment()
        {
            found.add(
                OLD_METADATA,
                format!("{feature} is {version}, but must be at least 3.7-IV2"),
                None,
            );
        } else if features::check_supported(feature, level).is_err() {
            found.add(NEW_FEATURE, format!("Ottla does not support {feature}={level}"), None);
        }
    }

    inventory.topics.iter().for_each(|topic| configs::check_kafka_topic(topic, &mut found));
    schemas::check_way_to_ottla(inventory, &mut found);
    found.into_sorted()
}

/// The obstacles on the way to a Kafka that supports `kafka`, most severe first.
pub(super) fn to_kafka(inventory: &Inventory, kafka: Option<&FeatureRanges>) -> Vec<Obstacle> {
    let mut found = check_restarts(inventory, Software::Kafka);
    match kafka {
        None => found.add(
            UNKNOWN_RELEASE,
            "the Kafka release to go back to is unknown".to_owned(),
            None,
        ),
        Some(kafka) => {
            for (feature, level) in inventory.finalized() {
                let (min, max) = kafka.get(feature).copied().unwrap_or_default();
                if !(min..=max).contains(&level) && feature != mirror::FEATURE {
                    let level = format_level(feature, level);
                    let max = format_level(feature, max);
                    let detail = format!("{feature} is {level}, but Kafka supports at most {max}");
                    found.add(FEATURE_NOT_IN_KAFKA, detail, None);
                }
            }
        }
    }
    for (id, report) in inventory.reports(Software::Ottla) {
        configs::check_ottla_node(id, &report.configs, &mut found);
    }
    for partition in &inventory.redirected_moves {
        let detail = "Kafka's controller cannot complete a reassignment whose target was changed";
        found.add(REDIRECTED_MOVE, detail.to_owned(), Some(partition.clone()));
    }

    configs::check_restored_topics(inventory, &mut found);
    inventory.topics.iter().for_each(|topic| configs::check_ottla_topic(topic, &mut found));
    schemas::check_way_to_kafka(inventory, &mut found);
    mirrors::check_way_to_kafka(inventory, &mut found);
    found.into_sorted()
}

/// The levels that a Kafka release enables by default, and all lower ones.
pub(super) fn features_of_release(release: MetadataVersion) -> FeatureRanges {
    let others =
        Feature::ALL.iter().map(|feature| (feature.name(), feature.default_level(release)));
    let all = others.chain([(METADATA_VERSION, release.level())]);
    all.map(|(name, max)| (name.to_owned(), (0, max))).collect()
}

fn check_restarts(inventory: &Inventory, target: Software) -> Obstacles {
    let mut found = Obstacles::default();
    for inspected in &inventory.nodes {
        if let Err(reason) = &inspected.report {
            found.add_for_node(
                UNREACHABLE,
                format!("cannot query a node: {reason}"),
                inspected.node.id.0,
            );
        }
    }
    let steps = inventory.steps(target);
    for node in &steps {
        check_free_space(inventory, node.id, &mut found);
        if !node.is_broker && !inventory.free_bytes.contains_key(&node.id) {
            found.add_for_node(
                DISK_UNKNOWN,
                "a dedicated controller does not report its free space".to_owned(),
                node.id.0,
            );
        }
    }

    let voters = inventory.nodes.iter().filter(|it| it.node.is_voter).count();
    if steps.iter().any(|node| node.is_voter) {
        let detail = format!("the quorum has {}", pluralize(voters, "voter"));
        match voters {
            1 => found.add(
                SINGLE_VOTER,
                format!("{detail}, so there is no controller while it restarts"),
                None,
            ),
            even if even.is_multiple_of(2) => found.add(EVEN_VOTERS, detail, None),
            _ => {}
        }
    }
    if steps.iter().any(|node| node.is_broker) {
        for topic in inventory.topics.iter().filter(|topic| topic.lacks_spare_replica) {
            let detail = "topics reject acks=all writes, or are offline, while one of their brokers restarts";
            found.add(NO_SPARE_REPLICA, detail.to_owned(), Some(topic.name.clone()));
        }
    }
    found
}

fn check_free_space(inventory: &Inventory, node: NodeId, found: &mut Obstacles) {
    if inventory.free_bytes.get(&node).is_some_and(|free| *free < MIN_FREE_BYTES) {
        let detail = format!("a log directory has less than {} free", format_bytes(MIN_FREE_BYTES));
        found.add_for_node(DISK_FULL, detail, node.0);
    }
}

/// The obstacle, if a log directory of this node has too little free space for a restart.
pub(super) fn full_disk(inventory: &Inventory, node: NodeId) -> Option<Obstacle> {
    let mut found = Obstacles::default();
    check_free_space(inventory, node, &mut found);
    found.0.pop()
}

/// Lowers the obstacles that must not delay the replacement of `node`, without which the cluster cannot settle.
/// `is_only_step` says that the command replaces no other node.
pub(super) fn lower_for_repair(
    found: &mut Vec<Obstacle>,
    inventory: &Inventory,
    node: NodeId,
    target: Software,
    is_only_step: bool,
) {
    let down = Vec::from_iter(inventory.nodes.iter().filter(|it| it.report.is_err()));
    let down_voters = down.iter().filter(|it| it.node.is_voter).count();
    // Starting a node that is down stops nothing. But Kafka on several crashed voters could form a majority that lacks the
    // commits in their write-ahead logs.
    let allows_outages = down.iter().find(|it| it.node.id == node).is_some_and(|own| {
        is_only_step && (target == Software::Ottla || !own.node.is_voter || down_voters == 1)
    });
    // Freeing space on another node may need the controller that is down.
    let allows_full_disks = full_disk(inventory, node).is_none();
    found.retain(|it| !it.is_outage_of(node.0));
    for it in found.iter_mut() {
        if it.problem == UNREACHABLE.problem && allows_outages
            || it.problem == DISK_FULL.problem && allows_full_disks
            || it.problem == REDIRECTED_MOVE.problem
            || it.problem == schemas::MANAGED_REGISTRY.problem
        {
            it.severity = Severity::Warning;
        }
    }
    found.sort_by_key(|it| it.severity);
}

impl Obstacle {
    /// Whether it only says that this node is down.
    pub(super) fn is_outage_of(&self, node: u32) -> bool {
        self.problem == UNREACHABLE.problem && self.affected == [format!("node {node}")]
    }
}

#[cfg(test)]
mod tests;
