//! Starts one contestant (Ottla, Kafka, the baseline or another broker), and runs `ottla load` against it.

use std::fs::DirEntry;
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{
    Node, NodeKind, NodeOptions, NodeSet, Process, Role, TempDir, free_port, ottla_binary,
    run_ottla_at, wait_until,
};
use serde_json::{Value, json};

use super::driver::Driver;
use crate::{process, workspace};

pub(super) const OTTLA: &str = "Ottla";
/// Ottla with `ottla.durability=os`, in a suite in which [`OTTLA`] fsyncs.
pub(super) const OTTLA_OS: &str = "Ottla-os";
/// The binary of `--before`.
pub(super) const BEFORE: &str = "before";
pub(super) const KAFKA: &str = "Kafka";
pub(super) const BASELINE: &str = "baseline";

/// The JVM flags of `kafka-server-start.sh`, with its default heap size.
pub(super) const KAFKA_FLAGS: &str = "-Xmx1G -Xms1G -server -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 -XX:+ExplicitGCInvokesConcurrent";

/// The limit for a startup or shutdown; Kafka needs minutes with many partitions.
pub(super) const NODE_TIMEOUT: Duration = Duration::from_secs(600);

/// Kafka, or a build of Ottla.
#[derive(Clone)]
pub(super) struct Broker {
    pub(super) name: &'static str,
    /// Replaces the default Ottla binary.
    pub(super) binary: Option<PathBuf>,
}

impl Broker {
    pub(super) fn kind(&self) -> NodeKind {
        if self.name == KAFKA { NodeKind::Kafka } else { NodeKind::Ottla }
    }

    /// Formats the storage of `count` nodes without starting them. The default replication factor is `count`.
    pub(super) fn prepare(&self, count: u32, options: NodeOptions) -> Result<NodeSet> {
        NodeSet::builder(count, Role::Combined, &cluster_options(count, options))
            .program(self.kind(), self.binary.clone())
            .format()
    }
}

/// Adds the options of every benchmarked cluster with `count` brokers.
pub(super) fn cluster_options(count: u32, mut options: NodeOptions) -> NodeOptions {
    options.jvm = KAFKA_FLAGS.split(' ').map(String::from).collect();
    options
        .with_property("default.replication.factor", &count.to_string())
        .with_property("min.insync.replicas", &count.min(2).to_string())
        .with_property("log.segment.delete.delay.ms", "100")
        .with_property("log.initial.task.delay.ms", "100")
}

pub(super) fn node_options(properties: &[(&str, &str)]) -> NodeOptions {
    NodeOptions::default().with_properties(properties)
}

/// The path of a file in benches/scenarios.
pub(super) fn scenario_path(name: &str) -> PathBuf {
    workspace::root().join(format!("benches/scenarios/{name}.yaml"))
}

/// A running broker, cluster or other server.
pub(super) struct Contestant {
    pub(super) name: String,
    pub(super) bootstrap: String,
    pub(super) nodes: NodeSet,
    /// Not among `processes`, because their CPU time must not count.
    pub(super) delay_lines: Vec<Process>,
    /// The bootstrap servers and client flags that `ottla load` uses instead of `bootstrap`, if set.
    load_target: Option<Vec<String>>,
    processes: Vec<Process>,
    dir: TempDir,
}

impl Contestant {
    fn new(name: &str) -> Result<Self> {
        Ok(Self {
            name: name.to_owned(),
            bootstrap: String::new(),
            nodes: NodeSet::default(),
            delay_lines: Vec::new(),
            load_target: None,
            processes: Vec::new(),
            dir: TempDir::new("bench")?,
        })
    }

    pub(super) fn start(broker: &Broker, count: u32, options: NodeOptions) -> Result<Self> {
        let mut nodes = broker.prepare(count, options)?;
        nodes.for_each_concurrently(|node| node.start_with_timeout(broker.kind(), NODE_TIMEOUT))?;
        Self::of_running_nodes(broker, nodes)
    }

    pub(super) fn of_running_nodes(broker: &Broker, nodes: NodeSet) -> Result<Self> {
        let bootstrap = nodes.bootstrap_servers();
        Ok(Self { bootstrap, nodes, ..Self::new(broker.name)? })
    }

    /// Starts one node that receives the load on a TLS listener, with the test certificates of crate `tls`.
    pub(super) fn start_with_tls(broker: &Broker, options: NodeOptions) -> Result<Self> {
        let stores = workspace::root().join("crates/tls/tests/stores").display().to_string();
        let mut options = options
            .with_property(
                "listener.security.protocol.map",
                "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL",
            )
            .with_property("ssl.keystore.location", &format!("{stores}/server.p12"))
            .with_property("ssl.keystore.type", "PKCS12")
            .with_property("ssl.keystore.password", "secret")
            .with_property("ssl.key.password", "secret");
        options.listeners = vec!["SSL"];
        let mut contestant = Self::start(broker, 1, options)?;
        let file = contestant.dir.path().join("client.properties");
        let trust = format!("ssl.truststore.location={stores}/trust.jks");
        std::fs::write(
            &file,
            format!("security.protocol=SSL\n{trust}\nssl.truststore.password=secret\n"),
        )?;
        let listener = contestant.nodes[0].listener("SSL")?.to_owned();
        contestant.load_target =
            Some(vec![listener, "--command-config".to_owned(), file.display().to_string()]);
        Ok(contestant)
    }

    /// Starts `count` baseline servers; the last one is the leader.
    pub(super) fn start_baseline(driver: &Driver, count: u32, durability: &str) -> Result<Self> {
        let (mut baseline, mut followers) = (Self::new(BASELINE)?, Vec::new());
        for node in 1..=count {
            let port = free_port()?;
            let mut command = driver.command(&["baseline", &port.to_string(), ".", durability]);
            baseline.spawn(command.args(followers.iter().filter(|_| node == count)), port)?;
            followers.push(baseline.bootstrap.clone());
        }
        Ok(baseline)
    }

    /// Starts the broker of an `--other NAME=COMMAND` option.
    pub(super) fn start_external_broker(option: &str) -> Result<Self> {
        let (name, command) = option.split_once('=').context("--other takes NAME=COMMAND")?;
        let (mut other, port) = (Self::new(name)?, free_port()?);
        let mut shell = Command::new("sh");
        other.spawn(
            shell.arg("-c").arg(format!("exec {command}")).env("PORT", port.to_string()),
            port,
        )?;
        Ok(other)
    }

    fn spawn(&mut self, command: &mut Command, port: u16) -> Result<()> {
        let dir = self.dir.path();
        let process = Process::start(command.current_dir(dir), &dir.join(format!("{port}.out")))?;
        self.bootstrap = format!("127.0.0.1:{port}");
        wait_until("the server to listen", NODE_TIMEOUT, || {
            TcpStream::connect(&self.bootstrap).is_ok()
        })
        .with_context(|| process.output_tail())?;
        self.processes.push(process);
        Ok(())
    }

    /// The total CPU time that the contestant's processes have used so far, in seconds.
    pub(super) fn cpu_seconds(&self) -> Result<f64> {
        let nodes = self.nodes.iter().map(Node::cpu_time);
        let times = nodes.chain(self.processes.iter().map(Process::cpu_time));
        times.map(|time| Ok(time?.as_secs_f64())).sum()
    }

    /// Creates the topic `bench` with one partition.
    pub(super) fn create_topic(&self) -> Result<()> {
        self.create_topic_with_partitions(1)
    }

    pub(super) fn create_topic_with_partitions(&self, partitions: u32) -> Result<()> {
        let arguments = ["topic", "create", "bench", "--partitions", &partitions.to_string()];
        run_ottla_at(&self.bootstrap, &arguments, "").map(drop)
    }

    /// Creates the topic, and waits until a record has been replicated. If a follower of Kafka fetches before the
    /// leader knows the topic, it backs off for a second, which is half of a run.
    pub(super) fn create_replicated_topic(&self) -> Result<()> {
        self.create_topic()?;
        run_ottla_at(&self.bootstrap, &["produce", "bench"], "x\n").map(drop)
    }

    /// Deletes the topic `bench`, and waits for its files to be removed and up to 5 s for CPU usage to drop, so as not to
    /// slow the next contestant. All nodes must be running.
    pub(super) fn delete_topic(&self) -> Result<()> {
        run_ottla_at(&self.bootstrap, &["topic", "delete", "bench", "--yes"], "")?;
        self.wait_until_topic_files_are_removed()?;

        for _ in 0..20 {
            let before = self.cpu_seconds()?;
            std::thread::sleep(Duration::from_millis(250));
            if self.cpu_seconds()? - before < 0.05 {
                break;
            }
        }
        Ok(())
    }

    /// Also syncs the file system. Removing a gigabyte takes a broker seconds, with pauses that look like its end.
    fn wait_until_topic_files_are_removed(&self) -> Result<()> {
        let is_of_topic =
            |entry: DirEntry| entry.file_name().to_string_lossy().starts_with("bench-");
        let is_removed = |node: &Node| {
            std::fs::read_dir(node.data_dir()).is_ok_and(|dir| !dir.flatten().any(is_of_topic))
        };
        wait_until("the topic's files to be removed", NODE_TIMEOUT, || {
            self.nodes.iter().all(is_removed)
        })?;

        // The file system frees and discards the blocks at its next commit.
        process::run(Command::new("sync").arg("--file-system").arg(self.dir.path()))
    }

    /// Evicts the contestant's files larger than 20 MiB from the page cache.
    pub(super) fn evict_files(&self) -> Result<()> {
        let dirs = self.nodes.iter().map(Node::data_dir).chain([self.dir.path().into()]);
        let actions =
            "-type f -size +20M -exec sync {} ; -exec dd if={} iflag=nocache count=0 status=none ;";
        process::capture_stdout(Command::new("find").args(dirs).args(actions.split(' '))).map(drop)
    }

    /// Runs a scenario and returns its summary, adding the field `cpu`: the contestant's CPU seconds in the load phase.
    pub(super) fn run_load_scenario(&self, scenario: &str) -> Result<Value> {
        let default_target = [self.bootstrap.clone()];
        let target = self.load_target.as_deref().unwrap_or(&default_target);
        let (mut start, mut end) = (None, None);
        let mut summary = run_load(target, scenario, |phase| {
            let sample = if phase == Phase::Load { &mut start } else { &mut end };
            *sample = Some(self.cpu_seconds()?);
            Ok(())
        })?;
        summary["cpu"] = json!(end.zip(start).map(|(end, start)| end - start));
        Ok(summary)
    }
}

/// A phase of `ottla load run`.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Phase {
    Load,
    Verification,
}

/// Runs a scenario, calls `on_phase` at the start of each phase, and returns the summary. `target` is the bootstrap
/// servers, followed by any client flags.
pub(super) fn run_load(
    target: &[String],
    scenario: &str,
    mut on_phase: impl FnMut(Phase) -> Result<()>,
) -> Result<Value> {
    let mut command = Command::new("timeout");
    command.args(["--signal=KILL", "180"]).arg(ottla_binary()?).args(["load", "run", "--json"]);
    command.arg(scenario_path(scenario)).arg("-b").args(target);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut markers =
        [("%] ", Phase::Load), ("Verifying", Phase::Verification)].into_iter().peekable();
    let mut last_line = String::new();
    for line in BufReader::new(child.stderr.take().context("no stderr")?).lines() {
        last_line = line?;
        if let Some((_, phase)) = markers.next_if(|(marker, _)| last_line.contains(marker)) {
            on_phase(phase)?;
        }
    }
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "ottla load exited with {}: {last_line}", output.status);
    ensure!(markers.next().is_none(), "ottla load did not report the start of each phase");
    let summary = serde_json::from_slice(&output.stdout)?;
    check_all_acknowledged(&summary)?;
    Ok(summary)
}

/// Fails unless every record was acknowledged. Unacknowledged records have no latency sample, so they would make the
/// result look better.
fn check_all_acknowledged(summary: &Value) -> Result<()> {
    // The default `gracefulStop` of `ottla load`. A run lasts this long only if some iterations never finished.
    const GRACEFUL_STOP_MS: f64 = 30_000.0;
    // Dropped iterations are expected: the throughput scenarios end at `maxDuration`.
    for (metric, field) in [("kafka_produce_failed", "passes"), ("kafka_errors", "count")] {
        let count = summary["metrics"][metric][field].as_u64().unwrap_or(0);
        ensure!(count == 0, "ottla load reported {count} failures in metric {metric}");
    }
    let millis = summary["state"]["testRunDurationMs"].as_f64().context("no duration")?;
    ensure!(millis < GRACEFUL_STOP_MS, "some iterations did not finish");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_with_unacknowledged_records_is_rejected() {
        let check = |metrics: Value, millis: u32| {
            check_all_acknowledged(
                &json!({"metrics": metrics, "state": {"testRunDurationMs": millis}}),
            )
        };
        assert!(check(json!({"kafka_produce_failed": {"passes": 0, "fails": 9}}), 2000).is_ok());
        assert!(check(json!({"kafka_produce_failed": {"passes": 1, "fails": 8}}), 2000).is_err());
        assert!(check(json!({"kafka_errors": {"count": 1}}), 2000).is_err());
        assert!(check(json!({}), 32_000).is_err());
    }
}
