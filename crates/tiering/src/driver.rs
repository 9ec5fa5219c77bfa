//! The thread that plans for every partition with remote segments, and starts its jobs. The rules are in
//! [`ottla_tier::scheduler`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use ottla_partitions::{Partition, ReplicaManager};
use ottla_tier::scheduler::{FollowUp, JobKind, JobQueues, Outcome};
use ottla_tier::{Mode, PartitionId, TopicIdPartition};
use ottla_types::MonoTime;

use crate::context::Context;
use crate::deleted_topics::find_deleted_partitions;
use crate::gauges::Gauges;
use crate::jobs::JobRunner;
use crate::reads::RemoteReads;
use crate::tracked::{Source, TrackedPartition};

/// How often all partitions are checked for changes. This bounds the delay until a copy starts.
const TICK: Duration = Duration::from_millis(500);

pub(crate) enum Message {
    JobEnded { partition: PartitionId, kind: JobKind, outcome: Outcome },
    Stop,
}

pub(crate) struct Driver {
    context: Arc<Context>,
    replicas: Arc<ReplicaManager>,
    runner: JobRunner,
    reads: Arc<RemoteReads>,
    tracked: BTreeMap<PartitionId, TrackedPartition>,
    queues: JobQueues,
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
            queues: JobQueues::default(),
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
            for &kind in JobKind::ALL {
                self.start_jobs(kind);
            }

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
        for tracked in self.tracked.values_mut() {
            tracked.fence(&self.context.node);
        }

        self.tracked.retain(|_, it| it.state.is_found() || it.state.has_running_job());
        self.context.rollback_check.retain(|id| self.tracked.contains_key(id));
        self.queues.retain_topics(|id| self.context.node.image.load().topic_by_id(id).is_some());

        let copying = self.tracked.values().filter(|it| it.state.is_running(JobKind::Copy));
        self.queues.set_blocked_copies(copying.filter(|it| it.source.is_disk_hung()).count());

        self.queues.clear();
        let ids: Vec<_> = self.tracked.keys().copied().collect();
        for id in ids {
            self.replan_and_enqueue(id);
        }

        self.gauges.update(&self.context, self.tracked.values().map(|it| it.report(&self.context)));
    }

    fn find_partitions(&mut self) {
        for tracked in self.tracked.values_mut() {
            tracked.state.set_found(false);
        }

        let has_work = |replica: &Arc<Partition>| {
            replica.tier_policy().mode != Mode::Disabled
                || !self.context.metadata.segments(replica.id()).is_empty()
        };
        let local = self.replicas.partitions.all().into_iter().filter(has_work);
        let local = local.map(|replica| {
            let name = TopicIdPartition::new(replica.topic_id(), replica.topic_partition().clone());
            (name, Source::Replica(replica))
        });
        let deleted = find_deleted_partitions(&self.context);
        let deleted = deleted.into_iter().map(|name| (name, Source::DeletedTopic));

        for (name, source) in local.chain(deleted) {
            let tracked =
                self.tracked.entry(name.id()).or_insert_with(|| TrackedPartition::new(name));
            tracked.on_found(source, &self.reads);
        }
    }

    fn replan_and_enqueue(&mut self, id: PartitionId) {
        let Some(tracked) = self.tracked.get_mut(&id) else { return };
        if tracked.replan(&self.context) {
            self.replicas.directories.write_checkpoints_soon();
        }

        let now = self.context.node.clock.now();
        self.queues.enqueue(id, &tracked.state, tracked.source.is_disk_hung(), now);
    }

    fn start_jobs(&mut self, kind: JobKind) {
        let config = self.context.scheduler_config();
        let now = self.context.node.clock.now();

        while let Some(id) = self.queues.pop(kind, &config, now) {
            let Some(tracked) = self.tracked.get_mut(&id) else { continue };

            // The plan may be a tick old, and tiered storage may have been enabled again since.
            if tracked.replan(&self.context) {
                self.replicas.directories.write_checkpoints_soon();
            }
            if tracked.try_start(kind, &self.runner, now) {
                self.queues.on_job_started(kind);
            }
        }
    }

    fn on_job_ended(&mut self, id: PartitionId, kind: JobKind, outcome: Outcome) {
        let config = self.context.scheduler_config();
        let now = self.context.node.clock.now();
        let (topic, _) = id;

        let tracked = self.tracked.get_mut(&id).expect("a partition is tracked while it has a job");
        let follow_up = tracked.on_job_ended(kind, outcome, &config, now);
        self.queues.on_job_ended(topic, kind, outcome, &config, now);

        if follow_up == Some(FollowUp::WriteCheckpoints) {
            self.replicas.directories.write_checkpoints_soon();
        }
        if follow_up == Some(FollowUp::Scrub)
            && let Source::Replica(replica) = &tracked.source
            && self.replicas.scrub.start_partition(replica.clone())
        {
            tracked.state.on_scrub_started(now);
        }

        self.replan_and_enqueue(id);
    }
}
