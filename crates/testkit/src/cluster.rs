//! A multi-node cluster with fault injection, run by `ottla dev --nodes N`.
//!
//! The nodes are children of that process and exit with it. This module injects faults through that process's HTTP
//! endpoint, and queries the nodes' state with `ottla` commands.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::binary::ottla_binary;
use crate::dev::DevNode;
use crate::http::{http_exchange, http_get};
use crate::java::run_with_timeout;
use crate::power_cut_disk::{PowerCutDisk, PowerCutFileSystem};
use crate::temp_dir::TempDir;
use crate::wait::{wait_for, wait_until};

/// Timeout for the cluster to reach a state, allowing for a loaded machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

const COMMAND_TIMEOUT: Duration = Duration::from_secs(40);

/// Number of bytes from the end of each node's log that a failed test prints.
const LOG_TAIL_BYTES: usize = 6000;

/// A running cluster.
#[derive(Debug)]
pub struct Cluster {
    dev: DevNode,
    data: PathBuf,
    is_stopped: bool,
    _dir: TempDir,
    /// Dropped last, because the nodes use them.
    disks: Vec<PowerCutDisk>,
}

/// State of a partition, as `ottla topic describe` shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionState {
    /// Id of the leader.
    pub leader: Option<u64>,
    /// Ids of the replicas.
    pub replicas: Vec<u64>,
    /// Ids of the in-sync replicas.
    pub isr: Vec<u64>,
}

impl Cluster {
    /// Starts `nodes` combined broker and controller nodes; `overrides` are `KEY=VALUE` configs for all of them.
    pub fn start(nodes: u32, overrides: &[&str]) -> Result<Self> {
        Self::start_with_separate_roles(nodes, 0, overrides)
    }

    /// Like [`Self::start`], with separate brokers and controllers; the controllers have the higher ids.
    pub fn start_with_separate_roles(
        brokers: u32,
        controllers: u32,
        overrides: &[&str],
    ) -> Result<Self> {
        Self::start_in(TempDir::new("cluster")?, (brokers, controllers), overrides)
    }

    /// Like [`Self::start_with_separate_roles`], in a [`TempDir::on_empty_disk`].
    pub fn start_on_empty_disk(brokers: u32, controllers: u32, overrides: &[&str]) -> Result<Self> {
        Self::start_in(TempDir::on_empty_disk("cluster")?, (brokers, controllers), overrides)
    }

    /// Like [`Self::start`], with each node on a disk of its own, for [`Self::cut_power`].
    pub fn start_on_power_cut_disks(nodes: u32, overrides: &[&str]) -> Result<Self> {
        let disks = (0..nodes).map(|_| PowerCutDisk::create(PowerCutFileSystem::Ext4));
        let disks =
            disks.collect::<Result<Vec<_>>>().context("this test needs root and loop devices")?;

        let dir = TempDir::new("cluster")?;
        for (node, disk) in (1..).zip(&disks) {
            let node_dir = dir.path().join(format!("data/node-{node}"));
            let data = disk.path().join("data");
            std::fs::create_dir_all(&node_dir)?;
            std::fs::create_dir_all(&data)?;
            std::os::unix::fs::symlink(data, node_dir.join("data"))?;
        }

        let mut cluster = Self::start_in(dir, (nodes, 0), overrides)?;
        cluster.disks = disks;
        Ok(cluster)
    }

    fn start_in(dir: TempDir, size: (u32, u32), overrides: &[&str]) -> Result<Self> {
        let data = dir.path().join("data");
        let brokers = size.0.to_string();
        let controllers = size.1.to_string();
        let path = data.display().to_string();
        let mut arguments =
            vec!["--nodes", &brokers, "--controllers", &controllers, "--data", &path];
        overrides.iter().for_each(|text| arguments.extend(["--override", text]));
        let dev = DevNode::start_with_timeout(&arguments, WAIT_TIMEOUT)?;
        Ok(Self { dev, data, is_stopped: false, _dir: dir, disks: Vec::new() })
    }

    /// Bootstrap servers: the addresses of all brokers.
    pub fn bootstrap(&self) -> &str {
        self.dev.bootstrap()
    }

    /// Address of one broker.
    pub fn bootstrap_of(&self, node: u64) -> &str {
        self.node_info(node)["bootstrap"].as_str().unwrap_or_default()
    }

    /// The address of the fault injection endpoint.
    pub fn faults_address(&self) -> &str {
        self.dev.ready["faults"].as_str().unwrap_or_default()
    }

    /// The cluster id.
    pub fn id(&self) -> &str {
        self.dev.ready["cluster_id"].as_str().unwrap_or_default()
    }

    /// The node's entry in the JSON that `ottla dev` prints once it is ready, with keys like `http` and `controller`.
    pub fn node_info(&self, node: u64) -> &Value {
        let nodes = self.dev.ready["nodes"].as_array().into_iter().flatten();
        nodes.into_iter().find(|it| it["id"] == node).unwrap_or(&Value::Null)
    }

    /// Ids of all nodes, brokers first.
    pub fn node_ids(&self) -> Vec<u64> {
        let nodes = self.dev.ready["nodes"].as_array().into_iter().flatten();
        nodes.filter_map(|node| node["id"].as_u64()).collect()
    }

    /// Kills the parent process of the nodes.
    pub fn kill9_parent(&mut self) -> Result<()> {
        self.dev.process.kill9()
    }

    /// Injects or heals a fault, such as `cut/1/2` or `heal`, and returns the nodes' state. An empty path only queries.
    pub fn inject_fault(&self, path: &str) -> Result<Value> {
        let address = self.dev.ready["faults"]
            .as_str()
            .context("the cluster has no fault injection endpoint")?;
        let (status, body) = http_exchange(address, "POST", &format!("/{path}"), "")?;
        ensure!(status == 200, "{path}: {status} {body}");
        Ok(serde_json::from_str(&body)?)
    }

    /// Kills a node (SIGKILL).
    pub fn kill9(&self, node: u64) -> Result<()> {
        self.inject_fault(&format!("kill/{node}")).map(drop)
    }

    /// Cuts the power of all these nodes at almost the same moment.
    pub fn cut_power(&self, nodes: &[u64]) -> Result<()> {
        nodes.iter().try_for_each(|node| self.pause(*node))?;
        nodes.iter().try_for_each(|node| self.disk(*node)?.cut_power())?;
        nodes.iter().try_for_each(|node| self.kill9(*node))
    }

    /// A node's disk, after [`Self::start_on_power_cut_disks`].
    pub fn disk(&self, node: u64) -> Result<&PowerCutDisk> {
        self.disks.get(usize::try_from(node)? - 1).context("no disk for this node")
    }

    /// Suspends a node (SIGSTOP).
    pub fn pause(&self, node: u64) -> Result<()> {
        self.inject_fault(&format!("pause/{node}")).map(drop)
    }

    /// Resumes a node (SIGCONT).
    pub fn resume(&self, node: u64) -> Result<()> {
        self.inject_fault(&format!("continue/{node}")).map(drop)
    }

    /// Stops a node with SIGTERM and waits for it to exit.
    pub fn stop_node(&self, node: u64) -> Result<()> {
        self.inject_fault(&format!("stop/{node}"))?;
        wait_until("the node to stop", WAIT_TIMEOUT, || {
            let nodes = self.inject_fault("").ok().map(|state| state["nodes"].clone());
            let nodes = nodes.as_ref().and_then(Value::as_array).into_iter().flatten();
            nodes.into_iter().any(|it| it["id"] == node && it["state"] == "stopped")
        })
    }

    /// The process id of a node, if it is running.
    pub fn pid(&self, node: u64) -> Option<u32> {
        let state = self.inject_fault("").ok()?;
        let found = state["nodes"].as_array()?.iter().find(|it| it["id"] == node)?;
        found["pid"].as_u64().and_then(|pid| u32::try_from(pid).ok())
    }

    /// Restarts a stopped node, without waiting for it to be ready.
    pub fn start_node(&self, node: u64) -> Result<()> {
        self.inject_fault(&format!("start/{node}")).map(drop)
    }

    /// Whether a node reports that it is ready.
    pub fn is_ready(&self, node: u64) -> bool {
        let address = self.node_info(node)["http"].as_str().unwrap_or_default();
        http_get(address, "/readyz").is_ok_and(|(status, _)| status == 200)
    }

    /// Fetches a path such as `/metrics` from a node's `ottla.http.listener`, and returns the response body.
    pub fn http_get(&self, node: u64, path: &str) -> Result<String> {
        let address = self.node_info(node)["http"].as_str().unwrap_or_default();
        let (status, body) = http_get(address, path)?;
        ensure!(status == 200, "{path}: {status} {body}");
        Ok(body)
    }

    /// Waits until all nodes report that they are ready.
    pub fn wait_ready(&self) -> Result<()> {
        wait_until("all nodes to be ready", WAIT_TIMEOUT, || {
            self.node_ids().into_iter().all(|node| self.is_ready(node))
        })
    }

    /// Runs an `ottla` command with all brokers as bootstrap servers; fails unless the command succeeds.
    pub fn run_ottla(&self, arguments: &[&str], stdin: &str) -> Result<String> {
        run_ottla_at(self.bootstrap(), arguments, stdin)
    }

    /// Creates a topic with `ottla topic create`. To wait for its replicas, call [`Self::wait_in_sync`].
    pub fn create_topic(&self, topic: &str, partitions: u32, replicas: u32) -> Result<()> {
        let partitions = partitions.to_string();
        let replicas = replicas.to_string();
        let arguments = [
            "topic",
            "create",
            topic,
            "--partitions",
            &partitions,
            "--replication-factor",
            &replicas,
        ];

        self.run_ottla(&arguments, "").map(drop)
    }

    /// The leader of the metadata quorum, as reported by `broker`.
    pub fn quorum_leader(&self, broker: u64) -> Option<u64> {
        let arguments = ["--timeout", "5", "quorum", "describe", "-o", "json"];
        let text = run_ottla_at(self.bootstrap_of(broker), &arguments, "").ok()?;
        serde_json::from_str::<Value>(&text).ok()?["leader"].as_u64()
    }

    /// The partitions of a topic, in order.
    pub fn partitions(&self, topic: &str) -> Result<Vec<PartitionState>> {
        self.partitions_via(self.bootstrap(), topic)
    }

    /// Like [`Self::partitions`], using the given bootstrap servers.
    pub fn partitions_via(&self, bootstrap: &str, topic: &str) -> Result<Vec<PartitionState>> {
        let arguments = ["--timeout", "10", "topic", "describe", topic, "-o", "json"];
        let text = run_ottla_at(bootstrap, &arguments, "")?;
        let described: Value = serde_json::from_str(&text)?;
        let described =
            described.as_array().and_then(|topics| topics.first()).unwrap_or(&described);
        let partitions = described["partitions"].as_array().with_context(|| text.clone())?;
        let ids = |value: &Value| {
            value.as_array().into_iter().flatten().filter_map(Value::as_u64).collect()
        };
        let state = |partition: &Value| PartitionState {
            leader: partition["leader"].as_u64(),
            replicas: ids(&partition["replicas"]),
            isr: ids(&partition["isr"]),
        };
        Ok(partitions.iter().map(state).collect())
    }

    /// Waits until each partition of a topic has a leader and all its replicas are in sync.
    pub fn wait_in_sync(&self, topic: &str) -> Result<Vec<PartitionState>> {
        let mut last_seen = None;
        wait_for("all replicas to be in sync", WAIT_TIMEOUT, || {
            let partitions = last_seen.insert(self.partitions(topic)).as_ref().ok()?;
            let is_healthy =
                |it: &PartitionState| it.leader.is_some() && it.isr.len() == it.replicas.len();
            let in_sync = !partitions.is_empty() && partitions.iter().all(is_healthy);
            in_sync.then(|| partitions.clone())
        })
        .with_context(|| format!("last observed state of topic {topic}: {last_seen:?}"))
    }

    /// Waits until `broker` reports a leader other than `old_leader` for the first partition of a topic.
    pub fn wait_for_new_leader(&self, broker: u64, topic: &str, old_leader: u64) -> Result<u64> {
        wait_for("a new leader", WAIT_TIMEOUT, || {
            let partitions = self.partitions_via(self.bootstrap_of(broker), topic).ok()?;
            partitions.first()?.leader.filter(|leader| *leader != old_leader)
        })
    }

    /// Stops all nodes and checks that they exited cleanly.
    pub fn stop(mut self) -> Result<()> {
        self.dev.process.terminate()?;
        let status = self.dev.process.wait(WAIT_TIMEOUT)?;
        ensure!(status.code() == Some(0), "the cluster exited with {status}");
        self.is_stopped = true;
        Ok(())
    }
}

/// Runs an `ottla` command with the given bootstrap servers; fails unless the command succeeds.
pub fn run_ottla_at(bootstrap: &str, arguments: &[&str], stdin: &str) -> Result<String> {
    run_ottla_within(bootstrap, arguments, stdin, COMMAND_TIMEOUT)
}

pub(crate) fn run_ottla_within(
    bootstrap: &str,
    arguments: &[&str],
    stdin: &str,
    timeout: Duration,
) -> Result<String> {
    let mut command = Command::new(ottla_binary()?);
    command.args(["-b", bootstrap]).args(arguments).env("XDG_CONFIG_HOME", "/nonexistent");
    command.env_remove("OTTLA_LOG").env_remove("OTTLA_BROKERS").env_remove("OTTLA_PROFILE");

    let output = run_with_timeout(&mut command, stdin, timeout)?;
    ensure!(
        output.code == Some(0),
        "{arguments:?} exited with {:?}: {}",
        output.code,
        output.stderr
    );
    Ok(output.stdout)
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Try a clean shutdown first: killed nodes might still be writing while the directory is deleted.
        if self.dev.process.exit_status().is_none() && self.dev.process.terminate().is_ok() {
            self.dev.process.wait(WAIT_TIMEOUT).ok();
        }
        // Print the node logs only if the test failed. A test that passes has called `stop`.
        if self.is_stopped {
            return;
        }
        for node in self.node_ids() {
            let log = std::fs::read(self.data.join(format!("node-{node}/log"))).unwrap_or_default();
            let tail = &log[log.len().saturating_sub(LOG_TAIL_BYTES)..];
            eprintln!("--- node {node}\n{}", String::from_utf8_lossy(tail));
        }
    }
}
