//! Checks `/metrics` values, under the names that Strimzi uses, after a known workload.
//!
//! Apache Kafka has no such endpoint, so these tests return early when run against it.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::{NodeFixture, ensure_java};
use ottla_testkit::{NodeKind, NodeOptions, free_address, http_get, wait_until};
use serde_json::json;

const TIMEOUT: Duration = Duration::from_secs(30);

struct MetricsPage(String);

impl MetricsPage {
    fn read(address: &str) -> Result<Self> {
        let (status, page) = http_get(address, "/metrics")?;
        ensure!(status == 200, "{status}: {page}");
        Ok(Self(page))
    }

    /// Returns the sum of all series with this name and all of these labels.
    fn sum(&self, name: &str, labels: &[&str]) -> Result<f64> {
        let mut sum = None;
        for line in self.0.lines().filter(|l| !l.starts_with('#')) {
            let (series, value) = line.rsplit_once(' ').unwrap_or_default();
            let (found, rest) = series.split_once('{').unwrap_or((series, ""));
            if found == name && labels.iter().all(|l| rest.contains(l)) {
                sum = Some(sum.unwrap_or(0.0) + value.parse::<f64>().context(line.to_string())?);
            }
        }
        sum.with_context(|| {
            let similar: Vec<&str> = self.0.lines().filter(|l| l.starts_with(name)).collect();
            format!("no series {name} with {labels:?}; similar series: {similar:#?}")
        })
    }
}

#[test]
fn known_workload_is_counted_exactly() -> Result<()> {
    ensure_java!();
    if NodeKind::under_test() == NodeKind::Kafka {
        return Ok(());
    }
    let address = free_address()?;
    let mut setup = NodeFixture::start_with(
        NodeOptions::default().with_property("ottla.http.listener", &address),
    )?;
    setup.create_topic("counted", 2)?;
    setup.create_topic("other", 1)?;
    let config = json!({"linger.ms": "5", "batch.size": "16384", "compression.type": "none"});
    let generate = json!({"count": 1000, "size": 200, "partitions": 2});
    setup.call(
        json!({"do": "produce", "topic": "counted", "generate": generate, "config": config}),
    )?;
    let ten = json!({"count": 10, "size": 50});
    setup.call(json!({"do": "produce", "topic": "other", "generate": ten, "config": config}))?;
    setup.call(json!({"do": "consume", "topic": "counted", "count": 1000, "brief": true}))?;
    setup.driver.expect_error(&json!({"do": "produce", "topic": "other", "generate": {"count": 1, "size": 1_100_000}, "config": {"max.request.size": "2000000"}}))?;
    let page = MetricsPage::read(&address)?;
    let topic = |name: &str, topic: &str| {
        let label = format!("topic=\"{topic}\"");
        page.sum(&format!("kafka_server_brokertopicmetrics_{name}_total"), &[&label])
    };
    for (name, topic_name, expected) in
        [("messagesin", "counted", 1000.0), ("messagesin", "other", 10.0)]
    {
        assert_eq!(topic(name, topic_name)?, expected, "{name} of {topic_name}");
    }
    // An oversized batch is a client error, not a broker failure.
    ensure!(topic("failedproducerequests", "other").is_err());
    assert_eq!(page.sum("kafka_server_brokertopicmetrics_failedproducerequests_total", &[])?, 0.0);
    let written = topic("bytesin", "counted")?;
    // Each record has a 200-byte value, a key of at most 7 bytes, and at most 20 bytes of overhead.
    ensure!((200_000.0..240_000.0).contains(&written), "{written} bytes in");
    let segment_bytes: u64 = (0..2)
        .map(|p| setup.node.data_dir().join(format!("counted-{p}/00000000000000000000.log")))
        .map(|f| f.metadata().map_or(0, |m| m.len()))
        .sum();
    assert_eq!(written, segment_bytes as f64, "bytes in should equal the size of the segments");
    assert_eq!(
        topic("bytesout", "counted")?,
        written,
        "bytes out should equal bytes in after one full read"
    );
    ensure!(topic("bytesrejected", "other")? > 1_100_000.0);
    for partition in ["0", "1"] {
        let labels = ["topic=\"counted\"", &format!("partition=\"{partition}\"")];
        assert_eq!(page.sum("kafka_log_log_logendoffset", &labels)?, 500.0);
        assert_eq!(page.sum("kafka_log_log_logstartoffset", &labels)?, 0.0);
        assert_eq!(page.sum("kafka_log_log_numlogsegments", &labels)?, 1.0);
    }
    check_request_metrics(&page)
}

/// Checks that every request is counted and timed exactly once, and that errors are counted by error code.
fn check_request_metrics(page: &MetricsPage) -> Result<()> {
    for request in ["Produce", "FetchConsumer", "Metadata", "ApiVersions", "CreateTopics"] {
        let label = format!("request=\"{request}\"");
        let requests = page.sum("kafka_network_requestmetrics_requests_total", &[&label])?;
        let timed = page.sum("kafka_network_requestmetrics_totaltimems_count", &[&label])?;
        ensure!(requests > 0.0 && requests == timed, "{request}: {requests}, {timed} timed");
    }
    let created =
        page.sum("kafka_network_requestmetrics_requests_total", &["request=\"CreateTopics\""])?;
    // Each of the two requests is counted twice: on the broker and, inside an Envelope, on the controller.
    assert_eq!(created, 4.0);
    let errors = page.sum(
        "kafka_network_requestmetrics_errors_total",
        &["request=\"Produce\"", "error=\"MESSAGE_TOO_LARGE\""],
    )?;
    assert_eq!(errors, 1.0);
    Ok(())
}

#[test]
fn group_metrics_track_the_group_lifecycle() -> Result<()> {
    ensure_java!();
    if NodeKind::under_test() == NodeKind::Kafka {
        return Ok(());
    }
    let address = free_address()?;
    let mut setup = NodeFixture::start_with(
        NodeOptions::default().with_property("ottla.http.listener", &address),
    )?;
    setup.create_topic("t", 3)?;
    let generate = json!({"count": 30, "size": 10, "partitions": 3});
    setup.call(json!({"do": "produce", "topic": "t", "generate": generate}))?;
    let group = |name: &str, labels: &[&str]| {
        MetricsPage::read(&address)?
            .sum(&format!("kafka_server_group_coordinator_metrics_{name}"), labels)
    };
    let config = json!({"group.protocol": "classic", "heartbeat.interval.ms": "500"});
    setup.call(json!({"do": "member.start", "member": "a", "group": "g", "topics": ["t"], "config": config}))?;
    wait_until("the records", TIMEOUT, || {
        let seen = setup.call(json!({"do": "group.seen", "group": "g"})).unwrap_or_default();
        seen["records"] == json!(30)
    })?;
    wait_until("the offset commit", TIMEOUT, || {
        group("offset_count", &[]).is_ok_and(|c| c == 3.0)
    })?;
    assert_eq!(group("group_count", &["protocol=\"classic\""])?, 1.0);
    assert_eq!(group("classic_group_count", &["state=\"Stable\""])?, 1.0);
    assert_eq!(group("classic_group_count", &["state=\"Empty\""])?, 0.0);
    ensure!(group("group_completed_rebalance_count", &[])? >= 1.0);
    let committed = group("offset_commit_count", &[])?;
    ensure!(committed >= 3.0, "{committed} offsets committed");
    setup.call(json!({"do": "member.stop", "member": "a"}))?;
    wait_until("an empty group", TIMEOUT, || {
        group("classic_group_count", &["state=\"Empty\""]).is_ok_and(|c| c == 1.0)
    })?;
    setup.call(json!({"do": "deleteConsumerGroupOffsets", "group": "g", "partitions": [{"topic": "t", "partition": 1}]}))?;
    assert_eq!(group("offset_deletion_count", &[])?, 1.0);
    assert_eq!(group("offset_count", &[])?, 2.0);
    // As in Kafka, offsets that are removed together with their group do not count as deleted.
    setup.call(json!({"do": "deleteConsumerGroups", "groups": ["g"]}))?;
    wait_until("the group to be deleted", TIMEOUT, || {
        group("group_count", &["protocol=\"classic\""]).is_ok_and(|c| c == 0.0)
    })?;
    assert_eq!(group("offset_count", &[])?, 0.0);
    assert_eq!(group("offset_deletion_count", &[])?, 1.0);
    Ok(())
}
