//! `ottla top`: the topics, partitions and clients with the most traffic on a node.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use serde::Serialize;

use super::client::connections;
use crate::exit::{Exit, Failure};
use crate::http::HttpArgs;
use crate::output::{Render, Text, bytes};
use crate::table::Table;
use crate::terminal::Terminal;

/// Arguments of `ottla top`.
#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// Sampling interval, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=60))]
    seconds: u64,

    /// Maximum number of rows per table
    #[arg(long, value_name = "N", default_value_t = 10)]
    limit: usize,

    #[command(flatten)]
    http: HttpArgs,
}

/// Traffic of a topic, partition or client, per second.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
struct Busy {
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    records: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes_in: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes_out: Option<u64>,
}

/// Per-second rates, highest first.
#[derive(Debug, Serialize)]
struct Top {
    topics: Vec<Busy>,
    partitions: Vec<Busy>,
    clients: Vec<Busy>,
}

impl Render for Top {
    fn text(&self, text: &mut Text) {
        let cell =
            |value: Option<u64>, show: fn(u64) -> String| value.map_or_else(String::new, show);
        let mut table = Table::new(&["topic", "records/s", "written/s", "read/s"]);
        for it in &self.topics {
            table.row([
                it.name.clone(),
                cell(it.records, |count| count.to_string()),
                cell(it.bytes_in, bytes),
                cell(it.bytes_out, bytes),
            ]);
        }
        text.table(&table);
        text.gap();
        let mut table = Table::new(&["partition", "records/s"]);
        for it in &self.partitions {
            table.row([it.name.clone(), cell(it.records, |count| count.to_string())]);
        }
        text.table(&table);
        text.gap();
        let mut table = Table::new(&["client", "sends/s", "reads/s"]);
        for it in &self.clients {
            table.row([it.name.clone(), cell(it.bytes_in, bytes), cell(it.bytes_out, bytes)]);
        }
        text.table(&table);
    }
}

/// A snapshot of counters, keyed by kind and name.
type Counts = BTreeMap<(Kind, String), u64>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    TopicRecords,
    TopicIn,
    TopicOut,
    Partition,
    ClientIn,
    ClientOut,
}

pub(crate) async fn run(args: TopArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let before = look(&args.http).await?;
    tokio::time::sleep(Duration::from_secs(args.seconds)).await;
    let after = look(&args.http).await?;
    terminal.print(&top(&before, &after, args.seconds, args.limit))?;
    Ok(Exit::Ok)
}

async fn look(http: &HttpArgs) -> Result<Counts, Failure> {
    let text = http.ask("/metrics", None).await?;
    let mut counts = counts(&String::from_utf8_lossy(&text));
    for connection in connections(http).await? {
        let name = match connection.client_id.as_str() {
            "" => connection.address,
            id => id.to_owned(),
        };
        let parts =
            [(Kind::ClientIn, connection.received_bytes), (Kind::ClientOut, connection.sent_bytes)];
        for (kind, count) in parts {
            *counts.entry((kind, name.clone())).or_default() += count;
        }
    }
    Ok(counts)
}

fn counts(text: &str) -> Counts {
    let kinds = [
        ("kafka_server_brokertopicmetrics_messagesin_total{", Kind::TopicRecords),
        ("kafka_server_brokertopicmetrics_bytesin_total{", Kind::TopicIn),
        ("kafka_server_brokertopicmetrics_bytesout_total{", Kind::TopicOut),
        ("kafka_topic_partition_current_offset{", Kind::Partition),
    ];
    let read = |line: &str| {
        let (labels, kind) =
            kinds.iter().find_map(|(name, kind)| Some((line.strip_prefix(name)?, *kind)))?;
        let (labels, value) = labels.rsplit_once("} ")?;
        // Topic names contain no quotes.
        let names: Vec<_> = labels.split('"').skip(1).step_by(2).collect();
        Some(((kind, names.join("-")), value.parse().ok()?))
    };
    text.lines().filter_map(read).collect()
}

fn top(before: &Counts, after: &Counts, seconds: u64, limit: usize) -> Top {
    let gained = |kind: Kind, name: &str| {
        let key = (kind, name.to_owned());
        let value = |counts: &Counts| counts.get(&key).copied().unwrap_or_default();
        // A client's counters decrease when it closes connections.
        value(after).saturating_sub(value(before)) / seconds.max(1)
    };
    let all = |kinds: &[Kind], busy: &dyn Fn(&str) -> Busy| {
        let mut names: Vec<_> =
            after.keys().filter(|(kind, _)| kinds.contains(kind)).map(|(_, name)| name).collect();
        names.sort_unstable();
        names.dedup();
        let weight = |it: &Busy| {
            let bytes = it.bytes_in.unwrap_or_default() + it.bytes_out.unwrap_or_default();
            (bytes, it.records.unwrap_or_default())
        };
        let mut all: Vec<_> = names.into_iter().map(|name| busy(name)).collect();
        all.retain(|it| weight(it) != (0, 0));
        all.sort_by_key(|it| Reverse(weight(it)));
        all.truncate(limit);
        all
    };
    let client = |name: &str| Busy {
        name: name.to_owned(),
        records: None,
        bytes_in: Some(gained(Kind::ClientIn, name)),
        bytes_out: Some(gained(Kind::ClientOut, name)),
    };
    let topic = |name: &str| Busy {
        name: name.to_owned(),
        records: Some(gained(Kind::TopicRecords, name)),
        bytes_in: Some(gained(Kind::TopicIn, name)),
        bytes_out: Some(gained(Kind::TopicOut, name)),
    };
    let partition = |name: &str| Busy {
        name: name.to_owned(),
        records: Some(gained(Kind::Partition, name)),
        ..Busy::default()
    };
    Top {
        topics: all(&[Kind::TopicIn, Kind::TopicOut], &topic),
        partitions: all(&[Kind::Partition], &partition),
        clients: all(&[Kind::ClientIn, Kind::ClientOut], &client),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_come_first_and_the_idle_not_at_all() {
        let text = |a: u32, b: u32| {
            format!(
                "kafka_server_brokertopicmetrics_bytesin_total 9\n\
                 kafka_server_brokertopicmetrics_bytesin_total{{topic=\"a\"}} {a}\n\
                 kafka_server_brokertopicmetrics_bytesin_total{{topic=\"b\"}} {b}\n\
                 kafka_server_brokertopicmetrics_bytesin_total{{topic=\"idle\"}} 7\n\
                 kafka_topic_partition_current_offset{{topic=\"a\",partition=\"1\"}} {a}\n"
            )
        };
        let top = top(&counts(&text(100, 100)), &counts(&text(300, 1100)), 2, 10);
        let names = |all: &[Busy]| all.iter().map(|it| it.name.clone()).collect::<Vec<_>>();
        assert_eq!(names(&top.topics), ["b", "a"]);
        assert_eq!(top.topics[0].bytes_in, Some(500));
        assert_eq!(names(&top.partitions), ["a-1"]);
        assert_eq!(top.partitions[0].records, Some(100));
    }
}
