//! `ottla group`: list, describe, history, delete, reset-offsets, delete-offsets, release, archive.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use ottla_admin::groups::{
    GroupOffsets, OffsetReset, RecordAction, ResetPosition, ResetReport, add_group_hint,
    delete_topic_offsets,
};
use ottla_admin::topics::{requested_partitions, require_topic};
use ottla_admin::{Exit, Failure};
use ottla_cli_support::offset_reset::PartitionOffsets;
use ottla_cli_support::pluralize;
use ottla_cli_support::saved_offsets::{self, LoadOffsetsError};
use ottla_client::Admin;
use ottla_types::{ErrorCode, Offset, PartitionIndex};
use serde::Serialize;

use super::group_history::{self, HistoryArgs};
use super::group_records::{self, RecordArgs};
use super::{group_describe, report_failures};
use crate::args::ConnectionArgs;
use crate::connect::create_admin;
use crate::output::{Render, TableRow, Text, format_or_dash};
use crate::table::Table;
use crate::terminal::Terminal;
use crate::units::Time;

/// Commands of `ottla group`.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// List groups
    #[command(alias = "ls")]
    List,
    /// Show the members, offsets and lag of groups
    Describe {
        /// Group IDs
        #[arg(required = true)]
        groups: Vec<String>,
    },
    /// Show membership changes and the reasons for rebalances
    History(HistoryArgs),
    /// Delete groups that have no members, including their committed offsets
    Delete {
        /// Group IDs
        #[arg(required = true)]
        groups: Vec<String>,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        /// Print the groups that would be deleted; does not check that they exist or have no members
        #[arg(long)]
        dry_run: bool,
    },
    /// Reset the offsets of a group that has no members; out-of-range offsets are set to the earliest or latest offset
    ResetOffsets(ResetArgs),
    /// Delete a group's offsets for a topic
    DeleteOffsets {
        /// Group ID
        group: String,
        /// Topic name
        topic: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Release a record acquired by a share group member, so that it is redelivered (Ottla brokers only)
    Release(RecordArgs),
    /// Archive a record that a share group is stuck on, as if a member had rejected it (Ottla brokers only)
    Archive(RecordArgs),
}

/// Arguments of `ottla group reset-offsets`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("target").required(true)))]
pub(crate) struct ResetArgs {
    /// Group ID
    group: String,
    /// Topic, or specific partitions as topic:0,1 (repeatable); defaults to all partitions with a committed offset
    #[arg(short, long = "topic", value_name = "TOPIC[:N,...]")]
    topics: Vec<String>,
    /// Reset to the earliest offset
    #[arg(long, group = "target")]
    to_earliest: bool,
    /// Reset to the latest offset
    #[arg(long, group = "target")]
    to_latest: bool,
    /// Reset to this offset
    #[arg(long, group = "target", value_name = "OFFSET")]
    to_offset: Option<u64>,
    /// Reset to the first record at or after this time, such as 2024-01-31T10:00, -2h or epoch milliseconds, or to the
    /// latest offset if there is none
    #[arg(long, alias = "to-datetime", group = "target", value_name = "TIME", allow_hyphen_values = true, value_parser = Time::parse)]
    to_timestamp: Option<Time>,
    /// Shift the offsets by N records; negative values move back
    #[arg(long, group = "target", value_name = "N", allow_hyphen_values = true)]
    shift_by: Option<i64>,
    /// Reset to the offsets in a CSV file (topic,partition,offset), as written by `kafka-consumer-groups --export`
    #[arg(long, group = "target", value_name = "FILE", conflicts_with = "topics")]
    from_file: Option<String>,
    /// Show the new offsets without applying them
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(crate) async fn run(
    command: GroupCommand,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let admin = create_admin(connection)?;
    match command {
        GroupCommand::History(args) => group_history::run(args, terminal).await,
        GroupCommand::List => list_groups(&admin, terminal).await,
        GroupCommand::Describe { groups } => group_describe::run(&admin, &groups, terminal).await,
        GroupCommand::Delete { groups, yes, dry_run } => {
            if dry_run {
                groups.iter().for_each(|id| terminal.info(format!("{id} would be deleted")));
                return Ok(Exit::Ok);
            }

            terminal.confirm(
                yes,
                &format!("Delete {}, including all committed offsets?", groups.join(", ")),
            )?;

            let mut failures = Vec::new();
            for id in &groups {
                match admin.delete_group(id).await {
                    Ok(()) => terminal.info(format!("{id} deleted")),
                    Err(error) => failures.push(add_group_hint(&admin, id, error.into()).await),
                }
            }
            Ok(report_failures(terminal, groups.len(), failures))
        }
        GroupCommand::Release(args) => {
            group_records::release_or_archive(&admin, &args, RecordAction::Release, terminal).await
        }
        GroupCommand::Archive(args) => {
            group_records::release_or_archive(&admin, &args, RecordAction::Archive, terminal).await
        }
        GroupCommand::ResetOffsets(args) => reset(&admin, &args, terminal).await,
        GroupCommand::DeleteOffsets { group, topic, yes } => {
            terminal
                .confirm(yes, &format!("Delete the offsets of group {group} for topic {topic}?"))?;

            let count = delete_topic_offsets(&admin, &group, &topic).await?;
            terminal.info(format!("{group}: {} in {topic} deleted", pluralize(count, "offset")));
            Ok(Exit::Ok)
        }
    }
}

#[derive(Serialize)]
struct GroupRow {
    group: String,
    state: String,
    kind: String,
    protocol: String,
}

impl TableRow for GroupRow {
    const HEADER: &'static [&'static str] = &["group", "state", "type", "protocol"];

    fn cells(&self) -> Vec<String> {
        let cells = [&self.group, &self.state, &self.kind, &self.protocol];
        cells.map(|cell| if cell.is_empty() { "-".to_owned() } else { cell.clone() }).into()
    }
}

async fn list_groups(admin: &Admin, terminal: Terminal) -> Result<Exit, Failure> {
    let mut groups = admin.list_groups().await?;
    groups.sort_by(|one, other| one.id.cmp(&other.id));
    let rows = groups.into_iter().map(|group| GroupRow {
        group: group.id,
        state: group.state,
        kind: group.kind,
        protocol: group.protocol_type,
    });
    terminal.print_rows(rows.collect::<Vec<_>>(), "No groups.")?;
    Ok(Exit::Ok)
}

/// Says so if a command is about to create a group, because its ID may be misspelt.
pub(super) async fn report_new_group(admin: &Admin, id: &str, outcome: &str, terminal: Terminal) {
    let is_new = match admin.describe_group(id).await {
        Ok(group) => group.state == "Dead",
        Err(error) => error.code() == Some(ErrorCode::GroupIdNotFound),
    };
    if !is_new {
        return;
    }
    // Only the list has share and streams groups. It needs every broker, so it must not hold up the command.
    let groups = tokio::time::timeout(LIST_TIMEOUT, admin.list_groups()).await;
    let groups = groups.ok().and_then(Result::ok).unwrap_or_default();
    if groups.iter().any(|group| group.id == id) {
        return;
    }
    match ottla_config::nearest(id, groups.iter().map(|group| group.id.as_str())) {
        Some(similar) => {
            terminal
                .warn(format!("group {id} does not exist (did you mean {similar}?); {outcome}"));
        }
        None => terminal.info(format!("group {id} does not exist; {outcome}")),
    }
}

/// Warns if a group does not exist but one with a similar ID does. Configs may be set before a group is created.
pub(super) async fn warn_if_misspelt(admin: &Admin, id: &str, terminal: Terminal) {
    let Ok(Ok(groups)) = tokio::time::timeout(LIST_TIMEOUT, admin.list_groups()).await else {
        return;
    };
    let similar = ottla_config::nearest(id, groups.iter().map(|group| group.id.as_str()));
    if let Some(similar) = similar.filter(|similar| *similar != id) {
        terminal.warn(format!("group {id} does not exist; did you mean {similar}?"));
    }
}

/// How long to wait for the list of groups when it only improves a message.
const LIST_TIMEOUT: Duration = Duration::from_millis(1500);

impl Render for ResetReport {
    fn text(&self, text: &mut Text) {
        let mut table = Table::new(&["topic", "partition", "from", "to"]);
        for row in &self.moves {
            let partition = row.partition.to_string();
            table.row([row.topic.clone(), partition, format_or_dash(row.from), row.to.to_string()]);
        }
        text.table(&table);
    }
}

async fn reset(admin: &Admin, args: &ResetArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let current = GroupOffsets::read(admin, &args.group).await?;
    let from_file = match &args.from_file {
        Some(path) => Some(load_offsets_file(admin, path, &args.group, terminal).await?),
        None => None,
    };
    let partitions = match &from_file {
        Some(offsets) => Some(offsets.keys().cloned().collect()),
        None if args.topics.is_empty() => None,
        None => Some(resolve_partitions(admin, &args.topics).await?.into_iter().collect()),
    };

    let reset = OffsetReset::new(admin, &args.group, current, partitions).await?;
    if !reset.group_has_offsets() {
        report_new_group(admin, &args.group, "the reset creates it", terminal).await;
    }

    let position = match from_file {
        Some(offsets) => ResetPosition::Explicit(offsets),
        None => requested_position(args, terminal),
    };
    let plan = reset.plan(position).await?;

    if args.dry_run {
        terminal.print(&plan.preview())?;
    } else if args.yes {
        terminal.print(&plan.apply().await?)?;
    } else {
        terminal.print(&plan.preview())?;
        terminal.confirm(false, &format!("Reset group {} to these offsets?", args.group))?;
        plan.apply().await?;
    }
    Ok(Exit::Ok)
}

fn requested_position(args: &ResetArgs, terminal: Terminal) -> ResetPosition {
    if args.to_earliest {
        ResetPosition::Earliest
    } else if let Some(offset) = args.to_offset {
        ResetPosition::Offset(Offset(offset))
    } else if let Some(time) = &args.to_timestamp {
        ResetPosition::Timestamp(time.timestamp(terminal))
    } else if let Some(by) = args.shift_by {
        ResetPosition::Shift(by)
    } else {
        ResetPosition::Latest
    }
}

async fn load_offsets_file(
    admin: &Admin,
    path: &str,
    group: &str,
    terminal: Terminal,
) -> Result<PartitionOffsets, Failure> {
    match saved_offsets::load(admin.client(), path, &[group.to_owned()], &[group]).await {
        Ok((mut plans, warnings)) => {
            warnings.iter().for_each(|text| terminal.warn(text));
            Ok(plans.remove(group).unwrap_or_default())
        }
        Err(LoadOffsetsError::Client(error)) => Err(error.into()),
        Err(LoadOffsetsError::Unreadable(reason)) if reason.is_empty() => {
            Err(Failure::new(Exit::NotFound, format!("{path} does not exist")))
        }
        Err(LoadOffsetsError::Unreadable(reason)) => {
            Err(Failure::new(Exit::Failed, format!("failed to read {path}{reason}")))
        }
        Err(LoadOffsetsError::Invalid(mut lines)) => {
            let last = lines.pop().unwrap_or_default();
            lines
                .iter()
                .for_each(|line| terminal.report_failure(&Failure::new(Exit::Failed, line)));

            Err(Failure::new(Exit::Failed, last)
                .with_hint("No offsets were changed. Each line must be topic,partition,offset."))
        }
    }
}

async fn resolve_partitions(
    admin: &Admin,
    topics: &[String],
) -> Result<BTreeSet<(String, PartitionIndex)>, Failure> {
    let mut partitions = BTreeSet::new();
    for text in topics {
        let (topic, numbers) = parse_topic_partitions(text)?;
        let metadata = require_topic(admin, topic).await?;
        let indexes = requested_partitions(&metadata, &numbers)?;
        partitions.extend(indexes.into_iter().map(|index| (topic.to_owned(), index)));
    }
    Ok(partitions)
}

fn parse_topic_partitions(text: &str) -> Result<(&str, Vec<u32>), Failure> {
    let Some((topic, numbers)) = text.split_once(':') else { return Ok((text, Vec::new())) };
    let numbers = numbers.split(',').map(str::parse).collect::<Result<Vec<u32>, _>>();
    let invalid =
        |_| Failure::usage(format!("invalid partition list {text:?}: expected topic:0,1"));
    Ok((topic, numbers.map_err(invalid)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_argument_accepts_partition_list() {
        assert_eq!(parse_topic_partitions("t").unwrap(), ("t", vec![]));
        assert_eq!(parse_topic_partitions("t:0,2").unwrap(), ("t", vec![0, 2]));
        assert!(parse_topic_partitions("t:x").is_err());
    }
}
