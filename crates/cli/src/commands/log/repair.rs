//! `ottla log repair`, `index rebuild` and `compact`: offline versions of the log maintenance that a running broker
//! performs.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ottla_admin::log::{
    CompactionOptions, CompactionReport, OfflinePartition, RepairOutcome, RepairPreview,
    RepairReport,
};
use ottla_admin::text::format_bytes;
use ottla_admin::{Exit, Failure};
use ottla_cli_support::pluralize;

use crate::output::{Render, Text};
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
    /// Keep a log that lacks segments as it is. Give up a moved log's records in its old directory's journal.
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

    let partition = OfflinePartition::open(&args.dir)?;
    let outcome = partition.repair(args.accept_damage, &terminal)?;
    print_outcome(outcome, terminal)
}

fn show_planned_repair(args: &RepairArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let preview = RepairPreview::open(&args.dir, &terminal)?;
    terminal.print(&preview.report())?;

    if !args.accept_damage {
        preview.check_no_data_loss()?;
    }
    Ok(Exit::Ok)
}

pub(super) fn rebuild(args: &RebuildArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let partition = OfflinePartition::open(&args.dir)?;
    let outcome = partition.rebuild_indexes(&terminal)?;
    print_outcome(outcome, terminal)
}

pub(super) fn compact(args: &CompactArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let options = CompactionOptions {
        delete_retention: Duration::from_millis(args.delete_retention),
        segment_bytes: args.segment_bytes,
        offset_map_bytes: args.memory,
    };

    let partition = OfflinePartition::open(&args.dir)?;
    terminal.print(&partition.compact(&options, &terminal)?)?;
    Ok(Exit::Ok)
}

fn print_outcome(outcome: RepairOutcome, terminal: Terminal) -> Result<Exit, Failure> {
    match outcome {
        RepairOutcome::Repaired(report) => {
            terminal.print(&report)?;
            Ok(Exit::Ok)
        }
        RepairOutcome::Corrupt { report, failure } => {
            terminal.print(&report)?;
            Err(failure)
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
