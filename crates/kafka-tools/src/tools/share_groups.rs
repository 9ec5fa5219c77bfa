//! `kafka-share-groups`: lists, describes and deletes share groups, and resets or deletes their start offsets. Like
//! Kafka's tool, it exits with 0 after a broker error.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::{Admin, GroupDescription, GroupMember};
use ottla_types::ErrorCode;

use super::consumer_groups::{
    ILLEGAL_ARGUMENT, check_at_most_one, check_describe, check_options_match_action, connect,
    print_group_error, reset, runtime_exception,
};
use super::group_types::{GroupType, column_width, format_or_dash, format_row};
use crate::early_exit::{EarlyExit, ToolResult, option_exception};
use crate::handle_help_or_version;
use crate::joptsimple::{ArgumentKind, OptionSpec, Options, flag, option_with_argument};
use crate::output::{print_error, print_line};

pub(super) const OPTIONS: &[OptionSpec] = &[
    option_with_argument(
        "bootstrap-server",
        "server to connect to",
        "REQUIRED: the brokers to connect to.",
    ),
    option_with_argument("group", "share group", "The share group; may be repeated."),
    flag("all-groups", "Apply to all groups."),
    flag("list", "List the groups."),
    flag("describe", "Describe groups and show their lag."),
    flag("delete", "Delete groups that have no active members."),
    flag("reset-offsets", "Reset the start offsets of a group that has no active members."),
    flag("delete-offsets", "Delete a group's offsets."),
    option_with_argument("timeout", "timeout (ms)", "The timeout of each call; 30000 by default."),
    option_with_argument(
        "command-config",
        "command config property file",
        "A properties file with admin client configs.",
    ),
    flag("dry-run", "With --reset-offsets: show the new offsets without applying them."),
    flag("execute", "With --reset-offsets: apply the new offsets."),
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
        "topic",
        "topic",
        "A topic; with --reset-offsets, topic:0,1 selects some of its partitions.",
    ),
    flag("all-topics", "Apply to all topics for which the group has offsets."),
];

const GROUP_TYPE: GroupType = GroupType {
    name: "share",
    states: &["Stable", "Dead", "Empty"],
    wrong_type_message: "is not a share group",
};
const ACTIONS: [&str; 5] = ["list", "describe", "delete", "reset-offsets", "delete-offsets"];
const RESET_SCENARIOS: [&str; 3] = ["to-datetime", "to-earliest", "to-latest"];

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments).and_then(check_options_match_action);
    let options = options.map_err(|text| option_exception(&text))?;
    handle_help_or_version(
        &options,
        "This tool helps to list, describe, reset and delete share groups.",
    )?;
    check_options(&options).map_err(EarlyExit::Usage)?;
    match execute(&options).await {
        Err(EarlyExit::Exception { class, message }) if class == ILLEGAL_ARGUMENT => {
            Err(EarlyExit::Usage(message))
        }
        Err(EarlyExit::Exception { message, .. }) => {
            print_group_error(&format!("Executing share group command failed due to {message}"));
            Ok(())
        }
        result => result,
    }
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
    let violations = [
        (
            is_delete && count(&["group", "all-groups"]) == 0,
            "[delete] takes the options [group] or [all-groups]",
        ),
        (
            is_delete && count(&["group", "all-groups"]) == 2,
            "[delete] takes either [group] or [all-groups], not both.",
        ),
        (is_delete && has("topic"), "[delete] does not take the option: [topic]"),
        (
            has("delete-offsets") && count(&["group", "topic"]) < 2,
            "[delete-offsets] takes the following options: [group], [topic]",
        ),
        (
            is_reset && count(&["execute", "dry-run"]) == 2,
            "[reset-offsets] only accepts one of [execute] and [dry-run]",
        ),
        (
            is_reset && count(&["execute", "dry-run"]) == 0,
            "[reset-offsets] takes the option: [execute] or [dry-run]",
        ),
        (is_reset && !has("group"), "[reset-offsets] takes the option: [group]"),
        (
            is_reset && count(&["topic", "all-topics"]) == 0,
            "[reset-offsets] takes one of these options: [all-topics], [topic]",
        ),
        (
            is_reset && count(&RESET_SCENARIOS) == 0,
            "[reset-offsets] takes one of these options: [to-datetime], [to-earliest], [to-latest]",
        ),
    ];
    if let Some((_, text)) = violations.iter().find(|(applies, _)| *applies) {
        return Err(format!("Option {text}"));
    }

    check_at_most_one(options, &RESET_SCENARIOS)?;
    options.check_mutually_exclusive("group", &["all-groups", "list"])?;
    options.check_mutually_exclusive("topic", &["list", "describe"])?;

    match count(&ACTIONS) {
        1 => Ok(()),
        _ => Err(format!("Command must include exactly one action: --{}.", ACTIONS.join(", --"))),
    }
}

async fn execute(options: &Options) -> ToolResult<()> {
    let admin = connect(options)?;
    match options.first_present(&ACTIONS) {
        Some("list") => GROUP_TYPE.list(&admin, options).await,
        Some("describe") => describe(&admin, options).await,
        Some("delete") => GROUP_TYPE
            .delete(&admin, GROUP_TYPE.selected_groups(&admin, options).await?, "")
            .await
            .map(drop),
        Some("reset-offsets") => reset_offsets(&admin, options).await,
        _ => delete_offsets(&admin, options).await,
    }
}

async fn describe(admin: &Admin, options: &Options) -> ToolResult<()> {
    let mut groups = BTreeMap::new();
    let verbose = options.has("verbose");
    for id in GROUP_TYPE.selected_groups(admin, options).await? {
        let Some(group) =
            admin.describe_share_group(&id).await.map_err(EarlyExit::execution_exception)?
        else {
            return Err(GROUP_TYPE.not_found_error(admin, &id).await);
        };
        groups.insert(id, group);
    }

    for (id, group) in &groups {
        let view = options.first_present(&["members", "state"]);
        if view.is_some() && group.members.is_empty() {
            print_error(&format!("\nShare group '{id}' has no active members."));
        }
        match view {
            Some("state") => print_state(group, verbose),
            Some(_) if group.members.is_empty() => {}
            Some(_) => print_members(group, verbose),
            None => print_offsets(admin, id, verbose).await?,
        }
    }
    Ok(())
}

/// Prints an empty line and then the rows. The columns in `verbose_columns` are only printed if `verbose` is set.
fn print_table(
    widths: &[usize],
    rows: &[Vec<String>],
    verbose_columns: std::ops::Range<usize>,
    verbose: bool,
) {
    let is_shown = |at: &usize| verbose || !verbose_columns.contains(at);
    let widths =
        Vec::from_iter(widths.iter().enumerate().filter(|it| is_shown(&it.0)).map(|it| *it.1));
    print_line("");
    for row in rows {
        let cells = row.iter().enumerate().filter(|it| is_shown(&it.0)).map(|it| it.1.as_str());
        print_line(&format_row(&widths, &Vec::from_iter(cells)));
    }
}

fn header_row(names: &str) -> Vec<String> {
    names.split(',').map(str::to_owned).collect()
}

async fn print_offsets(admin: &Admin, id: &String, verbose: bool) -> ToolResult<()> {
    let offsets = admin.share_group_offsets(id).await.map_err(runtime_exception)?;
    if offsets.is_empty() {
        print_line(&format!("\nShare group '{id}' has no offset information."));
        return Ok(());
    }

    let mut rows = vec![header_row("GROUP,TOPIC,PARTITION,LEADER-EPOCH,START-OFFSET,LAG")];
    rows.extend(offsets.iter().map(|((topic, index), it)| {
        vec![
            id.clone(),
            topic.clone(),
            index.to_string(),
            format_or_dash(it.leader_epoch),
            it.start.to_string(),
            format_or_dash(it.lag),
        ]
    }));

    print_table(
        &[column_width([id]), column_width(offsets.keys().map(|it| &it.0)), 10, 13, 13],
        &rows,
        3..4,
        verbose,
    );
    Ok(())
}

fn print_state(group: &GroupDescription, verbose: bool) {
    let coordinator = format!("{}  ({})", group.coordinator.address, group.coordinator.id);
    let (epoch, assignment_epoch) = group.epochs.unwrap_or_default();
    let widths = [column_width([&group.id]), coordinator.len().max(25), 15, 12, 17];
    let row = vec![
        group.id.clone(),
        coordinator,
        group.state.clone(),
        epoch.to_string(),
        assignment_epoch.to_string(),
        group.members.len().to_string(),
    ];
    print_table(
        &widths,
        &[header_row("GROUP,COORDINATOR (ID),STATE,GROUP-EPOCH,ASSIGNMENT-EPOCH,#MEMBERS"), row],
        3..5,
        verbose,
    );
}

fn print_members(group: &GroupDescription, verbose: bool) {
    let mut members = Vec::from_iter(&group.members);
    members.sort_by_key(|member| &member.id);

    let width = |name: fn(&GroupMember) -> &String| column_width(group.members.iter().map(name));
    let widths = [
        column_width([&group.id]),
        width(|it| &it.id),
        width(|it| &it.host),
        width(|it| &it.client_id),
        12, // #PARTITIONS
        13, // MEMBER-EPOCH
    ];

    let mut rows =
        vec![header_row("GROUP,CONSUMER-ID,HOST,CLIENT-ID,#PARTITIONS,MEMBER-EPOCH,ASSIGNMENT")];
    for member in members {
        let count = member.assigned.values().map(Vec::len).sum::<usize>();
        let epoch = member.consumer.as_ref().map(|consumer| consumer.epoch);
        rows.push(vec![
            group.id.clone(),
            member.id.clone(),
            member.host.clone(),
            member.client_id.clone(),
            count.to_string(),
            format_or_dash(epoch),
            format_assignment(member),
        ]);
    }

    let epoch_column = 5..6;
    print_table(&widths, &rows, epoch_column, verbose);
}

/// Formats a member's partitions as `topic:0,1;other:2`.
fn format_assignment(member: &GroupMember) -> String {
    let mut topics = Vec::new();
    for (topic, indexes) in &member.assigned {
        let sorted = BTreeSet::from_iter(indexes);
        let numbers: Vec<String> = sorted.iter().map(ToString::to_string).collect();
        topics.push(format!("{topic}:{}", numbers.join(",")));
    }
    topics.join(";")
}

async fn reset_offsets(admin: &Admin, options: &Options) -> ToolResult<()> {
    let id = options.value("group")?.unwrap_or_default();
    if admin.describe_share_group(id).await?.is_some_and(|group| !group.members.is_empty()) {
        return Err(EarlyExit::fail_with_stderr(format!("Share group '{id}' is not empty.")));
    }
    let partitions = match options.has("topic") {
        true => reset::expand_topic_arguments(admin, options.values("topic")).await?,
        false => admin.share_group_offsets(id).await?.into_keys().collect(),
    };
    let plan = reset::plan_reset(admin, options, id, partitions).await?;
    if options.has("execute") {
        admin.alter_share_group_offsets(id, &plan).await?;
    }
    reset::print_plans(&[(id.to_owned(), plan)]);
    Ok(())
}

async fn delete_offsets(admin: &Admin, options: &Options) -> ToolResult<()> {
    let id = options.value("group")?.unwrap_or_default();
    let mut rows = vec![header_row("TOPIC,STATUS")];
    let mut group_error = None;

    for topic in BTreeSet::from_iter(options.values("topic")) {
        let status = admin.delete_share_group_offsets(id, topic).await.err().map(|failure| {
            use ErrorCode as E;
            let is_topic_error = matches!(
                failure.code(),
                Some(E::TopicAuthorizationFailed | E::UnknownTopicOrPartition)
            );
            let text = EarlyExit::from(failure).into_message();
            group_error = (!is_topic_error).then(|| text.clone());
            format!("Error: {text}")
        });
        rows.push(vec![topic.to_owned(), status.unwrap_or_else(|| "Successful".to_owned())]);
    }

    if let Some(text) = &group_error {
        print_group_error(text);
    }
    print_table(&[column_width(rows.iter().filter_map(|row| row.first()))], &rows, 0..0, false);
    Ok(())
}
