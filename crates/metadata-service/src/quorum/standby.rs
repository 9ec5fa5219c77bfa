//! Drives a [`Standby`]: follows Kafka's leader until most voters run Ottla, and then starts or joins a raft log.
//!
//! One request is in flight at a time. The metadata log gets uncommitted batches too, so each image waits until a leader's
//! high watermark has reached it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use ottla_metadata::ClusterImage;
use ottla_quorum::{
    ControlState, FetchTarget, Inquiry, InquiryKind, InquiryResponse, ObserverAction,
    ObserverError, PeerState, Quorum, QuorumState, Role, SnapshotId, Standby, StandbyStep,
    StateFile, VoterSet, is_recovery_between,
};
use ottla_sys::essential;
use ottla_types::{ErrorCode, ErrorOrigin, MonoTime, NodeId, Offset};

use super::fetch_snapshot::{self, FetchError};
use super::handle::{Command, HandoverCommand, KraftRequest, KraftResponse};
use super::log_fetcher::{FetchResult, LogFetcher};
use super::replaced_log::{ReplacedLog, SnapshotVerdict};
use super::role::{ControllerParts, ControllerRole};
use super::{QuorumStatus, exit_on_error, or_exit, snapshots};

/// The pause after a request that failed or reached no leader.
const BACKOFF: Duration = Duration::from_millis(50);
/// Several times the longest wait between two updates of the status.
const STATUS_LIFETIME: Duration = Duration::from_secs(2);
/// The minimum interval between two warnings about failed requests.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

const LOGGED_TOPICS_MAX: usize = 100;

/// The result of a standby's request.
pub(crate) enum Replicated {
    Fetched(FetchResult),
    Inquired(NodeId, InquiryResponse),
    Snapshot(ControlState, SnapshotId),
}

pub(super) struct StandbyDriver {
    parts: ControllerParts,
    standby: Standby,
    control: ControlState,
    /// The content of `quorum-state`.
    stored: QuorumState,
    fetcher: LogFetcher,
    step: StandbyStep,
    /// Identifies the request in flight by the time at which it was sent.
    in_flight: Option<MonoTime>,
    is_fetching_snapshot: bool,
    retry_at: MonoTime,
    /// Whether the last response showed that the log is the leader's committed log.
    is_caught_up: bool,
    /// The images that are not published yet, oldest first.
    uncommitted: VecDeque<ClusterImage>,
    last_warning: Option<MonoTime>,
    /// Set once this node has a raft log to continue with.
    raft_state: Option<StateFile>,
    has_failed: bool,
}

impl StandbyDriver {
    pub(super) fn new(mut parts: ControllerParts, mut control: ControlState) -> Self {
        tracing::info!("running as a standby controller until most voters run Ottla");
        let now = parts.node.clock.wall();
        let stored = parts.disk.become_standby(&mut control, &parts.config.static_voters, now);
        let stored = or_exit("exporting the write-ahead log", stored);
        parts.survey.request_probes();
        Self {
            standby: Standby::new(parts.config.own.node, stored.clone()),
            fetcher: LogFetcher::new(parts.node.clone(), parts.metrics.clone()),
            step: StandbyStep::Follow,
            in_flight: None,
            is_fetching_snapshot: false,
            retry_at: MonoTime::ZERO,
            is_caught_up: false,
            uncommitted: [parts.disk.image.clone()].into(),
            last_warning: None,
            raft_state: None,
            has_failed: false,
            control,
            stored,
            parts,
        }
    }

    pub(super) fn run(
        mut self,
        inbox: &Receiver<Command>,
    ) -> (ControllerParts, Option<ControllerRole>) {
        loop {
            self.advance();
            if let Some(state) = self.raft_state.take() {
                let quorum = self.open_raft(&state);
                return (self.parts, Some(ControllerRole::Raft(Box::new(quorum))));
            }
            self.publish_status();

            match self.wait_for_command(inbox) {
                Ok(Command::Stop) | Err(RecvTimeoutError::Disconnected) => {
                    return (self.parts, None);
                }
                Ok(Command::Migration(command)) => self.handle(*command),
                Ok(Command::SetConfigRules(rules)) => {
                    if let Some(controller) = &mut self.parts.controller {
                        controller.set_rules(rules);
                    }
                }
                Ok(other) => other.reject(),
                Err(RecvTimeoutError::Timeout) => {}
            }
        }
    }

    /// Waits for a command, at most until the next retry or probe is due.
    fn wait_for_command(&self, inbox: &Receiver<Command>) -> Result<Command, RecvTimeoutError> {
        let clock = self.parts.node.clock;
        let next_retry = (clock.now() < self.retry_at).then_some(self.retry_at);
        let deadline = [next_retry, self.parts.survey.deadline()].into_iter().flatten().min();

        self.parts.busy.set(false);
        let timeout = deadline.map_or(BACKOFF * 10, |at| clock.time_until(at));
        let received = inbox.recv_timeout(timeout);
        self.parts.busy.set(true);
        received
    }

    fn voters(&self) -> &VoterSet {
        self.control.voters.as_ref().unwrap_or(&self.parts.config.static_voters)
    }

    fn inquiry(&self, kind: InquiryKind) -> Inquiry {
        let own = self.parts.config.own;
        let state = PeerState::Standby(self.parts.disk.end());
        let mut inquiry = Inquiry::new(own, state, self.standby.election().epoch);
        inquiry.kind = kind;
        inquiry
    }

    /// Decides on the next step, and starts its request.
    fn advance(&mut self) {
        let voters = self.voters().clone();
        let end = self.parts.disk.end();
        self.parts.controllers.set_leader_and_voters(self.standby.leader(), &voters);
        let inquiry = self.inquiry(InquiryKind::State);
        let is_repeating = true;
        self.parts.survey.poll(&voters, &inquiry, is_repeating);
        if self.is_fetching_snapshot || self.has_failed || self.raft_state.is_some() {
            return;
        }

        let step = self.parts.survey.peers(&voters).standby_step(end);
        if step != self.step {
            self.step = step;
            tracing::debug!(?step, "the standby controller takes its next step");
            self.in_flight = None;
            self.is_caught_up = false;
            self.retry_at = MonoTime::ZERO;
        }
        if self.in_flight.is_some() || self.parts.node.clock.now() < self.retry_at {
            return;
        }

        match step {
            StandbyStep::Follow => self.send_fetch(),
            StandbyStep::Join(leader, _) if self.is_caught_up => {
                self.inquire(leader, InquiryKind::Join)
            }
            StandbyStep::Join(leader, epoch) => {
                self.standby.observe(epoch, Some(leader));
                self.send_fetch();
            }
            StandbyStep::Copy(source) => self.inquire(source, InquiryKind::Records),
            StandbyStep::Start => {
                tracing::info!(end = %end.end, epoch = %end.epoch, "most voters run Ottla; taking over the metadata quorum");
                self.raft_state =
                    Some(StateFile::starting_at(end, &voters, self.standby.election()));
            }
            _ => self.standby.on_leader_lost(),
        }
    }

    fn spawn(
        &mut self,
        request: impl Future<Output = Result<Replicated, FetchError>> + Send + 'static,
    ) {
        let sent = self.parts.node.clock.now();
        let commands = self.parts.commands.clone();
        self.in_flight = Some(sent);
        self.parts.runtime.spawn(essential::task("standby fetch", async move {
            // Fails only if the quorum thread has exited.
            let _ = commands.send(HandoverCommand::Replicated(sent, request.await).into());
        }));
    }

    fn send_fetch(&mut self) {
        let position = self.standby.fetch_position(self.parts.disk.end());
        self.persist_election();
        let ControllerParts { node, controllers, .. } = &self.parts;
        let address = match self.standby.target() {
            FetchTarget::Leader(leader) => controllers.remote_address(node, leader),
            FetchTarget::Anybody(number) => {
                let addresses = controllers.all_addresses(node);
                number.checked_rem(addresses.len()).and_then(|at| addresses.get(at).cloned())
            }
        };
        let fetcher = self.fetcher.clone();
        self.spawn(async move {
            let address = address.ok_or(FetchError::NoController)?;
            fetcher.fetch(address, None, position).await.map(Replicated::Fetched)
        });
    }

    fn inquire(&mut self, to: NodeId, kind: InquiryKind) {
        let client = self.parts.survey.client.clone();
        let inquiry = self.inquiry(kind);
        self.spawn(
            async move { Ok(Replicated::Inquired(to, client.inquire(to, &inquiry).await?)) },
        );
    }

    fn handle(&mut self, command: HandoverCommand) {
        match command {
            HandoverCommand::Probed(probed) => self.parts.survey.on_probed(probed),
            HandoverCommand::Inquiry(inquiry, responder) => {
                self.parts.survey.record(inquiry.sender.node, inquiry.state);
                let mut response = InquiryResponse::new(PeerState::Standby(self.parts.disk.end()));
                if let (InquiryKind::Records, PeerState::Standby(from)) =
                    (inquiry.kind, inquiry.state)
                {
                    response.news = self.parts.disk.read_after(from).unwrap_or_else(|error| {
                        let source = std::error::Error::source(&error);
                        tracing::warn!(%error, source, "failed to read the metadata log for another standby");
                        None
                    });
                }

                // The sender may have disconnected.
                let _ = responder.send(response);
            }
            HandoverCommand::Kraft(request, responder) => {
                let _ = responder.send(self.handle_kraft_request(&request));
            }
            HandoverCommand::Replicated(sent, result) if self.in_flight == Some(sent) => {
                self.in_flight = None;
                self.is_caught_up = false;
                self.is_fetching_snapshot = false;
                match result {
                    Ok(Replicated::Fetched(fetched)) => self.on_fetched(fetched),
                    Ok(Replicated::Inquired(source, response)) => {
                        self.on_inquired(source, response)
                    }
                    Ok(Replicated::Snapshot(control, id)) => self.install_snapshot(id, control),
                    Err(error) => self.retry_elsewhere(&error),
                }
            }
            // The result of a request that has been abandoned.
            HandoverCommand::Replicated(..) => {}
        }
    }

    fn handle_kraft_request(&mut self, request: &KraftRequest) -> KraftResponse {
        let (sender, epoch) = request.sender_and_epoch();
        let previous = self.standby.election().epoch;
        self.parts.survey.record(sender, PeerState::Kafka);
        match request {
            KraftRequest::Vote(..) => {}
            KraftRequest::Begin(..) => _ = self.standby.observe(epoch, Some(sender)),
            KraftRequest::End(..) if self.standby.observe(epoch, Some(sender)) => {
                self.standby.on_leader_lost();
            }
            KraftRequest::End(..) => {}
        }
        self.persist_election();
        let current = self.standby.election().epoch;
        KraftResponse {
            error: if epoch < previous { ErrorCode::FencedLeaderEpoch } else { ErrorCode::None },
            epoch: current,
            leader: self.standby.confirmed_leader(),
        }
    }

    fn on_fetched(&mut self, FetchResult { response, endpoints }: FetchResult) {
        for (node, address) in endpoints {
            self.parts.controllers.learn_address(node, address);
        }
        let high_watermark = response.high_watermark;
        let action = self.standby.handle_response(self.parts.disk.end(), response);
        self.persist_election();
        self.apply(action);
        let end = self.parts.disk.image.end();
        self.is_caught_up = self.standby.committed() == end && high_watermark == Some(end);
        self.publish_committed();
    }

    fn on_inquired(&mut self, source: NodeId, response: InquiryResponse) {
        self.parts.survey.record(source, response.state);
        let end = self.parts.disk.end();
        let epoch = self.standby.election().epoch;
        if let Some(state) = response.join.filter(|state| u64::from(epoch.0) <= state.term) {
            tracing::info!(leader = %source, "caught up with an Ottla leader; joining its quorum");
            self.raft_state = Some(state);
            return;
        }

        // The source's log may have changed since it was chosen.
        let is_newer = matches!(response.state, PeerState::Standby(theirs) if (end.epoch, end.end) < (theirs.epoch, theirs.end));
        let is_recovered = matches!(response.state, PeerState::Standby(theirs) if is_recovery_between(epoch, theirs.epoch));
        match response.news {
            Some(news) if is_newer && !is_recovered => {
                match self.standby.replicate(end, source, news) {
                    // An uncommitted end may be newer than a part of the committed log. Another standby has all of it.
                    Err(error) => self.retry_elsewhere(&error),
                    action => self.apply(action),
                }
            }
            _ if is_newer => self.retry_elsewhere(&FetchError::TooFarBehind(source)),
            _ => self.retry_at = self.parts.node.clock.now().after(BACKOFF),
        }
    }

    fn apply(&mut self, action: Result<ObserverAction, ObserverError>) {
        let disk = &mut self.parts.disk;
        let now = self.parts.node.clock.mono_and_wall();
        match action {
            Ok(ObserverAction::Append(batches)) if batches.is_empty() => {}
            Ok(ObserverAction::Append(batches)) => {
                for batch in &batches {
                    exit_on_error("appending to the metadata log", disk.append(batch, now.wall));
                    let applied = disk.apply_control_records(batch, &mut self.control);
                    exit_on_error("applying a control batch", applied);
                }
                self.uncommitted.push_back(disk.image.clone());
            }
            Ok(ObserverAction::Pause) => self.retry_at = now.mono.after(BACKOFF),
            Ok(ObserverAction::Snapshot { from, id }) => self.fetch_snapshot(from, id),
            Ok(ObserverAction::Truncate(agreed)) => {
                self.control =
                    or_exit("truncating the metadata log", disk.truncate(agreed, now.wall));
                exit_on_error("syncing the metadata log", disk.sync_log(now.wall));
                self.uncommitted = [disk.image.clone()].into();

                let end = disk.image.end();
                if end < self.parts.committed_by_raft {
                    self.report_lost_commits(end);
                } else {
                    tracing::info!(%end, "truncated uncommitted batches from the metadata log");
                }
            }
            Err(error) if error.blame() == ErrorOrigin::Client => self.retry_elsewhere(&error),
            Err(error) => {
                self.has_failed = true;
                self.parts.node.report_fatal(error.to_string());
            }
        }
    }

    /// This node may have applied the lost records, which only a restart undoes.
    fn report_lost_commits(&mut self, from: Offset) {
        self.has_failed = true;
        self.parts.node.report_fatal(format!(
            "committed metadata from offset {from} to {} is lost, because Kafka was started on most controllers without \
             `ottla migrate back`; start this node again, and repeat the last changes of topics, configs and ACLs", self.parts.committed_by_raft));
    }

    fn publish_committed(&mut self) {
        let committed = self.standby.committed();
        let parts = &mut self.parts;
        let count = self.uncommitted.iter().take_while(|image| image.end() <= committed).count();
        let Some(image) = self.uncommitted.drain(..count).next_back() else { return };
        parts.publisher.publish(Arc::new(image.stable().clone()));
        parts.controllers.set_committed(image.end());
        let now = parts.node.clock.mono_and_wall();
        if self.uncommitted.is_empty() && parts.disk.is_snapshot_due(now.mono) {
            let written = parts.disk.write_snapshot(now, &self.control);
            snapshots::log_and_enforce_retention(&mut parts.disk, now.wall, written);
        }
    }

    fn fetch_snapshot(&mut self, from: NodeId, id: SnapshotId) {
        let node = self.parts.node.clone();
        let controllers = self.parts.controllers.clone();
        let epoch = self.standby.election().epoch;
        let space = fetch_snapshot::prepare(&mut self.parts.disk, node.clock.wall());
        self.is_fetching_snapshot = true;
        self.spawn(async move {
            let control = fetch_snapshot::fetch(&node, &controllers, from, id, epoch, space);
            Ok(Replicated::Snapshot(control.await?, id))
        });
    }

    fn install_snapshot(&mut self, id: SnapshotId, control: ControlState) {
        let previous = self.parts.disk.image.clone();
        exit_on_error("installing a metadata snapshot", self.parts.disk.install_snapshot(id));
        tracing::info!(%id, "installed a metadata snapshot from the leader");
        self.control = control;
        self.uncommitted = [self.parts.disk.image.clone()].into();

        let node = &self.parts.node;
        let replaced = ReplacedLog {
            epoch: previous.epoch(),
            committed: self.parts.committed_by_raft,
            confirmed: self.standby.committed(),
            is_applied_by_broker: previous.is_registered(node.id(), node.identity.incarnation),
        };

        match replaced.compare_with(id) {
            SnapshotVerdict::Continues => {}
            SnapshotVerdict::LacksCommits => self.report_lost_commits(id.end),
            SnapshotVerdict::Doubtful => self.log_replaced_metadata(&previous),
            SnapshotVerdict::NeedsRestart => {
                self.log_replaced_metadata(&previous);
                self.has_failed = true;
                node.report_fatal(
                    "a snapshot has replaced metadata that this broker has applied; start this node again".to_owned(),
                );
            }
        }
    }

    fn log_replaced_metadata(&self, previous: &ClusterImage) {
        let installed = &self.parts.disk.image;
        let missing =
            previous.topics().values().filter(|topic| installed.topic_by_id(topic.id).is_none());
        let missing_topics: Vec<_> =
            missing.take(LOGGED_TOPICS_MAX).map(|topic| topic.name.as_str()).collect();

        tracing::warn!(
            ?missing_topics,
            configs_differ = previous.configs() != installed.configs(),
            acls_differ = previous.acls() != installed.acls(),
            "a snapshot has replaced committed metadata that the leader has not confirmed; if Kafka was started on \
             controllers that had crashed, their last changes may be lost, so check these differences"
        );
    }

    fn retry_elsewhere(&mut self, error: &dyn std::error::Error) {
        let now = self.parts.node.clock.now();
        if self.last_warning.is_none_or(|at| now.since(at) >= WARNING_INTERVAL) {
            self.last_warning = Some(now);
            let source = std::error::Error::source(error);
            tracing::warn!(%error, source, "the standby controller failed to replicate the metadata; retrying");
        }
        self.standby.on_leader_lost();
        self.retry_at = now.after(BACKOFF);
    }

    fn persist_election(&mut self) {
        let election = self.standby.election();
        let ControllerParts { disk, config, .. } = &self.parts;
        if self.stored != *election {
            let written = disk.write_election(election, &self.control, &config.static_voters);
            exit_on_error("writing quorum-state", written);
            if let Some(leader) = election.leader {
                tracing::info!(epoch = %election.epoch, %leader, "the metadata quorum has a leader");
            }
            self.stored = election.clone();
        }
    }

    fn open_raft(&mut self, state: &StateFile) -> Quorum {
        let now = self.parts.node.clock.mono_and_wall();
        let parts = &mut self.parts;
        let opened = parts.disk.sync_log(now.wall).and_then(|()| {
            parts.disk.set_kafka_guard(true)?;
            let mut contents = parts.disk.contents(&self.control)?;
            contents.state = Some(state.encode());
            Ok(Quorum::open(parts.config.clone(), &contents, now)?)
        });
        let mut quorum = or_exit("starting the raft log", opened);
        if quorum.is_start_uncommitted() {
            quorum.start_election_soon(now);
        }
        quorum
    }

    fn publish_status(&self) {
        let mut status =
            standby_status(&self.standby, self.voters(), &self.control, &self.parts.disk);
        if status.leader.is_some() {
            status.caught_up_until = Some(self.parts.node.clock.now().after(STATUS_LIFETIME));
        }
        self.parts.controllers.set_leader_and_voters(self.standby.leader(), &status.voters);
        self.parts.status.store(Arc::new(status));
    }
}

pub(super) fn standby_status(
    standby: &Standby,
    voters: &VoterSet,
    control: &ControlState,
    disk: &super::MetadataDisk,
) -> QuorumStatus {
    // `ottla migrate` waits for this, which shows that the standby can replicate.
    let epoch = standby.election().epoch;
    let leader = standby.confirmed_leader();
    let mut stats = ottla_quorum::Observer::new(disk.end(), epoch).stats(voters.len());
    stats.role = if leader.is_some() { Role::Follower } else { Role::Unattached };
    stats.leader = leader;
    stats.vote = standby.election().voted;
    stats.high_watermark = standby.committed();

    QuorumStatus {
        epoch,
        leader,
        has_epoch_start: disk.image.epoch() == epoch,
        active: false,
        is_mixed: true,
        caught_up_until: Some(MonoTime::ZERO),
        high_watermark: standby.committed(),
        kraft_version: control.kraft_version,
        voters: voters.clone(),
        changing_voters: false,
        quorum: stats,
        controller: Default::default(),
        last_timestamp: disk.last_timestamp(),
        snapshot: disk.newest_snapshot(),
        oldest_snapshot: disk.oldest_snapshot(),
        replays_mirror_feature: disk.replays_mirror_feature(),
    }
}
