//! `ottla group describe`: members, offsets and lag, plus a share group's in-flight records and a streams group's
//! tasks.

use ottla_admin::groups::{GroupReport, MemberRow, describe_group};
use ottla_admin::{Exit, Failure};
use ottla_cli_support::pluralize;
use ottla_client::Admin;

use super::{group_records, report_failures};
use crate::output::{Render, Text, format_or_dash};
use crate::table::Table;
use crate::terminal::Terminal;

impl Render for Vec<GroupReport> {
    fn text(&self, text: &mut Text) {
        for group in self {
            text.blank_line();
            text.field("group", &group.group);
            text.field("state", &group.state);
            if !group.assignor.is_empty() {
                text.field("assignor", &group.assignor);
            }
            text.field("members", group.members.len().to_string());
            text.field("lag", describe_lag(group));

            if !group.offsets.is_empty() {
                text.blank_line();
                let columns = ["topic", "partition", "committed", "end", "lag", "client", "member"];
                let share_columns = ["topic", "partition", "start", "end", "lag"];
                let columns = if group.protocol == "share" { &share_columns[..] } else { &columns };
                let mut table = Table::new(columns);
                for row in &group.offsets {
                    let cells = [
                        row.topic.clone(),
                        row.partition.to_string(),
                        format_or_dash(row.committed),
                        format_or_dash(row.end),
                        format_or_dash(row.lag),
                        format_or_dash(row.client_id.clone()),
                        format_or_dash(row.member.clone()),
                    ];
                    table.row(cells.into_iter().take(columns.len()));
                }
                text.table(&table);
            }

            group_records::render_in_flight(&group.in_flight, text);
            render_tasks(&group.members, text);

            let idle = group.members.iter().filter(|member| member.partitions == 0).count();
            if idle > 0 {
                text.blank_line();
                text.line(format!("{} without a partition", pluralize(idle, "member")));
            }
        }
    }
}

fn describe_lag(group: &GroupReport) -> String {
    let unknown = group.offsets.iter().filter(|row| row.lag.is_none()).count();
    let unknown = pluralize(unknown, "partition");

    match (group.total_lag, group.known_lag) {
        (Some(total), _) => total.to_string(),
        (None, _) if group.offsets.is_empty() => "unknown; the group has no offsets".to_owned(),
        (None, 0) => format!("unknown in {unknown}"),
        (None, known) => format!("at least {known}; unknown in {unknown}"),
    }
}

fn render_tasks(members: &[MemberRow], text: &mut Text) {
    let threads = Vec::from_iter(members.iter().filter_map(|it| Some((it, it.thread.as_ref()?))));
    if threads.is_empty() {
        return;
    }
    let mut table = Table::new(&["client", "process", "active", "standby", "warm-up"]);
    let list = |tasks: &[String]| format_or_dash(Some(tasks.join(" ")).filter(|it| !it.is_empty()));
    for (member, it) in threads {
        table.row([
            member.client_id.clone(),
            it.process.clone(),
            list(&it.active_tasks),
            list(&it.standby_tasks),
            list(&it.warmup_tasks),
        ]);
    }
    text.blank_line();
    text.table(&table);
}

pub(super) async fn run(
    admin: &Admin,
    ids: &[String],
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let mut found = Vec::new();
    let mut failures = Vec::new();
    for id in ids {
        match describe_group(admin, id).await {
            Ok(group) => found.push(group),
            Err(failure) => failures.push(failure),
        }
    }
    if !found.is_empty() {
        terminal.print(&found)?;
    }
    Ok(report_failures(terminal, ids.len(), failures))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ottla_admin::groups::OffsetRow;

    use super::*;

    #[test]
    fn description_shows_lag_and_owner() {
        let offset_row = |partition, committed, end: u64, client: Option<&str>| OffsetRow {
            topic: "orders".to_owned(),
            partition,
            committed,
            start: Some(0),
            end: Some(end),
            denied: false,
            lag: committed.map(|committed_offset: u64| end - committed_offset),
            member: client.map(|client| format!("{client}-1")),
            client_id: client.map(str::to_owned),
        };
        let group = GroupReport {
            coordinator: 1,
            group: "billing".to_owned(),
            state: "Stable".to_owned(),
            protocol: "consumer".to_owned(),
            assignor: "range".to_owned(),
            members: vec![MemberRow {
                assignment: BTreeMap::new(),
                id: "app-1".to_owned(),
                instance_id: None,
                client_id: "app".to_owned(),
                host: "/127.0.0.1".to_owned(),
                partitions: 0,
                thread: None,
            }],
            offsets: vec![offset_row(0, Some(7), 17, Some("app")), offset_row(1, None, 3, None)],
            total_lag: None,
            known_lag: 10,
            in_flight: Vec::new(),
        };
        let mut text = Text::default();
        vec![group].text(&mut text);
        assert_eq!(
            text.into_string(),
            "\
group           billing
state           Stable
assignor        range
members         1
lag             at least 10; unknown in 1 partition

TOPIC   PARTITION  COMMITTED  END  LAG  CLIENT  MEMBER
orders          0          7   17   10  app     app-1
orders          1          -    3    -  -       -

1 member without a partition
"
        );
    }
}
