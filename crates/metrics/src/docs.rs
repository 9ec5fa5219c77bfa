//! Generates the manual's metrics page from the metric table.

use std::fmt::Write;

use crate::{
    definition::{Definition, MetricType},
    table,
};

/// The metrics page of the documentation, in Markdown.
pub fn page() -> String {
    let mut out = String::from(PREFACE);
    for area in table::ALL {
        // Writing to a String cannot fail.
        let _ = write!(
            out,
            "\n## {}\n\n| Prometheus name | Labels | Type | MBean | Description |\n|---|---|---|---|---|\n",
            area.title
        );

        for definition in area.metrics {
            let cells = [
                format!("`{}`", definition.prometheus_name()),
                definition.tags.join(", "),
                type_name(definition).to_owned(),
                mbean_cell(definition),
                definition.doc.to_owned(),
            ];
            let _ = writeln!(out, "| {} |", cells.join(" | "));
        }
    }

    out
}

fn type_name(definition: &Definition) -> &'static str {
    match definition.shape {
        MetricType::Meter => "meter",
        MetricType::Counter => "counter",
        MetricType::Gauge | MetricType::Share => "gauge",
        MetricType::Histogram | MetricType::Timer => "summary",
        MetricType::State => "state",
    }
}

fn mbean_cell(definition: &Definition) -> String {
    let name = definition.object_name(&[]);
    match (name.is_empty(), definition.is_attribute) {
        (true, _) => String::new(),
        (false, true) => format!("`{name}`, attribute `{}`", definition.name),
        (false, false) => format!("`{name}`"),
    }
}

const PREFACE: &str = "\
# Metrics

<!-- Generated from the table in the ottla-metrics crate: UPDATE_EXPECT=1 cargo test -p ottla-metrics -->

Each node serves Prometheus metrics at `/metrics` on `ottla.http.listener`, under the names that Strimzi's JMX exporter rules
give to Kafka's metrics. A series appears once it has its first value. Besides counters and gauges, there are three types:

- A **meter** is exported as a counter; compute rates in the query.
- A **summary** has a cumulative count and sum, and the quantiles 0.5 to 0.999 over the last five to ten minutes.
- A **state** is exported as a label on a series whose value is 1.

With `ottla.metrics.detail=topic`, series are [aggregated per topic](../operate/monitoring.md#many-partitions) and have no `partition` label.

For JMX tools, `/jolokia/` on the same listener behaves like a Jolokia agent attached to Kafka, with the same object names and
attributes ([mbeans.md](mbeans.md) lists the differences). For example: `/jolokia/read/kafka.server:type=ReplicaManager,name=LeaderCount`.
It supports `read`, `search`, `list` and `version` over GET and POST, including bulk requests; `write` and `exec` are not supported.
Processing parameters such as `maxDepth`, `maxCollectionSize` and `ignoreErrors` can be set in the query string or per request.

Strimzi's Kafka, KRaft and Kafka Exporter dashboards work, except for their JVM panels. Ottla also exports Kafka
Exporter's series, such as `kafka_consumergroup_lag` and `kafka_broker_info`; only one node reports each of them.

`/metrics/raw` uses the names that the Prometheus JMX exporter produces without rules, such as
`kafka_server_BrokerTopicMetrics_OneMinuteRate`. If your dashboards rely on a JMX exporter rules file,
start the server with `--metrics-rules FILE`; `/metrics` then uses the names from those rules.

Clients can push their own metrics (KIP-714). Subscribe to them with `kafka-client-metrics --alter --name all --metrics '*'`. Producer
and consumer metrics, such as `org_apache_kafka_producer_record_send_total`, are listed before the broker's series and labeled with
`client_instance_id`, `client_id`, `client_software_name`, `client_software_version` and the client's address. When a
client stops pushing, its metrics are removed after three push intervals or one minute, whichever is longer.

Because brokers advertise these APIs, librdkafka clients print a harmless line to stderr at startup:
`GETSUBSCRIPTIONS ... Telemetry client instance id changed from AAAAAAAAAAAAAAAAAAAAAA to ...`. To avoid it, set
`enable.metrics.push=false` or `log_level=5` in the client, or turn client telemetry off for all new connections:

    ottla config alter broker --set ottla.client.telemetry.enable=false

`ottla.otlp.endpoint=http://HOST:4318` exports the node's own metrics to an OpenTelemetry collector every
`ottla.otlp.interval.ms` (one minute by default). `ottla.otlp.trace.every=1000` also traces one request in a thousand.
`service.instance.id` contains the node, cluster and directory IDs, which distinguishes the nodes of different clusters.

Without a monitoring system, `ottla top` shows a node's busiest topics, partitions and clients, `ottla client show` shows a
client's usage, and `ottla group history` shows why a group rebalanced.
";

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn metrics_page_is_up_to_date() {
        // Set UPDATE_EXPECT=1 to regenerate the page.
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/metrics.md");
        let current = page();
        if std::env::var_os("UPDATE_EXPECT").is_some() {
            std::fs::write(path, &current).unwrap();
        }
        let committed = std::fs::read_to_string(path).unwrap_or_default();
        assert!(
            committed == current,
            "docs/reference/metrics.md is stale; run with UPDATE_EXPECT=1"
        );
    }

    /// The metrics queried by Strimzi's Kafka, KRaft and Kafka Exporter dashboards.
    const STRIMZI_METRICS: &[&str] = &[
        "kafka_cluster_partition_atminisr",
        "kafka_cluster_partition_underminisr",
        "kafka_controller_controllerstats_uncleanleaderelections_total",
        "kafka_controller_kafkacontroller_activecontrollercount",
        "kafka_controller_kafkacontroller_offlinepartitionscount",
        "kafka_log_log_size",
        "kafka_network_socketserver_networkprocessoravgidle_percent",
        "kafka_server_brokertopicmetrics_bytesin_total",
        "kafka_server_brokertopicmetrics_bytesout_total",
        "kafka_server_brokertopicmetrics_failedfetchrequests_total",
        "kafka_server_brokertopicmetrics_failedproducerequests_total",
        "kafka_server_brokertopicmetrics_messagesin_total",
        "kafka_server_brokertopicmetrics_totalfetchrequests_total",
        "kafka_server_brokertopicmetrics_totalproducerequests_total",
        "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent",
        "kafka_server_kafkaserver_linux_disk_read_bytes",
        "kafka_server_kafkaserver_linux_disk_write_bytes",
        "kafka_server_replicamanager_leadercount",
        "kafka_server_replicamanager_partitioncount",
        "kafka_server_replicamanager_underreplicatedpartitions",
        "kafka_server_socket_server_metrics_connection_count",
        "kafka_server_raftchannelmetrics_incoming_byte_total",
        "kafka_server_raftchannelmetrics_outgoing_byte_total",
        "kafka_server_raftchannelmetrics_request_total",
        "kafka_server_raftchannelmetrics_response_total",
        "kafka_server_raftmetrics_append_records_rate",
        "kafka_server_raftmetrics_commit_latency_avg",
        "kafka_server_raftmetrics_current_epoch",
        "kafka_server_raftmetrics_current_leader",
        "kafka_server_raftmetrics_current_state",
        "kafka_server_raftmetrics_current_vote",
        "kafka_server_raftmetrics_fetch_records_rate",
        "kafka_server_raftmetrics_high_watermark",
        "kafka_server_raftmetrics_log_end_offset",
        "kafka_broker_info",
        "kafka_brokers",
        "kafka_cluster_partition_replicascount",
        "kafka_consumergroup_current_offset",
        "kafka_consumergroup_lag",
        "kafka_topic_partition_current_offset",
        "kafka_topic_partition_in_sync_replica",
        "kafka_topic_partition_leader_is_preferred",
        "kafka_topic_partition_oldest_offset",
        "kafka_topic_partition_replicas",
        "kafka_topic_partition_under_replicated_partition",
        "kafka_topic_partitions",
    ];

    /// A test in the server crate checks that every metric in the table is actually recorded.
    #[test]
    fn table_covers_strimzi_dashboards() {
        let all = table::ALL.iter().flat_map(|area| area.metrics);
        let known: BTreeSet<String> = all.map(|definition| definition.prometheus_name()).collect();
        let missing: Vec<_> =
            STRIMZI_METRICS.iter().filter(|name| !known.contains(**name)).collect();
        assert!(missing.is_empty(), "{missing:?}");
    }

    #[test]
    fn metric_names_are_unique_and_valid() {
        let all: Vec<_> = table::ALL.iter().flat_map(|area| area.metrics).collect();
        let names: BTreeSet<String> =
            all.iter().map(|definition| definition.prometheus_name()).collect();
        assert_eq!(names.len(), all.len());
        let legal = |char: char| char.is_ascii_lowercase() || char.is_ascii_digit() || char == '_';
        assert!(names.iter().all(|name| name.chars().all(legal)), "{names:?}");
        assert!(all.iter().all(|definition| definition.doc.ends_with('.')));
    }
}
