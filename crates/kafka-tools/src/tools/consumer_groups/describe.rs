//! `kafka-consumer-groups --describe`: offsets, members, states.

use std::collections::{BTreeMap, BTreeSet};

use ottla_cli_support::offset_reset::{self, LeaderlessPolicy, PartitionOffsets};
use ottla_client::{Admin, GroupDescription, GroupMember, OffsetSpec};
use ottla_types::{LeaderEpoch, Offset, PartitionIndex};

use super::{Partitions, print_group_error, runtime_exception, selected_groups};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::joptsimple::Options;
use crate::output::{print_bytes, print_error, print_line};

/// Placeholder for missing values.
const MISSING: &str = "-";

pub(super) async fn run(admin: &Admin, options: &Options) -> ToolResult<()> {
    let verbose = options.has("verbose");
    let mut groups = BTreeMap::new();
    for id in selected_groups(admin, options).await? {
        let group = admin.describe_group(&id).await.map_err(EarlyExit::execution_exception)?;
        groups.insert(id, group);
    }

    if options.has("members") {
        groups.values().for_each(|group| print_members(group, verbose));
        return Ok(());
    }
    if options.has("state") {
        groups.values().for_each(|group| print_state(group, verbose));
        return Ok(());
    }

    let mut all = Vec::new();
    for group in groups.values() {
        all.push((group, offset_rows(admin, group).await?));
    }

    for (group, rows) in all {
        print_offsets(group, &rows, verbose);
    }
    Ok(())
}

/// Prints a notice if the group is dead, empty or rebalancing. Returns whether there is a table to print: the group is
/// not dead and `rows` is not 0.
fn print_state_notice(group: &GroupDescription, rows: usize) -> bool {
    let id = &group.id;
    match group.state.as_str() {
        "Dead" => print_group_error(&format!("Consumer group '{id}' does not exist.")),
        "Empty" => print_error(&format!("\nConsumer group '{id}' has no active members.")),
        "PreparingRebalance" | "CompletingRebalance" | "Assigning" | "Reconciling" => {
            print_error(&format!("\nWarning: Consumer group '{id}' is rebalancing."));
        }
        _ => {}
    }
    group.state != "Dead" && rows > 0
}

/// One row of the offsets table: a partition consumed by the group.
struct OffsetRow {
    topic: String,
    partition: PartitionIndex,
    committed: Option<Offset>,
    leader_epoch: Option<LeaderEpoch>,
    end: Option<Offset>,
    owner: Owner,
}

/// The consumer that a partition is assigned to.
#[derive(Clone)]
struct Owner {
    member_id: String,
    host: String,
    client_id: String,
}

impl Owner {
    fn of(member: &GroupMember) -> Self {
        Self {
            member_id: member.id.clone(),
            host: member.host.clone(),
            client_id: member.client_id.clone(),
        }
    }

    fn none() -> Self {
        Self {
            member_id: MISSING.to_owned(),
            host: MISSING.to_owned(),
            client_id: MISSING.to_owned(),
        }
    }
}

/// Builds the rows, grouped by member: members with the most partitions first, unassigned partitions last.
async fn offset_rows(admin: &Admin, group: &GroupDescription) -> ToolResult<Vec<OffsetRow>> {
    let committed = admin.group_offsets(&group.id).await.map_err(runtime_exception)?;

    let mut assignments = Vec::new();
    for member in &group.members {
        let mut partitions = Partitions::new();
        for (topic, indexes) in &member.assigned {
            partitions.extend(indexes.iter().map(|index| (topic.clone(), *index)));
        }
        if !partitions.is_empty() {
            assignments.push((partitions, Owner::of(member)));
        }
    }
    assignments.sort_by_key(|(partitions, _)| std::cmp::Reverse(partitions.len()));

    let assigned: BTreeSet<_> =
        assignments.iter().flat_map(|(partitions, _)| partitions.clone()).collect();
    let unassigned: Partitions =
        committed.keys().filter(|key| !assigned.contains(*key)).cloned().collect();
    if !unassigned.is_empty() {
        assignments.push((unassigned, Owner::none()));
    }

    let mut offset_rows = Vec::new();
    for (mut partitions, owner) in assignments {
        partitions.sort();
        let end_offsets = lookup_offsets(admin, &partitions, OffsetSpec::Latest).await?;
        for key in partitions {
            let commit = committed.get(&key);
            let end = end_offsets.get(&key).copied();
            let (topic, partition) = key;
            offset_rows.push(OffsetRow {
                topic,
                partition,
                committed: commit.map(|commit| commit.offset),
                leader_epoch: commit.and_then(|commit| commit.leader_epoch),
                end,
                owner: owner.clone(),
            });
        }
    }

    Ok(offset_rows)
}

/// Looks up each partition's offset for `spec`, omitting partitions without a leader.
pub(in crate::tools) async fn lookup_offsets(
    admin: &Admin,
    partitions: &Partitions,
    spec: OffsetSpec,
) -> ToolResult<PartitionOffsets> {
    let found = offset_reset::lookup_offsets(admin, partitions, spec, LeaderlessPolicy::Skip).await;
    found.map_err(runtime_exception)
}

fn print_offsets(group: &GroupDescription, rows: &[OffsetRow], verbose: bool) {
    const LEADER_EPOCH_COLUMN: usize = 3;

    if !print_state_notice(group, rows.len()) {
        return;
    }

    let widths = offset_column_widths(group, rows);
    let mut out = String::new();
    let mut line = |cells: [&str; 10]| {
        out.push('\n');
        for (column, (cell, width)) in cells.iter().zip(widths).enumerate() {
            if column != LEADER_EPOCH_COLUMN || verbose {
                out.push_str(&format!("{cell:<width$} "));
            }
        }
        // The last column is not padded.
        out.push_str(cells[9]);
    };

    line([
        "GROUP",
        "TOPIC",
        "PARTITION",
        "LEADER-EPOCH",
        "CURRENT-OFFSET",
        "LOG-END-OFFSET",
        "LAG",
        "CONSUMER-ID",
        "HOST",
        "CLIENT-ID",
    ]);

    for row in rows {
        let lag =
            row.committed.zip(row.end).map(|(committed, end)| end.to_wire() - committed.to_wire());
        line([
            &group.id,
            &row.topic,
            &row.partition.to_string(),
            &format_or_dash(row.leader_epoch),
            &format_or_dash(row.committed),
            &format_or_dash(row.end),
            &format_or_dash(lag),
            &row.owner.member_id,
            &row.owner.host,
            &row.owner.client_id,
        ]);
    }

    out.push('\n');
    print_bytes(out.as_bytes());
}

/// The widths of all columns but the last.
fn offset_column_widths(group: &GroupDescription, rows: &[OffsetRow]) -> [usize; 9] {
    let widest =
        |text: fn(&OffsetRow) -> &str| rows.iter().map(|row| text(row).len()).max().unwrap_or(0);
    [
        group.id.len().max(15),
        widest(|row| &row.topic).max(15),
        10, // PARTITION
        15, // LEADER-EPOCH
        15, // CURRENT-OFFSET
        15, // LOG-END-OFFSET
        15, // LAG
        widest(|row| &row.owner.member_id).max(15),
        widest(|row| &row.owner.host).max(15),
    ]
}

fn format_or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| MISSING.to_owned(), |value| value.to_string())
}

fn print_members(group: &GroupDescription, verbose: bool) {
    let has_rows = print_state_notice(group, group.members.len());
    let columns = MemberColumns::new(group, has_rows, verbose);

    print_bytes(b"\n");
    columns.print_row([
        "GROUP",
        "CONSUMER-ID",
        "GROUP-INSTANCE-ID",
        "HOST",
        "CLIENT-ID",
        "#PARTITIONS",
        "CURRENT-EPOCH",
        "CURRENT-ASSIGNMENT",
        "TARGET-EPOCH",
        "TARGET-ASSIGNMENT",
        "UPGRADED",
    ]);

    for member in &group.members {
        let count: usize = member.assigned.values().map(Vec::len).sum();
        let consumer = member.consumer.as_ref();
        columns.print_row([
            &group.id,
            &member.id,
            member.instance_id.as_deref().unwrap_or_default(),
            &member.host,
            &member.client_id,
            &count.to_string(),
            &format_or_dash(consumer.map(|consumer| consumer.epoch)),
            &format_assignment(&member.assigned),
            &format_or_dash(group.epochs.map(|(_, target)| target)),
            &format_target_assignment(member),
            &format_or_dash(consumer.and_then(|consumer| consumer.upgraded)),
        ]);
    }
}

/// The layout of the members table.
struct MemberColumns {
    verbose: bool,
    has_static_members: bool,
    is_migrating: bool,
    widths: [usize; 10],
}

impl MemberColumns {
    fn new(group: &GroupDescription, has_rows: bool, verbose: bool) -> Self {
        // If `has_rows` is false, only the header is printed.
        let members: &[GroupMember] = if has_rows { &group.members } else { &[] };
        let widest = |min_width: usize, len: fn(&GroupMember) -> usize| {
            members.iter().map(len).max().unwrap_or(0).max(min_width)
        };

        let widths = [
            group.id.len().max(15),
            widest(15, |member| member.id.len()),
            widest(17, |member| member.instance_id.as_ref().map_or(0, String::len)),
            widest(15, |member| member.host.len()),
            widest(15, |member| member.client_id.len()),
            15, // #PARTITIONS
            15, // CURRENT-EPOCH
            widest(20, |member| format_assignment(&member.assigned).len()),
            15, // TARGET-EPOCH
            widest(20, |member| format_target_assignment(member).len()),
        ];

        // A group is migrating between protocols while it has both upgraded and classic members.
        let upgraded = || members.iter().filter_map(|member| member.consumer.as_ref()?.upgraded);
        let has_upgraded_member = upgraded().any(|is_upgraded| is_upgraded);
        let has_classic_member = upgraded().any(|is_upgraded| !is_upgraded);

        Self {
            verbose,
            has_static_members: members.iter().any(|member| member.instance_id.is_some()),
            is_migrating: has_upgraded_member && has_classic_member,
            widths,
        }
    }

    fn print_row(&self, cells: [&str; 11]) {
        let mut out = String::new();
        let column_count = if self.verbose { 10 } else { 6 };
        for (column, (cell, width)) in cells.iter().zip(self.widths).enumerate().take(column_count)
        {
            if column != 2 || self.has_static_members {
                // The last column of the verbose table is not padded.
                let gap = if column == 9 { "" } else { " " };
                out.push_str(&format!("{cell:<width$}{gap}"));
            }
        }
        if self.verbose && self.is_migrating {
            out.push(' ');
            out.push_str(cells[10]);
        }
        print_line(&out);
    }
}

fn format_assignment(topics: &BTreeMap<String, Vec<PartitionIndex>>) -> String {
    let mut parts = Vec::new();
    for (topic, indexes) in topics.iter().filter(|(_, indexes)| !indexes.is_empty()) {
        let mut indexes = indexes.clone();
        indexes.sort();
        let indexes: Vec<_> = indexes.iter().map(ToString::to_string).collect();
        parts.push(format!("{topic}:{}", indexes.join(",")));
    }
    if parts.is_empty() { MISSING.to_owned() } else { parts.join(";") }
}

fn format_target_assignment(member: &GroupMember) -> String {
    let consumer = member.consumer.as_ref();
    consumer.map_or_else(|| MISSING.to_owned(), |consumer| format_assignment(&consumer.target))
}

fn print_state(group: &GroupDescription, verbose: bool) {
    let row_count = 1;
    if !print_state_notice(group, row_count) {
        return;
    }

    let broker = &group.coordinator;
    let coordinator = format!("{}:{}  ({})", broker.address.host, broker.address.port, broker.id);
    let group_width = group.id.len().max(15);
    let coordinator_width = coordinator.len().max(25);
    let line = |cells: [&str; 7]| {
        let [id, coordinator, assignor, state, epoch, target, members] = cells;
        let verbose_cells =
            if verbose { format!("{epoch:<15} {target:<25} ") } else { String::new() };
        format!(
            "\n{id:<group_width$} {coordinator:<coordinator_width$} {assignor:<20} {state:<20} {verbose_cells}{members}"
        )
    };

    let header = line([
        "GROUP",
        "COORDINATOR (ID)",
        "ASSIGNMENT-STRATEGY",
        "STATE",
        "GROUP-EPOCH",
        "TARGET-ASSIGNMENT-EPOCH",
        "#MEMBERS",
    ]);

    let assignor = if group.assignor.is_empty() { MISSING } else { &group.assignor };
    let row = line([
        &group.id,
        &coordinator,
        assignor,
        &group.state,
        &format_or_dash(group.epochs.map(|(epoch, _)| epoch)),
        &format_or_dash(group.epochs.map(|(_, target)| target)),
        &group.members.len().to_string(),
    ]);

    print_line(&format!("{header}{row}"));
}
