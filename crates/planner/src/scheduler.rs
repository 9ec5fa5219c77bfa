//! Executes a plan: decides from each snapshot of the cluster which moves to start, and which have ended.
//!
//! Every action is idempotent, and is repeated until the caller confirms it or a snapshot shows its effect. The caller
//! may therefore drop the actions of a step after an error.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_types::{MonoTime, NodeId, TopicPartition};

use crate::{Broker, Cluster, Move, Necessity, Partition, Placement};

/// How long a snapshot may lag behind the controller.
const METADATA_LAG_MAX: Duration = Duration::from_secs(10);
/// How long a move waits for a broker to return, to catch up, or to begin a move between its log directories.
const BROKER_TIMEOUT: Duration = Duration::from_secs(30);
/// Limits the size of requests and of the lists of throttled replicas, whose values may have 32,767 characters.
const RUNNING_MAX: usize = 500;

/// The state of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MoveState {
    /// Not started yet.
    Pending,
    /// Started.
    Running,
    /// Completed, or its topic was deleted.
    Done,
    /// Never started, because the partition or a broker has changed since it was planned.
    Outdated,
    /// Another client cancelled or replaced the reassignment, or cancelled one of the same topic before this started.
    Cancelled,
    /// The partition has its new replicas, but a broker did not move one to the planned log directory.
    Misplaced,
    /// The cluster rejected it.
    Rejected,
}

/// What the caller must do, in the order of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Actions {
    /// These moves have ended: remove their throttles.
    pub ended: Vec<TopicPartition>,
    /// Throttle these moves. Each is listed again after it has started, in case another client has removed its
    /// throttle as unused in between.
    pub throttle: Vec<Move>,
    /// Ask the brokers to put these replicas, which may not exist yet, into these log directories.
    pub place: Vec<(TopicPartition, Placement)>,
    /// Start these reassignments, and call [`Scheduler::confirm`] or [`Scheduler::reject`] for each.
    pub reassign: Vec<(TopicPartition, Vec<NodeId>)>,
    /// Elect the preferred leaders of these partitions.
    pub elect: Vec<TopicPartition>,
}

/// Moves by state, and their sizes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// Moves that have not started.
    pub pending: usize,
    /// Moves in progress.
    pub running: usize,
    /// Completed moves.
    pub done: usize,
    /// Moves that ended without completing.
    pub failed: usize,
    /// The bytes that the pending and running moves copy.
    pub remaining_bytes: u64,
}

impl Progress {
    /// Whether all moves have ended.
    pub fn is_finished(&self) -> bool {
        self.pending + self.running == 0
    }
}

/// Executes the moves of one plan.
#[derive(Debug)]
pub struct Scheduler {
    /// Sorted by partition.
    tasks: Vec<Task>,
    moves_per_broker: Option<usize>,
}

#[derive(Debug)]
struct Task {
    planned: Move,
    state: MoveState,
    /// The state in which the move will end unless the cluster changes, and since when that has been so.
    expiry: Option<(MoveState, MonoTime)>,
    is_throttle_repeated: bool,
    /// One for each of the move's placements.
    stages: Vec<PlacementStage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PlacementStage {
    Requested,
    Copying,
    Settled,
}

#[derive(Default)]
struct PlacementStatus {
    /// Whether a replica is being copied to its planned log directory.
    is_copying: bool,
    /// Whether a replica is neither in its planned log directory nor being copied there.
    is_misplaced: bool,
}

impl Scheduler {
    /// Each broker sends or receives at most `moves_per_broker` partitions at a time, counting those of other clients.
    /// With `None`, all moves start at once.
    pub fn new(mut moves: Vec<Move>, moves_per_broker: Option<usize>) -> Self {
        moves.sort_by(|a, b| a.partition.cmp(&b.partition));
        let task = |planned: Move| {
            let state = if planned.is_running { MoveState::Running } else { MoveState::Pending };
            let stages = vec![PlacementStage::Requested; planned.placements.len()];
            Task { planned, state, stages, expiry: None, is_throttle_repeated: false }
        };
        Self { tasks: moves.into_iter().map(task).collect(), moves_per_broker }
    }

    /// Advances all moves. The snapshot needs the disks and logs of [`Self::watched_brokers`] only.
    pub fn step(&mut self, now: MonoTime, cluster: &Cluster) -> Actions {
        let mut actions = Actions::default();
        let mut ready = Vec::new();
        let mut cancelled_topics = BTreeSet::new();
        for (index, task) in self.tasks.iter_mut().enumerate().filter(|(_, task)| task.is_active())
        {
            let partition = cluster.partitions.get(&task.planned.partition);
            match partition.filter(|it| it.topic_id == task.planned.topic_id) {
                // The topic was deleted or recreated, unless the snapshot lags.
                None => task.expire(now, MoveState::Done, METADATA_LAG_MAX),
                Some(partition) if task.state == MoveState::Running => {
                    task.watch(now, cluster, partition, &mut actions);
                    if task.state == MoveState::Cancelled && task.is_reverted(partition) {
                        cancelled_topics.insert(task.planned.partition.topic.clone());
                    }
                }
                Some(partition) => {
                    if task.check_ready(now, cluster, partition) {
                        ready.push((index, partition));
                    }
                }
            }
            if !task.is_active() {
                actions.ended.push(task.planned.partition.clone());
            }
        }

        // An operator can cancel only the moves that have started, but means the rest of the topic too.
        for task in &mut self.tasks {
            if task.state == MoveState::Pending
                && cancelled_topics.contains(&task.planned.partition.topic)
            {
                task.state = MoveState::Cancelled;
            }
        }

        ready.retain(|(index, _)| self.tasks[*index].is_active());
        self.start_ready(cluster, ready, &mut actions);
        actions
    }

    /// Starts as many tasks as the limits allow. `ready` has the index and the partition of each.
    fn start_ready(
        &mut self,
        cluster: &Cluster,
        mut ready: Vec<(usize, &Partition)>,
        actions: &mut Actions,
    ) {
        // Partitions that have lost redundancy go first.
        ready.sort_by_key(|(_, partition)| partition.replicas.len() <= partition.isr.len());

        let mut busy = self.busy_brokers(cluster);
        let mut running = self.progress().running;
        for (index, partition) in ready {
            let task = &mut self.tasks[index];
            let brokers = task.involved_brokers(partition);

            if let Some(limit) = self.moves_per_broker {
                // Replacing a reassignment must not wait for that same reassignment to end.
                let has_busy_broker = !partition.is_reassigning()
                    && brokers.iter().any(|id| busy.get(id).is_some_and(|moves| *moves >= limit));
                if running >= RUNNING_MAX || has_busy_broker {
                    continue;
                }
            }

            for id in brokers {
                *busy.entry(id).or_default() += 1;
            }
            running += 1;
            task.start(partition, actions);
        }
    }

    /// Records that the controller has accepted a reassignment.
    pub fn confirm(&mut self, partition: &TopicPartition) {
        self.set_state(partition, MoveState::Running);
    }

    /// Records that the cluster has rejected a move.
    pub fn reject(&mut self, partition: &TopicPartition) {
        self.set_state(partition, MoveState::Rejected);
    }

    /// Whether the plan has a move for this partition.
    pub fn contains(&self, partition: &TopicPartition) -> bool {
        self.index_of(partition).is_some()
    }

    /// All moves, sorted by partition.
    pub fn moves(&self) -> impl Iterator<Item = (&Move, MoveState)> {
        self.tasks.iter().map(|task| (&task.planned, task.state))
    }

    /// The brokers whose log directories the next step looks at.
    pub fn watched_brokers(&self) -> BTreeSet<NodeId> {
        let running = self.tasks.iter().filter(|task| task.state == MoveState::Running);
        running.flat_map(|task| &task.planned.placements).map(|it| it.broker).collect()
    }

    /// Counts the moves by state.
    pub fn progress(&self) -> Progress {
        let mut progress = Progress::default();
        for task in &self.tasks {
            *match task.state {
                MoveState::Pending => &mut progress.pending,
                MoveState::Running => &mut progress.running,
                MoveState::Done => &mut progress.done,
                _ => &mut progress.failed,
            } += 1;
            progress.remaining_bytes +=
                if task.is_active() { task.planned.copied_bytes() } else { 0 };
        }
        progress
    }

    fn index_of(&self, partition: &TopicPartition) -> Option<usize> {
        self.tasks.binary_search_by(|task| task.planned.partition.cmp(partition)).ok()
    }

    fn set_state(&mut self, partition: &TopicPartition, state: MoveState) {
        if let Some(index) = self.index_of(partition).filter(|it| self.tasks[*it].is_active()) {
            self.tasks[index].state = state;
        }
    }

    /// The number of partitions that each broker is sending or receiving.
    fn busy_brokers(&self, cluster: &Cluster) -> BTreeMap<NodeId, usize> {
        let mut busy = BTreeMap::new();
        let mut running =
            self.tasks.iter().filter(|task| task.state == MoveState::Running).peekable();
        for (name, partition) in &cluster.partitions {
            while running.next_if(|task| task.planned.partition < *name).is_some() {}
            let brokers = match running.next_if(|task| task.planned.partition == *name) {
                Some(task) => task.involved_brokers(partition),
                None if partition.adding.is_empty() => continue,
                None => partition.adding.iter().copied().chain(partition.leader).collect(),
            };
            // A stalled reassignment copies nothing, and must not hold up the others.
            if partition.leader.is_some() && brokers.iter().all(|id| cluster.is_up(*id)) {
                brokers.into_iter().for_each(|id| *busy.entry(id).or_default() += 1);
            }
        }
        busy
    }
}

impl Task {
    fn is_active(&self) -> bool {
        matches!(self.state, MoveState::Pending | MoveState::Running)
    }

    fn involved_brokers(&self, partition: &Partition) -> BTreeSet<NodeId> {
        let sender = self.planned.added().next().and(partition.leader);
        self.planned.added().chain(self.planned.relocated()).chain(sender).collect()
    }

    fn has_target(&self, partition: &Partition) -> bool {
        partition.target().eq(self.planned.to.iter().copied())
    }

    /// Whether the partition has its original replicas again. Cancelling does not always restore their order.
    fn is_reverted(&self, partition: &Partition) -> bool {
        BTreeSet::from_iter(&partition.replicas) == BTreeSet::from_iter(&self.planned.from)
    }

    /// Ends the move in `state` once every step has asked for that for `timeout`.
    fn expire(&mut self, now: MonoTime, state: MoveState, timeout: Duration) {
        let since = self.expiry.filter(|it| it.0 == state).map_or(now, |it| it.1);
        self.expiry = Some((state, since));
        if timeout <= now.since(since) {
            self.state = state;
        }
    }

    /// Whether the assumptions of the plan still hold for this pending move.
    fn check_ready(&mut self, now: MonoTime, cluster: &Cluster, partition: &Partition) -> bool {
        let planned = &self.planned;
        let is_unchanged = partition.target().eq(planned.planned_from.iter().copied());
        // The response to an earlier attempt was lost, or another client has made the same move.
        let has_started = !is_unchanged && self.has_target(partition);

        if planned.necessity != Necessity::Explicit && !has_started {
            if !is_unchanged {
                self.expire(now, MoveState::Outdated, METADATA_LAG_MAX);
                return false;
            }

            let accepts = |id| cluster.brokers.get(&id).is_some_and(Broker::accepts_replicas);
            let is_in_sync = partition.replicas.iter().all(|id| partition.isr.contains(id));
            if partition.leader.is_none()
                || !planned.added().filter(|id| !partition.replicas.contains(id)).all(accepts)
                || (planned.necessity == Necessity::Optional && !is_in_sync)
            {
                self.expire(now, MoveState::Outdated, BROKER_TIMEOUT);
                return false;
            }
        }

        self.expiry = None;
        true
    }

    fn start(&mut self, partition: &Partition, actions: &mut Actions) {
        assert_eq!(self.state, MoveState::Pending, "the move has already started");
        let Move { partition: name, placements, to, .. } = &self.planned;
        self.request_throttle(actions);
        actions.place.extend(placements.iter().map(|it| (name.clone(), it.clone())));
        if self.has_target(partition) {
            self.state = MoveState::Running;
        } else {
            actions.reassign.push((name.clone(), to.clone()));
        }
    }

    fn request_throttle(&self, actions: &mut Actions) {
        if self.planned.added().chain(self.planned.relocated()).next().is_some() {
            actions.throttle.push(self.planned.clone());
        }
    }

    /// Advances a running move: waits for its copies, then for its placements, then for its leader election.
    fn watch(
        &mut self,
        now: MonoTime,
        cluster: &Cluster,
        partition: &Partition,
        actions: &mut Actions,
    ) {
        if !self.has_target(partition) {
            return self.expire(now, MoveState::Cancelled, METADATA_LAG_MAX);
        }

        let PlacementStatus { is_copying, is_misplaced } =
            self.watch_placements(cluster, partition, actions);
        let is_copying = is_copying || partition.is_reassigning();

        if (is_copying || is_misplaced) && !self.is_throttle_repeated {
            self.is_throttle_repeated = true;
            self.request_throttle(actions);
        }

        let should_lead = |id: &NodeId| {
            partition.leader != Some(*id)
                && partition.isr.contains(id)
                && cluster.brokers.get(id).is_some_and(|broker| !broker.in_maintenance)
        };

        if is_copying {
            self.expiry = None;
        } else if is_misplaced {
            self.expire(now, MoveState::Misplaced, BROKER_TIMEOUT);
        } else if self.planned.elects_leader && self.planned.to.first().is_some_and(should_lead) {
            actions.elect.push(self.planned.partition.clone());
            // If the election keeps failing, it is left to the controller's periodic one.
            self.expire(now, MoveState::Done, METADATA_LAG_MAX);
        } else {
            self.state = MoveState::Done;
        }
    }

    /// Advances the stage of each placement, and requests again those that a broker has not started on.
    fn watch_placements(
        &mut self,
        cluster: &Cluster,
        partition: &Partition,
        actions: &mut Actions,
    ) -> PlacementStatus {
        let mut status = PlacementStatus::default();

        for (placement, stage) in self.planned.placements.iter().zip(&mut self.stages) {
            if *stage == PlacementStage::Settled {
                continue;
            }

            let path =
                |disk: usize| Some(&cluster.brokers.get(&placement.broker)?.disks.get(disk)?.path);
            match partition.final_log(placement.broker) {
                Some(log) if path(log.disk) == Some(&placement.path) => {
                    if log.is_future {
                        status.is_copying = true;
                        *stage = PlacementStage::Copying;
                    } else {
                        *stage = PlacementStage::Settled;
                    }
                }
                // Another client has chosen a different directory, or has ended its own move.
                Some(log) if log.is_future || self.planned.is_running => {
                    *stage = PlacementStage::Settled
                }
                _ => {
                    status.is_misplaced = true;
                    // A copy that has disappeared was cancelled or has failed, and is not started again.
                    if *stage == PlacementStage::Requested && !self.planned.is_running {
                        actions.place.push((self.planned.partition.clone(), placement.clone()));
                    }
                }
            }
        }

        status
    }
}
