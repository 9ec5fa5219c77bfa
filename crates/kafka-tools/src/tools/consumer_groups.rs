//! `kafka-consumer-groups`: lists, describes and deletes groups, and resets or deletes their offsets.
//!
//! Like Kafka's tool, it exits with 0 after a broker error.

pub(super) mod describe;
pub(super) mod reset;

use std::collections::{BTreeMap, HashSet};

use ottla_client::{Admin, ClientError, GroupListing};
use ottla_types::{ErrorCode, PartitionIndex};

use crate::connect::{Properties, admin};
use crate::early_exit::{EarlyExit, ToolResult, message_of, option_exception};
use crate::help_or_version;
use crate::java::hash_order;
use crate::joptsimple::{Argument, OptionSpec, Options, flag, with_argument};
use crate::missing_topics::hint_missing;
use crate::output::{capitalized, print_error, print_line};

/// The tool's options.
pub(super) const OPTIONS: &[OptionSpec] = &[
    with_argument(
        "bootstrap-server",
        "server to connect to",
        "REQUIRED: the brokers to connect to.",
    ),
    with_argument("group", "group id", "The consumer group; may be repeated."),
    with_argument("topic", "topic", "A topic, or topic:0,1 for some of its partitions."),
    flag("all-topics", "Apply to all topics for which the group has committed offsets."),
    flag("list", "List the groups."),
    flag("describe", "Describe groups and show their lag."),
    flag("all-groups", "Apply to all groups."),
    flag("delete", "Delete groups and their offsets."),
    with_argument("timeout", "timeout (ms)", "The timeout of each call; 30000 by default."),
    with_argument(
        "command-config",
        "command config property file",
        "A properties file with admin client configs.",
    ),
    flag("reset-offsets", "Reset the offsets of groups that have no active members."),
    flag("delete-offsets", "Delete a group's committed offsets."),
    flag("dry-run", "With --reset-offsets: show the new offsets without committing them."),
    flag("execute", "With --reset-offsets: commit the new offsets."),
    flag("export", "With --reset-offsets: print CSV."),
    with_argument("to-offset", "offset", "Reset to this offset."),
    with_argument(
        "from-file",
        "path to CSV file",
        "Reset to the offsets in a CSV file, in the format of --export.",
    ),
    with_argument(
        "to-datetime",
        "datetime",
        "Reset to the offsets at this time: YYYY-MM-DDThh:mm:ss.sss",
    ),
    with_argument(
        "by-duration",
        "duration",
        "Reset to the offsets at this duration before now: PnDTnHnMnS",
    ),
    flag("to-earliest", "Reset to the earliest offset."),
    flag("to-latest", "Reset to the latest offset."),
    flag("to-current", "Reset to the current offset."),
    with_argument(
        "shift-by",
        "number-of-offsets",
        "Shift the offsets by this amount, which may be negative.",
    ),
    flag("members", "With --describe: show the members."),
    flag("verbose", "With --describe: show more detail."),
    flag("offsets", "With --describe: show the offsets (the default)."),
    OptionSpec {
        name: "state",
        argument: Argument::Optional("String"),
        about: "With --describe: show the group state. With --list: show states, or list only groups in the given states.",
    },
    OptionSpec {
        name: "type",
        argument: Argument::Optional("String"),
        about: "With --list: show group types, or list only groups of the given types.",
    },
    with_argument(
        "validate-regex",
        "regex",
        "Check whether a regular expression is valid RE2 syntax.",
    ),
];

const ACTIONS: [&str; 6] =
    ["list", "describe", "delete", "reset-offsets", "delete-offsets", "validate-regex"];
pub(super) const SCENARIOS: [&str; 8] = [
    "to-offset",
    "to-datetime",
    "by-duration",
    "to-earliest",
    "to-latest",
    "to-current",
    "shift-by",
    "from-file",
];

/// A list of topic-partitions.
pub(super) type Partitions = Vec<(String, PartitionIndex)>;

/// Runs the tool.
pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments).and_then(available);
    let options = options.map_err(|text| option_exception(&text))?;
    check(&options)?;
    if options.count(&ACTIONS) != 1 {
        let actions = ACTIONS.map(|action| format!("--{action}")).join(", ");
        return Err(EarlyExit::Usage(format!(
            "Command must include exactly one action: {actions}"
        )));
    }
    if let Some(regex) = options.one("validate-regex").map_err(EarlyExit::Usage)? {
        print_line(&match ottla_group::check_regex(regex) {
            Ok(()) => format!("The regular expression `{regex}` is valid."),
            Err(why) => format!("The regular expression `{regex}` is invalid: {why}."),
        });
        return Ok(());
    }
    match act(&options).await {
        Err(EarlyExit::Exception { class, message }) if class == ILLEGAL => {
            Err(EarlyExit::Usage(message))
        }
        Err(EarlyExit::Exception { message, .. }) => {
            error(&format!("Executing consumer group command failed due to {message}"));
            Ok(())
        }
        done => done,
    }
}

pub(super) const ILLEGAL: &str = "java.lang.IllegalArgumentException";

/// Rejects options that are not available with the selected action.
pub(super) fn available(options: Options) -> Result<Options, String> {
    let of = [
        ("members", &["describe"][..]),
        ("verbose", &["describe"]),
        ("offsets", &["describe"]),
        ("state", &["describe", "list"]),
        ("type", &["list"]),
    ];
    let lost = of.iter().find(|(name, with)| options.has(name) && options.count(with) == 0);
    match lost.filter(|_| !options.has("help") && !options.has("version")) {
        None => Ok(options),
        Some((name, _)) => Err(format!(
            "Option(s) [{name}] are unavailable given other options on the command line"
        )),
    }
}

fn check(options: &Options) -> ToolResult<()> {
    help_or_version(
        options,
        "This tool helps to list all consumer groups, describe a consumer group, delete consumer \
         group info, or reset consumer group offsets.",
    )?;
    combinations(options).map_err(EarlyExit::Usage)
}

fn combinations(options: &Options) -> Result<(), String> {
    let has = |name: &str| options.has(name);
    if !has("validate-regex") {
        options.require(&["bootstrap-server"])?;
    }
    let no_group = options.count(&["group", "all-groups"]) == 0;
    let scope = |action: &str| {
        Err(format!("Option [{action}] takes one of these options: [group], [all-groups]"))
    };
    if has("describe") {
        check_describe(options)?;
    }
    if has("delete") {
        if no_group {
            return scope("delete");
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
            print_error(NO_ACTION);
        }
        if no_group {
            return scope("reset-offsets");
        }
        at_most_one(options, &SCENARIOS)?;
    }
    options.exclude("group", &["all-groups"])?;
    options.exclude("group", &["list"])?;
    options.exclude("topic", &["list", "describe"])
}

pub(super) fn check_describe(options: &Options) -> Result<(), String> {
    let complaint = if options.count(&["group", "all-groups"]) == 0 {
        "takes one of these options: [all-groups], [group]"
    } else if 1 < options.count(&["members", "offsets", "state"]) {
        "takes at most one of these options: [members], [offsets], [state]"
    } else if options.one("state")?.is_some() {
        "does not take a value for [state]"
    } else {
        return Ok(());
    };
    Err(format!("Option [describe] {complaint}"))
}

/// Fails if more than one of these options is given.
pub(super) fn at_most_one(options: &Options, all: &[&str]) -> Result<(), String> {
    all.iter().try_for_each(|one| {
        options.exclude(one, &Vec::from_iter(all.iter().copied().filter(|other| other != one)))
    })
}

const NO_ACTION: &str = "WARN: No action will be performed as the --execute option is missing. In \
    version 5.0, this command will require either --dry-run or --execute to be specified. You \
    should add the --dry-run option explicitly if you are scripting this command and want to keep \
    the current default behavior without prompting.";

pub(super) fn connect(options: &Options) -> ToolResult<Admin> {
    let mut properties = Properties::of_file(options.one("command-config")?)?;
    let timeout: Option<i64> = options.number("timeout")?;
    properties.set("default.api.timeout.ms", &timeout.unwrap_or(30_000).max(0).to_string());
    admin(options.one("bootstrap-server")?.unwrap_or_default(), &properties, "adminclient-1")
}

async fn act(options: &Options) -> ToolResult<()> {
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
            options.one("group")?.unwrap_or_default(),
            &options.all("topic"),
        )
        .await;
    }
    let done = reset::run(&admin, options).await;
    if let Err(EarlyExit::Exception { .. }) = done {
        hint_missing(admin.client(), options.all("topic")).await;
    }
    done
}

/// Prints an error in this tool's format.
pub(super) fn error(text: &str) {
    print_line(&format!("\nError: {text}"));
}

/// Like [`EarlyExit::of_future`], wrapped in a `RuntimeException`.
pub(super) fn of_runtime(failed: ClientError) -> EarlyExit {
    match EarlyExit::of_future(failed) {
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
    hash_order(&mut groups, 16, |group| &group.id);
    Ok(groups)
}

/// The groups that the options select.
async fn chosen(admin: &Admin, options: &Options) -> ToolResult<Vec<String>> {
    if options.has("all-groups") {
        let groups = consumer_groups(admin).await.map_err(of_runtime)?;
        return Ok(groups.into_iter().map(|group| group.id).collect());
    }
    Ok(options.all("group").into_iter().map(str::to_owned).collect())
}

/// Like [`chosen`], but deduplicated and in the order that Kafka's tool uses.
async fn chosen_once(admin: &Admin, options: &Options) -> ToolResult<Vec<String>> {
    let mut groups = chosen(admin, options).await?;
    let mut seen = HashSet::new();
    groups.retain(|group| seen.insert(group.clone()));
    hash_order(&mut groups, 16, |group| group);
    Ok(groups)
}

async fn list(admin: &Admin, options: &Options) -> ToolResult<()> {
    let (types, states) = (options.has("type"), options.has("state"));
    if !types && !states {
        for group in consumer_groups(admin).await.map_err(of_runtime)? {
            print_line(&group.id);
        }
        return Ok(());
    }
    let words = |text: &str| -> Vec<String> {
        text.split(',').map(|word| word.trim().to_lowercase()).collect()
    };
    let wanted = |name: &str, valid: &[&str], what: &str| -> ToolResult<Vec<String>> {
        let Some(text) = options.one(name)?.filter(|text| !text.is_empty()) else {
            return Ok(Vec::new());
        };
        let found = words(text);
        let plain: Vec<String> = valid.iter().map(|one| one.to_lowercase()).collect();
        if found.iter().all(|one| plain.contains(one)) {
            return Ok(found);
        }
        let (list, kinds) = (valid.join(", "), if what == "state" { "states" } else { "types" });
        let what = if what == "state" { "state" } else { "types" };
        Err(EarlyExit::illegal_argument(format!(
            "Invalid {what} list '{text}'. Valid {kinds} are: {list}"
        )))
    };
    let of_types = wanted("type", &["Classic", "Consumer"], "types")?;
    let of_states = wanted("state", &STATES, "state")?;
    let mut groups = consumer_groups(admin).await.map_err(EarlyExit::of_future)?;
    let fits =
        |words: &[String], value: &str| words.is_empty() || words.contains(&value.to_lowercase());
    groups.retain(|group| fits(&of_types, &group.kind) && fits(&of_states, &group.state));
    let width = groups.iter().map(|group| group.id.len()).max().unwrap_or(0).max(15) + 10;
    let row = |id: &str, kind: &str, state: &str| {
        let mut line = format!("{id:<width$}");
        if types {
            line.push_str(&format!(" {kind:<20}"));
        }
        if states {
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
    let groups = chosen_once(admin, options).await?;
    let (mut deleted, mut failed) = (Vec::new(), Vec::new());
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
    error("Deletion of some consumer groups failed:");
    for (group, exit) in failed {
        let why = match exit {
            EarlyExit::Exception { class, message } => format!("{class}: {message}"),
            other => format!("{other:?}"),
        };
        print_line(&format!("* Group '{group}' could not be deleted due to: {why}"));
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
    let mut results: BTreeMap<(String, Option<PartitionIndex>), Option<String>> = BTreeMap::new();
    let mut topics: BTreeMap<String, Vec<PartitionIndex>> = BTreeMap::new();
    for argument in arguments.iter().copied() {
        if argument.contains(':') {
            for (topic, index) in reset::partitions_of(argument)? {
                topics.entry(topic).or_default().push(index);
            }
            continue;
        }
        match admin.client().refreshed_topic(argument, false).await {
            Ok(known) => {
                let indexes = known.partitions.iter().map(|one| one.index);
                topics.entry(argument.to_owned()).or_default().extend(indexes);
            }
            Err(failed) => {
                let why = EarlyExit::of_future(failed).text();
                results.insert((argument.to_owned(), None), Some(why));
            }
        }
    }
    let mut top = None;
    for (topic, indexes) in topics {
        for index in indexes {
            let deleted = admin.delete_group_offsets(group, &topic, &[index]).await;
            let why = deleted.err().map(|failed| {
                let code = failed.code().unwrap_or(ErrorCode::UnknownServerError);
                top = top.or(Some(code));
                EarlyExit::of_future(failed).text()
            });
            results.insert((topic.clone(), Some(index)), why);
        }
    }
    match top {
        None => print_line(&format!("Request succeeded for deleting offsets from group {group}.")),
        Some(
            code @ (ErrorCode::InvalidGroupId
            | ErrorCode::GroupIdNotFound
            | ErrorCode::GroupAuthorizationFailed
            | ErrorCode::NonEmptyGroup),
        ) => error(&message_of(code)),
        Some(
            ErrorCode::GroupSubscribedToTopic
            | ErrorCode::TopicAuthorizationFailed
            | ErrorCode::UnknownTopicOrPartition,
        ) => error("Encountered some partition-level error, see the follow-up details."),
        Some(other) => error(&format!("Encountered some unknown error: {}", other.name())),
    }
    let width = results.keys().map(|(topic, _)| topic.len()).max().unwrap_or(0).max(15);
    let row = |topic: &str, partition: &str, status: &str| {
        format!("\n{topic:<width$} {partition:<10} {status:<15}")
    };
    if results.values().any(Option::is_some) {
        hint_missing(admin.client(), arguments.iter().copied()).await;
    }
    let mut table = row("TOPIC", "PARTITION", "STATUS");
    let mut rows: Vec<_> = results.into_iter().collect();
    let place = |index: Option<PartitionIndex>| index.map_or(-1, PartitionIndex::to_wire);
    rows.sort_by_key(|((topic, index), _)| format!("{topic}{}", place(*index)));
    for ((topic, index), why) in rows {
        let partition = index.map_or_else(|| "-".to_owned(), |index| index.to_string());
        let status = why.map_or_else(|| "Successful".to_owned(), |why| format!("Error: {why}"));
        table.push_str(&row(&topic, &partition, &status));
    }
    print_line(&table);
    Ok(())
}
