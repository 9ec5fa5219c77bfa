//! Draws the steps of a phase: overlapping faults that begin and end in any order, under a changing load.
//!
//! Every fault is healed within its phase, and the cluster must recover fully before the next phase. Each phase may
//! therefore destroy the replicas of one broker without losing data.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use ottla_devcluster::LinkState;
use ottla_sim_os::DiskState;
use ottla_testkit::Random;
use ottla_types::NodeId;

use super::feature::Feature;
use super::plan::Plan;
use super::store::StoreState;

/// The maximum number of faults that are active at once.
const MAX_ACTIVE: usize = 3;

/// Longer than the default retention of tombstones, and the expiration of producer ids.
pub(super) const LONG_OUTAGE: Duration = Duration::from_secs(2 * 86_400);

/// Prefixes of the names of threads without which a node cannot work.
const ESSENTIAL_THREADS: [&str; 4] = ["flush", "observer", "publisher", "quorum"];

/// Each phase picks one of these lists, starts with its first load, and switches at random. The load varies because
/// constant concurrent writes would mask bugs that show only after such writes stop.
const LOAD_MIXES: [&[LoadPattern]; 3] = [
    &[LoadPattern::Burst, LoadPattern::Burst, LoadPattern::Wide],
    &[LoadPattern::Wide, LoadPattern::Burst, LoadPattern::Serial, LoadPattern::Idle],
    &[LoadPattern::Serial, LoadPattern::Serial, LoadPattern::Wide],
];

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Phase {
    /// If set, a disk is full during all steps, and its space is reclaimed afterwards.
    pub(super) reclaim: Option<FullDiskScenario>,
    /// Precedes the steps. The cluster must be available while this fault lasts.
    pub(super) single_fault: Option<Fault>,
    pub(super) steps: Vec<Step>,
    /// Follows the recovery from the steps.
    pub(super) procedure: Option<Procedure>,
    /// Each injected fault, with each operation and each fault that is active at the time.
    pub(super) overlaps: BTreeSet<(Feature, Feature)>,
}

/// The backup for a restore is made at the start of the phase.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Procedure {
    ReplaceMetadata(NodeId),
    /// The controller that becomes the only voter.
    RecoverQuorum(NodeId),
    RestoreBroker(NodeId),
    RestoreCluster,
    RestartProxy,
}

/// A full-disk scenario: a topic fills one of `broker`'s disks, and after the steps `remedy` must free the space.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct FullDiskScenario {
    pub(super) broker: NodeId,
    pub(super) partitions: u32,
    pub(super) is_replicated: bool,
    pub(super) remedy: FullDiskRemedy,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum FullDiskRemedy {
    RetentionTime,
    RetentionSize,
    DeleteRecords,
    TopicDeletion,
    Tiering,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Step {
    pub(super) action: Action,
    /// The load pattern, which applies from just before the action until the next step.
    pub(super) load: LoadPattern,
    /// Whether to wait, for a bounded time, until a write is acknowledged after the action.
    pub(super) awaits_progress: bool,
    /// Time until the next step.
    pub(super) delay: Duration,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    Inject(Fault),
    Heal(FaultEffect),
    Wait,
}

/// The producers' write pattern. Group commit, segment rolls and the cleaner behave differently under each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LoadPattern {
    /// Concurrent requests with many partitions each.
    Wide,
    /// As `Wide`, at ten times the rate.
    Burst,
    /// As `Wide`, with records of several KiB, so that the journal rotates.
    Heavy,
    /// One request at a time per broker, with one partition.
    Serial,
    Idle,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Fault {
    /// The nodes go down together and restart one by one; `tampering` is applied to the first node while it is down.
    Outage {
        nodes: Vec<NodeId>,
        shutdown: Shutdown,
        tampering: Option<Tampering>,
    },
    Pause(NodeId),
    /// The state of the links from and to a node.
    NetworkPartition {
        node: NodeId,
        outbound: LinkState,
        inbound: LinkState,
    },
    SlowDisk {
        node: NodeId,
        sync_delay: Duration,
    },
    /// With `keeps_filling`, any space that the node frees is consumed as well.
    FullDisk {
        node: NodeId,
        disk: usize,
        free_bytes: u64,
        keeps_filling: bool,
    },
    DescriptorLimit {
        node: NodeId,
        headroom: i64,
    },
    ConnectionFlood(NodeId),
    Store(StoreState),
    /// The index after the last log directory's is that of `metadata.log.dir`.
    FaultyDisk {
        node: NodeId,
        disk: usize,
        state: DiskState,
    },
    /// The node is killed, and the wall clock steps by [`LONG_OUTAGE`].
    LongOutage(NodeId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shutdown {
    Clean,
    /// A kill during a clean shutdown.
    Interrupted,
    Kill,
    PowerCut,
    /// The thread with this name panics, if there is one. Otherwise the node is killed.
    Panic(&'static str),
}

/// A change to the files of a stopped broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tampering {
    RemovePartitions,
    ReplaceLogDirectory,
    SymlinkPartitions,
    CorruptSegments,
}

/// The effect of a fault, until it is healed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultEffect {
    Down(NodeId),
    Paused(NodeId),
    Partitioned(NodeId),
    SlowDisk(NodeId),
    FullDisk(NodeId, usize),
    OutOfDescriptors(NodeId),
    StoreDown,
    FaultyDisk(NodeId, usize),
}

impl LoadPattern {
    pub(super) fn is_concurrent(self) -> bool {
        !matches!(self, Self::Serial | Self::Idle)
    }
}

impl Tampering {
    pub(super) fn destroys_replicas(self) -> bool {
        self != Self::SymlinkPartitions
    }
}

impl Fault {
    /// The first node that the fault affects.
    pub(super) fn node(&self) -> Option<NodeId> {
        match self.conditions()[0] {
            FaultEffect::Down(node)
            | FaultEffect::Paused(node)
            | FaultEffect::Partitioned(node)
            | FaultEffect::SlowDisk(node)
            | FaultEffect::FullDisk(node, _)
            | FaultEffect::OutOfDescriptors(node)
            | FaultEffect::FaultyDisk(node, _) => Some(node),
            FaultEffect::StoreDown => None,
        }
    }

    /// The same fault on another node with the same roles.
    pub(super) fn moved_to(mut self, target: NodeId) -> Self {
        match &mut self {
            Self::Outage { nodes, .. } => *nodes = vec![target],
            Self::Pause(node)
            | Self::ConnectionFlood(node)
            | Self::LongOutage(node)
            | Self::NetworkPartition { node, .. }
            | Self::SlowDisk { node, .. }
            | Self::FullDisk { node, .. }
            | Self::DescriptorLimit { node, .. }
            | Self::FaultyDisk { node, .. } => *node = target,
            Self::Store(_) => {}
        }
        self
    }

    pub(super) fn conditions(&self) -> Vec<FaultEffect> {
        vec![match *self {
            Self::Outage { ref nodes, .. } => {
                return nodes.iter().copied().map(FaultEffect::Down).collect();
            }
            Self::Pause(node) => FaultEffect::Paused(node),
            Self::Store(_) => FaultEffect::StoreDown,
            Self::FaultyDisk { node, disk, .. } => FaultEffect::FaultyDisk(node, disk),
            Self::LongOutage(node) => FaultEffect::Down(node),
            Self::NetworkPartition { node, .. } => FaultEffect::Partitioned(node),
            Self::SlowDisk { node, .. } => FaultEffect::SlowDisk(node),
            Self::FullDisk { node, disk, .. } => FaultEffect::FullDisk(node, disk),
            Self::DescriptorLimit { node, .. } | Self::ConnectionFlood(node) => {
                FaultEffect::OutOfDescriptors(node)
            }
        }]
    }
}

impl Phase {
    pub(super) fn faults(&self) -> impl Iterator<Item = &Fault> {
        self.steps.iter().filter_map(|step| match &step.action {
            Action::Inject(fault) => Some(fault),
            _ => None,
        })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let progress = if self.awaits_progress { "an acknowledged write and " } else { "" };
        write!(
            f,
            "{:?} under {:?} load, then wait for {progress}{:?}",
            self.action, self.load, self.delay
        )
    }
}

pub(super) fn draw_phase(plan: &Plan, step_count: Option<u64>, random: &mut Random) -> Phase {
    let (reclaims, mut faults): (Vec<Feature>, Vec<Feature>) =
        plan.features.iter().filter(|it| it.is_fault()).partition(|it| it.reclaims_disk_space());
    let reclaim = (!reclaims.is_empty() && (faults.is_empty() || random.once_in(2)))
        .then(|| draw_reclaim(plan, &reclaims, random));
    let mut loads = random.choose(&LOAD_MIXES).to_vec();
    if reclaim.is_some() {
        // Exclude faults that fill a disk, because healing them frees space, and faults that destroy replicas, because
        // re-replication needs more space than the remedy frees.
        faults.retain(|feature| !feature.fills_a_disk() && !feature.destroys_replicas());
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
        Feature::QuorumRecovery => Procedure::RecoverQuorum(*random.choose(&controllers)),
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
        use Feature::{
            FailedDisk, FailedFsync, FullDisk, HungDisk, Kill, NetworkPartition, Pause, PowerCut,
        };

        if faults.contains(&Feature::RejectedTopic) && !self.random.once_in(3) {
            return Some(self.draw_fault(Feature::RejectedTopic));
        }

        let mut survivable = vec![
            FailedDisk,
            FailedFsync,
            FullDisk,
            HungDisk,
            Kill,
            NetworkPartition,
            Pause,
            PowerCut,
        ];
        survivable.retain(|feature| faults.contains(feature));

        let plan = self.plan;
        let mut targets = plan.node_ids();
        targets.retain(|node| {
            if node.0 <= plan.brokers {
                plan.brokers >= 3
            } else {
                plan.controllers >= 3
                    || (plan.controllers == 1 && plan.has(Feature::ConsumerGroups))
            }
        });
        if survivable.is_empty() || targets.is_empty() {
            return None;
        }

        self.focus = *self.random.choose(&targets);
        let feature = *self.random.choose(&survivable);
        Some(self.draw_fault(feature).moved_to(self.focus))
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
            Feature::NetworkPartition => {
                use LinkState::{Held, Open, Reset};
                let (outbound, inbound) =
                    *random.choose(&[(Held, Held), (Held, Open), (Open, Held), (Reset, Reset)]);
                Fault::NetworkPartition { node, outbound, inbound }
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

    fn draw_outage(&mut self, feature: Feature) -> Fault {
        let clean_or_kill = *self.random.choose(&[Shutdown::Clean, Shutdown::Kill]);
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
            _ => (Shutdown::Kill, None),
        };
        let first = if tampering.is_some() { self.victim } else { self.focus };
        let others = match feature {
            Feature::Kill | Feature::Panic => Vec::new(),
            Feature::KillAll => self.plan.node_ids(),
            Feature::PowerCut if self.random.once_in(2) => self.plan.node_ids(),
            _ if self.random.once_in(2) => self.plan.broker_ids(),
            _ => Vec::new(),
        };
        let nodes = std::iter::once(first).chain(others.into_iter().filter(|it| *it != first));
        Fault::Outage { nodes: nodes.collect(), shutdown, tampering }
    }
}
