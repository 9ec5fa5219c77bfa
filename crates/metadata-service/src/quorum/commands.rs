//! Passes the commands that other threads send to the quorum and controller state machines.

use bytes::Bytes;
use ottla_metadata::controller::Response;
use ottla_quorum::{Input, Now};
use ottla_types::{ErrorCode, ErrorOrigin};

use super::QuorumDriver;
use super::handle::{Command, ControllerRequest};

impl QuorumDriver {
    /// Applies a command to the quorum and controller state machines.
    pub(super) fn handle_command(&mut self, command: Command) {
        let now = self.now();
        match command {
            Command::Request(queued) => self.handle_request(*queued, now),
            Command::ReportLogs(broker, logs) => {
                if let Some(controller) = &mut self.controller {
                    controller.report_logs(now.mono, broker, logs);
                }
            }
            Command::HeartbeatConnection(broker, connection) => {
                if let Some(controller) = &mut self.controller {
                    controller.on_heartbeat_connection(now.mono, broker, connection);
                }
            }
            Command::ConnectionClosed(connection) => {
                if let Some(controller) = &mut self.controller {
                    controller.on_connection_closed(now.mono, connection);
                }
            }
            Command::BrokerProbed(probe, outcome) => {
                if let Some(controller) = &mut self.controller {
                    controller.on_probe_result(now.mono, &probe, outcome);
                }
            }
            Command::Describe(responder) => {
                let _ = responder.send(self.quorum.describe(now));
            }
            Command::UnregisterController(node, responder) => {
                if let Some(controller) = &mut self.controller {
                    let token = controller.unregister_controller(now.mono, node);
                    self.pending_responses.insert(token, responder);
                }
            }
            Command::SetConfigRules(rules) => {
                if let Some(controller) = &mut self.controller {
                    controller.set_rules(rules);
                }
            }
            Command::ObserverFetched(key, end) => {
                self.survey.on_fetch(key.node);
                self.quorum.record_observer_fetch(now, key, end);
            }
            Command::Migration(command) => self.handle_handover(*command),
            Command::PeerMessage(message) => self.handle_peer_message(message, now),
            Command::PeerExited(node) => {
                if self.quorum.leader().is_some_and(|leader| leader.node == node) {
                    tracing::info!(%node, "the metadata quorum leader is down");
                }
                self.quorum.on_peer_exited(now, node);
            }
            Command::SnapshotFetched(id, Some(control)) => {
                self.notify_quorum(Input::SnapshotFetched { id, control });
            }
            Command::SnapshotFetched(id, None) => self.notify_quorum(Input::SnapshotFailed(id)),
            Command::SnapshotThreadDone(id) => self.on_snapshot_thread_done(id),
            Command::ChangeVoters(request, responder) => {
                self.propose_decisions();
                self.handle_voter_request(request, responder);
                self.skip_control_records();
            }
            Command::Hello(hello) => self.handle_hello(hello),
            Command::Fetched(_) => unreachable!("only observers fetch"),
            Command::HandOver(waiter) => {
                let has_resigned = self.quorum.resign(now);
                self.handover_waiter = has_resigned.then_some(waiter);
            }
            Command::Withdraw(waiter) => self.withdraw(waiter),
            Command::Stop => self.stopping = true,
        }
    }

    fn handle_request(&mut self, queued: ControllerRequest, Now { mono: now, wall }: Now) {
        let ControllerRequest { request, responder, enqueued_at: at, mutation_quota: mutations } =
            queued;
        let Some(controller) = &mut self.controller else {
            let _ = responder.send(Response::Refused(ErrorCode::NotController.into()));
            return;
        };
        controller.set_wall_time(wall);
        let mut allowance = mutations.as_ref().map(|it| it.allowance(now)).unwrap_or_default();
        let token = controller.handle_with_quota(now, request, &mut allowance);
        if let Some(quota) = mutations {
            quota.charge(&allowance, now);
        }
        self.pending_responses.insert(token, responder);
        self.recorder.record_request(at, now, self.clock.now());
    }

    fn handle_peer_message(&mut self, message: Bytes, now: Now) {
        if self.voter_changes.is_in_progress() {
            // This message may show that a new voter has caught up, and the quorum then appends control records at the
            // next offset. Propose the controller's pending batches first: their offsets are fixed.
            self.propose_decisions();
        }

        if let Err(error) = self.quorum.handle(now, Input::Message(message)) {
            match error.blame() {
                ErrorOrigin::Client => tracing::debug!(%error, "rejected a quorum message"),
                ErrorOrigin::Operator | ErrorOrigin::Disk | ErrorOrigin::Bug => {
                    tracing::warn!(%error, "rejected a quorum message from a controller");
                }
            }
        }
        self.skip_control_records();
    }
}
