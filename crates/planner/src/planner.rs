//! Turns a cluster into a layout, runs the steps that a goal needs, and turns the difference into moves.
//!
//! A partition that is being reassigned counts as if it had its target replicas already.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ottla_types::{NodeId, TopicPartition};

use crate::layout::{Bin, Layout, Location, Requirement, Role, Space};
use crate::{
    Broker, Cluster, Goal, Liveness, Move, Necessity, Obstacle, Partition, Placement, Plan,
};

/// Plans the moves that reach `goal`.
pub fn plan(cluster: &Cluster, goal: &Goal) -> Plan {
    if let Goal::Assign(targets) = goal {
        let moves = targets.iter().filter_map(|(name, to)| {
            let partition = cluster.partitions.get(name)?;
            let is_needed = partition.is_reassigning() || partition.replicas != *to;
            is_needed.then(|| Move::new(name, partition, to.clone()))
        });
        return Plan { moves: moves.collect(), ..Plan::default() };
    }

    let mut planner = Planner::new(cluster, goal);
    let mut plan = Plan::default();
    planner.make_required_moves(&mut plan);

    let unmovable = planner.select_movable();
    let lagging = planner.find_lagging(&unmovable);

    let layout = &mut planner.layout;
    let leaders = match goal {
        Goal::Balance => {
            layout.free_disks(&lagging);
            layout.balance();
            let leaders = layout.balance_leaders();
            layout.balance_disks(&leaders);
            leaders
        }
        Goal::FreeDisks => {
            layout.free_disks(&lagging);
            layout.leaders()
        }
        Goal::Drain(_) => layout.balance_leaders(),
        Goal::Resize(..) | Goal::Assign(_) => layout.leaders(),
    };

    // An unmovable item does not count as skipped if its lagging replica has left a full disk.
    plan.skipped =
        unmovable.iter().filter(|item| layout.locations(**item).eq(layout.origins(**item))).count();
    let moves =
        leaders.into_iter().enumerate().filter_map(|(item, leader)| planner.to_move(item, leader?));
    Plan { moves: moves.collect(), ..plan }
}

struct Planner<'a> {
    goal: &'a Goal,
    /// The broker of each bin, sorted by id.
    brokers: Vec<(NodeId, &'a Broker)>,
    /// The partition of each item.
    partitions: Vec<(&'a TopicPartition, &'a Partition)>,
    leaving: BTreeSet<NodeId>,
    /// For each bin, whether the controller rejects any target that includes it.
    is_rejected: Vec<bool>,
    layout: Layout,
}

/// Stands for a broker that has replicas but no registration.
static UNREGISTERED: Broker = Broker {
    rack: None,
    liveness: Liveness::Down,
    is_draining: false,
    in_maintenance: false,
    is_cordoned: false,
    disks: Vec::new(),
};

impl<'a> Planner<'a> {
    fn new(cluster: &'a Cluster, goal: &'a Goal) -> Self {
        let mut brokers =
            BTreeMap::from_iter(cluster.brokers.iter().map(|(id, broker)| (*id, broker)));
        for id in cluster.partitions.values().flat_map(|partition| &partition.replicas) {
            brokers.entry(*id).or_insert(&UNREGISTERED);
        }

        let leaving = match goal {
            Goal::Drain(ids) => ids.clone(),
            Goal::Balance => {
                brokers.iter().filter(|(_, broker)| broker.is_draining).map(|(id, _)| *id).collect()
            }
            _ => BTreeSet::new(),
        };

        let brokers = Vec::from_iter(brokers);
        let partitions = Vec::from_iter(&cluster.partitions);
        let is_rejected = Vec::from_iter(brokers.iter().map(|(id, broker)| {
            !cluster.brokers.contains_key(id)
                || (broker.is_cordoned && !cluster.keeps_cordoned_replicas)
        }));

        let mut planner =
            Self { goal, brokers, partitions, leaving, is_rejected, layout: Layout::default() };
        planner.add_bins(cluster);
        planner.add_items();
        planner.layout.index_bins();
        planner
    }

    fn add_bins(&mut self, cluster: &Cluster) {
        let mut racks = BTreeMap::new();
        let is_scarce = Space::is_scarce(cluster);
        for (id, broker) in &self.brokers {
            let next_rack = racks.len();
            let rack = *racks.entry(&broker.rack).or_insert(next_rack);
            let role = match broker.accepts_replicas() && !self.leaving.contains(id) {
                true if broker.in_maintenance => Role::Reserve,
                true => Role::Balanced,
                false => Role::Closed,
            };
            let space = |disk| Space::new(disk, cluster.disk_threshold_percent, is_scarce);
            let mut disks = Vec::from_iter(broker.disks.iter().map(space));
            if disks.is_empty() {
                disks.push(Space::UNLIMITED);
            }
            self.layout.bins.push(Bin::new(rack, role, disks));
        }
    }

    /// Adds each partition to the layout as an item, with one group per topic.
    fn add_items(&mut self) {
        let mut topic = 0;
        let mut slots = Vec::new();
        for item in 0..self.partitions.len() {
            let (name, partition) = self.partitions[item];
            let starts_topic = item > 0 && self.partitions[item - 1].0.topic != name.topic;
            if starts_topic {
                topic += 1;
            }

            for id in partition.target() {
                slots.push(Some(self.locate_and_reserve(partition, id)));
            }
            if partition.is_moving() {
                self.release_outgoing_logs(partition);
            }

            // A higher replication factor adds vacant slots. Every replica starts at its origin.
            slots.resize(slots.len().max(self.factor(item)), None);
            self.layout.add_item(topic, partition.bytes(), slots.drain(..).map(|it| (it, it)));
        }
    }

    /// Returns where the replica on broker `id` ends up, and reserves the space that it has yet to fill.
    fn locate_and_reserve(&mut self, partition: &Partition, id: NodeId) -> Location {
        let bin = self.bin_of(id).expect("every replica has a bin");
        let log = partition.final_log(id);
        let disks = &mut self.layout.bins[bin].disks;
        let disk = log.map(|log| log.disk).filter(|disk| *disk < disks.len());

        // A replica that is catching up will grow. If its disk is unknown, it may be any of them.
        let missing_bytes = partition.bytes().saturating_sub(log.map_or(0, |log| log.bytes));
        if partition.is_moving() || !partition.isr.contains(&id) {
            let range = disk.map_or(0..disks.len(), |disk| disk..disk + 1);
            disks[range].iter_mut().for_each(|disk| disk.reserve(missing_bytes));
        }

        Location::new(bin, disk)
    }

    /// Releases the space of the logs that a moving partition deletes when its move completes.
    fn release_outgoing_logs(&mut self, partition: &Partition) {
        for log in &partition.logs {
            let is_outgoing = partition.removing.contains(&log.broker)
                || partition.final_log(log.broker) != Some(log);
            if is_outgoing
                && let Some(bin) = self.bin_of(log.broker)
                && let Some(disk) = self.layout.bins[bin].disks.get_mut(log.disk)
            {
                disk.release(log.bytes);
            }
        }
    }

    fn bin_of(&self, id: NodeId) -> Option<usize> {
        self.brokers.binary_search_by_key(&id, |entry| entry.0).ok()
    }

    /// The replication factor that the goal asks for. An impossible one is capped, but stays impossible.
    fn factor(&self, item: usize) -> usize {
        let (name, partition) = self.partitions[item];
        match self.goal {
            Goal::Resize(names, factor) if names.contains(name) => {
                (*factor).clamp(1, self.brokers.len() + 1)
            }
            _ => partition.target().count(),
        }
    }

    fn must_change(&self, item: usize) -> bool {
        let partition = self.partitions[item].1;
        partition.target().any(|id| self.leaving.contains(&id))
            || partition.target().count() != self.factor(item)
    }

    fn make_required_moves(&mut self, plan: &mut Plan) {
        let mut items =
            Vec::from_iter((0..self.partitions.len()).filter(|item| self.must_change(*item)));
        // Place the largest first, while there is most choice.
        items.sort_by_key(|item| Reverse(self.layout.items[*item].bytes));

        for item in items {
            let (name, partition) = self.partitions[item];
            let factor = self.factor(item);
            let must_leave =
                |bin: usize| self.leaving.contains(&self.brokers[bin].0) || self.is_rejected[bin];
            let is_undesirable = |bin: usize| {
                let (id, broker) = self.brokers[bin];
                let is_lagging = partition.replicas.contains(&id) && !partition.isr.contains(&id);
                is_lagging || broker.is_draining || partition.removing.contains(&id)
            };
            let rule =
                Requirement { factor, must_leave: &must_leave, is_undesirable: &is_undesirable };

            let layout = &mut self.layout;
            let result = match partition.leader {
                Some(_) => layout.require(item, &rule),
                None => Err(Obstacle::NoLeader),
            };
            if let Err(obstacle) = result {
                plan.blocked.push((name.clone(), obstacle));
            }

            let racks_before = layout.rack_count(layout.origins(item));
            let racks_after = layout.rack_count(layout.locations(item));
            if racks_after < racks_before.min(factor) {
                plan.fewer_racks.push(name.clone());
            }
        }

        plan.blocked.sort_by(|a, b| a.0.cmp(&b.0));
        plan.fewer_racks.sort();
    }

    /// Returns the items that a cluster-wide goal has to leave out.
    fn select_movable(&mut self) -> Vec<usize> {
        let mut skipped = Vec::new();
        let is_cluster_wide = matches!(self.goal, Goal::Balance | Goal::FreeDisks);
        for (item, (_, partition)) in self.partitions.iter().enumerate() {
            if partition.is_moving() || !(is_cluster_wide || self.must_change(item)) {
                continue;
            }
            let is_healthy = |location: Location| {
                let id = self.brokers[location.bin()].0;
                !self.is_rejected[location.bin()]
                    && (partition.isr.contains(&id) || !partition.replicas.contains(&id))
            };
            if partition.leader.is_some() && self.layout.locations(item).all(is_healthy) {
                self.layout.make_movable(item);
            } else if is_cluster_wide {
                skipped.push(item);
            }
        }
        skipped
    }

    /// For each live bin, those of `items` whose replica on it is out of sync and could be replaced. A full disk takes
    /// its replicas out of the ISR, so it could never be freed if only healthy partitions moved.
    fn find_lagging(&self, items: &[usize]) -> BTreeMap<usize, Vec<usize>> {
        let mut lagging = BTreeMap::<_, Vec<_>>::new();
        for &item in items {
            let partition = self.partitions[item].1;
            let bins = || self.layout.locations(item).map(Location::bin);
            if partition.leader.is_none()
                || self.must_change(item)
                || bins().any(|bin| self.is_rejected[bin])
            {
                continue;
            }
            for bin in bins() {
                let (id, broker) = self.brokers[bin];
                if broker.liveness == Liveness::Live && !partition.isr.contains(&id) {
                    lagging.entry(bin).or_default().push(item);
                }
            }
        }
        lagging
    }

    /// The move that takes an item to its planned locations, with the bin `leader` first; `None` if none is needed.
    fn to_move(&self, item: usize, leader: usize) -> Option<Move> {
        let (name, partition) = self.partitions[item];
        let layout = &self.layout;
        let followers = layout.ordered_bins(item).filter(|bin| *bin != leader);
        let to =
            Vec::from_iter([leader].into_iter().chain(followers).map(|bin| self.brokers[bin].0));
        let placements =
            Vec::from_iter(layout.locations(item).filter_map(|it| self.to_placement(item, it)));

        let is_changed = !partition.target().eq(to.iter().copied());
        // With unchanged replicas, a move still follows one that is in progress, or elects the preferred leader.
        let is_needed_anyway = match self.goal {
            Goal::Balance => {
                let may_lead =
                    layout.items[item].is_movable && layout.bins[leader].role == Role::Balanced;
                partition.is_moving() || (may_lead && partition.leader != Some(to[0]))
            }
            Goal::Drain(_) => partition.removing.iter().any(|id| self.leaving.contains(id)),
            Goal::Resize(names, _) => partition.is_reassigning() && names.contains(name),
            Goal::FreeDisks | Goal::Assign(_) => false,
        };
        if !is_changed && !is_needed_anyway && placements.is_empty() {
            return None;
        }

        assert!(
            !is_changed || to.len() == self.factor(item),
            "wrong replication factor for {name}"
        );

        // An item that is neither movable nor moving only changes to take a lagging replica off a full disk.
        let frees_full_disk = !layout.items[item].is_movable && !partition.is_moving();
        let is_required = self.must_change(item) || frees_full_disk;
        Some(Move {
            placements,
            elects_leader: *self.goal == Goal::Balance || partition.replicas.first() != to.first(),
            necessity: if is_required { Necessity::Required } else { Necessity::Optional },
            ..Move::new(name, partition, to)
        })
    }

    fn to_placement(&self, item: usize, location: Location) -> Option<Placement> {
        let (id, broker) = self.brokers[location.bin()];
        let disk = broker.disks.get(location.disk()?)?;
        if broker.disks.len() <= 1 {
            return None;
        }

        let is_running = *self.goal == Goal::Balance
            && self.partitions[item].1.final_log(id).is_some_and(|log| log.is_future);
        let is_new = self.layout.origins(item).all(|origin| origin != location);
        (is_new || is_running).then(|| Placement { broker: id, path: disk.path.clone() })
    }
}
