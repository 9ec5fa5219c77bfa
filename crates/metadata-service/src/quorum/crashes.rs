//! Executes the outputs of the controller's crash detection: probes brokers' ports, and logs the verdicts.

use std::io::ErrorKind;
use std::time::Duration;

use ottla_metadata::controller::{BrokerProbe, Controller, CrashEvent, ProbeOutcome};
use ottla_metrics::table;
use tokio::net::TcpStream;

use super::{Command, QuorumDriver};

/// Timeout of one probe, including the DNS lookup.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

impl QuorumDriver {
    pub(super) fn execute_crash_events(&mut self) {
        while let Some(event) = self.controller.as_mut().and_then(Controller::poll_crash_event) {
            let (broker, evidence) = match event {
                CrashEvent::Probe(probe) => {
                    self.start_probe(probe);
                    continue;
                }
                CrashEvent::PortClosed(broker) => (broker, "its port refuses connections"),
                CrashEvent::Restarted(broker) => (broker, "a new process has its log directories"),
                CrashEvent::FalseAlarm(broker) => {
                    tracing::warn!(%broker, "a broker that was fenced as crashed is still running; check the proxies and firewalls between it and this controller; for one hour, only broker.session.timeout.ms fences it");
                    continue;
                }
                other => unreachable!("unhandled crash event {other:?}"),
            };
            self.node.metrics.counter(&table::CRASHED_BROKERS, &[]).add(1);
            tracing::warn!(%broker, "fencing a crashed broker: its heartbeat connection is closed and {evidence}");
        }
    }

    /// Reports the committed metadata to the crash detection.
    pub(super) fn watch_brokers(&mut self) {
        if let Some(controller) = &mut self.controller {
            controller.watch_brokers(self.clock.now(), self.disk.image.stable());
        }
    }

    fn start_probe(&self, probe: BrokerProbe) {
        let commands = self.command_sender.clone();
        self.peers.spawn(async move {
            let outcome = probe_port(&probe).await;
            tracing::debug!(broker = %probe.broker, host = probe.host, port = probe.port, ?outcome, "probed a broker's port");
            // Fails only if the quorum thread has exited.
            let _ = commands.send(Command::BrokerProbed(probe, outcome));
        });
    }
}

async fn probe_port(probe: &BrokerProbe) -> ProbeOutcome {
    let connect = TcpStream::connect((probe.host.as_str(), probe.port));
    match tokio::time::timeout(PROBE_TIMEOUT, connect).await {
        Ok(Ok(stream)) => stream
            .peer_addr()
            .map_or(ProbeOutcome::Inconclusive, |address| ProbeOutcome::Accepted(address.ip())),
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => ProbeOutcome::Refused,
        Ok(Err(_)) | Err(_) => ProbeOutcome::Inconclusive,
    }
}
