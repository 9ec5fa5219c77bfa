//! Decides when a broker's process has crashed, so that it can be fenced before its session expires.
//!
//! A broker counts as crashed once all of these hold:
//!
//! 1. It has had no heartbeat connection to this controller for a grace period. A running broker reconnects at once.
//! 2. Its port refuses a connection. The port of a slow or paused process accepts, and a silent machine does neither.
//! 3. The same address has accepted a connection from this controller before, so no firewall causes the refusal. Every
//!    controller checks this in advance, because it may become active at the moment of the crash.
//! 4. Most other brokers are connected, or accept connections. Otherwise a proxy or the network is the likelier cause.
//!
//! The verdict can still be wrong. See `docs/decisions/crash-detection.md` for why that is safe.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ottla_types::{BrokerEpoch, MonoTime, NodeId};

use super::request::RegisterBroker;
use crate::image::{BrokerRegistration, ClusterImage};

/// For how long after it sent an acknowledged heartbeat a broker is certain not to be fenced as crashed.
pub const HEARTBEAT_LEASE: Duration = Duration::from_millis(100);
/// How long a broker has to reconnect after its heartbeat connection has closed.
const RECONNECT_GRACE: Duration = Duration::from_millis(200);
const _: () = assert!(HEARTBEAT_LEASE.as_millis() <= RECONNECT_GRACE.as_millis());
/// Initial backoff between two probes of one broker, and its maximum while the broker is suspected.
const PROBE_BACKOFF: Duration = Duration::from_millis(50);
const SUSPECT_BACKOFF_MAX: Duration = Duration::from_millis(800);
/// Maximum backoff for a port that has never accepted a connection.
const UNREACHABLE_BACKOFF_MAX: Duration = Duration::from_secs(300);
/// After a wrong verdict, only the session timeout applies to that process for this long, so that it cannot flap.
const DISTRUST_PERIOD: Duration = Duration::from_secs(3600);

/// A request to open a TCP connection to a broker, and to close it again.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BrokerProbe {
    /// The broker.
    pub broker: NodeId,
    /// A host name or IP address.
    pub host: String,
    /// The port.
    pub port: u16,
    epoch: BrokerEpoch,
    started: MonoTime,
}

/// The result of a [`BrokerProbe`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ProbeOutcome {
    /// This address accepted the connection.
    Accepted(IpAddr),
    /// The host refused the connection.
    Refused,
    /// Any other failure, such as a timeout.
    Inconclusive,
}

/// An output of crash detection.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CrashEvent {
    /// Run this probe, and report its outcome exactly once.
    Probe(BrokerProbe),
    /// The broker was fenced because its port refuses connections.
    PortClosed(NodeId),
    /// The broker was fenced because a new process has its log directories.
    Restarted(NodeId),
    /// A broker that was fenced as crashed is still running.
    FalseAlarm(NodeId),
}

/// What the active controller knows about a broker's heartbeat connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Contact {
    /// Nothing; only the session timeout applies.
    Unknown,
    /// The last heartbeat arrived on the connection with this id, which is open.
    Connected(u64),
    /// There is no connection, and the grace period ends at this time.
    Lost(MonoTime),
    Crashed,
}

#[derive(Debug)]
struct WatchedBroker {
    registration: Arc<BrokerRegistration>,
    /// The host and port to probe; `None` for the broker on this node.
    endpoint: Option<(String, u16)>,
    /// The address at which the endpoint has accepted a connection.
    known_address: Option<IpAddr>,
    contact: Contact,
    /// Whether the last probe since the loss of contact was accepted.
    has_open_port: bool,
    is_probing: bool,
    next_probe: MonoTime,
    backoff: Duration,
    distrusted_until: MonoTime,
}

impl WatchedBroker {
    fn probe_due(&self) -> Option<MonoTime> {
        let is_wanted = self.known_address.is_none() || matches!(self.contact, Contact::Lost(_));
        let may_probe = self.endpoint.is_some() && !self.registration.fenced && !self.is_probing;
        (is_wanted && may_probe).then_some(self.next_probe)
    }

    fn lose_contact(&mut self, now: MonoTime, grace: Duration) {
        self.contact = Contact::Unknown;
        self.has_open_port = false;
        if self.distrusted_until <= now {
            let deadline = now.after(grace);
            self.contact = Contact::Lost(deadline);
            self.next_probe = deadline;
            self.backoff = PROBE_BACKOFF;
        }
    }

    fn is_suspect_at(&self, time: MonoTime) -> bool {
        matches!(self.contact, Contact::Lost(deadline) if deadline <= time)
    }
}

#[derive(Debug)]
pub(super) struct CrashDetector {
    local_node: NodeId,
    /// The name of the listener to probe. If a broker has none with this name, its first listener is probed.
    listener: String,
    brokers: BTreeMap<NodeId, WatchedBroker>,
    pub(super) events: VecDeque<CrashEvent>,
}

impl CrashDetector {
    pub(super) fn new(local_node: NodeId, listener: String) -> Self {
        Self { local_node, listener, brokers: BTreeMap::new(), events: VecDeque::new() }
    }

    /// Follows the registrations in the committed metadata.
    pub(super) fn watch(&mut self, now: MonoTime, image: &ClusterImage) {
        self.brokers.retain(|node, watched| {
            image.broker(*node).is_some_and(|broker| broker.epoch == watched.registration.epoch)
        });
        for registration in image.brokers().values() {
            let known = self.brokers.get(&registration.id);
            if known.is_some_and(|watched| Arc::ptr_eq(&watched.registration, registration)) {
                continue;
            }
            let endpoint = self.endpoint_of(registration);
            let watched = self.brokers.entry(registration.id).or_insert_with(|| WatchedBroker {
                registration: registration.clone(),
                endpoint: None,
                known_address: None,
                contact: Contact::Unknown,
                has_open_port: false,
                is_probing: false,
                next_probe: now,
                backoff: PROBE_BACKOFF,
                distrusted_until: MonoTime::ZERO,
            });
            watched.registration = registration.clone();
            if watched.endpoint != endpoint {
                watched.endpoint = endpoint;
                watched.known_address = None;
                watched.next_probe = now;
                watched.backoff = PROBE_BACKOFF;
            }
        }
    }

    fn endpoint_of(&self, broker: &BrokerRegistration) -> Option<(String, u16)> {
        let named = broker.listeners.iter().find(|listener| listener.name == self.listener);
        let listener = named.or_else(|| broker.listeners.first())?;
        (broker.id != self.local_node).then(|| (listener.host.clone(), listener.port))
    }

    /// Starts the grace period of every broker, because none is connected to a controller that has just become active.
    /// A deposed controller may acknowledge heartbeats until its next record fails to commit, which is within
    /// `idle_interval`, and their leases must expire first.
    pub(super) fn on_activation(&mut self, now: MonoTime, idle_interval: Option<Duration>) {
        let Some(idle_interval) = idle_interval else { return };
        for watched in self.brokers.values_mut() {
            watched.lose_contact(now, idle_interval + HEARTBEAT_LEASE);
        }
    }

    pub(super) fn on_resignation(&mut self) {
        self.brokers.values_mut().for_each(|watched| watched.contact = Contact::Unknown);
    }

    pub(super) fn on_heartbeat(
        &mut self,
        now: MonoTime,
        node: NodeId,
        epoch: BrokerEpoch,
        connection: u64,
    ) {
        let Some(watched) = self.watched(node, epoch) else { return };
        let before = std::mem::replace(&mut watched.contact, Contact::Connected(connection));
        if before == Contact::Crashed {
            watched.distrusted_until = now.after(DISTRUST_PERIOD);
            self.events.push_back(CrashEvent::FalseAlarm(node));
        }
    }

    pub(super) fn on_connection_closed(&mut self, now: MonoTime, connection: u64) {
        let brokers = self.brokers.values_mut();
        for watched in brokers.filter(|it| it.contact == Contact::Connected(connection)) {
            watched.lose_contact(now, RECONNECT_GRACE);
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<MonoTime> {
        self.brokers.values().filter_map(WatchedBroker::probe_due).min()
    }

    pub(super) fn start_due_probes(&mut self, now: MonoTime) {
        for (node, watched) in &mut self.brokers {
            let is_due = watched.probe_due().is_some_and(|due| due <= now);
            let Some((host, port)) = &watched.endpoint else { continue };
            if !is_due {
                continue;
            }

            watched.is_probing = true;
            self.events.push_back(CrashEvent::Probe(BrokerProbe {
                broker: *node,
                host: watched.known_address.map_or_else(|| host.clone(), |ip| ip.to_string()),
                port: *port,
                epoch: watched.registration.epoch,
                started: now,
            }));
        }
    }

    /// Returns the epoch of the broker if it has crashed.
    pub(super) fn on_probe_result(
        &mut self,
        now: MonoTime,
        probe: &BrokerProbe,
        outcome: ProbeOutcome,
    ) -> Option<BrokerEpoch> {
        // If most brokers are unreachable at once, a closed port is not taken as proof of a crash.
        let is_widespread = self.are_most_brokers_unreachable();

        let watched = self.watched(probe.broker, probe.epoch)?;
        watched.is_probing = false;
        let was_open = watched.has_open_port;
        watched.has_open_port = matches!(outcome, ProbeOutcome::Accepted(_));

        // This port has just closed. The other brokers' ports may have closed too since their last probes, so probe
        // again before declaring a crash.
        if was_open && outcome == ProbeOutcome::Refused {
            self.probe_suspects_again(now);
            return None;
        }

        // The broker may have changed its listeners during the probe.
        let (host, _) = watched.endpoint.as_ref().filter(|(_, port)| *port == probe.port)?;
        let is_suspect = watched.is_suspect_at(probe.started) && !is_widespread;
        match outcome {
            ProbeOutcome::Accepted(address) if *host == probe.host => {
                watched.known_address = Some(address)
            }
            ProbeOutcome::Refused if is_suspect && watched.known_address.is_some() => {
                watched.contact = Contact::Crashed;
                return Some(probe.epoch);
            }
            _ => {}
        }

        let backoff_max = match watched.known_address {
            Some(_) => SUSPECT_BACKOFF_MAX,
            None => UNREACHABLE_BACKOFF_MAX,
        };
        watched.next_probe = watched.next_probe.max(now.after(watched.backoff));
        watched.backoff = (watched.backoff * 2).min(backoff_max);
        None
    }

    /// Returns the epoch of the broker's previous process if this registration shows that it has exited: only one
    /// process can lock a log directory. A copied directory has the same id, so the old process must have lost its
    /// connection too.
    pub(super) fn restarted_epoch(
        &self,
        now: MonoTime,
        request: &RegisterBroker,
    ) -> Option<BrokerEpoch> {
        let watched = self.brokers.get(&request.node).filter(|it| it.is_suspect_at(now))?;
        let old = &watched.registration;
        let has_same_directory = request.log_dirs.iter().any(|dir| old.directories.contains(dir));
        (old.incarnation != request.incarnation && has_same_directory).then_some(old.epoch)
    }

    fn probe_suspects_again(&mut self, now: MonoTime) {
        for watched in self.brokers.values_mut().filter(|it| it.is_suspect_at(now)) {
            watched.has_open_port = false;
            watched.next_probe = now;
            watched.backoff = PROBE_BACKOFF;
        }
    }

    fn are_most_brokers_unreachable(&self) -> bool {
        let unfenced = self.brokers.values().filter(|it| !it.registration.fenced);

        // After a controller failover, running brokers are disconnected too until they have found the new one.
        let is_unreachable = |it: &&WatchedBroker| {
            matches!(it.contact, Contact::Lost(_)) && it.endpoint.is_some() && !it.has_open_port
        };
        let lost = unfenced.clone().filter(is_unreachable).count();

        lost > 1 && unfenced.count() < 2 * lost
    }

    fn watched(&mut self, node: NodeId, epoch: BrokerEpoch) -> Option<&mut WatchedBroker> {
        self.brokers.get_mut(&node).filter(|watched| watched.registration.epoch == epoch)
    }
}
