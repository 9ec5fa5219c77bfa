//! `ottla group describe`: members, offsets and lag, plus a share group's in-flight records and a streams group's
//! tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use ottla_cli_support::{leader_requests, pluralize};
use ottla_client::{Admin, GroupDescription, OffsetSpec, StreamsMember, TopicMetadata};
use ottla_types::{ErrorCode, Offset, PartitionIndex};
use serde::Serialize;

use super::group::add_group_hint;
use super::group_offsets::GroupOffsets;
use super::group_records::{self, InFlightRow};
use super::report_failures;
use crate::exit::{Exit, Failure};
use crate::output::{Render, Text, format_or_dash};
use crate::table::Table;
use crate::terminal::Terminal;

#[derive(Serialize)]
struct GroupReport {
    group: String,
    state: String,
    protocol: String,
    assignor: String,
    coordinator: u32,
    members: Vec<MemberRow>,
    offsets: Vec<OffsetRow>,
    /// `None` if the lag of a partition is unknown, or if no partition is known.
    total_lag: Option<u64>,
    /// The sum over the partitions whose lag is known.
    known_lag: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    in_flight: Vec<InFlightRow>,
}

#[derive(Serialize)]
struct MemberRow {
    id: String,
    instance_id: Option<String>,
    client_id: String,
    host: String,
    partitions: usize,
    assignment: BTreeMap<String, Vec<u32>>,
    #[serde(flatten)]
    thread: Option<StreamThread>,
}

/// The stream thread behind a streams group member. Task IDs use the Kafka Streams format, such as `1_0`.
#[derive(Serialize)]
struct StreamThread {
    process: String,
    active_tasks: Vec<String>,
    standby_tasks: Vec<String>,
    warmup_tasks: Vec<String>,
}

#[derive(Serialize)]
struct OffsetRow {
    topic: String,
    partition: u32,
    committed: Option<u64>,
    /// The log start offset.
    start: Option<u64>,
    end: Option<u64>,
    /// Unknown without an end offset, or if the partition has records but no committed offset.
    lag: Option<u64>,
    /// Whether the offsets are unknown because the user may not describe the topic.
    denied: bool,
    member: Option<String>,
    client_id: Option<String>,
}

impl Render for Vec<GroupReport> {
    fn text(&self, text: &mut Text) {
        for group in self {
            text.blank_line();
            text.field("group", &group.group);
            text.field("state", &group.state);
            if !group.assignor.is_empty() {
                text.field("assignor", &group.assignor);
            }
            text.field("members", group.members.len().to_string());
            text.field("lag", group.describe_lag());

            if !group.offsets.is_empty() {
                text.blank_line();
                let columns = ["topic", "partition", "committed", "end", "lag", "client", "member"];
                let share_columns = ["topic", "partition", "start", "end", "lag"];
                let columns = if group.protocol == "share" { &share_columns[..] } else { &columns };
                let mut table = Table::new(columns);
                for row in &group.offsets {
                    let cells = [
                        row.topic.clone(),
                        row.partition.to_string(),
                        format_or_dash(row.committed),
                        format_or_dash(row.end),
                        format_or_dash(row.lag),
                        format_or_dash(row.client_id.clone()),
                        format_or_dash(row.member.clone()),
                    ];
                    table.row(cells.into_iter().take(columns.len()));
                }
                text.table(&table);
            }

            group_records::render_in_flight(&group.in_flight, text);
            render_tasks(&group.members, text);

            let idle = group.members.iter().filter(|member| member.partitions == 0).count();
            if idle > 0 {
                text.blank_line();
                text.line(format!("{} without a partition", pluralize(idle, "member")));
            }
        }
    }
}

impl GroupReport {
    fn describe_lag(&self) -> String {
        let unknown =
            pluralize(self.offsets.iter().filter(|row| row.lag.is_none()).count(), "partition");

        match (self.total_lag, self.known_lag) {
            (Some(total), _) => total.to_string(),
            (None, _) if self.offsets.is_empty() => "unknown; the group has no offsets".to_owned(),
            (None, 0) => format!("unknown in {unknown}"),
            (None, known) => format!("at least {known}; unknown in {unknown}"),
        }
    }
}

fn render_tasks(members: &[MemberRow], text: &mut Text) {
    let threads = Vec::from_iter(members.iter().filter_map(|it| Some((it, it.thread.as_ref()?))));
    if threads.is_empty() {
        return;
    }
    let mut table = Table::new(&["client", "process", "active", "standby", "warm-up"]);
    let list = |tasks: &[String]| format_or_dash(Some(tasks.join(" ")).filter(|it| !it.is_empty()));
    for (member, it) in threads {
        table.row([
            member.client_id.clone(),
            it.process.clone(),
            list(&it.active_tasks),
            list(&it.standby_tasks),
            list(&it.warmup_tasks),
        ]);
    }
    text.blank_line();
    text.table(&table);
}

pub(super) async fn run(
    admin: &Admin,
    ids: &[String],
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let mut found = Vec::new();
    let mut failures = Vec::new();
    for id in ids {
        match describe_group(admin, id).await {
            Ok(group) => found.push(group),
            Err(failure) => failures.push(add_group_hint(admin, id, failure).await),
        }
    }
    if !found.is_empty() {
        terminal.print(&found)?;
    }
    Ok(report_failures(terminal, ids.len(), failures))
}

/// The offsets that are available. A partition may be offline, or its topic deleted while the group has offsets.
struct LogOffsets {
    starts: BTreeMap<(String, PartitionIndex), Offset>,
    ends: BTreeMap<(String, PartitionIndex), Offset>,
    /// The topics that the user may not describe.
    denied: BTreeSet<String>,
}

async fn log_offsets(admin: &Admin, keys: &BTreeSet<&(String, PartitionIndex)>) -> LogOffsets {
    let names = Vec::from_iter(BTreeSet::from_iter(keys.iter().map(|(topic, _)| topic.as_str())));
    let mut ends = BTreeMap::new();
    let mut retries = BTreeMap::<String, Vec<_>>::new();
    let mut topics = admin.client().metadata(Some(&names), false).await.map_or_else(
        |_| {
            keys.iter()
                .for_each(|(topic, index)| retries.entry(topic.clone()).or_default().push(*index));
            Vec::new()
        },
        |metadata| metadata.topics,
    );
    for topic in &mut topics {
        topic.partitions.retain(|it| keys.contains(&(topic.name.clone(), it.index)));
    }
    let is_denied = |it: &&TopicMetadata| {
        it.error.as_ref().is_some_and(|it| it.code == ErrorCode::TopicAuthorizationFailed)
    };
    let denied = topics.iter().filter(is_denied).map(|it| it.name.clone()).collect();

    let (earliest, latest) = tokio::join!(
        leader_requests::list_offsets(admin.client(), &topics, OffsetSpec::Earliest, false),
        leader_requests::list_offsets(admin.client(), &topics, OffsetSpec::Latest, false),
    );
    let mut starts = BTreeMap::new();
    for (topic, partitions) in earliest {
        let known = partitions.into_iter().filter_map(|(index, start)| Some((index, start.ok()??)));
        starts.extend(known.map(|(index, start)| ((topic.clone(), index), start)));
    }

    for (topic, partitions) in latest {
        for (index, result) in partitions {
            match result {
                Ok(end) => ends.extend(end.map(|end| ((topic.clone(), index), end))),
                Err(error)
                    if error.is_retriable()
                        && error.code() != Some(ErrorCode::LeaderNotAvailable) =>
                {
                    retries.entry(topic.clone()).or_default().push(index);
                }
                Err(_) => {}
            }
        }
    }
    // Each retry can wait for a timeout, so none starts after the first timeout.
    let deadline = Instant::now() + admin.client().options().api_timeout;
    for (topic, indexes) in retries.into_iter().take_while(|_| Instant::now() < deadline) {
        for (index, end) in
            admin.list_offsets(&topic, &indexes, OffsetSpec::Latest).await.unwrap_or_default()
        {
            ends.extend(end.ok().and_then(|it| it.offset).map(|end| ((topic.clone(), index), end)));
        }
    }
    LogOffsets { starts, ends, denied }
}

async fn describe_group(admin: &Admin, id: &str) -> Result<GroupReport, Failure> {
    let GroupOffsets { share, offsets: committed, lags } = GroupOffsets::read(admin, id).await?;
    let is_share = share.is_some();
    let (group, threads) = match share {
        Some(group) => (group, Vec::new()),
        None => match admin.describe_streams_group(id).await? {
            Some(streams) => (streams.group, streams.members),
            None => (admin.describe_group(id).await?, Vec::new()),
        },
    };

    // Before KIP-1043, a nonexistent group was described as `Dead`.
    if group.state == "Dead" && committed.is_empty() {
        return Err(Failure::new(Exit::NotFound, format!("group {id} does not exist")));
    }

    let owners = owners(&group);
    let keys: BTreeSet<&(String, PartitionIndex)> = committed.keys().chain(owners.keys()).collect();
    let LogOffsets { starts, ends, denied } = Box::pin(log_offsets(admin, &keys)).await;

    let mut in_flight = Vec::new();
    if is_share {
        for (topic, indexes) in partitions_by_topic(committed.keys()) {
            in_flight.extend(group_records::fetch_in_flight(admin, &group, topic, &indexes).await);
        }
    }

    let offsets: Vec<OffsetRow> = keys
        .into_iter()
        .map(|key| {
            let committed_offset = committed.get(key).copied();
            let start = starts.get(key).copied();
            let end = ends.get(key).copied();

            let lag = match (committed_offset, end) {
                (Some(committed), Some(end)) => Some(end.since(committed)),
                // Where such a consumer starts depends on its auto.offset.reset, unless there are no records.
                (None, Some(end)) if start == Some(end) || end == Offset::ZERO => Some(0),
                _ => None,
            };
            // In a share group, a partition has no single owner.
            let owner = if is_share { None } else { owners.get(key) };
            OffsetRow {
                topic: key.0.clone(),
                partition: key.1.0,
                committed: committed_offset.map(|offset| offset.0),
                start: start.map(|offset| offset.0),
                end: end.map(|offset| offset.0),
                lag: lags.get(key).copied().or(lag),
                denied: denied.contains(&key.0),
                member: owner.map(|(member, _)| member.clone()),
                client_id: owner.map(|(_, client)| client.clone()),
            }
        })
        .collect();

    Ok(GroupReport {
        group: group.id.clone(),
        state: group.state.clone(),
        protocol: group.protocol_type.clone(),
        assignor: group.assignor.clone(),
        coordinator: group.coordinator.id.0,
        members: group
            .members
            .iter()
            .enumerate()
            .map(|(at, member)| member_row(member, threads.get(at)))
            .collect(),
        in_flight,
        total_lag: if offsets.is_empty() { None } else { offsets.iter().map(|row| row.lag).sum() },
        known_lag: offsets.iter().filter_map(|row| row.lag).sum(),
        offsets,
    })
}

fn partitions_by_topic<'a>(
    keys: impl Iterator<Item = &'a (String, PartitionIndex)>,
) -> BTreeMap<&'a str, Vec<PartitionIndex>> {
    let mut topics: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    keys.for_each(|(topic, index)| topics.entry(topic).or_default().push(*index));
    topics
}

type Owners = BTreeMap<(String, PartitionIndex), (String, String)>;

fn owners(group: &GroupDescription) -> Owners {
    let mut owners = Owners::new();
    for member in &group.members {
        for (topic, indexes) in &member.assigned {
            for index in indexes {
                let owner = (member.id.clone(), member.client_id.clone());
                owners.insert((topic.clone(), *index), owner);
            }
        }
    }
    owners
}

fn member_row(member: &ottla_client::GroupMember, thread: Option<&StreamsMember>) -> MemberRow {
    let names = |tasks: &BTreeMap<String, Vec<PartitionIndex>>| {
        tasks
            .iter()
            .flat_map(|(subtopology, indexes)| {
                indexes.iter().map(move |index| format!("{subtopology}_{index}"))
            })
            .collect()
    };
    MemberRow {
        thread: thread.map(|it| StreamThread {
            process: it.process.clone(),
            active_tasks: names(&it.tasks.active),
            standby_tasks: names(&it.tasks.standby),
            warmup_tasks: names(&it.tasks.warmup),
        }),
        id: member.id.clone(),
        instance_id: member.instance_id.clone(),
        client_id: member.client_id.clone(),
        host: member.host.clone(),
        partitions: member.assigned.values().map(Vec::len).sum(),
        assignment: member
            .assigned
            .iter()
            .map(|(topic, indexes)| (topic.clone(), indexes.iter().map(|it| it.0).collect()))
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_shows_lag_and_owner() {
        let offset_row = |partition, committed, end: u64, client: Option<&str>| OffsetRow {
            topic: "orders".to_owned(),
            partition,
            committed,
            start: Some(0),
            end: Some(end),
            denied: false,
            lag: committed.map(|committed_offset: u64| end - committed_offset),
            member: client.map(|client| format!("{client}-1")),
            client_id: client.map(str::to_owned),
        };
        let group = GroupReport {
            coordinator: 1,
            group: "billing".to_owned(),
            state: "Stable".to_owned(),
            protocol: "consumer".to_owned(),
            assignor: "range".to_owned(),
            members: vec![MemberRow {
                assignment: BTreeMap::new(),
                id: "app-1".to_owned(),
                instance_id: None,
                client_id: "app".to_owned(),
                host: "/127.0.0.1".to_owned(),
                partitions: 0,
                thread: None,
            }],
            offsets: vec![offset_row(0, Some(7), 17, Some("app")), offset_row(1, None, 3, None)],
            total_lag: None,
            known_lag: 10,
            in_flight: Vec::new(),
        };
        let mut text = Text::default();
        vec![group].text(&mut text);
        assert_eq!(
            text.into_string(),
            "\
group           billing
state           Stable
assignor        range
members         1
lag             at least 10; unknown in 1 partition

TOPIC   PARTITION  COMMITTED  END  LAG  CLIENT  MEMBER
orders          0          7   17   10  app     app-1
orders          1          -    3    -  -       -

1 member without a partition
"
        );
    }
}
