//! Compares the output for various configurations with that of jmx_exporter 1.6.0 attached to Apache Kafka 4.3.1.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use super::*;
use crate::table;

fn registry() -> Registry {
    let registry = Registry::default();
    registry.meter(&table::MESSAGES_IN, &[]).mark(500);
    registry.meter(&table::MESSAGES_IN, &[("topic", "orders.v1")]).mark(500);
    registry.meter(&table::BYTES_IN, &[]).mark(55_141);
    for (partition, size) in [("0", 32_590), ("1", 22_551)] {
        let labels = [("topic", "orders.v1"), ("partition", partition)];
        registry.gauge(&table::LOG_SIZE, &labels).set(size);
    }
    registry.register_computed(&table::LOG_DIRECTORY_OFFLINE, &[("logDirectory", "/a/b")], || 0.0);
    registry.register_computed(&table::RAFT_EPOCH, &[], || 1.0);
    registry.register_state(&table::RAFT_STATE, &[], || "leader".to_owned());
    registry
}

/// Compares the rendered Kafka metrics with `expected`, ignoring the default HELP lines of rules without help text.
#[track_caller]
fn assert_renders(config: &str, expected: &str) {
    let rules = MetricsRules::parse(config).unwrap();
    let first = rules.render(&registry(), Duration::ZERO, Format::Prometheus);
    let second = rules.render(&registry(), Duration::ZERO, Format::Prometheus);
    assert_eq!(first, second, "the cached result differs");
    let is_compared = |line: &&str| !line.contains("ottla_") && !line.contains(",attribute=");
    let lines: Vec<&str> = first.lines().filter(is_compared).collect();
    assert_eq!(lines.join("\n"), expected.trim_end());
}

#[test]
fn no_rules_produce_raw_names() {
    let only = |name: &str| format!("includeObjectNames: ['{name}']");
    assert_renders(
        &only("kafka.log:*"),
        r#"
# TYPE kafka_log_LogManager_Value untyped
kafka_log_LogManager_Value{logDirectory="\"/a/b\"",name="LogDirectoryOffline"} 0
# TYPE kafka_log_Log_Value untyped
kafka_log_Log_Value{name="Size",partition="0",topic="orders.v1"} 32590
kafka_log_Log_Value{name="Size",partition="1",topic="orders.v1"} 22551
"#
        .trim_start(),
    );
    assert_renders(
        &only("kafka.server:type=raft-metrics"),
        "# TYPE kafka_server_raft_metrics_current_epoch untyped\n\
         kafka_server_raft_metrics_current_epoch 1",
    );
    let raw = MetricsRules::default().render(&registry(), Duration::ZERO, Format::Prometheus);
    let line = "kafka_server_BrokerTopicMetrics_OneMinuteRate{name=\"MessagesInPerSec\",topic=\"orders.v1\"} 0\n";
    assert!(raw.contains(line), "{raw}");
    let help = "# HELP kafka_log_Log_Value Size of the partition's log segments, in bytes. \
         kafka.log:name=Size,type=Log,attribute=Value\n";
    assert!(raw.contains(help), "{raw}");
    for config in ["rules: [pattern: '.*']", "", "# nothing yet\n", "---\n"] {
        let same = MetricsRules::parse(config).unwrap();
        assert_eq!(same.render(&registry(), Duration::ZERO, Format::Prometheus), raw, "{config:?}");
    }
}

#[test]
fn first_matching_rule_determines_name() {
    assert_renders(
        r#"
lowercaseOutputName: true
rules:
- pattern: kafka.(\w+)<type=(.+), name=(.+)PerSec\w*, (.+)=(.+)><>Count
  name: kafka_$1_$2_$3_total
  type: COUNTER
  labels: {"$4": "$5"}
- pattern: kafka.(\w+)<type=(.+), name=(.+)PerSec\w*><>Count
  name: kafka_$1_$2_$3_total
  type: COUNTER
- pattern: kafka.(\w+)<type=(.+), name=(.+), (.+)=(.+), (.+)=(.+)><>Value
  name: kafka_$1_$2_$3
  type: GAUGE
  labels: {"$4": "$5", "$6": "$7"}
- pattern: "kafka.server<type=raft-metrics><>(current-state): (.+)"
  name: raft_$1_info
  value: 2.5
  valueFactor: 2
  labels: {$1: "$2"}
"#,
        r#"# TYPE kafka_log_log_size gauge
kafka_log_log_size{partition="0",topic="orders.v1"} 32590
kafka_log_log_size{partition="1",topic="orders.v1"} 22551
# TYPE kafka_server_brokertopicmetrics_bytesin_total counter
kafka_server_brokertopicmetrics_bytesin_total 55141
# TYPE kafka_server_brokertopicmetrics_messagesin_total counter
kafka_server_brokertopicmetrics_messagesin_total 500
kafka_server_brokertopicmetrics_messagesin_total{topic="orders.v1"} 500
# TYPE raft_current_state untyped
raft_current_state{current_state="leader"} 5"#,
    );
}

#[test]
fn rule_output_is_sanitized() {
    assert_renders(
        r#"
lowercaseOutputLabelNames: true
inferCounterTypeFromName: true
excludeObjectNames: ["kafka.log:type=LogManager,*"]
rules:
- pattern: 'kafka.server<type=(BrokerTopicMetrics), name=(\w+), topic=(.+)><>(count)'
  attrNameSnakeCase: true
  name: topic_$4
  labels: {What: $2, Topic: "$3", empty: "", "$1": "\\$x"}
- pattern: 'kafka.server<type=(BrokerTopicMetrics), name=(\w+)><>Count'
  name: lost_total
  help: "of $1 $10"
- pattern: 'kafka.server<type=raft-metrics><>current-epoch: (\d+)'
  name: 9epoch:$1
  value: $1
- pattern: 'kafka.log<type=Log, name=(\w+), topic=(.+), partition=(\d+)><>Value: (\d+)'
  name: log_$1
  type: COUNTER
  labels: {digits: "$4", p: "$3"}
"#,
        r#"# TYPE _9epoch:1 untyped
_9epoch:1 1
# TYPE log_Size_total counter
log_Size_total{digits="32590",p="0"} 32590
log_Size_total{digits="22551",p="1"} 22551
# HELP lost_total of BrokerTopicMetrics BrokerTopicMetrics0
# TYPE lost_total counter
lost_total{_objectname="kafka.server<type=BrokerTopicMetrics, name=BytesInPerSec><>Count"} 55141
lost_total{_objectname="kafka.server<type=BrokerTopicMetrics, name=MessagesInPerSec><>Count"} 500
# TYPE topic_count untyped
topic_count{brokertopicmetrics="$x",topic="orders.v1",what="MessagesInPerSec"} 500"#,
    );
}

#[test]
fn filters_select_object_names_and_attributes() {
    let rest = "rules: [{pattern: '(Count|Value)', name: it, labels: {}}]";
    let epoch = "# TYPE it untyped\nit 1";
    assert_renders(
        &format!("whitelistObjectNames: ['*:type=raft-metrics']\nhostPort: 'a:1'\n{rest}"),
        "",
    );
    assert_renders(
        "whitelistObjectNames: ['*:type=raft-metrics']\nssl: true\nrules: [{pattern: epoch, name: it}]",
        epoch,
    );
    assert_renders(
        "includeObjectNameAttributes: {'kafka.server:type=raft-metrics': [current-epoch]}\n\
         rules: [{pattern: '.+', name: it}]",
        epoch,
    );
    assert_renders(
        "includeObjectNames: ['kafka.server:type=raft-*']\n\
         excludeObjectNameAttributes: {'kafka.server:type=raft-metrics': [current-epoch]}",
        "",
    );
    assert_renders("rules: []", "");
}

#[test]
fn rules_match_against_current_value() {
    let value = Arc::new(AtomicU32::new(3));
    let registry = Registry::default();
    let read = value.clone();
    registry.register_computed(&table::BROKER_STATE, &[], move || {
        f64::from(read.load(Ordering::Relaxed))
    });
    let config = "rules: [{pattern: 'BrokerState><>Value: 3', name: running}, {name: other, pattern: State><>Value}]";
    let rules = MetricsRules::parse(config).unwrap();
    let render_text = || rules.render(&registry, Duration::ZERO, Format::Prometheus);
    assert!(render_text().contains("\nrunning 3\n"));
    value.store(7, Ordering::Relaxed);
    assert!(render_text().contains("\nother 7\n"));
    value.store(8, Ordering::Relaxed);
    assert!(render_text().contains("\nother 8\n"));
}

#[test]
fn errors_name_the_invalid_setting() {
    let check = |config: &str, expected: &str| {
        let error = MetricsRules::parse(config).unwrap_err();
        let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
        let text = format!("{error}{cause}");
        assert!(text.contains(expected), "{text}");
    };
    check("lowercaseOutputName: maybe", "invalid type: string \"maybe\", expected a boolean");
    check("[1, 2]", "invalid type: sequence");
    check("metricCustomizers: [{attributesAsLabels: [a]}]", "missing field `mbeanFilter`");
    check(
        "metricCustomizers: [{mbeanFilter: {domain: a}}]",
        "metric customizer 1: attributesAsLabels or extra",
    );
    check("includeObjectNames: [nothing]", "object name `nothing`: Domain part must be specified");
    check("rules: [{pattern: a}, {pattern: 'b(?!c)'}]", "rule 2, `b(?!c)`: ");
    check("rules: [{pattern: 'b(?!c)'}]", "look-around");
    check("rules: [{pattern: '(a)', name: b$2}]", "`b$2` refers to a group that does not exist");
    check("rules: [{name: a}]", "a name or value requires a pattern");
    check("rules: [{pattern: a, help: b}]", "labels and help require a name");
}

#[test]
fn patterns_have_javas_syntax() {
    assert_renders(
        r"
rules:
  - pattern: '\Qkafka.log\E\<type=Log, name=(?<name>\p{Alpha}+), topic=([\w-.]+), partition=0\>\<\>Value'
    name: log_${name}
    labels: {topic: $2}
",
        "# TYPE log_Size untyped\nlog_Size{topic=\"orders.v1\"} 32590",
    );
}

#[test]
fn ignored_keys_and_values_are_reported() {
    let rules = MetricsRules::parse(
        r#"
lowercaseOutputName: false
lowercaseOutputName: yes
cacheRules: true
whitelistObjectNames: ["kafka.controller:*"]
includeObjectNames: ["kafka.server:type=raft-metrics"]
rules:
- {patern: x, pattern: "epoch", name: Epoch, type: gauge, valueFactor: x}
"#,
    )
    .unwrap();
    assert_eq!(
        rules.ignored(),
        [
            "unknown key cacheRules, which has no effect",
            "rule 1: unknown key patern, which has no effect",
            "rule 1: valueFactor x is not a number, so 1 is used",
            "rule 1: type gauge is not COUNTER or GAUGE, so UNTYPED is used",
        ]
    );
    let text = rules.render(&registry(), Duration::ZERO, Format::Prometheus);
    assert!(text.contains("# TYPE epoch untyped\nepoch 1\n"), "{text}");
}

#[test]
fn customizers_add_labels_and_metrics() {
    assert_renders(
        r#"
includeObjectNames: ["kafka.server:type=raft-metrics", "kafka.log:type=Log,*"]
metricCustomizers:
- mbeanFilter: {domain: kafka.server, properties: {type: raft-metrics}}
  attributesAsLabels: [current-state, no-such]
  extraMetrics:
  - {name: isOurs, value: true, description: "Always."}
  - {name: share, value: 0.5}
- mbeanFilter: {domain: kafka.log, properties: {partition: 1}}
  extraMetrics: [{name: second, value: 7}]
rules:
- pattern: "kafka.log<type=(.+), name=(.+), topic=(.+), partition=(.+)><>second"
  name: second_$2
  labels: {p: "$4"}
- pattern: kafka.server
"#,
        r#"# TYPE kafka_server_raft_metrics_current_epoch untyped
kafka_server_raft_metrics_current_epoch{current_state="leader"} 1
# TYPE kafka_server_raft_metrics_isOurs untyped
kafka_server_raft_metrics_isOurs{current_state="leader"} 1
# TYPE kafka_server_raft_metrics_share untyped
kafka_server_raft_metrics_share{current_state="leader"} 0.5
# TYPE second_Size untyped
second_Size{p="1"} 7"#,
    );
}
