//! Injects and heals the faults of a schedule. A fault that needs a running process is skipped if there is none.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_sim_os::{Control, DiskState, LinkState};
use ottla_sys::ProcessSignal;
use ottla_testkit::{DescriptorLimit, Random, Signal, wait_until};
use ottla_types::NodeId;

use super::context::Context;
use super::feature::Feature;
use super::nodes::Nodes;
use super::schedule::{Fault, FaultEffect, LONG_OUTAGE, LinkFault, Shutdown};
use super::store::StoreState;
use super::tampering;

/// A node that is still shutting down after this time is killed; without a quorum, a controlled shutdown is slow.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a file descriptor fault waits for a node to finish starting.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The simulated host of the test.
const CLIENT_HOST: NodeId = NodeId(0);

const RARE_CHANGE_TIMEOUT: Duration = Duration::from_millis(1500);

/// How many file descriptors a connection flood leaves free before it opens `FLOOD_CONNECTIONS` connections.
const FLOOD_HEADROOM: i64 = 32;
const FLOOD_CONNECTIONS: usize = 96;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

/// Injects faults, and keeps the state needed to sustain and heal the active ones.
#[derive(Debug)]
pub(super) struct Injector {
    random: Random,
    /// The nodes that the schedule has stopped, and will start again.
    down: BTreeSet<NodeId>,
    link_faults: BTreeMap<NodeId, LinkFault>,
    limited: BTreeMap<NodeId, (DescriptorLimit, Vec<TcpStream>)>,
    short_of_descriptors: BTreeSet<(NodeId, usize)>,
    /// Disks that are refilled whenever a node frees space.
    refilled: Vec<(NodeId, usize)>,
}

impl Injector {
    pub(super) fn new(random: Random) -> Self {
        Self {
            random,
            down: BTreeSet::new(),
            link_faults: BTreeMap::new(),
            limited: BTreeMap::new(),
            short_of_descriptors: BTreeSet::new(),
            refilled: Vec::new(),
        }
    }

    pub(super) fn inject(
        &mut self,
        fault: &Fault,
        nodes: &mut Nodes,
        context: &Context,
    ) -> Result<()> {
        if let Some(node) = fault.node()
            && context.plan.is_simulated()
            && self.random.once_in(2)
        {
            Control::AwaitRareChange(node.0, RARE_CHANGE_TIMEOUT).apply()?;
        }

        match *fault {
            Fault::Outage { nodes: ref victims, shutdown, tampering } => {
                if shutdown == Shutdown::PowerCut
                    && context.plan.is_simulated()
                    && self.random.once_in(2)
                {
                    nodes.cut_power_with_unsynced_writes(victims)?;
                }

                self.shut_down(victims, shutdown, nodes)?;
                if let Some(action) = tampering {
                    let changed =
                        tampering::apply(action, context, nodes, victims[0], &mut self.random)?;
                    context.log(format!("{action:?}: {changed:?}"));
                }
            }
            Fault::Pause(node) => drop(nodes.signal_running(&[node], ProcessSignal::Pause)?),
            Fault::Store(state) => nodes.store.set_state(state)?,
            Fault::ClockSkew(node, lag) => Control::SetClockLag(node.0, lag).apply()?,
            Fault::Network(node, links) => {
                self.link_faults.insert(node, links);
                self.update_links(nodes)?;
            }
            Fault::FaultyDisk { node, disk, state: state @ DiskState::ShortOfDescriptors } => {
                if has_started(node, nodes, context) {
                    nodes.set_disk_state(node, disk, state)?;
                    self.short_of_descriptors.insert((node, disk));
                }
            }
            Fault::FaultyDisk { node, disk, state } => {
                nodes.set_disk_state(node, disk, state)?;
            }
            Fault::LongOutage(node) => {
                self.shut_down(&[node], Shutdown::Kill, nodes)?;
                Control::StepWallClock(LONG_OUTAGE).apply()?;
            }
            Fault::SlowDisk { node, sync_delay } => set_sync_delay(nodes, node, sync_delay),
            Fault::FullDisk { node, disk, free_bytes, keeps_filling } => {
                nodes.disk_mut(node, disk).fill(free_bytes)?;
                self.refilled.extend(keeps_filling.then_some((node, disk)));
            }
            Fault::DescriptorLimit { node, headroom } => {
                self.limit_descriptors(node, headroom, 0, nodes, context)?;
            }
            Fault::ConnectionFlood(node) => {
                self.limit_descriptors(node, FLOOD_HEADROOM, FLOOD_CONNECTIONS, nodes, context)?;
            }
        }
        Ok(())
    }

    pub(super) fn heal(&mut self, condition: FaultEffect, nodes: &mut Nodes) -> Result<()> {
        match condition {
            FaultEffect::Down(node) => {
                self.down.remove(&node);
                nodes.start(node)?;
            }
            FaultEffect::FaultyDisk(node, disk) => {
                self.short_of_descriptors.remove(&(node, disk));

                if nodes.set_disk_state(node, disk, DiskState::Healthy)?
                    && !self.down.contains(&node)
                {
                    let shutdown = *self.random.choose(&[Shutdown::Clean, Shutdown::Kill]);
                    self.shut_down(&[node], shutdown, nodes)?;
                    self.heal(FaultEffect::Down(node), nodes)?;
                }
            }
            FaultEffect::Paused(node) => {
                drop(nodes.signal_running(&[node], ProcessSignal::Continue)?)
            }
            FaultEffect::StoreDown => nodes.store.set_state(StoreState::Healthy)?,
            FaultEffect::ClockSkew(node) => Control::SetClockLag(node.0, Duration::ZERO).apply()?,
            FaultEffect::FaultyLinks(node) => {
                self.link_faults.remove(&node);
                self.update_links(nodes)?;
            }
            FaultEffect::SlowDisk(node) => set_sync_delay(nodes, node, Duration::ZERO),
            FaultEffect::FullDisk(node, disk) => {
                self.refilled.retain(|it| *it != (node, disk));
                nodes.disk_mut(node, disk).remove_ballast();
            }
            FaultEffect::OutOfDescriptors(node) => {
                // A node with a failing disk may have exited.
                let limited =
                    self.limited.remove(&node).filter(|_| nodes.processes.pid(node).is_some());
                limited.map_or(Ok(()), |(limit, _flood)| limit.restore())?;
            }
        }
        Ok(())
    }

    /// Sometimes crashes a node that has just been started, and starts it again.
    pub(super) fn interrupt_startup(
        &mut self,
        node: NodeId,
        nodes: &mut Nodes,
        context: &Context,
    ) -> Result<()> {
        let (feature, shutdown) = *self
            .random
            .choose(&[(Feature::Kill, Shutdown::Kill), (Feature::PowerCut, Shutdown::PowerCut)]);
        if !context.plan.is_simulated() || !context.plan.has(feature) || self.random.once_in(2) {
            return Ok(());
        }

        for _ in 0..=self.random.below(4) {
            Control::AwaitRareChange(node.0, RARE_CHANGE_TIMEOUT / 4).apply()?;
        }
        context.log(format!("{shutdown:?} of node {node} shortly after its start"));

        self.shut_down(&[node], shutdown, nodes)?;
        self.heal(FaultEffect::Down(node), nodes)
    }

    /// Consumes the space that nodes have freed on disks that must stay full.
    pub(super) fn refill_disks(&self, nodes: &mut Nodes) -> Result<()> {
        for (node, index) in &self.refilled {
            // Skip a disk whose ballast file was removed by `Tampering::ReplaceLogDirectory`.
            let disk = nodes.disk_mut(*node, *index);
            if disk.is_filled() {
                disk.fill(0)?;
            }
        }
        Ok(())
    }

    fn shut_down(
        &mut self,
        victims: &[NodeId],
        shutdown: Shutdown,
        nodes: &mut Nodes,
    ) -> Result<()> {
        match shutdown {
            Shutdown::Clean => {
                // Under other faults, a shutdown may fail to write its checkpoints. A new process has no handler yet.
                for (node, status) in nodes.stop(victims, STOP_TIMEOUT)? {
                    let has_crashed = status.signal().is_some_and(|it| it != Signal::TERM.as_raw());
                    ensure!(
                        !has_crashed,
                        nodes.exit_violation(node, &format!("shut down with {status}"))
                    );
                }
            }
            Shutdown::Interrupted => {
                nodes.signal_running(victims, ProcessSignal::Terminate)?;
                Control::AwaitRareChange(victims[0].0, RARE_CHANGE_TIMEOUT).apply()?;
                nodes.kill(victims)?;
            }
            Shutdown::Kill => nodes.kill(victims)?,
            Shutdown::Panic(thread) => nodes.inject_panic(victims[0], thread)?,
            Shutdown::PowerCut => nodes.cut_power(victims)?,
        }
        self.down.extend(victims);

        // The restarted processes will not have the lowered descriptor limit, so there is nothing to restore.
        self.limited.retain(|node, _| !victims.contains(node));
        for (node, disk) in
            self.short_of_descriptors.iter().filter(|(node, _)| victims.contains(node))
        {
            nodes.set_disk_state(*node, *disk, DiskState::Healthy)?;
        }
        Ok(())
    }

    fn limit_descriptors(
        &mut self,
        node: NodeId,
        headroom: i64,
        connections: usize,
        nodes: &Nodes,
        context: &Context,
    ) -> Result<()> {
        if !has_started(node, nodes, context) {
            return Ok(());
        }

        let processes = &nodes.processes;
        let pid = processes.pid(node).context("the node has no process")?;
        let limit = DescriptorLimit::lower(pid, headroom)?;
        let connect = |_| {
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, processes.client_port(node)?));
            TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).ok()
        };
        self.limited.insert(node, (limit, (0..connections).map_while(connect).collect()));
        Ok(())
    }

    fn update_links(&self, nodes: &Nodes) -> Result<()> {
        let fault_between = |node, peer| {
            let links = self.link_faults.get(&node)?;
            let is_spared =
                links.spared_peer == Some(peer) || (peer == CLIENT_HOST && !links.affects_clients);
            (!is_spared).then_some(links)
        };

        let mut ids = nodes.ids();
        if nodes.is_simulated {
            ids.push(CLIENT_HOST);
        }

        for (from, to) in ids.iter().flat_map(|from| ids.iter().map(move |to| (*from, *to))) {
            let outbound = fault_between(from, to).map(|links| links.outbound);
            let inbound = fault_between(to, from).map(|links| links.inbound);
            let mut states = outbound.into_iter().chain(inbound);
            let faulty = states.find(|state| *state != LinkState::Open && from != to);
            nodes.set_link(from, to, faulty.unwrap_or(LinkState::Open))?;
        }
        Ok(())
    }
}

/// A process that cannot even open its listeners may exit, so descriptors become scarce only after startup.
fn has_started(node: NodeId, nodes: &Nodes, context: &Context) -> bool {
    let processes = &nodes.processes;
    let is_ready = processes.pid(node).is_some()
        && wait_until("startup", STARTUP_TIMEOUT, || processes.is_ready(node)).is_ok();

    if !is_ready {
        context.log(format!("skipped: node {node} is not ready"));
    }
    is_ready
}

fn set_sync_delay(nodes: &mut Nodes, node: NodeId, delay: Duration) {
    // This fails only if the node has just exited, which `Nodes::check_running` reports.
    let _ = nodes.processes.set_sync_delay(node, delay);
}
