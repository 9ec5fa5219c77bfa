//! `kafka-streams-groups`: lists, describes and deletes streams groups, manages their offsets, and deletes an
//! application's internal topics.

mod describe;

use std::collections::BTreeSet;

use ottla_client::{Admin, StreamsGroup};
use ottla_console::saved_offsets::Plans;

use super::consumer_groups::reset::{self, Plan};
use super::consumer_groups::{
    ILLEGAL, Partitions, SCENARIOS, at_most_one, available, check_describe, connect,
    delete_offsets, error, of_runtime,
};
use super::group_kinds::{Kind, padded, quoted};
use super::streams_reset::is_internal_of;
use crate::early_exit::{EarlyExit, ToolResult};
use crate::help_or_version;
use crate::joptsimple::{Argument, OptionSpec, Options, flag, with_argument};
use crate::output::print_line;

/// The tool's options.
pub(super) const OPTIONS: &[OptionSpec] = &[
    with_argument(
        "bootstrap-server",
        "server to connect to",
        "REQUIRED: the brokers to connect to.",
    ),
    with_argument("group", "streams group", "The streams group; may be repeated."),
    flag("all-groups", "Apply to all groups."),
    flag("list", "List the groups."),
    flag("describe", "Describe groups and show their lag."),
    flag("delete", "Delete groups that have no active members."),
    flag("reset-offsets", "Reset the offsets of a group that has no active members."),
    flag("delete-offsets", "Delete a group's committed offsets."),
    with_argument("timeout", "timeout (ms)", "The timeout of each call; 30000 by default."),
    with_argument(
        "command-config",
        "command config property file",
        "A properties file with admin client configs.",
    ),
    flag("dry-run", "With --reset-offsets: show the new offsets without committing them."),
    flag("execute", "With --reset-offsets: commit the new offsets."),
    with_argument(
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
        argument: Argument::Optional("String"),
        about: "With --describe: show the group state. With --list: show states, or list only groups in the given states.",
    },
    with_argument(
        "input-topic",
        "topic",
        "An input topic, or topic:0,1 for some of its partitions.",
    ),
    flag(
        "all-input-topics",
        "Apply to all input topics for which the group has committed offsets.",
    ),
    flag("export", "With --reset-offsets: print CSV."),
    with_argument("to-offset", "offset", "Reset to this offset."),
    with_argument(
        "from-file",
        "path to CSV file",
        "Reset to the offsets in a CSV file, in the format of --export.",
    ),
    with_argument(
        "by-duration",
        "duration",
        "Reset to the offsets at this duration before now: PnDTnHnMnS",
    ),
    flag("to-current", "Reset to the current offset."),
    with_argument(
        "shift-by",
        "number-of-offsets",
        "Shift the offsets by this amount, which may be negative.",
    ),
    with_argument(
        "delete-internal-topic",
        "String",
        "With --reset-offsets --execute: also delete this internal topic.",
    ),
    flag(
        "delete-all-internal-topics",
        "With --delete or --reset-offsets: also delete the changelog and repartition topics.",
    ),
];

const KIND: Kind = Kind {
    name: "streams",
    states: &["Empty", "NotReady", "Stable", "Assigning", "Reconciling", "Dead"],
    other: "does not exist or is not a streams group",
};
const ACTIONS: [&str; 5] = ["list", "describe", "delete", "reset-offsets", "delete-offsets"];
const ALL_INTERNAL: &str = "delete-all-internal-topics";

/// Runs the tool.
pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options =
        Options::parse(OPTIONS, arguments).and_then(available).map_err(EarlyExit::stderr)?;
    help_or_version(&options, "This tool helps to list, or describe streams groups.")?;
    check(&options).map_err(EarlyExit::Usage)?;
    act(&options).await.map_err(|exit| match exit {
        EarlyExit::Exception { class, message } if class == ILLEGAL => EarlyExit::Usage(message),
        EarlyExit::Exception { message, .. } => EarlyExit::stdout(format!(
            "\nError: Executing streams group command failed due to {message}"
        )),
        other => other,
    })
}

fn check(options: &Options) -> Result<(), String> {
    options.require(&["bootstrap-server"])?;
    let (has, count) = (|name| options.has(name), |names: &[&str]| options.count(names));
    if has("describe") {
        check_describe(options)?;
    }
    let (deletes, resets, modes) =
        (has("delete"), has("reset-offsets"), count(&["execute", "dry-run"]));
    let (groups, inputs) =
        (count(&["group", "all-groups"]), count(&["input-topic", "all-input-topics"]));
    let complaints = [
        (
            deletes && groups == 0,
            "Option [delete] takes one of these options: [all-groups], [group]",
        ),
        (
            deletes && 0 < inputs,
            "Kafka Streams does not support topic-specific offset deletion from a streams group.",
        ),
        (
            has("delete-offsets") && (inputs == 0 || !has("group")),
            "Option [delete-offsets] takes the [group] and one of these options: [all-input-topics], [input-topic]",
        ),
        (
            has("delete-offsets") && 1 < options.all("group").len(),
            "Option [delete-offsets] supports only one [group] at a time",
        ),
        (
            resets && modes == 2,
            "Option [reset-offsets] only accepts one of [execute] and [dry-run]",
        ),
        (resets && modes == 0, "Option [reset-offsets] takes the option: [execute] or [dry-run]"),
        (
            resets && groups == 0,
            "Option [reset-offsets] takes one of these options: [all-groups], [group]",
        ),
        (
            has(ALL_INTERNAL) && !resets && !deletes,
            "Option [delete-all-internal-topics] takes one of these options: [delete], [reset-offsets]",
        ),
        (
            has(ALL_INTERNAL) && resets && !has("execute"),
            "Option [delete-all-internal-topics] takes [execute] when [reset-offsets] is used.",
        ),
        (
            has("delete-internal-topic") && !(resets && has("execute")),
            "Option [delete-internal-topic] takes [reset-offsets] when [execute] is used.",
        ),
        (0 < modes && !resets, "Only Option [reset-offsets] accepts [execute] or [dry-run]"),
    ];
    if let Some((_, text)) = complaints.iter().find(|(applies, _)| *applies) {
        return Err((*text).to_owned());
    }
    at_most_one(options, &SCENARIOS)?;
    options.exclude("group", &["all-groups", "list"])?;
    options.exclude("input-topic", &["list", "describe", "delete"])?;
    match count(&ACTIONS) {
        1 => Ok(()),
        _ => Err("Command must include exactly one action: --list, --describe, --delete, --reset-offsets, or --delete-offsets.".to_owned()),
    }
}

async fn act(options: &Options) -> ToolResult<()> {
    let admin = &connect(options)?;
    if options.has("list") {
        return KIND.list(admin, options).await;
    }
    let ids = KIND.chosen(admin, options).await?;
    match options.any_of(&ACTIONS) {
        Some("describe") => {
            for id in ids {
                describe::show(admin, &described(admin, &id).await?, options).await?;
            }
            Ok(())
        }
        Some("delete") => delete(admin, ids, options.has(ALL_INTERNAL)).await,
        Some("reset-offsets") => reset_offsets(admin, &ids, options).await,
        _ => {
            let id = options.one("group")?.unwrap_or_default();
            let mut topics =
                Vec::from_iter(options.all("input-topic").into_iter().map(str::to_owned));
            if options.has("all-input-topics") {
                topics = inputs(admin, id)
                    .await?
                    .iter()
                    .map(|(topic, index)| format!("{topic}:{index}"))
                    .collect();
            }
            delete_offsets(admin, id, &Vec::from_iter(topics.iter().map(String::as_str))).await
        }
    }
}

async fn described(admin: &Admin, id: &str) -> ToolResult<StreamsGroup> {
    match admin.describe_streams_group(id).await.map_err(EarlyExit::of_future)? {
        Some(group) => Ok(group),
        None => Err(KIND.not_found(admin, id).await),
    }
}

/// The source topic partitions for which the group has committed offsets.
async fn inputs(admin: &Admin, id: &str) -> ToolResult<Partitions> {
    let group = described(admin, id).await?;
    let is_source =
        |topic: &String| group.subtopologies.values().any(|it| it.sources.contains(topic));
    Ok(admin
        .group_offsets(id)
        .await
        .map_err(of_runtime)?
        .into_keys()
        .filter(|it| is_source(&it.0))
        .collect())
}

/// The internal topics that belong only to this application. Excludes source topics, which may double as changelogs,
/// and topics that are not named like its internal topics, which may be shared.
fn internal_topics(group: &StreamsGroup) -> Vec<&str> {
    let (id, parts) = (&group.group.id, group.subtopologies.values());
    let all = BTreeSet::from_iter(
        parts.clone().flat_map(|it| it.repartitions.iter().chain(&it.changelogs)),
    );
    let own = all.into_iter().filter(|topic| !parts.clone().any(|it| it.sources.contains(topic)));
    let (own, other): (Vec<_>, Vec<_>) =
        own.map(String::as_str).partition(|topic| is_internal_of(id, topic));
    for topic in other {
        error(&format!(
            "The internal topic '{topic}' is not inferred as internal and thus will not be deleted with the group '{id}'."
        ));
    }
    own
}

/// Deletes the topics; returns the first error message, if any.
async fn delete_topics(admin: &Admin, topics: &[&str]) -> Option<String> {
    let failure = match admin.delete_topics(topics).await {
        Ok(results) => results.into_iter().find_map(Result::err)?.into(),
        Err(failure) => failure,
    };
    Some(EarlyExit::of_future(failure).text())
}

async fn delete(admin: &Admin, ids: Vec<String>, with_topics: bool) -> ToolResult<()> {
    // Describe the groups first, since the topology is deleted with the group.
    let mut groups = Vec::new();
    for id in ids.iter().filter(|_| with_topics) {
        groups.extend(admin.describe_streams_group(id).await.map_err(EarlyExit::of_future)?);
    }
    let deleted = KIND.delete(admin, ids, ".").await?;
    let (mut cleaned, mut failed) = (Vec::new(), Vec::new());
    for group in groups.iter().filter(|it| deleted.contains(&it.group.id)) {
        let (id, topics) = (&group.group.id, internal_topics(group));
        if topics.is_empty() {
            continue;
        }
        match delete_topics(admin, &topics).await {
            None => cleaned.push(id.clone()),
            Some(why) => failed.push(format!(
                "* Internal topics of the streams group '{id}' could not be deleted due to: {why}"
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
            quoted(&cleaned)
        ));
    }
    Ok(())
}

async fn reset_offsets(admin: &Admin, ids: &[String], options: &Options) -> ToolResult<()> {
    let file = match options.one("from-file")? {
        Some(path) => reset::saved(admin, path, ids, &options.all("group")).await?,
        None => Plans::new(),
    };
    let mut plans = Vec::new();
    for id in ids {
        plans.push((id.clone(), reset_one(admin, id, options, &file).await?));
    }
    if options.has("export") {
        reset::export(&plans, options.all("group").len() == 1);
        return Ok(());
    }
    let row = |cells: [&str; 4]| print_line(&padded(&[30, 30, 10, 15], &cells));
    print_line("");
    plans.first().into_iter().for_each(|_| row(["GROUP", "TOPIC", "PARTITION", "NEW-OFFSET"]));
    for (id, plan) in &plans {
        for ((topic, index), offset) in reset::sorted(plan) {
            row([id, topic, &index.to_string(), &offset.to_string()]);
        }
    }
    Ok(())
}

async fn reset_one(admin: &Admin, id: &str, options: &Options, file: &Plans) -> ToolResult<Plan> {
    let group = admin.describe_streams_group(id).await.map_err(of_runtime)?;
    if let Some(state) = group.as_ref().map(|it| &it.group.state).filter(|state| *state != "Empty")
    {
        error(&format!(
            "Assignments can only be reset if the group '{id}' is inactive, but the current state is {state}."
        ));
        return Ok(Plan::new());
    }
    let plan = if options.has("from-file") {
        reset::of_file(admin, id, file).await?
    } else {
        reset::plan(admin, options, id, scope(admin, id, options).await?).await?
    };
    if !options.has("execute") || plan.is_empty() {
        return Ok(plan);
    }
    admin.alter_group_offsets(id, &plan).await?;
    let topics = match &group {
        Some(group) if options.has(ALL_INTERNAL) => internal_topics(group),
        Some(_) => options.all("delete-internal-topic"),
        None => Vec::new(),
    };
    if !topics.is_empty()
        && let Some(why) = delete_topics(admin, &topics).await
    {
        error(&format!("Deleting internal topics for group '{id}' failed due to {why}"));
    }
    Ok(plan)
}

async fn scope(admin: &Admin, id: &str, options: &Options) -> ToolResult<Partitions> {
    if options.has("all-input-topics") {
        return inputs(admin, id).await;
    }
    if !options.has("input-topic") {
        return Err(EarlyExit::Usage(
            "One of the reset scopes should be defined: --all-input-topics, --input-topic."
                .to_owned(),
        ));
    }
    let partitions = reset::named(admin, options.all("input-topic")).await?;
    reset::there(admin, &partitions).await?;
    let committed = admin.group_offsets(id).await.map_err(of_runtime)?;
    if partitions.iter().all(|it| committed.contains_key(it)) {
        return Ok(partitions);
    }
    error(&format!("One or more topics are not part of the group '{id}'."));
    Ok(Vec::new())
}
