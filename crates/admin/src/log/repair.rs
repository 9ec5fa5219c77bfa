//! Repairs a partition of a stopped node, as log recovery after a crash would, and rebuilds its indexes.

use std::ops::ControlFlow;
use std::path::Path;

use ottla_log::format::{INDEX_SUFFIX, PARTITION_METADATA_FILE, file_name};
use ottla_log::storage::if_exists;
use ottla_log::{LogConfig, Problem, RecoveryReport, Remedy, Storage, VerificationReport, verify};
use ottla_types::Offset;
use serde::Serialize;

use super::missing_records::MissingRecords;
use super::offline::{FOREIGN_JOURNAL, OfflinePartition};
use super::overlay::OverlayStorage;
use super::verify::{PartitionReport, find_topic_id_problem, segment_bytes};
use crate::{Exit, Failure, Reporter, Task};

/// How a repair has ended, if the log could be verified.
pub enum RepairOutcome {
    /// The log is intact now.
    Repaired(RepairReport),
    /// The log has corruption that this repair may not or cannot remove.
    Corrupt {
        /// The corruption.
        report: PartitionReport,
        /// Why it remains, and what the operator can do.
        failure: Failure,
    },
}

/// What the recovery of a log has done.
#[derive(Serialize)]
pub struct RepairReport {
    /// The partition's name.
    pub partition: String,
    /// The log end offset afterwards.
    pub end_offset: u64,
    /// How many bytes the recovery has validated.
    pub checked_bytes: u64,
    /// The number of segments whose indexes were rebuilt.
    pub rebuilt_segments: usize,
    /// How many bytes were truncated.
    pub cut_off_bytes: u64,
    /// The quarantine files that have the truncated bytes.
    pub kept_in: Vec<String>,
}

impl RepairReport {
    fn new(offline: &OfflinePartition, end: Offset, report: &RecoveryReport) -> Self {
        Self {
            partition: offline.partition.to_string(),
            end_offset: end.0,
            checked_bytes: report.checked_bytes,
            rebuilt_segments: report.rebuilt_segments,
            cut_off_bytes: report.truncated_bytes,
            kept_in: report.quarantined.iter().map(|path| path.display().to_string()).collect(),
        }
    }
}

impl OfflinePartition {
    /// Truncates an incomplete last batch, and rebuilds indexes and producer snapshots. Truncates flushed records only
    /// with `accept_corruption`.
    pub fn repair(
        &self,
        accept_corruption: bool,
        reporter: &dyn Reporter,
    ) -> Result<RepairOutcome, Failure> {
        let verified = verify_partition(self, reporter)?;
        let missing = self.find_missing_records(&verified)?;

        if !accept_corruption
            && let Err(failure) = check_no_data_loss(self, &verified, missing.as_ref())
        {
            let report = create_report(&self.dir, &verified, missing.as_ref());
            return Ok(RepairOutcome::Corrupt { report, failure });
        }
        if let Some(missing) = missing {
            reporter.warn(&format!("{}: {missing}.", self.partition));
        }
        if self.has_foreign_marker {
            reporter.warn(&format!(
                "{}: {FOREIGN_JOURNAL}; they will not be replayed.",
                self.partition
            ));
        }

        if let Some(base) = verified.lost_from() {
            // Delete the corrupt segment's index to force recovery to read the segment. Below the recovery point, recovery
            // skips segments that have an index.
            if_exists(std::fs::remove_file(self.dir.join(file_name(base, INDEX_SUFFIX))))?;
        }

        let (mut log, report) =
            self.recover(self.recovery_point(), accept_corruption, LogConfig::default())?;
        let has_open_transactions = log.first_unstable_offset(log.end_offset()).is_some();
        let end = self.close(&mut log)?;
        drop(log);

        if !verified.findings.is_empty() {
            let after_recovery = verify_partition(self, reporter)?;
            if after_recovery.lost_from().is_some() {
                let message = format!("{} is still corrupt", self.partition);
                let failure = Failure::new(Exit::Unhealthy, message)
                    .with_hint("Restore the partition from another replica or a backup.");
                return Ok(self.corrupt_outcome(&after_recovery, failure));
            }

            // Recovery rebuilt only the indexes after the recovery point.
            if !after_recovery.findings.is_empty() {
                self.recover_whole_log()?;
            }
        }

        if accept_corruption && has_open_transactions && report.truncated_bytes > 0 {
            reporter.warn(
                "the log now has open transactions, whose markers may have been truncated. Before their producers \
                 write again, list them with `ottla txn open` and end them with `ottla txn abort`; otherwise the next \
                 commit also commits their records.",
            );
        }
        if let Some(problem) = find_topic_id_problem(self.storage(), &self.dir, end)? {
            reporter.warn(&format!(
                "{PARTITION_METADATA_FILE}: {problem}; copy the file from a backup or another partition of the topic."
            ));
        }
        if report.has_unknown_transactions {
            reporter.warn(
                "the log has lost where its transactions began, so `read_committed` consumers may receive aborted \
                 records from remote storage.",
            );
        }

        Ok(RepairOutcome::Repaired(RepairReport::new(self, end, &report)))
    }

    fn recover_whole_log(&self) -> Result<(), Failure> {
        let accept_corruption = false;
        let (mut log, _) = self.recover(Offset::ZERO, accept_corruption, LogConfig::default())?;
        self.close(&mut log)?;
        Ok(())
    }

    /// Rebuilds all indexes from the record batches, unless those are corrupt.
    pub fn rebuild_indexes(&self, reporter: &dyn Reporter) -> Result<RepairOutcome, Failure> {
        let verified = verify_partition(self, reporter)?;
        let is_rebuildable = |problem: &Problem| problem.remedy() == Remedy::Rebuild;
        if !verified.findings.iter().all(|finding| is_rebuildable(&finding.problem)) {
            let message = format!("{} is corrupt, so its indexes were not rebuilt", self.partition);
            let failure =
                Failure::new(Exit::Unhealthy, message).with_hint("Run `ottla log repair` first.");
            return Ok(self.corrupt_outcome(&verified, failure));
        }

        check_no_data_loss(self, &verified, self.find_missing_records(&verified)?.as_ref())?;

        // Recover from offset 0, so that every index is rebuilt from the batches, which were just verified.
        let (mut log, report) = self.recover(Offset::ZERO, false, LogConfig::default())?;
        let end = self.close(&mut log)?;
        Ok(RepairOutcome::Repaired(RepairReport::new(self, end, &report)))
    }

    fn corrupt_outcome(&self, verified: &VerificationReport, failure: Failure) -> RepairOutcome {
        RepairOutcome::Corrupt { report: PartitionReport::new(&self.dir, verified), failure }
    }
}

/// The dry run of a repair. It replays the journal only in memory.
pub struct RepairPreview {
    offline: OfflinePartition<OverlayStorage>,
    verified: VerificationReport,
    missing: Option<MissingRecords>,
    topic_id_problem: Option<String>,
}

impl RepairPreview {
    /// Opens and verifies the partition directory `dir`.
    pub fn open(dir: &Path, reporter: &dyn Reporter) -> Result<Self, Failure> {
        let offline = OfflinePartition::open_in(OverlayStorage::default(), dir)?;
        let verified = verify_partition(&offline, reporter)?;
        let missing = offline.find_missing_records(&verified)?;

        let flushed_to = offline.recovery_point().min(verified.end_offset);
        let topic_id_problem = find_topic_id_problem(offline.storage(), &offline.dir, flushed_to)?;

        Ok(Self { offline, verified, missing, topic_id_problem })
    }

    /// The corruption, and how a repair would deal with it.
    pub fn report(&self) -> PartitionReport {
        let mut report = create_report(&self.offline.dir, &self.verified, self.missing.as_ref());
        if let Some(problem) = &self.topic_id_problem {
            report.add_topic_id_problem(problem.clone());
        }
        report
    }

    /// Fails if flushed records are lost, as a repair that does not accept corruption would.
    pub fn check_no_data_loss(&self) -> Result<(), Failure> {
        check_no_data_loss(&self.offline, &self.verified, self.missing.as_ref())
    }
}

fn create_report(
    dir: &Path,
    verified: &VerificationReport,
    missing: Option<&MissingRecords>,
) -> PartitionReport {
    let mut report = PartitionReport::new(dir, verified);
    if let Some(missing) = missing {
        report.add_missing_records(missing);
    }
    report
}

/// Every command that recovers a log must call this first, unless the operator accepts the loss.
pub(super) fn check_no_data_loss(
    offline: &OfflinePartition<impl Storage>,
    verified: &VerificationReport,
    missing: Option<&MissingRecords>,
) -> Result<(), Failure> {
    // First, because the replay may restore the records that the other checks would report as lost.
    if offline.has_foreign_marker {
        return Err(Failure::new(Exit::Conflict, format!("{}: {FOREIGN_JOURNAL}", offline.partition)).with_hint(
            "The log was moved without a clean shutdown, and was not changed. Start the broker with the old directory in \
             `log.dirs`, which replays its journal. If that directory is lost, accept the loss with `ottla log repair \
             --accept-damage`.",
        ));
    }
    if has_lost_flushed_records(verified, offline.recovery_point()) {
        return Err(data_loss_error(offline));
    }
    let Some(missing) = missing else { return Ok(()) };

    Err(Failure::new(Exit::Unhealthy, format!("{}: {missing}", offline.partition)).with_hint(
        "The log was not changed. If another replica has the records, start the broker, which replicates them again. \
         Otherwise restore a backup, or accept the loss with `ottla log repair --accept-damage`. If the partition \
         stays offline, see the runbook for OttlaPartitionsOffline.",
    ))
}

pub(super) fn verify_partition(
    offline: &OfflinePartition<impl Storage>,
    reporter: &dyn Reporter,
) -> Result<VerificationReport, Failure> {
    let progress = reporter.start(Task::ReadBytes, segment_bytes(&offline.dir)?.unwrap_or(0));
    let mut on_progress = |read| {
        progress.advance(read as u64);
        ControlFlow::Continue(())
    };
    let verified = verify(offline.storage(), &offline.dir, &mut on_progress)?;
    progress.finish();
    Ok(verified)
}

/// Whether the corruption affects records below the recovery point, which had been flushed to disk.
fn has_lost_flushed_records(verified: &VerificationReport, recovery_point: Offset) -> bool {
    verified.findings.iter().any(|finding| match &finding.problem {
        Problem::TornTail { end, .. } => *end < recovery_point,
        problem => problem.remedy() == Remedy::Replica,
    })
}

fn data_loss_error(offline: &OfflinePartition<impl Storage>) -> Failure {
    let message = format!("{} has lost flushed records", offline.partition);
    Failure::new(Exit::Unhealthy, message).with_hint(
        "Restore the partition from another replica or a backup, or pass `--accept-damage` to truncate the log \
         at the first corrupt record; the truncated bytes are saved in .quarantine files.",
    )
}
