//! `ottla log repair`, `index rebuild` and `compact`: offline versions of the log maintenance that a running broker
//! performs.

use std::ops::ControlFlow;
use std::path::PathBuf;

use clap::Args;
use ottla_cli_support::pluralize;
use ottla_log::format::{INDEX_SUFFIX, file_name};
use ottla_log::storage::if_exists;
use ottla_log::{
    Checkpoint, CompactionError, FsStorage, LogConfig, LogError, MapSettings, PartitionLog,
    Problem, RecoveryReport, Remedy, Storage, VerificationReport, verify,
};
use ottla_types::Offset;
use serde::Serialize;

use super::offline::{OfflinePartition, now};
use super::overlay::OverlayStorage;
use super::verify::{PartitionReport, segment_bytes};
use crate::exit::{Exit, Failure};
use crate::output::{Render, Text, format_bytes};
use crate::terminal::Terminal;
use crate::units::{parse_bytes, parse_millis};

/// Arguments of `ottla log repair`.
#[derive(Debug, Args)]
pub(crate) struct RepairArgs {
    /// Partition directory
    dir: PathBuf,
    /// Show the corruption and the planned repairs without making them
    #[arg(long)]
    dry_run: bool,
    /// Truncate the log at the first corrupt batch, losing all later records; the bytes are saved in .quarantine files.
    /// Also open a tiered log whose lost snapshots and indexes can expose aborted records
    #[arg(long)]
    accept_damage: bool,
}

/// Arguments of `ottla log index rebuild`.
#[derive(Debug, Args)]
pub(crate) struct RebuildArgs {
    /// Partition directory
    dir: PathBuf,
}

/// Arguments of `ottla log compact`.
#[derive(Debug, Args)]
pub(crate) struct CompactArgs {
    /// Partition directory
    dir: PathBuf,
    /// The topic's delete.retention.ms: how long tombstones are retained, in milliseconds or as in 1d
    #[arg(long, value_name = "DURATION", default_value_t = 86_400_000, value_parser = parse_millis)]
    delete_retention: u64,
    /// The topic's segment.bytes: small segments are merged up to this size
    #[arg(long, value_name = "SIZE", default_value_t = 1 << 30, value_parser = parse_bytes::<u64>)]
    segment_bytes: u64,
    /// Memory for the offset map, in bytes or as in 512MiB
    #[arg(long, value_name = "SIZE", default_value_t = 128 << 20, value_parser = parse_bytes::<usize>)]
    memory: usize,
}

pub(super) fn repair(args: &RepairArgs, terminal: Terminal) -> Result<Exit, Failure> {
    if args.dry_run {
        return show_planned_repair(args, terminal);
    }

    let offline = OfflinePartition::open(FsStorage::default(), &args.dir)?;
    let verified = verify_partition(&offline, terminal)?;
    if !args.accept_damage && has_lost_flushed_records(&verified, offline.recovery_point()) {
        terminal.print(&PartitionReport::new(&offline.dir, &verified))?;
        return Err(data_loss_error(&offline));
    }

    if let Some(base) = verified.lost_from() {
        // Delete the corrupt segment's index to force recovery to read the segment. Below the recovery point, recovery
        // skips segments that have an index.
        if_exists(std::fs::remove_file(offline.dir.join(file_name(base, INDEX_SUFFIX))))?;
    }
    let (mut log, report) =
        offline.recover(offline.recovery_point(), args.accept_damage, LogConfig::default())?;
    let has_open_transactions = log.first_unstable_offset(log.end_offset()).is_some();
    let end = offline.close(&mut log)?;
    drop(log);
    if !verified.findings.is_empty() {
        let verified = verify_partition(&offline, terminal)?;
        if verified.lost_from().is_some() {
            terminal.print(&PartitionReport::new(&offline.dir, &verified))?;
            return Err(Failure::new(
                Exit::Unhealthy,
                format!("{} is still corrupt", offline.partition),
            )
            .with_hint("Restore the partition from another replica or a backup."));
        }
        // Recovery rebuilt only the indexes after the recovery point; if problems remain, recover from offset 0.
        if !verified.findings.is_empty() {
            let (mut log, _) = offline.recover(Offset::ZERO, false, LogConfig::default())?;
            offline.close(&mut log)?;
        }
    }
    if args.accept_damage && has_open_transactions && report.truncated_bytes > 0 {
        terminal.warn(
            "the log now has open transactions, whose markers may have been truncated. Before their producers \
             write again, list them with `ottla txn open` and end them with `ottla txn abort`; otherwise the next \
             commit also commits their records.",
        );
    }
    if report.has_unknown_transactions {
        terminal.warn(
            "the log has lost where its transactions began, so `read_committed` consumers may receive aborted \
             records from remote storage.",
        );
    }
    terminal.print(&RepairReport::new(&offline, end, &report))?;
    Ok(Exit::Ok)
}

/// Replays the journal only in memory.
fn show_planned_repair(args: &RepairArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let offline = OfflinePartition::open(OverlayStorage::default(), &args.dir)?;
    let verified = verify_partition(&offline, terminal)?;
    terminal.print(&PartitionReport::new(&offline.dir, &verified))?;

    if args.accept_damage {
        return Ok(Exit::Ok);
    }
    if has_lost_flushed_records(&verified, offline.recovery_point()) {
        return Err(data_loss_error(&offline));
    }
    offline.check_size().map(|()| Exit::Ok)
}

pub(super) fn rebuild(args: &RebuildArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let offline = OfflinePartition::open(FsStorage::default(), &args.dir)?;
    let verified = verify_partition(&offline, terminal)?;
    let is_rebuildable = |problem: &Problem| problem.remedy() == Remedy::Rebuild;
    if !verified.findings.iter().all(|finding| is_rebuildable(&finding.problem)) {
        terminal.print(&PartitionReport::new(&offline.dir, &verified))?;
        let message = format!("{} is corrupt, so its indexes were not rebuilt", offline.partition);
        return Err(
            Failure::new(Exit::Unhealthy, message).with_hint("Run `ottla log repair` first.")
        );
    }
    // Recover from offset 0, so that every index is rebuilt from the batches, which were just verified.
    let (mut log, report) = offline.recover(Offset::ZERO, false, LogConfig::default())?;
    let end = offline.close(&mut log)?;
    terminal.print(&RepairReport::new(&offline, end, &report))?;
    Ok(Exit::Ok)
}

pub(super) fn compact(args: &CompactArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let offline = OfflinePartition::open(FsStorage::default(), &args.dir)?;
    let config = LogConfig {
        segment_bytes: args.segment_bytes,
        delete_retention: std::time::Duration::from_millis(args.delete_retention),
        ..LogConfig::default()
    };
    let (mut log, _) = offline.recover(offline.recovery_point(), false, config)?;
    log.flush().map_err(log_error_to_failure)?;
    let before = log.size_bytes();

    // Compact only committed records; later ones may still be truncated.
    let committed = match offline.read_checkpoint(Checkpoint::HighWatermarks)? {
        Some(high_watermark) => high_watermark.min(log.end_offset()),
        None => log.end_offset(),
    };
    let from = offline.read_checkpoint(Checkpoint::CleanerOffsets)?;
    let cleaned = run_compaction_passes(&mut log, from, committed, args.memory, terminal);

    // Segments compacted before an error are kept, so close the log even on failure.
    let end = offline.close(&mut log)?;
    let (cleaned_to, invalid_records) = cleaned?;
    if let Some(cleaned_to) = cleaned_to {
        offline.write_checkpoint(Checkpoint::CleanerOffsets, cleaned_to)?;
    }

    terminal.print(&CompactionReport {
        partition: offline.partition.to_string(),
        end_offset: end.0,
        cleaned_to: cleaned_to.map(|offset| offset.0),
        bytes_before: before as u64,
        bytes_after: log.size_bytes() as u64,
        records_without_key: invalid_records,
    })?;
    Ok(Exit::Ok)
}

/// Compacts until no dirty records are left, in several passes if the keys do not fit in the offset map. Returns the
/// offset compacted up to (`None` if there was nothing to do), and the number of records removed for having no key.
fn run_compaction_passes(
    log: &mut PartitionLog<FsStorage>,
    mut from: Option<Offset>,
    committed: Offset,
    memory: usize,
    terminal: Terminal,
) -> Result<(Option<Offset>, u64), Failure> {
    let mut cleaned_up_to = None;
    let mut invalid = 0;

    // Each segment is read twice: once to build the offset map, and once to clean it.
    let bar = terminal.byte_progress_bar(2 * log.size_bytes() as u64);
    let mut on_progress = |bytes| {
        bar.inc(bytes as u64);
        ControlFlow::Continue(())
    };

    loop {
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

        invalid += job.stats().invalid_records;
        let reached = Some(job.cleaned_to());
        if reached == from {
            break;
        }
        from = reached;
        cleaned_up_to = reached;
    }

    bar.finish_and_clear();
    Ok((cleaned_up_to, invalid))
}

fn verify_partition(
    offline: &OfflinePartition<impl Storage>,
    terminal: Terminal,
) -> Result<VerificationReport, Failure> {
    let bar = terminal.byte_progress_bar(segment_bytes(&offline.dir)?.unwrap_or(0));
    let mut on_progress = |read| {
        bar.inc(read as u64);
        ControlFlow::Continue(())
    };
    let verified = verify(offline.storage(), &offline.dir, &mut on_progress)?;
    bar.finish_and_clear();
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

fn log_error_to_failure(error: LogError) -> Failure {
    Failure::new(Exit::Failed, error.to_string())
}

fn compaction_failure(error: CompactionError) -> Failure {
    let source = std::error::Error::source(&error).map(|source| format!(": {source}"));
    Failure::new(Exit::Failed, format!("{error}{}", source.unwrap_or_default()))
}

#[derive(Serialize)]
struct RepairReport {
    partition: String,
    end_offset: u64,
    checked_bytes: u64,
    rebuilt_segments: usize,
    cut_off_bytes: u64,
    kept_in: Vec<String>,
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

impl Render for RepairReport {
    fn text(&self, text: &mut Text) {
        let Self { partition, end_offset, checked_bytes, rebuilt_segments, .. } = self;
        let checked = format_bytes(*checked_bytes);
        let rebuilt = pluralize(rebuilt_segments, "segment");
        text.line(format!(
            "{partition}: checked {checked}, rebuilt the indexes of {rebuilt}, log end offset is {end_offset}"
        ));
        if self.cut_off_bytes > 0 {
            text.line(format!("  truncated {}, saved in", pluralize(self.cut_off_bytes, "byte")));
        }
        for path in &self.kept_in {
            text.line(format!("    {path}"));
        }
    }
}

#[derive(Serialize)]
struct CompactionReport {
    partition: String,
    end_offset: u64,
    /// Offset at which the next pass starts; null if there was nothing to compact.
    cleaned_to: Option<u64>,
    bytes_before: u64,
    bytes_after: u64,
    records_without_key: u64,
}

impl Render for CompactionReport {
    fn text(&self, text: &mut Text) {
        let Self { partition, bytes_before, bytes_after, .. } = self;
        let Some(cleaned_to) = self.cleaned_to else {
            text.line(format!(
                "{partition}: nothing to compact; the active segment is never compacted"
            ));
            return;
        };
        let before = format_bytes(*bytes_before);
        let after = format_bytes(*bytes_after);
        text.line(format!(
            "{partition}: compacted from {before} to {after}, up to offset {cleaned_to}"
        ));
        if self.records_without_key > 0 {
            text.line(format!(
                "  records removed because they have no key: {}",
                self.records_without_key
            ));
        }
    }
}
