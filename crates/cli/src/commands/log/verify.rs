//! `ottla log verify`: reports the corruption in partitions.

use std::path::PathBuf;

use clap::Args;
use ottla_admin::log::{FindingRow, PartitionReport, verify_directories};
use ottla_admin::text::format_bytes;
use ottla_admin::{Exit, Failure};
use ottla_cli_support::pluralize;

use crate::output::{Render, Text};
use crate::terminal::Terminal;

/// Arguments of `ottla log verify`.
#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// Partition directories or log directories
    #[arg(required = true)]
    dirs: Vec<PathBuf>,
}

/// Prints one line per partition, followed by any corruption found.
pub(super) fn run(args: &VerifyArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let reports = verify_directories(&args.dirs, &terminal)?;
    terminal.print(&reports)?;

    let corrupt = reports.iter().filter(|report| report.corrupt).count();
    if corrupt == 0 {
        return Ok(Exit::Ok);
    }

    let verb = if corrupt == 1 { "is" } else { "are" };
    let message = format!("{corrupt} of {} {verb} corrupt", pluralize(reports.len(), "partition"));
    Err(Failure::new(Exit::Unhealthy, message)
        .with_hint("Run `ottla log repair --dry-run DIR` to see what can be repaired."))
}

impl Render for Vec<PartitionReport> {
    fn text(&self, text: &mut Text) {
        self.iter().for_each(|report| report.text(text));
    }
}

impl Render for PartitionReport {
    fn text(&self, text: &mut Text) {
        let Self { partition, segments, batches, .. } = self;
        let verdict = if self.corrupt {
            "CORRUPT"
        } else if self.findings.is_empty() {
            "ok"
        } else {
            "ok; torn writes are expected without a clean shutdown"
        };

        let mut size = format_bytes(self.bytes);
        if self.preallocated > 0 {
            size.push_str(&format!(" and {} preallocated", format_bytes(self.preallocated)));
        }
        let segments = pluralize(segments, "segment");
        let batches = pluralize(batches, "batch");
        text.line(format!("{partition}: {segments}, {batches}, {size}: {verdict}"));
        for FindingRow { file, position, problem, remedy } in &self.findings {
            text.line(format!("  {file}, at byte {position}: {problem} ({remedy})"));
        }
        if let Some(offset) = self.first_corrupt_offset {
            text.line(format!("  a repair truncates the log at offset {offset}"));
        }
    }
}
