//! A cluster whose nodes may run different binaries and are restarted by `ottla cluster roll`.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{
    Folder, Kind, Node, NodeOptions, Process, Ran, ottla_binary, run_bounded, wait_until,
};
use serde_json::Value;

pub(super) const LIMIT: Duration = Duration::from_secs(120);

/// An Ottla binary or a directory of Kafka's jars. Without a path, the default that other tests use.
#[derive(Clone)]
pub(super) struct Program(pub(super) Kind, pub(super) Option<PathBuf>);

pub(super) const TODAY: Program = Program(Kind::Ottla, None);

pub(super) struct Nodes {
    /// The nodes in id order, starting at 1. The last three are the brokers.
    pub(super) all: Vec<Node>,
    pub(super) folder: Folder,
}

pub(super) fn options() -> NodeOptions {
    NodeOptions::default()
        .with("default.replication.factor", "3")
        .with("min.insync.replicas", "2")
        .with("offsets.topic.replication.factor", "3")
        .with("offsets.topic.num.partitions", "3")
        .with("transaction.state.log.replication.factor", "3")
        .with("transaction.state.log.min.isr", "2")
        .with("transaction.state.log.num.partitions", "3")
        // Metadata snapshots are written, loaded and transferred constantly.
        .with("metadata.log.max.record.bytes.between.snapshots", "8192")
}

impl Nodes {
    /// Prepares three brokers and `apart` dedicated controllers. With none, the brokers are also the controllers.
    pub(super) fn prepare(apart: u32, options: &NodeOptions) -> Result<Self> {
        let folder = Folder::new("roll")?;
        if apart == 0 {
            return Ok(Self { all: Node::prepare_together(3, options)?, folder });
        }
        let mut all =
            Node::prepare_together(apart, &options.clone().with("process.roles", "controller"))?;
        let voters: Vec<_> =
            (1..).zip(&all).map(|(id, node)| format!("{id}@{}", node.controller())).collect();
        let broker = options
            .clone()
            .with("process.roles", "broker")
            .with("controller.quorum.voters", &voters.join(","));
        for id in apart + 1..=apart + 3 {
            all.push(Node::prepare(broker.clone().with("node.id", &id.to_string()))?);
        }
        Ok(Self { all, folder })
    }

    /// Formats new nodes and starts all nodes concurrently, because none responds without the others.
    pub(super) fn start(&mut self, Program(kind, path): &Program) -> Result<()> {
        self.each(|node| {
            node.use_program(path.clone());
            if !node.data().exists() {
                node.format(*kind)?;
            }
            node.start_within(*kind, LIMIT).map(drop)
        })?;
        let whole = || self.ottla("cluster health").is_ok_and(|said| said.contains("3 brokers"));
        wait_until("a healthy cluster", LIMIT, whole).with_context(|| self.tails())
    }

    pub(super) fn each(&mut self, act: impl Fn(&mut Node) -> Result<()> + Sync) -> Result<()> {
        std::thread::scope(|scope| {
            let threads: Vec<_> =
                self.all.iter_mut().map(|node| scope.spawn(|| act(node))).collect();
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().ok().context("a thread panicked")?)
        })
    }

    pub(super) fn brokers(&self) -> String {
        self.all[self.all.len() - 3..].iter().map(Node::bootstrap).collect::<Vec<_>>().join(",")
    }

    pub(super) fn tails(&self) -> String {
        self.all.iter().map(Node::tail).collect()
    }

    /// Returns a command that runs the current `ottla` with these arguments.
    pub(super) fn command(&self, words: &str) -> Result<Command> {
        let mut command = Command::new(ottla_binary()?);
        command
            .current_dir(self.folder.path())
            .args(["-b", &self.brokers()])
            .args(words.split(' '));
        Ok(command)
    }

    pub(super) fn attempt(&self, words: &str) -> Result<Ran> {
        run_bounded(&mut self.command(words)?, "", LIMIT)
    }

    pub(super) fn ottla(&self, words: &str) -> Result<String> {
        let ran = self.attempt(words)?;
        ensure!(ran.code == Some(0), "{words}: {ran:?}");
        Ok(ran.stdout)
    }

    pub(super) fn json(&self, words: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.ottla(&format!("{words} --json"))?)?)
    }

    /// Restarts each node as `to` when the roll requests it, and returns the node ids in that order. The roll's restart
    /// command only writes a marker file and exits immediately, like `kubectl delete pod --wait=false`.
    pub(super) fn roll(&mut self, to: &Program, flags: &[&str]) -> Result<Vec<usize>> {
        let note = self.folder.path().join("next");
        let mut command = self.command("cluster roll --wait 100 --command")?;
        command.arg("echo $OTTLA_NODE_ID > note && mv note next").args(flags);
        let mut roll = Process::start(&mut command, &self.folder.path().join("log"))?;
        let mut order = Vec::new();
        loop {
            let asked = wait_until("the roll", LIMIT, || note.exists() || roll.ended().is_some());
            asked.with_context(|| roll.tail() + &self.tails())?;
            if let Some(status) = roll.ended() {
                ensure!(status.success() && !note.exists(), "{}{}", roll.tail(), self.tails());
                return Ok(order);
            }
            let id: usize = std::fs::read_to_string(&note)?.trim().parse()?;
            std::fs::remove_file(&note)?;
            let node = &mut self.all[id - 1];
            node.stop()?;
            ensure!(!note.exists(), "the roll continued while node {id} was down\n{}", roll.tail());
            node.use_program(to.1.clone());
            node.start_within(to.0, LIMIT)?;
            order.push(id);
        }
    }

    /// Writes the state file of an interrupted roll that has finished node `id`.
    pub(super) fn mark_done(&self, id: usize) -> Result<()> {
        let cluster = self.ottla("cluster id")?;
        let state = serde_json::json!({"version": 1, "cluster_id": cluster.trim(), "done": [id]});
        Ok(std::fs::write(self.folder.path().join("ottla-roll.json"), state.to_string())?)
    }
}
