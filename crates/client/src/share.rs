//! A share group member (KIP-932): it acquires records and acknowledges each of them.
//!
//! A background task sends the heartbeats. Each leader has a [`ShareSession`] on a dedicated connection, with one
//! request at a time. Dropping a session closes the connection, and the leader releases the records that are still
//! acquired.

mod heartbeat;
mod session;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_codec::Str;
use ottla_record::DecompressLimits;
use ottla_types::{ErrorCode, NodeId};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::client::{Client, CoordinatorType};
use crate::consumer::ConsumedRecord;
use crate::coordinator::Coordinator;
use crate::error::{BrokerError, ClientError};
use crate::group::new_member_id;
use heartbeat::Assignment;
use session::{ExchangeOutcome, PendingAcks, ShareSession, TopicIdPartition};

/// Backoff before retrying a leader after a failure.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// Options of a share consumer.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ShareOptions {
    /// The number of records requested from each leader (`max.poll.records`).
    pub max_records: u32,
    /// Whether `max_records` is a strict limit rather than rounded up to a batch boundary
    /// (`share.acquire.mode=record_limit`).
    pub is_record_limit: bool,
    /// Maximum bytes per leader, unless the first batch is larger.
    pub max_bytes: u32,
    /// How long a leader waits for records.
    pub max_wait: Duration,
    /// Decompression limits.
    pub limits: DecompressLimits,
}

impl Default for ShareOptions {
    fn default() -> Self {
        let max_wait = Duration::from_millis(500);
        let limits = DecompressLimits::default();
        Self { max_records: 500, is_record_limit: false, max_bytes: 50 << 20, max_wait, limits }
    }
}

/// The acknowledgement type for a record; the discriminants are Kafka's wire codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Acknowledgement {
    /// The record was processed.
    Accept = 1,
    /// The record should be redelivered.
    Release = 2,
    /// The record cannot be processed, and is never redelivered.
    Reject = 3,
    /// Extends the record's acquisition lock (since Kafka 4.2). The record must still be acknowledged later.
    Renew = 4,
}

/// A record that this member has acquired.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SharedRecord {
    /// The record.
    pub record: ConsumedRecord,
    /// The delivery count, including this delivery.
    pub deliveries: u16,
    leader: NodeId,
    partition_id: TopicIdPartition,
}

/// State shared by a member's tasks.
#[derive(Debug)]
struct Member {
    coordinator: Coordinator,
    id: Str,
    topics: Vec<String>,
    options: ShareOptions,
}

/// A member of a share group.
///
/// An unacknowledged record is redelivered when its lock expires or the member is dropped. The member fetches only
/// during [`Self::poll`], but another leader's records may arrive after the poll has returned; they are kept for the
/// next poll.
#[derive(Debug)]
pub struct ShareConsumer {
    member: Arc<Member>,
    heartbeats: JoinSet<ClientError>,
    assignment: watch::Receiver<Assignment>,
    idle: BTreeMap<NodeId, ShareSession>,
    /// The leaders with an in-flight request, and whether that request carries acknowledgements.
    busy: BTreeMap<NodeId, bool>,
    requests: JoinSet<(ShareSession, ExchangeOutcome)>,
    unsent: BTreeMap<NodeId, PendingAcks>,
    received: Vec<SharedRecord>,
    /// Set if a request with acknowledgements has failed since the last commit.
    unconfirmed: Option<ClientError>,
    /// A permanent fetch error. It is returned by the next poll that has no records to return.
    failure: Option<ClientError>,
}

impl ShareConsumer {
    /// Joins `group` in the background. Must be called inside a tokio runtime.
    pub fn new(client: Client, group: &str, topics: Vec<String>, options: ShareOptions) -> Self {
        let coordinator = Coordinator::new(client, CoordinatorType::Group, group);
        let member = Arc::new(Member { coordinator, id: new_member_id(), topics, options });
        let (sender, assignment) = watch::channel(Vec::new());
        Self {
            heartbeats: JoinSet::from_iter([heartbeat::run(member.clone(), sender)]),
            member,
            assignment,
            idle: BTreeMap::new(),
            busy: BTreeMap::new(),
            requests: JoinSet::new(),
            unsent: BTreeMap::new(),
            received: Vec::new(),
            unconfirmed: None,
            failure: None,
        }
    }

    /// Sends the pending acknowledgements and waits for records; returns no records after the timeout. Cancel safe.
    ///
    /// # Errors
    /// Fails if the coordinator or a leader returns a permanent error, or records are invalid.
    pub async fn poll(&mut self, timeout: Duration) -> Result<Vec<SharedRecord>, ClientError> {
        let deadline = Instant::now() + timeout;
        while self.received.is_empty() {
            if let Some(error) = self.failure.take() {
                return Err(error);
            }

            let lookup = tokio::time::timeout_at(deadline, self.find_partition_leaders());
            let Ok(found) = lookup.await else { break };
            let (mut leaders, all_have_leaders) = found?;

            // A broker with pending acknowledgements gets a request even if there is nothing to fetch from it.
            for node in self.unsent.keys() {
                leaders.entry(*node).or_default();
            }
            for (node, to_fetch) in leaders {
                self.send(node, Some(to_fetch));
            }

            tokio::select! {
                biased;
                Some(Ok((session, outcome))) = self.requests.join_next() => self.handle_outcome(session, outcome),
                Ok(()) = self.assignment.changed() => {}
                ended = self.heartbeats.join_next() => return Err(heartbeat_error(ended)),
                () = sleep(RETRY_BACKOFF), if !all_have_leaders => {}
                () = sleep_until(deadline) => break,
            }
        }

        Ok(std::mem::take(&mut self.received))
    }

    /// Queues an acknowledgement for a record. The next poll or commit sends it.
    pub fn acknowledge(&mut self, record: &SharedRecord, acknowledgement: Acknowledgement) {
        let acks = self.unsent.entry(record.leader).or_default();
        acks.entry(record.partition_id)
            .or_default()
            .push((record.record.offset, acknowledgement as i8));
    }

    /// Sends the pending acknowledgements, and waits until the leaders have stored them.
    ///
    /// # Errors
    /// Fails if an acknowledgement since the last commit was not confirmed; its record may be redelivered.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        while !self.unsent.is_empty() || self.busy.values().any(|has_acks| *has_acks) {
            for node in Vec::from_iter(self.unsent.keys().copied()) {
                self.send(node, None);
            }
            let Some(Ok((session, outcome))) = self.requests.join_next().await else { break };
            self.handle_outcome(session, outcome);
        }
        self.unconfirmed.take().map_or(Ok(()), Err)
    }

    /// Commits, releases the unacknowledged records, and leaves the group.
    ///
    /// # Errors
    /// See [`Self::commit`].
    pub async fn close(mut self) -> Result<(), ClientError> {
        let committed = self.commit().await;
        self.heartbeats.shutdown().await;
        for session in std::mem::take(&mut self.idle).into_values() {
            session.close().await;
        }
        heartbeat::leave(&self.member).await;
        committed
    }

    /// The assigned partitions by leader, and whether all of them have a leader.
    async fn find_partition_leaders(
        &mut self,
    ) -> Result<(BTreeMap<NodeId, BTreeMap<TopicIdPartition, Arc<str>>>, bool), ClientError> {
        let assigned = self.assignment.borrow_and_update().clone();
        let mut leaders = BTreeMap::<_, BTreeMap<_, _>>::new();
        let mut all_have_leaders = true;
        for (topic, partition_id) in assigned {
            match self.member.coordinator.client.leader_id(&topic, partition_id.1).await {
                Ok(leader) => drop(leaders.entry(leader).or_default().insert(partition_id, topic)),
                Err(error) if error.is_retriable() || error.is_outage() => {
                    self.member.coordinator.client.forget_topic(&topic);
                    all_have_leaders = false;
                }
                Err(error) => return Err(error),
            }
        }
        Ok((leaders, all_have_leaders))
    }

    /// Starts a request to a leader unless one is in flight. It carries the pending acknowledgements, and also fetches
    /// if `to_fetch` is given.
    fn send(&mut self, node: NodeId, to_fetch: Option<BTreeMap<TopicIdPartition, Arc<str>>>) {
        if self.busy.contains_key(&node) {
            return;
        }
        let mut session =
            self.idle.remove(&node).unwrap_or_else(|| ShareSession::new(self.member.clone(), node));
        let acks = self.unsent.remove(&node).unwrap_or_default();
        self.busy.insert(node, !acks.is_empty());
        self.requests.spawn(async move {
            let outcome = session.acknowledge_and_fetch(acks, to_fetch).await;
            (session, outcome)
        });
    }

    fn handle_outcome(&mut self, session: ShareSession, outcome: ExchangeOutcome) {
        self.busy.remove(&session.node);
        self.idle.insert(session.node, session);
        self.received.extend(outcome.records);
        self.unconfirmed = self.unconfirmed.take().or(outcome.unconfirmed);
        self.failure = self.failure.take().or(outcome.failure);
    }
}

impl Member {
    fn group_id(&self) -> Str {
        Str::from(&*self.coordinator.key)
    }

    fn check_error_code(&self, code: i16, message: Option<&Str>) -> Result<(), BrokerError> {
        self.coordinator.check_error_code(code, message.map(Str::as_str))
    }
}

/// The error with which the heartbeat task ended. `ended` is `None` if an earlier poll has already returned that error.
fn heartbeat_error(ended: Option<Result<ClientError, tokio::task::JoinError>>) -> ClientError {
    match ended {
        Some(Ok(error)) => error,
        Some(Err(_)) | None => ClientError::Invalid(
            "the member is no longer in its group because of an earlier error".to_owned(),
        ),
    }
}

/// Whether the member can continue after this error from a leader or the coordinator.
fn is_transient(error: &ClientError) -> bool {
    use ErrorCode as E;
    let recoverable = [E::FencedMemberEpoch, E::UnknownMemberId, E::BrokerNotAvailable];
    error.is_retriable()
        || error.is_outage()
        || error.code().is_some_and(|code| recoverable.contains(&code))
}
