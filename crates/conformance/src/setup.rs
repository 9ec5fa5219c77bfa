//! The test fixture (a node and a driver), and helpers that run Kafka's tools by script name.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{
    Java, Node, NodeOptions, ProgramOutput, ottla_binary, run_with_timeout, wait_until,
};
use serde_json::{Value, json};

use crate::driver::Driver;

const TOOL_TIMEOUT: Duration = Duration::from_secs(90);

/// The timeout for a producer to make progress, which may include the restart of a node.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(90);

/// Kafka's scripts and their main classes.
const TOOLS: &[(&str, &str)] = &[
    ("kafka-topics", "org.apache.kafka.tools.TopicCommand"),
    ("kafka-client-metrics", "org.apache.kafka.tools.ClientMetricsCommand"),
    ("kafka-consumer-perf-test", "org.apache.kafka.tools.ConsumerPerformance"),
    ("kafka-e2e-latency", "org.apache.kafka.tools.EndToEndLatency"),
    ("kafka-producer-perf-test", "org.apache.kafka.tools.ProducerPerformance"),
    ("kafka-configs", "kafka.admin.ConfigCommand"),
    ("kafka-consumer-groups", "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand"),
    ("kafka-get-offsets", "org.apache.kafka.tools.GetOffsetShell"),
    ("kafka-console-producer", "org.apache.kafka.tools.ConsoleProducer"),
    ("kafka-console-consumer", "org.apache.kafka.tools.consumer.ConsoleConsumer"),
    ("kafka-console-share-consumer", "org.apache.kafka.tools.consumer.ConsoleShareConsumer"),
    ("kafka-share-groups", "org.apache.kafka.tools.consumer.group.ShareGroupCommand"),
    ("kafka-streams-groups", "org.apache.kafka.tools.streams.StreamsGroupCommand"),
    ("kafka-verifiable-share-consumer", "org.apache.kafka.tools.VerifiableShareConsumer"),
    ("kafka-dump-log", "org.apache.kafka.tools.DumpLogSegments"),
    ("kafka-metadata-shell", "org.apache.kafka.shell.MetadataShell"),
    ("kafka-metadata-quorum", "org.apache.kafka.tools.MetadataQuorumCommand"),
    ("kafka-broker-api-versions", "org.apache.kafka.tools.BrokerApiVersionsCommand"),
    ("kafka-log-dirs", "org.apache.kafka.tools.LogDirsCommand"),
    ("kafka-features", "org.apache.kafka.tools.FeatureCommand"),
    ("kafka-delete-records", "org.apache.kafka.tools.DeleteRecordsCommand"),
    ("kafka-leader-election", "org.apache.kafka.tools.LeaderElectionCommand"),
    ("kafka-reassign-partitions", "org.apache.kafka.tools.reassign.ReassignPartitionsCommand"),
    ("kafka-cluster", "org.apache.kafka.tools.ClusterTool"),
    ("kafka-groups", "org.apache.kafka.tools.GroupsCommand"),
    ("kafka-storage", "kafka.tools.StorageTool"),
    ("kafka-delegation-tokens", "org.apache.kafka.tools.DelegationTokenCommand"),
    ("kafka-streams-application-reset", "org.apache.kafka.tools.StreamsResetter"),
    ("kafka-acls", "org.apache.kafka.tools.AclCommand"),
    ("kafka-transactions", "org.apache.kafka.tools.TransactionsCommand"),
];

/// A running node and a driver connected to it.
#[derive(Debug)]
pub struct NodeFixture {
    /// The node.
    pub node: Node,
    /// The driver with the Java clients.
    pub driver: Driver,
}

impl NodeFixture {
    /// Starts the broker under test, which `OTTLA_CONFORMANCE_TARGET` selects, and a driver.
    pub fn start() -> Result<Self> {
        Self::start_with(NodeOptions::default())
    }

    /// Like [`NodeFixture::start`], with additional node properties.
    pub fn start_with(options: NodeOptions) -> Result<Self> {
        let node = Node::start_target(options)?;
        let driver = Driver::start(node.bootstrap())?;
        Ok(Self { node, driver })
    }

    /// Creates a topic with the default replication factor of the cluster under test.
    pub fn create_topic(&mut self, name: &str, partitions: u32) -> Result<()> {
        self.driver
            .call(&json!({"do": "createTopics", "topic": name, "partitions": partitions}))?;
        Ok(())
    }

    /// Waits until `count` more records of a `load.start` producer are acknowledged.
    pub fn wait_for_more_acks(&mut self, load: &str, count: u64) -> Result<()> {
        let goal = self.driver.acknowledged_count(load) + count;
        let waited = wait_until("acknowledged records", PROGRESS_TIMEOUT, || {
            self.driver.acknowledged_count(load) >= goal
        });

        waited.with_context(|| {
            let state = self.driver.call(&json!({"do": "load.state", "load": load}));
            format!("{state:?}\n{}", self.node.output_tail())
        })
    }

    /// Runs a Kafka tool by script name and returns its output and exit code.
    pub fn run_kafka_tool(
        &self,
        name: &str,
        arguments: &[&str],
        stdin: &str,
    ) -> Result<ProgramOutput> {
        run_tool(name, arguments, stdin)
    }

    /// Runs a tool with `--bootstrap-server` and returns its stdout. Fails unless it exits with code 0.
    pub fn tool_stdout(&self, name: &str, arguments: &[&str]) -> Result<String> {
        self.tool_stdout_with_input(name, arguments, "")
    }

    /// Like [`NodeFixture::tool_stdout`], with input on stdin.
    pub fn tool_stdout_with_input(
        &self,
        name: &str,
        arguments: &[&str],
        stdin: &str,
    ) -> Result<String> {
        let mut all = vec!["--bootstrap-server", self.node.bootstrap()];
        all.extend(arguments);
        let output = run_tool(name, &all, stdin)?;
        ensure!(
            output.code == Some(0),
            "{name} {arguments:?} exited with {:?}\n{}{}\n{}",
            output.code,
            output.stdout,
            output.stderr,
            self.node.output_tail()
        );
        Ok(output.stdout)
    }

    /// Executes a driver command. On failure, the error includes the tail of the node's log.
    pub fn call(&mut self, command: Value) -> Result<Value> {
        let result = self.driver.call(&command);
        result.with_context(|| self.node.output_tail())
    }
}

/// Runs a Kafka tool by script name, without a node.
pub fn run_tool(name: &str, arguments: &[&str], stdin: &str) -> Result<ProgramOutput> {
    Java::find()?.run(tool_class(name)?, arguments, stdin, TOOL_TIMEOUT)
}

/// Runs `ottla link-tools`, which fills `dir` with links to the binary that are named after Kafka's scripts.
pub fn link_tools(dir: &Path) -> Result<()> {
    let mut command = Command::new(ottla_binary()?);
    let output = run_with_timeout(command.arg("link-tools").arg(dir), "", TOOL_TIMEOUT)?;

    ensure!(output.code == Some(0), "link-tools failed: {output:?}");
    Ok(())
}

/// Returns the main class of a Kafka script.
pub fn tool_class(name: &str) -> Result<&'static str> {
    let class = TOOLS.iter().find(|t| t.0 == name).map(|t| t.1);
    class.with_context(|| format!("unknown tool {name}"))
}

/// Returns the repetition count in the environment variable `variable` (set by long xtask runs), or else `default`.
pub fn repetitions(variable: &str, default: u32) -> u32 {
    std::env::var(variable).ok().and_then(|v| v.parse().ok()).unwrap_or(default)
}
