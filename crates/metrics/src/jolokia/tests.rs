//! Compares responses with those of Jolokia 2.5.0 attached to Apache Kafka 4.3.1.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use super::*;
use crate::table;

const NOW: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(1_797_740_438));

fn registry() -> Registry {
    let registry = Registry::default();
    registry.meter(&table::MESSAGES_IN, &[]).mark(100);
    registry.meter(&table::MESSAGES_IN, &[("topic", "t")]).mark(100);
    registry.meter(&table::BYTES_IN, &[("topic", "t")]).mark(989);
    registry.register_computed(&table::LEADER_COUNT, &[], || 2.0);
    registry.register_computed(&table::PARTITION_COUNT, &[], || 2.0);
    registry.register_computed(&table::LOG_DIRECTORY_OFFLINE, &[("logDirectory", "/a/b")], || 0.0);
    registry.register_computed(&table::RAFT_LEADER, &[], || 1.0);
    registry.register_computed(&table::RAFT_ELECTION_LATENCY_AVG, &[], || f64::NAN);
    registry.register_state(&table::RAFT_STATE, &[], || "leader".to_owned());
    registry.histogram(&table::TOTAL_TIME, &[("request", "Produce")]).record(8_000);
    registry
}

fn jolokia() -> Jolokia {
    Jolokia { product_version: "1".to_owned(), agent_id: "me".to_owned() }
}

/// Asserts that the response contains the fields in `expected`; other fields are ignored.
#[track_caller]
fn assert_reply_contains(reply: &JolokiaReply, expected: &str) {
    assert_eq!(reply.status, 200, "{reply:?}");
    let actual: Value = serde_json::from_str(&reply.body).unwrap();
    let expected: Value = serde_json::from_str(expected).unwrap();
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(&actual[name], value, "{name} of {actual}");
    }
}

#[test]
fn get_requests_match_jolokia() {
    let check = |path: &str, expected: &str| {
        assert_reply_contains(&jolokia().get(&registry(), NOW, path, &[]), expected);
    };
    check(
        "read/kafka.server:type=BrokerTopicMetrics,name=MessagesInPerSec/Count",
        r#"{"request": {"mbean": "kafka.server:type=BrokerTopicMetrics,name=MessagesInPerSec", "attribute": "Count", "type": "read"}, "value": 100, "status": 200, "timestamp": 1797740438}"#,
    );
    check(
        "read/kafka.server:name=MessagesInPerSec,type=BrokerTopicMetrics",
        r#"{"value": {"RateUnit": "SECONDS", "OneMinuteRate": 0.0, "EventType": "messages", "Count": 100, "FifteenMinuteRate": 0.0, "FiveMinuteRate": 0.0, "MeanRate": 0.0}}"#,
    );
    check(
        "read/kafka.server:type=ReplicaManager,name=PartitionCount",
        r#"{"request": {"mbean": "kafka.server:type=ReplicaManager,name=PartitionCount", "attribute": [], "type": "read"}, "value": {"Value": 2}}"#,
    );
    check(
        "read/kafka.server:type=BrokerTopicMetrics,name=*,topic=t/Count",
        r#"{"request": {"mbean": "kafka.server:name=*,topic=t,type=BrokerTopicMetrics", "attribute": "Count", "type": "read"}, "value": {"kafka.server:type=BrokerTopicMetrics,name=MessagesInPerSec,topic=t": {"Count": 100}, "kafka.server:type=BrokerTopicMetrics,name=BytesInPerSec,topic=t": {"Count": 989}}}"#,
    );
    check(
        "read/kafka.log:type=LogManager,name=LogDirectoryOffline,logDirectory=\"!/a!/b\"/Value",
        r#"{"request": {"mbean": "kafka.log:type=LogManager,name=LogDirectoryOffline,logDirectory=\"/a/b\"", "attribute": "Value", "type": "read"}, "value": 0}"#,
    );
    check(
        "read/kafka.server:type=raft-metrics/current-state,current-leader",
        r#"{"value": {"current-leader": 1, "current-state": "leader"}}"#,
    );
    check("read/kafka.server:type=raft-metrics/election-latency-avg", r#"{"value": null}"#);
    check(
        "read/kafka.network:type=RequestMetrics,name=TotalTimeMs,request=Produce/Mean",
        r#"{"value": 8.0}"#,
    );
    check(
        "search/kafka.server:type=Replica*,*",
        r#"{"value": ["kafka.server:type=ReplicaManager,name=LeaderCount", "kafka.server:type=ReplicaManager,name=PartitionCount"]}"#,
    );
    check("search/kafka.server:type=nope,*", r#"{"value": [], "status": 200}"#);
    check("list/kafka.nope", r#"{"value": {}}"#);
    check("list/kafka.server/type=nope", r#"{"value": {}}"#);
    check("list/kafka.server/nonsense", r#"{"value": {}}"#);
}

#[test]
fn missing_mbean_or_attribute_is_reported_in_body() {
    let check = |path: &str, expected: &str| {
        assert_reply_contains(&jolokia().get(&registry(), NOW, path, &[]), expected);
    };
    check(
        "read/kafka.server:type=nothing",
        r#"{"error_type": "javax.management.InstanceNotFoundException", ".error": true, "error_type_jmx": "javax.management.InstanceNotFoundException", "error": "kafka.server:type=nothing", "status": 404}"#,
    );
    check(
        "read/kafka.server:type=ReplicaManager,name=PartitionCount/Nope",
        r#"{"error_type": "javax.management.AttributeNotFoundException", "error": "No such attribute: Nope", "status": 404}"#,
    );
    check(
        "read/kafka.server:type=nope,*",
        r#"{"error": "No MBean with pattern kafka.server:type=nope,* found for READ request", "status": 404}"#,
    );
    check(
        "write/kafka.server:type=ReplicaManager,name=PartitionCount/Value/3",
        r#"{"error": "Can't write attribute: Value", "status": 404}"#,
    );
    check(
        "exec/kafka.server:type=ReplicaManager,name=PartitionCount/gc",
        r#"{"error_type": "java.lang.NoSuchMethodException", "error_type_jmx": null, "error": "gc", "status": 500}"#,
    );
    let bogus = jolokia().get(&registry(), NOW, "bogus/x", &[]);
    assert_eq!(bogus.status, 400);
    assert_eq!(bogus.body, "400 (Bad Request)\n\nNo type with name 'bogus' exists\n");
}

#[test]
fn post_handles_single_and_bulk_requests() {
    let post = |body: &str| jolokia().post(&registry(), NOW, body.as_bytes());
    assert_reply_contains(
        &post(r#"{"type":"read","mbean":"kafka.server:type=raft-metrics","path":"current-state"}"#),
        r#"{"request": {"path": "current-state", "mbean": "kafka.server:type=raft-metrics", "attribute": [], "type": "read"}, "value": "leader"}"#,
    );
    assert_reply_contains(
        &post(
            r#"{"type":"READ","mbean":"kafka.server:type=ReplicaManager,name=LeaderCount","attribute":["Value","Nope"],"config":{"ignoreErrors":true}}"#,
        ),
        r#"{"value": {"Value": 2, "Nope": {"error_type": "javax.management.AttributeNotFoundException", ".error": true, "error_type_jmx": "javax.management.AttributeNotFoundException", "error": "No such attribute: Nope"}}}"#,
    );
    let both = post(r#"[{"type":"version"},{"type":"read","mbean":"kafka.server:type=x"}]"#);
    let both: Value = serde_json::from_str(&both.body).unwrap();
    assert_eq!((&both[0]["value"]["protocol"], &both[1]["status"]), (&json!("8.2"), &json!(404)));
    assert_eq!(post("not json").body, "400 (Bad Request)\n\nInvalid JSON request\n");
    assert_eq!(post(r#"{"type":"read"}"#).status, 400);
    assert_eq!(post("7").status, 400);
    let many = |count| format!("[{}]", vec![r#"{"type":"version"}"#; count].join(","));
    assert_eq!((post(&many(500)).status, post(&many(501)).status), (200, 400));
    assert_eq!(post("[]").body, "[]");
}

#[test]
fn list_respects_max_depth() {
    let list = |path: &str, depth: &str| {
        let query = [("maxDepth".to_owned(), depth.to_owned())];
        let reply = jolokia().get(&registry(), NOW, path, &query);
        serde_json::from_str::<Value>(&reply.body).unwrap()["value"].take()
    };
    assert_eq!(
        list("list", "1"),
        json!({"kafka.log": "1", "kafka.network": "1", "kafka.server": "1"})
    );
    assert_eq!(list("list/kafka.log", "1"), 1);
    assert_eq!(
        list("list/kafka.log", "2"),
        json!({"type=LogManager,name=LogDirectoryOffline,logDirectory=\"/a/b\"": 1})
    );
    let shallow = list("list", "3")["kafka.server"]["type=raft-metrics"].take();
    assert_eq!((&shallow["attr"], &shallow["desc"]), (&json!("1"), &json!("A metric")));
    let bean = list("list/kafka.server/name=LeaderCount,type=ReplicaManager", "");
    assert_eq!(bean["attr"]["Value"]["rw"], false);
    assert_eq!(bean["class"], "com.yammer.metrics.reporting.JmxReporter$Gauge");
    assert!(
        list("list", "")["kafka.server"]["type=raft-metrics"]["attr"]["current-state"].is_object()
    );
}

#[test]
fn parameters_apply_from_query_and_request_config() {
    let post = |query: &[(&str, &str)], body: &str| {
        let query: Vec<_> =
            query.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        jolokia().post_with(&registry(), NOW, &query, body.as_bytes())
    };
    let value = |query: &[(&str, &str)], body: &str| {
        let response: Value = serde_json::from_str(&post(query, body).body).unwrap();
        response["value"].clone()
    };
    let count = r#"{"type":"read","mbean":"kafka.server:type=ReplicaManager,name=LeaderCount","attribute":["Value","Nope"]CONFIG}"#;
    let read = |config: &str| count.replace("CONFIG", config);
    let ignoring = [("ignoreErrors", "true")];
    assert_eq!(value(&ignoring, &read(""))["Value"], 2);
    // The body takes precedence.
    assert!(value(&ignoring, &read(r#","config":{"ignoreErrors":"false"}"#)).is_null());
    let search = r#"{"type":"search","mbean":"kafka.server:type=ReplicaManager,*"}"#;
    assert_eq!(
        value(&[("canonicalNaming", "true"), ("maxCollectionSize", "1")], search),
        json!(["kafka.server:name=LeaderCount,type=ReplicaManager"])
    );
    let pattern =
        r#"{"type":"read","mbean":"kafka.server:type=ReplicaManager,*","attribute":"Value"}"#;
    let leaders = "kafka.server:type=ReplicaManager,name=LeaderCount";
    assert_eq!(value(&[("serializeLong", "string")], pattern)[leaders], json!({"Value": "2"}));
    assert_eq!(value(&[("maxDepth", "1")], pattern)[leaders], "{Value=2}");
    assert_eq!(value(&[("maxDepth", "2")], pattern)[leaders], json!({"Value": "2"}));
    assert_eq!(
        value(&[("maxObjects", "1")], pattern)[leaders],
        json!({"Value": "[Object limit exceeded]"})
    );
    assert_eq!(
        value(&[("maxDepth", "1")], r#"{"type":"list"}"#),
        json!({"kafka.log": "1", "kafka.network": "1", "kafka.server": "1"})
    );
    let unknown = r#"{"type":"read","mbean":"kafka.server:type=x"}"#;
    let reply = post(&[("includeStackTrace", "true"), ("includeRequest", "false")], unknown);
    let response: Value = serde_json::from_str(&reply.body).unwrap();
    let trace = "javax.management.InstanceNotFoundException: kafka.server:type=x\n";
    assert_eq!((&response["stacktrace"], response.get("request")), (&json!(trace), None));
    assert_eq!(
        post(&[("mimeType", "text/plain")], unknown).content_type,
        "text/plain; charset=utf-8"
    );
    let invalid = post(&[("maxDepth", "forty-two")], unknown);
    assert_eq!((invalid.status, invalid.body.contains("maxDepth")), (400, true));
    // The `p` parameter is for proxies that rewrite paths.
    let path = [("p".to_owned(), "/read/kafka.server:type=raft-metrics/current-state".to_owned())];
    assert_reply_contains(&jolokia().get(&registry(), NOW, "", &path), r#"{"value": "leader"}"#);
}

#[test]
fn partition_gauges_are_computed_only_for_requests_that_select_them() {
    let registry = registry();
    let reads = std::sync::Arc::new(crate::Counter::small());
    let counted = reads.clone();
    registry.register_gauge_table(&[&table::LOG_SIZE], move || {
        counted.add(1);
        [(vec![("topic", "t".into()), ("partition", "0".into())], vec![7.0])].into_iter().collect()
    });
    for (path, is_selected) in [
        ("read/kafka.server:type=ReplicaManager,name=LeaderCount", false),
        ("read/kafka.log:type=Log,name=LogEndOffset,*", false),
        ("search/*:request=Produce,*", false),
        ("list/kafka.server", false),
        ("read/kafka.log:partition=0,name=Size,topic=t,type=Log", true),
        ("read/kafka.l?g:type=L*,name=S*,*", true),
        ("search/*:topic=t,*", true),
        ("list/kafka.log", true),
        ("list", true),
    ] {
        let before = reads.get();
        let body =
            jolokia().get(&registry, NOW, path, &[("includeRequest".into(), "false".into())]).body;
        assert_eq!(reads.get() - before, u64::from(is_selected), "{path}");
        assert_eq!(
            body.contains("partition=0") || body.contains("\"Value\":7"),
            is_selected,
            "{body}"
        );
    }
}
