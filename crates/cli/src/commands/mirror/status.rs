//! `ottla mirror status`.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use ottla_admin::mirror::{
    MirrorReport, TopicReport, estimate_catch_up, fetch_report, fetch_reports, wait_until_caught_up,
};
use ottla_admin::text::{format_bytes, format_seconds};
use ottla_admin::{Exit, Failure};
use ottla_cli_support::pluralize;
use ottla_mirror::{GroupState, PartitionState, PartitionStatus, SyncStatus};
use serde::Serialize;

use super::Session;
use crate::output::{Render, Text, format_or_dash};
use crate::table::Table;
use crate::units::parse_seconds;

/// Offsets are normally copied every 3 s.
const OFFSETS_LATE_MS: u64 = 10_000;

/// Arguments of `ottla mirror status`.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// The mirror's name; by default, all mirrors
    name: Option<String>,
    /// First wait until the mirror has every record that the source has now
    #[arg(long, requires = "name")]
    wait: bool,
    /// With --wait, wait for the offsets that this group has on the source now instead (repeatable)
    #[arg(short, long = "group", value_name = "NAME", requires = "wait")]
    groups: Vec<String>,
    /// Stop waiting after this time, with exit code 4
    #[arg(long, value_name = "DURATION", requires = "wait", value_parser = parse_seconds)]
    max_wait: Option<u64>,
    /// Show each partition and group
    #[arg(short, long)]
    verbose: bool,
}

#[derive(Serialize)]
#[serde(transparent)]
struct Status {
    report: MirrorReport,
    #[serde(skip)]
    is_verbose: bool,
}

#[derive(Serialize)]
#[serde(transparent)]
struct Statuses(Vec<Status>);

pub(super) async fn run(session: Session<'_>, args: &StatusArgs) -> Result<Exit, Failure> {
    let Session { admin, terminal, .. } = session;
    let is_verbose = args.verbose;
    let exit = |has_problems| if has_problems { Exit::Unhealthy } else { Exit::Ok };

    let Some(name) = &args.name else {
        let reports = fetch_reports(admin).await?;
        let has_problems = reports.iter().any(|it| !it.problems.is_empty());
        if reports.is_empty() {
            terminal.info("this cluster has no mirrors; see `ottla mirror create --help`");
        }

        terminal.print(&Statuses(
            reports.into_iter().map(|report| Status { report, is_verbose }).collect(),
        ))?;
        return Ok(exit(has_problems));
    };

    let report = match args.wait {
        true => {
            wait_until_caught_up(
                admin,
                name,
                &args.groups,
                args.max_wait.map(Duration::from_secs),
                &terminal,
            )
            .await?
        }
        false => estimate_catch_up(admin, fetch_report(admin, name).await?).await?,
    };

    // What was waited for has happened, whatever else is wrong.
    let has_problems = !args.wait && !report.problems.is_empty();
    terminal.print(&Status { report, is_verbose })?;
    Ok(exit(has_problems))
}

impl Render for Statuses {
    fn text(&self, text: &mut Text) {
        for status in &self.0 {
            text.blank_line();
            status.text(text);
        }
    }
}

impl Render for Status {
    fn text(&self, text: &mut Text) {
        let report = &self.report;
        text.field("Mirror", format!("{} ({})", report.name, report.state));
        text.field("Source", &report.source);
        if let Some(rate) = report.definition.config.bytes_per_second {
            text.field("Throttle", format!("{}/s on each broker", format_bytes(rate)));
        }
        if report.state != "promoted"
            && let Some(sync) = &report.sync
        {
            describe_sync(text, sync, report.definition.config.copies_acls);
        }
        if let Some(seconds) = report.catch_up_seconds {
            text.field("Caught up in", format!("about {}", format_seconds(seconds)));
        }

        text.blank_line();
        if report.topics.is_empty() {
            text.line("No topic of the source matches yet.");
        } else if self.is_verbose {
            text.table(&partition_table(report));
            group_table(text, report);
        } else {
            text.table(&topic_table(&report.topics));
        }

        if !report.problems.is_empty() || !report.warnings.is_empty() {
            text.blank_line();
        }
        report.problems.iter().for_each(|problem| text.line(format!("Problem: {problem}.")));
        report.warnings.iter().for_each(|warning| text.line(format!("Warning: {warning}.")));
    }
}

fn describe_sync(text: &mut Text, sync: &SyncStatus, copies_acls: bool) {
    let count = |state| sync.groups.values().filter(|it| it.state == state).count();
    let moved = match count(GroupState::Moved) {
        0 => String::new(),
        moved => format!("; {moved} moved to this cluster"),
    };

    let offsets = match (sync.offsets_age_ms, &sync.offsets_wait_for) {
        (Some(age @ OFFSETS_LATE_MS..), Some(partition)) => format!(
            "{}, as of {} ago{moved}; newer ones wait for the records or transactions of {partition}",
            pluralize(count(GroupState::Synced), "group"),
            format_seconds(age / 1000)
        ),
        (Some(age), _) => format!(
            "{}, as of {} ago{moved}",
            pluralize(count(GroupState::Synced), "group"),
            format_seconds(age / 1000)
        ),
        (None, Some(partition)) => {
            format!("not copied yet; they wait for the records of {partition}")
        }
        (None, None) => "not copied yet".to_owned(),
    };
    text.field("Group offsets", offsets);
    if copies_acls {
        text.field("ACLs", format!("{} copied", sync.acls));
    }
}

/// A partition without a leader has no known lag, and a promoted one has none.
fn lag_time(partitions: &[PartitionStatus]) -> String {
    let is_measured = |it: &PartitionStatus| {
        !matches!(it.state, PartitionState::Unknown | PartitionState::Promoted)
    };
    let longest = partitions
        .iter()
        .map(|it| is_measured(it).then_some(it.lag_ms))
        .collect::<Option<Vec<_>>>();

    format_or_dash(
        longest.and_then(|all| all.into_iter().max()).map(|millis| format_seconds(millis / 1000)),
    )
}

fn topic_table(topics: &[TopicReport]) -> Table {
    let mut table = Table::new(&["topic", "partitions", "lag", "lag-time", "state"]);

    for topic in topics {
        let mut states = BTreeMap::new();
        topic.partitions.iter().for_each(|it| *states.entry(it.state).or_insert(0) += 1);
        let describe = |(state, count): (&PartitionState, _)| match states.len() {
            1 => state.name().to_owned(),
            _ => format!("{count} {}", state.name()),
        };

        let lag = if topic.is_promoted { None } else { topic.lag_offsets() };
        let states = Vec::from_iter(states.iter().map(describe)).join(", ");
        table.row([
            topic.topic.clone(),
            topic.partitions.len().to_string(),
            format_or_dash(lag),
            lag_time(&topic.partitions),
            states,
        ]);
    }
    table
}

fn partition_table(report: &MirrorReport) -> Table {
    let mut table = Table::new(&[
        "topic",
        "partition",
        "start",
        "end",
        "source-end",
        "lag-time",
        "lost",
        "state",
    ]);

    for partition in report.topics.iter().flat_map(|it| &it.partitions) {
        let known = |value: u64| {
            format_or_dash((partition.state != PartitionState::Unknown).then_some(value))
        };
        let detail = if partition.state == PartitionState::Promoted {
            None
        } else {
            partition.detail.as_ref()
        };

        table.row([
            partition.topic.clone(),
            partition.partition.to_string(),
            known(partition.log_start),
            known(partition.high_watermark),
            format_or_dash(partition.source_end),
            lag_time(std::slice::from_ref(partition)),
            known(partition.lost_offsets),
            format!(
                "{}{}",
                partition.state.name(),
                detail.map(|it| format!(": {it}")).unwrap_or_default()
            ),
        ]);
    }
    table
}

fn group_table(text: &mut Text, report: &MirrorReport) {
    let mut table = Table::new(&["group", "state"]);

    for (id, group) in report.sync.iter().flat_map(|it| &it.groups) {
        let state = match group.state {
            GroupState::Synced => "synced".to_owned(),
            GroupState::Moved => "moved to this cluster".to_owned(),
            _ => format!("failed: {}", group.error.as_deref().unwrap_or_default()),
        };
        table.row([id.clone(), state]);
    }

    if !table.is_empty() {
        text.blank_line();
        text.table(&table);
    }
}
