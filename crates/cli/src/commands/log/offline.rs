//! Opens a partition of a stopped node: locks it, recovers it, and leaves it as after a clean stop.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use ottla_log::format::INCARNATION_SUFFIX;
use ottla_log::{
    Checkpoint, DirectoryError, FsStorage, LogConfig, LogDirectory, Offsets, OpenError, OpenInfo,
    PartitionLog, RecoveryReport, Storage as _, UnrecoveredLog,
};
use ottla_types::{Offset, TopicPartition, WallTime};

use crate::exit::{Exit, Failure, with_causes};

pub(super) struct Offline {
    pub(super) partition: TopicPartition,
    pub(super) dir: PathBuf,
    directory: LogDirectory<FsStorage>,
    points: Offsets,
}

impl Offline {
    /// Locks the log directory of a partition's directory.
    pub(super) fn open(dir: &Path) -> Result<Self, Failure> {
        let cannot = |error| Failure::new(Exit::NotFound, format!("{}: {error}", dir.display()));
        let resolved = dir.canonicalize().map_err(cannot)?;
        // A symbolic link belongs to the log directory that it is in, with that one's lock and journal.
        let dir = match dir.parent().zip(dir.file_name()) {
            Some((parent, name)) => parent.join(".").canonicalize().map_err(cannot)?.join(name),
            None => resolved,
        };
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        let Some(partition) = TopicPartition::parse(&name) else {
            let message = format!("{} is not the directory of a partition", dir.display());
            return Err(Failure::usage(message).with_hint(
                "Name the directory of a partition, such as `data/orders-0`; `ottla log verify` also takes log directories.",
            ));
        };
        let parent = dir.parent().unwrap_or(&dir);
        let directory = LogDirectory::open(Arc::new(FsStorage::default()), parent)?;
        let entries = directory.storage().list(&dir).map_err(cannot)?;
        let journalled = entries.iter().any(|entry| entry.name.ends_with(INCARNATION_SUFFIX));
        if journalled && directory.meta().is_none() && directory.folded().is_none() {
            let message =
                format!("records of {partition} may be in the journal of a log directory");
            return Err(Failure::new(Exit::Conflict, message).with_hint(
                "Name the partition by its path in that log directory, even if that is a symbolic link.",
            ));
        }
        let points = directory.read_checkpoint(Checkpoint::RecoveryPoints)?;
        Ok(Self { partition, dir, directory, points })
    }

    /// The recovery point: records below this offset are known to be on disk.
    pub(super) fn recovery_point(&self) -> Offset {
        self.points.get(&self.partition).copied().unwrap_or_default()
    }

    /// Checks and repairs the log from the recovery point on.
    pub(super) fn recover(
        &self,
        recovery_point: Offset,
        accept_damage: bool,
        config: LogConfig,
    ) -> Result<(PartitionLog<FsStorage>, RecoveryReport), Failure> {
        if !accept_damage {
            self.check_size()?;
        }
        let starts = self.directory.read_checkpoint(Checkpoint::LogStarts)?;
        let info = OpenInfo {
            partition: self.partition.clone(),
            topic_id: None,
            clean: false,
            recovery_point,
            log_start: starts.get(&self.partition).copied().unwrap_or_default(),
            // The topic's cleanup policy is not known here. `compact` allows for gaps between offsets.
            config: Arc::new(LogConfig { compact: true, ..config }),
            accept_damage,
            now: now(),
        };
        let storage = Arc::clone(self.directory.storage());
        let recovered = UnrecoveredLog::open(storage, self.dir.clone(), info)?.recover()?;
        self.directory.retain_sizes(|other| *other != self.partition)?;
        Ok(recovered)
    }

    /// Fails if the log is smaller than at the node's last clean shutdown. A missing segment looks like compaction here.
    pub(super) fn check_size(&self) -> Result<(), Failure> {
        if !self.directory.has_shrunk(&self.partition)? {
            return Ok(());
        }
        let message = format!(
            "{} has lost records that were on disk: it is smaller than at the last clean shutdown",
            self.partition
        );
        Err(Failure::new(Exit::Unhealthy, message).with_hint(
            "Nothing was changed. Restore the partition from another replica or a backup; \
             `ottla log repair --accept-damage` continues with the records that are left.",
        ))
    }

    /// The partition's offset in one of the directory's checkpoints.
    pub(super) fn checkpoint(&self, which: Checkpoint) -> Result<Option<Offset>, Failure> {
        Ok(self.directory.read_checkpoint(which)?.get(&self.partition).copied())
    }

    /// Writes the partition's offset into one of the directory's checkpoints.
    pub(super) fn note(&self, which: Checkpoint, offset: Offset) -> Result<(), Failure> {
        let mut offsets = self.directory.read_checkpoint(which)?;
        offsets.insert(self.partition.clone(), offset);
        Ok(self.directory.write_checkpoint(which, &offsets)?)
    }

    /// Syncs and closes the log, and sets the recovery point to its end.
    pub(super) fn close(&self, log: &mut PartitionLog<FsStorage>) -> Result<Offset, Failure> {
        let cannot = |error| {
            Failure::new(Exit::Failed, format!("{} was not closed: {error}", self.dir.display()))
        };
        let end = log.end_offset();
        // If the process dies here, the recovery point must not be beyond the end of the log.
        if end < self.recovery_point() {
            self.note(Checkpoint::RecoveryPoints, end)?;
        }
        log.close().map_err(cannot)?;
        self.note(Checkpoint::RecoveryPoints, end)?;
        Ok(end)
    }
}

pub(super) fn now() -> WallTime {
    WallTime::default().plus(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

impl From<DirectoryError> for Failure {
    fn from(error: DirectoryError) -> Self {
        match error {
            DirectoryError::Locked(path) => {
                Self::new(Exit::Conflict, format!("a node uses {}", path.display())).with_hint(
                    "Stop it first. `ottla log verify` and `dump` also work while it runs.",
                )
            }
            error => Self::new(Exit::Failed, with_causes(&error)),
        }
    }
}

impl From<OpenError> for Failure {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Corrupt { .. } => Self::new(Exit::Unhealthy, with_causes(&error)).with_hint(
                "Nothing was changed. Restore the partition from another replica or a backup; \
                 `ottla log repair --accept-damage` cuts off the damaged records and all behind \
                 them, and keeps their bytes in .quarantine files.",
            ),
            error => Self::new(Exit::Failed, with_causes(&error)),
        }
    }
}
