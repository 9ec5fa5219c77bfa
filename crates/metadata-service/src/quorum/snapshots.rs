//! Writes the periodic snapshots on a thread of their own, so that elections and heartbeats do not wait for them.
//!
//! At most one is in progress. The quorum thread waits for it before it installs a snapshot, writes one for a peer, or
//! exits.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::thread::JoinHandle;

use ottla_quorum::{Input, SnapshotId};
use ottla_types::WallTime;

use super::disk::SnapshotJob;
use super::{Command, MetadataDisk, MetadataDiskError, QuorumDriver};

/// A snapshot that is being written.
pub(super) struct SnapshotThread {
    id: SnapshotId,
    thread: JoinHandle<Result<SnapshotId, MetadataDiskError>>,
}

impl QuorumDriver {
    /// Call this only when the quorum has no pending outputs, so that its control state matches the image.
    pub(super) fn start_snapshot_if_due(&mut self) {
        let now = self.now();
        let is_blocked = self.stopping || self.quorum.is_start_uncommitted();
        if is_blocked || self.snapshot_thread.is_some() || !self.disk.is_snapshot_due(now.mono) {
            return;
        }
        let job = self.disk.begin_snapshot(now, self.quorum.control());
        match job.and_then(|job| job.map(|job| self.spawn_snapshot_thread(job)).transpose()) {
            Ok(thread) => self.snapshot_thread = thread,
            Err(error) => self.report_snapshot(Err(error)),
        }
    }

    fn spawn_snapshot_thread(&self, job: SnapshotJob) -> Result<SnapshotThread, MetadataDiskError> {
        let id = job.id;
        let commands = self.command_sender.clone();
        let spawned = std::thread::Builder::new().name("snapshot".to_owned()).spawn(move || {
            // The quorum thread must also learn of a panic, or it would never start another snapshot.
            let written = catch_unwind(AssertUnwindSafe(|| job.write()));
            // Fails only if the quorum thread has exited.
            let _ = commands.send(Command::SnapshotThreadDone(id));
            written.unwrap_or_else(|panic| resume_unwind(panic))
        });
        let path = self.disk.directory.join(id.file_name());
        Ok(SnapshotThread {
            id,
            thread: spawned.map_err(|source| MetadataDiskError::Io { path, source })?,
        })
    }

    pub(super) fn on_snapshot_thread_done(&mut self, id: SnapshotId) {
        // The quorum thread may have waited for this snapshot already, and started another.
        if self.snapshot_thread.as_ref().is_some_and(|running| running.id == id) {
            self.wait_for_snapshot();
        }
    }

    pub(super) fn wait_for_snapshot(&mut self) {
        let Some(SnapshotThread { thread, .. }) = self.snapshot_thread.take() else { return };
        let written = thread.join().unwrap_or_else(|panic| resume_unwind(panic));
        let written = self.disk.finish_snapshot(self.clock.now(), written);
        self.report_snapshot(written.map(Some));
    }

    /// Writes a snapshot on this thread. A peer can use only one that the write-ahead log still follows, which may no
    /// longer be true of one that is written in the background.
    pub(super) fn write_snapshot_for_peer(&mut self) {
        self.wait_for_snapshot();
        let written = self.disk.write_snapshot(self.now(), self.quorum.control());
        self.report_snapshot(written);
    }

    fn report_snapshot(&mut self, written: Result<Option<SnapshotId>, MetadataDiskError>) {
        if let Some(id) = log_and_enforce_retention(&mut self.disk, self.clock.wall(), written) {
            self.notify_quorum(Input::SnapshotWritten(id));
        }
    }
}

/// Completes an attempt to write a snapshot. Failures are only logged, because a missing snapshot merely slows down the
/// next startup.
pub(super) fn log_and_enforce_retention(
    disk: &mut MetadataDisk,
    now: WallTime,
    written: Result<Option<SnapshotId>, MetadataDiskError>,
) -> Option<SnapshotId> {
    match &written {
        Ok(None) => return None,
        Ok(Some(id)) => tracing::info!(%id, "wrote metadata snapshot"),
        Err(error) => {
            let error: &(dyn std::error::Error + 'static) = error;
            tracing::error!(error, "failed to write a metadata snapshot");
        }
    }
    if let Err(error) = disk.enforce_retention(now) {
        let source = std::error::Error::source(&error);
        tracing::error!(%error, source, "failed to delete old metadata");
    }
    written.ok().flatten()
}
