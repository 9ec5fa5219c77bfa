//! Fault injection: the faults of a run are derived from its seed.
//!
//! The faults are crashes, torn writes, network partitions, slow disks, snapshots, voter changes and permanent disk
//! loss. They never exceed what a quorum tolerates: at most one voter's disk is lost at a time, and only in a dynamic
//! quorum, which can distinguish a new disk from the old one. Kafka takes over a directory ([`crate::kafka_takeover`])
//! only while its node is the sole voter.

use ottla_quorum::{ReplicaKey, Voter, VoterChange};

use crate::controller_machine::ControllerMachine;
use crate::network::NetworkConditions;
use crate::state_machine::HashChain;
use crate::world::{RunPlan, ScheduledAction, Violation, VoterMode, World};

#[derive(Debug)]
pub(crate) struct FaultState {
    /// A voter that has lost its disk and is still in the voter set.
    lost_voter: Option<ReplicaKey>,
    heal_at_step: u64,
}

/// The plan for a seed, with the real controller on one or three voters.
pub fn controller_plan(seed: u64) -> RunPlan {
    let mut plan = quorum_plan(seed);
    plan.voters = plan.voters.min(3);
    RunPlan { machine: ControllerMachine::create, arguments: " --controller", ..plan }
}

/// The plan for a seed, with a sole voter that Kafka occasionally replaces for a while, using the same directory.
pub fn adoption_plan(seed: u64) -> RunPlan {
    let voter_mode =
        if seed.is_multiple_of(2) { VoterMode::Static } else { VoterMode::Dynamic { spares: 0 } };
    let machine = if seed % 4 < 2 { HashChain::create } else { ControllerMachine::create };
    RunPlan { voters: 1, voter_mode, machine, arguments: " --adoption", ..quorum_plan(seed) }
}

/// The plan for a seed, with only the metadata quorum.
pub fn quorum_plan(seed: u64) -> RunPlan {
    let mut random = ottla_testkit::Random::new(seed ^ 0x5151_5151);
    let (voters, voter_mode) = match random.below(6) {
        0 => (1, VoterMode::Static),
        1 | 2 => (3, VoterMode::Static),
        3 | 4 => (3, VoterMode::Dynamic { spares: 2 }),
        _ => (5, VoterMode::Static),
    };
    let conditions = NetworkConditions {
        loss: *random.choose(&[0, 5, 50, 150]),
        duplication: *random.choose(&[0, 20, 100]),
        delay_us: *random.choose(&[500, 5_000, 50_000]),
        straggler_one_in: *random.choose(&[u64::MAX, 500, 50]),
    };
    RunPlan { voters, voter_mode, conditions, machine: HashChain::create, arguments: "" }
}

/// Runs one seed: a fault phase, then a fault-free recovery phase in which the cluster must make progress.
///
/// # Errors
/// Fails if an invariant is violated or the cluster does not recover.
pub fn run_seed(world: &mut World, chaos_ms: u64, until: Option<u64>) -> Result<(), Violation> {
    world.start()?;
    world.chaos = Some(FaultState { lost_voter: None, heal_at_step: 0 });
    world.schedule(0, ScheduledAction::InjectFault);
    world.run(chaos_ms, until)?;
    if until.is_some_and(|until| world.steps() >= until) {
        return Ok(());
    }
    world.stop_faults()?;
    world.run(15_000, until)?;
    let before = world.acknowledgements();
    world.run(5_000, until)?;
    if until.is_some_and(|until| world.steps() >= until) {
        return Ok(());
    }
    if world.acknowledgements() == before {
        return Err(world.violation("no progress after the faults stopped".to_owned()));
    }
    world.check_voters_caught_up()
}

impl World {
    /// Starts the recovery phase: stops injecting faults, restores all links and starts every node.
    ///
    /// # Errors
    /// Fails if an invariant is violated.
    pub fn stop_faults(&mut self) -> Result<(), Violation> {
        self.chaos = None;
        self.slow_disk = None;
        self.network.heal();
        self.network.set_conditions(NetworkConditions::RELIABLE);
        for node in 0..self.nodes.len() {
            self.start_node(node)?;
        }
        Ok(())
    }

    fn check_voters_caught_up(&self) -> Result<(), Violation> {
        let Some(leader) = self.leader() else {
            return Err(self.violation("no leader after the faults stopped".to_owned()));
        };
        let leader_end = self.log_end(leader);
        let voters = self.voters_at(leader).unwrap_or_default();
        for node in (0..self.len()).filter(|node| voters.is_voter(self.replica_key(*node))) {
            // Allow some lag: records that the leader has just committed may still be in flight.
            if self.log_end(node) + 200 < leader_end {
                let name = node + 1;
                let log_end = self.log_end(node);
                return Err(self.violation(format!(
                    "node {name} has not caught up: its log ends at offset {log_end}, the leader's at {leader_end}"
                )));
            }
        }
        Ok(())
    }

    pub(crate) fn run_fault_step(&mut self) -> Result<(), Violation> {
        let Some(mut chaos) = self.chaos.take() else { return Ok(()) };
        if chaos.heal_at_step <= self.steps() {
            self.network.heal();
            self.slow_disk = None;
        }
        let result = self.inject_random_fault(&mut chaos);
        self.chaos = Some(chaos);
        let pause = 20 + self.random.below(3_000);
        self.schedule(pause * 1_000_000, ScheduledAction::InjectFault);
        result
    }

    fn inject_random_fault(&mut self, chaos: &mut FaultState) -> Result<(), Violation> {
        let nodes = self.nodes.len();
        let node_index = self.random.index(nodes);
        let other = self.random.index(nodes);
        match self.random.below(12) {
            0..=2 => self.crash_and_schedule_restart(node_index),
            3 => {
                for node in 0..nodes {
                    self.crash_and_schedule_restart(node);
                }
            }
            4 => self.network.isolate(node_index, nodes),
            5 => {
                let leader = self.leader().unwrap_or(node_index);
                self.network.isolate(leader, nodes);
            }
            // With only one node, a Kafka takeover replaces the faults that need several nodes.
            6 | 10 | 11 if nodes == 1 => self.run_kafka_takeover(node_index)?,
            6 if node_index != other => self.network.cut_link(node_index, other),
            7 => self.slow_disk = Some(node_index),
            8 | 9 => self.take_snapshot(node_index)?,
            10 => self.change_random_voter(chaos)?,
            11 => self.maybe_wipe_disk(chaos, node_index),
            _ => {}
        }
        chaos.heal_at_step = self.steps() + self.random.below(2_000);
        Ok(())
    }

    pub(crate) fn crash_and_schedule_restart(&mut self, node_index: usize) {
        if self.nodes[node_index].running.is_some() {
            self.crash(node_index);
            let downtime_ms = 1 + self.random.below(4_000);
            self.schedule(downtime_ms * 1_000_000, ScheduledAction::Restart { node: node_index });
        }
    }

    fn change_random_voter(&mut self, chaos: &mut FaultState) -> Result<(), Violation> {
        let Some(leader) = self.leader() else { return Ok(()) };
        let voters = self.voters_at(leader).unwrap_or_default();
        if chaos.lost_voter.is_some_and(|lost_voter| !voters.is_voter(lost_voter)) {
            chaos.lost_voter = None;
        }
        if !self.nodes[leader].static_voters.is_empty() {
            return Ok(());
        }
        let keys: Vec<_> = (0..self.nodes.len()).map(|node| self.replica_key(node)).collect();
        let is_non_voter = |key: &&ReplicaKey| voters.get(key.node).is_none();
        let candidates: Vec<_> = keys.iter().filter(is_non_voter).copied().collect();
        let change = if let Some(lost_voter) = chaos.lost_voter {
            VoterChange::Remove(lost_voter)
        } else if voters.len() < 3 || (!candidates.is_empty() && self.random.once_in(2)) {
            if candidates.is_empty() {
                return Ok(());
            }
            VoterChange::Add(Voter::new(*self.random.choose(&candidates), Vec::new()))
        } else {
            let all: Vec<_> = voters.keys().collect();
            VoterChange::Remove(*self.random.choose(&all))
        };
        self.change_voters(change).map(|_| ())
    }

    // Wipes a disk only in a dynamic quorum of at least three voters, with all nodes up and no voter's disk lost yet.
    fn maybe_wipe_disk(&mut self, chaos: &mut FaultState, node_index: usize) {
        let is_dynamic = self.nodes[node_index].static_voters.is_empty();
        let voter_sets: Vec<_> = (0..self.len()).filter_map(|node| self.voters_at(node)).collect();
        let all_running = voter_sets.len() == self.len();
        let is_voter = voter_sets.iter().any(|set| set.is_voter(self.replica_key(node_index)));
        let has_enough_voters = voter_sets.iter().all(|set| set.len() >= 3);
        let voter_sets_agree = voter_sets.windows(2).all(|pair| pair[0] == pair[1]);
        if !is_dynamic
            || !all_running
            || chaos.lost_voter.is_some()
            || !has_enough_voters
            || !voter_sets_agree
        {
            return;
        }
        if is_voter {
            chaos.lost_voter = Some(self.replica_key(node_index));
        }
        self.wipe_disk(node_index);
        let downtime_ms = 1 + self.random.below(4_000);
        self.schedule(downtime_ms * 1_000_000, ScheduledAction::Restart { node: node_index });
    }
}
