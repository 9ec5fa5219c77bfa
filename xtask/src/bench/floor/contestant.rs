//! The processes of one contestant, and one scenario on them.

use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{
    Node, NodeKind, Process, ResourceUsage, TempDir, free_port, ottla_at, ottla_binary, wait_until,
};
use serde_json::{Value, json};

use super::super::compare::{CONTESTANTS, options};
use super::super::load::Load;
use super::table::{FLOOR, KAFKA, OTTLA, Setting, path_of};
use crate::process;

const PATIENCE: Duration = Duration::from_secs(120);

pub(super) struct Contestant {
    pub(super) name: String,
    pub(super) address: String,
    nodes: Vec<Node>,
    programs: Vec<Process>,
    folder: TempDir,
}

impl Contestant {
    fn new(name: &str) -> Result<Self> {
        Ok(Self {
            name: name.to_owned(),
            address: String::new(),
            nodes: Vec::new(),
            programs: Vec::new(),
            folder: TempDir::new("floor")?,
        })
    }

    fn start(&mut self, command: &mut Command, port: u16) -> Result<()> {
        let program = Process::start(
            command.current_dir(self.folder.path()),
            &self.folder.path().join(format!("{port}.out")),
        )?;
        self.address = format!("127.0.0.1:{port}");
        wait_until("its port", PATIENCE, || TcpStream::connect(&self.address).is_ok())
            .with_context(|| program.tail())?;
        self.programs.push(program);
        Ok(())
    }

    pub(super) fn floor(setting: &Setting, load: &Load) -> Result<Self> {
        let (mut floor, mut followers) = (Self::new(FLOOR)?, Vec::new());
        for node in 1..=setting.nodes {
            let port = free_port()?;
            let mut command = load.command(&[&port.to_string(), ".", setting.durability]);
            floor.start(command.args(followers.iter().filter(|_| node == setting.nodes)), port)?;
            followers.push(floor.address.clone());
        }
        Ok(floor)
    }

    pub(super) fn other(named: &str) -> Result<Self> {
        let (name, line) = named.split_once('=').context("--other takes NAME=COMMAND")?;
        let (mut other, port) = (Self::new(name)?, free_port()?);
        other.start(
            Command::new("sh").arg("-c").arg(format!("exec {line}")).env("PORT", port.to_string()),
            port,
        )?;
        Ok(other)
    }

    pub(super) fn broker(setting: &Setting, kind: NodeKind) -> Result<Self> {
        let (replicas, in_sync) = (setting.nodes.to_string(), setting.nodes.min(2).to_string());
        let mut properties = vec![
            ("ottla.durability", setting.durability),
            ("default.replication.factor", &replicas),
            ("min.insync.replicas", &in_sync),
            ("log.segment.delete.delay.ms", "100"),
            ("log.initial.task.delay.ms", "100"),
        ];
        properties.extend(
            (kind == NodeKind::Kafka && setting.durability == "fsync")
                .then_some(("log.flush.interval.messages", "1")),
        );
        let mut nodes =
            Node::prepare_quorum(setting.nodes, &options(&CONTESTANTS[0], &properties))?;
        // A node is ready only when a majority runs.
        std::thread::scope(|scope| {
            let starts: Vec<_> = nodes
                .iter_mut()
                .map(|node| {
                    scope.spawn(|| {
                        node.format(kind).and_then(|()| node.start_with_timeout(kind, PATIENCE))
                    })
                })
                .collect();
            starts
                .into_iter()
                .try_for_each(|start| start.join().ok().context("a start has panicked")?.map(drop))
        })?;
        let address = nodes.iter().map(Node::bootstrap).collect::<Vec<_>>().join(",");
        Ok(Self {
            address,
            nodes,
            ..Self::new(if kind == NodeKind::Kafka { KAFKA } else { OTTLA })?
        })
    }

    fn cpu(&self) -> Result<f64> {
        let all =
            self.nodes.iter().map(Node::usage).chain(self.programs.iter().map(Process::usage));
        all.map(|usage| usage.map(|ResourceUsage { cpu, .. }| cpu.as_secs_f64())).sum()
    }

    /// The summary of `ottla load`, with the contestant's processor time as `cpu`.
    pub(super) fn run(&self, scenario: &str) -> Result<Value> {
        let prepared = if scenario == "catch-up" {
            self.load("batches-64k").and_then(|_| self.chill())
        } else {
            Ok(())
        };
        let summary = prepared.and_then(|()| self.load(scenario));
        let cleared = self.clear();
        summary.and_then(|summary| cleared.map(|()| summary))
    }

    /// Deletes the topic, and waits until that no longer takes a processor from the next contestant.
    pub(super) fn clear(&self) -> Result<()> {
        ottla_at(&self.address, &["topic", "delete", "bench", "--yes"], "")?;
        for _ in 0..20 {
            let before = self.cpu()?;
            std::thread::sleep(Duration::from_millis(250));
            if self.cpu()? - before < 0.05 {
                break;
            }
        }
        Ok(())
    }

    /// Takes its large files out of the page cache.
    fn chill(&self) -> Result<()> {
        let folders: Vec<PathBuf> =
            self.nodes.iter().map(Node::data_dir).chain([self.folder.path().into()]).collect();
        let each =
            "-type f -size +20M -exec sync {} ; -exec dd if={} iflag=nocache count=0 status=none ;";
        process::output(Command::new("find").args(folders).args(each.split(' '))).map(drop)
    }

    fn load(&self, scenario: &str) -> Result<Value> {
        let mut command = Command::new("timeout");
        command
            .args(["--signal=KILL", "120"])
            .arg(ottla_binary()?)
            .args(["load", "run", "--json", "-b", &self.address])
            .arg(path_of(scenario));
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let (mut begun, mut ended, mut last) = (None, None, String::new());
        for line in BufReader::new(child.stderr.take().context("no output")?).lines() {
            last = line?;
            if last.contains("%] ") {
                begun.get_or_insert(self.cpu()?);
            } else if last.starts_with("Checking") {
                ended.get_or_insert(self.cpu()?);
            }
        }
        let output = child.wait_with_output()?;
        ensure!(output.status.success(), "{last}");
        let mut summary: Value = serde_json::from_slice(&output.stdout)?;
        summary["cpu"] = json!(ended.zip(begun).map(|(ended, begun)| ended - begun));
        Ok(summary)
    }
}
