//! A cluster whose nodes may run different binaries and are restarted by `ottla cluster roll`.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{
    Node, NodeKind, NodeOptions, Process, ProgramOutput, TempDir, ottla_binary, run_with_timeout,
    wait_until,
};
use serde_json::Value;

pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

/// The program that a node runs: an Ottla binary or a directory of Kafka's jars. `None` selects the default one.
#[derive(Clone)]
pub(super) struct NodeProgram(pub(super) NodeKind, pub(super) Option<PathBuf>);

pub(super) const CURRENT: NodeProgram = NodeProgram(NodeKind::Ottla, None);

pub(super) struct UpgradeCluster {
    /// The nodes in id order, starting at 1. The last three are the brokers.
    pub(super) all: Vec<Node>,
    pub(super) dir: TempDir,
}

pub(super) fn options() -> NodeOptions {
    NodeOptions::default()
        .with_property("default.replication.factor", "3")
        .with_property("min.insync.replicas", "2")
        .with_property("offsets.topic.replication.factor", "3")
        .with_property("offsets.topic.num.partitions", "3")
        .with_property("transaction.state.log.replication.factor", "3")
        .with_property("transaction.state.log.min.isr", "2")
        .with_property("transaction.state.log.num.partitions", "3")
        // A low threshold, so that metadata snapshots are constantly written, loaded and transferred.
        .with_property("metadata.log.max.record.bytes.between.snapshots", "8192")
}

impl UpgradeCluster {
    /// Prepares three brokers and this many dedicated controllers. With 0, the brokers are also the controllers.
    pub(super) fn prepare(dedicated_controllers: u32, options: &NodeOptions) -> Result<Self> {
        let dir = TempDir::new("roll")?;
        if dedicated_controllers == 0 {
            return Ok(Self { all: Node::prepare_quorum(3, options)?, dir });
        }
        let mut controller = options.clone().with_property("process.roles", "controller");
        controller.listeners.clear();
        let mut all = Node::prepare_quorum(dedicated_controllers, &controller)?;
        let voters: Vec<_> = (1..)
            .zip(&all)
            .map(|(id, node)| format!("{id}@{}", node.controller_address()))
            .collect();
        let broker = options
            .clone()
            .with_property("process.roles", "broker")
            .with_property("controller.quorum.voters", &voters.join(","));
        for id in dedicated_controllers + 1..=dedicated_controllers + 3 {
            all.push(Node::prepare(broker.clone().with_property("node.id", &id.to_string()))?);
        }
        Ok(Self { all, dir })
    }

    /// Formats new nodes and starts all nodes concurrently, because none responds without the others.
    pub(super) fn start(&mut self, NodeProgram(kind, path): &NodeProgram) -> Result<()> {
        self.for_each_concurrently(|node| {
            node.use_program(path.clone());
            if !node.data_dir().exists() {
                node.format(*kind)?;
            }
            node.start_with_timeout(*kind, TIMEOUT).map(drop)
        })?;
        let is_healthy =
            || self.ottla("cluster health").is_ok_and(|output| output.contains("3 brokers"));
        wait_until("a healthy cluster", TIMEOUT, is_healthy).with_context(|| self.log_tails())
    }

    pub(super) fn for_each_concurrently(
        &mut self,
        action: impl Fn(&mut Node) -> Result<()> + Sync,
    ) -> Result<()> {
        std::thread::scope(|scope| {
            let threads: Vec<_> =
                self.all.iter_mut().map(|node| scope.spawn(|| action(node))).collect();
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().ok().context("a thread panicked")?)
        })
    }

    pub(super) fn bootstrap_servers(&self) -> String {
        self.all[self.all.len() - 3..].iter().map(Node::bootstrap).collect::<Vec<_>>().join(",")
    }

    pub(super) fn log_tails(&self) -> String {
        self.all.iter().map(Node::output_tail).collect()
    }

    /// Returns a command that runs the current `ottla` with these arguments.
    pub(super) fn command(&self, args: &str) -> Result<Command> {
        let mut command = Command::new(ottla_binary()?);
        command
            .current_dir(self.dir.path())
            .args(["-b", &self.bootstrap_servers()])
            .args(args.split(' '));
        Ok(command)
    }

    pub(super) fn try_ottla(&self, args: &str) -> Result<ProgramOutput> {
        run_with_timeout(&mut self.command(args)?, "", TIMEOUT)
    }

    pub(super) fn ottla(&self, args: &str) -> Result<String> {
        let output = self.try_ottla(args)?;
        ensure!(output.code == Some(0), "{args}: {output:?}");
        Ok(output.stdout)
    }

    pub(super) fn ottla_json(&self, args: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.ottla(&format!("{args} --json"))?)?)
    }

    /// Runs `ottla cluster roll`, restarting each node with the program `to`. Returns the node ids in restart order.
    /// The roll's restart command only writes a marker file and exits, like `kubectl delete pod --wait=false`.
    pub(super) fn roll(&mut self, to: &NodeProgram, flags: &[&str]) -> Result<Vec<usize>> {
        let marker = self.dir.path().join("next");
        let mut command = self.command("cluster roll --wait 100 --command")?;
        command.arg("echo $OTTLA_NODE_ID > note && mv note next").args(flags);
        let mut roll = Process::start(&mut command, &self.dir.path().join("log"))?;
        let mut order = Vec::new();
        loop {
            let waited =
                wait_until("the roll", TIMEOUT, || marker.exists() || roll.exit_status().is_some());
            waited.with_context(|| roll.output_tail() + &self.log_tails())?;
            if let Some(status) = roll.exit_status() {
                ensure!(
                    status.success() && !marker.exists(),
                    "{}{}",
                    roll.output_tail(),
                    self.log_tails()
                );
                return Ok(order);
            }
            let id: usize = std::fs::read_to_string(&marker)?.trim().parse()?;
            std::fs::remove_file(&marker)?;
            let node = &mut self.all[id - 1];
            node.stop()?;
            ensure!(
                !marker.exists(),
                "the roll continued while node {id} was down\n{}",
                roll.output_tail()
            );
            node.use_program(to.1.clone());
            node.start_with_timeout(to.0, TIMEOUT)?;
            order.push(id);
        }
    }

    /// Writes the state file of an interrupted roll that has finished node `id`.
    pub(super) fn mark_node_rolled(&self, id: usize) -> Result<()> {
        let cluster = self.ottla("cluster id")?;
        let state = serde_json::json!({"version": 1, "cluster_id": cluster.trim(), "done": [id]});
        Ok(std::fs::write(self.dir.path().join("ottla-roll.json"), state.to_string())?)
    }
}
