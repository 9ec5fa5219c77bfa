//! The final step of moving a partition to another log directory (KIP-113).

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_log::{RelocateError, Relocation, Storage};
use ottla_types::{Uuid, WallTime};

use super::{Partition, PartitionInner};
use crate::directory::DirectoryHandle;

impl<S: Storage> Partition<S> {
    /// Replaces the log with its future log in another directory. The lock is held while the last records are copied
    /// and synced, which blocks appends and reads once per move. Returns the path of the old directory, which the
    /// caller must remove.
    pub(crate) fn relocate(
        &self,
        relocation: Relocation<S>,
        target: &Arc<DirectoryHandle<S>>,
        unique_id: Uuid,
        now: WallTime,
    ) -> Result<PathBuf, (Relocation<S>, Option<RelocateError>)> {
        let mut state = self.state.lock();
        let PartitionInner { replica: Some(replica), waiting, .. } = &mut *state else {
            return Err((relocation, None));
        };
        let deleted = relocation.replace_current_log(replica.log_mut(), unique_id, now);
        let deleted = deleted.map_err(|(relocation, error)| (relocation, Some(error)))?;
        self.directory.swap(target.clone()).partition_count.fetch_sub(1, Ordering::Relaxed);
        target.partition_count.fetch_add(1, Ordering::Relaxed);
        target.completed_moves.fetch_add(1, Ordering::Release);
        self.notify_waiters(waiting, &replica.advance_high_watermark());
        Ok(deleted)
    }
}
