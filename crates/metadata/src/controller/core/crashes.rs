//! Connects the [crash detector](crate::controller::crash_detector) to the controller: its inputs, and the fencing.

use ottla_types::{BrokerEpoch, MonoTime, NodeId, Offset};

use super::Controller;
use crate::controller::crash_detector::{BrokerProbe, CrashDetector, CrashEvent, ProbeOutcome};
use crate::controller::request::RegisterBroker;
use crate::image::ClusterImage;

impl Controller {
    /// Lets this controller fence crashed brokers before their sessions expire. `listener` names the broker listener to
    /// probe. The caller must then report committed metadata, heartbeat connections and probe results, and drain
    /// [`Self::poll_crash_event`], also while the controller is not active.
    pub fn enable_crash_detection(&mut self, listener: &str) {
        self.crashes = Some(CrashDetector::new(self.config.node_id, listener.to_owned()));
    }

    /// Reports the committed metadata, whenever it changes.
    pub fn watch_brokers(&mut self, now: MonoTime, committed: &ClusterImage) {
        if let Some(crashes) = &mut self.crashes {
            crashes.watch(now, committed);
        }
    }

    /// Reports the connection on which a heartbeat has arrived. Call it before handling that heartbeat.
    pub fn on_heartbeat_connection(
        &mut self,
        now: MonoTime,
        broker: (NodeId, BrokerEpoch),
        connection: u64,
    ) {
        if let Some(crashes) = &mut self.crashes
            && self.active.is_some()
        {
            let (node, epoch) = broker;
            crashes.on_heartbeat(now, node, epoch, connection);
        }
    }

    /// Reports that a connection, which may have carried heartbeats, has closed.
    pub fn on_connection_closed(&mut self, now: MonoTime, connection: u64) {
        if let Some(crashes) = &mut self.crashes {
            crashes.on_connection_closed(now, connection);
        }
    }

    /// Reports the outcome of a [`CrashEvent::Probe`].
    pub fn on_probe_result(&mut self, now: MonoTime, probe: &BrokerProbe, outcome: ProbeOutcome) {
        let crashes = self.crashes.as_mut();
        if let Some(epoch) = crashes.and_then(|it| it.on_probe_result(now, probe, outcome)) {
            self.fence_crashed(now, probe.broker, epoch, CrashEvent::PortClosed(probe.broker));
        }
    }

    /// Returns the next output of crash detection.
    pub fn poll_crash_event(&mut self) -> Option<CrashEvent> {
        self.crashes.as_mut()?.events.pop_front()
    }

    pub(super) fn activate_crash_detection(&mut self, now: MonoTime) {
        let Some(active) = &self.active else { return };
        if let Some(crashes) = &mut self.crashes {
            crashes.watch(now, &active.image);
            crashes.on_activation(now, self.config.idle_interval);
        }
        let fenced = active.image.brokers().values().filter(|broker| broker.fenced);
        for node in Vec::from_iter(fenced.map(|broker| broker.id)) {
            self.require_catch_up(node);
        }
    }

    /// Ends the session of a broker's previous process if this registration shows that it has exited.
    pub(super) fn fence_if_restarted(&mut self, now: MonoTime, request: &RegisterBroker) {
        if let Some(crashes) = &self.crashes
            && request.cluster_id == self.config.cluster_id
            && let Some(epoch) = crashes.restarted_epoch(now, request)
        {
            self.fence_crashed(now, request.node, epoch, CrashEvent::Restarted(request.node));
        }
    }

    /// Does what the expiry of the session would do.
    fn fence_crashed(
        &mut self,
        now: MonoTime,
        node: NodeId,
        epoch: BrokerEpoch,
        event: CrashEvent,
    ) {
        let Some(active) = &mut self.active else { return };
        if let Some(session_end) = active.sessions.expiry(node, epoch) {
            active.hints.record_crash_verdict(node, epoch, session_end);
        }

        active.sessions.end(node, epoch);
        if active.image.broker(node).is_some_and(|broker| broker.epoch == epoch && !broker.fenced) {
            self.run_internal_operation(now, |op| op.fence(node));
            self.require_catch_up(node);
            if let Some(crashes) = &mut self.crashes {
                crashes.events.push_back(event);
            }
        }
    }

    /// Keeps a broker fenced until it has applied all records so far. Otherwise it could regain its heartbeat lease
    /// while it still takes itself for the leader of partitions that it has lost.
    pub(super) fn require_catch_up(&mut self, node: NodeId) {
        if let Some(active) = &mut self.active {
            let last_offset = Offset(active.next_offset.0.saturating_sub(1));
            active.sessions.stay_fenced_until(node, last_offset);
        }
    }
}
