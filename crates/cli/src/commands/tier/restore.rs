//! `ottla tier restore`.

use std::path::PathBuf;

use clap::Args;
use ottla_admin::text::format_bytes;
use ottla_admin::tier::{
    RestoreAction, RestoreOptions, RestorePlan, RestoreReport, RestoredTopic, Store,
};
use ottla_admin::{Exit, Failure};
use ottla_cli_support::pluralize;
use ottla_client::Admin;

use crate::output::{Render, Text};
use crate::table::Table;
use crate::terminal::Terminal;
use crate::units::parse_config;

/// Arguments of `ottla tier restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// A server.properties of this cluster's brokers, for the bucket and its credentials
    file: PathBuf,
    /// The topics to restore, with their own ACLs and offsets; by default, the whole cluster
    topics: Vec<String>,
    /// The other cluster's key prefix: the path in its ottla.tier.url; by default, this cluster's
    #[arg(long, value_name = "PREFIX")]
    from: Option<String>,
    /// The backup's id, if several clusters have used the prefix
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    backup: Option<String>,
    /// Create only the tiered topics, which accept no records and keep importing new segments
    #[arg(long)]
    read_only: bool,
    /// The replication factor; by default, each topic's former one
    #[arg(short, long, value_parser = clap::value_parser!(u16).range(1..))]
    replication_factor: Option<u16>,
    /// Override a config of all created topics (repeatable), such as retention.ms=-1
    #[arg(short, long = "config", value_name = "KEY=VALUE", value_parser = parse_config)]
    configs: Vec<(String, String)>,
    /// Do not restore ACLs
    #[arg(long)]
    skip_acls: bool,
    /// Show what would be restored, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl RestoreArgs {
    fn options(&self) -> RestoreOptions {
        RestoreOptions {
            topics: self.topics.clone(),
            from: self.from.clone(),
            backup: self.backup.clone(),
            read_only: self.read_only,
            replication_factor: self.replication_factor,
            configs: self.configs.clone(),
            skip_acls: self.skip_acls,
        }
    }
}

impl Render for RestoreReport {
    fn text(&self, text: &mut Text) {
        let mut table = Table::new(&["topic", "partitions", "segments", "size", "state"]);
        for RestoredTopic { topic, partitions, segments, bytes, action, .. } in &self.topics {
            let result = match action {
                RestoreAction::Restore => "writable",
                RestoreAction::ReadOnly => "read-only",
                RestoreAction::CreateEmpty => "empty; it was not tiered",
                RestoreAction::RestoreSchemas if self.has_schemas => "from its copy in the backup",
                RestoreAction::RestoreSchemas => "no schemas; the backup has no copy",
                RestoreAction::Skip => "exists already",
            };
            table.row([
                topic.clone(),
                partitions.to_string(),
                segments.to_string(),
                format_bytes(*bytes),
                result.to_owned(),
            ]);
        }
        text.table(&table);

        text.blank_line();
        text.line(format!(
            "{} {}.",
            if self.dry_run { "Would restore" } else { "Restored" },
            summarize(self)
        ));
    }
}

fn summarize(report: &RestoreReport) -> String {
    let topics = report.topics.iter().filter(|it| it.action != RestoreAction::Skip).count();
    let topics = pluralize(topics, "topic");
    let acls = pluralize(report.acls, "ACL");
    format!("{topics}, {acls} and the offsets of {}", pluralize(report.groups, "group"))
}

pub(super) async fn run(
    admin: &Admin,
    args: &RestoreArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let store = Store::from_file(&args.file)?;
    let plan = RestorePlan::new(admin, &store, &args.options(), &terminal).await?;
    let report = plan.report(args.dry_run);
    let mut exit = if plan.is_partial() { Exit::PartialFailure } else { Exit::Ok };

    if !args.dry_run && plan.has_changes() {
        terminal.confirm(args.yes, &format!("Restore {}?", summarize(&report)))?;
        let applied = plan.apply(admin, &terminal).await?;
        if applied != Exit::Ok {
            exit = applied;
        }
    }

    terminal.print(&report)?;
    Ok(exit)
}
