//! The processes and disks of a run: configures, formats, starts and stops nodes, and detects unexpected exits.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_devcluster::EmbeddedCluster;
use ottla_sys::ProcessSignal;
use ottla_testkit::{TempDir, run_with_timeout, wait_until};
use ottla_types::{HostPort, NodeId};

use super::disk::Disk;
use super::feature::Feature;
use super::plan::Plan;
use super::store::Store;
use super::violation::{Violation, ViolationKind};

const CLUSTER_ID: &str = "b3R0bGEtdGVzdC1jbHVzdA";

const FORMAT_TIMEOUT: Duration = Duration::from_secs(60);

/// Short timeouts, so that failover and housekeeping happen many times within a run, and small internal topics.
const CONFIGS: [(&str, &str); 22] = [
    ("auto.create.topics.enable", "false"),
    ("broker.heartbeat.interval.ms", "300"),
    ("broker.session.timeout.ms", "2500"),
    ("group.share.heartbeat.interval.ms", "500"),
    ("group.share.initialize.retry.interval.ms", "1000"),
    ("group.share.delivery.count.limit", "10"),
    ("group.share.min.heartbeat.interval.ms", "500"),
    ("group.share.min.record.lock.duration.ms", "3000"),
    ("group.share.min.session.timeout.ms", "4000"),
    ("group.share.record.lock.duration.ms", "3000"),
    ("group.share.session.timeout.ms", "4000"),
    // As in Kafka, a broker exits if it cannot register in time, so allow for restarts during a long quorum outage.
    ("initial.broker.registration.timeout.ms", "600000"),
    ("leader.imbalance.check.interval.seconds", "5"),
    ("log.initial.task.delay.ms", "0"),
    ("log.segment.bytes", "1048576"),
    ("log.segment.delete.delay.ms", "500"),
    ("offsets.topic.num.partitions", "2"),
    ("replica.fetch.backoff.ms", "200"),
    ("replica.lag.time.max.ms", "3000"),
    ("share.coordinator.state.topic.num.partitions", "2"),
    ("transaction.abort.timed.out.transaction.cleanup.interval.ms", "500"),
    ("transaction.state.log.num.partitions", "2"),
];

#[derive(Debug)]
pub(super) struct Nodes {
    // Field order is drop order: kill the processes, unmount the disks, then delete the directory.
    pub(super) processes: EmbeddedCluster,
    disks: BTreeMap<NodeId, Vec<Disk>>,
    pub(super) store: Store,
    dir: TempDir,
    binary: PathBuf,
}

impl Nodes {
    /// Mounts the disks, formats all nodes, and starts the initial ones.
    pub(super) fn launch(plan: &Plan, binary: &Path) -> Result<Self> {
        let dir = TempDir::new("faults")?;
        let processes =
            EmbeddedCluster::prepare(binary, plan.brokers, plan.controllers, dir.path())?;
        let mut nodes = Self {
            processes,
            disks: BTreeMap::new(),
            store: Store::create(dir.path())?,
            dir,
            binary: binary.into(),
        };
        // The workload alone never fills a disk of this size.
        let mebibytes = if plan.has(Feature::LargeRecords) { 768 } else { 384 };
        for node in plan.node_ids() {
            let count = if node.0 <= plan.brokers { plan.log_dirs } else { 1 };
            let mount = |index| {
                let directory = nodes.directory(node).join(format!("disk-{index}"));
                Disk::mount(plan.file_system, &directory, mebibytes)
            };
            let disks = (0..count).map(mount).collect::<Result<_>>()?;
            nodes.disks.insert(node, disks);
            nodes.configure(plan, node)?;
            nodes.format(node)?;
        }
        plan.node_ids()
            .into_iter()
            .filter(|node| !plan.joins_later(*node))
            .try_for_each(|node| nodes.processes.start(node))?;
        Ok(nodes)
    }

    pub(super) fn ids(&self) -> Vec<NodeId> {
        self.disks.keys().copied().collect()
    }

    /// Client addresses of the brokers.
    pub(super) fn addresses(&self) -> BTreeMap<NodeId, HostPort> {
        let address =
            |node| Some((node, HostPort::new("127.0.0.1", self.processes.client_port(node)?)));
        self.ids().into_iter().filter_map(address).collect()
    }

    /// A node's directory on the host file system.
    pub(super) fn directory(&self, node: NodeId) -> PathBuf {
        self.dir.path().join(format!("node-{node}"))
    }

    pub(super) fn disks(&self, node: NodeId) -> &[Disk] {
        &self.disks[&node]
    }

    pub(super) fn disk_mut(&mut self, node: NodeId, index: usize) -> &mut Disk {
        &mut self.disks.get_mut(&node).expect("node belongs to this run")[index]
    }

    pub(super) fn log_dirs(&self, node: NodeId) -> Vec<PathBuf> {
        self.disks(node).iter().map(Disk::log_dir).collect()
    }

    /// Formats a stopped node's empty directories.
    pub(super) fn format(&self, node: NodeId) -> Result<()> {
        let mut command = Command::new(&self.binary);
        command.args(["storage", "format", "--ignore-formatted", "--cluster-id", CLUSTER_ID]);
        command.arg("--config").arg(self.processes.properties_file(node));
        let result = run_with_timeout(&mut command, "", FORMAT_TIMEOUT)
            .with_context(|| format!("running {}", self.binary.display()))?;
        ensure!(
            result.code == Some(0),
            "formatting node {node} failed: {}{}",
            result.stdout,
            result.stderr
        );
        Ok(())
    }

    /// Fails if an object is missing, corrupt or orphaned, or an offset is in no segment.
    pub(super) fn check_store(&self, broker: NodeId) -> Result<()> {
        let mut command = Command::new(&self.binary);
        command.args([
            "tier",
            "check",
            "--checksums",
            "-b",
            &self.addresses()[&broker].to_string(),
        ]);
        let result = run_with_timeout(
            command.arg(self.processes.properties_file(broker)),
            "",
            FORMAT_TIMEOUT,
        )?;
        ensure!(
            result.code == Some(0),
            "ottla tier check failed: {}{}",
            result.stdout,
            result.stderr
        );
        Ok(())
    }

    /// Fails if a node has exited without being stopped or killed.
    pub(super) fn check_running(&mut self) -> Result<(), Violation> {
        for node in self.ids() {
            if let Some(status) = self.processes.take_exit_status(node) {
                return Err(
                    self.exit_violation(node, &format!("exited unexpectedly with {status}"))
                );
            }
        }
        Ok(())
    }

    pub(super) fn check_no_panic(&self) -> Result<(), Violation> {
        for node in self.ids() {
            if let Some(line) =
                self.read_node_log(node).lines().find(|line| line.contains("panicked"))
            {
                return Err(ViolationKind::NodeExit.with_detail(format!("node {node}: {line}")));
            }
        }
        Ok(())
    }

    pub(super) fn first_errors(&self, node: NodeId, count: usize) -> Vec<String> {
        let log = self.read_node_log(node);
        log.lines().filter(|line| line.contains("ERROR")).take(count).map(str::to_owned).collect()
    }

    pub(super) fn exit_violation(&self, node: NodeId, problem: &str) -> Violation {
        let log = self.read_node_log(node);
        let error = log.lines().rfind(|line| line.contains("ERROR") || line.starts_with("error"));
        let error = error.unwrap_or("none");
        ViolationKind::NodeExit.with_detail(format!("node {node} {problem}; last error: {error}"))
    }

    /// Kills the given nodes simultaneously, skipping those that are not running.
    pub(super) fn kill(&mut self, nodes: &[NodeId]) -> Result<()> {
        let running = self.signal_running(nodes, ProcessSignal::Kill)?;
        Ok(running.into_iter().try_for_each(|node| self.processes.kill(node))?)
    }

    /// Sends SIGTERM to the running nodes and, like a service manager, kills those that exceed the timeout. Returns the
    /// exit statuses of the nodes that stopped in time.
    pub(super) fn stop(
        &mut self,
        nodes: &[NodeId],
        timeout: Duration,
    ) -> Result<BTreeMap<NodeId, ExitStatus>> {
        self.signal_running(nodes, ProcessSignal::Continue)?;
        let running = self.signal_running(nodes, ProcessSignal::Terminate)?;
        let mut statuses = BTreeMap::new();
        let _ = wait_until("nodes to stop", timeout, || {
            for node in &running {
                statuses.extend(self.processes.take_exit_status(*node).map(|it| (*node, it)));
            }
            statuses.len() == running.len()
        });
        self.kill(&running)?;
        Ok(statuses)
    }

    /// Signals the given nodes that are running, and returns their ids.
    pub(super) fn signal_running(
        &self,
        nodes: &[NodeId],
        signal: ProcessSignal,
    ) -> Result<Vec<NodeId>> {
        let running = nodes.iter().copied().filter(|node| self.processes.pid(*node).is_some());
        running.map(|node| Ok(self.processes.signal(node, signal).map(|()| node)?)).collect()
    }

    fn read_node_log(&self, node: NodeId) -> String {
        let bytes = std::fs::read(self.processes.log_file(node)).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Appends to a node's `server.properties`, in which the last value of a key applies.
    fn configure(&self, plan: &Plan, node: NodeId) -> Result<()> {
        let path = self.processes.properties_file(node);
        let mut file = std::fs::File::options().append(true).open(path)?;
        for (key, value) in CONFIGS.iter().chain(&plan.broker_configs) {
            writeln!(file, "{key}={value}")?;
        }
        if plan.has_store() {
            write!(file, "{}", self.store.properties())?;
        }
        let keys = [
            "min.insync.replicas",
            "share.coordinator.state.topic.min.isr",
            "transaction.state.log.min.isr",
        ];
        keys.iter().try_for_each(|key| writeln!(file, "{key}={}", plan.brokers.min(2)))?;
        let log_dirs =
            Vec::from_iter(self.log_dirs(node).iter().map(|it| it.display().to_string()));
        writeln!(file, "log.dirs={}", log_dirs.join(","))?;
        if plan.has_metadata_dir && node.0 <= plan.brokers {
            writeln!(file, "metadata.log.dir={}", self.directory(node).join("metadata").display())?;
        }
        Ok(())
    }
}
