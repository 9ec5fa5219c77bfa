//! Runs a controller's quorum thread, as a Raft voter or as a standby, and changes between the two.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender};

use arc_swap::ArcSwap;
use ottla_metadata::Bootstrap;
use ottla_metadata::controller::Controller;
use ottla_node_context::{ControllerView, NodeContext};
use ottla_quorum::{
    ControlState, Inquiry, InquiryKind, InquiryResponse, PeerState, Quorum, QuorumConfig,
};
use ottla_types::{ErrorCode, LeaderEpoch, Offset};
use tokio::runtime::Handle;

use super::handle::{BusyFlag, Command, HandoverCommand, KraftRequest, KraftResponse};
use super::standby::StandbyDriver;
use super::survey::Survey;
use super::{MetadataDisk, QuorumDriver, QuorumMetrics, QuorumStatus, exit_on_error};
use crate::publisher::Publisher;

/// The role in which a controller runs next.
#[derive(Debug)]
pub enum ControllerRole {
    /// A member of Ottla's Raft quorum.
    Raft(Box<Quorum>),
    /// A standby, with the control state at the end of its metadata log.
    Standby(ControlState),
}

/// What a controller keeps when it changes its role.
pub(super) struct ControllerParts {
    pub(super) config: QuorumConfig,
    pub(super) controller: Option<Controller>,
    pub(super) disk: MetadataDisk,
    pub(super) bootstrap: Option<Bootstrap>,
    pub(super) node: Arc<NodeContext>,
    pub(super) controllers: Arc<ControllerView>,
    pub(super) publisher: Publisher,
    pub(super) status: Arc<ArcSwap<QuorumStatus>>,
    pub(super) commands: Sender<Command>,
    pub(super) metrics: Arc<QuorumMetrics>,
    pub(super) busy: BusyFlag,
    pub(super) runtime: Handle,
    pub(super) survey: Survey,
    /// The offset before which this process, as a Raft voter, knew the log to be committed.
    pub(super) committed_by_raft: Offset,
}

/// Returns whether the metadata log was closed cleanly.
pub(super) fn run(
    mut parts: ControllerParts,
    role: ControllerRole,
    inbox: &Receiver<Command>,
) -> bool {
    parts.publisher.publish(Arc::new(parts.disk.image.stable().clone()));
    exit_on_error("removing the guard file", parts.disk.remove_shutdown_guard());

    let mut next = Some(role);
    while let Some(role) = next {
        (parts, next) = match role {
            ControllerRole::Raft(quorum) => QuorumDriver::new(parts, *quorum).run(inbox),
            ControllerRole::Standby(control) => StandbyDriver::new(parts, control).run(inbox),
        };
    }
    parts.disk.close(parts.node.clock.wall())
}

impl QuorumDriver {
    fn own_state(&self) -> PeerState {
        PeerState::Raft(
            self.quorum.log_id(),
            self.quorum.next_offset().map(|_| self.quorum.epoch()),
        )
    }

    /// Probes the other voters if necessary, and decides whether to become a standby.
    pub(super) fn poll_handover(&mut self) {
        self.probe_voters();
        // A voter that has not responded since this process started may run Kafka, if one did before.
        let needs_guard = self.survey.has_kafka_voter()
            || self.has_kafka_guard && !self.survey.has_only_ottla_voters();
        if std::mem::replace(&mut self.has_kafka_guard, needs_guard) != needs_guard {
            exit_on_error("recording a mixed quorum", self.disk.set_kafka_guard(needs_guard));
        }
    }

    fn probe_voters(&mut self) {
        let quorum = &self.quorum;
        let is_leaderless = self.quorum.leader().is_none();
        let own = self.config.own;
        let voters = quorum.voters();
        if voters.is_empty() || voters.is_only_voter(own) {
            return self.survey.poll(
                voters,
                &Inquiry::new(own, self.own_state(), quorum.epoch()),
                false,
            );
        }

        if !std::mem::replace(&mut self.is_marked_as_voter, true) {
            exit_on_error("recording the controller's role", self.disk.mark_as_voter());
        }

        // No Raft message goes to a voter that was last seen running Kafka, so that must not go stale.
        let is_repeating = is_leaderless || self.survey.has_kafka_voter();
        // A controller registers whenever it starts, perhaps as the other implementation.
        let incarnations = || self.disk.image.controllers().values().map(|it| it.incarnation);
        if !incarnations().eq(self.incarnations.iter().copied()) {
            self.incarnations = incarnations().collect();
            self.survey.request_probes();
        }

        self.survey.poll(
            voters,
            &Inquiry::new(own, self.own_state(), quorum.epoch()),
            is_repeating,
        );
        self.becomes_standby |=
            is_leaderless && self.survey.peers(voters).should_become_standby(quorum.log_id());
    }

    pub(super) fn handle_handover(&mut self, command: HandoverCommand) {
        match command {
            HandoverCommand::Probed(probed) => {
                if let Some(epoch) = probed.later_epoch {
                    self.overtake(epoch);
                }
                self.survey.on_probed(probed);
            }
            HandoverCommand::Inquiry(inquiry, responder) => {
                self.survey.record(inquiry.sender.node, inquiry.state);
                let mut response = InquiryResponse::new(self.own_state());
                if let PeerState::Standby(end) = inquiry.state {
                    self.overtake(inquiry.epoch);
                    let join = self.quorum.state_for_standby(inquiry.sender, end);
                    response.join = if inquiry.kind == InquiryKind::Join { join } else { None };
                }
                // The sender may have disconnected.
                let _ = responder.send(response);
            }
            HandoverCommand::Kraft(request, responder) => {
                let _ = responder.send(self.handle_kraft_request(&request));
            }
            // The response to a request of the previous role.
            HandoverCommand::Replicated(..) => {}
        }
    }

    fn overtake(&mut self, epoch: LeaderEpoch) {
        if self.quorum.next_offset().is_some() && self.quorum.epoch() < epoch {
            self.propose_decisions();
            self.quorum.overtake_epoch(self.now(), epoch);
        }
    }

    /// A Raft voter grants no vote to Kafka. It names its leader, or gives way to a later one.
    fn handle_kraft_request(&mut self, request: &KraftRequest) -> KraftResponse {
        let (sender, epoch) = request.sender_and_epoch();
        self.survey.record(sender, PeerState::Kafka);
        let leader = self.quorum.leader().map(|key| key.node);
        match request {
            KraftRequest::Vote(..) => self.overtake(epoch),
            KraftRequest::Begin(..) if self.quorum.voters().get(sender).is_some() => {
                self.becomes_standby |=
                    self.quorum.epoch() < epoch || self.quorum.epoch() == epoch && leader.is_none();
            }
            KraftRequest::Begin(..) | KraftRequest::End(..) => {}
        }
        let is_fenced = epoch < self.quorum.epoch();
        KraftResponse {
            error: if is_fenced { ErrorCode::FencedLeaderEpoch } else { ErrorCode::None },
            epoch: self.quorum.epoch(),
            leader: self.quorum.leader().map(|key| key.node),
        }
    }

    fn into_parts(self) -> ControllerParts {
        let Self { config, controller, disk, bootstrap, node, controllers, publisher, .. } = self;
        let Self { status, command_sender: commands, metrics, busy, runtime, survey, .. } = self;
        let is_committed = !self.quorum.is_start_uncommitted();
        ControllerParts {
            committed_by_raft: if is_committed { disk.image.end() } else { Offset::ZERO },
            config,
            controller,
            disk,
            bootstrap,
            node,
            controllers,
            publisher,
            status,
            commands,
            metrics,
            busy,
            runtime,
            survey,
        }
    }

    /// Ends the role. Kafka may be the next program on this directory, so while any voter may run Kafka, a shutdown
    /// leaves the files of a standby.
    pub(super) fn into_next_role(mut self) -> (ControllerParts, Option<ControllerRole>) {
        // A leader that gives way to Kafka gets no `LostLeadership` output.
        if let Some(controller) = &mut self.controller
            && !self.stopping
        {
            controller.resign();
            self.propose_decisions();
        }

        let mut control = self.quorum.control().clone();
        let is_stopping = self.stopping;
        let is_mixed = self.has_kafka_guard;
        let needs_write_ahead_log = self.needs_write_ahead_log();
        let mut parts = self.into_parts();
        if !is_stopping {
            return (parts, Some(ControllerRole::Standby(control)));
        }

        if is_mixed {
            let now = parts.node.clock.wall();
            let exported =
                parts.disk.become_standby(&mut control, &parts.config.static_voters, now);
            exit_on_error("exporting the write-ahead log", exported.map(drop));
        } else if needs_write_ahead_log {
            exit_on_error("guarding the write-ahead log", parts.disk.write_shutdown_guard());
        }

        (parts, None)
    }
}
