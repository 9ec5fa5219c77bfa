//! Prints a share group's in-flight records for `ottla group describe`, and implements `ottla group release|archive`.

use clap::Args;
use ottla_admin::groups::{InFlightRow, RecordAction, ShareRecord};
use ottla_admin::{Exit, Failure};
use ottla_client::Admin;
use ottla_types::{Offset, PartitionIndex};

use crate::output::{Text, format_or_dash};
use crate::table::Table;
use crate::terminal::Terminal;

/// Arguments of `ottla group release` and `ottla group archive`.
#[derive(Debug, Args)]
pub(crate) struct RecordArgs {
    /// Share group ID
    group: String,
    /// Topic of the record
    topic: String,
    /// Partition of the record
    partition: u32,
    /// Offset of the record; `ottla group describe` shows the oldest in-flight offset
    offset: u64,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(super) fn render_in_flight(all: &[InFlightRow], text: &mut Text) {
    if all.is_empty() {
        return;
    }
    let mut table = Table::new(&[
        "topic",
        "partition",
        "in flight",
        "oldest",
        "deliveries",
        "client",
        "member",
    ]);
    for it in all {
        let numbers = [it.partition.into(), it.records, it.oldest, it.deliveries.into()]
            .map(|it: u64| it.to_string());
        let holder = [format_or_dash(it.client_id.as_ref()), format_or_dash(it.member.as_ref())];
        table.row([it.topic.clone()].into_iter().chain(numbers).chain(holder));
    }
    text.blank_line();
    text.table(&table);
}

pub(super) async fn release_or_archive(
    admin: &Admin,
    args: &RecordArgs,
    action: RecordAction,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let group = args.group.as_str();
    let record = ShareRecord {
        group,
        topic: &args.topic,
        partition: PartitionIndex(args.partition),
        offset: Offset(args.offset),
    };
    record.require_share_partition(admin).await?;

    let warning = match action {
        RecordAction::Release => "a member may still be processing the record",
        RecordAction::Archive => "the record will never be delivered to this group again",
    };
    let question = match action {
        RecordAction::Release => format!("Redeliver {record} to {group}?"),
        RecordAction::Archive => format!("Archive {record} for {group}?"),
    };
    terminal.confirm_with_warning(args.yes, Some(warning), &question)?;

    record.apply(admin, action).await?;
    terminal.info(match action {
        RecordAction::Release => format!("{record} released"),
        RecordAction::Archive => format!("{record} archived"),
    });
    Ok(Exit::Ok)
}
