//! Broker sessions: the time of the last heartbeat, and the applied metadata log offset.
//!
//! Only the active controller keeps them, in memory. Source: Kafka's `BrokerHeartbeatManager` and
//! `BrokerHeartbeatTracker`.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_types::{BrokerEpoch, MonoTime, NodeId, Offset};

use super::request::Heartbeat;

/// State of a broker, and its transitions at a heartbeat.
///
/// | state | heartbeat | next |
/// |---|---|---|
/// | Fenced | wants to shut down | ShutdownNow |
/// | Fenced | does not want to be fenced and has applied its registration | Unfenced |
/// | Unfenced | wants to be fenced | Fenced, or ShutdownNow if it wants to shut down too |
/// | Unfenced | wants to shut down, leads partitions | ControlledShutdown |
/// | Unfenced | wants to shut down, leads none | ShutdownNow |
/// | ControlledShutdown | leads none, and all active brokers have applied its shutdown offset | ShutdownNow |
/// | any | anything else | the same |
///
/// A broker that sends no heartbeat for the session timeout is fenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BrokerState {
    Fenced,
    Unfenced,
    ControlledShutdown,
    ShutdownNow,
}

impl BrokerState {
    pub(super) fn is_fenced(self) -> bool {
        matches!(self, Self::Fenced | Self::ShutdownNow)
    }
}

#[derive(Clone, Debug)]
struct HeartbeatState {
    fenced: bool,
    /// The last offset that the broker reported as applied.
    metadata_offset: Option<Offset>,
    /// Set during controlled shutdown: the offset that all active brokers must apply before this broker may stop.
    shutdown_offset: Option<Offset>,
    /// The offset that the broker must apply, in addition to its registration, before it is unfenced.
    unfence_offset: Option<Offset>,
}

#[derive(Clone, Copy, Debug)]
struct LastContact {
    last: MonoTime,
    /// False for a process that is known to be dead.
    live: bool,
}

#[derive(Clone, Debug)]
pub(super) struct BrokerSessions {
    timeout: Duration,
    brokers: BTreeMap<NodeId, HeartbeatState>,
    contacts: BTreeMap<(NodeId, BrokerEpoch), LastContact>,
}

impl BrokerSessions {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { timeout, brokers: BTreeMap::new(), contacts: BTreeMap::new() }
    }

    /// Starts a session for a broker that is unfenced when this controller becomes active. `live` is false if its
    /// process is known to be dead.
    pub(super) fn inherit_session(
        &mut self,
        id: NodeId,
        epoch: BrokerEpoch,
        now: MonoTime,
        live: bool,
    ) {
        self.contacts.insert((id, epoch), LastContact { last: now, live });
    }

    pub(super) fn renew(&mut self, id: NodeId, epoch: BrokerEpoch, now: MonoTime) {
        self.contacts.insert((id, epoch), LastContact { last: now, live: true });
    }

    /// Ends the session of a process that has crashed or was allowed to shut down, so that the next incarnation need
    /// not wait for the session to expire.
    pub(super) fn end(&mut self, id: NodeId, epoch: BrokerEpoch) {
        self.contacts.remove(&(id, epoch));
    }

    /// Whether this incarnation of the broker has an unexpired session.
    pub(super) fn is_valid(&self, id: NodeId, epoch: BrokerEpoch, now: MonoTime) -> bool {
        let contact = self.contacts.get(&(id, epoch));
        contact.is_some_and(|contact| contact.live && !self.is_expired(*contact, now))
    }

    fn is_expired(&self, contact: LastContact, now: MonoTime) -> bool {
        contact.last.after(self.timeout) < now
    }

    pub(super) fn expiry(&self, id: NodeId, epoch: BrokerEpoch) -> Option<MonoTime> {
        self.contacts.get(&(id, epoch)).map(|contact| contact.last.after(self.timeout))
    }

    pub(super) fn next_expiry(&self) -> Option<MonoTime> {
        let earliest = self.contacts.values().map(|contact| contact.last).min()?;
        Some(earliest.after(self.timeout).after(Duration::from_nanos(1)))
    }

    /// Removes and returns one expired session.
    pub(super) fn take_expired(&mut self, now: MonoTime) -> Option<(NodeId, BrokerEpoch)> {
        let mut contacts = self.contacts.iter();
        let key = *contacts.find(|(_, contact)| self.is_expired(**contact, now))?.0;
        self.contacts.remove(&key);
        Some(key)
    }

    /// Starts tracking a broker, or updates whether it is fenced.
    pub(super) fn register(&mut self, id: NodeId, fenced: bool) {
        let broker = self.brokers.entry(id).or_insert(HeartbeatState {
            fenced,
            metadata_offset: None,
            shutdown_offset: None,
            unfence_offset: None,
        });
        broker.fenced = fenced;
        if fenced {
            broker.shutdown_offset = None;
        }
    }

    /// Resets a broker's state after a new incarnation has registered.
    pub(super) fn reset_for_new_incarnation(&mut self, id: NodeId, fenced: bool) {
        self.remove(id);
        self.register(id, fenced);
    }

    pub(super) fn remove(&mut self, id: NodeId) {
        self.brokers.remove(&id);
        self.contacts.retain(|(node, _), _| *node != id);
    }

    /// Updates a broker's state from a heartbeat.
    pub(super) fn record_heartbeat(&mut self, id: NodeId, fenced: bool, offset: Option<Offset>) {
        self.register(id, fenced);
        if let Some(broker) = self.brokers.get_mut(&id) {
            broker.metadata_offset = offset;
        }
    }

    /// Keeps a fenced broker fenced until it has applied `offset`.
    pub(super) fn stay_fenced_until(&mut self, id: NodeId, offset: Offset) {
        if let Some(broker) = self.brokers.get_mut(&id) {
            broker.unfence_offset = Some(offset);
        }
    }

    /// Sets the offset that all active brokers must apply before this broker may stop.
    pub(super) fn enter_controlled_shutdown(&mut self, id: NodeId, offset: Offset) {
        if let Some(broker) = self.brokers.get_mut(&id) {
            assert!(!broker.fenced, "a fenced broker cannot enter controlled shutdown");
            broker.shutdown_offset.get_or_insert(offset);
        }
    }

    /// Whether the broker is shutting down, and so gets no new replicas.
    pub(super) fn is_shutting_down(&self, id: NodeId) -> bool {
        self.brokers.get(&id).is_some_and(|broker| broker.shutdown_offset.is_some())
    }

    pub(super) fn state(&self, id: NodeId) -> BrokerState {
        match self.brokers.get(&id) {
            Some(broker) if broker.shutdown_offset.is_some() => BrokerState::ControlledShutdown,
            Some(broker) if !broker.fenced => BrokerState::Unfenced,
            _ => BrokerState::Fenced,
        }
    }

    /// State of the broker after a heartbeat. `registered_at` is the offset of its registration.
    pub(super) fn next_state(
        &self,
        heartbeat: &Heartbeat,
        registered_at: Offset,
        has_leaderships: bool,
    ) -> BrokerState {
        let state = self.state(heartbeat.node);
        match state {
            BrokerState::Fenced if heartbeat.want_shut_down => BrokerState::ShutdownNow,
            BrokerState::Fenced if !heartbeat.want_fence => {
                let required = self.brokers.get(&heartbeat.node).and_then(|it| it.unfence_offset);
                let caught_up = heartbeat.metadata_offset >= required.max(Some(registered_at));
                if caught_up { BrokerState::Unfenced } else { BrokerState::Fenced }
            }
            BrokerState::Unfenced if heartbeat.want_fence && heartbeat.want_shut_down => {
                BrokerState::ShutdownNow
            }
            BrokerState::Unfenced if heartbeat.want_fence => BrokerState::Fenced,
            BrokerState::Unfenced if heartbeat.want_shut_down && has_leaderships => {
                BrokerState::ControlledShutdown
            }
            BrokerState::Unfenced if heartbeat.want_shut_down => BrokerState::ShutdownNow,
            BrokerState::ControlledShutdown
                if !has_leaderships && self.others_reached_shutdown_offset(heartbeat.node) =>
            {
                BrokerState::ShutdownNow
            }
            BrokerState::ShutdownNow
            | BrokerState::Fenced
            | BrokerState::Unfenced
            | BrokerState::ControlledShutdown => state,
        }
    }

    /// Whether all active brokers have applied the offset at which this broker entered controlled shutdown.
    fn others_reached_shutdown_offset(&self, id: NodeId) -> bool {
        let shutdown_offset = self.brokers.get(&id).and_then(|broker| broker.shutdown_offset);
        let mut active = self.brokers.values().filter(|b| !b.fenced && b.shutdown_offset.is_none());
        active.all(|broker| broker.metadata_offset >= shutdown_offset)
    }
}
