//! Java clients with their default timeouts: an idempotent producer of numbers, a transactional copy job for each group
//! protocol, a Kafka Streams count, and admin calls.

use anyhow::{Context, Result, ensure};
use ottla_conformance::Driver;
use ottla_testkit::wait_until;
use serde_json::{Value, json};

use super::nodes::{TIMEOUT, UpgradeCluster};

/// The output topics. For every input number, each must receive exactly one record, with that number as key and value
/// 1.
pub(super) const OUTPUTS: [&str; 3] = ["classic", "consumer", "counts"];

pub(super) struct Workload {
    driver: Driver,
    /// The output topics that the clients write.
    outputs: Vec<&'static str>,
    /// The configs that all clients have in common.
    client: Value,
}

impl Workload {
    /// Starts the clients and returns once all of them are making progress.
    pub(super) fn start(nodes: &UpgradeCluster, per_second: u32) -> Result<Self> {
        Self::start_with(nodes, per_second, &["consumer"], json!({}))
    }

    /// Like [`Self::start`], with these client configs, classic groups and these others: `consumer`, `share` and `streams`.
    pub(super) fn start_with(
        nodes: &UpgradeCluster,
        per_second: u32,
        groups: &[&str],
        client: Value,
    ) -> Result<Self> {
        for topic in OUTPUTS.into_iter().chain(["numbers"]) {
            nodes.ottla(&format!("topic create {topic} --partitions 3 --config retention.ms=-1 --config segment.ms=4000"))?;
        }
        let driver = Driver::start(&nodes.all.bootstrap_servers())?;
        let mut workload = Self { driver, outputs: OUTPUTS.into(), client };
        let protocol = if groups.contains(&"streams") { "streams" } else { "classic" };
        let streams = json!({"application.id": "count", "group.protocol": protocol, "state.dir": nodes.dir.path().join("state"), "commit.interval.ms": 500});
        if groups.contains(&"consumer") {
            workload
                .call(json!({"do": "steady.copy", "from": "numbers", "protocol": "consumer"}))?;
        } else {
            workload.outputs.retain(|topic| *topic != "consumer");
        }
        if groups.contains(&"share") {
            workload.call(json!({"do": "steady.share", "from": "numbers"}))?;
        }
        for command in [
            json!({"do": "steady.copy", "from": "numbers", "protocol": "classic"}),
            json!({"do": "countWords", "from": "numbers", "to": "counts", "config": streams}),
            json!({"do": "steady.admin", "topic": "numbers"}),
            json!({"do": "load.start", "load": "numbers", "topic": "numbers", "partitions": 3, "per_second": per_second, "size": 8}),
        ] {
            workload.call(command)?;
        }
        workload.wait_for_progress(nodes)?;
        Ok(workload)
    }

    /// Executes a driver command, with the common client configs.
    pub(super) fn call(&mut self, mut command: Value) -> Result<Value> {
        for (key, value) in self.client.as_object().into_iter().flatten() {
            command["config"][key] = value.clone();
        }
        self.driver.call(&command)
    }

    /// Returns the producer's counts and its longest gap between writes. Fails if any client has hit an error.
    pub(super) fn state(&mut self) -> Result<Value> {
        let mut state = self.call(json!({"do": "load.state", "load": "numbers"}))?;
        state["others"] = self.call(json!({"do": "steady.state"}))?;
        ensure!(
            state["failures"] == json!({}) && state["others"]["errors"] == json!([]),
            "{state}"
        );
        Ok(state)
    }

    /// Waits until every group has committed offsets for everything sent so far.
    pub(super) fn wait_for_progress(&mut self, nodes: &UpgradeCluster) -> Result<()> {
        let sent = self.state()?["sent"].as_u64().context("sent")?.max(1);
        for output in self.outputs.clone() {
            let group = if output == "counts" { "count" } else { output };
            let committed = || {
                let described =
                    nodes.ottla_json(&format!("group describe {group}")).unwrap_or_default();
                let all = described[0]["offsets"].as_array().into_iter().flatten();
                all.filter(|entry| entry["topic"] == "numbers")
                    .filter_map(|entry| entry["committed"].as_u64())
                    .sum::<u64>()
            };
            wait_until(group, TIMEOUT, || self.state().is_err() || sent <= committed())
                .with_context(|| nodes.all.log_tails())?;
        }
        self.state().map(drop)
    }

    /// Stops all clients, and checks that each number arrived exactly once in every output topic.
    pub(super) fn finish(&mut self, nodes: &UpgradeCluster) -> Result<Value> {
        let sent = self.call(json!({"do": "load.stop", "load": "numbers"}))?["sent"]
            .as_u64()
            .context("sent")?;
        self.wait_for_progress(nodes)?;
        let found = self.call(json!({"do": "load.verify", "load": "numbers"}))?;
        assert_eq!(
            found,
            json!({"acknowledged": sent, "found": sent, "lost": 0, "duplicated": 0, "reordered": 0, "misplaced": 0})
        );
        let mut expected: Vec<_> = (0..sent).map(|number| format!("{number}=1")).collect();
        expected.sort();
        for topic in self.outputs.clone() {
            let mut read = Vec::new();
            wait_until(topic, TIMEOUT, || {
                read = committed_records(nodes, topic, "%k=%v").unwrap_or_default();
                expected.len() <= read.len()
            })?;
            ensure!(
                read == expected,
                "{topic} has {} records, expected each of {sent} numbers exactly once",
                read.len()
            );
        }
        let has_all_shared = || {
            self.state().is_ok_and(|state| {
                state["others"]["shared"].as_u64().is_none_or(|count| count == sent)
            })
        };
        wait_until("the share group to get every record", TIMEOUT, has_all_shared)?;
        self.call(json!({"do": "closeStreams"}))?;
        let others = self.call(json!({"do": "steady.stop"}))?;
        ensure!(others["admin_rounds"] != 0, "{others}");
        // A Kafka controller that leads before it has loaded its ACLs throws this exception, which has no error code.
        let mut explained = 0;
        for node in nodes.all.iter() {
            let log = std::fs::read_to_string(node.dir().join("log"))?;
            explained += log.matches("errors.AuthorizerNotReadyException").count() as u64;
        }
        ensure!(others["unknown_errors"].as_u64() <= Some(explained), "{others}");
        self.state()
    }
}

/// Returns a topic's committed records in this format, sorted.
pub(super) fn committed_records(
    nodes: &UpgradeCluster,
    topic: &str,
    format: &str,
) -> Result<Vec<String>> {
    let text = nodes.ottla(&format!(
        "consume {topic} --from-beginning --exit-at-end --read-committed --format {format}\\n"
    ))?;
    let mut lines: Vec<_> = text.lines().map(str::to_owned).collect();
    lines.sort();
    Ok(lines)
}
