//! Handles through which the rest of the node sends commands to the quorum thread and reads its status.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use ottla_metadata::controller::{
    Allowance, ApiError, BrokerProbe, ConfigRules, ProbeOutcome, ReplicaLog, Request, Response,
    Stats,
};
use ottla_node_context::Clock;
use ottla_partitions::FsLog;
use ottla_quorum::{
    ControlState, Inquiry, InquiryResponse, KRaftVersion, QuorumView, ReplicaKey, SnapshotId,
    Stats as QuorumStats, Voter, VoterChangeError, VoterSet,
};
use ottla_types::{BrokerEpoch, ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset, Timestamp};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::MetadataSpace;
use super::QuorumMetrics;
use super::fetch_snapshot::FetchError;
use super::log_fetcher::FetchResult;
use super::standby::Replicated;
use super::survey::Probed;
use super::voters::{VoterChangeResponder, VoterRequest};

/// A snapshot of the quorum state for other threads; replaced atomically.
#[derive(Clone, Debug)]
pub struct QuorumStatus {
    /// Current epoch.
    pub epoch: LeaderEpoch,
    /// Leader of the current epoch.
    pub leader: Option<NodeId>,
    /// Whether this node has applied the first batch of the current epoch.
    pub(crate) has_epoch_start: bool,
    /// Whether this node is the active controller.
    pub active: bool,
    /// Whether this node is a standby, or another voter runs Kafka.
    pub(crate) is_mixed: bool,
    /// On a standby, until when it counts as caught up. It expires, because a blocked thread cannot update it.
    pub(crate) caught_up_until: Option<MonoTime>,
    /// Offset after the last committed record.
    pub high_watermark: Offset,
    /// Finalized `kraft.version`.
    pub(crate) kraft_version: KRaftVersion,
    /// The voters.
    pub voters: VoterSet,
    /// Whether a voter change is in progress; known only on the leader.
    pub changing_voters: bool,
    /// Quorum metrics.
    pub quorum: QuorumStats,
    /// Controller metrics.
    pub controller: Stats,
    /// When the last committed record was written.
    pub last_timestamp: Timestamp,
    /// Newest snapshot.
    pub snapshot: Option<SnapshotId>,
    /// Oldest retained snapshot.
    pub oldest_snapshot: Option<SnapshotId>,
    /// Whether the newest snapshot, or the log after it, enables `ottla.mirror.version`. Kafka's controller cannot
    /// start from such metadata.
    pub replays_mirror_feature: bool,
}

/// A command for the quorum thread.
pub(crate) enum Command {
    /// A controller request, with its enqueue time.
    Request(Box<ControllerRequest>),
    /// A broker's reports on its logs of leaderless partitions, for unclean recovery.
    ReportLogs((NodeId, BrokerEpoch), Vec<ReplicaLog>),
    /// A broker's heartbeat has arrived on the connection with this id.
    HeartbeatConnection((NodeId, BrokerEpoch), u64),
    /// A connection to a controller listener has closed.
    ConnectionClosed(u64),
    BrokerProbed(BrokerProbe, ProbeOutcome),
    /// Describe the quorum (leader only).
    Describe(oneshot::Sender<Option<QuorumView>>),
    UnregisterController(NodeId, oneshot::Sender<Response>),
    /// New config validation rules, after this node's dynamic configs have changed.
    SetConfigRules(Box<dyn ConfigRules>),
    /// An observer has fetched from this offset.
    ObserverFetched(ReplicaKey, Offset),
    /// A message from another controller.
    PeerMessage(Bytes),
    /// Another controller's process has exited.
    PeerExited(NodeId),
    /// The result of a snapshot fetch; `None` if it failed.
    SnapshotFetched(SnapshotId, Option<ControlState>),
    /// The thread that writes this snapshot has its result.
    SnapshotThreadDone(SnapshotId),
    ChangeVoters(VoterRequest, VoterChangeResponder),
    /// A hello message from a controller that has no contact with a leader.
    Hello(Bytes),
    /// A controller's response to this observer's Fetch.
    Fetched(Box<Result<FetchResult, FetchError>>),
    /// Hand over leadership. The sender is dropped once another controller is the leader, or if none can take over.
    HandOver(oneshot::Sender<()>),
    /// Stop acknowledging batches. The sender is dropped once the acknowledged ones are committed, or cannot be.
    Withdraw(oneshot::Sender<()>),
    Migration(Box<HandoverCommand>),
    Stop,
}

impl Command {
    /// Rejects a command on a node that is not a member of a Raft quorum. The sender may have disconnected.
    pub(super) fn reject(self) {
        match self {
            Self::Request(queued) => {
                let _ = queued.responder.send(Response::Refused(ErrorCode::NotController.into()));
            }
            Self::Describe(responder) => _ = responder.send(None),
            Self::ChangeVoters(_, responder) => {
                _ = responder.send(Err(VoterChangeError::NotLeader))
            }
            _ => {}
        }
    }
}

/// A command that concerns the handover of the quorum between Kafka and Ottla.
pub(crate) enum HandoverCommand {
    Probed(Probed),
    Inquiry(Inquiry, oneshot::Sender<InquiryResponse>),
    Kraft(KraftRequest, oneshot::Sender<KraftResponse>),
    /// The result of the request that a standby sent at this time.
    Replicated(MonoTime, Result<Replicated, FetchError>),
}

impl From<HandoverCommand> for Command {
    fn from(command: HandoverCommand) -> Self {
        Self::Migration(Box::new(command))
    }
}

/// A request of Kafka's election protocol, from a voter that runs Kafka.
#[derive(Clone, Copy, Debug)]
pub enum KraftRequest {
    /// Vote, from a candidate in this epoch. It is never granted.
    Vote(NodeId, LeaderEpoch),
    /// BeginQuorumEpoch, from the leader of this epoch.
    Begin(NodeId, LeaderEpoch),
    /// EndQuorumEpoch, from the resigning leader of this epoch.
    End(NodeId, LeaderEpoch),
}

impl KraftRequest {
    /// The sender and its epoch.
    pub fn sender_and_epoch(&self) -> (NodeId, LeaderEpoch) {
        match *self {
            Self::Vote(node, epoch) | Self::Begin(node, epoch) | Self::End(node, epoch) => {
                (node, epoch)
            }
        }
    }
}

/// The response to a [`KraftRequest`].
#[derive(Clone, Copy, Debug)]
pub struct KraftResponse {
    /// The error for the metadata partition.
    pub error: ErrorCode,
    /// This node's epoch.
    pub epoch: LeaderEpoch,
    /// The leader of that epoch.
    pub leader: Option<NodeId>,
}

/// Since when the quorum or observer thread has been handling its current events.
#[derive(Clone, Debug)]
pub(super) struct BusyFlag {
    clock: Clock,
    /// In nanoseconds; 0 while the thread is idle.
    since: Arc<AtomicU64>,
}

impl BusyFlag {
    /// The thread counts as busy from its start, because it writes before it first waits for an event.
    pub(super) fn new(clock: Clock) -> Self {
        let flag = Self { clock, since: Arc::default() };
        flag.set(true);
        flag
    }

    pub(super) fn set(&self, is_busy: bool) {
        if self.busy_period().is_some() != is_busy {
            let since = if is_busy { self.clock.now().as_nanos().max(1) } else { 0 };
            self.since.store(since, Ordering::Relaxed);
        }
    }

    fn busy_period(&self) -> Option<u64> {
        Some(self.since.load(Ordering::Relaxed)).filter(|since| *since != 0)
    }

    fn elapsed(&self) -> Duration {
        let since = self.busy_period().map(MonoTime::from_nanos);
        since.map_or(Duration::ZERO, |since| self.clock.now().since(since))
    }
}

/// Handle to the quorum thread. Cheap to clone.
#[derive(Clone)]
pub struct QuorumHandle {
    pub(super) commands: Sender<Command>,
    pub(super) status: Arc<ArcSwap<QuorumStatus>>,
    pub(super) log: Arc<Mutex<FsLog>>,
    pub(super) space: Arc<MetadataSpace>,
    pub(super) directory: Arc<std::path::Path>,
    pub(super) metrics: Arc<QuorumMetrics>,
    pub(super) busy: BusyFlag,
    /// After being blocked for this long, a controller may have missed an election.
    pub(super) status_lifetime: Duration,
    /// This node as a voter: its directory id and controller endpoints.
    pub(super) local_voter: Arc<Voter>,
}

/// Handle to the controller, which runs on the quorum thread.
#[derive(Clone)]
pub struct ControllerHandle {
    pub(super) commands: Sender<Command>,
    pub(super) clock: Clock,
}

/// A client's quota for creating and deleting partitions (KIP-599).
pub trait MutationQuota: Send + Sync {
    /// The current allowance.
    fn allowance(&self, now: MonoTime) -> Allowance;
    /// Charges the part of the allowance that a request used.
    fn charge(&self, allowance: &Allowance, now: MonoTime);
}

pub(crate) struct ControllerRequest {
    pub(super) request: Request,
    pub(super) responder: oneshot::Sender<Response>,
    pub(super) enqueued_at: MonoTime,
    pub(super) mutation_quota: Option<Arc<dyn MutationQuota>>,
}

impl ControllerHandle {
    /// Sends a request to the controller, subject to the client's mutation quota if any. A node that is not the active
    /// controller responds with NOT_CONTROLLER.
    pub async fn send_request(
        &self,
        request: Request,
        mutation_quota: Option<Arc<dyn MutationQuota>>,
    ) -> Response {
        let (responder, receiver) = oneshot::channel();
        let not_controller = || Response::Refused(ApiError::from(ErrorCode::NotController));
        let queued =
            ControllerRequest { request, responder, enqueued_at: self.clock.now(), mutation_quota };
        match self.commands.send(Command::Request(Box::new(queued))) {
            Ok(()) => receiver.await.unwrap_or_else(|_| not_controller()),
            Err(_) => not_controller(),
        }
    }

    /// Like [`Self::send_request`], for UnregisterController.
    pub async fn unregister_controller(&self, node: NodeId) -> Response {
        let (responder, receiver) = oneshot::channel();
        // If the quorum thread has exited, this drops the responder.
        let _ = self.commands.send(Command::UnregisterController(node, responder));
        receiver.await.unwrap_or_else(|_| Response::Refused(ErrorCode::NotController.into()))
    }

    /// Passes a broker's log reports for leaderless partitions to the controller. Call this before submitting the
    /// heartbeat that carried them.
    pub fn report_logs(&self, broker: (NodeId, BrokerEpoch), logs: Vec<ReplicaLog>) {
        // Fails only if the quorum thread has exited.
        let _ = self.commands.send(Command::ReportLogs(broker, logs));
    }

    /// Reports the connection that carried a broker's heartbeat. Call this before submitting that heartbeat.
    pub fn report_heartbeat_connection(&self, broker: (NodeId, BrokerEpoch), connection: u64) {
        // Fails only if the quorum thread has exited.
        let _ = self.commands.send(Command::HeartbeatConnection(broker, connection));
    }

    /// Reports that a connection to a controller listener has closed.
    pub fn report_closed_connection(&self, connection: u64) {
        // Fails only if the quorum thread has exited.
        let _ = self.commands.send(Command::ConnectionClosed(connection));
    }

    /// Replaces the controller's config validation rules.
    pub fn set_config_rules(&self, rules: Box<dyn ConfigRules>) {
        // Fails only if the quorum thread has exited.
        let _ = self.commands.send(Command::SetConfigRules(rules));
    }
}

impl QuorumHandle {
    /// The current state of the quorum. A controller whose thread is blocked is not active and knows no leader, so that
    /// brokers ask the other voters.
    pub fn status(&self) -> Arc<QuorumStatus> {
        let mut status = self.status.load_full();
        if status.voters.len() > 1 && self.status_lifetime < self.busy.elapsed() {
            let expired = Arc::make_mut(&mut status);
            expired.active = false;
            expired.controller.active = false;
            expired.leader = None;
        }

        status
    }

    /// For how long the thread has been blocked, unless it is waiting for free space.
    pub fn blocked_for(&self) -> Duration {
        self.busy_period().map_or(Duration::ZERO, |_| self.busy.elapsed())
    }

    /// Identifies the thread's current busy period; it stays the same while a disk call blocks. `None` if the thread is
    /// idle or waiting for free space.
    pub(crate) fn busy_period(&self) -> Option<u64> {
        let period = self.busy.busy_period()?;
        if self.space.stalled_by().is_some() { None } else { Some(period) }
    }

    /// Whether this node is a standby that has not caught up with the leader, or has stalled since.
    pub fn is_lagging_standby(&self, now: MonoTime) -> bool {
        let until = self.status.load().caught_up_until;
        until.is_some_and(|until| until <= now || self.space.stalled_by().is_some())
    }

    /// The leader, if it is known.
    pub fn leader(&self) -> Option<NodeId> {
        self.status().leader
    }

    /// Finalized level of `kraft.version`.
    pub fn kraft_version(&self) -> i16 {
        self.status.load().kraft_version.level()
    }

    /// The leader's view of all replicas; `None` on other nodes.
    pub async fn describe(&self) -> Option<QuorumView> {
        let (responder, receiver) = oneshot::channel();
        self.commands.send(Command::Describe(responder)).ok()?;
        receiver.await.ok().flatten()
    }

    /// Records an observer's fetch offset.
    pub fn record_observer_fetch(&self, observer: ReplicaKey, end: Offset) {
        // Fails only if the quorum thread has exited.
        let _ = self.commands.send(Command::ObserverFetched(observer, end));
    }

    /// Passes a message from another controller to the quorum.
    pub fn deliver_peer_message(&self, message: Bytes) {
        self.metrics().channel.record_received(message.len());
        // Fails only if the quorum thread has exited.
        let _ = self.commands.send(Command::PeerMessage(message));
    }

    /// Passes on a hello message from a controller that has no contact with a leader.
    pub fn deliver_peer_hello(&self, message: Bytes) {
        let _ = self.commands.send(Command::Hello(message));
    }

    /// Responds to another controller's inquiry; `None` if this node is stopping.
    pub async fn inquire(&self, inquiry: Inquiry) -> Option<InquiryResponse> {
        let (responder, receiver) = oneshot::channel();
        self.commands.send(HandoverCommand::Inquiry(inquiry, responder).into()).ok()?;
        receiver.await.ok()
    }

    /// Responds to a voter that runs Kafka; `None` if this node is stopping.
    pub async fn handle_kraft_request(&self, request: KraftRequest) -> Option<KraftResponse> {
        let (responder, receiver) = oneshot::channel();
        self.commands.send(HandoverCommand::Kraft(request, responder).into()).ok()?;
        receiver.await.ok()
    }

    /// This node's id and metadata directory id.
    pub fn replica_key(&self) -> ReplicaKey {
        self.local_voter.key
    }

    /// Requests a voter change on the leader and waits until it is committed.
    pub async fn change_voters(&self, request: VoterRequest) -> Result<(), VoterChangeError> {
        let (responder, receiver) = oneshot::channel();
        let sent = self.commands.send(Command::ChangeVoters(request, responder));
        sent.map_err(|_| VoterChangeError::NotLeader)?;
        receiver.await.unwrap_or(Err(VoterChangeError::NotLeader))
    }

    /// The quorum's latencies and counters.
    pub fn metrics(&self) -> &QuorumMetrics {
        &self.metrics
    }

    /// The metadata log: committed batches only.
    pub fn log(&self) -> &Mutex<FsLog> {
        &self.log
    }

    /// Disk space state of the metadata log directory.
    pub fn disk_space(&self) -> &Arc<MetadataSpace> {
        &self.space
    }

    /// The metadata log's directory, which also contains the snapshots.
    pub fn directory(&self) -> &std::path::Path {
        &self.directory
    }

    /// If this controller is the leader, hands over leadership and waits for a new leader. Waits at most `timeout`,
    /// because there may be no other controller.
    pub async fn transfer_leadership(&self, timeout: Duration) {
        let (waiter, handed_over) = oneshot::channel();
        if self.commands.send(Command::HandOver(waiter)).is_ok()
            && tokio::time::timeout(timeout, handed_over).await.is_err()
        {
            tracing::warn!("timed out waiting for another controller to take over leadership");
        }
    }

    /// Stops acknowledging batches, and waits up to `timeout` until the metadata log has those that were acknowledged.
    pub async fn withdraw(&self, timeout: Duration) {
        let (waiter, committed) = oneshot::channel();
        if self.commands.send(Command::Withdraw(waiter)).is_ok()
            && tokio::time::timeout(timeout, committed).await.is_err()
        {
            tracing::info!("timed out waiting for the last metadata batches to be committed");
        }
    }

    /// Signals the thread to stop; [`QuorumThread::join`](super::QuorumThread::join) waits for it.
    pub fn stop(&self) {
        self.space.stop();
        let _ = self.commands.send(Command::Stop);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thread_is_busy_until_it_first_waits() {
        let flag = BusyFlag::new(Clock::start());
        assert!(flag.busy_period().is_some());

        flag.set(false);
        assert_eq!((flag.busy_period(), flag.elapsed()), (None, Duration::ZERO));
    }
}
