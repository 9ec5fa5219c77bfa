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
    let mut back_blockers = obstacles::to_kafka(inventory, state.kafka_features(options).as_ref());
    back_blockers.retain(|it| {
        it.severity == Severity::Blocker && !inventory.steps(Software::Kafka).is_empty()
    });
    // `back` first starts the node of an interrupted step.
    back_blockers.retain(|it| state.pending.is_none_or(|step| !it.is_outage_of(step.node)));

    let software = |it: &InspectedNode| it.report.as_ref().ok().map(|report| report.software);
    let leader = inventory.nodes.iter().find(|it| it.node.is_quorum_leader).and_then(software);
    let is_mixed = |has_role: fn(&InspectedNode) -> bool| {
        let runs = |software| inventory.nodes.iter().any(|it| has_role(it) && it.runs(software));
        runs(Software::Kafka) && runs(Software::Ottla)
    };

    let row = |it: &InspectedNode| NodeRow {
        id: it.node.id.0,
        roles: it.node.roles(),
        software: software(it),
        last_software: state.last_software(it.node.id),
        quorum_role: it.node.is_voter.then(|| match leader.zip(software(it)) {
            _ if it.node.is_quorum_leader => "leader",
            Some((leader, own)) if leader != own => "standby",
            _ => "voter",
        }),
        error: it.report.as_ref().err().cloned(),
    };

    Status {
        nodes: inventory.nodes.iter().map(row).collect(),
        pending: state.pending,
        has_controller: inventory.nodes.iter().any(|it| it.node.is_quorum_leader),
        mixed_brokers: is_mixed(|it| it.node.is_broker),
        mixed_quorum: is_mixed(|it| it.node.is_voter),
        back_blockers,
    }
}
