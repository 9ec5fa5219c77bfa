//! The decisions of whole commands, for made-up clusters and outages.

use self::Fact::*;
use super::*;
use crate::migrate::fixtures::{cluster, release};

/// A part of the command line, the state file or the cluster's state.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fact {
    /// `migrate back` instead of `migrate run`.
    Back,
    Count(u32),
    Node(u32),
    /// The state file has this node's step as pending.
    Interrupted(u32),
    /// The same, from a command in the other direction.
    InterruptedOpposite(u32),
    NoStateFile,
    RunsTarget(u32),
    Down(u32),
    /// The node is down, which the cluster notices only after a session timeout.
    JustCrashed(u32),
    /// Only the command cannot reach the node.
    Firewalled(u32),
    /// The node is not listed as a broker, like a fenced one in Kafka 3.9.
    Unlisted(u32),
    /// There is no controller until a node has been replaced.
    Leaderless,
    /// The controller responds only within the full timeout.
    SlowController,
    DiskFull(u32),
    /// This and the following happen after the confirmation.
    DiskFillsUp(u32),
    ComesUp(u32),
    StartsTarget(u32),
}

/// Nodes 1 to 3 are brokers and voters, of which 2 leads the quorum; 4 and 5 are only brokers.
const SHAPE: &str = "xXxbb";
const SESSION_TIMEOUT_SECONDS: u32 = 9;

/// Each row has the facts, and what the command does.
fn check(rows: &[(&[Fact], &str)]) {
    for (facts, expected) in rows {
        let mut cluster = FakeCluster { facts: facts.to_vec(), actions: Vec::new() };
        let (Ok(outcome) | Err(outcome)) = cluster.migrate();
        cluster.actions.push(outcome);
        assert_eq!(cluster.actions.join(", "), *expected, "{facts:?}");
    }
}

#[test]
fn healthy_cluster_settles_before_each_restart() {
    check(&[
        (
            &[],
            "wait, replace 4, wait, replace 5, wait, replace 1, wait, replace 3, wait, replace 2, elect",
        ),
        (
            &[Back],
            "wait, replace 1, wait, replace 3, wait, replace 2, wait, replace 4, wait, replace 5, elect",
        ),
        (&[Count(1)], "wait, replace 4, elect"),
        (&[Count(1), RunsTarget(4)], "wait, replace 5, elect"),
        (&[Node(2)], "wait, replace 2, elect"),
        (&[Node(2), RunsTarget(2)], "unchanged"),
        (&[Node(2), StartsTarget(2)], "wait, elect"),
    ]);
}

#[test]
fn resumed_command_adds_no_second_canary() {
    check(&[
        (&[Count(1), Interrupted(4)], "wait, replace 4, elect"),
        (&[Count(1), Interrupted(4), RunsTarget(4)], "elect"),
        (&[Count(2), Interrupted(4), RunsTarget(4)], "wait, replace 5, elect"),
        (&[Count(1), InterruptedOpposite(4), RunsTarget(4)], "wait, replace 5, elect"),
        (&[Count(1), Interrupted(5), Down(5), ComesUp(5)], "wait, replace 5, elect"),
        (&[Count(1), Interrupted(4), Down(4), ComesUp(4), StartsTarget(4)], "wait, skip, elect"),
        (
            &[Count(2), Interrupted(4), Down(4), ComesUp(4), StartsTarget(4)],
            "wait, skip, wait, replace 5, elect",
        ),
    ]);
}

#[test]
fn only_a_named_or_interrupted_node_that_is_down_is_repaired() {
    check(&[
        (&[Down(5)], "blocked by node_unreachable"),
        (&[Node(4), Down(5)], "blocked by node_unreachable"),
        (&[Node(4), Interrupted(5), Down(5)], "blocked by node_unreachable"),
        (&[Node(5), Down(5)], "replace 5, elect"),
        (&[Node(5), Down(5), NoStateFile], "replace 5, elect"),
        (&[Node(5), JustCrashed(5)], "sleep 9 s, replace 5, elect"),
        (&[Node(5), Firewalled(5)], "sleep 18 s, blocked by node_unreachable"),
        (&[Node(5), Down(5), Unlisted(5)], "replace 5, elect"),
        (&[Node(1), Down(1), Unlisted(1)], "replace 1, elect"),
        (&[Count(1), Interrupted(5), JustCrashed(5)], "replace 5, elect"),
        (&[Count(2), Interrupted(5), Down(5)], "replace 5, wait, replace 4, elect"),
        (&[Back, Count(1), InterruptedOpposite(5), Down(5)], "replace 5, elect"),
    ]);
}

#[test]
fn live_voter_is_restarted_without_waiting_only_if_there_is_no_controller() {
    check(&[
        (&[Leaderless], "no controller"),
        (&[Leaderless, Node(4)], "no controller"),
        (&[Leaderless, Node(3), NoStateFile], "no controller"),
        (&[Leaderless, Node(3)], "replace 3, elect"),
        (&[Leaderless, Count(1), Interrupted(3)], "replace 3, elect"),
        (&[Leaderless, Count(1), Interrupted(3), RunsTarget(3)], "elect"),
        (&[Leaderless, Node(3), Down(1)], "blocked by node_unreachable"),
        (&[SlowController, Node(3)], "wait, replace 3, elect"),
        (&[SlowController, Count(1), Interrupted(3)], "wait, replace 3, elect"),
    ]);
}

#[test]
fn repair_does_not_wait_for_other_nodes_that_are_down() {
    check(&[
        (&[Node(4), Down(4), Down(5)], "replace 4, leave 5 down"),
        (&[Back, Node(4), Down(4), Down(5)], "replace 4, leave 5 down"),
        (&[Node(1), Down(1), Down(3), Leaderless], "replace 1, leave 3 down"),
        (&[Back, Node(1), Down(1), Down(3), Leaderless], "blocked by node_unreachable"),
        (&[Interrupted(4), Down(4), Down(5)], "blocked by node_unreachable"),
        (&[Node(4), Down(4), Down(5), ComesUp(4)], "wait, time out"),
    ]);
}

#[test]
fn node_with_a_full_disk_is_not_restarted() {
    check(&[
        (&[DiskFull(5)], "blocked by disk_full"),
        (&[DiskFillsUp(5)], "wait, replace 4, wait, refuse disk_full"),
        (&[Count(1), DiskFillsUp(5)], "wait, replace 4, elect"),
        (&[Back, Node(3), Down(3), DiskFull(4)], "replace 3, elect"),
        (&[Back, Node(3), Leaderless, DiskFull(3)], "blocked by disk_full"),
        (&[Node(4), Down(4), ComesUp(4), DiskFillsUp(4)], "wait, refuse disk_full"),
    ]);
}

/// Carries out the probes and steps in place of [`Migration`].
struct FakeCluster {
    facts: Vec<Fact>,
    actions: Vec<String>,
}

impl FakeCluster {
    /// Returns how the command ends.
    fn migrate(&mut self) -> Result<String, String> {
        let discovered = self.discover()?;
        let mut inventory = self.query(&discovered.nodes);
        let mut rollout = Rollout::new(self.selection(), &inventory, discovered.repair);
        if !rollout.planned.is_empty()
            && let Some(first) = rollout.obstacles(&inventory, Some(&release("4.3"))).first()
            && first.severity == Severity::Blocker
        {
            return Err(format!("blocked by {}", first.problem));
        }
        self.apply_later_facts();

        let mut observed = Observation::Nothing;
        loop {
            observed = match rollout.next_step(&inventory, observed) {
                Step::Connect(node) if self.responds(node.id) => Observation::NodeResponds,
                Step::Connect(_) => Observation::NodeDown,
                Step::FindController if self.has(Leaderless) => Observation::NoController,
                Step::FindController => Observation::ControllerActive,
                Step::WaitUntilSettled => {
                    inventory = self.wait_until_settled(&discovered.nodes)?;
                    Observation::Settled
                }
                Step::QueryFreeSpace => {
                    inventory.free_bytes = self.query(&discovered.nodes).free_bytes;
                    Observation::FreeSpace
                }
                Step::Replace(node) => {
                    self.replace(&node);
                    rollout.completed += 1;
                    Observation::Nothing
                }
                Step::Skip => {
                    self.actions.push("skip".to_owned());
                    rollout.completed += 1;
                    Observation::Nothing
                }
                Step::Refuse(obstacle) => return Err(format!("refuse {}", obstacle.problem)),
                Step::Finish(Ending::Unchanged) => return Ok("unchanged".to_owned()),
                Step::Finish(Ending::SettleAndElectLeaders) => return Ok("elect".to_owned()),
                Step::Finish(Ending::OtherNodeDown(id)) => return Ok(format!("leave {id} down")),
            };
        }
    }

    fn discover(&mut self) -> Result<Discovered, String> {
        let stored = if self.has(NoStateFile) { Vec::new() } else { all_nodes() };
        let mut observed = Observations::default();
        let discovered = loop {
            match next_probe(&self.selection(), &stored, &observed) {
                Probe::ConnectToInterruptedNode(node) => {
                    observed.interrupted_node_responds = Some(self.responds(node.id));
                }
                Probe::ListNodes => observed.listing = Some(self.list_nodes()),
                Probe::ConnectToCandidate(node) => {
                    observed.candidate_responds = Some(self.responds(node.id))
                }
                Probe::AskCluster(node) if self.is_missed(node.id, observed.seconds_waited) => {
                    observed.is_missed_by_cluster = true;
                }
                Probe::AskCluster(_) => observed.seconds_waited += 1,
                Probe::Refuse => return Err("no controller".to_owned()),
                Probe::Done(discovered) => break discovered,
            }
        };

        if observed.seconds_waited > 0 {
            self.actions.push(format!("sleep {} s", observed.seconds_waited));
        }
        Ok(discovered)
    }

    fn selection(&self) -> Selection {
        let target = self.target();
        let mut selection = Selection { target, node: None, count: None, interrupted: None };
        for fact in &self.facts {
            match *fact {
                Count(count) => selection.count = Some(count),
                Node(id) => selection.node = Some(NodeId(id)),
                Interrupted(node) => selection.interrupted = Some(PendingStep { node, target }),
                InterruptedOpposite(node) => {
                    selection.interrupted = Some(PendingStep { node, target: self.source() })
                }
                _ => {}
            }
        }
        selection
    }

    fn source(&self) -> Software {
        if self.has(Back) { Software::Ottla } else { Software::Kafka }
    }

    fn target(&self) -> Software {
        if self.has(Back) { Software::Kafka } else { Software::Ottla }
    }

    fn has(&self, fact: Fact) -> bool {
        self.facts.contains(&fact)
    }

    fn responds(&self, NodeId(id): NodeId) -> bool {
        !self.has(Down(id)) && !self.has(JustCrashed(id)) && !self.has(Firewalled(id))
    }

    fn is_missed(&self, NodeId(id): NodeId, seconds: u32) -> bool {
        self.has(Down(id)) || self.has(JustCrashed(id)) && seconds >= SESSION_TIMEOUT_SECONDS
    }

    fn list_nodes(&self) -> Listing {
        if self.has(Leaderless) || self.has(SlowController) {
            return Listing::NoController;
        }

        let mut nodes = all_nodes();
        for node in &mut nodes {
            node.is_broker = !self.has(Unlisted(node.id.0));
        }
        nodes.retain(|node| node.is_broker || node.is_voter);
        Listing::Nodes(nodes)
    }

    fn query(&self, nodes: &[ClusterNode]) -> Inventory {
        let mut inventory = Inventory::default();
        for node in nodes {
            let software =
                if self.has(RunsTarget(node.id.0)) { self.target() } else { self.source() };
            let mut inspected = cluster("x", software, "").nodes.remove(0);
            inspected.node = node.clone();
            if !self.responds(node.id) {
                inspected.report = Err("down".to_owned());
            } else if self.has(DiskFull(node.id.0)) {
                inventory.free_bytes.insert(node.id, 0);
            }
            inventory.nodes.push(inspected);
        }
        inventory
    }

    fn apply_later_facts(&mut self) {
        for fact in self.facts.clone() {
            match fact {
                DiskFillsUp(id) => self.facts.push(DiskFull(id)),
                ComesUp(id) => self.facts.retain(|other| *other != Down(id)),
                StartsTarget(id) => self.facts.push(RunsTarget(id)),
                _ => {}
            }
        }
    }

    fn wait_until_settled(&mut self, nodes: &[ClusterNode]) -> Result<Inventory, String> {
        self.actions.push("wait".to_owned());
        if self.has(Leaderless) || nodes.iter().any(|node| !self.responds(node.id)) {
            return Err("time out".to_owned());
        }

        // The real wait does not query the log directories either.
        Ok(Inventory { nodes: self.query(nodes).nodes, ..Inventory::default() })
    }

    fn replace(&mut self, node: &ClusterNode) {
        assert!(node.is_broker, "node {} is taken for a dedicated controller", node.id);

        let id = node.id.0;
        self.actions.push(format!("replace {id}"));
        self.facts.retain(|fact| ![Down(id), JustCrashed(id), Leaderless].contains(fact));
        self.facts.push(RunsTarget(id));
    }
}

fn all_nodes() -> Vec<ClusterNode> {
    let inventory = cluster(SHAPE, Software::Kafka, "");
    inventory.nodes.into_iter().map(|inspected| inspected.node).collect()
}
