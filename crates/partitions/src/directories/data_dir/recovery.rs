//! Opens a log of the previous run, and decides whether a gap in it is unsynced data or corruption.

use std::cell::{Cell, RefCell};
use std::ops::Range;

use ottla_log::{
    Checkpoint, CorruptDetail, NO_OWN_EPOCH, OpenError, OpenInfo, PartitionLog, Priority,
    RecoveryReport, SegmentCheck, Shortage, Storage, UnrecoveredLog,
};
use ottla_record::BatchError;
use ottla_sys::threads::{self, Mutex};
use ottla_types::Offset;

use super::{DataDir, FoundLog, to_open_error};

/// What a failed recovery has seen in the segments that it checked.
#[derive(Clone, Copy)]
struct Evidence {
    has_failed_writes: bool,
    /// See [`SegmentCheck::shows_compaction`].
    shows_compaction: bool,
}

impl<S: Storage> DataDir<S> {
    /// Opens a partition's log, checking its segments on up to `threads` threads. Returns `None` if the directory has
    /// records but no topic id: as in Kafka, they are not served, because they may belong to a deleted topic.
    pub(in crate::directories) fn recover(
        &self,
        found: &FoundLog,
        threads: u32,
    ) -> Result<Option<PartitionLog<S>>, OpenError> {
        let storage =
            self.if_online().ok_or_else(|| to_open_error(self.offline_error()))?.storage();
        let may_have_lost_writes = self.lost_power
            || found.has_shrunk
            || self.truncated_at_gap.lock().contains(&found.info.partition);
        let rejects_gaps = may_have_lost_writes && !found.keeps_gaps;

        let compacted_to = self.compacted_to(found);
        let checkpointed =
            self.checkpoints.lock().get(Checkpoint::RecoveryPoints, &found.info.partition);

        let has_failed_writes = Cell::new(false);
        // It must precede the truncation, after which nothing shows that a write has failed.
        let record_failed_writes = || {
            has_failed_writes.set(true);
            self.mark_failed_writes();
        };

        let shows_compaction = Cell::new(false);
        let before_empty_pages = RefCell::new(Vec::new());
        let check = |checks: &mut [SegmentCheck<S>]| {
            check_segments(checks, threads);
            before_empty_pages
                .borrow_mut()
                .extend(checks.iter().filter_map(SegmentCheck::offsets_before_empty_page));
            if checks.iter().any(SegmentCheck::shows_compaction) {
                shows_compaction.set(true);
            }
            if checks.iter().any(SegmentCheck::has_failed_writes) {
                record_failed_writes();
            }
        };

        let recover = |quarantines_torn_tail: bool| {
            let log =
                UnrecoveredLog::open(storage.clone(), found.path.clone(), found.info.clone())?;
            if log.topic_id().is_none() && !log.is_blank()? {
                return Ok(None);
            }
            // A `FoundLog` has never been served by this process.
            let log = log.after_journal_replay().tiered(found.is_tiered).compacted_to(compacted_to);
            let log = log.first_own_epoch(found.first_own_epoch);
            // Replication restores what an automatic repair truncates, but not the aborts of remote records.
            let log = log.checkpointed_at(checkpointed).accepting_unknown_transactions(false);
            let log = if rejects_gaps { log.after_power_loss() } else { log };
            let log = if quarantines_torn_tail { log } else { log.discarding_torn_tail() };
            log.recover_with(check).map(Some)
        };

        let recovered = self.recover_despite_full_disk(found, recover);

        if let Err(error) = &recovered
            && self.is_unwritten_page(found, error, &before_empty_pages.borrow())
        {
            record_failed_writes();
        }
        if has_failed_writes.get() {
            tracing::warn!(partition = %found.info.partition, "writes of the previous run did not reach the disk; recovering as after a power loss");
            self.truncated_at_gap.lock().insert(found.info.partition.clone());
        }

        let error = match recovered {
            Ok(recovered) => {
                return Ok(recovered.map(|(log, report)| {
                    log_recovery_report(&log, &report, &found.info);
                    self.report_unreplayed_journal(&log, &report);
                    log
                }));
            }
            Err(error) => error,
        };

        let evidence = Evidence {
            has_failed_writes: has_failed_writes.get(),
            shows_compaction: shows_compaction.get(),
        };
        let Some(retry) = self.plan_retry(found, &error, evidence) else {
            self.report_io_error(&error);
            return Err(error);
        };
        self.recover(&retry, threads)
    }

    /// The log is served nevertheless, because it may have been rescued from a failed disk.
    fn report_unreplayed_journal(&self, log: &PartitionLog<S>, report: &RecoveryReport) {
        let own_journal = self.log.as_ref().and_then(|dir| dir.journal_id());

        if report.journal.is_some() && report.journal != own_journal {
            tracing::warn!(partition = %log.topic_partition(), end = %log.end_offset(), "the log was not closed cleanly, and last used the journal of \
                 another log directory. If it was moved here after a power loss or a disk failure, acknowledged records after its end \
                 offset may be lost, unless another replica has them");
        }
    }

    /// How to recover a log again after `error`; `None` if it stays offline. Each retry sets `keeps_gaps` or
    /// `accept_damage`, so there are at most two.
    fn plan_retry(
        &self,
        found: &FoundLog,
        error: &OpenError,
        evidence: Evidence,
    ) -> Option<FoundLog> {
        let partition = &found.info.partition;

        // A log that has shrunk since it was closed was synced, so its gap may be due to compaction. It is truncated only
        // once another replica is leader.
        if found.has_shrunk || found.info.accept_damage || !is_after_recovery_point(error) {
            return None;
        }

        // With a leader or a mirror's source, the truncated records come back, whereas an accepted gap may be a lost write.
        let is_only_copy = !found.is_replicated && found.first_own_epoch != NO_OWN_EPOCH;
        let mut retry = found.clone();
        retry.keeps_gaps |= is_only_copy && evidence.shows_compaction;

        if retry.keeps_gaps && is_gap_between_segments(error) {
            if !found.info.config.compact {
                tracing::warn!(%partition, "the log was compacted beyond its checkpoints; to accept its gaps, stop the broker and run \
                     `ottla log repair --accept-damage` on its directory");
                return None;
            }
            if self.lost_power && !found.keeps_gaps && !evidence.has_failed_writes {
                tracing::warn!(%partition, %error, "the log was compacted beyond its checkpoints; attributing its gaps to that, although a power \
                     loss can leave gaps too");
                return Some(retry);
            }
        }

        if !self.lost_power && !evidence.has_failed_writes {
            return None;
        }

        // A power loss can leave a gap, because unsynced pages reach the disk in any order. Quarantine the batches after it.
        tracing::warn!(%partition, %error, "the log has a gap after its recovery point following a power loss or a failed write; truncating at the gap");
        self.truncated_at_gap.lock().insert(partition.clone());
        retry.info.accept_damage = true;
        Some(retry)
    }

    /// Runs `recover`, whose argument says whether to quarantine a torn tail.
    fn recover_despite_full_disk<T>(
        &self,
        found: &FoundLog,
        recover: impl Fn(bool) -> Result<T, OpenError>,
    ) -> Result<T, OpenError> {
        match self.handle.with_reserve(Priority::Housekeeping, || recover(true)) {
            // Waiting for space may not help: retention cannot delete this partition's segments until it is open.
            Err(error) if Shortage::of(&error) == Some(Shortage::Space) => {
                recover(false).inspect(|_| {
                    tracing::warn!(partition = %found.info.partition, "recovered on a full disk: an incomplete last write, if any, was discarded rather than \
                         quarantined");
                })
            }
            recovered => recovered,
        }
    }

    /// The offset up to which the cleaner checkpoint explains gaps.
    fn compacted_to(&self, found: &FoundLog) -> Option<Offset> {
        // Kafka lowers the entry at a truncation only while the topic is compacted.
        if found.has_shrunk || !found.info.config.compact {
            return None;
        }

        self.checkpoints.lock().get(Checkpoint::CleanerOffsets, &found.info.partition)
    }

    /// Whether `error` is at an empty page that no checkpoint shows to have been synced or committed.
    fn is_unwritten_page(
        &self,
        found: &FoundLog,
        error: &OpenError,
        before_empty_pages: &[Range<Offset>],
    ) -> bool {
        let OpenError::Corrupt { segment, .. } = error else { return false };

        // Kafka's high watermark is ahead of its disk.
        let committed = if self.is_new && !self.clean {
            None
        } else {
            self.checkpoints.lock().get(Checkpoint::HighWatermarks, &found.info.partition)
        };
        let known_end = found.info.recovery_point.max(committed.unwrap_or_default());

        !found.info.clean
            && before_empty_pages
                .iter()
                .any(|valid| valid.start == *segment && valid.end >= known_end)
    }
}

fn is_after_recovery_point(error: &OpenError) -> bool {
    matches!(error, OpenError::Corrupt { detail, .. } if *detail != CorruptDetail::BeforeRecoveryPoint)
}

fn is_gap_between_segments(error: &OpenError) -> bool {
    matches!(error, OpenError::Corrupt { source: BatchError::Missing { .. }, .. })
}

/// Checks segments on several threads; usually there is only one segment.
fn check_segments<S: Storage>(checks: &mut [SegmentCheck<S>], threads: u32) {
    let helpers = (1..threads).take(checks.len().saturating_sub(1));
    let queue = Mutex::new(checks.iter_mut());
    let work = || {
        loop {
            let next = queue.lock().next();
            let Some(next) = next else { return };
            SegmentCheck::run(next);
        }
    };
    threads::with_helper_threads("recovery", helpers, |_| work(), work);
}

fn log_recovery_report<S: Storage>(
    log: &PartitionLog<S>,
    report: &RecoveryReport,
    info: &OpenInfo,
) {
    let partition = log.topic_partition();
    let end = log.end_offset();
    let bytes = report.truncated_bytes;
    let kept = &report.quarantined;

    if bytes > 0 && end == info.log_start && end > Offset::ZERO {
        tracing::warn!(%partition, %end, bytes, ?kept, "quarantined all records, because they are below the checkpointed log start offset");
    } else if bytes > 0 && info.accept_damage {
        tracing::warn!(%partition, %end, bytes, ?kept, "truncated the log at a gap or corrupt batch, and quarantined the rest");
    } else if bytes > 0 {
        // These records were never acknowledged.
        tracing::info!(%partition, bytes, ?kept, "truncated an incomplete write from the previous run");
    }

    if let Some(expected) = report.ends_before {
        tracing::error!(%partition, %end, %expected, "the log has lost synced records");
    }
}
