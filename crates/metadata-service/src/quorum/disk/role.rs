//! Records whether a controller of a quorum with several voters is a Raft voter or a standby, and turns the files of the
//! one into those of the other.

use std::path::Path;

use bytes::Bytes;
use ottla_log::storage::if_exists;
use ottla_log::{FsStorage, Storage as _};
use ottla_quorum::{ControlState, DiskContents, LogEnds, OpenError, QuorumState, VoterSet};
use ottla_types::{Offset, WallTime};

use super::{
    MetadataDisk, MetadataDiskError, STATE_FILE, WAL_FILE, io_error, log_path, read_quorum_files,
    read_small_file,
};

/// It is in the metadata log's directory, so that it outlives the other quorum files if they are lost.
const ROLE_FILE: &str = "ottla-role";
/// The raft files must exist.
const VOTER: &[u8] = b"voter\n";
/// The metadata log may end with uncommitted batches, and any raft files are obsolete once they are exported.
const STANDBY: &[u8] = b"standby\n";

/// An empty file in the metadata log's directory. Kafka takes it for a snapshot, fails to parse the first 20 characters as an
/// offset, and exits with them in its error. It exists while Kafka could win an election without the write-ahead log's records.
const GUARD_FILE: &str = "ottla-must-run-first.checkpoint";

/// Has the same effect on Kafka, but does not mark the quorum as mixed. It exists only while the node is stopped.
const SHUTDOWN_GUARD_FILE: &str = "ottla-must-run-first-wal.checkpoint";

/// Whether a controller starts as a standby. `error` is the reason why raft cannot resume from `contents`, if any.
///
/// # Errors
/// Fails on an I/O error.
pub fn starts_as_standby(
    root: &Path,
    contents: &DiskContents,
    error: Option<&OpenError>,
) -> Result<bool, MetadataDiskError> {
    let role = read_small_file(&FsStorage::default(), &log_path(root).join(ROLE_FILE))?;
    // Kafka leaves Ottla's files alone. Without them, a Raft voter has forgotten what it acknowledged.
    let is_complete = match (&contents.state, &contents.wal) {
        (None, None) => role.is_none(),
        (state, wal) => state.is_some() && wal.is_some(),
    };
    let is_from_kafka = is_complete && matches!(error, Some(OpenError::Adopt { .. }));
    Ok(is_from_kafka || role.as_deref() == Some(STANDBY))
}

/// Whether Ottla last ran on this directory as a standby.
pub(super) fn is_standby(root: &Path) -> Result<bool, MetadataDiskError> {
    let role = read_small_file(&FsStorage::default(), &log_path(root).join(ROLE_FILE))?;
    Ok(role.as_deref() == Some(STANDBY))
}

impl MetadataDisk {
    /// Records that this node is a Raft voter. Its raft files must be on disk.
    pub(in crate::quorum) fn mark_as_voter(&self) -> Result<(), MetadataDiskError> {
        self.write_role(VOTER)
    }

    /// Whether Kafka is kept from starting on this directory.
    pub(in crate::quorum) fn has_kafka_guard(&self) -> Result<bool, MetadataDiskError> {
        let read = || read_small_file(&self.storage, &self.directory.join(GUARD_FILE));
        Ok(self.space.retry_until_shortage_ends(read)?.is_some())
    }

    pub(in crate::quorum) fn set_kafka_guard(&self, is_set: bool) -> Result<(), MetadataDiskError> {
        let path = self.directory.join(GUARD_FILE);
        if is_set { self.replace_file(&path, &Bytes::new()) } else { self.remove_durably(&path) }
    }

    pub(in crate::quorum) fn write_shutdown_guard(&self) -> Result<(), MetadataDiskError> {
        self.replace_file(&self.directory.join(SHUTDOWN_GUARD_FILE), &Bytes::new())
    }

    /// Not synced: if a power loss brings the file back, it only keeps Kafka from starting.
    pub(in crate::quorum) fn remove_shutdown_guard(&self) -> Result<(), MetadataDiskError> {
        let path = self.directory.join(SHUTDOWN_GUARD_FILE);
        if_exists(self.storage.remove_file(&path))
            .map(drop)
            .map_err(|source| io_error(&path, source))
    }

    fn remove_durably(&self, path: &Path) -> Result<(), MetadataDiskError> {
        if_exists(self.storage.remove_file(path)).map_err(|source| io_error(path, source))?;
        let parent = path.parent().unwrap_or(&self.root);
        self.storage.sync_dir(parent).map_err(|source| io_error(parent, source))
    }

    fn write_role(&self, role: &'static [u8]) -> Result<(), MetadataDiskError> {
        let path = self.directory.join(ROLE_FILE);
        let stored =
            self.space.retry_until_shortage_ends(|| read_small_file(&self.storage, &path))?;
        match stored.as_deref() == Some(role) {
            true => Ok(()),
            false => self.replace_file(&path, &Bytes::from_static(role)),
        }
    }

    /// The files and the log as they are now, with this control state.
    pub(in crate::quorum) fn contents(
        &self,
        control: &ControlState,
    ) -> Result<DiskContents, MetadataDiskError> {
        let files = self
            .space
            .retry_until_shortage_ends(|| read_quorum_files(&self.storage, &self.root))?;
        let end = self.image.end();
        let log = LogEnds { end, last_epoch: (end > Offset::ZERO).then(|| self.image.epoch()) };
        Ok(DiskContents { log, snapshot: self.snapshot, control: control.clone(), ..files })
    }

    /// Moves everything that only the raft files hold into Kafka's files, and deletes the raft files. After a crash, the
    /// next start repeats this. Returns the election state.
    pub(in crate::quorum) fn become_standby(
        &mut self,
        control: &mut ControlState,
        static_voters: &VoterSet,
        now: WallTime,
    ) -> Result<QuorumState, MetadataDiskError> {
        let export = self.contents(control)?.export_raft()?;
        self.write_role(STANDBY)?;
        for batch in &export.batches {
            self.append(batch, now)?;
            self.apply_control_records(batch, control)?;
        }
        self.sync_log(now)?;
        self.write_election(&export.election, control, static_voters)?;
        self.wal = None;
        // A write-ahead log without its state file would be taken for corruption.
        for path in [WAL_FILE, STATE_FILE].map(|name| self.root.join(name)) {
            self.remove_durably(&path)?;
        }
        self.set_kafka_guard(false)?;
        Ok(export.election)
    }

    /// Writes `quorum-state`, with the current voters.
    pub(in crate::quorum) fn write_election(
        &self,
        election: &QuorumState,
        control: &ControlState,
        static_voters: &VoterSet,
    ) -> Result<(), MetadataDiskError> {
        let voters = control.voters.as_ref().unwrap_or(static_voters).keys().map(|key| key.node);
        let state = QuorumState { voters: voters.collect(), ..election.clone() };
        self.write_quorum_state(&state.render(control.kraft_version).into())
    }
}
