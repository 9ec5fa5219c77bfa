//! Finds the lost records that leave no corrupt batch behind, by comparing a log with its directory's checkpoints.
//!
//! The topic's cleanup policy is unknown offline, so a gap that no checkpoint explains counts as a loss. Kafka's followers
//! can leave one in a compacted topic, and a compacted log that was moved by hand has no checkpoints.

use std::fmt;
use std::ops::Range;

use ottla_log::format::{LOG_SUFFIX, RECOVERY_POINTS_FILE, SIZES_FILE, file_name};
use ottla_log::{
    Checkpoint, DirectoryError, LogDirectory, LogSizes, Offsets, Storage, VerificationReport,
};
use ottla_types::{Offset, TopicPartition};

/// What a log directory has recorded about its logs.
pub(super) struct ExpectedRecords {
    recovery_points: Offsets,
    log_starts: Offsets,
    /// The offsets up to which compaction or a deletion explains gaps. `None` for a copy outside a log directory.
    gap_limits: Option<Offsets>,
    sizes: LogSizes,
}

/// How a log differs from [`ExpectedRecords`].
pub(super) enum MissingRecords {
    /// Offsets between two segments.
    Gap(Range<Offset>),
    /// The offsets from the log end offset to the recovery point.
    Tail(Range<Offset>),
    Bytes(u64),
    /// A crash can leave no segment too, but only the broker can tell that from a loss.
    AllSegments,
}

impl ExpectedRecords {
    pub(super) fn read<S: Storage>(directory: &LogDirectory<S>) -> Result<Self, DirectoryError> {
        let recovery_points = directory.read_checkpoint(Checkpoint::RecoveryPoints)?;
        let log_starts = directory.read_checkpoint(Checkpoint::LogStarts)?;

        // Ottla checkpoints the recovery point before it compacts. Kafka only has its cleaner checkpoint.
        let cleaned_to = match directory.read_checkpoint(Checkpoint::CleanerOffsets) {
            // The broker ignores it too. It then explains no gap.
            Err(DirectoryError::Malformed { .. }) => Offsets::new(),
            offsets => offsets?,
        };

        let mut limits = recovery_points.clone();
        for (partition, offset) in log_starts.clone().into_iter().chain(cleaned_to) {
            let limit = limits.entry(partition).or_default();
            *limit = offset.max(*limit);
        }

        let gap_limits = directory.meta().is_some().then_some(limits);
        Ok(Self { recovery_points, log_starts, gap_limits, sizes: directory.read_sizes()? })
    }

    /// `None` also if the report already has lost records.
    pub(super) fn find_missing(
        &self,
        partition: &TopicPartition,
        verified: &VerificationReport,
    ) -> Option<MissingRecords> {
        if verified.lost_from().is_some() {
            return None;
        }

        let recovery_point = self.recovery_points.get(partition).copied().unwrap_or_default();
        let log_start = self.log_starts.get(partition).copied().unwrap_or_default();

        // A crash during retention can leave no segment.
        if verified.end_offset.max(log_start) < recovery_point {
            return Some(MissingRecords::Tail(verified.end_offset..recovery_point));
        }

        self.find_gap(partition, verified).or_else(|| self.compare_size(partition, verified))
    }

    fn find_gap(
        &self,
        partition: &TopicPartition,
        verified: &VerificationReport,
    ) -> Option<MissingRecords> {
        let limit = self.gap_limits.as_ref()?.get(partition).copied().unwrap_or_default();
        let gap = verified.gaps.iter().find(|gap| limit < gap.end)?;

        // Only empty segments follow a torn tail, and recovery removes them.
        let is_torn_tail = verified.first_corrupt_offset.is_some_and(|offset| offset < gap.end);
        (!is_torn_tail).then(|| MissingRecords::Gap(gap.clone()))
    }

    fn compare_size(
        &self,
        partition: &TopicPartition,
        verified: &VerificationReport,
    ) -> Option<MissingRecords> {
        let size = verified.size?;
        let stored = *self.sizes.get(partition)?;

        size.has_shrunk_from(stored).then(|| MissingRecords::Bytes(stored.bytes - size.bytes))
    }
}

impl MissingRecords {
    /// The name of the file that shows the loss.
    pub(super) fn file_name(&self) -> String {
        match self {
            Self::Gap(offsets) => file_name(offsets.end, LOG_SUFFIX),
            Self::Tail(_) => RECOVERY_POINTS_FILE.to_owned(),
            Self::Bytes(_) => SIZES_FILE.to_owned(),
            Self::AllSegments => format!("*{LOG_SUFFIX}"),
        }
    }
}

impl fmt::Display for MissingRecords {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gap(Range { start, end }) => write!(
                formatter,
                "no segment has offsets {start} to {}, which is valid only in a compacted topic",
                end.0 - 1
            ),
            Self::Tail(Range { start, end }) => {
                write!(
                    formatter,
                    "the log ends at offset {start}, but it was synced up to offset {end}"
                )
            }
            Self::AllSegments => formatter.write_str("the directory has no segment"),
            Self::Bytes(bytes) => {
                write!(formatter, "the log is {bytes} bytes smaller than at the shutdown")
            }
        }
    }
}
