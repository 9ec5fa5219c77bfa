//! Generates a run's random plan from its seed: operations, faults, cluster size, disks, topics and fault schedule.
//!
//! A plan combines only faults for which docs/concepts/guarantees.md promises that no committed record is lost.

mod configs;
mod selection;
mod validation;

use std::fmt;

use anyhow::Result;
use ottla_testkit::Random;
use ottla_types::NodeId;

use super::disk::{FileSystem, MountSupport};
use super::feature::{self, Feature, Features};
use super::imports;
use super::options::Options;
use super::schedule::{self, Phase};
use super::workload::{admin, exactly_once, registry};
pub(super) use configs::DYNAMIC_BROKER_CONFIGS;
use configs::{TUNABLE_CONFIGS, draw_broker_configs};
use selection::{draw_features, draws_registry, focus_of, suits_focus};

/// The cluster sizes to draw from, as (brokers, dedicated controllers). A single broker is drawn most often, because
/// replication hides corruption.
const SHAPES: [(u32, u32); 10] =
    [(1, 0), (1, 0), (1, 0), (1, 0), (1, 1), (2, 1), (3, 0), (3, 0), (3, 1), (4, 0)];

/// A simulation also has the sizes that are too slow for real nodes on few cores, but rarely: they cost five times more
/// than one broker.
const SIMULATED_SHAPES: [((u32, u32), usize); 7] =
    [((1, 0), 6), ((1, 1), 2), ((1, 3), 3), ((2, 1), 6), ((3, 0), 3), ((3, 3), 1), ((4, 1), 1)];

/// The sizes to which a run with `--scale` grows. The controllers are dedicated, so that any broker can be removed.
const SCALING_SHAPES: [(u32, u32); 2] = [(6, 1), (6, 3)];

/// The first topic is never compacted or deleted; the share group reads it.
pub(super) const TOPICS: [&str; 4] = ["orders", "accounts", "events", "sessions"];

/// The topics whose records the checker does not track. A run has only those that its features need.
pub(super) const AUXILIARY_TOPICS: [&str; 8] = [
    "__consumer_offsets",
    "__share_group_state",
    "__transaction_state",
    admin::TIER_METADATA_TOPIC,
    exactly_once::TOPIC,
    imports::TOPIC,
    registry::TOPIC,
    registry::validated::TOPIC,
];

/// `log.initial.task.delay.ms` in the first phase, with `delayed-retention`. A full disk would end a delay of 30 s or less.
pub(super) const RETENTION_DELAY_MS: i64 = 31_000;

/// The parts of a run that its seed determines.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) features: Features,
    /// Features that were drawn, but are unsupported on this machine.
    pub(super) skipped: Features,
    pub(super) brokers: u32,
    pub(super) controllers: u32,
    pub(super) scales: bool,
    pub(super) awaits_journal: bool,
    /// Divides the rate of the busy clients. A simulation spends its CPU time better on more seeds than on more requests,
    /// and some bugs need an idle partition.
    pub(super) slowdown: u64,
    pub(super) file_system: FileSystem,
    /// Number of log directories per broker; each is on its own file system.
    pub(super) log_dirs: usize,
    /// Whether `metadata.log.dir` is a separate directory; otherwise the metadata log is in the first log directory.
    pub(super) has_metadata_dir: bool,
    pub(super) broker_configs: Vec<(&'static str, &'static str)>,
    /// `min.insync.replicas` of all topics.
    pub(super) min_isr: u32,
    pub(super) topics: Vec<TopicPlan>,
    pub(super) phases: Vec<Phase>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct TopicPlan {
    pub(super) name: &'static str,
    pub(super) partitions: u32,
    pub(super) replication_factor: u16,
    /// Number of keys that are written repeatedly.
    pub(super) keys: u64,
    pub(super) is_compacted: bool,
    /// Whether retention and DeleteRecords apply to the topic.
    pub(super) is_trimmed: bool,
    pub(super) is_recreated: bool,
    pub(super) is_tiered: bool,
    /// Whether tiering is disabled at times, which deletes the remote records.
    pub(super) toggles_tiering: bool,
    /// Whether unclean elections are enabled, with `min.insync.replicas=1`. Only the final replicas must agree.
    pub(super) may_lose_records: bool,
    pub(super) delete_retention_ms: Option<i64>,
    pub(super) configs: Vec<(&'static str, &'static str)>,
}

impl TopicPlan {
    pub(super) fn cleanup_policy(&self) -> &'static str {
        match (self.is_compacted, self.is_trimmed) {
            (true, true) => "compact,delete",
            (true, false) => "compact",
            (false, _) => "delete",
        }
    }

    /// Whether an offset always means the same record, as clients that use the topic's name expect.
    pub(super) fn has_stable_offsets(&self) -> bool {
        !self.is_recreated && !self.may_lose_records
    }
}

impl Plan {
    pub(super) fn draw(seed: u64, options: &Options, support: MountSupport) -> Result<Self> {
        let random = &mut Random::new(seed);
        let focus = focus_of(seed, options);
        let fits = |shape: &(u32, u32)| {
            options
                .only
                .iter()
                .flatten()
                .chain(&focus)
                .all(|feature| feature.fits_cluster_size(shape.0, shape.1))
        };
        let shapes = if options.scales {
            SCALING_SHAPES.to_vec()
        } else if options.is_simulated {
            let weighted =
                SIMULATED_SHAPES.into_iter().flat_map(|(shape, weight)| vec![shape; weight]);
            weighted
                .filter(|shape| fits(shape) && focus.is_none_or(|focus| suits_focus(focus, *shape)))
                .collect()
        } else {
            Vec::from_iter(SHAPES.into_iter().filter(fits))
        };
        let shape = options.shape.unwrap_or(*random.choose(&shapes));
        validation::validate(options, shape)?;

        let (features, skipped) = draw_features(random, options, shape, focus)
            .into_iter()
            .partition(|feature| support.allows(*feature));
        let mut plan = Self {
            seed,
            file_system: support.choose(&features, options.scales, random.next_u64()),
            features,
            skipped,
            brokers: shape.0,
            controllers: shape.1,
            scales: options.scales,
            awaits_journal: options.awaits_journal,
            slowdown: 1,
            log_dirs: *random.choose(&[2, 2, 2, 3]),
            has_metadata_dir: random.once_in(2),
            broker_configs: Vec::new(),
            min_isr: 2,
            topics: Vec::new(),
            phases: Vec::new(),
        };
        if options.is_simulated {
            plan.file_system = FileSystem::Simulated;
            plan.slowdown = *random.choose(&[12, 30, 30, 80]);
        }

        if draws_registry(seed, options, &plan.features) {
            plan.features.insert(Feature::SchemaRegistry);
        }

        // Otherwise two brokers would commit nothing while one is down.
        if shape.0 == 1 || (shape.0 == 2 && !plan.destroys_replicas() && !random.once_in(3)) {
            plan.min_isr = 1;
        }

        plan.broker_configs = draw_broker_configs(&plan, random);
        plan.topics = (0..TOPICS.len()).map(|index| plan.draw_topic(random, index)).collect();
        let default_phases = match focus {
            // Each phase has one victim, and it matters which replicas that broker has led.
            Some(focus) if focus.destroys_replicas() && focus.is_fault() => 4,
            Some(focus) if shape != (1, 0) && !focus.destroys_replicas() => 1,
            _ if options.scales || options.is_simulated => 2,
            _ => 3,
        };
        let phases = 0..options.phases.unwrap_or(default_phases);
        plan.phases = phases.map(|_| schedule::draw_phase(&plan, options.steps, random)).collect();
        Ok(plan)
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub(super) fn is_simulated(&self) -> bool {
        self.file_system == FileSystem::Simulated
    }

    /// The file system of `metadata.log.dir`, and of the targets of symbolic links.
    pub(super) fn auxiliary_file_system(&self) -> FileSystem {
        if self.is_simulated() { FileSystem::Simulated } else { FileSystem::Host }
    }

    /// A simulation has smaller disks and less data, because they are in memory.
    pub(super) fn size_divisor(&self) -> u8 {
        if self.is_simulated() { 6 } else { 1 }
    }

    /// Whether the topics that are not compacted are tiered.
    pub(super) fn has_store(&self) -> bool {
        self.features.iter().any(|feature| feature.needs_store())
    }

    /// Whether a store is an S3 server. Only that one can bring back the objects that a restored cluster expects.
    pub(super) fn uses_s3(&self) -> bool {
        self.features.iter().any(|feature| feature.needs_s3())
            || (self.has_store() && self.has(Feature::ClusterRestore))
    }

    /// The nodes with the controller role.
    pub(super) fn controller_ids(&self) -> Vec<NodeId> {
        let mut ids = self.node_ids();
        ids.retain(|node| self.controllers == 0 || node.0 > self.brokers);
        ids
    }

    pub(super) fn broker_ids(&self) -> Vec<NodeId> {
        (1..=self.brokers).map(NodeId).collect()
    }

    /// Whether a node is a broker that is only started when the cluster grows.
    pub(super) fn joins_later(&self, node: NodeId) -> bool {
        self.scales && self.brokers / 2 < node.0 && node.0 <= self.brokers
    }

    pub(super) fn node_ids(&self) -> Vec<NodeId> {
        (1..=self.brokers + self.controllers).map(NodeId).collect()
    }

    pub(super) fn topic(&self, name: &str) -> Option<&TopicPlan> {
        self.topics.iter().find(|topic| topic.name == name)
    }

    pub(super) fn draw_config(&self, random: &mut Random) -> (&'static str, &'static str) {
        let config = *random.choose(&TUNABLE_CONFIGS);
        self.draw_value(random, config)
    }

    fn draw_value(
        &self,
        random: &mut Random,
        (key, values): (&'static str, &[&'static str]),
    ) -> (&'static str, &'static str) {
        let needs_fsync =
            self.features.iter().any(|it| it.loses_unsynced_data()) || self.destroys_replicas();
        match *random.choose(values) {
            "os" if needs_fsync => (key, "fsync"),
            value => (key, value),
        }
    }

    pub(super) fn destroys_replicas(&self) -> bool {
        self.features.iter().any(|feature| feature.destroys_replicas())
    }

    /// Draws the topic with this index. If the plan has the required features, topic 1 is always compacted, topic 2
    /// trimmed, and topic 3 recreated. Other topics get these traits at random.
    fn draw_topic(&self, random: &mut Random, index: usize) -> TopicPlan {
        let max_replicas = u16::try_from(self.brokers.min(3)).unwrap();
        let may_lose_records = index == 3 && self.has(Feature::UncleanElections);
        let toggles_tiering = index == 2 && self.has(Feature::TieringToggles);
        let may_be_compacted = index > 0 && !may_lose_records && !toggles_tiering;

        // The check of availability during a fault needs one topic with three replicas.
        let min_replicas = if index == 0 && self.is_simulated() {
            max_replicas
        } else if self.destroys_replicas() || may_lose_records {
            2
        } else {
            1
        };
        let replication_factor = (*random.choose(&[1, 2, 3, 3])).clamp(min_replicas, max_replicas);
        let mut draw_property =
            |forced_index: usize, one_in| random.once_in(one_in) || index == forced_index;
        let is_compacted = draw_property(1, 2) && may_be_compacted && self.has(Feature::Compaction);
        // A follower cannot start from deleted objects, and without any, an import needs the backup of another cluster.
        let must_keep_objects = index == 0 && self.brokers > 1 && self.has(Feature::ReadOnlyTopic);
        let is_trimmed = draw_property(2, 3) && !must_keep_objects;
        let is_recreated = draw_property(3, 3) && 0 < index && self.has(Feature::RecreateTopics);
        let drops_tombstones = !random.once_in(4) && is_compacted;
        let sizes: &[u32] = match self.brokers {
            1 | 2 if self.has(Feature::RejectedTopic) && index == 0 => &[8],
            1 if self.is_simulated() && index == 0 => &[1, 8],
            _ if self.is_simulated() => &[1, 1, 1, 2, 3],
            1 => &[2, 8, 16, 32],
            _ => &[2, 4, 8, 12],
        };
        let mut configs = TUNABLE_CONFIGS.map(|config| self.draw_value(random, config)).to_vec();

        // The cleaner needs two passes over closed segments to remove a tombstone, and an outage lasts only seconds.
        if is_compacted && index == 1 {
            configs.retain(|(key, _)| !["segment.ms", "min.cleanable.dirty.ratio"].contains(key));
            configs.extend([("segment.ms", "500"), ("min.cleanable.dirty.ratio", "0.01")]);
        }

        // Preallocate only for topics with few partitions: it takes up to 1 MiB per partition, and disks are small.
        let partitions = *random.choose(sizes);
        if random.once_in(4) && partitions <= 8 {
            configs.push(("preallocate", "true"));
        }
        if self.has(Feature::ShortDefaultRetention) {
            configs.push(("retention.ms", "-1"));
        }
        if may_lose_records {
            configs
                .extend([("unclean.leader.election.enable", "true"), ("min.insync.replicas", "1")]);
        }

        TopicPlan {
            name: TOPICS[index],
            partitions,
            replication_factor,
            keys: *random.choose(&[3, 20, 200]),
            is_compacted,
            is_trimmed,
            is_recreated,
            is_tiered: self.has_store() && !is_compacted,
            toggles_tiering,
            may_lose_records,
            delete_retention_ms: drops_tombstones.then(|| *random.choose(&[100, 1000])),
            configs,
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (faults, operations) = self.features.iter().partition(|feature| feature.is_fault());
        let Self { seed, brokers, controllers, log_dirs, file_system, .. } = self;
        let metadata = if self.has_metadata_dir { "its own directory" } else { "the first one" };
        writeln!(f, "seed {seed}: {brokers} brokers, {controllers} dedicated controllers")?;
        writeln!(f, "  {log_dirs} log directories on {file_system:?}, metadata log in {metadata}")?;
        writeln!(f, "  operations: {}", feature::join(&operations))?;
        writeln!(f, "  faults: {}", feature::join(&faults))?;
        writeln!(f, "  min ISR {}, broker configs: {:?}", self.min_isr, self.broker_configs)?;
        self.topics.iter().try_for_each(|topic| writeln!(f, "  {topic:?}"))?;
        for (number, phase) in (1..).zip(&self.phases) {
            writeln!(f, "  phase {number}")?;
            phase.reclaim.iter().try_for_each(|reclaim| writeln!(f, "    {reclaim:?}"))?;
            phase
                .single_fault
                .iter()
                .try_for_each(|fault| writeln!(f, "    first, and alone: {fault}"))?;
            phase.steps.iter().try_for_each(|step| writeln!(f, "    {step}"))?;
            phase
                .procedure
                .iter()
                .try_for_each(|it| writeln!(f, "    after the recovery: {it:?}"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::combined::schedule::{Action, Fault};

    fn plans(options: &Options, support: MountSupport) -> Vec<Plan> {
        (0..500).map(|seed| Plan::draw(seed, options, support).unwrap()).collect()
    }

    #[test]
    fn seed_determines_the_plan_and_every_feature_is_drawn() {
        let options = Options { is_simulated: true, ..Options::default() };
        let all = plans(&options, MountSupport::ALL);
        assert_eq!(all, plans(&options, MountSupport::ALL));
        assert!(Feature::all().all(|feature| all.iter().any(|plan| plan.has(feature))));
    }

    #[test]
    fn registry_changes_nothing_else_in_a_plan() {
        let with = Options { is_simulated: true, ..Options::default() };
        let without = Options { without: [Feature::SchemaRegistry].into(), ..with.clone() };
        let others = plans(&without, MountSupport::ALL);

        for (mut plan, other) in plans(&with, MountSupport::ALL).into_iter().zip(others) {
            plan.features.remove(&Feature::SchemaRegistry);
            assert_eq!(plan.to_string(), other.to_string());
        }
    }

    #[test]
    fn sixty_consecutive_seeds_focus_on_every_fault() {
        let options = Options { is_simulated: true, ..Options::default() };
        let focused = Features::from_iter((1000..1060).filter_map(|seed| focus_of(seed, &options)));

        assert!(Feature::all().filter(|it| it.is_fault()).all(|fault| focused.contains(&fault)));
    }

    #[test]
    fn only_and_without_options_restrict_the_drawn_features() {
        let only = feature::parse("compaction,lost-partition").unwrap();
        let options = Options { only: Some(only.clone()), ..Options::default() };
        assert!(plans(&options, MountSupport::ALL).iter().all(|plan| plan.features == only));
        let options = Options { without: only.clone(), ..Options::default() };
        assert!(plans(&options, MountSupport::ALL).iter().all(|it| it.features.is_disjoint(&only)));
    }

    #[test]
    fn faults_that_need_mounts_are_skipped_without_them() {
        let all = plans(&Options::default(), MountSupport::default());
        assert!(all.iter().all(|plan| plan.file_system == FileSystem::Host));
        assert!(
            all.iter().all(|plan| !plan.has(Feature::PowerCut) && !plan.has(Feature::FullDisk))
        );
        assert!(all.iter().any(|plan| plan.skipped.contains(&Feature::PowerCut)));
    }

    #[test]
    fn no_plan_destroys_the_only_copy_of_a_record() {
        for plan in plans(&Options::default(), MountSupport::ALL) {
            for phase in &plan.phases {
                let mut victims = Vec::from_iter(phase.steps.iter().filter_map(|step| {
                    let Action::Inject(Fault::Outage { nodes, tampering, .. }) = &step.action
                    else {
                        return None;
                    };
                    tampering.filter(|it| it.destroys_replicas()).map(|_| nodes[0])
                }));
                victims.dedup();
                assert!(victims.len() <= 1, "{plan}");
                let is_replicated = plan.topics.iter().all(|topic| 1 < topic.replication_factor);
                assert!(victims.is_empty() || is_replicated, "{plan}");
            }
            let mut configs = plan.topics.iter().flat_map(|topic| &topic.configs);
            let skips_fsync = configs.any(|(_, value)| *value == "os");
            assert!(!skips_fsync || !(plan.has(Feature::PowerCut) || plan.destroys_replicas()));
        }
    }
}
