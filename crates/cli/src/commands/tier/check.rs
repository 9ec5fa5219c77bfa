//! `ottla tier check`.

use ottla_admin::text::{format_bytes, format_time};
use ottla_admin::tier::{CheckOptions, CheckReport, Problem, ProblemKind, Store, check_bucket};
use ottla_admin::{Exit, Failure};
use ottla_cli_support::pluralize;
use ottla_client::Admin;

use crate::output::{Render, Text};
use crate::table::Table;
use crate::terminal::Terminal;

impl Render for CheckReport {
    fn text(&self, text: &mut Text) {
        let mut table = Table::new(&["problem", "partition", "detail"]);
        for Problem { kind, partition, detail } in &self.problems {
            let kind = match kind {
                ProblemKind::Missing => "missing object",
                ProblemKind::Corrupt => "corrupt object",
                ProblemKind::Key => "missing key pair",
                ProblemKind::Gap => "offsets in no segment",
                ProblemKind::Orphan => "orphaned object",
            };
            table.row([kind, partition.as_deref().unwrap_or("-"), detail].map(str::to_owned));
        }
        if !table.is_empty() {
            text.table(&table);
            text.blank_line();
        }

        let segments = pluralize(self.segments, "segment");
        let problems = pluralize(self.problems.len(), "problem");
        let depth = if self.checksums_verified { "with" } else { "without" };
        text.line(format!(
            "Checked {segments} ({}) {depth} checksums: {problems}.",
            format_bytes(self.bytes)
        ));

        text.line(self.backup.as_ref().map_or_else(
            || "The bucket has no backup of the topic configs, ACLs and offsets.".to_owned(),
            |backup| {
                let topics = pluralize(backup.topics, "topic");
                let acls = pluralize(backup.acls, "ACL");
                let groups = pluralize(backup.groups, "group");
                format!(
                    "The backup has {topics}, {acls} and the offsets of {groups}; last change: {}",
                    format_time(backup.time_ms)
                )
            },
        ));

        if let Some(records) = self.backup.as_ref().and_then(|it| it.schema_records) {
            text.line(format!("Its copy of _schemas has {}.", pluralize(records, "record")));
        }
    }
}

pub(super) async fn run(
    admin: &Admin,
    store: &Store,
    checksums: bool,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let report = check_bucket(admin, store, CheckOptions { checksums }, &terminal).await?;
    terminal.print(&report)?;

    if !report.problems.is_empty() {
        terminal.info("Before you delete anything, check that the file has the brokers' bucket and key prefix. If offsets are in no segment, `ottla tier rebuild` may find them in the orphaned objects.");
        return Ok(Exit::Unhealthy);
    }

    Ok(if report.is_partial { Exit::PartialFailure } else { Exit::Ok })
}
