//! `kafka-consumer-groups --reset-offsets`: changes the committed offsets of inactive groups.

use std::collections::BTreeMap;

use ottla_cli_support::offset_reset::{self, PartitionOffsets, ResetTarget};
use ottla_cli_support::saved_offsets::{self, LoadOffsetsError, OffsetsByGroup};
use ottla_client::Admin;
use ottla_types::{ErrorCode, Offset, PartitionIndex, Timestamp};

use super::{
    Partitions, RESET_SCENARIOS, distinct_selected_groups, print_group_error, runtime_exception,
};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::java::{HASH_MAP_CAPACITY, partition_hash, sort_in_hash_map_order_by};
use crate::java_time::{now, parse_datetime_ms, parse_duration_ms};
use crate::joptsimple::Options;
use crate::output::{print_error, print_line};

/// The new offsets for one group.
pub(in crate::tools) type ResetPlan = PartitionOffsets;

/// Plans the new offsets, commits them with `--execute`, and prints them.
pub(super) async fn run(admin: &Admin, options: &Options) -> ToolResult<()> {
    let groups = distinct_selected_groups(admin, options).await?;
    let file_plans = match options.value("from-file")? {
        Some(path) => load_reset_plans(admin, path, &groups, &options.values("group")).await?,
        None => OffsetsByGroup::new(),
    };

    let mut plans = Vec::new();
    for group in groups {
        let state = match admin.describe_group(&group).await {
            Ok(description) => description.state,
            Err(failure) if failure.code() == Some(ErrorCode::GroupIdNotFound) => "Dead".to_owned(),
            Err(failure) => return Err(runtime_exception(failure)),
        };
        let plan = if ["Empty", "Dead"].contains(&state.as_str()) {
            reset_group(admin, options, &group, &file_plans).await?
        } else {
            print_group_error(&format!(
                "Assignments can only be reset if the group '{group}' is inactive, but the current \
                 state is {state}."
            ));
            ResetPlan::new()
        };
        plans.push((group, plan));
    }

    if options.has("export") {
        print_csv(&plans, options.values("group").len() == 1);
    } else {
        print_plans(&plans);
    }
    Ok(())
}

async fn reset_group(
    admin: &Admin,
    options: &Options,
    group: &str,
    file_plans: &OffsetsByGroup,
) -> ToolResult<ResetPlan> {
    let plan = match options.has("from-file") {
        true => plan_from_file(admin, group, file_plans).await?,
        false => {
            let partitions = partitions_in_scope(admin, options, group).await?;
            plan_reset(admin, options, group, partitions).await?
        }
    };
    if options.has("execute") && !plan.is_empty() {
        admin.alter_group_offsets(group, &plan).await?;
    }
    Ok(plan)
}

async fn partitions_in_scope(
    admin: &Admin,
    options: &Options,
    group: &str,
) -> ToolResult<Partitions> {
    if options.has("all-topics") {
        let offsets = admin.group_offsets(group).await.map_err(runtime_exception)?;
        return Ok(offsets.into_keys().collect());
    }
    if !options.has("topic") {
        return Err(EarlyExit::Usage(
            "One of the reset scopes should be defined: --all-topics, --topic.".to_owned(),
        ));
    }
    expand_topic_arguments(admin, options.values("topic")).await
}

/// Expands `--topic` arguments to partitions. Each is a topic name, or `topic:0,1`.
pub(in crate::tools) async fn expand_topic_arguments(
    admin: &Admin,
    topics: Vec<&str>,
) -> ToolResult<Partitions> {
    let mut partitions = Vec::new();
    let (with_partitions, without_partitions): (Vec<&str>, Vec<&str>) =
        topics.into_iter().partition(|topic| topic.contains(':'));
    for topic in with_partitions {
        partitions.extend(parse_topic_partitions(topic)?);
    }
    for topic in without_partitions {
        let metadata = admin.client().refreshed_topic(topic, false).await?;
        partitions.extend(
            metadata.partitions.iter().map(|partition| (topic.to_owned(), partition.index)),
        );
    }
    Ok(partitions)
}

/// Parses a `topic:0,1` argument.
pub(super) fn parse_topic_partitions(argument: &str) -> ToolResult<Partitions> {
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

pub(in crate::tools) async fn plan_reset(
    admin: &Admin,
    options: &Options,
    group: &str,
    partitions: Partitions,
) -> ToolResult<ResetPlan> {
    ensure_partitions_have_leaders(admin, &partitions).await?;
    let committed = async || -> ToolResult<ResetPlan> {
        let offsets = admin.group_offsets(group).await.map_err(runtime_exception)?;
        Ok(offsets.into_iter().map(|(key, current)| (key, current.offset)).collect())
    };
    let Some(scenario) = options.first_present(&SCENARIO_PRECEDENCE) else {
        let scenarios = RESET_SCENARIOS.map(|name| format!("[{name}]")).join(", ");
        return Err(EarlyExit::Usage(format!(
            "Option '[reset-offsets]' requires one of the following scenarios: [{scenarios}]"
        )));
    };
    let number = || options.number::<i64>(scenario).map(Option::unwrap_or_default);
    let text = || options.value(scenario).map(Option::unwrap_or_default);
    let target = match scenario {
        "to-offset" => {
            ResetTarget::offset(&partitions, Offset::from_wire(number()?).unwrap_or(Offset::ZERO))
        }
        "to-earliest" => ResetTarget::Earliest,
        "to-latest" => ResetTarget::Latest,
        "shift-by" => {
            let by = number()?;
            ResetTarget::shift(&partitions, &committed().await?, by).map_err(|(topic, index)| {
                EarlyExit::illegal_argument(format!(
                    "Cannot shift offset for partition {topic}-{index} since there is no current \
                     committed offset"
                ))
            })?
        }
        "to-datetime" => ResetTarget::Timestamp(Timestamp(parse_datetime_ms(text()?)?)),
        "by-duration" => {
            ResetTarget::Timestamp(Timestamp(now().saturating_sub(parse_duration_ms(text()?)?)))
        }
        _ => ResetTarget::Committed(committed().await?),
    };
    plan_for_target(admin, &partitions, target).await
}

async fn plan_for_target(
    admin: &Admin,
    partitions: &Partitions,
    target: ResetTarget,
) -> ToolResult<ResetPlan> {
    let warns_of_fallback = matches!(target, ResetTarget::Timestamp(_));
    let planned = offset_reset::plan(admin, partitions, target).await;
    let (plan, mut empty) = planned.map_err(runtime_exception)?;
    if warns_of_fallback {
        sort_in_hash_order(&mut empty, |key| key);
        for (topic, index) in &empty {
            print_line(&format!(
                "\nWarn: Partition {index} from topic {topic} is empty. Falling back to latest known \
                 offset."
            ));
        }
    }
    Ok(plan)
}

/// The reset scenarios, in the order in which Kafka's tool checks them.
const SCENARIO_PRECEDENCE: [&str; 7] = [
    "to-offset",
    "to-earliest",
    "to-latest",
    "shift-by",
    "to-datetime",
    "by-duration",
    "to-current",
];

/// Loads the reset plans from a CSV file. If the file is unreadable or invalid, this tool exits with code 1, whereas
/// Kafka's exits with 0.
pub(in crate::tools) async fn load_reset_plans(
    admin: &Admin,
    path: &str,
    groups: &[String],
    group_options: &[&str],
) -> ToolResult<OffsetsByGroup> {
    let file_error = |reason: String| {
        let prefix = "Executing consumer group command failed due to";
        EarlyExit::fail_with_stdout(format!("\nError: {prefix} {reason}\nNo offset was changed."))
    };
    match saved_offsets::load(admin.client(), path, groups, group_options).await {
        Ok((plans, warnings)) => {
            warnings.iter().for_each(|text| print_error(&format!("Warning: {text}")));
            Ok(plans)
        }
        Err(LoadOffsetsError::Unreadable(reason)) => {
            Err(file_error(format!("java.io.IOException: Unable to read file {path}{reason}")))
        }
        Err(LoadOffsetsError::Invalid(lines)) => Err(file_error(lines.join("\n"))),
        Err(LoadOffsetsError::Client(error)) => Err(runtime_exception(error)),
    }
}

pub(in crate::tools) async fn plan_from_file(
    admin: &Admin,
    group: &str,
    file_plans: &OffsetsByGroup,
) -> ToolResult<ResetPlan> {
    let Some(requested) = file_plans.get(group) else {
        print_group_error(&format!("No reset plan for group {group} found."));
        return Ok(ResetPlan::new());
    };
    let partitions = requested.keys().cloned().collect();
    ensure_partitions_have_leaders(admin, &partitions).await?;
    plan_for_target(admin, &partitions, ResetTarget::Explicit(requested.clone())).await
}

/// Rejects partitions that do not exist or have no leader.
pub(in crate::tools) async fn ensure_partitions_have_leaders(
    admin: &Admin,
    partitions: &Partitions,
) -> ToolResult<()> {
    let mut missing = Vec::new();
    let mut leaderless = Vec::new();
    let mut topics = BTreeMap::new();
    for (topic, index) in partitions {
        if !topics.contains_key(topic) {
            let metadata = admin.client().topic(topic, false).await.map_err(runtime_exception)?;
            topics.insert(topic, metadata);
        }
        let name = format!("{topic}-{index}");
        match topics.get(topic).and_then(|metadata| metadata.partition(*index)) {
            None => missing.push(name),
            Some(partition) if partition.leader.is_none() => leaderless.push(name),
            Some(_) => {}
        }
    }
    if !missing.is_empty() {
        let text = format!("The partitions \"{}\" do not exist", missing.join(","));
        return Err(EarlyExit::from_error_code(ErrorCode::UnknownTopicOrPartition, text));
    }
    if !leaderless.is_empty() {
        let text = format!("The partitions \"{}\" have no leader", leaderless.join(","));
        return Err(EarlyExit::from_error_code(ErrorCode::LeaderNotAvailable, text));
    }
    Ok(())
}

/// Sorts partitions into Java `HashMap` order.
pub(in crate::tools) fn sort_in_hash_order<T>(
    items: &mut [T],
    key: impl Fn(&T) -> &(String, PartitionIndex),
) {
    sort_in_hash_map_order_by(items, HASH_MAP_CAPACITY, |item| {
        let (topic, index) = key(item);
        partition_hash(topic, *index)
    });
}

pub(in crate::tools) fn rows_in_hash_order(
    plan: &ResetPlan,
) -> Vec<(&(String, PartitionIndex), &Offset)> {
    let mut rows: Vec<_> = plan.iter().collect();
    sort_in_hash_order(&mut rows, |row| row.0);
    rows
}

pub(in crate::tools) fn print_plans(plans: &[(String, ResetPlan)]) {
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
        for ((topic, index), offset) in rows_in_hash_order(plan) {
            text.push_str(&row(group, topic, &index.to_string(), &offset.to_string()));
        }
    }
    print_line(&text);
}

pub(in crate::tools) fn print_csv(plans: &[(String, ResetPlan)], single_group: bool) {
    let mut text = String::new();
    for (group, plan) in plans {
        for ((topic, index), offset) in rows_in_hash_order(plan) {
            let group =
                if single_group { String::new() } else { format!("{},", csv_escape(group)) };
            text.push_str(&format!("{group}{},{index},{offset}\n", csv_escape(topic)));
        }
    }
    print_line(&text);
}

fn csv_escape(cell: &str) -> String {
    if cell.contains(['"', ',', '\n', '\r']) {
        return format!("\"{}\"", cell.replace('"', "\"\""));
    }
    cell.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_topic_partition_arguments() {
        let text = |argument: &str| match parse_topic_partitions(argument) {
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
