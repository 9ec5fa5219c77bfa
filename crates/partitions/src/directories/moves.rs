//! Moves replicas between log directories (KIP-113, KIP-858).
//!
//! The sequence is Kafka's. The replica is copied to a future log while it keeps accepting writes. Once the future log
//! has caught up, the new directory is reported to the controller, and once the controller accepts it, the future log
//! replaces the current log. The mover thread calls [`LogDirectories::step_move`] for each bounded step.

mod cancel;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ottla_log::storage::if_exists;
use ottla_log::{
    Checkpoint, FsStorage, LogError, RelocateError, Relocation, Shortage, Storage, future_dir_name,
};
use ottla_sys::threads::{Mutex, MutexGuard};
use ottla_types::{DirectoryId, ErrorCode, Offset, TopicPartition, Uuid};

use super::data_dir::DataDir;
use super::mover_signal::MoverSignal;
use super::{Assignment, LogDirectories};
use crate::absolute_log_dir;
use crate::partition::{Partition, PartitionConfig};

/// Why a replica cannot be moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveError {
    /// The path is not one of this broker's directories.
    NoSuchDirectory,
    /// The directory is offline, hung or full, the replica's directory is hung, or another directory that may hold a future
    /// log of the replica is offline.
    Offline,
    /// The directory is cordoned.
    Cordoned,
    /// The name of the future log would be too long.
    NameTooLong,
}

impl MoveError {
    /// The error code for the client.
    pub fn code(self) -> ErrorCode {
        match self {
            Self::NoSuchDirectory => ErrorCode::LogDirNotFound,
            Self::Offline => ErrorCode::KafkaStorageError,
            Self::Cordoned => ErrorCode::InvalidReplicaAssignment,
            Self::NameTooLong => ErrorCode::InvalidTopicException,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MoveStage {
    /// Copying records.
    Copying,
    /// The future log has caught up, and the new directory has been reported to the controller.
    Announced,
    /// Like `Announced`, if the metadata version has no directory assignments for the controller to accept.
    Accepted,
}

/// A replica that is being moved.
pub(crate) struct Move<S: Storage> {
    partition: Arc<Partition<S>>,
    target: usize,
    state: Mutex<MoveState<S>>,
    /// The future log's end offset and size, copied here so that tools can read them without the lock.
    end: AtomicU64,
    bytes: AtomicU64,
    /// The future log's recovery point, for the checkpoint. It stays 0 until the log is closed, because the future log
    /// is truncated whenever the current log is.
    recovery_point: AtomicU64,
    /// Whether the new directory has been reported to the controller.
    announced: AtomicBool,
    /// Whether the controller has accepted it. Not under the lock, because the heartbeat task must not wait for a disk.
    accepted: AtomicBool,
}

struct MoveState<S: Storage> {
    /// `None` once the move has ended.
    relocation: Option<Relocation<S>>,
    stage: MoveStage,
    /// Whether the stall due to a resource shortage has been logged.
    stalled: bool,
    /// Whether the wait for a repair has been logged.
    awaits_repair: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MoveProgress {
    /// This many bytes were copied.
    Copied(usize),
    /// There is nothing to do now.
    Idle,
    /// The move has ended.
    Finished,
}

/// State of a move, for tools.
#[derive(Debug)]
pub struct MoveView<S: Storage = FsStorage> {
    /// The replica.
    pub partition: Arc<Partition<S>>,
    /// Index of the destination directory.
    pub target: usize,
    /// End offset of the future log.
    pub end: Offset,
    /// Size of the future log.
    pub bytes: u64,
}

/// All moves in progress.
pub(super) struct Moves<S: Storage> {
    active: Mutex<BTreeMap<TopicPartition, Arc<Move<S>>>>,
    /// Preferred directories for replicas that do not exist yet.
    preferred: Mutex<BTreeMap<TopicPartition, usize>>,
    signal: MoverSignal,
}

impl<S: Storage> Default for Moves<S> {
    fn default() -> Self {
        Self {
            active: Mutex::default(),
            preferred: Mutex::default(),
            signal: MoverSignal::default(),
        }
    }
}

/// Maximum number of preferred directories to remember.
const MAX_PREFERRED_DIRS: usize = 100_000;
/// Maximum length of a directory name on common file systems.
const NAME_MAX: usize = 255;

impl<S: Storage> LogDirectories<S> {
    /// The signal that the mover thread waits on.
    pub(crate) fn mover_signal(&self) -> &MoverSignal {
        &self.moves.signal
    }

    pub(crate) fn active_moves(&self) -> Vec<Arc<Move<S>>> {
        self.moves.active.lock().values().cloned().collect()
    }

    fn move_of(&self, partition: &Partition<S>) -> Option<Arc<Move<S>>> {
        let entry = self.moves.active.lock().get(partition.topic_partition()).cloned();
        entry.filter(|entry| entry.partition.id() == partition.id())
    }

    /// Unregisters a move, unless a later move has replaced it.
    fn unregister_move(&self, entry: &Arc<Move<S>>) {
        let mut active = self.moves.active.lock();
        let name = entry.partition.topic_partition();
        if active.get(name).is_some_and(|other| Arc::ptr_eq(other, entry)) {
            entry.partition.resume_compaction();
            active.remove(name);
        }
    }

    /// The destination directory of a replica's move, if it has been reported to the controller.
    pub(super) fn reported_move_target(&self, partition: &Partition<S>) -> Option<DirectoryId> {
        let entry =
            self.move_of(partition).filter(|entry| entry.announced.load(Ordering::Acquire))?;
        self.dirs.get(entry.target)?.id
    }

    /// The state of all moves, for tools.
    pub fn move_views(&self) -> Vec<MoveView<S>> {
        let view = |entry: Arc<Move<S>>| MoveView {
            partition: entry.partition.clone(),
            target: entry.target,
            end: Offset(entry.end.load(Ordering::Acquire)),
            bytes: entry.bytes.load(Ordering::Acquire),
        };
        self.active_moves().into_iter().map(view).collect()
    }

    /// Returns the index of a request's destination directory. The checks run in the same order as in Kafka.
    pub fn resolve_target_dir(
        &self,
        path: &str,
        partition: &TopicPartition,
    ) -> Result<usize, MoveError> {
        if future_dir_name(partition, Uuid::default()).len() > NAME_MAX {
            return Err(MoveError::NameTooLong);
        }

        let path = absolute_log_dir(path);
        let dir_index = self.dirs.iter().position(|dir| absolute_log_dir(&dir.path) == path);
        let dir_index = dir_index.ok_or(MoveError::NoSuchDirectory)?;
        match self.dirs.get(dir_index) {
            Some(dir) if dir.is_offline() || dir.handle.is_hung() => Err(MoveError::Offline),
            Some(dir) if dir.is_cordoned() => Err(MoveError::Cordoned),
            _ => Ok(dir_index),
        }
    }

    /// Sets the preferred directory for a replica that does not exist yet.
    pub fn set_preferred_dir(&self, partition: TopicPartition, dir_index: usize) {
        let mut preferred = self.moves.preferred.lock();
        if preferred.len() < MAX_PREFERRED_DIRS || preferred.contains_key(&partition) {
            preferred.insert(partition, dir_index);
        }
    }

    /// Removes a replica's preferred directory, and returns it if it is online.
    pub(super) fn take_preferred_dir(&self, partition: &TopicPartition) -> Option<usize> {
        let dir_index = self.moves.preferred.lock().remove(partition)?;
        self.dirs.get(dir_index).is_some_and(|dir| !dir.is_offline()).then_some(dir_index)
    }

    /// Starts moving a replica. Cancels any move in progress to a different directory, even if `target` is the
    /// replica's current directory.
    pub fn begin_move(
        &self,
        partition: &Arc<Partition<S>>,
        target: usize,
    ) -> Result<(), MoveError> {
        if partition.is_hung() {
            return Err(MoveError::Offline);
        }

        self.begin_move_locked(&partition.move_lock.lock(), partition, target)
    }

    fn begin_move_locked(
        &self,
        _move_lock: &MutexGuard<'_, ()>,
        partition: &Arc<Partition<S>>,
        target: usize,
    ) -> Result<(), MoveError> {
        // The partition may have been deleted, and its name may belong to another topic by now.
        if self.partitions.by_id(partition.id()).is_none() {
            return Ok(());
        }

        if let Some(earlier) = self.move_of(partition).filter(|earlier| earlier.target != target) {
            let mut state = earlier.state.lock();
            if !self.make_log_name_durable(partition) {
                return Err(MoveError::Offline);
            }
            self.cancel_move(&earlier, &mut state);
        }

        // Check for a move first, then the directory: a finishing move changes the directory before it is unregistered.
        if self.move_of(partition).is_some() || partition.dir_index() == target {
            return Ok(());
        }

        // An offline directory may hold another future log of the replica.
        if self.dirs.iter().any(DataDir::is_offline) {
            return Err(MoveError::Offline);
        }
        self.create_future_log(partition, target)
    }

    /// Creates an empty future log in the directory `target`, and registers the move. The caller holds the move lock.
    fn create_future_log(
        &self,
        partition: &Arc<Partition<S>>,
        target: usize,
    ) -> Result<(), MoveError> {
        let name = partition.topic_partition();
        let dir = self.dirs.get(target).ok_or(MoveError::NoSuchDirectory)?;
        let log = dir.if_online().ok_or(MoveError::Offline)?;
        let unique_id = Uuid(ottla_sys::random_bytes());
        let now = self.node.clock.wall();
        let storage = log.storage().clone();

        // Recovery must find at most one future log, and no checkpoint entry of an earlier log with this name.
        let vacated = self
            .finish_deletions_of(name)
            .and_then(|()| self.lower_checkpoints(target, name, |_| None));
        if vacated.is_err() || !dir.handle.admits_records() {
            return Err(MoveError::Offline);
        }

        let started = partition
            .with_log(|source| Relocation::begin(source, storage, log.path(), unique_id, now));
        match started {
            // The partition was deleted in the meantime.
            None => Ok(()),
            Some(Ok(relocation)) => {
                tracing::info!(partition = %name, from = self.path_of(partition.dir_index()),
                    to = dir.path, "started moving a replica to another log directory");
                partition.pause_compaction();
                self.register_move(partition, target, relocation);
                Ok(())
            }
            Some(Err(error)) => {
                self.report_move_error(partition, target, &error);
                let path = log.path().join(future_dir_name(name, unique_id));
                let may_be_left_behind = !matches!(if_exists(log.storage().list(&path)), Ok(None));
                if may_be_left_behind {
                    self.delete_log(target, name, path);
                }
                Err(MoveError::Offline)
            }
        }
    }

    fn register_move(
        &self,
        partition: &Arc<Partition<S>>,
        target: usize,
        relocation: Relocation<S>,
    ) {
        debug_assert!(self.move_of(partition).is_none(), "a replica has at most one move");
        let entry = Move {
            partition: partition.clone(),
            target,
            end: AtomicU64::new(relocation.future().end_offset().0),
            bytes: AtomicU64::new(relocation.future().size_bytes() as u64),
            recovery_point: AtomicU64::new(0),
            announced: AtomicBool::new(false),
            accepted: AtomicBool::new(false),
            state: Mutex::new(MoveState {
                relocation: Some(relocation),
                stage: MoveStage::Copying,
                stalled: false,
                awaits_repair: false,
            }),
        };
        self.moves.active.lock().insert(partition.topic_partition().clone(), Arc::new(entry));
        self.mover_signal().wake();
    }

    /// Takes the move lock if an earlier run left a future log. Call this before the partition becomes
    /// visible to requests, or a request could start a second move before the first is resumed.
    pub(super) fn lock_if_move_interrupted<'a>(
        &self,
        partition: &'a Partition<S>,
    ) -> Option<MutexGuard<'a, ()>> {
        let name = partition.topic_partition();
        let has_future = |dir: &DataDir<S>| dir.unclaimed.lock().futures.contains_key(name);
        self.dirs.iter().any(has_future).then(|| partition.move_lock.lock())
    }

    /// Resumes a move from an earlier run. If its future log is unusable, the copy starts over.
    pub(super) fn resume_move(
        &self,
        move_lock: &MutexGuard<'_, ()>,
        partition: &Arc<Partition<S>>,
        config: &PartitionConfig,
    ) {
        let name = partition.topic_partition();
        for (target, dir) in self.dirs.iter().enumerate() {
            let Some(path) = dir.unclaimed.lock().futures.remove(name) else { continue };
            if dir.is_offline() {
                continue;
            }
            if target == partition.dir_index() || self.move_of(partition).is_some() {
                self.delete_log(target, name, path);
                continue;
            }

            let resumed =
                self.recover_future_log(partition, config, target, &path).and_then(|future| {
                    let resumed = partition.with_log(|source| Relocation::resume(future, source));
                    resumed.transpose().map_err(|error| error.to_string())
                });
            match resumed {
                Ok(Some(relocation)) => {
                    tracing::info!(partition = %name, to = dir.path, "resumed moving a replica to another log directory");
                    partition.pause_compaction();
                    self.register_move(partition, target, relocation);
                }
                // The partition was deleted in the meantime.
                Ok(None) => self.delete_log(target, name, path),
                // The partition's current log is open, so deleting the future log loses nothing.
                Err(error) => {
                    tracing::warn!(partition = %name, %error, "the future log is unusable; restarting the copy");
                    self.delete_log(target, name, path);
                    if let Err(error) = self.begin_move_locked(move_lock, partition, target) {
                        tracing::error!(partition = %name, ?error, "failed to restart the replica move; abandoning it");
                    }
                }
            }
        }
    }

    /// Performs one step of a move, copying at most `max_bytes`.
    pub(crate) fn step_move(&self, entry: &Arc<Move<S>>, max_bytes: usize) -> MoveProgress {
        let mut state = entry.state.lock();
        let result = self.copy_step(entry, &mut state, max_bytes);
        if let Some(relocation) = &state.relocation {
            entry.end.store(relocation.future().end_offset().0, Ordering::Release);
            let bytes = relocation.future().size_bytes() as u64;
            entry.bytes.store(bytes, Ordering::Release);
        }
        match result {
            Ok(step) => step,
            Err(error) => self.handle_step_error(entry, &mut state, &error),
        }
    }

    fn copy_step(
        &self,
        entry: &Arc<Move<S>>,
        state: &mut MoveState<S>,
        max_bytes: usize,
    ) -> Result<MoveProgress, RelocateError> {
        let now = self.node.clock.wall();
        let Some(relocation) = &mut state.relocation else { return Ok(MoveProgress::Finished) };
        let job = entry.partition.with_log(|log| relocation.prepare_copy(log, max_bytes, now));
        // The partition has been deleted; the deletion also ends the move.
        let Some(job) = job else { return Ok(MoveProgress::Idle) };
        let job = job?;

        if !job.is_empty() {
            // Stop copying before using up the free space that producers need.
            if self.dirs.get(entry.target).is_some_and(|dir| dir.handle.is_low_on_space()) {
                return Ok(Self::stall_move(entry, state, Shortage::Space));
            }
            let failed = |error: ottla_log::ReadError| RelocateError::Source(error.into());
            let records = job.read().map_err(failed)?;
            relocation.append(&job, records, now)?;
            state.stalled = false;
        }

        let progress =
            if job.is_empty() { MoveProgress::Idle } else { MoveProgress::Copied(job.len()) };
        // Advance the stage only when a step reaches the log end, so that only the latest appends remain to be copied.
        if !job.reaches_end() {
            return Ok(progress);
        }
        if self.repair_blocks_move(&entry.partition) {
            if !state.awaits_repair {
                state.awaits_repair = true;
                let partition = entry.partition.topic_partition();
                tracing::warn!(%partition, "the replica move would delete .quarantine files, so it waits until the replica is repaired and in sync; if its disk is full, move those files elsewhere");
            }
            return Ok(progress);
        }

        match state.stage {
            MoveStage::Copying => {
                relocation.flush()?;
                state.stage = self.report_target_to_controller(entry);
            }
            MoveStage::Announced if !entry.accepted.load(Ordering::Acquire) => {}
            MoveStage::Announced | MoveStage::Accepted => {
                relocation.flush()?;
                if self.checkpoint_log_start(&entry.partition, entry.target) {
                    return self.swap_logs(entry, state);
                }
            }
        }
        Ok(progress)
    }

    /// Reports the new directory to the controller, even if the metadata already shows it: an older assignment may
    /// still be in flight.
    fn report_target_to_controller(&self, entry: &Move<S>) -> MoveStage {
        entry.announced.store(true, Ordering::Release);
        match self.dirs.get(entry.target).and_then(|dir| dir.id) {
            Some(id) if self.controller_accepts_assignments() => {
                self.queue_assignment(assignment(&entry.partition, id));
                MoveStage::Announced
            }
            _ => MoveStage::Accepted,
        }
    }

    fn swap_logs(
        &self,
        entry: &Arc<Move<S>>,
        state: &mut MoveState<S>,
    ) -> Result<MoveProgress, RelocateError> {
        let Some(relocation) = state.relocation.take() else { return Ok(MoveProgress::Finished) };
        let Some(dir) = self.dirs.get(entry.target) else { return Ok(MoveProgress::Finished) };

        let unique_id = Uuid(ottla_sys::random_bytes());
        let now = self.node.clock.wall();
        let source_index = entry.partition.dir_index();
        match entry.partition.relocate(relocation, &dir.handle, unique_id, now) {
            Ok(deleted) => {
                self.schedule_dir_removal(source_index, deleted);
                self.unregister_move(entry);

                // Checkpoint now, or power-loss recovery would truncate the log at a gap of more than 2^31 offsets.
                self.write_checkpoint(Checkpoint::RecoveryPoints, entry.target);
                self.write_checkpoint(Checkpoint::RecoveryPoints, source_index);
                self.write_checkpoints_soon();
                self.reconcile_directory(&entry.partition);

                // If the target directory has just failed, its failure handling may have missed this partition.
                if dir.is_offline() {
                    entry.partition.take_offline();
                }

                let partition = entry.partition.topic_partition();
                tracing::info!(%partition, to = dir.path, "replaced the current log with the future log; replica move complete");
                Ok(MoveProgress::Finished)
            }
            Err((relocation, error)) => {
                state.relocation = Some(relocation);
                error.map_or(Ok(MoveProgress::Idle), Err)
            }
        }
    }

    /// Handles a failed step. A resource shortage stalls the move; any other error cancels it.
    fn handle_step_error(
        &self,
        entry: &Arc<Move<S>>,
        state: &mut MoveState<S>,
        error: &RelocateError,
    ) -> MoveProgress {
        let future_failed = state.relocation.as_ref().is_some_and(|it| it.future().is_failed());
        let source_failed = entry.partition.is_failed();
        match error {
            RelocateError::Source(error) => entry.partition.report_failure(error),
            // The swap failed, and so did renaming the current log back to its original name.
            RelocateError::Target(error) if source_failed && Shortage::of(error).is_some() => {
                entry.partition.report_failure(error);
            }
            _ => {}
        }

        if matches!(error, RelocateError::Source(LogError::Failed))
            && entry.partition.needs_recovery()
        {
            return MoveProgress::Idle;
        }
        if let Some(shortage) = Shortage::of(error)
            && !future_failed
        {
            return Self::stall_move(entry, state, shortage);
        }

        self.report_move_error(&entry.partition, entry.target, error);
        if source_failed {
            // Keep the future log: if the swap failed halfway, it may be the only log. The next startup resolves this.
            self.abandon_move(entry, state);
        } else if self.make_log_name_durable(&entry.partition) {
            self.cancel_move(entry, state);
        } else {
            return MoveProgress::Idle;
        }
        MoveProgress::Finished
    }

    fn stall_move(entry: &Move<S>, state: &mut MoveState<S>, shortage: Shortage) -> MoveProgress {
        if !std::mem::replace(&mut state.stalled, true) {
            let partition = entry.partition.topic_partition();
            tracing::error!(%partition, "out of {shortage}: the replica move is stalled");
        }
        MoveProgress::Idle
    }

    fn report_move_error(&self, partition: &Partition<S>, target: usize, error: &RelocateError) {
        let source = std::error::Error::source(error).map(ToString::to_string);
        tracing::error!(partition = %partition.topic_partition(), %error, source, "replica move failed");
        let dir_index = match error {
            RelocateError::Source(_) => partition.dir_index(),
            _ => target,
        };
        if let (Some(error), Some(dir)) = (disk_error(error), self.dirs.get(dir_index)) {
            dir.handle.report_error(error);
        }
    }

    /// Records that the controller has accepted assignments.
    pub fn on_assignments_accepted(&self, accepted: &[Assignment]) {
        for Assignment { directory, topic, partition } in accepted.iter().copied() {
            if directory == DirectoryId::LOST {
                self.confirm_lost((topic, partition));
            }
            let entry = self.partitions.by_id((topic, partition)).and_then(|it| self.move_of(&it));
            let dir_index = self.dir_index_of_assignment(directory);
            if let Some(entry) = entry.filter(|entry| dir_index == Some(entry.target)) {
                // The response may be for an assignment that predates this move.
                entry.accepted.fetch_or(entry.announced.load(Ordering::Acquire), Ordering::AcqRel);
                self.mover_signal().wake();
            }
        }
    }

    /// The checkpoint entries for the future logs, with their directory indexes. Once a move is reported to the
    /// controller, its future log is checkpointed with the current log's start offset.
    pub(super) fn future_log_entries(
        &self,
        which: Checkpoint,
        dir_index: usize,
    ) -> Vec<(TopicPartition, Offset)> {
        let checkpoint_entry = |entry: Arc<Move<S>>| {
            let offset = match which {
                Checkpoint::RecoveryPoints => Offset(entry.recovery_point.load(Ordering::Acquire)),
                Checkpoint::LogStarts if entry.announced.load(Ordering::Acquire) => {
                    entry.partition.checkpoint_offset(which)?
                }
                _ => return None,
            };
            Some((entry.partition.topic_partition().clone(), offset))
        };
        let incoming = self.active_moves().into_iter().filter(|entry| entry.target == dir_index);
        incoming.filter_map(checkpoint_entry).collect()
    }

    /// Index of the directory that a replica is moving to.
    pub(super) fn move_target(&self, partition: &Partition<S>) -> Option<usize> {
        self.move_of(partition).map(|entry| entry.target)
    }

    fn path_of(&self, dir_index: usize) -> &str {
        self.dirs.get(dir_index).map_or("", |dir| dir.path.as_str())
    }
}

fn assignment<S: Storage>(partition: &Partition<S>, directory: DirectoryId) -> Assignment {
    let index = partition.topic_partition().partition;
    Assignment { directory, topic: partition.topic_id(), partition: index }
}

fn disk_error(error: &RelocateError) -> Option<&std::io::Error> {
    match error {
        RelocateError::Source(LogError::Disk(error))
        | RelocateError::Target(LogError::Disk(error)) => Some(error),
        _ => None,
    }
}
