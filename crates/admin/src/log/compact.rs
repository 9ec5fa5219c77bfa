//! Compacts a partition of a stopped node, as the log cleaner of a running broker would.

use std::ops::ControlFlow;
use std::time::Duration;

use ottla_log::{
    Checkpoint, CompactionError, FsStorage, LogConfig, LogError, MapSettings, PartitionLog,
};
use ottla_types::Offset;
use serde::Serialize;

use super::offline::{OfflinePartition, now};
use super::repair::{check_no_data_loss, verify_partition};
use crate::{Exit, Failure, Reporter, Task};

/// The configs that a running broker would have.
pub struct CompactionOptions {
    /// The topic's `delete.retention.ms`: how long tombstones are retained.
    pub delete_retention: Duration,
    /// The topic's `segment.bytes`: small segments are merged up to this size.
    pub segment_bytes: u64,
    /// The memory for the offset map.
    pub offset_map_bytes: usize,
}

/// The result of an offline compaction.
#[derive(Serialize)]
pub struct CompactionReport {
    /// The partition's name.
    pub partition: String,
    /// The log end offset.
    pub end_offset: u64,
    /// Offset at which the next pass starts; null if there was nothing to compact.
    pub cleaned_to: Option<u64>,
    /// The log's size before the compaction.
    pub bytes_before: u64,
    /// The log's size after it.
    pub bytes_after: u64,
    /// The number of records that were removed for having no key.
    pub records_without_key: u64,
}

impl OfflinePartition {
    /// Compacts the committed records before the active segment, regardless of the topic's `cleanup.policy`.
    pub fn compact(
        &self,
        options: &CompactionOptions,
        reporter: &dyn Reporter,
    ) -> Result<CompactionReport, Failure> {
        let config = LogConfig {
            segment_bytes: options.segment_bytes,
            delete_retention: options.delete_retention,
            ..LogConfig::default()
        };

        let verified = verify_partition(self, reporter)?;
        check_no_data_loss(self, &verified, self.find_missing_records(&verified)?.as_ref())?;

        let accept_corruption = false;
        let (mut log, _) = self.recover(self.recovery_point(), accept_corruption, config)?;
        log.flush().map_err(log_error_to_failure)?;
        let before = log.size_bytes();

        // If this command is interrupted, the broker accepts only the gaps up to this checkpoint.
        let recovery_point = log.recovery_point();
        self.write_checkpoint(Checkpoint::RecoveryPoints, recovery_point)?;

        // Compact only committed records; later ones may still be truncated.
        let committed = match self.read_checkpoint(Checkpoint::HighWatermarks)? {
            Some(high_watermark) => high_watermark.min(recovery_point),
            None => recovery_point,
        };
        let from = self.read_checkpoint(Checkpoint::CleanerOffsets)?;
        let result =
            run_compaction_passes(&mut log, from, committed, options.offset_map_bytes, reporter);

        // Segments compacted before an error are kept, so close the log even on failure.
        let end = self.close(&mut log)?;
        let CompactionProgress { cleaned_to, records_without_key } = result?;
        if let Some(cleaned_to) = cleaned_to {
            self.write_checkpoint(Checkpoint::CleanerOffsets, cleaned_to)?;
        }

        Ok(CompactionReport {
            partition: self.partition.to_string(),
            end_offset: end.0,
            cleaned_to: cleaned_to.map(|offset| offset.0),
            bytes_before: before as u64,
            bytes_after: log.size_bytes() as u64,
            records_without_key,
        })
    }
}

/// What the passes have achieved.
#[derive(Default)]
struct CompactionProgress {
    /// The offset compacted up to; `None` if there was nothing to do.
    cleaned_to: Option<Offset>,
    records_without_key: u64,
}

/// Compacts until no dirty records are left, in several passes if the keys do not fit in the offset map.
fn run_compaction_passes(
    log: &mut PartitionLog<FsStorage>,
    checkpoint: Option<Offset>,
    committed: Offset,
    memory: usize,
    reporter: &dyn Reporter,
) -> Result<CompactionProgress, Failure> {
    let mut done = CompactionProgress::default();

    // Each segment is read twice: once to build the offset map, and once to clean it.
    let progress = reporter.start(Task::ReadBytes, 2 * log.size_bytes() as u64);
    let mut on_progress = |bytes| {
        progress.advance(bytes as u64);
        ControlFlow::Continue(())
    };

    loop {
        let from = done.cleaned_to.or(checkpoint);
        let cleanable = log.cleanable(from, committed, now()).map_err(log_error_to_failure)?;
        let Some(mut job) =
            log.prepare_compaction(cleanable, now()).map_err(log_error_to_failure)?
        else {
            break;
        };

        let mut map = job.offset_map(MapSettings { memory, load: 0.9, seed: 0 });
        job.build_offset_map(&mut map, &mut on_progress).map_err(compaction_failure)?;
        while let Some(cleaned) =
            job.clean_next(&map, &mut on_progress).map_err(compaction_failure)?
        {
            log.complete_compaction(cleaned).map_err(compaction_failure)?.remove()?;
        }

        done.records_without_key += job.stats().invalid_records;
        let has_advanced = from != Some(job.cleaned_to());
        if !has_advanced {
            break;
        }
        done.cleaned_to = Some(job.cleaned_to());
    }

    progress.finish();
    Ok(done)
}

fn log_error_to_failure(error: LogError) -> Failure {
    Failure::new(Exit::Failed, error.to_string())
}

fn compaction_failure(error: CompactionError) -> Failure {
    let source = std::error::Error::source(&error).map(|source| format!(": {source}"));
    Failure::new(Exit::Failed, format!("{error}{}", source.unwrap_or_default()))
}
