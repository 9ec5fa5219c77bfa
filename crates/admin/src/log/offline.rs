//! Opens a partition of a stopped node: locks it, recovers it, and closes it as a clean shutdown would.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use ottla_log::format::INCARNATION_SUFFIX;
use ottla_log::storage::DirEntry;
use ottla_log::{
    Checkpoint, FsStorage, JournalId, LogConfig, LogDirectory, Offsets, OpenInfo, PartitionLog,
    RecoveryReport, Storage, UnrecoveredLog, VerificationReport,
};
use ottla_types::{Offset, TopicPartition, WallTime};

use super::missing_records::{ExpectedRecords, MissingRecords};
use crate::{Exit, Failure};

/// What [`has_foreign_marker`] means for a log.
pub(super) const FOREIGN_JOURNAL: &str =
    "acknowledged records may be only in the journal of another log directory";

/// Whether a partition directory with these entries has a marker of another journal than its log directory's.
pub(super) fn has_foreign_marker(own_journal: Option<JournalId>, entries: &[DirEntry]) -> bool {
    let mut journals = entries.iter().filter_map(|entry| JournalId::of_marker(&entry.name));
    journals.any(|journal| Some(journal) != own_journal)
}

/// A partition of a stopped node. Its log directory is locked until this is dropped.
pub struct OfflinePartition<S: Storage = FsStorage> {
    pub(super) partition: TopicPartition,
    pub(super) dir: PathBuf,
    pub(super) has_foreign_marker: bool,
    directory: LogDirectory<S>,
    recovery_points: Offsets,
}

impl OfflinePartition {
    /// Locks the log directory that contains the partition directory `dir`, and replays its journal.
    pub fn open(dir: &Path) -> Result<Self, Failure> {
        Self::open_in(FsStorage::default(), dir)
    }
}

impl<S: Storage> OfflinePartition<S> {
    pub(super) fn open_in(storage: S, dir: &Path) -> Result<Self, Failure> {
        let to_failure =
            |error| Failure::new(Exit::NotFound, format!("{}: {error}", dir.display()));
        let resolved = dir.canonicalize().map_err(to_failure)?;
        // Do not follow a symlink in the last component: the link belongs to the log directory that contains it, and
        // uses that directory's lock and journal.
        let dir = match dir.parent().zip(dir.file_name()) {
            Some((parent, name)) => parent.join(".").canonicalize().map_err(to_failure)?.join(name),
            None => resolved,
        };

        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        let Some(partition) = TopicPartition::parse(&name) else {
            let message = format!("{} is not a partition directory", dir.display());
            return Err(Failure::usage(message).with_hint(
                "Specify a partition directory, such as `data/orders-0`; `ottla log verify` also accepts log \
                 directories.",
            ));
        };

        let parent = dir.parent().unwrap_or(&dir);
        let directory = LogDirectory::open(Arc::new(storage), parent)?;
        let entries = directory.storage().list(&dir).map_err(to_failure)?;
        let journalled = entries.iter().any(|entry| entry.name.ends_with(INCARNATION_SUFFIX));
        let is_in_log_directory =
            directory.meta().is_some() || directory.replay_summary().is_some();
        if journalled && !is_in_log_directory {
            let message =
                format!("records of {partition} may still be in a log directory's journal");
            return Err(Failure::new(Exit::Conflict, message).with_hint(
                "Specify the partition by its path inside that log directory, even if the path is a symbolic link.",
            ));
        }

        let has_foreign_marker = has_foreign_marker(directory.journal_id(), &entries);

        let recovery_points = directory.read_checkpoint(Checkpoint::RecoveryPoints)?;
        Ok(Self { partition, dir, has_foreign_marker, directory, recovery_points })
    }

    pub(super) fn storage(&self) -> &S {
        self.directory.storage()
    }

    /// The recovery point: records below this offset are known to be on disk.
    pub(super) fn recovery_point(&self) -> Offset {
        self.recovery_points.get(&self.partition).copied().unwrap_or_default()
    }

    /// Validates and repairs the log, starting at the recovery point. It accepts missing records, so look for them first.
    pub(super) fn recover(
        &self,
        recovery_point: Offset,
        accept_corruption: bool,
        config: LogConfig,
    ) -> Result<(PartitionLog<S>, RecoveryReport), Failure> {
        let log_start_offsets = self.directory.read_checkpoint(Checkpoint::LogStarts)?;
        let info = OpenInfo {
            partition: self.partition.clone(),
            topic_id: None,
            clean: false,
            recovery_point,
            log_start: log_start_offsets.get(&self.partition).copied().unwrap_or_default(),
            // The topic's cleanup policy is unknown here, so assume a compacted log, in which offset gaps are valid.
            config: Arc::new(LogConfig { compact: true, ..config }),
            accept_damage: accept_corruption,
            now: now(),
        };
        let storage = Arc::clone(self.directory.storage());
        // The topic may be tiered, so keep the leader epochs from before the first local segment.
        let recovered = UnrecoveredLog::open(storage, self.dir.clone(), info)?
            .possibly_tiered()
            .checkpointed_at(self.read_checkpoint(Checkpoint::RecoveryPoints)?)
            .marked_clean(self.directory.clean_shutdown_marker()?.is_some())
            .recover()?;

        self.directory.retain_sizes(|other| *other != self.partition)?;
        Ok(recovered)
    }

    /// The loss that the directory's checkpoints show. Closing the log overwrites them, and the broker then accepts it.
    pub(super) fn find_missing_records(
        &self,
        verified: &VerificationReport,
    ) -> Result<Option<MissingRecords>, Failure> {
        // Recovery would create a segment, and the broker would take the empty log for a complete one.
        if verified.size.is_none() {
            return Ok(Some(MissingRecords::AllSegments));
        }

        Ok(ExpectedRecords::read(&self.directory)?.find_missing(&self.partition, verified))
    }

    /// Reads the partition's offset from one of the directory's checkpoint files.
    pub(super) fn read_checkpoint(&self, kind: Checkpoint) -> Result<Option<Offset>, Failure> {
        Ok(self.directory.read_checkpoint(kind)?.get(&self.partition).copied())
    }

    /// Writes the partition's offset to one of the directory's checkpoint files.
    pub(super) fn write_checkpoint(&self, kind: Checkpoint, offset: Offset) -> Result<(), Failure> {
        let mut offsets = self.directory.read_checkpoint(kind)?;
        offsets.insert(self.partition.clone(), offset);
        Ok(self.directory.write_checkpoint(kind, &offsets)?)
    }

    /// Syncs and closes the log, and sets the recovery point to the log end offset.
    pub(super) fn close(&self, log: &mut PartitionLog<S>) -> Result<Offset, Failure> {
        let to_failure = |error| {
            Failure::new(Exit::Failed, format!("failed to close {}: {error}", self.dir.display()))
        };
        let end = log.end_offset();
        // Lower the recovery point first, so that it is not beyond the log end offset if the process dies here.
        if end < self.recovery_point() {
            self.write_checkpoint(Checkpoint::RecoveryPoints, end)?;
        }
        log.close().map_err(to_failure)?;
        self.write_checkpoint(Checkpoint::RecoveryPoints, end)?;
        Ok(end)
    }
}

pub(super) fn now() -> WallTime {
    WallTime::default().plus(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}
