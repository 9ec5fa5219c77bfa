//! Lists a share group's in-flight records for `ottla group describe`, and implements `ottla group release|archive`.

use clap::Args;
use ottla_client::{Admin, GroupDescription};
use ottla_types::{ErrorCode, Offset, PartitionIndex};
use serde::Serialize;

use super::group::add_group_hint;
use super::topic::{requested_partitions, require_topic};
use crate::exit::{Exit, Failure};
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

/// The in-flight records of one share-partition.
#[derive(Serialize)]
pub(super) struct InFlightRow {
    topic: String,
    partition: u32,
    records: u64,
    oldest: u64,
    deliveries: u16,
    member: Option<String>,
    client_id: Option<String>,
}

/// Fetches the in-flight records. Returns nothing if the leaders are Kafka brokers or the user is not authorized to
/// read the share-partitions.
pub(super) async fn fetch_in_flight(
    admin: &Admin,
    group: &GroupDescription,
    topic: &str,
    indexes: &[PartitionIndex],
) -> Vec<InFlightRow> {
    let all = admin.records_in_flight(&group.id, topic, indexes).await.unwrap_or_default();
    let rows = all.into_iter().map(|(index, it)| InFlightRow {
        topic: topic.to_owned(),
        partition: index.0,
        records: it.records,
        oldest: it.oldest.0,
        deliveries: it.deliveries,
        client_id: group
            .members
            .iter()
            .find(|member| Some(&member.id) == it.holder.as_ref())
            .map(|member| member.client_id.clone()),
        member: it.holder,
    });
    rows.collect()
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
    archive: bool,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let RecordArgs { group, topic, partition, offset, yes } = args;
    if admin.describe_share_group(group).await?.is_none() {
        let failure = Failure::new(Exit::NotFound, format!("share group {group} does not exist"));
        return Err(add_group_hint(admin, group, failure).await);
    }
    requested_partitions(&require_topic(admin, topic).await?, &[*partition])?;

    let record = format!("offset {offset} of {topic}-{partition}");
    let index = PartitionIndex(*partition);
    if !admin.share_group_offsets(group).await?.contains_key(&(topic.clone(), index)) {
        return Err(Failure::new(
            Exit::NotFound,
            format!("group {group} has not consumed from {topic}-{partition}"),
        ));
    }

    let (warning, question) = match archive {
        true => (
            "the record will never be delivered to this group again",
            format!("Archive {record} for {group}?"),
        ),
        false => (
            "a member may still be processing the record",
            format!("Redeliver {record} to {group}?"),
        ),
    };
    terminal.confirm_with_warning(*yes, Some(warning), &question)?;

    if let Err(error) =
        admin.release_or_archive_record(group, (topic, index, Offset(*offset)), archive).await
    {
        return Err(match error.code() {
            Some(ErrorCode::ShareSessionNotFound | ErrorCode::InvalidShareSessionEpoch) => {
                Failure::new(
                    Exit::Failed,
                    format!(
                        "the leader of {topic}-{partition} is not an Ottla broker and does not support this operation"
                    ),
                )
            }
            Some(ErrorCode::InvalidRecordState) => {
                Failure::new(Exit::NotFound, format!("{record} is not in flight")).with_hint(
                    format!(
                        "Run `ottla group describe {group}` to see the oldest in-flight record."
                    ),
                )
            }
            _ => error.into(),
        });
    }

    terminal.info(format!("{record} {}", if archive { "archived" } else { "released" }));
    Ok(Exit::Ok)
}
