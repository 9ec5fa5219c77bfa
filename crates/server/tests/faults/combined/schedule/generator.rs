//! Draws the steps of a phase.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_sim_os::{DiskState, LinkState};
use ottla_testkit::Random;
use ottla_types::NodeId;

use super::{
    Action, Fault, FaultEffect, FullDiskRemedy, FullDiskScenario, LinkFault, LoadPattern, Phase,
    Procedure, Shutdown, Step, Tampering,
};
use crate::combined::feature::Feature;
use crate::combined::plan::Plan;
use crate::combined::store::StoreState;

/// The maximum number of faults that are active at once.
const MAX_ACTIVE: usize = 3;

/// A cluster with a spare replica must stay available while one node has one of these faults.
const SURVIVABLE_FAULTS: [Feature; 10] = [
    Feature::ClockSkew,
    Feature::FailedDisk,
    Feature::FailedFsync,
    Feature::FullDisk,
    Feature::HungDisk,
    Feature::Kill,
    Feature::LongOutage,
    Feature::NetworkPartition,
    Feature::Pause,
    Feature::PowerCut,
];

/// Prefixes of the names of threads without which a node cannot work.
const ESSENTIAL_THREADS: [&str; 4] = ["flush", "observer", "publisher", "quorum"];

/// Each phase picks one of these lists, starts with its first load, and switches at random. The load varies because
/// constant concurrent writes would mask bugs that show only after such writes stop.
const LOAD_MIXES: [&[LoadPattern]; 3] = [
    &[LoadPattern::Burst, LoadPattern::Burst, LoadPattern::Wide],
    &[LoadPattern::Wide, LoadPattern::Burst, LoadPattern::Serial, LoadPattern::Idle],
    &[LoadPattern::Serial, LoadPattern::Serial, LoadPattern::Wide],
];

pub(in crate::combined) fn draw_phase(
    plan: &Plan,
    step_count: Option<u64>,
    random: &mut Random,
) -> Phase {
    let (reclaims, mut faults): (Vec<Feature>, Vec<Feature>) =
        plan.features.iter().filter(|it| it.is_fault()).partition(|it| it.reclaims_disk_space());

    // Healing a fault that fills a disk frees space, and re-replication needs more space than the remedy frees.
    let allows_reclaim = |fault: &Feature| !fault.fills_a_disk() && !fault.destroys_replicas();
    let always_reclaims = faults.len() <= 1 && faults.iter().all(allows_reclaim);
    let reclaim = (!reclaims.is_empty() && (always_reclaims || random.once_in(2)))
        .then(|| draw_reclaim(plan, &reclaims, random));
    let mut loads = random.choose(&LOAD_MIXES).to_vec();
    if reclaim.is_some() {
        faults.retain(allows_reclaim);
    } else if plan.has(Feature::LargeRecords) && !random.once_in(3) {
        loads = vec![LoadPattern::Heavy, LoadPattern::Heavy, LoadPattern::Heavy, LoadPattern::Wide];
    }
    let victim = *random.choose(&plan.broker_ids());
    let focus = reclaim.map_or(victim, |reclaim| reclaim.broker);
    let mut generator = PhaseGenerator {
        plan,
        random,
        victim,
        focus,
        load: loads[0],
        loads,
        active: Vec::new(),
        causes: Vec::new(),
        steps: Vec::new(),
        overlaps: BTreeSet::new(),
    };

    let single_fault = if plan.is_simulated() && reclaim.is_none() && !plan.scales {
        generator.draw_single_fault(&faults)
    } else {
        None
    };

    // Few plans can have these faults, so those plans draw them more often.
    let rare = Vec::from_iter(faults.iter().copied().filter(|it| it.destroys_replicas()));
    faults.extend(rare.repeat(2));

    generator.push(Action::Wait);
    for _ in 0..step_count.unwrap_or(if reclaim.is_some() { 4 } else { 9 }) {
        generator.next_step(&faults);
    }
    while !generator.active.is_empty() {
        generator.heal(|_| true);
    }

    let PhaseGenerator { steps, overlaps, .. } = generator;
    Phase { reclaim, single_fault, steps, procedure: draw_procedure(plan, random), overlaps }
}

fn draw_procedure(plan: &Plan, random: &mut Random) -> Option<Procedure> {
    let features = Vec::from_iter(plan.features.iter().filter(|it| it.is_procedure()));
    if features.is_empty() {
        return None;
    }

    let controllers = plan.controller_ids();
    let replaceable = if controllers.len() >= 3 { plan.node_ids() } else { plan.broker_ids() };

    Some(match random.choose(&features) {
        Feature::ReplaceMetadata => Procedure::ReplaceMetadata(*random.choose(&replaceable)),
        Feature::ReplaceBroker => Procedure::ReplaceBroker(*random.choose(&plan.broker_ids())),
        Feature::QuorumRecovery => Procedure::RecoverQuorum(*random.choose(&controllers)),
        Feature::StaleQuorumRecovery => Procedure::RecoverStaleQuorum(*random.choose(&controllers)),
        Feature::BrokerRestore => Procedure::RestoreBroker(*random.choose(&plan.broker_ids())),
        Feature::ClusterRestore => Procedure::RestoreCluster,
        _ => Procedure::RestartProxy,
    })
}

fn draw_reclaim(plan: &Plan, features: &[Feature], random: &mut Random) -> FullDiskScenario {
    let remedy = match random.choose(features) {
        Feature::FreeByRetention => {
            *random.choose(&[FullDiskRemedy::RetentionTime, FullDiskRemedy::RetentionSize])
        }
        Feature::FreeByDeleteRecords => FullDiskRemedy::DeleteRecords,
        Feature::FreeByTiering => FullDiskRemedy::Tiering,
        _ => FullDiskRemedy::TopicDeletion,
    };
    FullDiskScenario {
        broker: *random.choose(&plan.broker_ids()),
        partitions: *random.choose(if plan.is_simulated() { &[2, 4, 16] } else { &[4, 32, 160] }),
        is_replicated: random.once_in(2) && 1 < plan.brokers,
        remedy,
    }
}

struct PhaseGenerator<'a> {
    plan: &'a Plan,
    random: &'a mut Random,
    /// The only broker that may lose replicas in this phase.
    victim: NodeId,
    /// The node that the previous fault targeted; the next fault often targets it too.
    focus: NodeId,
    loads: Vec<LoadPattern>,
    load: LoadPattern,
    active: Vec<FaultEffect>,
    /// The feature for which each active effect was drawn.
    causes: Vec<(FaultEffect, Feature)>,
    steps: Vec<Step>,
    overlaps: BTreeSet<(Feature, Feature)>,
}

impl PhaseGenerator<'_> {
    fn next_step(&mut self, faults: &[Feature]) {
        let is_down = |condition: &FaultEffect| matches!(condition, FaultEffect::Down(_));
        if self.active.iter().any(is_down) && !self.random.once_in(3) {
            // Most outages are short, because little happens while nodes are down.
            while self.active.iter().any(is_down) {
                self.heal(is_down);
            }
        } else if self.random.once_in(6) || faults.is_empty() {
            self.push(Action::Wait);
        } else if self.random.index(MAX_ACTIVE) < self.active.len() {
            self.heal(|_| true);
        } else {
            if self.random.once_in(2) {
                self.focus = *self.random.choose(&self.plan.node_ids());
            }

            let feature = *self.random.choose(faults);
            let fault = self.draw_fault(feature);
            let mut new = fault.conditions();
            new.retain(|condition| !self.active.contains(condition));
            if !new.is_empty() {
                self.record_overlaps(feature);
                self.causes.extend(new.iter().map(|effect| (*effect, feature)));
                self.active.extend(new);
                self.push(Action::Inject(fault));
            }
        }
    }

    fn heal(&mut self, is_eligible: impl Fn(&FaultEffect) -> bool) {
        self.random.shuffle(&mut self.active);
        let index = self.active.iter().position(is_eligible).expect("an eligible condition");
        let condition = self.active.swap_remove(index);
        self.causes.retain(|(effect, _)| *effect != condition);
        self.push(Action::Heal(condition));
    }

    fn record_overlaps(&mut self, fault: Feature) {
        let operations = self.plan.features.iter().copied().filter(|it| !it.is_fault());

        for other in operations.chain(self.causes.iter().map(|(_, cause)| *cause)) {
            self.overlaps.insert((fault.min(other), fault.max(other)));
        }
    }

    /// `None` if nothing in the plan must work during the fault.
    fn draw_single_fault(&mut self, faults: &[Feature]) -> Option<Fault> {
        if faults.contains(&Feature::RejectedTopic) {
            return Some(self.draw_fault(Feature::RejectedTopic));
        }

        let mut survivable = SURVIVABLE_FAULTS.to_vec();
        survivable.retain(|feature| faults.contains(feature));

        let plan = self.plan;
        let mut targets = plan.node_ids();
        targets.retain(|node| {
            if node.0 <= plan.brokers {
                plan.brokers > plan.min_isr && (plan.controllers > 0 || plan.brokers >= 3)
            } else {
                plan.controllers >= 3
                    || (plan.controllers == 1 && plan.has(Feature::ConsumerGroups))
            }
        });
        if survivable.is_empty() || targets.is_empty() {
            return None;
        }

        self.focus = *self.random.choose(&targets);

        // Half of all plans have kills, so the other faults go first.
        self.random.shuffle(&mut survivable);
        let feature =
            survivable.into_iter().find(|it| *it != Feature::Kill).unwrap_or(Feature::Kill);
        let mut fault = self.draw_fault(feature).moved_to(self.focus);

        // As in Kafka, a leader that reaches the controller but no follower stays the leader.
        if let Fault::Network(_, links) = &mut fault {
            links.spared_peer = None;
        }
        Some(fault)
    }

    fn push(&mut self, action: Action) {
        let down = self.active.iter().filter(|it| matches!(it, FaultEffect::Down(_))).count();
        let longest_ms = match action {
            _ if down == self.plan.node_ids().len() => 100,
            _ => *self.random.choose(&[300, 1500, 3500]),
        };
        let is_restart = matches!(action, Action::Heal(FaultEffect::Down(_)));
        if !self.steps.is_empty() && self.random.once_in(2) {
            self.load = *self.random.choose(&self.loads);
        }
        self.steps.push(Step {
            load: self.load,
            awaits_progress: is_restart && down == 0 && !self.random.once_in(4),
            delay: Duration::from_millis(self.random.below(longest_ms)),
            action,
        });
    }

    fn draw_fault(&mut self, feature: Feature) -> Fault {
        let (node, random) = (self.focus, &mut *self.random);
        let is_broker = node.0 <= self.plan.brokers;
        let disk = if is_broker { random.index(self.plan.log_dirs) } else { 0 };
        match feature {
            Feature::Pause => Fault::Pause(node),
            Feature::StoreOutage => Fault::Store(StoreState::Down),
            Feature::StoreErrors => Fault::Store(StoreState::Unreliable),
            Feature::RejectedTopic => {
                let tiered = self.plan.topics.iter().filter(|topic| topic.is_tiered);
                let largest = tiered.max_by_key(|topic| topic.partitions);
                Fault::Store(StoreState::Rejecting(
                    largest.expect("the first topic is tiered").name,
                ))
            }
            Feature::NetworkPartition | Feature::SlowNetwork | Feature::ConnectionResets => {
                Fault::Network(node, self.draw_link_fault(feature))
            }
            // A broker rejects records that are over an hour ahead.
            Feature::ClockSkew => {
                Fault::ClockSkew(node, Duration::from_secs(*random.choose(&[3, 1800])))
            }
            Feature::SlowDisk => {
                let sync_delay = Duration::from_millis(*random.choose(&[2, 10, 40, 150]));
                Fault::SlowDisk { node, sync_delay }
            }
            Feature::FullDisk => {
                Fault::FullDisk { node, disk, free_bytes: 0, keeps_filling: random.once_in(3) }
            }
            Feature::NearlyFullDisk => {
                let magnitude = 16 << (10 + random.below(10));
                let free_bytes = magnitude + random.below(magnitude);
                Fault::FullDisk { node, disk, free_bytes, keeps_filling: false }
            }
            Feature::DescriptorLimit => {
                Fault::DescriptorLimit { node, headroom: *random.choose(&[-40, -4, 0, 1, 3, 8]) }
            }
            Feature::ConnectionFlood => {
                Fault::ConnectionFlood(if is_broker { node } else { self.victim })
            }
            Feature::HungDisk
            | Feature::FailedFsync
            | Feature::FailedReads
            | Feature::FailedDisk
            | Feature::FlakyDisk
            | Feature::FullFileTable => {
                let state = match feature {
                    Feature::HungDisk => *random.choose(&[DiskState::Hung, DiskState::HungSyncs]),
                    Feature::FailedFsync => DiskState::FailingSyncs,
                    Feature::FailedReads => DiskState::FailingReads,
                    Feature::FlakyDisk => DiskState::Flaky,
                    Feature::FullFileTable => DiskState::ShortOfDescriptors,
                    _ => DiskState::Failed,
                };
                let is_metadata_disk = is_broker && self.plan.has_metadata_dir && random.once_in(2);

                Fault::FaultyDisk {
                    node,
                    disk: if is_metadata_disk { self.plan.log_dirs } else { disk },
                    state,
                }
            }
            Feature::LongOutage => Fault::LongOutage(node),
            _ => self.draw_outage(feature),
        }
    }

    fn draw_link_fault(&mut self, feature: Feature) -> LinkFault {
        use LinkState::{Dropping, Open, Rejecting, Resetting, Slow};

        let states: &[_] = match feature {
            Feature::SlowNetwork => &[(Slow, Slow), (Slow, Open), (Open, Slow)],
            Feature::ConnectionResets => &[(Resetting, Resetting), (Resetting, Open)],
            _ => {
                &[(Dropping, Dropping), (Dropping, Open), (Open, Dropping), (Rejecting, Rejecting)]
            }
        };
        let (outbound, inbound) = *self.random.choose(states);

        let nodes = self.plan.node_ids();
        let is_partial = nodes.len() > 2 && self.random.once_in(2);

        LinkFault {
            outbound,
            inbound,
            spared_peer: is_partial.then(|| *self.random.choose(&nodes)),
            affects_clients: feature != Feature::NetworkPartition,
        }
    }

    fn draw_outage(&mut self, feature: Feature) -> Fault {
        let clean_or_kill = *self.random.choose(&[Shutdown::Clean, Shutdown::Kill, Shutdown::Kill]);
        let (shutdown, tampering) = match feature {
            Feature::Restart if self.plan.is_simulated() && self.random.once_in(3) => {
                (Shutdown::Interrupted, None)
            }
            Feature::Restart => (Shutdown::Clean, None),
            Feature::PowerCut => (Shutdown::PowerCut, None),
            Feature::Panic => (
                Shutdown::Panic(ESSENTIAL_THREADS[self.random.index(ESSENTIAL_THREADS.len())]),
                None,
            ),
            Feature::LostPartition => (clean_or_kill, Some(Tampering::RemovePartitions)),
            Feature::LostLogDirectory => (clean_or_kill, Some(Tampering::ReplaceLogDirectory)),
            Feature::SymlinkPartition => (clean_or_kill, Some(Tampering::SymlinkPartitions)),
            Feature::CorruptSegment => (clean_or_kill, Some(Tampering::CorruptSegments)),
            Feature::LostIndexes => (clean_or_kill, Some(Tampering::RemoveIndexes)),
            Feature::OfflineMove => (Shutdown::Clean, Some(Tampering::MovePartitions)),
            Feature::OfflineRepair => (clean_or_kill, Some(Tampering::RepairOffline)),
            _ => (Shutdown::Kill, None),
        };
        let first = if tampering.is_some() { self.victim } else { self.focus };
        let others = match feature {
            Feature::Kill | Feature::Panic => Vec::new(),
            Feature::KillAll => self.plan.node_ids(),
            Feature::PowerCut if self.random.once_in(2) => self.plan.node_ids(),
            // With a surviving leader, a lost replica is simply fetched again.
            _ if feature.destroys_replicas() && self.random.once_in(2) => self.plan.broker_ids(),
            _ if self.random.once_in(2) => self.plan.broker_ids(),
            _ => Vec::new(),
        };
        let nodes = std::iter::once(first).chain(others.into_iter().filter(|it| *it != first));
        Fault::Outage { nodes: nodes.collect(), shutdown, tampering }
    }
}
