//! `kafka-streams-groups --describe`: offsets, members, state.

use ottla_client::{Admin, GroupDescription, OffsetSpec, StreamsGroup, StreamsTasks};
use ottla_types::Offset;

use crate::early_exit::ToolResult;
use crate::joptsimple::Options;
use crate::output::print_line;
use crate::tools::consumer_groups::describe::ends;
use crate::tools::consumer_groups::{Partitions, error, of_runtime, reset};
use crate::tools::group_kinds::{padded, shown, widest};

/// Prints the selected view of a group. As in Kafka's tool, only `--state` prints anything for a group without members.
pub(super) async fn show(admin: &Admin, group: &StreamsGroup, options: &Options) -> ToolResult<()> {
    let verbose = options.has("verbose");
    match options.any_of(&["members", "state"]) {
        Some("state") => state(&group.group, verbose),
        _ if group.members.is_empty() => {}
        Some(_) => members(group, verbose),
        None => offsets(admin, &group.group, verbose).await?,
    }
    Ok(())
}

fn state(group: &GroupDescription, verbose: bool) {
    if group.members.is_empty() {
        error(&format!("Streams group '{}' has no active members.", group.id));
    }
    let coordinator = format!("{} ({})", group.coordinator.address, group.coordinator.id);
    let (epoch, target) = group.epochs.unwrap_or_default();
    let widths = [widest([&group.id]), coordinator.len().max(25), 25];
    let row = |first: [&str; 3], epochs: [&str; 2], members: &str| {
        let epochs = if verbose { padded(&[15, 25], &epochs) + " " } else { String::new() };
        print_line(&format!("{} {epochs}{members}", padded(&widths, &first)));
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

fn members(streams: &StreamsGroup, verbose: bool) {
    let group = &streams.group;
    let (id_width, member_width) =
        (widest([&group.id]), widest(group.members.iter().map(|it| &it.id)));
    let last = [
        widest(streams.members.iter().map(|it| &it.process)),
        widest(group.members.iter().map(|it| &it.client_id)),
    ];
    let row = |id: &str, epochs: [&str; 2], member: [&str; 3], rest: [&str; 3]| {
        let first = match verbose {
            true => {
                padded(&[id_width, 25, 15], &[id, epochs[0], epochs[1]])
                    + &padded(&[member_width, 15, 15], &member)
            }
            false => padded(&[id_width, member_width], &[id, member[0]]),
        };
        print_line(&format!("{first} {}", padded(&last, &rest)));
    };
    row(
        "GROUP",
        ["TARGET-ASSIGNMENT-EPOCH", "TOPOLOGY-EPOCH"],
        ["MEMBER", "MEMBER-PROTOCOL", "MEMBER-EPOCH"],
        ["PROCESS", "CLIENT-ID", "ASSIGNMENTS"],
    );
    for (member, it) in group.members.iter().zip(&streams.members) {
        let tasks = tasks("", &it.tasks)
            + &if verbose { tasks("TARGET-", &it.target) } else { String::new() };
        let epochs = [group.epochs.unwrap_or_default().1, it.topology_epoch, it.epoch]
            .map(|it| it.to_string());
        row(
            &group.id,
            [&epochs[0], &epochs[1]],
            [&member.id, "streams", &epochs[2]],
            [&it.process, &member.client_id, &tasks],
        );
    }
}

fn tasks(prefix: &str, all: &StreamsTasks) -> String {
    let mut text = String::new();
    for (role, tasks) in
        [("ACTIVE", &all.active), ("STANDBY", &all.standby), ("WARMUP", &all.warmup)]
    {
        if !tasks.is_empty() {
            text += &format!("{prefix}{role}: ");
        }
        for (part, indexes) in tasks {
            text += &format!(
                "{part}:[{}]; ",
                Vec::from_iter(indexes.iter().map(ToString::to_string)).join(",")
            );
        }
    }
    text
}

async fn offsets(admin: &Admin, group: &GroupDescription, verbose: bool) -> ToolResult<()> {
    let topics = group.members.iter().flat_map(|it| &it.assigned);
    let mut all: Partitions = topics
        .flat_map(|(topic, indexes)| indexes.iter().map(|index| (topic.clone(), *index)))
        .collect();
    reset::partition_order(&mut all, |it| it);
    let (starts, lasts) = (
        ends(admin, &all, OffsetSpec::Earliest).await?,
        ends(admin, &all, OffsetSpec::Latest).await?,
    );
    let committed = admin.group_offsets(&group.id).await.map_err(of_runtime)?;
    let widths = [widest([&group.id]), widest(all.iter().map(|it| &it.0)), 10];
    let row = |first: [&str; 3], more: [&str; 4]| {
        let more = if verbose { padded(&[15; 4], &more) } else { more[3].to_owned() };
        print_line(&format!("{} {more}", padded(&widths, &first)));
    };
    row(
        ["GROUP", "TOPIC", "PARTITION"],
        ["CURRENT-OFFSET", "LEADER-EPOCH", "LOG-END-OFFSET", "OFFSET-LAG"],
    );
    for key in &all {
        let (own, end) = (committed.get(key), lasts.get(key).copied().flatten());
        let from = own.map(|it| it.offset).or_else(|| starts.get(key).copied().flatten());
        let lag = end.map(Offset::to_wire).zip(from).map(|(end, from)| end - from.to_wire());
        let (at, epoch) =
            (shown(own.map(|it| it.offset)), shown(own.and_then(|it| it.leader_epoch)));
        row([&group.id, &key.0, &key.1.to_string()], [&at, &epoch, &shown(end), &shown(lag)]);
    }
    Ok(())
}
