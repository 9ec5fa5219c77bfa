//! A partition hosted on this broker: its replica and the requests waiting on it.
//!
//! The `replica` crate holds the logic for the log, role and high watermark. This module owns the lock, wakes waiting
//! requests, tracks open files and disk state, and maps errors to Kafka's error codes. A single lock guards everything;
//! it is held briefly, never across a sync or an await. The high watermark is the offset up to which records are
//! durable on every in-sync replica: synced with `ottla.durability=fsync`, written with `os`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_config::ThrottledReplicas;
use ottla_log::{FsStorage, LogConfig, PartitionLog, Storage};
use ottla_metadata::mirror::MirrorTopic;
use ottla_replica::{Changes, IsrRules, Replica, Replication, Role, Settings};
use ottla_sys::threads::{Mutex, MutexGuard};
use ottla_types::{
    ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset, TopicId, TopicName, TopicPartition,
};

use crate::changed_partitions::{ChangedPartitions, PartitionKey};
use crate::directory::DirectoryHandle;
use crate::partitions::PartitionId;
use crate::purgatory::{Purgatory, RequestWaiter, Wakeups};

mod append;
mod checkpoints;
mod compaction;
mod conditional_append;
mod corruption;
mod failures;
mod housekeeping;
mod import;
mod mirror;
mod moves;
mod offsets;
mod range_read;
mod read;
mod replication;
mod state_lock;
mod sync;
mod tiering;
mod tombstones;

pub use append::{Acks, AppendResult, ClientBatch, CoordinatorBatch, SyncStart};
pub(crate) use checkpoints::{CheckpointLimits, fill_end_offsets};
pub(crate) use compaction::CompactionClaim;
pub use conditional_append::expected_end_offset;
pub use housekeeping::PartitionStats;
pub use mirror::{MirrorLogState, Promotion};
pub use offsets::{OffsetSpec, TimestampAndOffset};
pub(crate) use ottla_replica::{Durability, FollowError, LeaderFetchResponse};
pub use range_read::RangeRead;
pub use read::{FetchIsolation, ReadOutcome, ReadSpec, ReaderKind};
use state_lock::StateLock;
pub(crate) use tiering::TieringSettings;
pub use tiering::{REMOTE_NOT_READY, RemoteStorage};
pub use tombstones::{TOMBSTONES_COMPLETE_FROM, TOMBSTONES_KEPT_FROM};

/// The configs that apply to a partition.
#[derive(Clone, Debug)]
pub struct PartitionConfig {
    pub(crate) log: Arc<LogConfig>,
    /// When records are considered durable.
    pub(crate) durability: Durability,
    /// `min.insync.replicas`.
    pub(crate) min_insync_replicas: usize,
    /// `file.delete.delay.ms`.
    pub(crate) file_delete_delay: Duration,
    /// `flush.messages`: the number of unsynced records that triggers a sync; `None` means no limit.
    pub(crate) flush_messages: Option<u64>,
    /// `flush.ms`: the age of unsynced records that triggers a sync; `None` means no limit.
    pub(crate) flush_age: Option<Duration>,
    /// The broker's `replica.lag.time.max.ms`.
    pub(crate) lag_max: Duration,
    /// Replicas subject to the leader replication quota.
    pub(crate) leader_throttled: ThrottledReplicas,
    /// Replicas subject to the follower replication quota.
    pub(crate) follower_throttled: ThrottledReplicas,
    /// Set if both the topic and this broker have tiered storage enabled.
    pub(crate) tiering: Option<TieringSettings>,
    /// Whether this is `_schemas`, and takes only conditional appends.
    pub(crate) is_managed_by_registry: bool,
    /// Set if the topic is or was a mirror.
    pub(crate) mirror: Option<Arc<MirrorTopic>>,
}

impl PartitionConfig {
    /// The settings that determine when records are committed.
    fn commit_settings(&self) -> Settings {
        Settings {
            rules: IsrRules { min_isr: self.min_insync_replicas, lag_max: self.lag_max },
            durability: self.durability,
            flush_messages: self.flush_messages,
        }
    }
}

/// A log on the real file system.
pub type FsLog = PartitionLog<FsStorage>;

/// A partition with a replica on this broker.
#[derive(Debug)]
pub struct Partition<S: Storage = FsStorage> {
    topic_partition: TopicPartition,
    topic_id: TopicId,
    /// The log directory; it changes when the replica is moved.
    directory: ArcSwap<DirectoryHandle<S>>,
    flush_queued: AtomicBool,
    /// Whether the next sync must sync the log's own files, even if the journal holds the records.
    must_sync_files: AtomicBool,
    /// Held while syncing the log's files, so that only one sync runs at a time.
    sync_lock: Mutex<()>,
    /// Held while a move between log directories is started, resumed or cancelled, so that there is at most one.
    pub(crate) move_lock: Mutex<()>,
    config: ArcSwap<PartitionConfig>,
    compaction: compaction::CompactionState,
    tombstones: tombstones::TombstoneState,
    /// Copy of the replica's high watermark, for lock-free reads.
    high_watermark: AtomicU64,
    /// See [`Partition::resigned_epoch`]; -1 for none.
    resigned_epoch: AtomicI32,
    state: StateLock<PartitionInner<S>>,
}

#[derive(Debug)]
struct PartitionInner<S: Storage> {
    /// `None` once the partition is deleted.
    replica: Option<Replica<S>>,
    waiting: Purgatory,
    /// Upper bounds for the checkpoint entries, set while the log is about to be truncated.
    truncating_to: Option<Box<CheckpointLimits>>,
    /// Followers that are lost or cannot write, and so must not join the ISR even if they have all records.
    ineligible_followers: Box<[NodeId]>,
    /// Incremented whenever the log may have been truncated, so that a waiting append can detect it.
    truncations: u64,
    /// See [`Partition::rollbacks`].
    rollbacks: Option<Box<replication::Rollbacks>>,
    /// End offset of the last append that was acknowledged without waiting for the high watermark.
    early_ack_end: Offset,
    /// For this many more reads by followers, incremental fetches do not skip the partition although it is idle.
    forced_follower_reads: u8,
    /// Whether the log failed because of a resource shortage, in which case it can be recovered safely without a
    /// restart.
    needs_recovery: bool,
    /// Whether the log failed because its last batch does not match the end offset recorded at the clean shutdown.
    has_wrong_end: bool,
    /// Start of the current `flush.ms` interval. Reset when the log is found fully synced, and when the interval
    /// expires.
    flush_age_start: MonoTime,
    files: FileState,
    remote_storage: Option<Box<tiering::AttachedStorage>>,
}

impl<S: Storage> PartitionInner<S> {
    fn log(&self) -> Option<&PartitionLog<S>> {
        self.replica.as_ref().map(Replica::log)
    }

    fn log_mut(&mut self) -> Option<&mut PartitionLog<S>> {
        self.replica.as_mut().map(Replica::log_mut)
    }

    /// Returns `None` if the log has failed or the partition is deleted.
    fn healthy_log(&mut self) -> Option<&mut PartitionLog<S>> {
        self.log_mut().filter(|log| !log.is_failed())
    }
}

/// Whether the log has a file open. The log directory limits how many logs may have one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FileState {
    Closed,
    /// Open, but with no append since the last check for idle files.
    Idle,
    Used,
}

impl<S: Storage> Partition<S> {
    /// Takes ownership of a recovered log. `checkpoint` is the high watermark checkpointed by an earlier run. If this
    /// is the only replica, everything on disk is committed.
    pub(crate) fn new(
        mut log: PartitionLog<S>,
        dir_handle: Arc<DirectoryHandle<S>>,
        config: Arc<PartitionConfig>,
        replication: &Replication,
        checkpoint: Option<Offset>,
        now: MonoTime,
    ) -> Self {
        log.set_tiering(config.tiering.map(|it| it.local));
        log.set_first_own_epoch(config.first_own_epoch());

        let topic_partition = log.topic_partition().clone();
        let topic_id = log.topic_id().unwrap_or_default();
        let mut rollbacks = None;
        replication::record_rollback(&mut rollbacks, replication, log.end_offset());
        let replica = Replica::new(log, replication, config.commit_settings(), checkpoint, now);
        dir_handle.partition_count.fetch_add(1, Ordering::Relaxed);

        Self {
            topic_partition,
            topic_id,
            directory: ArcSwap::new(dir_handle),
            flush_queued: AtomicBool::new(false),
            must_sync_files: AtomicBool::new(false),
            sync_lock: Mutex::new(()),
            move_lock: Mutex::new(()),
            config: ArcSwap::new(config),
            compaction: compaction::CompactionState::default(),
            tombstones: tombstones::TombstoneState::new(replica.log().end_offset()),
            high_watermark: AtomicU64::new(replica.high_watermark().0),
            resigned_epoch: AtomicI32::new(-1),
            state: StateLock::new(PartitionInner {
                replica: Some(replica),
                waiting: Purgatory::default(),
                truncating_to: None,
                ineligible_followers: Box::default(),
                truncations: 0,
                rollbacks,
                early_ack_end: Offset::ZERO,
                forced_follower_reads: 0,
                needs_recovery: false,
                has_wrong_end: false,
                flush_age_start: MonoTime::ZERO,
                files: FileState::Closed,
                remote_storage: None,
            }),
        }
    }

    /// The topic name and partition index.
    pub fn topic_partition(&self) -> &TopicPartition {
        &self.topic_partition
    }

    /// The topic.
    pub fn topic(&self) -> &TopicName {
        &self.topic_partition.topic
    }

    /// The topic's id.
    pub fn topic_id(&self) -> TopicId {
        self.topic_id
    }

    /// The topic id and partition index.
    pub fn id(&self) -> PartitionId {
        (self.topic_id, self.topic_partition.partition)
    }

    /// Index of the partition's log directory in the broker's list.
    pub fn dir_index(&self) -> usize {
        self.directory.load().index()
    }

    /// First offset that is not committed.
    pub fn high_watermark(&self) -> Offset {
        Offset(self.high_watermark.load(Ordering::Acquire))
    }

    /// Calls the closure with the replica. Returns `None` once the partition is deleted.
    fn with_replica<T>(&self, with_replica: impl FnOnce(&Replica<S>) -> T) -> Option<T> {
        self.state.lock().replica.as_ref().map(with_replica)
    }

    /// Like [`Self::with_replica`], but also returns `None` if the lock is stuck.
    fn with_replica_unless_stuck<T>(&self, read: impl FnOnce(&Replica<S>) -> T) -> Option<T> {
        self.state.lock_unless_stuck()?.replica.as_ref().map(read)
    }

    /// Locks the partition for a read. Fails soon if the lock is stuck, because one fetch covers many partitions and
    /// is cheap to retry.
    fn lock_for_read(&self) -> Result<MutexGuard<'_, PartitionInner<S>>, ErrorCode> {
        self.state.lock_unless_stuck().ok_or(ErrorCode::KafkaStorageError)
    }

    /// Locks the partition. Outlasts a slow write, and fails only once the directory counts as hung.
    fn lock_unless_hung(&self) -> Result<MutexGuard<'_, PartitionInner<S>>, ErrorCode> {
        self.state.lock_unless(|| self.is_hung()).ok_or(ErrorCode::KafkaStorageError)
    }

    /// Whether the partition's log directory is hung.
    pub fn is_hung(&self) -> bool {
        self.directory.load().is_hung()
    }

    /// The last leader epoch in which this replica has asked to lose its leadership because its directory was hung.
    pub fn resigned_epoch(&self) -> Option<LeaderEpoch> {
        LeaderEpoch::from_wire(self.resigned_epoch.load(Ordering::Acquire))
    }

    pub(crate) fn set_resigned_epoch(&self, epoch: Option<LeaderEpoch>) {
        self.resigned_epoch.store(LeaderEpoch::option_to_wire(epoch), Ordering::Release);
    }

    /// Whether a thread has held the lock for too long. Waits for up to a second to find out.
    pub fn is_stuck(&self) -> bool {
        self.lock_holder().is_some() && self.state.lock_unless_stuck().is_none()
    }

    /// Identifies the current hold of the lock, if there is one.
    pub(crate) fn lock_holder(&self) -> Option<u32> {
        self.state.holder()
    }

    pub(crate) fn mark_stuck(&self, holder: u32) {
        self.state.mark_stuck(holder);
    }

    /// Updates the lock-free copy of the high watermark, and wakes the requests that are waiting for these changes once
    /// the result is dropped.
    fn notify_waiters(&self, waiting: &mut Purgatory, changes: &Changes) -> Wakeups {
        let mut wakeups = Wakeups::default();

        if let Some(to) = changes.committed {
            self.high_watermark.store(to.0, Ordering::Release);
            waiting.on_high_watermark(to, &mut wakeups);
        }
        if let Some(to) = changes.durable {
            waiting.on_durable(to, &mut wakeups);
        }
        if changes.followers_start {
            // DeleteRecords waits for the followers' log start offsets.
            waiting.wake_fetches();
        }
        wakeups
    }

    /// Releases the lock and, if records were appended, registers the log as having open files.
    fn unlock_and_track_files(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, PartitionInner<S>>,
        has_appended: bool,
    ) {
        let opened = has_appended
            && std::mem::replace(&mut state.files, FileState::Used) == FileState::Closed;
        drop(state);
        if opened {
            self.directory.load().open_files().add(self.clone());
        }
    }

    /// Queues the partition with its directory's flusher, unless it is already queued. `urgent` means that a request is
    /// waiting for the sync.
    fn request_flush(self: &Arc<Self>, urgent: bool) {
        if !self.flush_queued.swap(true, Ordering::AcqRel) {
            self.directory.load().request_flush(self.clone(), urgent);
        } else if urgent {
            self.directory.load().expedite_flush();
        }
    }

    /// Runs the [deferred](SyncStart::WhenAwaited) syncs of this partition and the others in its directory, and blocks while
    /// it does. It may also leave them to other threads, so the caller must still wait for the high watermark.
    pub fn sync_on_current_thread(&self) {
        if self.flush_queued.load(Ordering::Acquire) {
            self.directory.load_full().sync_on_current_thread();
        }
    }

    /// Whether one sync can cover both partitions.
    pub fn is_in_same_directory(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.directory.load(), &other.directory.load())
    }

    /// Wakes `wait` when the high watermark reaches `offset`, or can no longer reach it.
    pub fn wake_at_high_watermark(&self, offset: Offset, wait: &Arc<RequestWaiter>) {
        let Ok(mut state) = self.lock_unless_hung() else { return wait.count_down() };
        let is_pending =
            |replica: &Replica<S>| replica.high_watermark() < offset && replica.may_commit();
        if !state.replica.as_ref().is_some_and(is_pending) {
            wait.count_down();
        } else {
            state.waiting.wake_at_high_watermark(offset, wait);
            drop(state);
            if self.flush_queued.load(Ordering::Acquire) {
                self.directory.load().expedite_flush();
            }
        }
    }

    /// Subscribes a follower's fetch session to this partition's changes.
    pub fn subscribe(
        &self,
        changed: &Arc<ChangedPartitions>,
        key: &PartitionKey,
    ) -> Result<(), ErrorCode> {
        self.lock_for_read()?.waiting.replicas.add(changed, key);
        Ok(())
    }

    /// Wakes `wait` at the next change that is visible to readers.
    pub fn wake_on_next_change(&self, wait: &Arc<RequestWaiter>) {
        // If the lock is stuck, the request waits for its timeout, and its next read reports the error.
        let Ok(mut state) = self.lock_for_read() else { return };
        state.waiting.wake_on_change(wait);
        let has_uncommitted_records =
            state.replica.as_ref().is_some_and(has_records_above_high_watermark);
        drop(state);
        if has_uncommitted_records {
            self.directory.load().expedite_flush();
        }
    }

    /// The log end offset, if only a local sync is needed to commit all records. A request that reads the high
    /// watermark waits for that sync, so that it sees records acknowledged with `acks=1`, as in Kafka.
    pub fn end_awaiting_local_sync(&self) -> Option<Offset> {
        self.with_replica_unless_stuck(Replica::unsynced_end)?
    }

    /// Returns the log end offset if all in-sync followers have caught up, so that leadership can move without data
    /// loss. Also returns it for a failed log, which followers cannot fetch from.
    pub(crate) fn end_if_fully_replicated(&self) -> Option<Offset> {
        self.with_replica_unless_stuck(|replica| {
            let end = replica.log().end_offset();
            // Below min.insync.replicas the high watermark stalls, so check the followers' positions instead.
            let is_fetched = replica
                .leader()
                .is_some_and(|it| it.isr_size() <= 1 + it.readable_followers(end).count());
            (replica.log().is_failed() || replica.high_watermark() == end || is_fetched)
                .then_some(end)
        })?
    }

    /// Whether any records acknowledged with `acks=1` are not committed yet.
    pub fn has_uncommitted_acknowledgements(&self) -> bool {
        self.lock_for_read().is_ok_and(|state| self.high_watermark() < state.early_ack_end)
    }

    /// Checks whether an append is committed, without waiting. If not, returns the error for the producer.
    pub fn check_committed(&self, appended: &AppendResult) -> Result<(), ErrorCode> {
        self.check_offset_committed(appended.last_offset.next(), Some(appended.truncations))
    }

    /// Waits until an append is committed or can no longer be committed.
    pub async fn wait_until_committed(&self, appended: &AppendResult) -> Result<(), ErrorCode> {
        self.wait_for_high_watermark(appended.last_offset.next()).await;
        self.check_committed(appended)
    }

    fn check_offset_committed(
        &self,
        offset: Offset,
        truncations: Option<u64>,
    ) -> Result<(), ErrorCode> {
        let mut state = self.lock_unless_hung()?;
        let was_truncated = truncations.is_some_and(|recorded| recorded != state.truncations);
        let replica = usable_replica(&mut state.replica)?;
        match replica.role() {
            // Another broker has been leader in the meantime, so these offsets may hold different records.
            _ if was_truncated => Err(ErrorCode::NotLeaderOrFollower),
            // This broker is no longer the leader, and the new leader may have different records at these offsets.
            Role::Follower { alone: false, .. } => Err(ErrorCode::NotLeaderOrFollower),
            _ if replica.high_watermark() >= offset => Ok(()),
            Role::Follower { .. } => Err(ErrorCode::NotLeaderOrFollower),
            Role::Leader(_) if replica.check_min_isr().is_err() => {
                Err(ErrorCode::NotEnoughReplicasAfterAppend)
            }
            Role::Leader(_) => Err(ErrorCode::RequestTimedOut),
        }
    }

    /// Waits until the high watermark reaches `offset` or can no longer reach it. Only for callers that detect leader
    /// changes themselves; others must use [`Partition::wait_until_committed`].
    pub async fn wait_until_offset_committed(&self, offset: Offset) -> Result<(), ErrorCode> {
        self.wait_for_high_watermark(offset).await;
        self.check_offset_committed(offset, None)
    }

    async fn wait_for_high_watermark(&self, offset: Offset) {
        if self.high_watermark() < offset {
            let wait = RequestWaiter::new(1);
            self.wake_at_high_watermark(offset, &wait);
            wait.wait_until_done().await;
        }
    }
}

fn has_records_above_high_watermark<S: Storage>(replica: &Replica<S>) -> bool {
    replica.high_watermark() < replica.log().end_offset()
}

/// The replica, unless it is deleted or its log has failed.
fn usable_replica<S: Storage>(
    replica: &mut Option<Replica<S>>,
) -> Result<&mut Replica<S>, ErrorCode> {
    match replica {
        None => Err(ErrorCode::UnknownTopicOrPartition),
        Some(replica) if replica.log().is_failed() => Err(ErrorCode::KafkaStorageError),
        Some(replica) => Ok(replica),
    }
}

/// The leader epoch in a request whose sender does not know the epoch.
const ANY_EPOCH: i32 = -1;

/// The replica, if this broker is the leader and the request's leader epoch matches (KIP-320).
fn leader_replica<S: Storage>(
    replica: &mut Option<Replica<S>>,
    epoch: i32,
) -> Result<&mut Replica<S>, ErrorCode> {
    let replica = usable_replica(replica)?;
    let leader = replica.leader().ok_or(ErrorCode::NotLeaderOrFollower)?;
    check_epoch(leader.epoch(), epoch)?;
    Ok(replica)
}

/// Validates a request's leader epoch against the current one (KIP-320). [`ANY_EPOCH`] always passes.
fn check_epoch(current: LeaderEpoch, requested: i32) -> Result<(), ErrorCode> {
    ottla_replica::check_epoch(current, LeaderEpoch::from_wire(requested))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_stays_small() {
        // A broker holds up to 100,000 of them, with the log's own allocations on top.
        assert!(size_of::<Partition>() <= 920, "{} bytes", size_of::<Partition>());
    }
}
