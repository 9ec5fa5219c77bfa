//! `ottla tier restore`.
//!
//! Tiered topics are created read-only, and their leaders import the segments. They become writable in the last step, so
//! a repeated command finds every unfinished topic still read-only.

mod acls;
mod apply;
mod existing;
mod plan;
mod retention;
mod scan;
mod source;

use std::path::PathBuf;

use clap::Args;
use ottla_cli_support::pluralize;
use ottla_client::Admin;
use ottla_types::TopicId;
use serde::Serialize;

use super::Store;
use super::catalog::CatalogReader;
use crate::exit::{Exit, Failure};
use crate::output::{Render, Text, format_bytes};
use crate::table::Table;
use crate::terminal::Terminal;
use crate::units::{format_time, parse_config};
use plan::{Action, Plan};
use source::Source;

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

#[derive(Serialize)]
struct TopicReport {
    topic: String,
    partitions: u32,
    segments: usize,
    bytes: u64,
    /// Offsets between the first and the last one that no segment has.
    missing_offsets: u64,
    action: Action,
}

#[derive(Serialize)]
struct Report {
    dry_run: bool,
    topics: Vec<TopicReport>,
    acls: usize,
    groups: usize,
}

impl Report {
    fn new(plan: &Plan, dry_run: bool) -> Self {
        let topics = plan.topics.iter().map(|topic| {
            let segments = || topic.imports.values().flat_map(|import| &import.segments);
            TopicReport {
                topic: topic.new.name.clone(),
                partitions: topic.new.partitions.unwrap_or_default(),
                segments: segments().count(),
                bytes: segments().map(|it| u64::from(it.bytes)).sum(),
                missing_offsets: topic.gaps().map(|(_, gap)| gap.end.since(gap.start)).sum(),
                action: topic.action,
            }
        });
        Self { dry_run, topics: topics.collect(), acls: plan.acls.len(), groups: plan.groups.len() }
    }

    fn summary(&self) -> String {
        let topics = self.topics.iter().filter(|it| it.action != Action::Skip).count();
        let topics = pluralize(topics, "topic");
        let acls = pluralize(self.acls, "ACL");
        format!("{topics}, {acls} and the offsets of {}", pluralize(self.groups, "group"))
    }
}

impl Render for Report {
    fn text(&self, text: &mut Text) {
        let mut table = Table::new(&["topic", "partitions", "segments", "size", "state"]);
        for TopicReport { topic, partitions, segments, bytes, action, .. } in &self.topics {
            let result = match action {
                Action::Restore => "writable",
                Action::ReadOnly => "read-only",
                Action::CreateEmpty => "empty; it was not tiered",
                Action::Skip => "exists already",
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
            self.summary()
        ));
    }
}

pub(super) async fn run(
    admin: &Admin,
    args: &RestoreArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let store = Store::from_file(&args.file)?;
    let existing = admin.client().metadata(None, false).await?.topics;
    let catalog = CatalogReader::read(admin, terminal).await?.catalog;
    let own = existing
        .iter()
        .map(|it| TopicId(it.id))
        .chain(catalog.partitions().map(|(it, _)| it.topic_id));
    let source = Source::find(&store, args, &own.collect(), terminal).await?;
    if !source.backup.cluster_id.is_empty() {
        let time = format_time(source.backup.time_ms);
        terminal.info(format!(
            "using the backup of cluster {}, last changed at {time}",
            source.backup.cluster_id
        ));
    }

    let superseded = source.listing.count_superseded();
    if superseded > 0 {
        terminal.warn(format!("ignoring {} that a rollback has discarded; if it was undone, delete the *.superseded objects", pluralize(superseded, "segment")));
    }

    let plan = Plan::new(admin, &store, &source, args, &existing, &catalog, terminal).await?;
    let report = Report::new(&plan, args.dry_run);
    let mut exit = Exit::Ok;
    for topic in plan.topics.iter().filter(|it| it.is_imported()) {
        for key in source.missing_objects(&topic.new.name) {
            terminal.warn(format!("object {key} is missing; consumers stop at its segment until `ottla topic trim` skips it"));
            exit = Exit::PartialFailure;
        }
        for (index, gap) in topic.gaps() {
            let name = &topic.new.name;
            let last = gap.end.0 - 1;
            terminal.warn(format!("{name}-{index}: no segment has offsets {} to {last}; consumers stop there until `ottla topic trim` skips them", gap.start));
            exit = Exit::PartialFailure;
        }
    }
    apply::create_topics(admin, &plan, true).await?;
    if plan.topics.iter().any(|it| it.action == Action::Restore) {
        terminal.warn("the other cluster must never run again, because it would delete these objects; if it is running, use --read-only");
    }
    if !args.dry_run && plan.topics.iter().any(|it| it.action != Action::Skip) {
        terminal.confirm(args.yes, &format!("Restore {}?", report.summary()))?;
        let applied = apply::run(admin, &plan, terminal).await?;
        exit = if applied == Exit::Ok { exit } else { applied };
    }
    terminal.print(&report)?;
    Ok(exit)
}
