//! A multi-node cluster with fault injection, run by `ottla dev --nodes N`.
//!
//! The nodes are children of that process and exit with it. This module requests faults from that process, and queries
//! the nodes' state with the binary's own commands.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::binary::ottla_binary;
use crate::dev::DevNode;
use crate::folder::Folder;
use crate::java::run_bounded;
use crate::wait::{wait_for, wait_until};

/// Timeout for the cluster to reach a state, allowing for a loaded machine.
const LIMIT: Duration = Duration::from_secs(90);

/// Timeout of a single command.
const COMMAND: Duration = Duration::from_secs(40);

/// Number of bytes from the end of each node's log that a failed test prints.
const TAIL: usize = 6000;

/// A running cluster.
#[derive(Debug)]
pub struct Cluster {
    dev: DevNode,
    data: PathBuf,
    is_stopped: bool,
    _folder: Folder,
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
        Self::start_apart(nodes, 0, overrides)
    }

    /// Like [`Self::start`], with separate brokers and controllers; the controllers have the higher ids.
    pub fn start_apart(brokers: u32, controllers: u32, overrides: &[&str]) -> Result<Self> {
        Self::start_in(Folder::new("cluster")?, (brokers, controllers), overrides)
    }

    /// Like [`Self::start`], with one node per directory, which holds that node's data. The directories may be on
    /// different disks.
    pub fn start_on(disks: &[&Path], overrides: &[&str]) -> Result<Self> {
        let folder = Folder::new("cluster")?;
        for (node, disk) in (1..).zip(disks) {
            let (own, data) = (folder.path().join(format!("data/node-{node}")), disk.join("data"));
            std::fs::create_dir_all(&own)?;
            std::fs::create_dir_all(&data)?;
            std::os::unix::fs::symlink(data, own.join("data"))?;
        }
        Self::start_in(folder, (u32::try_from(disks.len())?, 0), overrides)
    }

    fn start_in(folder: Folder, size: (u32, u32), overrides: &[&str]) -> Result<Self> {
        let data = folder.path().join("data");
        let (brokers, controllers) = (size.0.to_string(), size.1.to_string());
        let path = data.display().to_string();
        let mut arguments =
            vec!["--nodes", &brokers, "--controllers", &controllers, "--data", &path];
        overrides.iter().for_each(|text| arguments.extend(["--override", text]));
        let dev = DevNode::start_within(&arguments, LIMIT)?;
        Ok(Self { dev, data, is_stopped: false, _folder: folder })
    }

    /// Bootstrap servers: the addresses of all brokers.
    pub fn bootstrap(&self) -> &str {
        self.dev.bootstrap()
    }

    /// Address of one broker.
    pub fn bootstrap_of(&self, node: u64) -> &str {
        self.of(node)["bootstrap"].as_str().unwrap_or_default()
    }

    /// The address of the fault injection endpoint.
    pub fn faults(&self) -> &str {
        self.dev.ready["faults"].as_str().unwrap_or_default()
    }

    /// The cluster id.
    pub fn id(&self) -> &str {
        self.dev.ready["cluster_id"].as_str().unwrap_or_default()
    }

    /// The details that `ottla dev` printed about a node when it was ready, such as `http` and `controller`.
    pub fn of(&self, node: u64) -> &Value {
        let nodes = self.dev.ready["nodes"].as_array().into_iter().flatten();
        nodes.into_iter().find(|it| it["id"] == node).unwrap_or(&Value::Null)
    }

    /// Ids of all nodes, brokers first.
    pub fn ids(&self) -> Vec<u64> {
        let nodes = self.dev.ready["nodes"].as_array().into_iter().flatten();
        nodes.filter_map(|node| node["id"].as_u64()).collect()
    }

    /// Kills the parent process of the nodes.
    pub fn kill9_parent(&mut self) -> Result<()> {
        self.dev.process.kill9()
    }

    /// Requests a fault from `ottla dev`, such as `cut/1/2` or `heal`; returns the resulting state of the nodes.
    pub fn order(&self, path: &str) -> Result<Value> {
        let address = self.dev.ready["faults"]
            .as_str()
            .context("the cluster has no fault injection endpoint")?;
        let (status, body) = http(address, "POST", &format!("/{path}"))?;
        ensure!(status == 200, "{path}: {status} {body}");
        Ok(serde_json::from_str(&body)?)
    }

    /// Kills a node (SIGKILL).
    pub fn kill9(&self, node: u64) -> Result<()> {
        self.order(&format!("kill/{node}")).map(drop)
    }

    /// Suspends a node (SIGSTOP).
    pub fn pause(&self, node: u64) -> Result<()> {
        self.order(&format!("pause/{node}")).map(drop)
    }

    /// Resumes a node (SIGCONT).
    pub fn cont(&self, node: u64) -> Result<()> {
        self.order(&format!("continue/{node}")).map(drop)
    }

    /// Stops a node with SIGTERM and waits for it to exit.
    pub fn stop_node(&self, node: u64) -> Result<()> {
        self.order(&format!("stop/{node}"))?;
        wait_until("the node to stop", LIMIT, || {
            let nodes = self.order("").ok().map(|state| state["nodes"].clone());
            let nodes = nodes.as_ref().and_then(Value::as_array).into_iter().flatten();
            nodes.into_iter().any(|it| it["id"] == node && it["state"] == "stopped")
        })
    }

    /// The process id of a node, if it is running.
    pub fn pid(&self, node: u64) -> Option<u32> {
        let state = self.order("").ok()?;
        let found = state["nodes"].as_array()?.iter().find(|it| it["id"] == node)?;
        found["pid"].as_u64().and_then(|pid| u32::try_from(pid).ok())
    }

    /// Restarts a stopped node, without waiting for it to be ready.
    pub fn start_node(&self, node: u64) -> Result<()> {
        self.order(&format!("start/{node}")).map(drop)
    }

    /// Whether a node reports that it is ready.
    pub fn is_ready(&self, node: u64) -> bool {
        let address = self.of(node)["http"].as_str().unwrap_or_default();
        http(address, "GET", "/readyz").is_ok_and(|(status, _)| status == 200)
    }

    /// Fetches a path such as `/metrics` from a node's `ottla.http.listener`, and returns the response body.
    pub fn get(&self, node: u64, path: &str) -> Result<String> {
        let address = self.of(node)["http"].as_str().unwrap_or_default();
        let (status, body) = http(address, "GET", path)?;
        ensure!(status == 200, "{path}: {status} {body}");
        Ok(body)
    }

    /// Waits until all nodes report that they are ready.
    pub fn wait_ready(&self) -> Result<()> {
        wait_until("all nodes to be ready", LIMIT, || {
            self.ids().into_iter().all(|node| self.is_ready(node))
        })
    }

    /// Runs an `ottla` command with all brokers as bootstrap servers; fails unless the command succeeds.
    pub fn ottla(&self, arguments: &[&str], stdin: &str) -> Result<String> {
        ottla_at(self.bootstrap(), arguments, stdin)
    }

    /// The leader of the metadata quorum, as reported by `broker`.
    pub fn quorum_leader(&self, asked: u64) -> Option<u64> {
        let arguments = ["--timeout", "5", "quorum", "describe", "-o", "json"];
        let text = ottla_at(self.bootstrap_of(asked), &arguments, "").ok()?;
        serde_json::from_str::<Value>(&text).ok()?["leader"].as_u64()
    }

    /// The partitions of a topic, in order.
    pub fn partitions(&self, topic: &str) -> Result<Vec<PartitionState>> {
        self.partitions_at(self.bootstrap(), topic)
    }

    /// Like [`Self::partitions`], using the given bootstrap servers.
    pub fn partitions_at(&self, bootstrap: &str, topic: &str) -> Result<Vec<PartitionState>> {
        let arguments = ["--timeout", "10", "topic", "describe", topic, "-o", "json"];
        let text = ottla_at(bootstrap, &arguments, "")?;
        let shown: Value = serde_json::from_str(&text)?;
        let shown = shown.as_array().and_then(|topics| topics.first()).unwrap_or(&shown);
        let partitions = shown["partitions"].as_array().with_context(|| text.clone())?;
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
        let mut seen = None;
        wait_for("all replicas to be in sync", LIMIT, || {
            let partitions = seen.insert(self.partitions(topic)).as_ref().ok()?;
            let whole =
                |it: &PartitionState| it.leader.is_some() && it.isr.len() == it.replicas.len();
            let in_sync = !partitions.is_empty() && partitions.iter().all(whole);
            in_sync.then(|| partitions.clone())
        })
        .with_context(|| format!("last observed state of {topic}: {seen:?}"))
    }

    /// Waits until `broker` reports a leader other than `old_leader` for the first partition of a topic.
    pub fn wait_other_leader(&self, asked: u64, topic: &str, not: u64) -> Result<u64> {
        wait_for("a new leader", LIMIT, || {
            let partitions = self.partitions_at(self.bootstrap_of(asked), topic).ok()?;
            partitions.first()?.leader.filter(|leader| *leader != not)
        })
    }

    /// Stops all nodes and checks that they exited cleanly.
    pub fn stop(mut self) -> Result<()> {
        self.dev.process.terminate()?;
        let status = self.dev.process.wait(LIMIT)?;
        ensure!(status.code() == Some(0), "the cluster exited with {status}");
        self.is_stopped = true;
        Ok(())
    }
}

/// Runs an `ottla` command with the given bootstrap servers; fails unless the command succeeds.
pub fn ottla_at(bootstrap: &str, arguments: &[&str], stdin: &str) -> Result<String> {
    let mut command = Command::new(ottla_binary()?);
    command.args(["-b", bootstrap]).args(arguments).env_remove("OTTLA_LOG");
    let ran = run_bounded(&mut command, stdin, COMMAND)?;
    ensure!(ran.code == Some(0), "{arguments:?} exited with {:?}: {}", ran.code, ran.stderr);
    Ok(ran.stdout)
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Try a clean shutdown first: killed nodes might still be writing while the directory is deleted.
        if self.dev.process.ended().is_none() && self.dev.process.terminate().is_ok() {
            self.dev.process.wait(LIMIT).ok();
        }
        // Only a failing test, which panics or returns an error, drops the cluster without calling `stop`.
        if self.is_stopped {
            return;
        }
        for node in self.ids() {
            let log = std::fs::read(self.data.join(format!("node-{node}/log"))).unwrap_or_default();
            let tail = &log[log.len().saturating_sub(TAIL)..];
            eprintln!("--- node {node}\n{}", String::from_utf8_lossy(tail));
        }
    }
}

/// Sends an HTTP request without a body, and returns the response status and body.
fn http(address: &str, method: &str, path: &str) -> Result<(u16, String)> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(COMMAND))?;
    write!(stream, "{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").context("incomplete HTTP response header")?;
    let status = head.split(' ').nth(1).context("HTTP response has no status code")?.parse()?;
    Ok((status, body.to_owned()))
}
