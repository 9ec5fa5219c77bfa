//! `kafka-consumer-groups`: lists, describes and deletes groups, and resets or deletes their offsets.
//!
//! Like Kafka's tool, it exits with 0 after a broker error.

pub(super) mod describe;
pub(super) mod reset;

use std::collections::{BTreeMap, HashSet};

use ottla_client::{Admin, ClientError, GroupListing};
use ottla_types::{ErrorCode, PartitionIndex};

use crate::connect::{Properties, admin};
use crate::early_exit::{EarlyExit, ToolResult, default_message, option_exception};
use crate::handle_help_or_version;
use crate::java::{HASH_MAP_CAPACITY, sort_in_hash_map_order};
use crate::joptsimple::{ArgumentKind, OptionSpec, Options, flag, option_with_argument};
use crate::missing_topics::hint_missing_topics;
use crate::output::{capitalized, print_error, print_line};

pub(super) const OPTIONS: &[OptionSpec] = &[
    option_with_argument(
        "bootstrap-server",
        "server to connect to",
        "REQUIRED: the brokers to connect to.",
    ),
    option_with_argument("group", "group id", "The consumer group; may be repeated."),
    option_with_argument("topic", "topic", "A topic, or topic:0,1 for some of its partitions."),
    flag("all-topics", "Apply to all topics for which the group has committed offsets."),
    flag("list", "List the groups."),
    flag("describe", "Describe groups and show their lag."),
    flag("all-groups", "Apply to all groups."),
    flag("delete", "Delete groups and their offsets."),
    option_with_argument("timeout", "timeout (ms)", "The timeout of each call; 30000 by default."),
    option_with_argument(
        "command-config",
        "command config property file",
        "A properties file with admin client configs.",
    ),
    flag("reset-offsets", "Reset the offsets of groups that have no active members."),
    flag("delete-offsets", "Delete a group's committed offsets."),
    flag("dry-run", "With --reset-offsets: show the new offsets without committing them."),
    flag("execute", "With --reset-offsets: commit the new offsets."),
    flag("export", "With --reset-offsets: print CSV."),
    option_with_argument("to-offset", "offset", "Reset to this offset."),
    option_with_argument(
        "from-file",
        "path to CSV file",
        "Reset to the offsets in a CSV file, in the format of --export.",
    ),
    option_with_argument(
        "to-datetime",
        "datetime",
        "Reset to the offsets at this time: YYYY-MM-DDThh:mm:ss.sss",
    ),
    option_with_argument(
        "by-duration",
        "duration",
        "Reset to the offsets at this duration before now: PnDTnHnMnS",
    ),
    flag("to-earliest", "Reset to the earliest offset."),
    flag("to-latest", "Reset to the latest offset."),
    flag("to-current", "Reset to the current offset."),
    option_with_argument(
        "shift-by",
        "number-of-offsets",
        "Shift the offsets by this amount, which may be negative.",
    ),
    flag("members", "With --describe: show the members."),
    flag("verbose", "With --describe: show more detail."),
    flag("offsets", "With --describe: show the offsets (the default)."),
    OptionSpec {
        name: "state",
        argument: ArgumentKind::Optional("String"),
        about: "With --describe: show the group state. With --list: show states, or list only groups in the given states.",
    },
    OptionSpec {
        name: "type",
        argument: ArgumentKind::Optional("String"),
        about: "With --list: show group types, or list only groups of the given types.",
    },
    option_with_argument(
        "validate-regex",
        "regex",
        "Check whether a regular expression is valid RE2 syntax.",
    ),
];

const ACTIONS: [&str; 6] =
    ["list", "describe", "delete", "reset-offsets", "delete-offsets", "validate-regex"];
pub(super) const RESET_SCENARIOS: [&str; 8] = [
    "to-offset",
    "to-datetime",
    "by-duration",
    "to-earliest",
    "to-latest",
    "to-current",
    "shift-by",
    "from-file",
];

pub(super) type Partitions = Vec<(String, PartitionIndex)>;

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments).and_then(check_options_match_action);
    let options = options.map_err(|text| option_exception(&text))?;

    check_options(&options)?;
    if options.count(&ACTIONS) != 1 {
        let actions = ACTIONS.map(|action| format!("--{action}")).join(", ");
        return Err(EarlyExit::Usage(format!(
            "Command must include exactly one action: {actions}"
        )));
    }

    if let Some(regex) = options.value("validate-regex").map_err(EarlyExit::Usage)? {
        print_line(&match ottla_group::check_regex(regex) {
            Ok(()) => format!("The regular expression `{regex}` is valid."),
            Err(reason) => format!("The regular expression `{regex}` is invalid: {reason}."),
        });
        return Ok(());
    }

    match execute(&options).await {
        Err(EarlyExit::Exception { class, message }) if class == ILLEGAL_ARGUMENT => {
            Err(EarlyExit::Usage(message))
        }
        Err(EarlyExit::Exception { message, .. }) => {
            print_group_error(&format!("Executing consumer group command failed due to {message}"));
            Ok(())
        }
        result => result,
    }
}

pub(super) const ILLEGAL_ARGUMENT: &str = "java.lang.IllegalArgumentException";

/// Rejects an option that is given without the action it belongs to, such as `--members` without `--describe`.
pub(super) fn check_options_match_action(options: Options) -> Result<Options, String> {
    if options.has("help") || options.has("version") {
        return Ok(options);
    }

    let requirements = [
        ("members", &["describe"][..]),
        ("verbose", &["describe"]),
        ("offsets", &["describe"]),
        ("state", &["describe", "list"]),
        ("type", &["list"]),
    ];
    let unavailable = requirements
        .iter()
        .find(|(name, actions)| options.has(name) && options.count(actions) == 0);
    match unavailable {
        None => Ok(options),
        Some((name, _)) => Err(format!(
            "Option(s) [{name}] are unavailable given other options on the command line"
        )),
    }
}

fn check_options(options: &Options) -> ToolResult<()> {
    handle_help_or_version(
        options,
        "This tool helps to list all consumer groups, describe a consumer group, delete consumer \
         group info, or reset consumer group offsets.",
    )?;
    check_combinations(options).map_err(EarlyExit::Usage)
}

fn check_combinations(options: &Options) -> Result<(), String> {
    let has = |name: &str| options.has(name);
    if !has("validate-regex") {
        options.require(&["bootstrap-server"])?;
    }

    let no_group = options.count(&["group", "all-groups"]) == 0;
    let missing_group = |action: &str| {
        Err(format!("Option [{action}] takes one of these options: [group], [all-groups]"))
    };

    if has("describe") {
        check_describe(options)?;
    }
    if has("delete") {
        if no_group {
            return missing_group("delete");
        }
        if has("topic") {
            return Err("The consumer does not support topic-specific offset deletion from a \
                        consumer group."
                .to_owned());
        }
    }

    if has("delete-offsets") && !(has("group") && has("topic")) {
        return Err("Option [delete-offsets] takes the following options: [group], [topic]".into());
    }

    if has("reset-offsets") {
        if has("dry-run") && has("execute") {
            return Err("Option [reset-offsets] only accepts one of [execute] and [dry-run]".into());
        }
        if !has("dry-run") && !has("execute") {
            print_error(NO_ACTION_WARNING);
        }
        if no_group {
            return missing_group("reset-offsets");
        }
        check_at_most_one(options, &RESET_SCENARIOS)?;
    }

    options.check_mutually_exclusive("group", &["all-groups"])?;
    options.check_mutually_exclusive("group", &["list"])?;
    options.check_mutually_exclusive("topic", &["list", "describe"])
}

pub(super) fn check_describe(options: &Options) -> Result<(), String> {
    let problem = if options.count(&["group", "all-groups"]) == 0 {
        "takes one of these options: [all-groups], [group]"
    } else if options.count(&["members", "offsets", "state"]) > 1 {
        "takes at most one of these options: [members], [offsets], [state]"
    } else if options.value("state")?.is_some() {
        "does not take a value for [state]"
    } else {
        return Ok(());
    };
    Err(format!("Option [describe] {problem}"))
}

/// Fails if more than one of these options is given.
pub(super) fn check_at_most_one(options: &Options, names: &[&str]) -> Result<(), String> {
    names.iter().try_for_each(|name| {
        options.check_mutually_exclusive(
            name,
            &Vec::from_iter(names.iter().copied().filter(|other| other != name)),
        )
    })
}

const NO_ACTION_WARNING: &str = "WARN: No action will be performed as the --execute option is missing. In \
    version 5.0, this command will require either --dry-run or --execute to be specified. You \
    should add the --dry-run option explicitly if you are scripting this command and want to keep \
    the current default behavior without prompting.";

pub(super) fn connect(options: &Options) -> ToolResult<Admin> {
    let mut properties = Properties::load_optional(options.value("command-config")?)?;
    let timeout: Option<i64> = options.number("timeout")?;
    properties.set("default.api.timeout.ms", &timeout.unwrap_or(30_000).max(0).to_string());
    admin(options.value("bootstrap-server")?.unwrap_or_default(), &properties, "adminclient-1")
}

async fn execute(options: &Options) -> ToolResult<()> {
    let admin = connect(options)?;

    if options.has("list") {
        return list(&admin, options).await;
    }
    if options.has("describe") {
        return describe::run(&admin, options).await;
    }
    if options.has("delete") {
        return delete(&admin, options).await;
    }
    if options.has("delete-offsets") {
        return delete_offsets(
            &admin,
            options.value("group")?.unwrap_or_default(),
            &options.values("topic"),
        )
        .await;
    }

    let result = reset::run(&admin, options).await;
    if let Err(EarlyExit::Exception { .. }) = result {
        hint_missing_topics(admin.client(), options.values("topic")).await;
    }
    result
}

/// Prints a blank line and `Error: <text>` to stdout, as Kafka's group tools do.
pub(super) fn print_group_error(text: &str) {
    print_line(&format!("\nError: {text}"));
}

/// The `ExecutionException` of a failed admin call, wrapped in a `RuntimeException`.
pub(super) fn runtime_exception(error: ClientError) -> EarlyExit {
    match EarlyExit::execution_exception(error) {
        EarlyExit::Exception { class, message } => EarlyExit::Exception {
            class: "java.lang.RuntimeException".to_owned(),
            message: format!("{class}: {message}"),
        },
        other => other,
    }
}

async fn consumer_groups(admin: &Admin) -> Result<Vec<GroupListing>, ClientError> {
    let mut groups = admin.list_groups().await?;
    groups.retain(|group| ["", "consumer"].contains(&group.protocol_type.as_str()));
    groups.retain(|group| !["share", "streams"].contains(&group.kind.to_lowercase().as_str()));
    sort_in_hash_map_order(&mut groups, HASH_MAP_CAPACITY, |group| &group.id);
    Ok(groups)
}

async fn selected_groups(admin: &Admin, options: &Options) -> ToolResult<Vec<String>> {
    if options.has("all-groups") {
        let groups = consumer_groups(admin).await.map_err(runtime_exception)?;
        return Ok(groups.into_iter().map(|group| group.id).collect());
    }
    Ok(options.values("group").into_iter().map(str::to_owned).collect())
}

/// Like [`selected_groups`], but deduplicated and in the order that Kafka's tool uses.
async fn distinct_selected_groups(admin: &Admin, options: &Options) -> ToolResult<Vec<String>> {
    let mut groups = selected_groups(admin, options).await?;
    let mut seen = HashSet::new();
    groups.retain(|group| seen.insert(group.clone()));
    sort_in_hash_map_order(&mut groups, HASH_MAP_CAPACITY, |group| group);
    Ok(groups)
}

async fn list(admin: &Admin, options: &Options) -> ToolResult<()> {
    let show_type = options.has("type");
    let show_state = options.has("state");
    if !show_type && !show_state {
        for group in consumer_groups(admin).await.map_err(runtime_exception)? {
            print_line(&group.id);
        }
        return Ok(());
    }

    let types = ["Classic", "Consumer"];
    let type_filter = parse_list_filter(options.value("type")?, &types, "types", "types")?;
    let state_filter = parse_list_filter(options.value("state")?, &STATES, "state", "states")?;

    let mut groups = consumer_groups(admin).await.map_err(EarlyExit::execution_exception)?;
    let matches_filter =
        |items: &[String], value: &str| items.is_empty() || items.contains(&value.to_lowercase());
    groups.retain(|group| {
        matches_filter(&type_filter, &group.kind) && matches_filter(&state_filter, &group.state)
    });

    let width = groups.iter().map(|group| group.id.len()).max().unwrap_or(0).max(15) + 10;
    let row = |id: &str, kind: &str, state: &str| {
        let mut line = format!("{id:<width$}");
        if show_type {
            line.push_str(&format!(" {kind:<20}"));
        }
        if show_state {
            line.push_str(&format!(" {state:<20}"));
        }
        print_line(&line);
    };

    row("GROUP", "TYPE", "STATE");
    for group in &groups {
        row(&group.id, &capitalized(&group.kind), &group.state);
    }
    Ok(())
}

/// Parses the comma-separated value of `--type` or `--state` into lower case. The result is empty if there is no value.
/// The error message calls the list `list_name` and its items `plural`.
fn parse_list_filter(
    text: Option<&str>,
    valid: &[&str],
    list_name: &str,
    plural: &str,
) -> ToolResult<Vec<String>> {
    let Some(text) = text.filter(|text| !text.is_empty()) else {
        return Ok(Vec::new());
    };

    let items: Vec<String> = text.split(',').map(|item| item.trim().to_lowercase()).collect();
    let lowercase: Vec<String> = valid.iter().map(|item| item.to_lowercase()).collect();
    if items.iter().all(|item| lowercase.contains(item)) {
        return Ok(items);
    }

    let list = valid.join(", ");
    Err(EarlyExit::illegal_argument(format!(
        "Invalid {list_name} list '{text}'. Valid {plural} are: {list}"
    )))
}

const STATES: [&str; 7] = [
    "PreparingRebalance",
    "CompletingRebalance",
    "Stable",
    "Dead",
    "Empty",
    "Assigning",
    "Reconciling",
];

async fn delete(admin: &Admin, options: &Options) -> ToolResult<()> {
    let groups = distinct_selected_groups(admin, options).await?;

    let mut deleted = Vec::new();
    let mut failed = Vec::new();
    for group in groups {
        match admin.delete_group(&group).await {
            Ok(()) => deleted.push(format!("'{group}'")),
            Err(error) => failed.push((group, EarlyExit::from(error))),
        }
    }

    let deleted = deleted.join(", ");
    if failed.is_empty() {
        print_line(&format!("Deletion of requested consumer groups ({deleted}) was successful."));
        return Ok(());
    }

    print_group_error("Deletion of some consumer groups failed:");
    for (group, exit) in failed {
        let reason = match exit {
            EarlyExit::Exception { class, message } => format!("{class}: {message}"),
            other => format!("{other:?}"),
        };
        print_line(&format!("* Group '{group}' could not be deleted due to: {reason}"));
    }

    if !deleted.is_empty() {
        print_line(&format!("\nThese consumer groups were deleted successfully: {deleted}"));
    }
    Ok(())
}

/// Deletes a group's committed offsets. Each of `arguments` is a topic, or `topic:0,1`.
pub(super) async fn delete_offsets(
    admin: &Admin,
    group: &str,
    arguments: &[&str],
) -> ToolResult<()> {
    let mut results = DeletionResults::new();
    let mut topics: BTreeMap<String, Vec<PartitionIndex>> = BTreeMap::new();
    for argument in arguments.iter().copied() {
        if argument.contains(':') {
            for (topic, index) in reset::parse_topic_partitions(argument)? {
                topics.entry(topic).or_default().push(index);
            }
            continue;
        }

        match admin.client().refreshed_topic(argument, false).await {
            Ok(metadata) => {
                let indexes = metadata.partitions.iter().map(|partition| partition.index);
                topics.entry(argument.to_owned()).or_default().extend(indexes);
            }
            Err(failure) => {
                let reason = EarlyExit::execution_exception(failure).into_message();
                results.insert((argument.to_owned(), None), Some(reason));
            }
        }
    }

    // The summary reflects only the deletions; a failed topic lookup appears only in the table.
    let mut first_error = None;
    for (topic, indexes) in topics {
        for index in indexes {
            let reason = match admin.delete_group_offsets(group, &topic, &[index]).await {
                Ok(()) => None,
                Err(failure) => {
                    let code = failure.code().unwrap_or(ErrorCode::UnknownServerError);
                    first_error.get_or_insert(code);
                    Some(EarlyExit::execution_exception(failure).into_message())
                }
            };
            results.insert((topic.clone(), Some(index)), reason);
        }
    }

    print_deletion_summary(group, first_error);
    if results.values().any(Option::is_some) {
        hint_missing_topics(admin.client(), arguments.iter().copied()).await;
    }
    print_line(&deletion_table(results));
    Ok(())
}

/// By topic and partition, the error message, or `None` for a success. A topic whose lookup failed has no partition.
type DeletionResults = BTreeMap<(String, Option<PartitionIndex>), Option<String>>;

fn print_deletion_summary(group: &str, first_error: Option<ErrorCode>) {
    match first_error {
        None => print_line(&format!("Request succeeded for deleting offsets from group {group}.")),
        Some(
            code @ (ErrorCode::InvalidGroupId
            | ErrorCode::GroupIdNotFound
            | ErrorCode::GroupAuthorizationFailed
            | ErrorCode::NonEmptyGroup),
        ) => print_group_error(&default_message(code)),
        Some(
            ErrorCode::GroupSubscribedToTopic
            | ErrorCode::TopicAuthorizationFailed
            | ErrorCode::UnknownTopicOrPartition,
        ) => {
            print_group_error("Encountered some partition-level error, see the follow-up details.")
        }
        Some(other) => {
            print_group_error(&format!("Encountered some unknown error: {}", other.name()))
        }
    }
}

fn deletion_table(results: DeletionResults) -> String {
    let width = results.keys().map(|(topic, _)| topic.len()).max().unwrap_or(0).max(15);
    let row = |topic: &str, partition: &str, status: &str| {
        format!("\n{topic:<width$} {partition:<10} {status:<15}")
    };

    let mut table = row("TOPIC", "PARTITION", "STATUS");
    let mut rows: Vec<_> = results.into_iter().collect();
    let partition_number =
        |index: Option<PartitionIndex>| index.map_or(-1, PartitionIndex::to_wire);
    rows.sort_by_key(|((topic, index), _)| format!("{topic}{}", partition_number(*index)));
    for ((topic, index), reason) in rows {
        let partition = index.map_or_else(|| "-".to_owned(), |index| index.to_string());
        let status =
            reason.map_or_else(|| "Successful".to_owned(), |reason| format!("Error: {reason}"));
        table.push_str(&row(&topic, &partition, &status));
    }
    table
}
