//! Describes a group of any type, with its lag.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::{Admin, GroupDescription, GroupMember, StreamsMember};
use ottla_types::{Offset, PartitionIndex};

use super::log_offsets::LogOffsets;
use super::offsets::PartitionKey;
use super::{GroupOffsets, GroupReport, InFlightRow, MemberRow, OffsetRow, StreamThread};
use crate::groups::add_group_hint;
use crate::{Exit, Failure};

/// Describes a group: its members, offsets and lag, a share group's in-flight records and a streams group's tasks.
pub async fn describe_group(admin: &Admin, id: &str) -> Result<GroupReport, Failure> {
    match Box::pin(fetch_report(admin, id)).await {
        Ok(report) => Ok(report),
        Err(failure) => Err(add_group_hint(admin, id, failure).await),
    }
}

async fn fetch_report(admin: &Admin, id: &str) -> Result<GroupReport, Failure> {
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
    let keys: BTreeSet<&PartitionKey> = committed.keys().chain(owners.keys()).collect();
    let logs = Box::pin(LogOffsets::fetch(admin, &keys)).await;

    let mut in_flight = Vec::new();
    if is_share {
        for (topic, indexes) in partitions_by_topic(committed.keys()) {
            in_flight.extend(fetch_in_flight(admin, &group, topic, &indexes).await);
        }
    }

    let mut offsets = Vec::new();
    for key in keys {
        let owner = if is_share { None } else { owners.get(key).copied() };
        let mut row = offset_row(key, committed.get(key).copied(), &logs, owner);
        row.lag = lags.get(key).copied().or(row.lag);
        offsets.push(row);
    }

    // Only a streams group has threads: one for each member, in the same order.
    let members = group.members.iter().enumerate();
    Ok(GroupReport {
        group: group.id.clone(),
        state: group.state.clone(),
        protocol: group.protocol_type.clone(),
        assignor: group.assignor.clone(),
        coordinator: group.coordinator.id.0,
        members: members.map(|(at, member)| member_row(member, threads.get(at))).collect(),
        in_flight,
        // The total is unknown if the lag of any partition is.
        total_lag: if offsets.is_empty() { None } else { offsets.iter().map(|row| row.lag).sum() },
        known_lag: offsets.iter().filter_map(|row| row.lag).sum(),
        offsets,
    })
}

fn offset_row(
    key: &PartitionKey,
    committed: Option<Offset>,
    logs: &LogOffsets,
    owner: Option<&GroupMember>,
) -> OffsetRow {
    let (topic, index) = key;
    let start = logs.starts.get(key).copied();
    let end = logs.ends.get(key).copied();

    let lag = match (committed, end) {
        (Some(committed), Some(end)) => Some(end.since(committed)),
        // Where such a consumer starts depends on its auto.offset.reset, unless there are no records.
        (None, Some(end)) if start == Some(end) || end == Offset::ZERO => Some(0),
        _ => None,
    };

    OffsetRow {
        topic: topic.clone(),
        partition: index.0,
        committed: committed.map(|offset| offset.0),
        start: start.map(|offset| offset.0),
        end: end.map(|offset| offset.0),
        lag,
        denied: logs.denied.contains(topic),
        member: owner.map(|member| member.id.clone()),
        client_id: owner.map(|member| member.client_id.clone()),
    }
}

fn owners(group: &GroupDescription) -> BTreeMap<PartitionKey, &GroupMember> {
    let mut owners = BTreeMap::new();
    for member in &group.members {
        for (topic, indexes) in &member.assigned {
            for index in indexes {
                owners.insert((topic.clone(), *index), member);
            }
        }
    }
    owners
}

fn partitions_by_topic<'a>(
    keys: impl Iterator<Item = &'a (String, PartitionIndex)>,
) -> BTreeMap<&'a str, Vec<PartitionIndex>> {
    let mut topics: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    keys.for_each(|(topic, index)| topics.entry(topic).or_default().push(*index));
    topics
}

/// Fetches the in-flight records. Returns nothing if the leaders are Kafka brokers or the user is not authorized to
/// read the share-partitions.
async fn fetch_in_flight(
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

fn member_row(member: &GroupMember, thread: Option<&StreamsMember>) -> MemberRow {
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
