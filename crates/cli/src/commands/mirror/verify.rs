//! `ottla mirror verify`.

use std::path::PathBuf;

use clap::Args;
use ottla_admin::mirror::{VerifyReport, fetch_report, verify};
use ottla_admin::{Exit, Failure};
use ottla_cli_support::pluralize;

use super::{Selection, Session};
use crate::output::{Render, Text};
use crate::table::Table;

/// Arguments of `ottla mirror verify`.
#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    selection: Selection,
    /// A client config file for the source, if it needs credentials
    #[arg(long, value_name = "FILE")]
    source_config: Option<PathBuf>,
}

pub(super) async fn run(session: Session<'_>, args: &VerifyArgs) -> Result<Exit, Failure> {
    let report = fetch_report(session.admin, &args.selection.name).await?;
    let source = session.connect_to_source(&report.definition, args.source_config.as_deref())?;

    let verified =
        verify(session.admin, &source, &report, &args.selection.filter(), &session.terminal)
            .await?;
    session.terminal.print(&verified)?;
    Ok(if verified.partitions.iter().any(|it| it.problem.is_some()) {
        Exit::Unhealthy
    } else {
        Exit::Ok
    })
}

impl Render for VerifyReport {
    fn text(&self, text: &mut Text) {
        let mut table = Table::new(&[
            "topic",
            "partition",
            "from",
            "to",
            "identical-batches",
            "compacted-batches",
            "not-copied",
            "result",
        ]);
        for it in &self.partitions {
            let numbers = [
                it.partition.into(),
                it.from,
                it.to,
                it.identical_batches,
                it.compacted_batches,
                it.not_copied,
            ];
            let result = it.problem.clone().unwrap_or_else(|| "ok".to_owned());
            table.row(
                [it.topic.clone()]
                    .into_iter()
                    .chain(numbers.map(|number| number.to_string()))
                    .chain([result]),
            );
        }
        text.table(&table);

        text.blank_line();
        let older: u64 = self.partitions.iter().map(|it| it.older_on_source).sum();
        let newer: u64 = self.partitions.iter().map(|it| it.not_copied).sum();
        if older + newer > 0 {
            text.line(format!("Only the source has {older} earlier and {newer} later offsets."));
        }
        match self.partitions.iter().filter(|it| it.problem.is_some()).count() {
            0 => text.line(format!(
                "No differences in the common offsets of {}.",
                pluralize(self.partitions.len(), "partition")
            )),
            count => text.line(format!(
                "Found a problem in {count} of {}.",
                pluralize(self.partitions.len(), "partition")
            )),
        }
    }
}
