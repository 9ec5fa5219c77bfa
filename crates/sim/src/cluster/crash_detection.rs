//! The evidence from which controllers detect crashes: closed connections and refused probes. A node's firewall can
//! forge both, so that a running broker is fenced.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use ottla_metadata::controller::{BrokerProbe, Controller, CrashEvent, ProbeOutcome};
use ottla_types::BrokerEpoch;

use super::{Step, broker_index};
use crate::world::{ScheduledAction, Violation, World};

const RECONNECT_BACKOFF_NS: u64 = 20_000_000;

#[derive(Debug, Default)]
pub(crate) struct CrashEvidence {
    /// The nodes that refuse all connections, although they may be running.
    rejecting: BTreeSet<usize>,
    /// The nodes that have lost power, and so do not even refuse connections.
    pub(super) silent: BTreeSet<usize>,
    /// The broker epochs for which a controller process (node index, incarnation) has noticed its wrong verdict.
    false_alarms: BTreeSet<(usize, u64, BrokerEpoch)>,
}

/// The id of a broker process's heartbeat connection.
pub(super) fn connection_id(node_index: usize, generation: u64) -> u64 {
    (generation << 8) + node_index as u64
}

impl World {
    pub(crate) fn detects_crashes(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.settings.detects_crashes)
    }

    fn controller(&mut self, node_index: usize) -> Option<&mut Controller> {
        self.nodes[node_index].running.as_mut()?.machine.controller()
    }

    /// Closes a node's connections to the other nodes, as its exit or a proxy does. They notice after a delay.
    pub fn close_connections(&mut self, node_index: usize) {
        let Some(cluster) = self.cluster.as_ref().filter(|_| self.detects_crashes()) else {
            return;
        };
        let connection = connection_id(node_index, cluster.brokers[node_index].generation);
        for to in (0..self.len()).filter(|to| *to != node_index) {
            let delays = self.network.delivery_delays(&mut self.random, node_index, to);
            // A node that responds to a late message is refused again.
            for delay in delays.first().into_iter().flat_map(|ns| [*ns, ns + RECONNECT_BACKOFF_NS])
            {
                let step = Step::ConnectionClosed { node_index: to, from: node_index, connection };
                self.schedule(delay, ScheduledAction::Cluster(step));
            }
        }
    }

    /// Isolates a node behind a firewall that resets its connections and refuses new ones, until the network heals.
    pub fn reject_connections(&mut self, node_index: usize) {
        self.log(node_index, "rejects connections");
        self.close_connections(node_index);
        self.network.isolate(node_index, self.nodes.len());
        if let Some(cluster) = &mut self.cluster {
            cluster.evidence.rejecting.insert(node_index);
        }
    }

    /// Restores all links and removes the firewalls.
    pub fn heal_network(&mut self) {
        self.network.heal();
        if let Some(cluster) = &mut self.cluster {
            cluster.evidence.rejecting.clear();
        }
    }

    /// Whether the committed metadata shows a node's broker as unfenced.
    pub fn is_unfenced(&self, node_index: usize) -> bool {
        let node = self.nodes[node_index].node;
        self.cluster.as_ref().is_some_and(|cluster| cluster.committed_image.is_active(node))
    }

    fn probe_outcome(&self, from: usize, to: usize) -> ProbeOutcome {
        let Some(cluster) = &self.cluster else { return ProbeOutcome::Inconclusive };
        let is_reachable =
            self.network.is_reachable(from, to) && self.network.is_reachable(to, from);
        match self.nodes[to].running {
            _ if cluster.evidence.rejecting.contains(&to) => ProbeOutcome::Refused,
            _ if !is_reachable => ProbeOutcome::Inconclusive,
            Some(_) => ProbeOutcome::Accepted(Ipv4Addr::LOCALHOST.into()),
            None if cluster.evidence.silent.contains(&to) => ProbeOutcome::Inconclusive,
            None => ProbeOutcome::Refused,
        }
    }

    pub(super) fn on_connection_closed(
        &mut self,
        (node_index, from): (usize, usize),
        connection: u64,
    ) -> Result<(), Violation> {
        let (now, peer) = (self.now(), self.nodes[from].node);
        let is_refused = self.probe_outcome(node_index, from) == ProbeOutcome::Refused;
        let Some(running) = &mut self.nodes[node_index].running else { return Ok(()) };
        if is_refused {
            running.quorum.on_peer_exited(now, peer);
        }
        if let Some(controller) = running.machine.controller() {
            controller.on_connection_closed(now.mono, connection);
        }
        self.propose_all(node_index)
    }

    pub(super) fn complete_probe(
        &mut self,
        (node_index, incarnation): (usize, u64),
        probe: &BrokerProbe,
    ) -> Result<(), Violation> {
        let (now, outcome) =
            (self.now(), self.probe_outcome(node_index, broker_index(probe.broker)));
        let is_current = self.nodes[node_index].incarnation == incarnation;
        if let Some(controller) = self.controller(node_index).filter(|_| is_current) {
            controller.on_probe_result(now.mono, probe, outcome);
        }
        self.propose_all(node_index)
    }

    /// Runs a controller's timers even if it is not active, and executes the outputs of its crash detection.
    pub(super) fn drive_crash_detection(&mut self, node_index: usize) -> Result<(), Violation> {
        let (now, incarnation) = (self.now().mono, self.nodes[node_index].incarnation);
        let Some(running) = &mut self.nodes[node_index].running else { return Ok(()) };
        let Some(image) = running.machine.image().map(|image| image.stable().clone()) else {
            return Ok(());
        };
        let Some(controller) = running.machine.controller() else { return Ok(()) };
        controller.watch_brokers(now, &image);
        if !controller.is_active() {
            controller.handle_timeout(now);
        }
        for event in Vec::from_iter(std::iter::from_fn(|| controller.poll_crash_event())) {
            match event {
                CrashEvent::Probe(probe) => {
                    let step = Step::ProbeCompleted { node_index, incarnation, probe };
                    let delay_ns = 100_000 + self.random.below(10_000_000);
                    self.schedule(delay_ns, ScheduledAction::Cluster(step));
                }
                CrashEvent::FalseAlarm(broker) => {
                    let epoch = image.broker(broker).map(|it| it.epoch).unwrap_or_default();
                    let alarms = self.cluster.as_mut().map(|it| &mut it.evidence.false_alarms);
                    if alarms.is_some_and(|it| !it.insert((node_index, incarnation, epoch))) {
                        let text = format!("broker {broker} flaps: it was wrongly fenced twice");
                        return Err(self.violation(text));
                    }
                }
                verdict => self.log(node_index, &format!("detects a crash: {verdict:?}")),
            }
        }
        Ok(())
    }
}
