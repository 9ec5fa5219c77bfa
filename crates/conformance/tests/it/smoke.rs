//! Smoke tests of the features whose other black-box tests all need a JVM or a browser.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_conformance::script::{self, ScriptRunner};
use ottla_testkit::{Node, NodeKind, NodeOptions, TempDir, free_address, http_get, wait_until};
use serde_json::{Value, json};

use crate::tiered_storage::prompt_options;

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn compaction_keeps_the_last_record_of_each_key() -> Result<()> {
    let options = NodeOptions::default().with_property("log.cleaner.backoff.ms", "100");
    let node = Node::start(NodeKind::Ottla, options)?;
    let configs = "-c cleanup.policy=compact -c segment.ms=1 -c min.cleanable.dirty.ratio=0";
    node.ottla(&format!("topic create t -p 1 {configs}"), "")?;

    // The second batch rolls the segment, so that the first can be compacted.
    node.ottla("produce t -K :", "a:old\nb:only\na:new\n")?;
    node.ottla("produce t -K :", "c:active\n")?;

    wait_until("compaction", TIMEOUT, || {
        let values = node.ottla("consume t --from-beginning --exit-at-end", "");
        values.is_ok_and(|values| values == "only\nnew\nactive\n")
    })
}

#[test]
fn tiered_records_are_read_from_the_store() -> Result<()> {
    let bucket = TempDir::new("bucket")?;
    let url = format!("file://{}", bucket.path().display());
    let node =
        Node::start(NodeKind::Ottla, prompt_options().with_property("ottla.tier.url", &url))?;
    node.ottla("topic create t -p 1 -c remote.storage.enable=true -c local.retention.ms=1", "")?;

    node.ottla("produce t", "one\ntwo\n")?;
    let partition = node.data_dir().join("t-0");
    wait_until("the local segment to be deleted", TIMEOUT, || {
        partition.is_dir() && !partition.join("00000000000000000000.log").exists()
    })?;

    assert_eq!(node.ottla("consume t --from-beginning --exit-at-end", "")?, "one\ntwo\n");
    Ok(())
}

#[test]
fn dynamic_config_applies_without_a_restart() -> Result<()> {
    let node = Node::start(NodeKind::Ottla, NodeOptions::default())?;
    let record = "x".repeat(2000);
    node.ottla("topic create t -p 1", "")?;
    node.ottla("produce t", &record)?;

    node.ottla("config alter broker 1 --set message.max.bytes=1000", "")?;

    wait_until("the record to be rejected", TIMEOUT, || {
        node.ottla("produce t", &record)
            .is_err_and(|error| format!("{error:#}").contains("MESSAGE_TOO_LARGE"))
    })
}

#[test]
fn streams_group_member_gets_its_tasks() -> Result<()> {
    let options =
        NodeOptions::default().with_property("group.streams.initial.rebalance.delay.ms", "0");
    let node = Node::start(NodeKind::Ottla, options)?;
    node.ottla("topic create input -p 3", "")?;

    let mut runner = ScriptRunner::connect(&node)?;
    let mut send = |api: &str, request: &Value| -> Result<Value> {
        runner.execute(&script::parse(&format!("{api} 0 {request}"))?[0], 0)
    };
    let join = json!({
        "groupId": "g", "memberId": "m", "memberEpoch": 0, "processId": "p", "rebalanceTimeoutMs": 60_000,
        "activeTasks": [], "standbyTasks": [], "warmupTasks": [],
        "topology": {"epoch": 0, "subtopologies": [{"subtopologyId": "0", "sourceTopics": ["input"]}]},
    });

    // This creates the offsets topic.
    send("FindCoordinator", &json!({"key": "g"}))?;
    wait_until("the assignment", TIMEOUT, || {
        let response = send("StreamsGroupHeartbeat", &join);
        response.is_ok_and(|response| response["activeTasks"][0]["partitions"] == json!([0, 1, 2]))
    })
}

#[test]
fn web_console_serves_its_page_and_lists_topics() -> Result<()> {
    let address = free_address()?;
    let options = NodeOptions::default()
        .with_property("ottla.http.listener", &address)
        .with_property("ottla.console.mode", "read-only");
    let node = Node::start(NodeKind::Ottla, options)?;
    node.ottla("topic create orders", "")?;

    let (status, page) = http_get(&address, "/console/")?;
    ensure!(status == 200 && page.contains("<script"), "{status}: {page}");

    let body = r#"{"statistics": true}"#;
    let headers =
        format!("Host: {address}\r\nX-Ottla-Console: 1\r\nContent-Length: {}", body.len());
    let mut stream = TcpStream::connect(&address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    write!(stream, "POST /console/api/topics HTTP/1.0\r\n{headers}\r\n\r\n{body}")?;

    let response = std::io::read_to_string(stream)?;
    ensure!(response.contains("\"orders\""), "{response}");
    Ok(())
}
