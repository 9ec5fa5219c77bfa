//! `kafka-streams-groups --describe`: offsets, members, state.

use ottla_client::{Admin, GroupDescription, OffsetSpec, StreamsGroup, StreamsTasks};
use ottla_types::Offset;

use crate::early_exit::ToolResult;
use crate::joptsimple::Options;
use crate::output::print_line;
use crate::tools::consumer_groups::describe::lookup_offsets;
use crate::tools::consumer_groups::{Partitions, print_group_error, reset, runtime_exception};
use crate::tools::group_types::{column_width, format_or_dash, format_row};

/// Prints the selected view of a group. As in Kafka's tool, only `--state` prints anything for a group without members.
pub(super) async fn print_group(
    admin: &Admin,
    group: &StreamsGroup,
    options: &Options,
) -> ToolResult<()> {
    let verbose = options.has("verbose");
    match options.first_present(&["members", "state"]) {
        Some("state") => print_state(&group.group, verbose),
        _ if group.members.is_empty() => {}
        Some(_) => print_members(group, verbose),
        None => print_offsets(admin, &group.group, verbose).await?,
    }
    Ok(())
}

fn print_state(group: &GroupDescription, verbose: bool) {
    if group.members.is_empty() {
        print_group_error(&format!("Streams group '{}' has no active members.", group.id));
    }

    let coordinator = format!("{} ({})", group.coordinator.address, group.coordinator.id);
    let (epoch, target) = group.epochs.unwrap_or_default();
    let widths = [column_width([&group.id]), coordinator.len().max(25), 25];
    let row = |first: [&str; 3], epochs: [&str; 2], members: &str| {
        let epochs = if verbose { format_row(&[15, 25], &epochs) + " " } else { String::new() };
        print_line(&format!("{} {epochs}{members}", format_row(&widths, &first)));
    };

    row(
        ["GROUP", "COORDINATOR (ID)", "STATE"],
        ["GROUP-EPOCH", "TARGET-ASSIGNMENT-EPOCH"],
        "#MEMBERS",
    );
    row(
        [&group.id, &coordinator, &group.state],
        [&epoch.to_string(), &target.to_string()],
        &group.members.len().to_string(),
    );
}

fn print_members(streams: &StreamsGroup, verbose: bool) {
    let group = &streams.group;
    let id_width = column_width([&group.id]);
    let member_width = column_width(group.members.iter().map(|it| &it.id));
    let trailing_widths = [
        column_width(streams.members.iter().map(|it| &it.process)),
        column_width(group.members.iter().map(|it| &it.client_id)),
    ];

    let row = |cells: [&str; 9]| {
        let [id, target_epoch, topology_epoch, member, protocol, epoch, process, client, tasks] =
            cells;
        let first = if verbose {
            format_row(&[id_width, 25, 15], &[id, target_epoch, topology_epoch])
                + &format_row(&[member_width, 15, 15], &[member, protocol, epoch])
        } else {
            format_row(&[id_width, member_width], &[id, member])
        };
        let rest = format_row(&trailing_widths, &[process, client, tasks]);
        print_line(&format!("{first} {rest}"));
    };

    row([
        "GROUP",
        "TARGET-ASSIGNMENT-EPOCH",
        "TOPOLOGY-EPOCH",
        "MEMBER",
        "MEMBER-PROTOCOL",
        "MEMBER-EPOCH",
        "PROCESS",
        "CLIENT-ID",
        "ASSIGNMENTS",
    ]);

    let (_, target_epoch) = group.epochs.unwrap_or_default();
    for (member, details) in group.members.iter().zip(&streams.members) {
        let mut tasks = format_task_assignment("", &details.tasks);
        if verbose {
            tasks += &format_task_assignment("TARGET-", &details.target);
        }
        row([
            &group.id,
            &target_epoch.to_string(),
            &details.topology_epoch.to_string(),
            &member.id,
            "streams",
            &details.epoch.to_string(),
            &details.process,
            &member.client_id,
            &tasks,
        ]);
    }
}

fn format_task_assignment(prefix: &str, all: &StreamsTasks) -> String {
    let mut text = String::new();
    for (role, task_assignment) in
        [("ACTIVE", &all.active), ("STANDBY", &all.standby), ("WARMUP", &all.warmup)]
    {
        if !task_assignment.is_empty() {
            text += &format!("{prefix}{role}: ");
        }
        for (subtopology, indexes) in task_assignment {
            text += &format!(
                "{subtopology}:[{}]; ",
                Vec::from_iter(indexes.iter().map(ToString::to_string)).join(",")
            );
        }
    }
    text
}

async fn print_offsets(admin: &Admin, group: &GroupDescription, verbose: bool) -> ToolResult<()> {
    let topics = group.members.iter().flat_map(|member| &member.assigned);
    let mut partitions: Partitions = topics
        .flat_map(|(topic, indexes)| indexes.iter().map(|index| (topic.clone(), *index)))
        .collect();
    reset::sort_in_hash_order(&mut partitions, |it| it);

    let start_offsets = lookup_offsets(admin, &partitions, OffsetSpec::Earliest).await?;
    let end_offsets = lookup_offsets(admin, &partitions, OffsetSpec::Latest).await?;
    let committed = admin.group_offsets(&group.id).await.map_err(runtime_exception)?;

    let widths =
        [column_width([&group.id]), column_width(partitions.iter().map(|(topic, _)| topic)), 10];
    let row = |first: [&str; 3], offset_cells: [&str; 4]| {
        let [.., lag] = offset_cells;
        let offset_cells =
            if verbose { format_row(&[15; 4], &offset_cells) } else { lag.to_owned() };
        print_line(&format!("{} {offset_cells}", format_row(&widths, &first)));
    };
    row(
        ["GROUP", "TOPIC", "PARTITION"],
        ["CURRENT-OFFSET", "LEADER-EPOCH", "LOG-END-OFFSET", "OFFSET-LAG"],
    );

    for key @ (topic, index) in &partitions {
        let commit = committed.get(key);
        let end = end_offsets.get(key).copied();
        // Without a committed offset, the lag counts from the log start offset.
        let from = commit.map(|commit| commit.offset).or_else(|| start_offsets.get(key).copied());
        let lag = end.map(Offset::to_wire).zip(from).map(|(end, from)| end - from.to_wire());
        let offset = format_or_dash(commit.map(|commit| commit.offset));
        let epoch = format_or_dash(commit.and_then(|commit| commit.leader_epoch));
        row(
            [&group.id, topic, &index.to_string()],
            [&offset, &epoch, &format_or_dash(end), &format_or_dash(lag)],
        );
    }
    Ok(())
}
