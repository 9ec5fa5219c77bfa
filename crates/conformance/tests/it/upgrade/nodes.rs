//! A cluster whose nodes may run different binaries and are restarted by `ottla cluster roll`.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{
    NodeKind, NodeOptions, NodeSet, Process, ProgramOutput, Role, TempDir, ottla_binary,
    run_with_timeout, wait_until,
};
use serde_json::Value;

pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

/// The program that a node runs: an Ottla binary or a directory of Kafka's jars. `None` selects the default one.
#[derive(Clone)]
pub(super) struct NodeProgram(pub(super) NodeKind, pub(super) Option<PathBuf>);

pub(super) const CURRENT: NodeProgram = NodeProgram(NodeKind::Ottla, None);

pub(super) struct UpgradeCluster {
    /// The nodes in id order, starting at 1. The last three are the brokers.
    pub(super) all: NodeSet,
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
        let controller = NodeOptions { listeners: Vec::new(), ..options.clone() };
        let role = if dedicated_controllers == 0 { Role::Combined } else { Role::Broker };
        let builder = NodeSet::builder(dedicated_controllers, Role::Controller, &controller);

        Ok(Self { all: builder.nodes(3, role, options).prepare()?, dir: TempDir::new("roll")? })
    }

    /// Formats new nodes and starts all nodes concurrently, because none responds without the others.
    pub(super) fn start(&mut self, NodeProgram(kind, path): &NodeProgram) -> Result<()> {
        self.all.for_each_concurrently(|node| {
            node.use_program(path.clone());
            if !node.data_dir().exists() {
                node.format(*kind)?;
            }
            node.start_with_timeout(*kind, TIMEOUT)
        })?;
        let is_healthy =
            || self.ottla("cluster health").is_ok_and(|output| output.contains("3 brokers"));
        wait_until("a healthy cluster", TIMEOUT, is_healthy).with_context(|| self.all.log_tails())
    }

    /// Returns a command that runs the current `ottla` with these arguments.
    pub(super) fn command(&self, args: &str) -> Result<Command> {
        let mut command = Command::new(ottla_binary()?);
        command
            .current_dir(self.dir.path())
            .args(["-b", &self.all.bootstrap_servers()])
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
            waited.with_context(|| roll.output_tail() + &self.all.log_tails())?;
            if let Some(status) = roll.exit_status() {
                ensure!(
                    status.success() && !marker.exists(),
                    "{}{}",
                    roll.output_tail(),
                    self.all.log_tails()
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
