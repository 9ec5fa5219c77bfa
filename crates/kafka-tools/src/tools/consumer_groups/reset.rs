//! `kafka-consumer-groups --reset-offsets`: changes the committed offsets of inactive groups.

use std::collections::BTreeMap;

use ottla_client::{Admin, OffsetSpec};
use ottla_console::saved_offsets::{self, Plans, Unusable};
use ottla_types::{ErrorCode, Offset, PartitionIndex, Timestamp};

use super::describe::ends;
use super::{Partitions, SCENARIOS, chosen_once, error, of_runtime};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::java::{hash_order_by, partition_hash};
use crate::java_time::{millis_of_date, millis_of_duration, now};
use crate::joptsimple::Options;
use crate::output::{print_error, print_line};

/// The new offsets for one group.
pub(in crate::tools) type Plan = BTreeMap<(String, PartitionIndex), Offset>;

/// Plans the new offsets, commits them with `--execute`, and prints them.
pub(super) async fn run(admin: &Admin, options: &Options) -> ToolResult<()> {
    let groups = chosen_once(admin, options).await?;
    let file = match options.one("from-file")? {
        Some(path) => saved(admin, path, &groups, &options.all("group")).await?,
        None => Plans::new(),
    };
    let mut plans = Vec::new();
    for group in groups {
        let state = match admin.describe_group(&group).await {
            Ok(described) => described.state,
            Err(failed) if failed.code() == Some(ErrorCode::GroupIdNotFound) => "Dead".to_owned(),
            Err(failed) => return Err(of_runtime(failed)),
        };
        let plan = if ["Empty", "Dead"].contains(&state.as_str()) {
            one(admin, options, &group, &file).await?
        } else {
            error(&format!(
                "Assignments can only be reset if the group '{group}' is inactive, but the current \
                 state is {state}."
            ));
            Plan::new()
        };
        plans.push((group, plan));
    }
    if options.has("export") {
        export(&plans, options.all("group").len() == 1);
    } else {
        show(&plans);
    }
    Ok(())
}

async fn one(admin: &Admin, options: &Options, group: &str, file: &Plans) -> ToolResult<Plan> {
    let plan = match options.has("from-file") {
        true => of_file(admin, group, file).await?,
        false => {
            let partitions = scope(admin, options, group).await?;
            plan(admin, options, group, partitions).await?
        }
    };
    if options.has("execute") && !plan.is_empty() {
        admin.alter_group_offsets(group, &plan).await?;
    }
    Ok(plan)
}

async fn scope(admin: &Admin, options: &Options, group: &str) -> ToolResult<Partitions> {
    if options.has("all-topics") {
        let offsets = admin.group_offsets(group).await.map_err(of_runtime)?;
        return Ok(offsets.into_keys().collect());
    }
    if !options.has("topic") {
        return Err(EarlyExit::Usage(
            "One of the reset scopes should be defined: --all-topics, --topic.".to_owned(),
        ));
    }
    named(admin, options.all("topic")).await
}

/// Expands `--topic` arguments to partitions. Each is a topic name, or `topic:0,1`.
pub(in crate::tools) async fn named(admin: &Admin, topics: Vec<&str>) -> ToolResult<Partitions> {
    let mut partitions = Vec::new();
    let (some, whole): (Vec<&str>, Vec<&str>) =
        topics.into_iter().partition(|topic| topic.contains(':'));
    for topic in some {
        partitions.extend(partitions_of(topic)?);
    }
    for topic in whole {
        let known = admin.client().refreshed_topic(topic, false).await?;
        partitions.extend(known.partitions.iter().map(|one| (topic.to_owned(), one.index)));
    }
    Ok(partitions)
}

/// Parses a `topic:0,1` argument.
pub(super) fn partitions_of(argument: &str) -> ToolResult<Partitions> {
    let parts: Vec<&str> = argument.trim_end_matches(':').split(':').collect();
    let [topic, list] = parts[..] else {
        return Err(EarlyExit::illegal_argument(format!(
            "Invalid topic arg '{argument}', expected topic name and partitions"
        )));
    };
    let partition = |text: &str| {
        let index = text.parse().ok().and_then(PartitionIndex::from_wire);
        index.map(|index| (topic.to_owned(), index)).ok_or_else(|| {
            EarlyExit::illegal_argument(format!(
                "Invalid partition '{text}' specified in topic arg '{argument}''"
            ))
        })
    };
    list.split(',').map(partition).collect()
}

pub(in crate::tools) async fn plan(
    admin: &Admin,
    options: &Options,
    group: &str,
    partitions: Partitions,
) -> ToolResult<Plan> {
    there(admin, &partitions).await?;
    let committed = async || -> ToolResult<Plan> {
        let offsets = admin.group_offsets(group).await.map_err(of_runtime)?;
        Ok(offsets.into_iter().map(|(key, at)| (key, at.offset)).collect())
    };
    let Some(scenario) = options.any_of(&ORDER) else {
        let all = SCENARIOS.map(|one| format!("[{one}]")).join(", ");
        return Err(EarlyExit::Usage(format!(
            "Option '[reset-offsets]' requires one of the following scenarios: [{all}]"
        )));
    };
    match scenario {
        "to-offset" => {
            let to: i64 = options.number("to-offset")?.unwrap_or_default();
            within(admin, partitions.into_iter().map(|key| (key, to)).collect()).await
        }
        "to-earliest" => Ok(found(ends(admin, &partitions, OffsetSpec::Earliest).await?)),
        "to-latest" => Ok(found(ends(admin, &partitions, OffsetSpec::Latest).await?)),
        "shift-by" => {
            let by: i64 = options.number("shift-by")?.unwrap_or_default();
            let committed = committed().await?;
            let mut wanted = BTreeMap::new();
            for key in partitions {
                let at = committed.get(&key).ok_or_else(|| {
                    EarlyExit::illegal_argument(format!(
                        "Cannot shift offset for partition {}-{} since there is no current \
                         committed offset",
                        key.0, key.1
                    ))
                })?;
                wanted.insert(key, at.to_wire().saturating_add(by));
            }
            within(admin, wanted).await
        }
        "to-datetime" => {
            let text = options.one("to-datetime")?.unwrap_or_default();
            since(admin, &partitions, millis_of_date(text)?).await
        }
        "by-duration" => {
            let text = options.one("by-duration")?.unwrap_or_default();
            let ago = millis_of_duration(text)?;
            since(admin, &partitions, now().saturating_sub(ago)).await
        }
        _ => {
            let committed = committed().await?;
            let (with, without): (Partitions, Partitions) =
                partitions.into_iter().partition(|key| committed.contains_key(key));
            let mut plan = found(ends(admin, &without, OffsetSpec::Latest).await?);
            for key in with {
                plan.extend(committed.get(&key).map(|at| (key.clone(), *at)));
            }
            Ok(plan)
        }
    }
}

/// The reset scenarios, in the order in which Kafka's tool checks them.
const ORDER: [&str; 7] = [
    "to-offset",
    "to-earliest",
    "to-latest",
    "shift-by",
    "to-datetime",
    "by-duration",
    "to-current",
];

/// Loads the reset plans from a CSV file. An invalid file exits with code 1, whereas Kafka's tool exits with 0 after
/// any error.
pub(in crate::tools) async fn saved(
    admin: &Admin,
    path: &str,
    groups: &[String],
    named: &[&str],
) -> ToolResult<Plans> {
    let failed = |why: String| {
        let what = "Executing consumer group command failed due to";
        EarlyExit::stdout(format!("\nError: {what} {why}\nNo offset was changed."))
    };
    match saved_offsets::load(admin.client(), path, groups, named).await {
        Ok((plans, warnings)) => {
            warnings.iter().for_each(|text| print_error(&format!("Warning: {text}")));
            Ok(plans)
        }
        Err(Unusable::Unreadable(why)) => {
            Err(failed(format!("java.io.IOException: Unable to read file {path}{why}")))
        }
        Err(Unusable::Invalid(lines)) => Err(failed(lines.join("\n"))),
        Err(Unusable::Client(error)) => Err(of_runtime(error)),
    }
}

pub(in crate::tools) async fn of_file(
    admin: &Admin,
    group: &str,
    file: &Plans,
) -> ToolResult<Plan> {
    let Some(wanted) = file.get(group) else {
        error(&format!("No reset plan for group {group} found."));
        return Ok(Plan::new());
    };
    let wanted = wanted.iter().map(|(key, (offset, _))| (key.clone(), offset.to_wire()));
    within(admin, wanted.collect()).await
}

/// Rejects partitions that do not exist or have no leader.
pub(in crate::tools) async fn there(admin: &Admin, partitions: &Partitions) -> ToolResult<()> {
    let (mut missing, mut leaderless) = (Vec::new(), Vec::new());
    for (topic, index) in partitions {
        let known = admin.client().topic(topic, false).await.map_err(of_runtime)?;
        let name = format!("{topic}-{index}");
        match known.partitions.iter().find(|one| one.index == *index) {
            None => missing.push(name),
            Some(one) if one.leader.is_none() => leaderless.push(name),
            Some(_) => {}
        }
    }
    if !missing.is_empty() {
        let text = format!("The partitions \"{}\" do not exist", missing.join(","));
        return Err(EarlyExit::kafka(ErrorCode::UnknownTopicOrPartition, text));
    }
    if !leaderless.is_empty() {
        let text = format!("The partitions \"{}\" have no leader", leaderless.join(","));
        return Err(EarlyExit::kafka(ErrorCode::LeaderNotAvailable, text));
    }
    Ok(())
}

fn found(offsets: BTreeMap<(String, PartitionIndex), Option<Offset>>) -> Plan {
    offsets.into_iter().filter_map(|(key, offset)| Some((key, offset?))).collect()
}

/// Clamps the requested offsets to the range between the log start and log end offsets.
async fn within(
    admin: &Admin,
    wanted: BTreeMap<(String, PartitionIndex), i64>,
) -> ToolResult<Plan> {
    let partitions: Partitions = wanted.keys().cloned().collect();
    let first = found(ends(admin, &partitions, OffsetSpec::Earliest).await?);
    let last = found(ends(admin, &partitions, OffsetSpec::Latest).await?);
    let bounded = wanted.into_iter().filter_map(|(key, to)| {
        let (low, high) = (first.get(&key)?.to_wire(), last.get(&key)?.to_wire());
        Offset::from_wire(to.min(high).max(low)).map(|offset| (key, offset))
    });
    Ok(bounded.collect())
}

/// The offset of the first record at or after a timestamp, or the latest offset if there is none.
async fn since(admin: &Admin, partitions: &Partitions, millis: i64) -> ToolResult<Plan> {
    let spec = OffsetSpec::At(Timestamp(millis));
    let mut plan = Plan::new();
    let mut empty = Vec::new();
    for (key, offset) in ends(admin, partitions, spec).await? {
        match offset {
            Some(offset) => _ = plan.insert(key, offset),
            None => empty.push(key),
        }
    }
    partition_order(&mut empty, |key| key);
    for (topic, index) in &empty {
        print_line(&format!(
            "\nWarn: Partition {index} from topic {topic} is empty. Falling back to latest known \
             offset."
        ));
    }
    plan.extend(found(ends(admin, &empty, OffsetSpec::Latest).await?));
    Ok(plan)
}

/// Sorts partitions into Java `HashMap` order.
pub(in crate::tools) fn partition_order<T>(
    items: &mut [T],
    key: impl Fn(&T) -> &(String, PartitionIndex),
) {
    hash_order_by(items, 16, |item| {
        let (topic, index) = key(item);
        partition_hash(topic, *index)
    });
}

pub(in crate::tools) fn sorted(plan: &Plan) -> Vec<(&(String, PartitionIndex), &Offset)> {
    let mut rows: Vec<_> = plan.iter().collect();
    partition_order(&mut rows, |row| row.0);
    rows
}

pub(in crate::tools) fn show(plans: &[(String, Plan)]) {
    let group_width = plans.iter().map(|(group, _)| group.len()).max().unwrap_or(0).max(15);
    let topics = plans.iter().flat_map(|(_, plan)| plan.keys());
    let width = topics.map(|(topic, _)| topic.len()).max().unwrap_or(0).max(15);
    let row = |group: &str, topic: &str, partition: &str, offset: &str| {
        format!("\n{group:<group_width$} {topic:<width$} {partition:<10} {offset}")
    };
    let mut text = String::new();
    if !plans.is_empty() {
        text.push_str(&row("GROUP", "TOPIC", "PARTITION", "NEW-OFFSET"));
    }
    for (group, plan) in plans {
        for ((topic, index), offset) in sorted(plan) {
            text.push_str(&row(group, topic, &index.to_string(), &offset.to_string()));
        }
    }
    print_line(&text);
}

pub(in crate::tools) fn export(plans: &[(String, Plan)], single: bool) {
    let mut text = String::new();
    for (group, plan) in plans {
        for ((topic, index), offset) in sorted(plan) {
            let group = if single { String::new() } else { format!("{},", quoted(group)) };
            text.push_str(&format!("{group}{},{index},{offset}\n", quoted(topic)));
        }
    }
    print_line(&text);
}

/// Quotes a CSV cell if necessary.
fn quoted(cell: &str) -> String {
    if cell.contains(['"', ',', '\n', '\r']) {
        return format!("\"{}\"", cell.replace('"', "\"\""));
    }
    cell.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_of_arguments() {
        let text = |argument: &str| match partitions_of(argument) {
            Ok(all) => all.iter().map(|(t, i)| format!("{t}-{i}")).collect::<Vec<_>>().join(" "),
            Err(EarlyExit::Exception { message, .. }) => message,
            Err(other) => format!("{other:?}"),
        };
        assert_eq!(text("t:0,2"), "t-0 t-2");
        assert_eq!(text("t:"), "Invalid topic arg 't:', expected topic name and partitions");
        assert_eq!(text("t:x"), "Invalid partition 'x' specified in topic arg 't:x''");
        assert_eq!(text("a:b:c"), "Invalid topic arg 'a:b:c', expected topic name and partitions");
    }
}
