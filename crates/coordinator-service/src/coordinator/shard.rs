//! A shard: the coordinator state machine of one partition, with its lock, log and timers.
//!
//! Every entry point takes the lock, passes an event to the driver and executes its outputs. Lock order: the shard's
//! lock is taken before the partition's, never the reverse.

use std::sync::Arc;
use std::time::Duration;

use ottla_coordinator::{Driver, Log, Output, Phase, Record, Writer, append_failure};
use ottla_log::{Admission, AppendOrigin};
use ottla_partitions::{CoordinatorBatch, Partition};
use ottla_sys::essential;
use ottla_sys::threads::Mutex;
use ottla_types::{
    AppendFailure, ErrorCode, LeaderEpoch, MonoTime, Now, Offset, PartitionIndex, TopicId,
};
use tokio::sync::oneshot;

use super::backlog::Backlog;
use super::kind::{CoordinatorKind, Request, Response};
use super::{CoordinatorResponse, LoadProblems, ShardEnv};

pub(crate) struct Shard<K: CoordinatorKind> {
    partition: Arc<Partition>,
    env: Arc<ShardEnv<K>>,
    /// The leader epoch in which the shard was created.
    pub(super) first_epoch: LeaderEpoch,
    state: Mutex<State<K>>,
    pub(super) load_problems: Mutex<LoadProblems>,
    pub(super) backlog: Backlog<K>,
}

/// How often a thread that waits for the shard's lock checks whether the disk is the cause.
const BLOCKED_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long that thread waits if the disk is known to be hung.
const HUNG_LOCK_WAIT: Duration = Duration::from_millis(1);

type ShardDriver<K> = Driver<<K as CoordinatorKind>::Machine, oneshot::Sender<Response<K>>>;

struct State<K: CoordinatorKind> {
    driver: ShardDriver<K>,
    /// Whether a task is waiting for the high watermark.
    has_watcher: bool,
    /// The deadline that is registered with the timers.
    deadline: Option<MonoTime>,
}

impl<K: CoordinatorKind> Shard<K> {
    /// Creates a shard that is not loaded yet.
    pub(super) fn new(
        partition: Arc<Partition>,
        epoch: LeaderEpoch,
        env: Arc<ShardEnv<K>>,
    ) -> Arc<Self> {
        let driver = Driver::new(env.context.new_machine(), epoch);
        let state = Mutex::new(State { driver, has_watcher: false, deadline: None });
        Arc::new(Self {
            partition,
            env,
            first_epoch: epoch,
            state,
            load_problems: Mutex::default(),
            backlog: Backlog::default(),
        })
    }

    pub(crate) fn index(&self) -> PartitionIndex {
        self.partition.topic_partition().partition
    }

    pub(super) fn topic_id(&self) -> TopicId {
        self.partition.topic_id()
    }

    pub(crate) fn partition(&self) -> &Arc<Partition> {
        &self.partition
    }

    pub(super) fn env(&self) -> &ShardEnv<K> {
        &self.env
    }

    pub(crate) fn context(&self) -> &K {
        &self.env.context
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.env.runtime.spawn(task);
    }

    pub(crate) fn read_machine<T>(&self, reader: impl FnOnce(&K::Machine) -> T) -> T {
        reader(self.state.lock().driver.machine())
    }

    /// Whether the shard's lock is held by a thread that waits for the disk. Otherwise waits until the lock is free.
    pub(crate) fn is_blocked(&self) -> bool {
        loop {
            let is_hung = self.partition.is_hung();
            let wait = if is_hung { HUNG_LOCK_WAIT } else { BLOCKED_CHECK_INTERVAL };
            if self.state.try_lock_for(wait).is_some() {
                return false;
            }
            if is_hung || self.partition.is_stuck() {
                return true;
            }
        }
    }

    /// Whether this broker has asked the controller to move the leadership because of a hung disk. That disk may also
    /// keep it from learning the outcome, so the shard's state may be stale.
    pub(super) fn has_resigned(&self) -> bool {
        self.partition.resigned_epoch().is_some_and(|epoch| self.first_epoch <= epoch)
    }

    /// The shard's leader epoch; `None` once it is closed.
    pub(crate) fn epoch(&self) -> Option<LeaderEpoch> {
        let driver = &self.state.lock().driver;
        (driver.phase() != Phase::Closed).then_some(driver.epoch())
    }

    /// Handles a request. `admission` is the transaction verification result, which the log requires if the request's
    /// append begins a transaction.
    pub(super) fn submit(
        self: &Arc<Self>,
        request: Request<K>,
        admission: Admission,
    ) -> CoordinatorResponse<Response<K>> {
        if self.partition.is_hung() && self.is_blocked() {
            return CoordinatorResponse::Ready(K::not_coordinator_response(request));
        }
        let (sender, mut receiver) = oneshot::channel();
        // Checked under the lock, for which the request may have waited during the whole hang.
        let has_appended =
            self.apply_event_and_poll(admission, |state, now| match self.has_resigned() {
                true => drop(sender.send(K::not_coordinator_response(request))),
                false => state.driver.handle(now, request, sender),
            });
        if has_appended {
            return CoordinatorResponse::Pending(receiver);
        }
        match receiver.try_recv() {
            Ok(response) => CoordinatorResponse::Ready(response),
            Err(_) => CoordinatorResponse::Pending(receiver),
        }
    }

    pub(super) fn handle_timeout(self: &Arc<Self>) {
        self.apply_event_and_poll(Admission::default(), |state, now| {
            state.deadline.take_if(|at| *at <= now.mono);
            state.driver.handle_timeout(now);
        });
    }

    /// Delivers a non-request event to the state machine, unless the shard is closed.
    pub(crate) fn deliver_event(self: &Arc<Self>, event: impl FnOnce(&mut K::Machine, Now)) {
        self.apply_event_and_poll(Admission::default(), |state, now| {
            state.driver.deliver_event(|machine| event(machine, now));
        });
    }

    /// Activates `machine`, which has replayed the partition up to `end`.
    pub(super) fn finish_loading(self: &Arc<Self>, machine: K::Machine, end: Offset) {
        self.apply_event_and_poll(Admission::default(), |state, _| {
            state.driver.on_replayed(machine, end)
        });
    }

    /// Permanently closes the shard; pending requests are rejected.
    pub(super) fn close(self: &Arc<Self>) {
        self.apply_event_and_poll(Admission::default(), |state, now| state.driver.close(now));
    }

    /// Advances to a later leader epoch of this broker. Returns false if another broker may have been the leader in
    /// between.
    pub(super) fn advance_epoch(&self, epoch: LeaderEpoch) -> bool {
        self.state.lock().driver.advance_leader_epoch(epoch)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.lock().driver.phase() == Phase::Closed
    }

    /// Returns whether records were appended.
    fn apply_event_and_poll(
        self: &Arc<Self>,
        admission: Admission,
        event: impl FnOnce(&mut State<K>, Now),
    ) -> bool {
        let mut state = self.state.lock();
        let now = self.env.now();
        event(&mut state, now);

        let mut log = ShardLog { shard: self, admission, has_appended: false };
        while let Some(output) = state.driver.poll(now, &mut log) {
            match output {
                Output::Reply { caller, response } => {
                    // The client may have disconnected and dropped the receiver.
                    let _ = caller.send(response);
                }
                Output::Effect(effect) => K::execute_effect(self, effect),
            }
        }

        self.ensure_high_watermark_watcher(&mut state);
        let next = state.driver.poll_timeout();
        if next != state.deadline {
            self.env.timers.rearm(self.index(), state.deadline, next);
            state.deadline = next;
        }

        log.has_appended
    }

    /// Keeps one task waiting for the high watermark while any append is uncommitted.
    fn ensure_high_watermark_watcher(self: &Arc<Self>, state: &mut State<K>) {
        if !state.has_watcher && state.driver.next_uncommitted().is_some() {
            state.has_watcher = true;
            self.env
                .runtime
                .spawn(essential::task("coordinator commits", watch_high_watermark(self.clone())));
        }
    }

    /// Returns the next offset that the high watermark must reach. On `None`, this clears `has_watcher`, so the calling
    /// watcher task must exit.
    fn next_uncommitted_or_stop_watching(&self) -> Option<Offset> {
        let mut state = self.state.lock();
        let next = state.driver.next_uncommitted();
        state.has_watcher = next.is_some();
        next
    }

    fn stop_watching(&self) {
        let mut state = self.state.lock();
        state.driver.give_up_commits();
        state.has_watcher = false;
    }
}

/// The partition's log, borrowed for one event.
struct ShardLog<'a, K: CoordinatorKind> {
    shard: &'a Shard<K>,
    /// The transaction verification result that is passed to the log with each append.
    admission: Admission,
    has_appended: bool,
}

impl<K: CoordinatorKind> Log for ShardLog<'_, K> {
    fn append(
        &mut self,
        now: Now,
        writer: Writer,
        records: &[Record],
    ) -> Result<Offset, AppendFailure> {
        let Shard { partition: log, env, .. } = self.shard;
        let partition = log.topic_partition();
        let subject = K::SUBJECT;

        let records = writer.batch(records, env.context.compression(), now.wall.timestamp());
        let records = records.map_err(|error| {
            tracing::error!(%partition, %error, "failed to build a batch of {subject}");
            AppendFailure::Other
        })?;

        let origin = match writer {
            Writer::Marker(end) => AppendOrigin::Marker { bumps_epochs: end.bumps_epochs },
            Writer::Coordinator | Writer::Transaction(_) => AppendOrigin::Coordinator,
        };
        let batch = CoordinatorBatch { records, origin, admission: self.admission };
        match log.append_from_coordinator(batch, now.wall) {
            Ok(appended) => {
                self.has_appended = true;
                Ok(appended.last_offset.next())
            }
            Err(rejection) => {
                let code = rejection.code;
                let text = rejection.message();
                // The log directory has already logged why it rejects appends, and clients retry.
                if code != ErrorCode::KafkaStorageError {
                    tracing::warn!(%partition, %code, text, "failed to append records for {subject}");
                }
                Err(append_failure(code))
            }
        }
    }

    fn high_watermark(&self) -> Offset {
        self.shard.partition.high_watermark()
    }
}

async fn watch_high_watermark<K: CoordinatorKind>(shard: Arc<Shard<K>>) {
    while let Some(end) = shard.next_uncommitted_or_stop_watching() {
        match shard.partition.wait_until_offset_committed(end).await {
            // `RequestTimedOut` only means that a change to the partition ended the wait early.
            Ok(()) | Err(ErrorCode::RequestTimedOut) => {
                shard.apply_event_and_poll(Admission::default(), |_, _| {});
            }
            Err(code) => {
                // Pending requests complete after the commit timeout, or when the metadata shows a new leader.
                tracing::warn!(partition = %shard.partition.topic_partition(), %code, "failed to commit coordinator records");
                shard.stop_watching();
                return;
            }
        }
    }
}
