//! What each node runs, and whether the cluster can go back to Kafka.

use serde::Serialize;

use super::inspector::ClusterInspector;
use super::inventory::{InspectedNode, Inventory, Software};
use super::obstacles::{self, Obstacle, Severity};
use super::state::{PendingStep, State, StateOptions};
use crate::Failure;

/// A node in a [`Status`].
#[derive(Serialize)]
pub struct NodeRow {
    /// The node id.
    pub id: u32,
    /// The node's roles in `process.roles` format.
    pub roles: &'static str,
    /// What it runs; `None` if it does not respond.
    pub software: Option<Software>,
    /// What it ran when it last responded.
    pub last_software: Option<Software>,
    /// `leader`, `voter`, or `standby` for a voter that only follows a leader of the other software.
    pub quorum_role: Option<&'static str>,
    error: Option<String>,
}

/// How far a migration has got.
#[derive(Serialize)]
pub struct Status {
    /// All brokers and voters.
    pub nodes: Vec<NodeRow>,
    /// The step that has not finished.
    pub pending: Option<PendingStep>,
    /// Whether the quorum has a leader.
    pub has_controller: bool,
    /// Whether some brokers run Kafka and others Ottla.
    pub mixed_brokers: bool,
    /// Whether some voters run Kafka and others Ottla.
    pub mixed_quorum: bool,
    /// What keeps the cluster from going back to Kafka.
    pub back_blockers: Vec<Obstacle>,
}

/// Queries the nodes, and does not write the state file.
pub async fn status(
    inspector: &ClusterInspector<'_>,
    options: &StateOptions,
) -> Result<Status, Failure> {
    let mut state = State::read(&options.path, inspector.admin.describe_cluster().await?.id)?;
    let stored = state.nodes();
    let nodes = inspector.try_list_nodes(&stored).await?.unwrap_or(stored);
    let inventory = inspector.query_all(&nodes).await?;

    state.warn_if_missing(&options.path, &inventory, inspector.reporter);
    state.record(&inventory);
    Ok(summarize(&inventory, &state, options))
}

pub(super) fn summarize(inventory: &Inventory, state: &State, options: &StateOptions) -> Status {
    let leader = inventory.nodes.iter().find(|it| it.node.is_quorum_leader);
    let leader_software = leader.and_then(running_software);

    let row = |it: &InspectedNode| NodeRow {
        id: it.node.id.0,
        roles: it.node.roles(),
        software: running_software(it),
        last_software: state.last_software(it.node.id),
        quorum_role: quorum_role(it, leader_software),
        error: it.report.as_ref().err().cloned(),
    };

    Status {
        nodes: inventory.nodes.iter().map(row).collect(),
        pending: state.pending,
        has_controller: leader.is_some(),
        mixed_brokers: is_mixed(inventory, |it| it.node.is_broker),
        mixed_quorum: is_mixed(inventory, |it| it.node.is_voter),
        back_blockers: find_back_blockers(inventory, state, options),
    }
}

/// `None` if the node does not respond.
fn running_software(inspected: &InspectedNode) -> Option<Software> {
    inspected.report.as_ref().ok().map(|report| report.software)
}

fn quorum_role(
    inspected: &InspectedNode,
    leader_software: Option<Software>,
) -> Option<&'static str> {
    if !inspected.node.is_voter {
        return None;
    }
    if inspected.node.is_quorum_leader {
        return Some("leader");
    }

    match (leader_software, running_software(inspected)) {
        (Some(leader), Some(own)) if leader != own => Some("standby"),
        _ => Some("voter"),
    }
}

/// Whether some of the nodes with a role run Kafka, and others Ottla.
fn is_mixed(inventory: &Inventory, has_role: fn(&InspectedNode) -> bool) -> bool {
    let runs = |software| inventory.nodes.iter().any(|it| has_role(it) && it.runs(software));
    runs(Software::Kafka) && runs(Software::Ottla)
}

fn find_back_blockers(
    inventory: &Inventory,
    state: &State,
    options: &StateOptions,
) -> Vec<Obstacle> {
    let mut blockers = obstacles::to_kafka(inventory, state.kafka_features(options).as_ref());
    let has_steps_back = !inventory.steps(Software::Kafka).is_empty();
    blockers.retain(|it| has_steps_back && it.severity == Severity::Blocker);

    // `back` first starts the node of an interrupted step.
    if let Some(step) = state.pending {
        blockers.retain(|it| !it.is_outage_of(step.node));
    }
    blockers
}
