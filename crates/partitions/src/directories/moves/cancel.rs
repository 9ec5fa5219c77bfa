//! Ends moves that cannot complete. The future log is either deleted or left for the next startup.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_log::{PartitionLog, Storage};

use super::{LogDirectories, Move, MoveState, assignment};
use crate::partition::Partition;

/// Much longer than a step of a move, unless its disk hangs.
const MOVE_LOCK_TIMEOUT: Duration = Duration::from_secs(1);

impl<S: Storage> LogDirectories<S> {
    /// Cancels the move of a deleted replica.
    pub(in crate::directories) fn cancel_move_of_deleted(&self, partition: &Partition<S>) {
        let _move_lock = partition.move_lock.lock();
        if let Some(entry) = self.move_of(partition) {
            self.cancel_move(&entry, &mut entry.state.lock());
        }
    }

    /// Cancels a move and deletes its future log. If the new directory was already reported to the controller, the old
    /// one is reported again.
    pub(super) fn cancel_move(&self, entry: &Arc<Move<S>>, state: &mut MoveState<S>) {
        // The move may have ended in the meantime.
        let Some(relocation) = state.relocation.take() else { return };
        let partition = entry.partition.topic_partition();
        tracing::info!(%partition, to = self.path_of(entry.target), "cancelled a replica move");
        let path = relocation.into_future().dir().to_owned();
        self.delete_log(entry.target, partition, path);
        self.unregister_move(entry);
        self.report_source_to_controller(entry);
    }

    /// Makes the current log's directory name durable. Returns false if that fails, because a power loss could then
    /// leave the future log as the only log.
    pub(super) fn make_log_name_durable(&self, partition: &Partition<S>) -> bool {
        let secured = partition.with_log(PartitionLog::restore_dir_name).unwrap_or(Ok(()));
        let dir = self.dirs.get(partition.dir_index());
        secured
            .inspect_err(|error| dir.iter().for_each(|dir| dir.handle.report_error(error)))
            .is_ok()
    }

    fn report_source_to_controller(&self, entry: &Move<S>) {
        let current_dir = self.dirs.get(entry.partition.dir_index()).and_then(|dir| dir.id);
        if let Some(id) = current_dir
            && entry.announced.load(Ordering::Acquire)
        {
            self.queue_assignment(assignment(&entry.partition, id));
        }
    }

    /// Abandons all moves from or to a failed directory. Returns false if one of them is blocked.
    pub(in crate::directories) fn abandon_moves(&self, dir_index: usize) -> bool {
        let mut is_finished = true;
        for entry in self.active_moves() {
            let is_affected =
                || entry.target == dir_index || entry.partition.dir_index() == dir_index;
            let Some(mut state) = entry.state.try_lock_for(MOVE_LOCK_TIMEOUT) else {
                is_finished &= !is_affected();
                continue;
            };

            if is_affected() && state.relocation.is_some() {
                self.abandon_move(&entry, &mut state);
                self.report_source_to_controller(&entry);
            }
        }

        is_finished
    }

    /// Ends a move and leaves its future log untouched for the next startup.
    pub(super) fn abandon_move(&self, entry: &Arc<Move<S>>, state: &mut MoveState<S>) {
        state.relocation = None;
        self.mark_unclosed_log(entry.target);
        self.unregister_move(entry);
    }

    fn mark_unclosed_log(&self, dir_index: usize) {
        self.dirs.get(dir_index).inspect(|dir| dir.has_unclosed_log.store(true, Ordering::Release));
    }

    /// Closes the future logs for a clean shutdown.
    pub(in crate::directories) fn close_moves(&self) {
        for entry in self.active_moves() {
            let Some(relocation) = entry.state.lock().relocation.take() else { continue };
            let mut future = relocation.into_future();
            match future.close() {
                Ok(()) => entry.recovery_point.store(future.recovery_point().0, Ordering::Release),
                Err(error) => {
                    let partition = entry.partition.topic_partition();
                    tracing::error!(%partition, %error, "failed to close the future log");
                    self.mark_unclosed_log(entry.target);
                }
            }
        }
    }
}
