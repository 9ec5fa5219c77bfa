//! The controller's core: activates, accepts requests, batches records and releases responses.
//!
//! The sibling modules handle the individual requests.

mod crashes;
mod timers;
mod unregister;

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use ottla_types::{BrokerEpoch, ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset, WallTime};

use super::ControllerConfig;
use super::crash_detector::CrashDetector;
use super::dispatch::{SplitPolicy, split_policy};
use super::election_hints::ElectionHints;
use super::op::{ControllerOperation, RECORDS_MAX};
use super::quotas::Allowance;
use super::recovery::{ReplicaLog, UncleanRecoveries};
use super::request::{ApiError, ConfigRules, Request, Response, Token};
use super::rng::Rng;
use super::session::BrokerSessions;
use crate::bootstrap::Bootstrap;
use crate::features::{Feature, MetadataVersion};
use crate::generated::{
    AbortTransactionRecord, BeginTransactionRecord, ConfigRecord, EndTransactionRecord,
};
use crate::image::{ClusterImage, ConfigKind};
use crate::record::Record;

/// Maximum total size of the record values in one batch: Kafka's `MAX_BATCH_SIZE_BYTES` minus some headroom.
const BATCH_BYTES_MAX: usize = 8 * 1024 * 1024 - 64 * 1024;

/// The state with which a controller becomes active, once its node is the quorum leader and the first batch of its
/// epoch is committed.
#[derive(Clone, Debug)]
pub struct Activation {
    /// The leader epoch.
    pub epoch: LeaderEpoch,
    /// All committed metadata; the log has no uncommitted records.
    pub image: ClusterImage,
    /// Offset of the next record.
    pub next_offset: Offset,
    /// The bootstrap records, for a cluster that has no metadata yet.
    pub bootstrap: Bootstrap,
    /// Level of `kraft.version`.
    pub kraft_version: i16,
    /// Brokers whose process is known to be dead: the previous incarnation of a combined node. The new incarnation can
    /// register without waiting for the old session to expire.
    pub dead: Vec<NodeId>,
}

/// Records to append as one batch.
#[derive(Clone, Debug, PartialEq)]
pub struct Proposal {
    /// The epoch in which the records were created; they must not be appended in any other.
    pub epoch: LeaderEpoch,
    /// Offset that the first record must get, because broker epochs in the records are derived from their offsets.
    pub base_offset: Offset,
    /// The record values; the keys are null.
    pub values: Vec<Bytes>,
}

/// An action that the caller must perform.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Append this batch. If that fails, resign and activate again.
    Propose(Proposal),
    /// Send a response.
    Respond {
        /// Identifies the request.
        token: Token,
        /// The response.
        response: Response,
    },
}

/// Controller statistics, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Whether this is the active controller.
    pub active: bool,
    /// Requests whose records are not committed yet.
    pub waiting: usize,
    /// Total number of requests.
    pub requests: u64,
    /// Number of broker sessions that expired because heartbeats stopped.
    pub expired_sessions: u64,
}

struct PendingResponse {
    /// The response is released when everything below this offset is committed.
    end: Offset,
    token: Token,
    response: Response,
}

/// Records for the next batch.
#[derive(Default)]
struct Batch {
    values: Vec<Bytes>,
    bytes: usize,
}

struct ActiveState {
    epoch: LeaderEpoch,
    /// All changes so far, committed or not.
    image: ClusterImage,
    next_offset: Offset,
    committed: Offset,
    /// Full batches, in order; they are proposed before `batch`.
    full_batches: VecDeque<Proposal>,
    batch: Batch,
    waiting: VecDeque<PendingResponse>,
    sessions: BrokerSessions,
    recoveries: UncleanRecoveries,
    hints: ElectionHints,
    kraft_version: i16,
    next_idle_record: Option<MonoTime>,
    next_balance: Option<MonoTime>,
    next_unclean_election: MonoTime,
    next_token_check: Option<MonoTime>,
}

/// The controller state machine: turns requests and timeouts into metadata records.
pub struct Controller {
    config: ControllerConfig,
    rules: Box<dyn ConfigRules>,
    rng: Rng,
    /// Voters of a static quorum; all must be registered before a feature level can change.
    static_voters: Vec<NodeId>,
    /// Wall-clock time, for delegation token lifetimes.
    wall_time: WallTime,
    idle_records_paused: bool,
    active: Option<ActiveState>,
    crashes: Option<CrashDetector>,
    outputs: VecDeque<Output>,
    last_token: u64,
    expired_sessions: u64,
    /// Brokers whose expired session the caller has not been notified of.
    newly_expired: BTreeSet<NodeId>,
}

impl Controller {
    /// Creates an inactive controller.
    pub fn new(config: ControllerConfig, rules: Box<dyn ConfigRules>) -> Self {
        let rng = Rng::new(config.seed);
        Self {
            config,
            rules,
            rng,
            static_voters: Vec::new(),
            idle_records_paused: false,
            wall_time: WallTime::default(),
            active: None,
            crashes: None,
            outputs: VecDeque::new(),
            last_token: 0,
            expired_sessions: 0,
            newly_expired: BTreeSet::new(),
        }
    }

    /// Whether this is the active controller.
    pub fn is_active(&self) -> bool {
        self.active.is_some()
    }

    /// The image with uncommitted changes; `None` if not active.
    pub fn image(&self) -> Option<&ClusterImage> {
        self.active.as_ref().map(|active| &active.image)
    }

    /// Offset of the next record; `None` if not active.
    pub fn next_offset(&self) -> Option<Offset> {
        self.active.as_ref().map(|active| active.next_offset)
    }

    /// Replaces the config rules after this node's own configs have changed.
    pub fn set_rules(&mut self, rules: Box<dyn ConfigRules>) {
        self.rules = rules;
    }

    /// Sets the voters of a static quorum. Until all of them have registered, no feature level can
    /// change, because an unregistered one may not support the new level.
    pub fn set_static_voters(&mut self, voters: Vec<NodeId>) {
        self.static_voters = voters;
    }

    /// Sets the wall-clock time; call it before handling a request or a timeout. Only delegation tokens need it.
    pub fn set_wall_time(&mut self, now: WallTime) {
        self.wall_time = now;
    }

    /// Skips the offsets of control records that the quorum appended after all proposed batches; the next record gets
    /// offset `next`.
    pub fn skip_to(&mut self, next: Offset) {
        let Some(active) = &mut self.active else { return };
        let proposed = active.full_batches.is_empty() && active.batch.values.is_empty();
        assert!(proposed, "earlier records have not been proposed yet");
        assert!(active.next_offset <= next, "the next offset must not move backwards");
        // If all proposals are committed, count the skipped offsets as committed too: no response depends on them.
        if active.committed == active.next_offset {
            active.committed = next;
        }
        active.next_offset = next;
    }

    /// Sets the finalized level of `kraft.version`.
    pub fn set_kraft_version(&mut self, level: i16) {
        if let Some(active) = &mut self.active {
            active.kraft_version = level;
        }
    }

    /// Becomes the active controller. Writes the bootstrap records if the log is empty, or aborts a metadata
    /// transaction that the previous leader left open.
    pub fn activate(&mut self, now: MonoTime, activation: Activation) {
        assert!(self.active.is_none(), "the controller is already active");
        let Activation { epoch, image, next_offset, bootstrap, kraft_version, dead } = activation;
        assert!(image.end() <= next_offset, "the image is ahead of the log end offset");

        let mut sessions = BrokerSessions::new(self.config.session_timeout);
        for broker in image.brokers().values() {
            sessions.register(broker.id, broker.fenced);
            if !broker.fenced {
                let may_be_alive = !dead.contains(&broker.id);
                sessions.inherit_session(broker.id, broker.epoch, now, may_be_alive);
            }
        }

        // The previous controller may have deferred an election.
        let mut unclean_election_delay = self.config.unclean_interval;
        if !image.indexes().leaderless().is_empty() {
            unclean_election_delay = unclean_election_delay.min(self.config.session_timeout);
        }

        self.active = Some(ActiveState {
            epoch,
            image,
            next_offset,
            committed: next_offset,
            full_batches: VecDeque::new(),
            batch: Batch::default(),
            waiting: VecDeque::new(),
            sessions,
            recoveries: UncleanRecoveries::default(),
            hints: ElectionHints::default(),
            kraft_version,
            next_idle_record: self.config.idle_interval.map(|wait| now.after(wait)),
            next_balance: self.config.balance_interval.map(|wait| now.after(wait)),
            next_unclean_election: now.after(unclean_election_delay),
            next_token_check: self.config.token_check_interval().map(|wait| now.after(wait)),
        });
        self.activate_crash_detection(now);

        let version = bootstrap.metadata_version();
        let done = self.run_operation(now, version, SplitPolicy::Never, |op| {
            op.write_activation_records(&bootstrap);
            Ok(Response::Done)
        });
        assert!(done.is_ok(), "the bootstrap records were rejected");
    }

    /// Stops being the active controller: pending requests fail with NOT_CONTROLLER, and uncommitted changes are
    /// dropped. Does nothing if not active.
    pub fn resign(&mut self) {
        let Some(active) = self.active.take() else { return };
        self.crashes.iter_mut().for_each(CrashDetector::on_resignation);
        for waiting in active.waiting {
            let response = Response::Refused(not_controller_error());
            self.outputs.push_back(Output::Respond { token: waiting.token, response });
        }
    }

    /// Handles a request; [`Self::poll_output`] returns the response with this token.
    pub fn handle(&mut self, now: MonoTime, request: Request) -> Token {
        self.handle_with_quota(now, request, &mut Allowance::default())
    }

    /// Like [`Self::handle`], for a client with a controller mutation quota; the request's usage is charged to
    /// `allowance`.
    pub fn handle_with_quota(
        &mut self,
        now: MonoTime,
        request: Request,
        allowance: &mut Allowance,
    ) -> Token {
        self.last_token += 1;
        let token = Token(self.last_token);

        if matches!(request, Request::Heartbeat(_)) {
            // The response grants a lease. After a pause, only a commit shows that this is still the active controller.
            self.write_due_idle_record(now);
        }

        if self.active.is_none() {
            let response = Response::Refused(not_controller_error());
            self.outputs.push_back(Output::Respond { token, response });
            return token;
        }

        let response = self.run_request(now, request, allowance).unwrap_or_else(Response::Refused);
        self.respond_when_committed(token, response);
        token
    }

    /// Updates the broker sessions that the request concerns, and runs it. The controller must be active.
    fn run_request(
        &mut self,
        now: MonoTime,
        request: Request,
        allowance: &mut Allowance,
    ) -> Result<Response, ApiError> {
        match &request {
            Request::Heartbeat(heartbeat) => {
                let node = heartbeat.node;
                let active =
                    self.active.as_mut().expect("only the active controller runs requests");
                active.sessions.renew(node, heartbeat.epoch, now);
                let fences_itself = heartbeat.want_fence && active.image.is_active(node);

                let response = self.dispatch_with_quota(now, request, allowance);
                if fences_itself {
                    // This comes last, because the broker must also apply the records that have just fenced it.
                    self.require_catch_up(node);
                }
                response
            }
            Request::RegisterBroker(registration) => {
                // A session of the broker's previous process would make the registration a duplicate.
                self.fence_if_restarted(now, registration);
                self.dispatch_with_quota(now, request, allowance)
            }
            _ => self.dispatch_with_quota(now, request, allowance),
        }
    }

    /// Runs a request as one operation, and charges its usage to `allowance`.
    fn dispatch_with_quota(
        &mut self,
        now: MonoTime,
        request: Request,
        allowance: &mut Allowance,
    ) -> Result<Response, ApiError> {
        let split = split_policy(&request);
        self.run_operation(now, MetadataVersion::LATEST, split, |op| {
            op.allowance = *allowance;
            let response = op.dispatch(request);
            *allowance = op.allowance;
            response
        })
    }

    /// Holds a response until all changes so far are committed, even if it has no records of its own. This includes
    /// rejections, which may be based on uncommitted changes that could still be lost.
    fn respond_when_committed(&mut self, token: Token, response: Response) {
        let active =
            self.active.as_mut().expect("the controller stays active while it handles a request");
        active.waiting.push_back(PendingResponse { end: active.next_offset, token, response });
        self.release_responses();
    }

    /// Stores a broker's log reports for leaderless partitions. Call it right before handling the heartbeat that
    /// carried them; handling that heartbeat elects leaders from the reports.
    pub fn report_logs(
        &mut self,
        now: MonoTime,
        broker: (NodeId, BrokerEpoch),
        logs: Vec<ReplicaLog>,
    ) {
        if let Some(active) = &mut self.active {
            let (node, epoch) = broker;
            active.recoveries.add_reports(&active.image, now, node, epoch, logs);
        }
    }

    /// Marks everything below `end` as committed.
    pub fn mark_committed(&mut self, end: Offset) {
        let Some(active) = &mut self.active else { return };
        assert!(end <= active.next_offset, "the committed offset is beyond the next offset");
        active.committed = active.committed.max(end);
        self.release_responses();
    }

    /// Replaces the controller's image with a clone of `committed` if that has all of the controller's records. The two
    /// then share their memory; otherwise the node holds all metadata twice.
    pub fn share_committed_image(&mut self, committed: &ClusterImage) {
        let Some(active) = &mut self.active else { return };
        if (committed.end(), committed.epoch()) == (active.next_offset, active.epoch) {
            // As in Kafka, a quota may be NaN, which is not equal to itself.
            let has_nan =
                || committed.quotas().values().any(|all| all.values().any(|it| it.is_nan()));
            debug_assert!(
                active.image == *committed || has_nan(),
                "the log differs from the controller's image"
            );
            active.image = committed.clone();
        }
    }

    /// Pauses or resumes the no-op records that an idle controller writes.
    pub fn pause_idle_records(&mut self, paused: bool) {
        self.idle_records_paused = paused;
    }

    /// Returns the next output. All changes since the last call are proposed as one batch, if they fit.
    pub fn poll_output(&mut self) -> Option<Output> {
        if let Some(active) = &mut self.active {
            let full = active.full_batches.pop_front();
            if let Some(proposal) = full.or_else(|| active.take_batch(0)) {
                return Some(Output::Propose(proposal));
            }
        }
        self.outputs.pop_front()
    }

    /// Returns statistics for metrics.
    pub fn stats(&self) -> Stats {
        Stats {
            active: self.active.is_some(),
            waiting: self.active.as_ref().map_or(0, |active| active.waiting.len()),
            requests: self.last_token,
            expired_sessions: self.expired_sessions,
        }
    }

    /// Runs an internal operation, which may be split across batches and cannot fail.
    fn run_internal_operation<T: Default>(
        &mut self,
        now: MonoTime,
        operation: impl FnOnce(&mut ControllerOperation<'_>) -> T,
    ) -> T {
        let mut result = T::default();
        let done = self.run_operation(now, MetadataVersion::LATEST, SplitPolicy::Allowed, |op| {
            result = operation(op);
            Ok(Response::Done)
        });
        assert!(done.is_ok(), "an internal controller operation was rejected");
        result
    }

    /// Runs one operation on the uncommitted image, and adds its records to the next batch.
    /// `fallback_version` applies while the image has no metadata version. After an error, the image is unchanged.
    fn run_operation(
        &mut self,
        now: MonoTime,
        fallback_version: MetadataVersion,
        split: SplitPolicy,
        operation: impl FnOnce(&mut ControllerOperation<'_>) -> Result<Response, ApiError>,
    ) -> Result<Response, ApiError> {
        let active = self.active.as_mut().expect("only the active controller runs operations");
        let mut op = ControllerOperation {
            image: active.image.clone(),
            records: Vec::new(),
            base_offset: active.next_offset,
            version: active.image.metadata_version().unwrap_or(fallback_version),
            now,
            wall_time: self.wall_time,
            config: &self.config,
            rules: self.rules.as_ref(),
            sessions: &mut active.sessions,
            recoveries: &mut active.recoveries,
            hints: &mut active.hints,
            rng: &mut self.rng,
            kraft_version: active.kraft_version,
            static_voters: &self.static_voters,
            allowance: Allowance::default(),
            inherited_configs: RefCell::default(),
        };

        let response = operation(&mut op)?;
        let ControllerOperation { image, records, version, .. } = op;
        if records.is_empty() {
            return Ok(response);
        }

        let mut values = Vec::with_capacity(records.len());
        for record in &records {
            values.push(encode(record)?);
        }

        let bytes: usize = values.iter().map(Bytes::len).sum();
        let exceeds_batch = values.len() > RECORDS_MAX || bytes > BATCH_BYTES_MAX;
        let must_be_atomic = split != SplitPolicy::Allowed;
        if exceeds_batch && must_be_atomic {
            if split == SplitPolicy::Never || !version.supports_transactions() {
                let text = "Unable to perform excessively large batch operation.";
                return Err(ApiError::new(ErrorCode::PolicyViolation, text));
            }
            // The transaction hides partial results from readers; if this controller fails midway, the next one aborts
            // it.
            let name = Some("Large request".into());
            values.insert(0, encode(&Record::new(BeginTransactionRecord { name }))?);
            values.push(encode(&Record::new(EndTransactionRecord {}))?);
        }

        active.image = image;
        active.next_offset = active.next_offset.plus(values.len() as u64);
        active.next_idle_record = self.config.idle_interval.map(|wait| now.after(wait));
        active.append(values);
        Ok(response)
    }

    fn release_responses(&mut self) {
        let Some(active) = &mut self.active else { return };
        while active.waiting.front().is_some_and(|waiting| waiting.end <= active.committed) {
            let Some(PendingResponse { token, response, .. }) = active.waiting.pop_front() else {
                return;
            };
            self.outputs.push_back(Output::Respond { token, response });
        }
    }
}

impl ActiveState {
    /// Adds an operation's records to the batch; they are split only if they do not fit in a single batch.
    fn append(&mut self, values: Vec<Bytes>) {
        let bytes: usize = values.iter().map(Bytes::len).sum();
        let mut remaining = values.len();
        if !self.batch.can_fit(remaining, bytes) {
            let batch = self.take_batch(remaining);
            self.full_batches.extend(batch);
        }
        for value in values {
            if !self.batch.can_fit(1, value.len()) {
                let batch = self.take_batch(remaining);
                self.full_batches.extend(batch);
            }
            self.batch.bytes += value.len();
            self.batch.values.push(value);
            remaining -= 1;
        }
    }

    /// Takes the current batch as a proposal. `remaining` is the number of records that `next_offset` already counts
    /// but that are not in a batch yet.
    fn take_batch(&mut self, remaining: usize) -> Option<Proposal> {
        if self.batch.values.is_empty() {
            return None;
        }
        let values = std::mem::take(&mut self.batch).values;
        let distance_to_next = (values.len() + remaining) as u64;
        let base_offset = Offset(self.next_offset.0 - distance_to_next);
        Some(Proposal { epoch: self.epoch, base_offset, values })
    }
}

impl Batch {
    fn can_fit(&self, records: usize, bytes: usize) -> bool {
        self.values.len() + records <= RECORDS_MAX && self.bytes + bytes <= BATCH_BYTES_MAX
    }
}

impl ControllerOperation<'_> {
    fn write_activation_records(&mut self, bootstrap: &Bootstrap) {
        if self.image.in_transaction() {
            self.push_v0(AbortTransactionRecord { reason: Some("Controller failover".into()) });
        }

        if self.image.metadata_version().is_some() {
            return;
        }

        let transactional = self.version.supports_transactions();
        if transactional {
            self.push_v0(BeginTransactionRecord { name: Some("Bootstrap records".into()) });
        }
        for record in bootstrap.records() {
            self.push(record);
        }

        if bootstrap.level(Feature::EligibleLeaderReplicas.name()) > 0 {
            let value = self.static_min_isr();
            self.push(Record::new(ConfigRecord {
                resource_type: ConfigKind::Broker.code(),
                resource_name: "".into(),
                name: "min.insync.replicas".into(),
                value: Some(value.into()),
            }));
        }

        if transactional {
            self.push_v0(EndTransactionRecord {});
        }
    }
}

/// Encodes a record value. A string in a request can be too long for a record, in which case the client gets an error.
fn encode(record: &Record) -> Result<Bytes, ApiError> {
    let error = |error: ottla_codec::EncodeError| {
        ApiError::new(
            ErrorCode::InvalidRequest,
            format!("Failed to encode a metadata record: {error}"),
        )
    };
    record.encode().map_err(error)
}

fn not_controller_error() -> ApiError {
    ApiError::new(ErrorCode::NotController, "No controller appears to be active.")
}
