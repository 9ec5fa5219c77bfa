//! The thread that plans for every partition with remote segments, and starts its jobs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use ottla_node_context::BrokerPhase;
use ottla_partitions::{Partition, ReplicaManager};
use ottla_tier::{Mode, PartitionId, Plan, Planner, Policy, TopicIdPartition};
use ottla_types::{LeaderEpoch, MonoTime, WallTime};

use crate::context::Context;
use crate::copy_check::CopyCheck;
use crate::deleted_topics::find_deleted_partitions;
use crate::gauges::{Gauges, PartitionReport};
use crate::hold::Hold;
use crate::imports::Importer;
use crate::jobs::{JobKind, JobRunner, JobSlot, Outcome};
use crate::outage::Outage;
use crate::reads::RemoteReads;

/// How often all partitions are checked for changes. This bounds the delay until a copy starts.
const TICK: Duration = Duration::from_millis(500);

/// A partition whose segment cannot be copied is verified at most this often.
const SCRUB_INTERVAL: Duration = Duration::from_secs(600);

/// The factor by which other brokers wait longer than the responsible one before they delete a deleted topic's segments.
const FALLBACK_DELAY_FACTOR: u32 = 10;

/// See [`Policy::discard_delay`]. It starts over with each leader epoch.
const DISCARD_DELAY: Duration = Duration::from_secs(24 * 3600);

/// The maximum number of concurrent imports.
const IMPORTS_MAX: u32 = 16;

/// The maximum number of concurrent [copy checks](CopyCheck).
const COPY_CHECKS_MAX: u32 = 64;

pub(crate) enum Message {
    JobEnded { partition: PartitionId, kind: JobKind, outcome: Outcome },
    Stop,
}

/// A local replica that is tiered or has remote segments, or a deleted topic's partition.
struct Tracked {
    name: TopicIdPartition,
    /// `None` for a deleted topic.
    replica: Option<Arc<Partition>>,
    is_attached: bool,
    /// Whether the partition was found at the last tick. If not, it is kept only until its jobs have ended.
    is_found: bool,
    planner: Planner,
    plan: Plan,
    /// What the plan was made from: the replica's fingerprint, the catalog's version and the policy. `None` while the
    /// catalog or the replica is unavailable.
    inputs: Option<(u64, u64, Policy)>,
    replan_at: MonoTime,
    planning_time: Duration,
    leader_epoch: Option<LeaderEpoch>,
    is_disabled: bool,
    hold: Hold,
    scrub_at: MonoTime,
    copy: JobSlot,
    deletion: JobSlot,
    import: JobSlot,
    check: JobSlot,
    copy_check: CopyCheck,
    /// While this broker leads a read-only partition: its importer, and when that runs next.
    importer: Option<(Importer, MonoTime)>,
}

impl Tracked {
    fn new(name: TopicIdPartition) -> Self {
        Self {
            name,
            replica: None,
            is_attached: false,
            is_found: true,
            planner: Planner::default(),
            plan: Plan::default(),
            inputs: None,
            replan_at: MonoTime::ZERO,
            planning_time: Duration::ZERO,
            leader_epoch: None,
            is_disabled: false,
            hold: Hold::default(),
            scrub_at: MonoTime::ZERO,
            copy: JobSlot::default(),
            deletion: JobSlot::default(),
            import: JobSlot::default(),
            check: JobSlot::default(),
            copy_check: CopyCheck::default(),
            importer: None,
        }
    }

    fn cancel_jobs(&mut self) {
        self.copy.cancel();
        self.deletion.cancel();
        self.import.cancel();
    }

    /// Without a controller, only the jobs that free the local disk continue.
    fn may_run(&self, kind: JobKind, context: &Context) -> bool {
        let node = &context.node;
        if !self.is_found || node.phase() != Some(BrokerPhase::Running) {
            return false;
        }
        if !node.may_be_fenced() {
            return true;
        }

        match kind {
            // A new leader abandons this one's copies after the upload timeout, so its uploads must end before that.
            JobKind::Copy => {
                let uptime = node.clock.now().since(MonoTime::ZERO);
                let session_timeout = node.config.load().lifecycle.session_timeout;
                let since = MonoTime::ZERO.after(uptime.saturating_sub(session_timeout));

                self.replica.as_ref().and_then(|it| it.is_followed_since(since)) == Some(true)
            }
            JobKind::CopyCheck => true,
            JobKind::Deletion | JobKind::Import => false,
        }
    }

    fn is_hung(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| replica.is_hung())
    }

    fn has_running_job(&self) -> bool {
        self.copy.is_running()
            || self.deletion.is_running()
            || self.import.is_running()
            || self.check.is_running()
    }

    /// Cancels the jobs if the leader epoch has changed, or tiering was enabled or disabled.
    fn follow_role(&mut self, leader_epoch: Option<LeaderEpoch>, policy: &Policy) {
        let is_disabled = policy.mode == Mode::Disabled;
        if leader_epoch != self.leader_epoch || is_disabled != self.is_disabled {
            self.cancel_jobs();
        }
        self.leader_epoch = leader_epoch;
        self.is_disabled = is_disabled;

        if let Some(replica) = self.replica.clone()
            && leader_epoch.is_some()
            && policy.mode == Mode::ReadOnly
        {
            self.importer.get_or_insert_with(|| (Importer::new(replica), MonoTime::ZERO));
        } else {
            self.importer = None;
            self.import.cancel();
        }
    }

    /// Drops the plan. The replica then keeps all its local segments.
    fn suspend(&mut self) {
        self.plan = Plan::default();
        if let Some(replica) = self.replica.clone()
            && self.has_running_job()
        {
            self.follow_role(
                replica.tier_view().and_then(|view| view.leader_epoch()),
                &replica.tier_policy(),
            );
        }

        if let Some(replica) = &self.replica
            && self.inputs.take().is_some()
        {
            replica.apply_tier_plan(&self.plan);
        }
        self.inputs = None;
    }

    /// Makes a new plan if anything has changed, and returns whether the log start offset has advanced.
    fn replan(&mut self, context: &Context) -> bool {
        let id = self.name.id();
        let now = context.node.clock.mono_and_wall();
        let config = context.config();

        let fingerprint = match &self.replica {
            Some(replica) => replica.tier_fingerprint(),
            None => Some(0),
        };
        let fingerprint = match fingerprint {
            Some(fingerprint) if self.is_found && context.metadata.is_current(id) => fingerprint,
            _ => {
                self.suspend();
                return false;
            }
        };

        let mut policy =
            self.replica.as_ref().map(|replica| replica.tier_policy()).unwrap_or_default();
        if self.replica.is_none() {
            let factor = if context.metadata.is_owner_of(id) { 1 } else { FALLBACK_DELAY_FACTOR };
            let delay = context.node.config.load().topic_defaults.file_delete_delay;
            policy.delete_delay = delay.saturating_mul(factor);
        }
        policy.upload_timeout = config.upload_timeout;
        policy.discard_delay = DISCARD_DELAY;

        let segments = context.metadata.segments(id);
        if policy.mode == Mode::Disabled {
            self.copy_check = CopyCheck::default();
        }
        let is_low_on_space = self.replica.as_ref().is_some_and(|it| it.is_low_on_space());
        policy.copies_found_to = self.copy_check.found_to(is_low_on_space);
        self.hold.restrict(&mut policy, context, &self.name, &segments);

        let inputs = Some((fingerprint, segments.version(), policy));
        if inputs == self.inputs && now.mono < self.replan_at {
            return false;
        }

        self.plan = match self.replica.as_ref().map(|replica| replica.tier_view()) {
            None => self.planner.plan_for_deleted_topic(&segments, &policy, now.mono),
            Some(None) => Plan::default(),
            Some(Some(view)) => {
                self.follow_role(view.leader_epoch(), &policy);
                self.planner.plan(&view, &segments, &policy, now)
            }
        };
        if let Some(copied_to) = self.plan.copied_to {
            self.copy_check.truncate(copied_to);
        }

        self.planning_time = context.node.clock.now().since(now.mono);
        let interval_end = now.mono.after(config.task_interval);
        self.inputs = inputs;
        self.replan_at = self.plan.next_change.map_or(interval_end, |at| at.min(interval_end));

        let Some(replica) = &self.replica else { return false };
        // The partition logs a failure, and the next plan or append repeats the call.
        if self.leader_epoch.is_some() && replica.abort_ownerless_transactions(now.wall).is_err() {
            self.replan_at = now.mono;
        }
        replica.apply_tier_plan(&self.plan)
    }

    /// The job's place in its queue, if it is ready to start. The oldest records are copied first.
    fn priority(&self, kind: JobKind, now: MonoTime) -> Option<WallTime> {
        match kind {
            // Its copies would block, and leave no slot for the other disks.
            JobKind::Copy if self.is_hung() => None,
            JobKind::Copy => {
                let oldest = self.plan.copy.and(self.plan.stats.oldest_uncopied)?;
                self.copy.may_start(now).then_some(oldest)
            }
            JobKind::Deletion => (!self.plan.delete.is_empty() && self.deletion.may_start(now))
                .then(WallTime::default),
            JobKind::CopyCheck => {
                (self.plan.next_copy.is_some() && self.check.may_start(now)).then(WallTime::default)
            }
            JobKind::Import => {
                let (_, due) = self.importer.as_ref()?;
                if self.inputs.is_none() || !self.import.may_start(now) {
                    return None;
                }

                // The longest wait comes first, or the last partitions might never get a turn.
                (*due <= now).then(|| WallTime::default().plus(due.since(MonoTime::ZERO)))
            }
        }
    }

    fn report(&self, context: &Context) -> PartitionReport<'_> {
        let is_responsible = match self.replica {
            Some(_) => self.leader_epoch.is_some(),
            None => context.metadata.is_owner_of(self.name.id()),
        };
        PartitionReport {
            partition: &self.name.name,
            planning_time: self.planning_time,
            size_limits: self.replica.as_ref().map_or([None; 2], |it| it.tier_size_limits()),
            stats: (is_responsible && self.inputs.is_some()).then_some(&self.plan.stats),
            is_copy_due: self.plan.copy.is_some(),
            is_stale: self.is_found && self.inputs.is_none(),
        }
    }
}

/// The jobs of one kind.
#[derive(Default)]
struct JobQueue {
    /// Ordered by the last failure of the topic and of the partition, so that failing copies starve no others.
    ready: std::collections::BTreeSet<([Option<MonoTime>; 2], WallTime, PartitionId)>,
    running: u32,
}

pub(crate) struct Driver {
    context: Arc<Context>,
    replicas: Arc<ReplicaManager>,
    runner: JobRunner,
    reads: Arc<RemoteReads>,
    tracked: BTreeMap<PartitionId, Tracked>,
    queues: BTreeMap<JobKind, JobQueue>,
    outage: Outage,
    /// The running copies from hung disks at the last tick. They cannot be cancelled, and must leave their slots to others.
    blocked_copies: u32,
    gauges: Gauges,
}

impl Driver {
    pub(crate) fn new(
        context: Arc<Context>,
        replicas: Arc<ReplicaManager>,
        sender: Sender<Message>,
    ) -> Self {
        Self {
            runner: JobRunner { context: context.clone(), driver: sender },
            reads: Arc::new(RemoteReads::new(context.clone())),
            tracked: BTreeMap::new(),
            queues: JobKind::ALL.map(|kind| (kind, JobQueue::default())).into(),
            outage: Outage::default(),
            blocked_copies: 0,
            gauges: Gauges::register(&context),
            context,
            replicas,
        }
    }

    pub(crate) fn run(mut self, messages: &Receiver<Message>) {
        let clock = self.context.node.clock;
        let mut next_tick = MonoTime::ZERO;
        loop {
            if next_tick <= clock.now() {
                self.tick();
                next_tick = clock.now().after(TICK);
            }
            JobKind::ALL.into_iter().for_each(|kind| self.start_jobs(kind));
            match messages.recv_timeout(clock.time_until(next_tick)) {
                Ok(Message::JobEnded { partition, kind, outcome }) => {
                    self.on_job_ended(partition, kind, outcome)
                }
                Err(RecvTimeoutError::Timeout) => {}
                Ok(Message::Stop) | Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        *self.context.is_stopped.write() = true;
    }

    fn tick(&mut self) {
        self.context.reload_config();
        self.context.reader.expire(self.context.node.clock.now());
        self.find_partitions();
        self.context.rollback_check.retain(|id| self.tracked.contains_key(id));
        self.outage.retain_topics(|id| self.context.node.image.load().topic_by_id(id).is_some());

        let blocked = self.tracked.values().filter(|it| it.copy.is_running() && it.is_hung());
        self.blocked_copies = blocked.count().try_into().unwrap_or(u32::MAX);

        self.queues.values_mut().for_each(|queue| queue.ready.clear());
        let ids: Vec<_> = self.tracked.keys().copied().collect();
        ids.into_iter().for_each(|id| self.replan(id));
        self.gauges.update(&self.context, self.tracked.values().map(|it| it.report(&self.context)));
    }

    fn find_partitions(&mut self) {
        self.tracked.values_mut().for_each(|tracked| tracked.is_found = false);

        let has_work = |replica: &Arc<Partition>| {
            replica.tier_policy().mode != Mode::Disabled
                || !self.context.metadata.segments(replica.id()).is_empty()
        };
        let local = self.replicas.partitions.all().into_iter().filter(has_work);
        let local = local.map(|replica| {
            let name = TopicIdPartition::new(replica.topic_id(), replica.topic_partition().clone());
            (name, Some(replica))
        });
        let deleted = find_deleted_partitions(&self.context).into_iter().map(|name| (name, None));

        for (name, replica) in local.chain(deleted) {
            let tracked = self.tracked.entry(name.id()).or_insert_with(|| Tracked::new(name));
            if tracked.replica.as_ref().map(Arc::as_ptr) != replica.as_ref().map(Arc::as_ptr) {
                tracked.cancel_jobs();
                tracked.replica = replica;
                tracked.is_attached = false;
                tracked.inputs = None;
                tracked.planner = Planner::default();
                tracked.importer = None;
            }
            if let Some(replica) = &tracked.replica
                && !tracked.is_attached
            {
                tracked.is_attached = replica.attach_remote_storage(self.reads.clone());
            }
            tracked.is_found = true;
        }

        for tracked in self.tracked.values_mut() {
            if !tracked.may_run(JobKind::Copy, &self.context) {
                tracked.copy.cancel();
            }
            if !tracked.may_run(JobKind::Deletion, &self.context) {
                tracked.deletion.cancel();
                tracked.import.cancel();
            }
        }
        self.tracked.retain(|_, it| it.is_found || it.has_running_job());
    }

    fn replan(&mut self, id: PartitionId) {
        let Some(tracked) = self.tracked.get_mut(&id) else { return };
        if tracked.replan(&self.context) {
            self.replicas.directories.write_checkpoints_soon();
        }
        let now = self.context.node.clock.now();
        for (kind, queue) in &mut self.queues {
            let failures = match kind {
                JobKind::Copy => [self.outage.failed_at(id.0), tracked.copy.retry_time()],
                JobKind::Deletion => [None, tracked.deletion.retry_time()],
                JobKind::Import => [None, tracked.import.retry_time()],
                JobKind::CopyCheck => [None, tracked.check.retry_time()],
            };
            queue.ready.extend(tracked.priority(*kind, now).map(|it| (failures, it, id)));
        }
    }

    fn on_job_ended(&mut self, id: PartitionId, kind: JobKind, outcome: Outcome) {
        let tracked = self.tracked.get_mut(&id).expect("a partition is tracked while it has a job");
        let slot = match kind {
            JobKind::Copy => &mut tracked.copy,
            JobKind::Deletion => &mut tracked.deletion,
            JobKind::Import => &mut tracked.import,
            JobKind::CopyCheck => {
                tracked.copy_check.record(outcome);
                &mut tracked.check
            }
        };
        slot.finish(outcome == Outcome::Succeeded, &self.context);
        self.queues.entry(kind).or_default().running -= 1;

        let now = self.context.node.clock.now();
        if let (JobKind::Import, Outcome::Succeeded, Some((_, due))) =
            (kind, outcome, &mut tracked.importer)
        {
            *due = now.after(self.context.config().task_interval);
            self.replicas.directories.write_checkpoints_soon();
        }
        if kind == JobKind::Copy {
            self.outage.record(id.0, outcome, now, self.context.config().retry_backoff.1);
        }

        // No later segment is copied until the scrubber has repaired this one.
        if let Some(replica) = tracked.replica.clone()
            && outcome == Outcome::Unreadable
            && tracked.scrub_at <= now
            && self.replicas.scrub.start_partition(replica)
        {
            tracked.scrub_at = now.after(SCRUB_INTERVAL);
        }

        self.replan(id);
    }

    fn start_jobs(&mut self, kind: JobKind) {
        let config = self.context.config();
        let now = self.context.node.clock.now();
        let limit = match kind {
            JobKind::Copy => config.copies_max,
            JobKind::Deletion => config.deletions_max,
            JobKind::Import => IMPORTS_MAX,
            JobKind::CopyCheck => COPY_CHECKS_MAX,
        };
        let blocked = if kind == JobKind::Copy { self.blocked_copies } else { 0 };

        let queue = self.queues.entry(kind).or_default();
        while let active = queue.running.saturating_sub(blocked)
            && active < limit
            && let Some((.., id)) = queue.ready.pop_first()
        {
            // The next tick queues it again.
            if kind == JobKind::Copy && self.outage.copies_max(id.0, limit, now) <= active {
                continue;
            }

            let Some(tracked) = self.tracked.get_mut(&id) else { continue };
            // The plan may be a tick old, and tiered storage may have been enabled again since.
            if tracked.replan(&self.context) {
                self.replicas.directories.write_checkpoints_soon();
            }
            if tracked.priority(kind, now).is_some() && tracked.may_run(kind, &self.context) {
                queue.running += u32::from(start_job(&self.runner, tracked, kind));
            }
        }
    }
}

/// Returns whether a job was started.
fn start_job(runner: &JobRunner, tracked: &mut Tracked, kind: JobKind) -> bool {
    let name = tracked.name.clone();
    if let (JobKind::Import, Some((importer, _))) = (kind, &tracked.importer) {
        runner.start_import(&mut tracked.import, name, importer.clone());
        return true;
    }
    if let (JobKind::CopyCheck, Some(copy)) = (kind, &tracked.plan.next_copy) {
        tracked.copy_check.start(copy.offsets.end);
        runner.start_copy_check(&mut tracked.check, name, copy.clone());
        return true;
    }

    if kind == JobKind::Deletion {
        runner.start_deletion(
            &mut tracked.deletion,
            name,
            tracked.plan.delete.clone(),
            tracked.replica.is_none(),
        );
        return true;
    }

    let Some(replica) = tracked.replica.clone() else { return false };
    runner.start_copy(&mut tracked.copy, name, replica, tracked.plan.clone());
    true
}
