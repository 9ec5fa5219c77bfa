//! The processes and disks of a run: starts and stops nodes, and detects unexpected exits.

mod setup;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use ottla_devcluster::EmbeddedCluster;
use ottla_sim_os::{Control, DiskState, LinkState};
use ottla_sys::ProcessSignal;
use ottla_testkit::{TempDir, wait_until};
use ottla_types::{HostPort, NodeId};

use super::disk::Disk;
use super::feature::Feature;
use super::plan::Plan;
use super::security::ClusterSecurity;
use super::store::Store;
use super::violation::{Violation, ViolationKind};

const CLUSTER_ID: &str = "b3R0bGEtdGVzdC1jbHVzdA";

const PANIC_EXIT_TIMEOUT: Duration = Duration::from_secs(10);

const UNSYNCED_TIME: Duration = Duration::from_millis(800);

#[derive(Debug)]
pub(super) struct Nodes {
    // Field order is drop order: kill the processes, unmount the disks, then delete the directory.
    pub(super) processes: EmbeddedCluster,
    disks: BTreeMap<NodeId, Vec<Disk>>,
    metadata_disks: BTreeMap<NodeId, Disk>,
    /// The length of each node's log after its last injected panic.
    checked_log_lens: BTreeMap<NodeId, usize>,
    /// The disks that return I/O errors.
    failing_disks: BTreeSet<(NodeId, usize)>,
    pub(super) is_simulated: bool,
    /// The listeners of the schema registries, if the plan has them.
    pub(super) registries: BTreeMap<NodeId, String>,
    pub(super) store: Store,
    pub(super) security: ClusterSecurity,
    /// Whether the configs have `controller.quorum.bootstrap.servers` instead of the voters.
    pub(super) has_dynamic_quorum: bool,
    pub(super) cluster_id: &'static str,
    controllers: Vec<NodeId>,
    static_voters: String,
    has_old_feature_levels: bool,
    dir: TempDir,
}

impl Nodes {
    /// Mounts the disks, formats all nodes, and starts the initial ones.
    pub(super) fn launch(plan: &Plan, binary: &Path) -> Result<Self> {
        let dir = TempDir::new("faults")?;
        let processes = EmbeddedCluster::prepare(
            binary,
            plan.brokers,
            plan.controllers,
            dir.path(),
            !plan.is_simulated(),
        )?;
        let mut nodes = Self {
            static_voters: setup::read_property(
                &processes.properties_file(NodeId(1)),
                "controller.quorum.voters",
            )?,
            processes,
            disks: BTreeMap::new(),
            metadata_disks: BTreeMap::new(),
            checked_log_lens: BTreeMap::new(),
            failing_disks: BTreeSet::new(),
            is_simulated: plan.is_simulated(),
            registries: setup::allocate_registries(plan)?,
            store: Store::create(plan, dir.path())?,
            security: ClusterSecurity::create(plan, dir.path())?,
            has_dynamic_quorum: false,
            has_old_feature_levels: plan.has(Feature::VersionUpgrades),
            cluster_id: CLUSTER_ID,
            controllers: plan.controller_ids(),
            dir,
        };
        std::fs::write(nodes.operator_config(), nodes.security.client_properties("node"))?;

        // The workload alone never fills a disk of this size.
        let mebibytes = if plan.has(Feature::LargeRecords) { 768 } else { 384 }
            / u32::from(plan.size_divisor());
        for node in plan.node_ids() {
            let count = if node.0 <= plan.brokers { plan.log_dirs } else { 1 };
            let mount = |index| {
                let directory = nodes.directory(node).join(format!("disk-{index}"));
                Disk::mount(plan.file_system, node, &directory, mebibytes)
            };
            let disks = (0..count).map(mount).collect::<Result<_>>()?;
            nodes.disks.insert(node, disks);

            if plan.has_metadata_dir && node.0 <= plan.brokers {
                let file_system = plan.auxiliary_file_system();
                let disk = Disk::mount(
                    file_system,
                    node,
                    &nodes.directory(node).join("metadata"),
                    mebibytes,
                )?;
                nodes.metadata_disks.insert(node, disk);
            }

            nodes.configure(plan, node)?;
        }

        nodes.set_dynamic_quorum(plan.has(Feature::DynamicQuorum))?;
        nodes.format_cluster()?;
        plan.node_ids()
            .into_iter()
            .filter(|node| !plan.joins_later(*node))
            .try_for_each(|node| nodes.start(node))?;
        Ok(nodes)
    }

    /// In a simulation, each node has the host with its id.
    pub(super) fn start(&mut self, node: NodeId) -> Result<()> {
        if !self.is_simulated {
            return Ok(self.processes.start(node)?);
        }

        Control::SpawnOn(node.0).apply()?;
        self.processes.start(node)?;
        Control::SpawnOn(0).apply()
    }

    pub(super) fn cut_power(&mut self, nodes: &[NodeId]) -> Result<()> {
        if self.is_simulated {
            nodes.iter().try_for_each(|node| Control::CutPower(node.0).apply())?;
            return self.kill(nodes);
        }

        self.kill(nodes)?;
        nodes.iter().flat_map(|node| self.disks(*node)).try_for_each(Disk::cut_power)
    }

    /// Blocks the syncs first. They are so fast that a power cut would otherwise rarely find an unsynced write.
    pub(super) fn cut_power_with_unsynced_writes(&mut self, nodes: &[NodeId]) -> Result<()> {
        let disks = nodes.iter().flat_map(|node| self.all_disks(*node));
        let healthy = Vec::from_iter(disks.filter(|disk| disk.is_healthy()));

        healthy.iter().try_for_each(|disk| disk.set_state(DiskState::HungSyncs))?;
        drop(wait_until("unsynced writes", UNSYNCED_TIME, || false));
        nodes.iter().try_for_each(|node| Control::CutPower(node.0).apply())?;
        healthy.iter().try_for_each(|disk| disk.set_state(DiskState::Healthy))?;

        self.kill(nodes)
    }

    pub(super) fn set_link(&self, from: NodeId, to: NodeId, state: LinkState) -> Result<()> {
        if self.is_simulated {
            return Control::SetLink(from.0, to.0, state).apply();
        }

        let state = match state {
            LinkState::Open => ottla_devcluster::LinkState::Open,
            LinkState::Dropping => ottla_devcluster::LinkState::Held,
            LinkState::Rejecting => ottla_devcluster::LinkState::Reset,
            _ => bail!("only a simulation has the link state {state:?}"),
        };
        self.processes.set_link(from, to, state);
        Ok(())
    }

    /// Returns whether the disk was returning errors, after which only a restart brings it back online.
    pub(super) fn set_disk_state(
        &mut self,
        node: NodeId,
        index: usize,
        state: DiskState,
    ) -> Result<bool> {
        let disk = self.disks(node).get(index).unwrap_or_else(|| &self.metadata_disks[&node]);
        disk.set_state(state)?;

        let was_failing = self.failing_disks.remove(&(node, index));
        if matches!(
            state,
            DiskState::FailingSyncs
                | DiskState::FailingReads
                | DiskState::Failed
                | DiskState::Flaky
        ) {
            self.failing_disks.insert((node, index));
        }
        Ok(was_failing)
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

    pub(super) fn http_address(&self, node: NodeId) -> Result<String> {
        setup::read_property(&self.processes.properties_file(node), "ottla.http.listener")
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

    /// The log directories, followed by `metadata.log.dir` if it is separate.
    pub(super) fn all_disks(&self, node: NodeId) -> impl Iterator<Item = &Disk> {
        self.disks(node).iter().chain(self.metadata_disks.get(&node))
    }

    pub(super) fn metadata_disk(&self, node: NodeId) -> &Disk {
        self.metadata_disks.get(&node).unwrap_or(&self.disks(node)[0])
    }

    /// The directory with all files of the run.
    pub(super) fn root(&self) -> &Path {
        self.dir.path()
    }

    /// The client config of a super user.
    pub(super) fn operator_config(&self) -> PathBuf {
        self.root().join("operator.properties")
    }

    /// Fails if a node has exited without being stopped or killed.
    pub(super) fn check_running(&mut self) -> Result<(), Violation> {
        for node in self.ids() {
            if let Some(status) = self.processes.take_exit_status(node)
                && !(matches!(status.code(), Some(1..=15)) && self.has_lost_essential_disk(node))
            {
                return Err(
                    self.exit_violation(node, &format!("exited unexpectedly with {status}"))
                );
            }
        }
        Ok(())
    }

    /// Whether the metadata log or all log directories return I/O errors.
    fn has_lost_essential_disk(&self, node: NodeId) -> bool {
        let is_failing = |index| self.failing_disks.contains(&(node, index));
        let log_dirs = self.disks(node).len();
        let metadata_disk = if self.metadata_disks.contains_key(&node) { log_dirs } else { 0 };

        is_failing(metadata_disk) || (0..log_dirs).all(is_failing)
    }

    /// Fails if the node survives the panic. The node is down afterwards, also if its thread has not run.
    pub(super) fn inject_panic(&mut self, node: NodeId, thread: &str) -> Result<()> {
        self.check_no_panic()?;
        Control::Panic(node.0, thread.to_owned()).apply()?;

        if wait_until("the panic", Duration::from_secs(1), || self.find_panic(node).is_some())
            .is_ok()
        {
            let exited = wait_until("the exit", PANIC_EXIT_TIMEOUT, || {
                self.processes.take_exit_status(node).is_some()
            });
            let detail = format!("node {node} keeps running after a panic of thread {thread}");
            ensure!(exited.is_ok(), ViolationKind::Unavailable.with_detail(detail));
        }

        self.kill(&[node])?;
        self.checked_log_lens.insert(node, self.read_node_log(node).len());
        Ok(())
    }

    fn find_panic(&self, node: NodeId) -> Option<String> {
        let log = self.read_node_log(node);
        let unchecked = &log[self.checked_log_lens.get(&node).copied().unwrap_or(0)..];

        unchecked.lines().find(|line| line.contains("panicked")).map(str::to_owned)
    }

    pub(super) fn check_no_panic(&self) -> Result<(), Violation> {
        for node in self.ids() {
            if let Some(line) = self.find_panic(node) {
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

    pub(super) fn read_node_log(&self, node: NodeId) -> String {
        let bytes = std::fs::read(self.processes.log_file(node)).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }
}
