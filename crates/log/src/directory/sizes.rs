//! Records the size of each log that a shutdown has closed. Startup reads few or no batches of such a log, so only this
//! file reveals that a segment was truncated or deleted while the broker was down.
//!
//! Kafka and older Ottla releases modify logs without updating the file. It is therefore discarded if the
//! clean-shutdown marker has a different broker epoch, and a line is ignored once its partition's recovery point or
//! cleaner checkpoint has changed.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use ottla_types::{BrokerEpoch, Offset, TopicPartition};

use super::{Checkpoint, DirectoryError, LogDirectory, disk_error};
use crate::checkpoint::{CleanShutdown, Offsets};
use crate::format::{CLEAN_SHUTDOWN_FILE, LOG_SUFFIX, SIZES_FILE};
use crate::partition::PartitionLog;
use crate::storage::{Shortage, Storage, if_exists, sync_dir_entries};

const VERSION: u32 = 1;

/// The first base offset and total size of a log's segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogSize {
    /// Base offset of the first segment.
    pub first: Offset,
    /// Total size of all segments.
    pub bytes: u64,
}

impl LogSize {
    /// The size of an open log.
    pub fn of<S: Storage>(log: &PartitionLog<S>) -> Self {
        Self { first: log.first_segment_base(), bytes: log.size_bytes() as u64 }
    }

    /// Whether the log is smaller than `stored` although its oldest segment is the same.
    pub fn has_shrunk_from(self, stored: Self) -> bool {
        self.first == stored.first && self.bytes < stored.bytes
    }
}

/// The sizes of the logs in one log directory.
pub type LogSizes = BTreeMap<TopicPartition, LogSize>;

struct SizeEntry {
    partition: TopicPartition,
    size: LogSize,
    /// The recovery point and the cleaner checkpoint offset.
    checkpointed: [u64; 2],
}

impl SizeEntry {
    fn parse(text: &str) -> Option<Self> {
        let (name, numbers) = text.split_once(' ')?;
        let numbers: Option<Vec<u64>> = numbers.split(' ').map(|it| it.parse().ok()).collect();
        let [first, bytes, recovery_point, cleaned_to] = numbers?.try_into().ok()?;
        Some(Self {
            partition: TopicPartition::parse(name)?,
            size: LogSize { first: Offset(first), bytes },
            checkpointed: [recovery_point, cleaned_to],
        })
    }
}

struct SizesFile {
    /// The broker epoch of the clean-shutdown marker, if one was written with this file.
    epoch: Option<BrokerEpoch>,
    lines: Vec<SizeEntry>,
}

impl SizesFile {
    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.strip_prefix(&format!("{VERSION} "))?.lines();
        let epoch = BrokerEpoch::from_wire(lines.next()?.parse().ok()?);
        Some(Self { epoch, lines: lines.map(SizeEntry::parse).collect::<Option<_>>()? })
    }

    fn render(&self) -> String {
        let mut text = format!("{VERSION} {}\n", self.epoch.map_or(-1, BrokerEpoch::to_wire));
        for SizeEntry { partition, size, checkpointed: [recovery_point, cleaned_to] } in &self.lines
        {
            let LogSize { first, bytes } = size;
            writeln!(text, "{partition} {first} {bytes} {recovery_point} {cleaned_to}")
                .expect("writing to a String cannot fail");
        }
        text
    }
}

impl<S: Storage> LogDirectory<S> {
    /// Stores the sizes of closed logs. Call it after writing the checkpoints and before writing any clean-shutdown
    /// marker, which must have the same broker epoch `epoch`.
    ///
    /// # Errors
    /// The disk failed or is full.
    pub fn write_sizes(
        &self,
        epoch: Option<BrokerEpoch>,
        sizes: LogSizes,
    ) -> Result<(), DirectoryError> {
        let checkpointed = self.checkpointed_offsets()?;
        let line = |(partition, size)| SizeEntry {
            checkpointed: checkpointed(&partition),
            partition,
            size,
        };
        self.replace_sizes(&SizesFile { epoch, lines: sizes.into_iter().map(line).collect() })
    }

    /// Returns the stored sizes that are still valid, and removes the rest from the file.
    ///
    /// # Errors
    /// The disk failed.
    pub fn read_sizes(&self) -> Result<LogSizes, DirectoryError> {
        let Some(file) = self.read_sizes_file()? else { return Ok(LogSizes::new()) };
        let checkpointed = self.checkpointed_offsets()?;
        let lines =
            self.retain_size_entries(file, |it| it.checkpointed == checkpointed(&it.partition))?;
        Ok(lines.into_iter().map(|line| (line.partition, line.size)).collect())
    }

    /// The shutdown that stored the sizes; `None` if there are none.
    ///
    /// # Errors
    /// The disk failed.
    pub fn shutdown_of_sizes(&self) -> Result<Option<CleanShutdown>, DirectoryError> {
        Ok(self.read_sizes_file()?.map(|file| CleanShutdown { broker_epoch: file.epoch }))
    }

    /// Retains only the stored sizes for which `keep` returns true. The caller must remove a log's stored size before
    /// modifying that log.
    ///
    /// # Errors
    /// The disk failed.
    pub fn retain_sizes(
        &self,
        keep: impl Fn(&TopicPartition) -> bool,
    ) -> Result<(), DirectoryError> {
        match self.read_sizes_file() {
            Ok(Some(file)) => {
                self.retain_size_entries(file, |line| keep(&line.partition)).map(drop)
            }
            Err(error) if Shortage::of(&error).is_some() => self.remove_sizes(),
            other => other.map(drop),
        }
    }

    /// Whether a closed log's segments are smaller than its stored size.
    ///
    /// # Errors
    /// The disk failed.
    pub fn has_shrunk(&self, partition: &TopicPartition) -> Result<bool, DirectoryError> {
        let Some(stored) = self.read_sizes()?.remove(partition) else { return Ok(false) };
        let path = self.partition_path(partition);
        let entries = self.storage.list(&path).map_err(|error| disk_error(&path, error))?;
        let segments = entries.iter().filter_map(|entry| {
            let first = Offset(entry.name.strip_suffix(LOG_SUFFIX)?.parse().ok()?);
            Some(LogSize { first, bytes: entry.len })
        });
        let join = |a: LogSize, b: LogSize| LogSize {
            first: a.first.min(b.first),
            bytes: a.bytes + b.bytes,
        };
        Ok(segments.reduce(join).is_some_and(|size| size.has_shrunk_from(stored)))
    }

    /// Removes the file if it is corrupt, of another version, or older than the clean-shutdown marker.
    pub(super) fn discard_outdated_sizes(&self) -> Result<(), DirectoryError> {
        self.read_sizes_file().map(drop)
    }

    fn read_sizes_file(&self) -> Result<Option<SizesFile>, DirectoryError> {
        let path = self.path.join(SIZES_FILE);
        let text = self.storage.read_small(&path).map_err(|error| disk_error(&path, error))?;
        let Some(text) = text else { return Ok(None) };
        let marker = self.read_text(CLEAN_SHUTDOWN_FILE)?.map(|text| CleanShutdown::parse(&text));
        let is_current = |file: &SizesFile| marker.is_none_or(|it| it.broker_epoch == file.epoch);
        match SizesFile::parse(&String::from_utf8_lossy(&text)).filter(is_current) {
            None => self.remove_sizes().map(|()| None),
            file => Ok(file),
        }
    }

    fn retain_size_entries(
        &self,
        mut file: SizesFile,
        keep: impl Fn(&SizeEntry) -> bool,
    ) -> Result<Vec<SizeEntry>, DirectoryError> {
        let before = file.lines.len();
        file.lines.retain(keep);
        match (file.lines.len() < before).then(|| self.replace_sizes(&file)) {
            // If a resource shortage prevents the rewrite, remove the file. A stale line would make its log look as if
            // it had been modified externally.
            Some(Err(error)) if Shortage::of(&error).is_some() => self.remove_sizes()?,
            replaced => replaced.unwrap_or(Ok(()))?,
        }
        Ok(file.lines)
    }

    fn replace_sizes(&self, file: &SizesFile) -> Result<(), DirectoryError> {
        if file.lines.is_empty() {
            return self.remove_sizes();
        }
        let path = self.path.join(SIZES_FILE);
        let replaced = self.storage.replace_small(&path, file.render().as_bytes());
        replaced.map_err(|error| disk_error(&path, error))
    }

    fn remove_sizes(&self) -> Result<(), DirectoryError> {
        let path = self.path.join(SIZES_FILE);
        let removed = if_exists(self.storage.remove_file(&path)).and_then(|found| {
            found.map_or(Ok(()), |()| sync_dir_entries(&*self.storage, &self.path))
        });
        removed.map_err(|error| disk_error(&path, error))
    }

    /// Reads the checkpoints, and returns a function that gives a partition's current [`SizeEntry::checkpointed`].
    fn checkpointed_offsets(&self) -> Result<impl Fn(&TopicPartition) -> [u64; 2], DirectoryError> {
        let cleaned_to = match self.read_checkpoint(Checkpoint::CleanerOffsets) {
            // Treat a malformed cleaner checkpoint as empty: losing it only makes compaction start over.
            Err(DirectoryError::Malformed { .. }) => Offsets::new(),
            offsets => offsets?,
        };
        let all = [self.read_checkpoint(Checkpoint::RecoveryPoints)?, cleaned_to];
        Ok(move |partition: &TopicPartition| {
            all.each_ref().map(|offsets| offsets.get(partition).map_or(0, |offset| offset.0))
        })
    }
}
