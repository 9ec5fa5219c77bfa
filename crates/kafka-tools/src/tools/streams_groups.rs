//! `kafka-streams-groups`: lists, describes and deletes streams groups, manages their offsets, and deletes an
//! application's internal topics.

mod describe;

use std::collections::BTreeSet;

use ottla_cli_support::saved_offsets::OffsetsByGroup;
use ottla_client::{Admin, StreamsGroup};

use super::consumer_groups::reset::{self, ResetPlan};
use super::consumer_groups::{
    ILLEGAL_ARGUMENT, Partitions, RESET_SCENARIOS, check_at_most_one, check_describe,
    check_options_match_action, connect, delete_offsets, print_group_error, runtime_exception,
};
use super::group_types::{GroupType, format_row, quoted_list};
use super::streams_reset::is_internal_topic_of;
use crate::early_exit::{EarlyExit, ToolResult};
use crate::handle_help_or_version;
use crate::joptsimple::{ArgumentKind, OptionSpec, Options, flag, option_with_argument};
use crate::output::print_line;

pub(super) const OPTIONS: &[OptionSpec] = &[
    option_with_argument(
        "bootstrap-server",
        "server to connect to",
        "REQUIRED: the brokers to connect to.",
    ),
    option_with_argument("group", "streams group", "The streams group; may be repeated."),
    flag("all-groups", "Apply to all groups."),
    flag("list", "List the groups."),
    flag("describe", "Describe groups and show their lag."),
    flag("delete", "Delete groups that have no active members."),
    flag("reset-offsets", "Reset the offsets of a group that has no active members."),
    flag("delete-offsets", "Delete a group's committed offsets."),
    option_with_argument("timeout", "timeout (ms)", "The timeout of each call; 30000 by default."),
    option_with_argument(
        "command-config",
        "command config property file",
        "A properties file with admin client configs.",
    ),
    flag("dry-run", "With --reset-offsets: show the new offsets without committing them."),
    flag("execute", "With --reset-offsets: commit the new offsets."),
    option_with_argument(
        "to-datetime",
        "datetime",
        "Reset to the offsets at this time: YYYY-MM-DDThh:mm:ss.sss",
    ),
    flag("to-earliest", "Reset to the earliest offset."),
    flag("to-latest", "Reset to the latest offset."),
    flag("members", "With --describe: show the members."),
    flag("offsets", "With --describe: show the offsets (the default)."),
    flag("verbose", "With --describe: show more detail."),
    OptionSpec {
        name: "state",
        argument: ArgumentKind::Optional("String"),
        about: "With --describe: show the group state. With --list: show states, or list only groups in the given states.",
    },
    option_with_argument(
        "input-topic",
        "topic",
        "An input topic, or topic:0,1 for some of its partitions.",
    ),
    flag(
        "all-input-topics",
        "Apply to all input topics for which the group has committed offsets.",
    ),
    flag("export", "With --reset-offsets: print CSV."),
    option_with_argument("to-offset", "offset", "Reset to this offset."),
    option_with_argument(
        "from-file",
        "path to CSV file",
        "Reset to the offsets in a CSV file, in the format of --export.",
    ),
    option_with_argument(
        "by-duration",
        "duration",
        "Reset to the offsets at this duration before now: PnDTnHnMnS",
    ),
    flag("to-current", "Reset to the current offset."),
    option_with_argument(
        "shift-by",
        "number-of-offsets",
        "Shift the offsets by this amount, which may be negative.",
    ),
    option_with_argument(
        "delete-internal-topic",
        "String",
        "With --reset-offsets --execute: also delete this internal topic.",
    ),
    flag(
        "delete-all-internal-topics",
        "With --delete or --reset-offsets: also delete the changelog and repartition topics.",
    ),
];

const GROUP_TYPE: GroupType = GroupType {
    name: "streams",
    states: &["Empty", "NotReady", "Stable", "Assigning", "Reconciling", "Dead"],
    wrong_type_message: "does not exist or is not a streams group",
};
const ACTIONS: [&str; 5] = ["list", "describe", "delete", "reset-offsets", "delete-offsets"];
const DELETE_ALL_INTERNAL_TOPICS: &str = "delete-all-internal-topics";

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments)
        .and_then(check_options_match_action)
        .map_err(EarlyExit::fail_with_stderr)?;
    handle_help_or_version(&options, "This tool helps to list, or describe streams groups.")?;
    check_options(&options).map_err(EarlyExit::Usage)?;
    execute(&options).await.map_err(|exit| match exit {
        EarlyExit::Exception { class, message } if class == ILLEGAL_ARGUMENT => {
            EarlyExit::Usage(message)
        }
        EarlyExit::Exception { message, .. } => EarlyExit::fail_with_stdout(format!(
            "\nError: Executing streams group command failed due to {message}"
        )),
        other => other,
    })
}

fn check_options(options: &Options) -> Result<(), String> {
    options.require(&["bootstrap-server"])?;

    let has = |name| options.has(name);
    let count = |names: &[&str]| options.count(names);
    if has("describe") {
        check_describe(options)?;
    }

    let is_delete = has("delete");
    let is_reset = has("reset-offsets");
    let modes = count(&["execute", "dry-run"]);
    let groups = count(&["group", "all-groups"]);
    let inputs = count(&["input-topic", "all-input-topics"]);
    let violations = [
        (
            is_delete && groups == 0,
            "Option [delete] takes one of these options: [all-groups], [group]",
        ),
        (
            is_delete && inputs > 0,
            "Kafka Streams does not support topic-specific offset deletion from a streams group.",
        ),
        (
            has("delete-offsets") && (inputs == 0 || !has("group")),
            "Option [delete-offsets] takes the [group] and one of these options: [all-input-topics], [input-topic]",
        ),
        (
            has("delete-offsets") && options.values("group").len() > 1,
            "Option [delete-offsets] supports only one [group] at a time",
        ),
        (
            is_reset && modes == 2,
            "Option [reset-offsets] only accepts one of [execute] and [dry-run]",
        ),
        (is_reset && modes == 0, "Option [reset-offsets] takes the option: [execute] or [dry-run]"),
        (
            is_reset && groups == 0,
            "Option [reset-offsets] takes one of these options: [all-groups], [group]",
        ),
        (
            has(DELETE_ALL_INTERNAL_TOPICS) && !is_reset && !is_delete,
            "Option [delete-all-internal-topics] takes one of these options: [delete], [reset-offsets]",
        ),
        (
            has(DELETE_ALL_INTERNAL_TOPICS) && is_reset && !has("execute"),
            "Option [delete-all-internal-topics] takes [execute] when [reset-offsets] is used.",
        ),
        (
            has("delete-internal-topic") && !(is_reset && has("execute")),
            "Option [delete-internal-topic] takes [reset-offsets] when [execute] is used.",
        ),
        (modes > 0 && !is_reset, "Only Option [reset-offsets] accepts [execute] or [dry-run]"),
    ];
    if let Some((_, text)) = violations.iter().find(|(applies, _)| *applies) {
        return Err((*text).to_owned());
    }

    check_at_most_one(options, &RESET_SCENARIOS)?;
    options.check_mutually_exclusive("group", &["all-groups", "list"])?;
    options.check_mutually_exclusive("input-topic", &["list", "describe", "delete"])?;

    match count(&ACTIONS) {
        1 => Ok(()),
        _ => Err("Command must include exactly one action: --list, --describe, --delete, --reset-offsets, or --delete-offsets.".to_owned()),
    }
}

async fn execute(options: &Options) -> ToolResult<()> {
    let admin = &connect(options)?;
    if options.has("list") {
        return GROUP_TYPE.list(admin, options).await;
    }

    let ids = GROUP_TYPE.selected_groups(admin, options).await?;
    match options.first_present(&ACTIONS) {
        Some("describe") => {
            for id in ids {
                describe::print_group(admin, &describe_group(admin, &id).await?, options).await?;
            }
            Ok(())
        }
        Some("delete") => delete(admin, ids, options.has(DELETE_ALL_INTERNAL_TOPICS)).await,
        Some("reset-offsets") => reset_offsets(admin, &ids, options).await,
        // The remaining action is `delete-offsets`.
        _ => delete_input_offsets(admin, options).await,
    }
}

async fn delete_input_offsets(admin: &Admin, options: &Options) -> ToolResult<()> {
    let id = options.value("group")?.unwrap_or_default();
    if !options.has("all-input-topics") {
        return delete_offsets(admin, id, &options.values("input-topic")).await;
    }

    let partitions = input_partitions(admin, id).await?;
    let arguments: Vec<String> =
        partitions.iter().map(|(topic, index)| format!("{topic}:{index}")).collect();
    delete_offsets(admin, id, &Vec::from_iter(arguments.iter().map(String::as_str))).await
}

async fn describe_group(admin: &Admin, id: &str) -> ToolResult<StreamsGroup> {
    match admin.describe_streams_group(id).await.map_err(EarlyExit::execution_exception)? {
        Some(group) => Ok(group),
        None => Err(GROUP_TYPE.not_found_error(admin, id).await),
    }
}

/// The source topic partitions for which the group has committed offsets.
async fn input_partitions(admin: &Admin, id: &str) -> ToolResult<Partitions> {
    let group = describe_group(admin, id).await?;
    let is_source =
        |topic: &String| group.subtopologies.values().any(|it| it.sources.contains(topic));
    Ok(admin
        .group_offsets(id)
        .await
        .map_err(runtime_exception)?
        .into_keys()
        .filter(|it| is_source(&it.0))
        .collect())
}

/// The repartition and changelog topics that are safe to delete with the group. Excludes source topics reused as
/// changelogs. Also excludes, with an error message, topics not named after the application, since they may be shared.
fn internal_topics(group: &StreamsGroup) -> Vec<&str> {
    let id = &group.group.id;
    let subtopologies = group.subtopologies.values();
    let all = BTreeSet::from_iter(
        subtopologies.clone().flat_map(|it| it.repartitions.iter().chain(&it.changelogs)),
    );
    let internal =
        all.into_iter().filter(|topic| !subtopologies.clone().any(|it| it.sources.contains(topic)));
    let (internal, skipped): (Vec<_>, Vec<_>) =
        internal.map(String::as_str).partition(|topic| is_internal_topic_of(id, topic));

    for topic in skipped {
        print_group_error(&format!(
            "The internal topic '{topic}' is not inferred as internal and thus will not be deleted with the group '{id}'."
        ));
    }
    internal
}

/// Deletes the topics; returns the first error message, if any.
async fn delete_topics(admin: &Admin, topics: &[&str]) -> Option<String> {
    let failure = match admin.delete_topics(topics).await {
        Ok(results) => results.into_iter().find_map(Result::err)?.into(),
        Err(failure) => failure,
    };
    Some(EarlyExit::execution_exception(failure).into_message())
}

async fn delete(admin: &Admin, ids: Vec<String>, with_topics: bool) -> ToolResult<()> {
    // Describe the groups first, since the topology is deleted with the group.
    let mut groups = Vec::new();
    if with_topics {
        for id in &ids {
            groups.extend(
                admin.describe_streams_group(id).await.map_err(EarlyExit::execution_exception)?,
            );
        }
    }

    let line_suffix = ".";
    let deleted = GROUP_TYPE.delete(admin, ids, line_suffix).await?;

    let mut cleaned = Vec::new();
    let mut failed = Vec::new();
    for group in groups.iter().filter(|it| deleted.contains(&it.group.id)) {
        let id = &group.group.id;
        let topics = internal_topics(group);
        if topics.is_empty() {
            continue;
        }
        match delete_topics(admin, &topics).await {
            None => cleaned.push(id.clone()),
            Some(reason) => failed.push(format!(
                "* Internal topics of the streams group '{id}' could not be deleted due to: {reason}"
            )),
        }
    }

    if !failed.is_empty() {
        print_line(&format!(
            "Deletion of some associated internal topics failed:\n{}",
            failed.join("\n")
        ));
    } else if !cleaned.is_empty() {
        print_line(&format!(
            "Deletion of associated internal topics of the streams groups ({}) was successful.",
            quoted_list(&cleaned)
        ));
    }

    Ok(())
}

async fn reset_offsets(admin: &Admin, ids: &[String], options: &Options) -> ToolResult<()> {
    let file_plans = match options.value("from-file")? {
        Some(path) => reset::load_reset_plans(admin, path, ids, &options.values("group")).await?,
        None => OffsetsByGroup::new(),
    };

    let mut plans = Vec::new();
    for id in ids {
        plans.push((id.clone(), reset_group(admin, id, options, &file_plans).await?));
    }

    if options.has("export") {
        reset::print_csv(&plans, options.values("group").len() == 1);
        return Ok(());
    }

    let row = |cells: [&str; 4]| print_line(&format_row(&[30, 30, 10, 15], &cells));
    print_line("");
    if !plans.is_empty() {
        row(["GROUP", "TOPIC", "PARTITION", "NEW-OFFSET"]);
    }
    for (id, plan) in &plans {
        for ((topic, index), offset) in reset::rows_in_hash_order(plan) {
            row([id, topic, &index.to_string(), &offset.to_string()]);
        }
    }
    Ok(())
}

/// Plans a group's new offsets. With `--execute`, commits them and deletes the requested internal topics. The plan is
/// empty if the group is active.
async fn reset_group(
    admin: &Admin,
    id: &str,
    options: &Options,
    file_plans: &OffsetsByGroup,
) -> ToolResult<ResetPlan> {
    let group = admin.describe_streams_group(id).await.map_err(runtime_exception)?;
    if let Some(streams) = &group
        && streams.group.state != "Empty"
    {
        let state = &streams.group.state;
        print_group_error(&format!(
            "Assignments can only be reset if the group '{id}' is inactive, but the current state is {state}."
        ));
        return Ok(ResetPlan::new());
    }

    let plan = if options.has("from-file") {
        reset::plan_from_file(admin, id, file_plans).await?
    } else {
        reset::plan_reset(admin, options, id, partitions_in_scope(admin, id, options).await?)
            .await?
    };
    if !options.has("execute") || plan.is_empty() {
        return Ok(plan);
    }

    admin.alter_group_offsets(id, &plan).await?;

    let topics = match &group {
        Some(group) if options.has(DELETE_ALL_INTERNAL_TOPICS) => internal_topics(group),
        Some(_) => options.values("delete-internal-topic"),
        None => Vec::new(),
    };
    if !topics.is_empty()
        && let Some(reason) = delete_topics(admin, &topics).await
    {
        print_group_error(&format!(
            "Deleting internal topics for group '{id}' failed due to {reason}"
        ));
    }

    Ok(plan)
}

async fn partitions_in_scope(admin: &Admin, id: &str, options: &Options) -> ToolResult<Partitions> {
    if options.has("all-input-topics") {
        return input_partitions(admin, id).await;
    }
    if !options.has("input-topic") {
        return Err(EarlyExit::Usage(
            "One of the reset scopes should be defined: --all-input-topics, --input-topic."
                .to_owned(),
        ));
    }

    let partitions = reset::expand_topic_arguments(admin, options.values("input-topic")).await?;
    reset::ensure_partitions_have_leaders(admin, &partitions).await?;
    let committed = admin.group_offsets(id).await.map_err(runtime_exception)?;
    if partitions.iter().all(|it| committed.contains_key(it)) {
        return Ok(partitions);
    }

    print_group_error(&format!("One or more topics are not part of the group '{id}'."));
    Ok(Vec::new())
}
