//! `ottla tier rebuild`.

use std::path::PathBuf;

use clap::Args;
use ottla_admin::tier::{RebuildOptions, RebuildReport, RebuiltPartition, Store, rebuild_catalog};
use ottla_admin::{Exit, Failure};
use ottla_cli_support::pluralize;
use ottla_client::Admin;
use ottla_tier::METADATA_TOPIC;

use crate::output::{Render, Text};
use crate::table::Table;
use crate::terminal::Terminal;

/// Arguments of `ottla tier rebuild`.
#[derive(Debug, Args)]
pub(crate) struct RebuildArgs {
    /// A broker's server.properties, for the bucket and its credentials
    file: PathBuf,
    /// Show what would be added, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl Render for RebuildReport {
    fn text(&self, text: &mut Text) {
        let mut table = Table::new(&["partition", "segments", "still missing"]);
        for RebuiltPartition { partition, segments, missing_offsets } in &self.partitions {
            table.row([partition.clone(), segments.to_string(), missing_offsets.to_string()]);
        }
        if !table.is_empty() {
            text.table(&table);
            text.blank_line();
        }

        let verb = if self.dry_run { "Would add" } else { "Added" };
        let count: usize = self.partitions.iter().map(|it| it.segments).sum();
        text.line(format!("{verb} {} to {METADATA_TOPIC}.", pluralize(count, "segment")));
    }
}

pub(super) async fn run(
    admin: &Admin,
    args: &RebuildArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let store = Store::from_file(&args.file)?;
    let options = RebuildOptions { dry_run: args.dry_run };
    let report = rebuild_catalog(admin, store, options, &terminal).await?;
    terminal.print(&report)?;

    if report.partitions.is_empty() && !report.is_partial {
        terminal.info("no partition has a gap; segments below a log start offset are not added, but `ottla tier check` lists them as orphaned, and a topic with ottla.tier.source can read them");
    }
    if !args.dry_run {
        terminal.info("only the leaders' logs were checked; run the command again if `ottla tier status` shows missing offsets after an election");
    }
    if report.partitions.iter().any(|it| it.missing_offsets > 0) {
        terminal.warn("some offsets are in no complete segment; check that the file has the brokers' bucket and key prefix, and that no *.superseded object hides one. `ottla tier check` lists them");
        return Ok(Exit::PartialFailure);
    }

    Ok(if report.is_partial { Exit::PartialFailure } else { Exit::Ok })
}
