//! Connects one partition's [`PartitionState`] to its replica, the catalog and its running jobs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_node_context::{BrokerPhase, NodeContext};
use ottla_partitions::Partition;
use ottla_tier::scheduler::{
    BrokerStatus, FollowUp, JobKind, Outcome, PartitionState, PlanInputs, SchedulerConfig,
    deleted_topic_policy,
};
use ottla_tier::{Mode, PartitionSegments, Plan, Planner, Policy, TopicIdPartition};
use ottla_types::{LeaderEpoch, MonoTime, Now};

use crate::context::Context;
use crate::gauges::PartitionReport;
use crate::hold::Hold;
use crate::imports::Importer;
use crate::jobs::{JobHandle, JobRunner};
use crate::reads::RemoteReads;

/// Why a partition is tracked.
pub(crate) enum Source {
    /// A local replica that is tiered or has remote segments.
    Replica(Arc<Partition>),
    /// The catalog has segments of a topic that this broker does not know.
    DeletedTopic,
}

impl Source {
    pub(crate) fn replica(&self) -> Option<&Arc<Partition>> {
        match self {
            Self::Replica(replica) => Some(replica),
            Self::DeletedTopic => None,
        }
    }

    pub(crate) fn is_disk_hung(&self) -> bool {
        self.replica().is_some_and(|replica| replica.is_hung())
    }

    fn is_same(&self, other: &Self) -> bool {
        self.replica().map(Arc::as_ptr) == other.replica().map(Arc::as_ptr)
    }

    /// `None` if the replica is unavailable.
    fn fingerprint(&self) -> Option<u64> {
        match self {
            Self::Replica(replica) => replica.tier_fingerprint(),
            Self::DeletedTopic => Some(0),
        }
    }

    /// See [`PartitionState::may_run`].
    fn is_followed(&self, node: &NodeContext) -> bool {
        let uptime = node.clock.now().since(MonoTime::ZERO);
        let session_timeout = node.config.load().lifecycle.session_timeout;
        let since = MonoTime::ZERO.after(uptime.saturating_sub(session_timeout));

        self.replica().and_then(|replica| replica.is_followed_since(since)) == Some(true)
    }
}

pub(crate) struct TrackedPartition {
    name: TopicIdPartition,
    pub(crate) source: Source,
    pub(crate) state: PartitionState,
    /// Whether the replica can read its remote segments.
    is_attached: bool,
    planner: Planner,
    planning_time: Duration,
    hold: Hold,
    /// The jobs that have neither ended nor been cancelled.
    jobs: BTreeMap<JobKind, JobHandle>,
    /// Set while the state [is importing](PartitionState::is_importing).
    importer: Option<Importer>,
}

impl TrackedPartition {
    /// Call [`on_found`](Self::on_found) next, which sets the source.
    pub(crate) fn new(name: TopicIdPartition) -> Self {
        Self {
            name,
            source: Source::DeletedTopic,
            state: PartitionState::default(),
            is_attached: false,
            planner: Planner::default(),
            planning_time: Duration::ZERO,
            hold: Hold::default(),
            jobs: BTreeMap::new(),
            importer: None,
        }
    }

    pub(crate) fn on_found(&mut self, source: Source, reads: &Arc<RemoteReads>) {
        if !self.source.is_same(&source) {
            let cancelled = self.state.on_source_replaced();
            self.stop_jobs(cancelled);
            self.source = source;
            self.is_attached = false;
            self.planner = Planner::default();
            self.importer = None;
        }

        if let Source::Replica(replica) = &self.source
            && !self.is_attached
        {
            self.is_attached = replica.attach_remote_storage(reads.clone());
        }
        self.state.set_found(true);
    }

    /// Stops the jobs that may no longer run.
    pub(crate) fn fence(&mut self, node: &NodeContext) {
        let cancelled = self.state.fence(broker_status(node), || self.source.is_followed(node));
        self.stop_jobs(cancelled);
    }

    fn follow_role(
        &mut self,
        replica: &Arc<Partition>,
        leader_epoch: Option<LeaderEpoch>,
        mode: Mode,
    ) {
        let cancelled = self.state.follow_role(leader_epoch, mode);
        self.stop_jobs(cancelled);

        if self.state.is_importing() {
            self.importer.get_or_insert_with(|| Importer::new(replica.clone()));
        } else {
            self.importer = None;
        }
    }

    fn stop_jobs(&mut self, cancelled: Vec<JobKind>) {
        for kind in cancelled {
            self.jobs.remove(&kind);
        }
    }

    /// Makes a new plan if anything has changed, and returns whether the log start offset has advanced.
    pub(crate) fn replan(&mut self, context: &Context) -> bool {
        let id = self.name.id();
        let now = context.node.clock.mono_and_wall();
        let config = context.scheduler_config();

        let Some(fingerprint) = self.source.fingerprint() else {
            self.suspend();
            return false;
        };
        if !self.state.is_found() || !context.metadata.is_current(id) {
            self.suspend();
            return false;
        }

        let mut policy = self.topic_policy(context);
        let segments = context.metadata.segments(id);
        let is_low_on_space = self.source.replica().is_some_and(|it| it.is_low_on_space());
        self.state.complete_policy(&mut policy, &config, is_low_on_space);
        self.hold.restrict(&mut policy, context, &self.name, &segments);

        let inputs = PlanInputs::new(fingerprint, segments.version(), policy);
        if !self.state.needs_plan(&inputs, now.mono) {
            return false;
        }

        let plan = self.make_plan(&segments, &policy, now);
        self.state.set_plan(plan, inputs, &config, now.mono);
        self.planning_time = context.node.clock.now().since(now.mono);

        self.apply_plan(now)
    }

    fn topic_policy(&self, context: &Context) -> Policy {
        match &self.source {
            Source::Replica(replica) => replica.tier_policy(),
            Source::DeletedTopic => {
                let is_owner = context.metadata.is_owner_of(self.name.id());
                let delay = context.node.config.load().topic_defaults.file_delete_delay;
                deleted_topic_policy(delay, is_owner)
            }
        }
    }

    fn make_plan(&mut self, segments: &PartitionSegments, policy: &Policy, now: Now) -> Plan {
        let replica = match &self.source {
            Source::Replica(replica) => replica.clone(),
            Source::DeletedTopic => {
                return self.planner.plan_for_deleted_topic(segments, policy, now.mono);
            }
        };
        let Some(view) = replica.tier_view() else { return Plan::default() };

        self.follow_role(&replica, view.leader_epoch(), policy.mode);
        self.planner.plan(&view, segments, policy, now)
    }

    /// Returns whether the log start offset has advanced.
    fn apply_plan(&mut self, now: Now) -> bool {
        let Source::Replica(replica) = &self.source else { return false };

        // The partition logs a failure, and the next plan or append repeats the call.
        if self.state.is_leader() && replica.abort_ownerless_transactions(now.wall).is_err() {
            self.state.expire_plan(now.mono);
        }
        replica.apply_tier_plan(self.state.plan())
    }

    /// Drops the plan. The replica then keeps all its local segments.
    fn suspend(&mut self) {
        let was_suspended = self.state.is_suspended();
        self.state.suspend();
        let Some(replica) = self.source.replica().cloned() else { return };

        if self.state.has_running_job() {
            let leader_epoch = replica.tier_view().and_then(|view| view.leader_epoch());
            self.follow_role(&replica, leader_epoch, replica.tier_policy().mode);
        }
        if !was_suspended {
            replica.apply_tier_plan(self.state.plan());
        }
    }

    /// Starts a job if it is ready and may run, and returns whether it did.
    pub(crate) fn try_start(&mut self, kind: JobKind, runner: &JobRunner, now: MonoTime) -> bool {
        let node = &runner.context.node;
        if !self.state.is_ready(kind, self.source.is_disk_hung(), now)
            || !self.state.may_run(kind, broker_status(node), || self.source.is_followed(node))
        {
            return false;
        }

        let Some(handle) = self.spawn_job(kind, runner) else { return false };
        self.jobs.insert(kind, handle);
        self.state.on_job_started(kind);
        true
    }

    fn spawn_job(&self, kind: JobKind, runner: &JobRunner) -> Option<JobHandle> {
        let name = self.name.clone();
        let plan = self.state.plan();

        let handle = match kind {
            JobKind::Copy => runner.start_copy(name, self.source.replica()?.clone(), plan.clone()),
            JobKind::Deletion => {
                let is_topic_deleted = matches!(self.source, Source::DeletedTopic);
                runner.start_deletion(name, plan.delete.clone(), is_topic_deleted)
            }
            JobKind::Import => runner.start_import(name, self.importer.clone()?),
            JobKind::CopyCheck => runner.start_copy_check(name, plan.next_copy.clone()?),
            _ => return None,
        };
        Some(handle)
    }

    pub(crate) fn on_job_ended(
        &mut self,
        kind: JobKind,
        outcome: Outcome,
        config: &SchedulerConfig,
        now: MonoTime,
    ) -> Option<FollowUp> {
        self.jobs.remove(&kind);

        let random_byte = || u8::from_be_bytes(ottla_sys::random_bytes());
        self.state.on_job_ended(kind, outcome, config, now, random_byte)
    }

    pub(crate) fn report(&self, context: &Context) -> PartitionReport<'_> {
        let is_responsible = match self.source {
            Source::Replica(_) => self.state.is_leader(),
            Source::DeletedTopic => context.metadata.is_owner_of(self.name.id()),
        };
        let is_suspended = self.state.is_suspended();
        let plan = self.state.plan();

        PartitionReport {
            partition: &self.name.name,
            planning_time: self.planning_time,
            size_limits: self.source.replica().map_or([None; 2], |it| it.tier_size_limits()),
            stats: (is_responsible && !is_suspended).then_some(&plan.stats),
            is_copy_due: plan.copy.is_some(),
            is_stale: self.state.is_found() && is_suspended,
        }
    }
}

fn broker_status(node: &NodeContext) -> BrokerStatus {
    if node.phase() != Some(BrokerPhase::Running) {
        BrokerStatus::NotRunning
    } else if node.may_be_fenced() {
        BrokerStatus::MayBeFenced
    } else {
        BrokerStatus::Unfenced
    }
}
