//! One of the two clusters: a controller and two brokers, each on a simulated host with its own disk.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use ottla_sim_os::{Control, DiskState, LinkState};
use ottla_testkit::{
    DiskFiller, Node, NodeKind, NodeSet, Random, Role, Signal, TempDir, run_ottla_at,
};

use crate::feature_pairs::options;
use crate::feature_pairs::tiering::tiering_options;
use crate::mirror::advance;
use crate::mirror::logs::retry;
use crate::support::{node_set, run_kafka_tool};

const SETTINGS: &str = "default.replication.factor=2 offsets.topic.replication.factor=2 \
    offsets.topic.num.partitions=1 transaction.state.log.replication.factor=2 transaction.state.log.num.partitions=1 \
    broker.session.timeout.ms=3000 broker.heartbeat.interval.ms=700 replica.lag.time.max.ms=3000 \
    log.retention.check.interval.ms=1000 log.cleaner.backoff.ms=1000 log.flush.offset.checkpoint.interval.ms=2000 \
    remote.log.manager.task.interval.ms=1000 rlmm.config.remote.log.metadata.topic.replication.factor=2";
const DISK_BYTES: u64 = 192 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Source,
    Target,
}

pub(super) struct Cluster {
    side: Side,
    /// The controller, and brokers 11 and 12.
    pub(super) nodes: NodeSet,
    filler: Option<DiskFiller>,
    store: Option<TempDir>,
}

impl Cluster {
    pub(super) fn start(side: Side, is_tiered: bool) -> Result<Self> {
        let store = is_tiered.then(|| TempDir::new("store")).transpose()?;
        let mut options = match &store {
            Some(store) => tiering_options(store, SETTINGS),
            None => options(SETTINGS),
        };
        if side == Side::Source {
            options = options.for_other_cluster();
        }

        let mut nodes = node_set(1, Role::Controller, &options).prepare()?;
        for id in ["11", "12"] {
            let options = options.clone().for_broker_of(&nodes[0]).with_property("node.id", id);
            nodes.push(Node::prepare(options)?);
        }

        let mut cluster = Self { side, nodes, filler: None, store };
        for (index, node) in cluster.nodes.iter().enumerate() {
            std::fs::create_dir_all(node.data_dir())?;
            Control::Mount(cluster.host(index), node.data_dir(), DISK_BYTES).apply()?;
            node.format(NodeKind::Ottla)?;
        }
        cluster.heal()?;
        Ok(cluster)
    }

    fn host(&self, index: usize) -> u32 {
        u32::try_from(index).unwrap() + if self.side == Side::Source { 1 } else { 4 }
    }

    pub(super) fn brokers(&self) -> String {
        self.nodes.bootstrap_servers()
    }

    pub(super) fn scratch_file(&self) -> PathBuf {
        self.nodes[0].dir().join("command.log")
    }

    pub(super) fn is_tiered(&self) -> bool {
        self.store.is_some()
    }

    /// The arguments that make a topic tiered, if this cluster has a store.
    pub(super) fn tiering_flags(&self) -> &'static str {
        if self.is_tiered() {
            " -c remote.storage.enable=true -c local.retention.ms=3000"
        } else {
            ""
        }
    }

    pub(super) fn ottla(&self, line: &str) -> Result<String> {
        self.nodes.ottla(line, "")
    }

    /// Runs a command that a fault may prevent.
    pub(super) fn try_ottla(&self, line: &str) {
        let arguments = Vec::from_iter(["--timeout", "3"].into_iter().chain(line.split(' ')));
        let result = run_ottla_at(&self.brokers(), &arguments, "");
        eprintln!("{:?}: {line}: {}", self.side, if result.is_ok() { "done" } else { "failed" });
    }

    /// The fault lasts until [`Self::heal`].
    pub(super) fn inject_fault(&mut self, random: &mut Random) -> Result<()> {
        let faults = ["kill", "power cut", "power cut of all", "pause", "hung disk", "full disk"];
        let fault = *random.choose(&faults);
        let index = random.index(self.nodes.len());
        eprintln!("{:?}: {fault} on node {index}", self.side);

        let disk = self.nodes[index].data_dir();
        match fault {
            _ if self.nodes[index].pid().is_err() => Ok(()),
            "kill" => self.nodes[index].kill9(),
            "power cut" => self.cut_power(index),
            "power cut of all" => self.cut_power_of_all(),
            "pause" => self.nodes[index].process()?.signal(Signal::STOP),
            "hung disk" => Control::SetDisk(disk, DiskState::HungSyncs).apply(),
            _ if self.filler.is_some() => Ok(()),
            _ => self.filler.insert(DiskFiller::create(&disk)?).fill_until_free(0),
        }
    }

    fn cut_power(&mut self, index: usize) -> Result<()> {
        if self.nodes[index].pid().is_err() {
            return Ok(());
        }
        Control::CutPower(self.host(index)).apply()?;
        self.nodes[index].kill9()
    }

    pub(super) fn cut_power_of_all(&mut self) -> Result<()> {
        (0..self.nodes.len()).try_for_each(|index| self.cut_power(index))
    }

    pub(super) fn kill_broker(&mut self, broker: usize) -> Result<()> {
        self.nodes[1 + broker].kill9()
    }

    /// Leaves only a broker that has missed records. It becomes the leader where unclean elections are allowed.
    pub(super) fn elect_stale_replica(&mut self) -> Result<()> {
        eprintln!("{:?}: unclean election", self.side);
        self.heal()?;

        self.kill_broker(0)?;
        advance(Duration::from_secs(6));
        self.kill_broker(1)?;
        self.start_node(1)
    }

    fn start_node(&mut self, index: usize) -> Result<()> {
        Control::SpawnOn(self.host(index)).apply()?;
        self.nodes[index].restart()?;
        Control::SpawnOn(0).apply()
    }

    pub(super) fn set_links_with(&self, other: &Self, state: LinkState) -> Result<()> {
        eprintln!("the links between the clusters: {state:?}");

        for own in (0..self.nodes.len()).map(|it| self.host(it)) {
            for other in (0..other.nodes.len()).map(|it| other.host(it)) {
                Control::SetLink(own, other, state).apply()?;
                Control::SetLink(other, own, state).apply()?;
            }
        }
        Ok(())
    }

    /// Ends all faults, and waits until all replicas are in sync.
    pub(super) fn heal(&mut self) -> Result<()> {
        self.filler = None;

        for index in 0..self.nodes.len() {
            Control::SetDisk(self.nodes[index].data_dir(), DiskState::Healthy).apply()?;
            match self.nodes[index].process() {
                Ok(process) => process.signal(Signal::CONT)?,
                Err(_) => self.start_node(index)?,
            }
        }

        retry("all replicas to be in sync", || {
            let line = "--describe --under-replicated-partitions";
            let lagging = run_kafka_tool("kafka-topics.sh", &self.brokers(), line)?;
            let offline = run_kafka_tool(
                "kafka-topics.sh",
                &self.brokers(),
                "--describe --unavailable-partitions",
            )?;
            anyhow::ensure!(lagging.is_empty() && offline.is_empty(), "{lagging}{offline}");
            Ok(())
        })
        .with_context(|| format!("{:?}", self.side))
    }
}
