//! `ottla group history`: membership changes, and the reason and duration of each rebalance.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use ottla_admin::{Exit, Failure};
use serde::{Deserialize, Serialize};

use crate::http::HttpArgs;
use crate::output::{Render, Text, format_or_dash};
use crate::table::Table;
use crate::terminal::Terminal;

/// Arguments of `ottla group history`.
#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    /// Group ID; defaults to all groups that this node coordinates
    #[arg(value_name = "GROUP")]
    group: Option<String>,

    #[command(flatten)]
    pub(crate) http: HttpArgs,
}

/// One membership or rebalance event, as listed by the node's `/groups/history` endpoint.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Event {
    at_ms: u64,
    group: String,
    change: String,
    member: Option<String>,
    why: Option<String>,
}

impl Render for Vec<Event> {
    fn text(&self, text: &mut Text) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut table = Table::new(&["ago", "group", "event", "member", "reason"]);
        for Event { at_ms, group, change, member, why } in self {
            table.row([
                format_age(now.saturating_sub(Duration::from_millis(*at_ms))),
                group.clone(),
                change.clone(),
                format_or_dash(member.as_ref()),
                format_or_dash(why.as_ref()),
            ]);
        }
        text.table(&table);
    }
}

fn format_age(time: Duration) -> String {
    let seconds = time.as_secs();
    match seconds {
        0..60 => format!("{:.1} s", time.as_secs_f64()),
        60..3600 => format!("{} min {} s", seconds / 60, seconds % 60),
        _ => format!("{} h {} min", seconds / 3600, seconds / 60 % 60),
    }
}

pub(super) async fn run(args: HistoryArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let response = args.http.send("/groups/history", None).await?;
    let mut events: Vec<Event> = serde_json::from_slice(&response).map_err(|error| {
        Failure::new(Exit::Failed, format!("failed to parse the group history: {error}"))
    })?;
    if let Some(group) = &args.group {
        events.retain(|event| event.group == *group);
    }
    if events.is_empty() {
        let hint = "A group's history is kept on its coordinator and is lost when the coordinator changes; \
             try the other brokers with --http.";
        let subject = args.group.as_deref().unwrap_or("any group");
        let message = format!("this node has no history for {subject}");
        return Err(Failure::new(Exit::NotFound, message).with_hint(hint));
    }
    terminal.print(&events)?;
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_ages_are_formatted_more_coarsely() {
        let check = |millis, expected: &str| {
            assert_eq!(format_age(Duration::from_millis(millis)), expected)
        };
        check(1_250, "1.2 s");
        check(61_000, "1 min 1 s");
        check(7_260_000, "2 h 1 min");
    }
}
