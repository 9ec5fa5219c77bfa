//! The control commands that a running dev cluster accepts, as HTTP paths.
//!
//! They are only parsed here; `crate::cluster` executes them.

use ottla_types::NodeId;
use std::time::Duration;

use crate::network::{Route, RouteState};

/// The list of all commands, returned for `/help` and for unknown paths.
pub(crate) const HELP: &str = "\
POST /kill/2            send SIGKILL to node 2; /stop/2 shuts it down cleanly
POST /start/2           start node 2 again
POST /pause/2           send SIGSTOP to node 2; /continue/2 resumes it
POST /slow/50/2         add 50 ms to each fsync of node 2; /slow/0/2 removes the delay
POST /cut/2             block traffic between node 2 and all others; /cut/2/3 only with node 3
POST /mute/2            block traffic from node 2 to all others; /mute/2/3 only to node 3
POST /break/2           reset connections between node 2 and all others; /break/2/3 only with node 3
POST /delay/50/2        delay traffic between node 2 and all others by 50 ms; /delay/50/2/3 only with node 3
POST /heal              remove all network faults
GET  /                  show the cluster's state
";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ControlCommand {
    /// Change nothing; only return the cluster's state.
    Show,
    /// Change the state of a node.
    Node(NodeId, NodeAction),
    /// Change the routes between nodes.
    Routes(PairSelector, RouteChange),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeAction {
    Kill,
    Stop,
    Start,
    Pause,
    Continue,
    /// Adds this delay to each of the node's fsyncs.
    Slow(Duration),
}

/// Selects the routes from `first` to `second`, where `None` matches any node. If `is_bidirectional` is true, the
/// routes in the opposite direction are selected too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PairSelector {
    pub(crate) first: Option<NodeId>,
    pub(crate) second: Option<NodeId>,
    pub(crate) is_bidirectional: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RouteChange {
    SetState(RouteState),
    Delay(Duration),
    Heal,
}

impl ControlCommand {
    /// Parses a path; `None` if it is not a valid command.
    pub(crate) fn parse(path: &str) -> Option<Self> {
        let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
        let Some((verb, rest)) = segments.split_first() else { return Some(Self::Show) };
        let numbers: Vec<u32> =
            rest.iter().map(|segment| segment.parse().ok()).collect::<Option<_>>()?;

        let on_node = |node: u32, action| Some(Self::Node(NodeId(node), action));
        match (*verb, &numbers[..]) {
            ("kill", &[node]) => on_node(node, NodeAction::Kill),
            ("stop", &[node]) => on_node(node, NodeAction::Stop),
            ("start", &[node]) => on_node(node, NodeAction::Start),
            ("pause", &[node]) => on_node(node, NodeAction::Pause),
            ("continue", &[node]) => on_node(node, NodeAction::Continue),
            ("slow", &[ms, node]) => on_node(node, NodeAction::Slow(millis(ms))),
            _ => Self::parse_route_change(verb, &numbers),
        }
    }

    /// Parses a command that changes the routes between nodes.
    fn parse_route_change(verb: &str, numbers: &[u32]) -> Option<Self> {
        let (change, nodes) = match (verb, numbers) {
            ("heal", []) => (RouteChange::Heal, &[][..]),
            ("cut" | "mute", nodes) => (RouteChange::SetState(RouteState::Held), nodes),
            ("break", nodes) => (RouteChange::SetState(RouteState::Broken), nodes),
            ("delay", [ms, nodes @ ..]) => (RouteChange::Delay(millis(*ms)), nodes),
            _ => return None,
        };
        let (first, second) = match nodes {
            [] if change == RouteChange::Heal => (None, None),
            [first] => (Some(NodeId(*first)), None),
            [first, second] if first != second => (Some(NodeId(*first)), Some(NodeId(*second))),
            _ => return None,
        };

        let pairs = PairSelector { first, second, is_bidirectional: verb != "mute" };
        Some(Self::Routes(pairs, change))
    }
}

fn millis(number: u32) -> Duration {
    Duration::from_millis(u64::from(number))
}

impl PairSelector {
    /// The selected (from, to) pairs among `nodes`.
    pub(crate) fn pairs(self, nodes: &[NodeId]) -> Vec<(NodeId, NodeId)> {
        let selects = |end: Option<NodeId>, node: NodeId| end.is_none_or(|end| end == node);
        let all = nodes.iter().flat_map(|from| nodes.iter().map(move |to| (*from, *to)));
        all.filter(|(from, to)| {
            let forward = selects(self.first, *from) && selects(self.second, *to);
            let reverse = selects(self.first, *to) && selects(self.second, *from);
            from != to && (forward || (self.is_bidirectional && reverse))
        })
        .collect()
    }
}

impl RouteChange {
    pub(crate) fn apply(self, route: &mut Route) {
        match self {
            Self::SetState(state) => route.state = state,
            Self::Delay(delay) => route.delay = delay,
            Self::Heal => *route = Route::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pairs that a path selects in a three-node cluster, as `from-to`.
    fn routes(path: &str) -> String {
        let Some(ControlCommand::Routes(selector, _)) = ControlCommand::parse(path) else {
            panic!("{path}")
        };
        let pairs = selector.pairs(&[NodeId(1), NodeId(2), NodeId(3)]);
        pairs.iter().map(|(from, to)| format!("{from}-{to}")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn paths_select_node_pairs() {
        for (path, expected) in [
            ("/cut/2", "1-2 2-1 2-3 3-2"),
            ("/cut/2/3", "2-3 3-2"),
            ("/mute/2", "2-1 2-3"),
            ("/mute/2/3", "2-3"),
            ("/delay/50/1/2", "1-2 2-1"),
            ("/heal", "1-2 1-3 2-1 2-3 3-1 3-2"),
        ] {
            assert_eq!(routes(path), expected, "{path}");
        }
    }

    #[test]
    fn help_examples_parse_and_malformed_paths_do_not() {
        for line in HELP.lines() {
            let path = line.split_ascii_whitespace().nth(1).unwrap();
            assert!(ControlCommand::parse(path).is_some(), "{path}");
        }
        assert_eq!(
            ControlCommand::parse("/kill/2"),
            Some(ControlCommand::Node(NodeId(2), NodeAction::Kill))
        );
        for path in
            ["/kill", "/kill/x", "/kill/1/2", "/cut", "/cut/1/1", "/delay/5", "/slow/5", "/burn/1"]
        {
            assert_eq!(ControlCommand::parse(path), None, "{path}");
        }
    }
}
