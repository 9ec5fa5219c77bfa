//! Broker behaviours that clients rely on and that simple brokers get wrong, with one test each. `documented_tests`
//! checks that every behaviour in docs/internals/testing/evidence.md has a test.

mod admin;
mod connections;
mod documented_tests;
mod groups;
mod records;
mod timestamps;

use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_conformance::script::{self, ScriptRunner};
use ottla_testkit::{Node, NodeKind, NodeOptions};
use serde_json::Value as Json;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A node, and a connection that sends script requests to it.
struct Fixture {
    node: Node,
    runner: ScriptRunner,
}

impl Fixture {
    fn start() -> Result<Self> {
        Self::start_with(NodeOptions::default())
    }

    fn start_with(options: NodeOptions) -> Result<Self> {
        let node = Node::start(NodeKind::under_test(), options)?;
        let runner = ScriptRunner::connect(&node)?;
        let mut fixture = Self { node, runner };
        // A broker accepts connections before it has registered with the controller.
        fixture.send("Metadata 12 {\"topics\": []}\n  until controllerId = 1")?;
        Ok(fixture)
    }

    /// Sends a script request, applying its `keep` and `until` directives. Fails if the broker closes the connection.
    fn send(&mut self, text: &str) -> Result<Json> {
        send_script(&mut self.runner, text)
    }

    /// Creates a topic and waits until it has leaders.
    fn create_topic(&mut self, name: &str, partitions: u32, configs: &str) -> Result<()> {
        let topic = format!(
            r#"CreateTopics 7 {{"topics": [{{"name": "{name}", "numPartitions": {partitions}, "replicationFactor": 1, "configs": [{configs}]}}], "timeoutMs": 20000}}"#
        );
        let created = self.send(&topic)?;
        ensure!(created["topics"][0]["errorCode"] == 0, "{created}");
        for partition in 0..partitions {
            self.send(&format!(
                "ListOffsets 1 {{\"replicaId\": -1, \"topics\": [{{\"name\": \"{name}\", \"partitions\": [{{\"partitionIndex\": {partition}, \"timestamp\": -1}}]}}]}}\n  until topics[0].partitions[0].errorCode = 0"
            ))?;
        }
        Ok(())
    }

    /// Produces to partition 0 and returns the partition response.
    fn produce(&mut self, topic: &str, records: &str) -> Result<Json> {
        let response = self.send(&format!(
            r#"Produce 9 {{"acks": -1, "timeoutMs": 20000, "topicData": [{{"name": "{topic}", "partitionData": [{{"index": 0, "records": "{records}"}}]}}]}}"#
        ))?;
        Ok(response["responses"][0]["partitionResponses"][0].clone())
    }

    /// Fetches from partition 0. `extra_fields` contains additional request fields.
    fn fetch(&mut self, topic: &str, offset: i64, extra_fields: &str) -> Result<Json> {
        let response = self.send(&format!(
            r#"Fetch 11 {{"maxWaitMs": 0, "minBytes": 1, "maxBytes": 10000000, {extra_fields} "topics": [{{"topic": "{topic}", "partitions": [{{"partition": 0, "fetchOffset": {offset}, "partitionMaxBytes": 10000000}}]}}]}}"#
        ))?;
        Ok(response["responses"][0]["partitions"][0].clone())
    }
}

fn send_script(runner: &mut ScriptRunner, text: &str) -> Result<Json> {
    let mut last = Json::Null;
    for step in script::parse(text)? {
        last = runner.execute(&step, *step.versions.start())?;
        ensure!(!last.is_string(), "{text}: {last}");
    }
    Ok(last)
}

fn hex_bytes(json: &Json) -> Vec<u8> {
    ottla_testkit::codec::from_hex(json.as_str().unwrap_or_default())
}
