//! `ottla client`: the clients connected to a node, with their software and API usage.

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, Subcommand};
use ottla_admin::text::format_bytes;
use ottla_admin::{Exit, Failure};
use serde::{Deserialize, Serialize};

use crate::http::HttpArgs;
use crate::output::{Render, TableRow, Text};
use crate::table::Table;
use crate::terminal::Terminal;

/// Commands of `ottla client`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClientCommand {
    /// List the clients connected to a node, busiest first
    List(ListArgs),
    /// Show a client's connections, API versions and reported metrics
    Show {
        /// Client ID (`client.id`) to show; a substring also matches
        #[arg(value_name = "CLIENT")]
        client: String,

        #[command(flatten)]
        http: HttpArgs,
    },
}

impl ClientCommand {
    pub(crate) fn http_args(&mut self) -> &mut HttpArgs {
        match self {
            Self::List(ListArgs { http }) | Self::Show { http, .. } => http,
        }
    }
}

/// Arguments of `ottla client list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    http: HttpArgs,
}

/// One client connection, as listed by the node's `/clients` endpoint.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Connection {
    pub(super) client_id: String,
    software_name: String,
    software_version: String,
    pub(super) address: String,
    listener: String,
    connected_seconds: u64,
    pub(super) received_bytes: u64,
    pub(super) sent_bytes: u64,
    apis: Vec<ApiUsage>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
struct ApiUsage {
    key: i16,
    name: String,
    versions: Vec<u32>,
}

/// The aggregate of all connections with the same client ID, software and host.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Client {
    client_id: String,
    software: String,
    host: String,
    connections: usize,
    connected_seconds: u64,
    received_bytes: u64,
    sent_bytes: u64,
}

impl TableRow for Client {
    const HEADER: &'static [&'static str] =
        &["client", "software", "host", "connections", "connected (s)", "sent", "read"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.client_id.clone(),
            self.software.clone(),
            self.host.clone(),
            self.connections.to_string(),
            self.connected_seconds.to_string(),
            // The columns take the client's point of view: "sent" is what the node received.
            format_bytes(self.received_bytes),
            format_bytes(self.sent_bytes),
        ]
    }
}

/// The output of `ottla client show`.
#[derive(Debug, Serialize)]
struct ClientDetails {
    connections: Vec<Connection>,
    /// Metrics pushed by the client (KIP-714), by series.
    metrics: BTreeMap<String, f64>,
}

impl Render for ClientDetails {
    fn text(&self, text: &mut Text) {
        let header = ["client", "software", "address", "listener", "connected (s)", "sent", "read"];
        let mut table = Table::new(&header);
        for it in &self.connections {
            table.row([
                it.client_id.clone(),
                software(it),
                it.address.clone(),
                it.listener.clone(),
                it.connected_seconds.to_string(),
                // The counters are the node's, and the columns are from the client's point of view.
                format_bytes(it.received_bytes),
                format_bytes(it.sent_bytes),
            ]);
        }
        text.table(&table);

        let mut apis: BTreeMap<i16, (&str, BTreeSet<u32>)> = BTreeMap::new();
        for api in self.connections.iter().flat_map(|connection| &connection.apis) {
            let (_name, versions) = apis.entry(api.key).or_insert((&api.name, BTreeSet::new()));
            versions.extend(&api.versions);
        }

        text.blank_line();
        let mut table = Table::new(&["api", "versions used"]);
        for (name, versions) in apis.values() {
            let versions: Vec<_> = versions.iter().map(ToString::to_string).collect();
            table.row([(*name).to_owned(), versions.join(", ")]);
        }
        text.table(&table);

        if !self.metrics.is_empty() {
            text.blank_line();
            let mut table = Table::new(&["client metric", "value"]);
            for (series, value) in &self.metrics {
                table.row([series.clone(), value.to_string()]);
            }
            text.table(&table);
        }
    }
}

pub(crate) async fn run(command: ClientCommand, terminal: Terminal) -> Result<Exit, Failure> {
    match command {
        ClientCommand::List(ListArgs { http }) => {
            terminal.print(&group_by_client(&fetch_connections(&http).await?))?;
        }
        ClientCommand::Show { client, http } => {
            let mut connections = fetch_connections(&http).await?;
            connections.retain(|connection| connection.client_id.contains(&client));
            if connections.is_empty() {
                let message = format!("no client matching `{client}` is connected to this node");
                let hint = "Run `ottla client list` to see the connected clients; each node lists only its own connections.";
                return Err(Failure::new(Exit::NotFound, message).with_hint(hint));
            }
            let text = http.send("/metrics", None).await?;
            let metrics = client_metrics(&String::from_utf8_lossy(&text), &connections);
            terminal.print(&ClientDetails { connections, metrics })?;
        }
    }
    Ok(Exit::Ok)
}

/// Fetches a node's connections.
pub(super) async fn fetch_connections(http: &HttpArgs) -> Result<Vec<Connection>, Failure> {
    let response = http.send("/clients", None).await?;
    serde_json::from_slice(&response).map_err(|error| {
        Failure::new(Exit::Failed, format!("failed to parse the client list: {error}"))
    })
}

fn software(connection: &Connection) -> String {
    match connection.software_name.as_str() {
        "" => "unknown".to_owned(),
        name => format!("{name} {}", connection.software_version),
    }
}

fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Aggregates connections into one row per client, busiest first.
fn group_by_client(connections: &[Connection]) -> Vec<Client> {
    let mut clients: BTreeMap<(&str, String, &str), Client> = BTreeMap::new();
    for it in connections {
        let software = software(it);
        let host = host(&it.address);
        let client =
            clients.entry((&it.client_id, software.clone(), host)).or_insert_with(|| Client {
                client_id: it.client_id.clone(),
                software,
                host: host.to_owned(),
                connections: 0,
                connected_seconds: 0,
                received_bytes: 0,
                sent_bytes: 0,
            });

        client.connections += 1;
        client.connected_seconds = client.connected_seconds.max(it.connected_seconds);
        client.received_bytes += it.received_bytes;
        client.sent_bytes += it.sent_bytes;
    }

    let mut clients: Vec<_> = clients.into_values().collect();
    clients.sort_by_key(|client| std::cmp::Reverse(client.received_bytes + client.sent_bytes));
    clients
}

/// Extracts the metrics pushed by these clients, dropping the labels that identify the client.
fn client_metrics(text: &str, connections: &[Connection]) -> BTreeMap<String, f64> {
    let ids: BTreeSet<_> =
        connections.iter().map(|it| format!("client_id=\"{}\"", it.client_id)).collect();
    let is_from_client = |line: &&str| {
        line.starts_with("org_apache_kafka_") && ids.iter().any(|id| line.contains(id.as_str()))
    };
    let parse_line = |line: &str| {
        let (series, value) = line.rsplit_once(' ')?;
        let (name, labels) = series.split_once('{')?;
        let other_labels =
            labels.trim_end_matches('}').split(',').filter(|label| !label.starts_with("client_"));
        let other_labels: Vec<_> = other_labels.collect();
        let name = name.trim_start_matches("org_apache_kafka_");
        let series = if other_labels.is_empty() {
            name.to_owned()
        } else {
            format!("{name} {}", other_labels.join(" "))
        };
        Some((series, value.parse().ok()?))
    };
    text.lines().filter(is_from_client).filter_map(parse_line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection(client_id: &str, port: u16, received_bytes: u64) -> Connection {
        Connection {
            client_id: client_id.to_owned(),
            software_name: "apache-kafka-java".to_owned(),
            software_version: "4.3.1".to_owned(),
            address: format!("10.0.0.1:{port}"),
            listener: "PLAINTEXT".to_owned(),
            connected_seconds: port.into(),
            received_bytes,
            sent_bytes: 1,
            apis: Vec::new(),
        }
    }

    #[test]
    fn connections_are_grouped_by_client() {
        let all = [connection("a", 1, 5), connection("b", 2, 100), connection("a", 3, 6)];
        let lines: Vec<_> = group_by_client(&all)
            .into_iter()
            .map(|it| (it.client_id, it.connections, it.connected_seconds, it.received_bytes))
            .collect();
        assert_eq!(lines, [("b".to_owned(), 1, 2, 100), ("a".to_owned(), 2, 3, 11)]);
    }

    #[test]
    fn client_metrics_are_filtered_by_client_id() {
        let text = "org_apache_kafka_producer_x{client_id=\"a\",topic=\"t\",client_address=\"1\"} 3\n\
                    org_apache_kafka_producer_x{client_id=\"b\"} 4\nother{client_id=\"a\"} 5\n";
        let found = client_metrics(text, &[connection("a", 1, 0)]);
        assert_eq!(found, BTreeMap::from([("producer_x topic=\"t\"".to_owned(), 3.0)]));
    }
}
