//! `ottla top`: the topics, partitions and clients with the most traffic on a node.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use ottla_admin::text::format_bytes;
use ottla_admin::{Exit, Failure};
use serde::Serialize;

use super::client::fetch_connections;
use crate::http::HttpArgs;
use crate::output::{Render, Text};
use crate::table::Table;
use crate::terminal::Terminal;
use crate::units::parse_seconds_up_to;

/// Arguments of `ottla top`.
#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// How long to measure, in seconds, at most 60
    #[arg(long, value_name = "DURATION", default_value_t = 2, value_parser = parse_seconds_up_to::<60>)]
    seconds: u64,

    /// Maximum number of rows per table
    #[arg(long, value_name = "N", default_value_t = 10)]
    limit: usize,

    #[command(flatten)]
    pub(crate) http: HttpArgs,
}

/// Traffic of a topic, partition or client, per second.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
struct Traffic {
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
struct TopReport {
    topics: Vec<Traffic>,
    partitions: Vec<Traffic>,
    clients: Vec<Traffic>,
}

impl Render for TopReport {
    fn text(&self, text: &mut Text) {
        let cell =
            |value: Option<u64>, show: fn(u64) -> String| value.map_or_else(String::new, show);

        let mut table = Table::new(&["topic", "records/s", "written/s", "read/s"]);
        for it in &self.topics {
            table.row([
                it.name.clone(),
                cell(it.records, |count| count.to_string()),
                cell(it.bytes_in, format_bytes),
                cell(it.bytes_out, format_bytes),
            ]);
        }
        text.table(&table);

        text.blank_line();
        let mut table = Table::new(&["partition", "records/s"]);
        for it in &self.partitions {
            table.row([it.name.clone(), cell(it.records, |count| count.to_string())]);
        }
        text.table(&table);

        text.blank_line();
        let mut table = Table::new(&["client", "sends/s", "reads/s"]);
        for it in &self.clients {
            table.row([
                it.name.clone(),
                cell(it.bytes_in, format_bytes),
                cell(it.bytes_out, format_bytes),
            ]);
        }
        text.table(&table);
    }
}

/// A snapshot of counters, keyed by kind and name.
type CounterSnapshot = BTreeMap<(CounterKind, String), u64>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CounterKind {
    TopicRecords,
    TopicIn,
    TopicOut,
    Partition,
    ClientIn,
    ClientOut,
}

pub(crate) async fn run(args: TopArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let before = sample_counters(&args.http).await?;
    tokio::time::sleep(Duration::from_secs(args.seconds)).await;
    let after = sample_counters(&args.http).await?;
    terminal.print(&build_report(&before, &after, args.seconds, args.limit))?;
    Ok(Exit::Ok)
}

async fn sample_counters(http: &HttpArgs) -> Result<CounterSnapshot, Failure> {
    let text = http.send("/metrics", None).await?;
    let mut counts = parse_counters(&String::from_utf8_lossy(&text));
    for connection in fetch_connections(http).await? {
        let name = match connection.client_id.as_str() {
            "" => connection.address,
            id => id.to_owned(),
        };
        let parts = [
            (CounterKind::ClientIn, connection.received_bytes),
            (CounterKind::ClientOut, connection.sent_bytes),
        ];
        for (kind, count) in parts {
            *counts.entry((kind, name.clone())).or_default() += count;
        }
    }
    Ok(counts)
}

fn parse_counters(text: &str) -> CounterSnapshot {
    let kinds = [
        ("kafka_server_brokertopicmetrics_messagesin_total{", CounterKind::TopicRecords),
        ("kafka_server_brokertopicmetrics_bytesin_total{", CounterKind::TopicIn),
        ("kafka_server_brokertopicmetrics_bytesout_total{", CounterKind::TopicOut),
        ("kafka_topic_partition_current_offset{", CounterKind::Partition),
    ];
    let read = |line: &str| {
        let (labels, kind) =
            kinds.iter().find_map(|(name, kind)| Some((line.strip_prefix(name)?, *kind)))?;
        let (labels, value) = labels.rsplit_once("} ")?;
        // Extract the label values. Splitting at quotes is safe, because topic names cannot contain them.
        let names: Vec<_> = labels.split('"').skip(1).step_by(2).collect();
        Some(((kind, names.join("-")), value.parse().ok()?))
    };
    text.lines().filter_map(read).collect()
}

fn build_report(
    before: &CounterSnapshot,
    after: &CounterSnapshot,
    seconds: u64,
    limit: usize,
) -> TopReport {
    let rate = |kind: CounterKind, name: &str| {
        let key = (kind, name.to_owned());
        let value = |counts: &CounterSnapshot| counts.get(&key).copied().unwrap_or_default();
        // Saturate, because a client's counters are sums over its open connections and drop when one closes.
        value(after).saturating_sub(value(before)) / seconds.max(1)
    };

    let client = |name: &str| Traffic {
        name: name.to_owned(),
        records: None,
        bytes_in: Some(rate(CounterKind::ClientIn, name)),
        bytes_out: Some(rate(CounterKind::ClientOut, name)),
    };
    let topic = |name: &str| Traffic {
        name: name.to_owned(),
        records: Some(rate(CounterKind::TopicRecords, name)),
        bytes_in: Some(rate(CounterKind::TopicIn, name)),
        bytes_out: Some(rate(CounterKind::TopicOut, name)),
    };
    let partition = |name: &str| Traffic {
        name: name.to_owned(),
        records: Some(rate(CounterKind::Partition, name)),
        ..Traffic::default()
    };

    let topics = names_with(after, &[CounterKind::TopicIn, CounterKind::TopicOut]);
    let partitions = names_with(after, &[CounterKind::Partition]);
    let clients = names_with(after, &[CounterKind::ClientIn, CounterKind::ClientOut]);

    TopReport {
        topics: busiest(topics.into_iter().map(topic), limit),
        partitions: busiest(partitions.into_iter().map(partition), limit),
        clients: busiest(clients.into_iter().map(client), limit),
    }
}

/// The names that have a counter of one of these kinds.
fn names_with<'a>(counts: &'a CounterSnapshot, kinds: &[CounterKind]) -> BTreeSet<&'a str> {
    counts.keys().filter(|(kind, _)| kinds.contains(kind)).map(|(_, name)| name.as_str()).collect()
}

/// The first `limit` rows with any traffic, by bytes and then by records.
fn busiest(rows: impl Iterator<Item = Traffic>, limit: usize) -> Vec<Traffic> {
    let weight = |row: &Traffic| {
        let bytes = row.bytes_in.unwrap_or_default() + row.bytes_out.unwrap_or_default();
        (bytes, row.records.unwrap_or_default())
    };

    let mut rows: Vec<_> = rows.filter(|row| weight(row) != (0, 0)).collect();
    rows.sort_by_key(|row| Reverse(weight(row)));
    rows.truncate(limit);
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sorts_by_traffic_and_omits_idle_entries() {
        let text = |a: u32, b: u32| {
            format!(
                "kafka_server_brokertopicmetrics_bytesin_total 9\n\
                 kafka_server_brokertopicmetrics_bytesin_total{{topic=\"a\"}} {a}\n\
                 kafka_server_brokertopicmetrics_bytesin_total{{topic=\"b\"}} {b}\n\
                 kafka_server_brokertopicmetrics_bytesin_total{{topic=\"idle\"}} 7\n\
                 kafka_topic_partition_current_offset{{topic=\"a\",partition=\"1\"}} {a}\n"
            )
        };
        let top = build_report(
            &parse_counters(&text(100, 100)),
            &parse_counters(&text(300, 1100)),
            2,
            10,
        );
        let names = |all: &[Traffic]| all.iter().map(|it| it.name.clone()).collect::<Vec<_>>();
        assert_eq!(names(&top.topics), ["b", "a"]);
        assert_eq!(top.topics[0].bytes_in, Some(500));
        assert_eq!(names(&top.partitions), ["a-1"]);
        assert_eq!(top.partitions[0].records, Some(100));
    }
}
