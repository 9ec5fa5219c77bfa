//! Finds the nodes of a migration and the one to repair, as a pure function of what has been observed so far.
//!
//! A repair replaces a node without waiting, because the cluster cannot settle as it is. Only the node of `--node`, or else
//! of an interrupted step, is repaired: if it is down, or if it is a voter and the quorum has no leader.

use ottla_types::NodeId;

use super::Selection;
use crate::cluster::nodes::ClusterNode;

/// Twice Kafka's default `broker.session.timeout.ms`.
const CRASH_DETECTION_SECONDS: u32 = 18;

/// The results of the probes. `None` until the probe has run.
#[derive(Default)]
pub(super) struct Observations {
    pub(super) interrupted_node_responds: Option<bool>,
    pub(super) listing: Option<Listing>,
    pub(super) candidate_responds: Option<bool>,
    pub(super) is_missed_by_cluster: bool,
    /// For how long the cluster has kept reporting the candidate as live.
    pub(super) seconds_waited: u32,
}

pub(super) enum Listing {
    Nodes(Vec<ClusterNode>),
    NoController,
}

/// What to observe next, or the result.
pub(super) enum Probe {
    /// Connect to the node of the interrupted step, at its address in the state file.
    ConnectToInterruptedNode(ClusterNode),
    ListNodes,
    /// Connect to the node that may need a repair.
    ConnectToCandidate(ClusterNode),
    /// Ask whether the cluster has lost contact with the node, and wait a second if it has not.
    AskCluster(ClusterNode),
    /// There is no active controller, and no voter to repair.
    Refuse,
    Done(Discovered),
}

pub(super) struct Discovered {
    pub(super) nodes: Vec<ClusterNode>,
    pub(super) repair: Option<NodeId>,
}

/// `stored` are the nodes in the state file.
pub(super) fn next_probe(
    selection: &Selection,
    stored: &[ClusterNode],
    observed: &Observations,
) -> Probe {
    let interrupted = selection.interrupted.map(|step| NodeId(step.node));
    let candidate = selection.node.or(interrupted);
    let stored_candidate = find(stored, candidate);

    if let Some(node) = stored_candidate
        && candidate == interrupted
    {
        match observed.interrupted_node_responds {
            None => return Probe::ConnectToInterruptedNode(node.clone()),
            Some(false) => return with_repair(stored, node),
            Some(true) => {}
        }
    }

    let listed = match &observed.listing {
        None => return Probe::ListNodes,
        Some(Listing::Nodes(listed)) => listed,
        Some(Listing::NoController) => {
            return match stored_candidate {
                Some(node) if node.is_voter => with_repair(stored, node),
                _ => Probe::Refuse,
            };
        }
    };

    // Kafka 3.9 does not list a fenced broker, and so a combined node would pass for a controller.
    let was_broker = stored_candidate.is_some_and(|node| node.is_broker);
    let is_listed_as_broker = find(listed, candidate).is_some_and(|node| node.is_broker);
    let nodes = if was_broker && !is_listed_as_broker { stored } else { listed };

    let Some(node) = find(nodes, candidate) else { return without_repair(nodes) };
    match observed.candidate_responds {
        None => Probe::ConnectToCandidate(node.clone()),
        Some(true) => without_repair(nodes),
        Some(false) if observed.is_missed_by_cluster => with_repair(nodes, node),
        // The cluster notices a crash only after a session timeout.
        Some(false) if observed.seconds_waited < CRASH_DETECTION_SECONDS => {
            Probe::AskCluster(node.clone())
        }
        // A firewall may keep only this process from reaching the node.
        Some(false) => without_repair(nodes),
    }
}

fn find(nodes: &[ClusterNode], id: Option<NodeId>) -> Option<&ClusterNode> {
    nodes.iter().find(|node| Some(node.id) == id)
}

fn with_repair(nodes: &[ClusterNode], node: &ClusterNode) -> Probe {
    Probe::Done(Discovered { nodes: nodes.to_vec(), repair: Some(node.id) })
}

fn without_repair(nodes: &[ClusterNode]) -> Probe {
    Probe::Done(Discovered { nodes: nodes.to_vec(), repair: None })
}
