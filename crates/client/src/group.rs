//! A consumer group member: the subscribed topics' partitions are divided among the members of the group.
//!
//! [`GroupConsumer::poll`] sends the heartbeats, so a member that does not poll within the session timeout is removed.
//! Only offsets of records from earlier polls are committed, which gives at-least-once delivery. Coordinator requests
//! run in [`tasks`], so that polls return on time even if the coordinator does not respond.

mod assign;
mod classic;
mod consumer_protocol;
mod listener;
mod member;
mod sticky;
mod tasks;

use std::sync::Arc;
use std::time::Duration;

use ottla_codec::Str;
use ottla_types::{ErrorCode, Offset, PartitionIndex};
use tokio::time::Instant;

use crate::admin::OffsetSpec;
use crate::client::{Client, CoordinatorType};
use crate::consumer::{
    ConsumedRecord, Consumer, ConsumerOptions, ConsumerStats, EndOffsets, PositionReset,
};
use crate::coordinator::Coordinator;
use crate::error::{BrokerError, ClientError};
use crate::retry::{Retrier, RetryPolicy};
use crate::waits::PendingOperation;
use classic::MetadataSnapshot;
use consumer_protocol::TopicIds;
pub(crate) use consumer_protocol::new_member_id;
use listener::Listener;
pub use listener::RebalanceEvent;
pub(crate) use member::group_offsets_by_topic;
use member::{Member, Offsets, Partitions};
use tasks::Tasks;

/// The rebalance protocol of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupProtocol {
    /// The classic protocol with the `range` assignor: all members stop consuming during a rebalance.
    #[default]
    Eager,
    /// The classic protocol with the `cooperative-sticky` assignor: only partitions that change owner are paused
    /// (KIP-429).
    Cooperative,
    /// The coordinator computes the assignment, and sets the session timeout and heartbeat interval (KIP-848, since
    /// Kafka 4.0).
    Consumer,
    /// Like [`Eager`](Self::Eager), with the `roundrobin` assignor.
    RoundRobin,
    /// Like [`Eager`](Self::Eager), with the `sticky` assignor: members get their previous partitions back if the
    /// balance allows it.
    Sticky,
}

impl GroupProtocol {
    /// Whether a member revokes all its partitions before it rejoins.
    fn is_eager(self) -> bool {
        matches!(self, Self::Eager | Self::RoundRobin | Self::Sticky)
    }
}

/// A member's consumed offsets and group metadata, for [`Producer::send_offsets`](crate::Producer::send_offsets).
#[derive(Clone, Debug)]
pub struct GroupPosition {
    pub(crate) group: Arc<str>,
    pub(crate) member_id: Str,
    pub(crate) instance_id: Option<Str>,
    pub(crate) generation: i32,
    pub(crate) offsets: Offsets,
}

/// Options of a group member.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupOptions {
    /// How long the coordinator waits for a heartbeat before it removes the member.
    pub session_timeout: Duration,
    /// How long the coordinator waits for this member in a rebalance, and how long the member keeps sending heartbeats
    /// without a poll (`max.poll.interval.ms`).
    pub rebalance_timeout: Duration,
    /// The heartbeat interval.
    pub heartbeat_interval: Duration,
    /// The auto-commit interval; with `None`, only [`GroupConsumer::commit`] commits.
    pub commit_interval: Option<Duration>,
    /// The rebalance protocol.
    pub protocol: GroupProtocol,
    /// Also subscribes to all topics, including new ones, whose full name matches this regular expression (RE2).
    pub pattern: Option<String>,
    /// Makes this a static member (`group.instance.id`, KIP-345): if it restarts within the session timeout, it gets its
    /// partitions back without a rebalance. The id must be unique in the group.
    pub instance_id: Option<String>,
    /// The server-side assignor to ask for with [`GroupProtocol::Consumer`] (`group.remote.assignor`).
    pub remote_assignor: Option<String>,
}

impl Default for GroupOptions {
    fn default() -> Self {
        Self {
            session_timeout: Duration::from_secs(45),
            rebalance_timeout: Duration::from_secs(300),
            heartbeat_interval: Duration::from_secs(3),
            commit_interval: Some(Duration::from_secs(5)),
            protocol: GroupProtocol::default(),
            pattern: None,
            instance_id: None,
            remote_assignor: None,
        }
    }
}

/// A member of a consumer group.
#[derive(Debug)]
pub struct GroupConsumer {
    consumer: Consumer,
    reset: OffsetSpec,
    member: Arc<Member>,
    state: MemberState,
    /// The generation or member epoch of the assignment in use. The one in `member` may already be newer.
    generation: i32,
    owned: Partitions,
    /// Owned partitions whose committed offsets have not been fetched yet.
    awaiting_offsets: Partitions,
    committed: Offsets,
    /// Offsets of revoked partitions. They are committed before a heartbeat or join reports the revocation.
    revoked_offsets: Offsets,
    snapshot: MetadataSnapshot,
    topic_ids: TopicIds,
    rebalances: u64,
    tasks: Tasks,
    listener: Listener,
    /// Set once another member has taken over the instance id. Rejoining would fence that member in turn.
    fenced_by: Option<BrokerError>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MemberState {
    /// The member must join. With a cooperative assignor it keeps consuming its partitions in the meantime.
    Unjoined,
    Joining,
    Stable,
}

impl GroupConsumer {
    /// Creates a member of `group` that subscribes to `topics`; it joins on the first poll. Partitions without a
    /// committed offset start at `consumer.reset`.
    pub fn new(
        client: Client,
        group: impl Into<String>,
        topics: Vec<String>,
        consumer: ConsumerOptions,
        options: GroupOptions,
    ) -> Self {
        let coordinator = Coordinator::new(client.clone(), CoordinatorType::Group, &group.into());
        Self {
            reset: consumer.reset.unwrap_or(OffsetSpec::Latest),
            member: Member::new(coordinator, topics, options, consumer.rack.as_deref()),
            consumer: Consumer::new(client, consumer),
            state: MemberState::Unjoined,
            generation: 0,
            owned: Partitions::new(),
            awaiting_offsets: Partitions::new(),
            committed: Offsets::new(),
            revoked_offsets: Offsets::new(),
            snapshot: MetadataSnapshot::default(),
            topic_ids: TopicIds::new(),
            rebalances: 0,
            tasks: Tasks::new(),
            listener: Listener::default(),
            fenced_by: None,
        }
    }

    /// Sets a callback for assignment changes. It runs inside this member's calls, such as [`Self::poll`], and learns of
    /// a revocation before the coordinator does.
    pub fn set_rebalance_listener(
        &mut self,
        listener: impl FnMut(RebalanceEvent) + Send + Sync + 'static,
    ) {
        self.listener = Listener(Some(Box::new(listener)));
    }

    /// The last offset that this member has committed or fetched for a partition that it owns.
    pub fn committed_offset(&self, topic: &str, partition: PartitionIndex) -> Option<Offset> {
        self.committed.get(&(topic.to_owned(), partition)).map(|(offset, _)| *offset)
    }

    /// See [`Consumer::stats`].
    pub fn stats(&self) -> ConsumerStats {
        self.consumer.stats()
    }

    /// See [`Consumer::take_resets`].
    pub fn take_resets(&mut self) -> Vec<PositionReset> {
        self.consumer.take_resets()
    }

    /// Like [`Consumer::lag`], for this member's partitions.
    pub fn lag(&self) -> u64 {
        self.consumer.lag()
    }

    /// The number of assignments this member has received.
    pub fn rebalances(&self) -> u64 {
        self.rebalances
    }

    /// The uncommitted offsets of the records returned so far, for a transaction to commit. A poll may revoke
    /// partitions, so the transaction must complete before the next poll.
    pub fn position(&self) -> GroupPosition {
        GroupPosition {
            group: Arc::clone(&self.member.coordinator.key),
            member_id: self.member.membership().id.clone(),
            instance_id: self.member.instance_id(),
            generation: self.generation,
            offsets: self.uncommitted_offsets(),
        }
    }

    /// Seeks back to the group's committed offsets, as required after an aborted transaction.
    pub fn rewind_to_committed(&mut self) {
        self.consumer.unassign_all();
        self.committed.clear();
        self.awaiting_offsets = self.owned.clone();
        self.tasks.cancel_offset_fetch();
    }

    /// This member's partitions with their next offsets.
    pub fn positions(&self) -> impl Iterator<Item = (&str, PartitionIndex, Offset)> {
        self.consumer.positions()
    }

    /// Whether this client is a member and has read all its partitions to the end.
    pub fn is_at_end(&self) -> bool {
        self.is_consuming() && self.consumer.is_at_end()
    }

    /// Like [`Consumer::fetch_end_offsets`], for this member's partitions.
    ///
    /// # Errors
    /// See [`Consumer::fetch_end_offsets`].
    pub async fn fetch_end_offsets(&self) -> Result<EndOffsets, ClientError> {
        self.consumer.fetch_end_offsets().await
    }

    /// Like [`Consumer::has_read_up_to`]; false while this client is not a member.
    pub fn has_read_up_to(&self, ends: &EndOffsets) -> bool {
        self.is_consuming() && self.consumer.has_read_up_to(ends)
    }

    /// Like [`Consumer::fetch_stall`], for this member's partitions.
    pub fn fetch_stall(&self) -> Option<PendingOperation> {
        self.consumer.fetch_stall()
    }

    /// Reads records like [`Consumer::poll`], and maintains the group membership. The records from the previous call
    /// are considered processed, so their offsets may be committed. Returns no records if the assignment has changed.
    ///
    /// # Errors
    /// Fails if the group rejects this member, the coordinator is not found in time
    /// ([`ClientOptions::api_timeout`](crate::ClientOptions::api_timeout)), or [`Consumer::poll`] fails. The next call
    /// starts over, except after `FENCED_INSTANCE_ID`, which is permanent.
    pub async fn poll(&mut self, timeout: Duration) -> Result<Vec<ConsumedRecord>, ClientError> {
        let deadline = Instant::now() + timeout;
        self.check_not_fenced()?;

        let rebalances_before = self.rebalances;
        loop {
            while let Some(result) = self.tasks.try_next() {
                self.handle_task_result(result)?;
            }

            let wake_at = self.spawn_due_tasks().map_or(deadline, |due| due.min(deadline));
            if rebalances_before != self.rebalances && self.is_consuming() {
                return Ok(Vec::new());
            }

            let timeout = wake_at.saturating_duration_since(Instant::now());
            tokio::select! {
                biased;
                Some(result) = self.tasks.next() => self.handle_task_result(result)?,
                records = self.consumer.poll(timeout) => {
                    let is_interrupted = wake_at < deadline && wake_at <= Instant::now();
                    if !is_interrupted || !records.as_ref().is_ok_and(Vec::is_empty) {
                        *self.member.last_poll() = Instant::now();
                        return records;
                    }
                }
            }
        }
    }

    /// Seeks back to a record that was returned but not processed, so that its offset is not committed.
    pub fn rewind(&mut self, topic: &str, partition: PartitionIndex, to: Offset) {
        let is_ahead =
            |(name, index, next): (&str, _, _)| name == topic && index == partition && to < next;
        if self.consumer.positions().any(is_ahead) {
            self.consumer.assign(topic, partition, to);
        }
    }

    /// Commits the offsets of all records returned so far. Retries until
    /// [`ClientOptions::api_timeout`](crate::ClientOptions::api_timeout), even while no broker is reachable.
    ///
    /// # Errors
    /// Fails if the coordinator rejects the commit or does not respond in time. A rebalance is not an error.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        self.check_not_fenced()?;
        let member = Arc::clone(&self.member);
        let what = format!("committing the offsets of group {}", member.coordinator.key);
        let policy = RetryPolicy { missing_topic: false, outage: true };
        let mut retrier = Retrier::new(&member.coordinator.client, &what, policy);

        loop {
            // Cancel any in-flight auto-commit, so that its older offsets do not overwrite the ones committed here.
            self.tasks.cancel_commit();
            retrier.run(self.finish_join()).await?;

            let mut offsets = self.uncommitted_offsets();
            offsets.extend(self.revoked_offsets.clone());
            if offsets.is_empty() {
                return Ok(());
            }

            let Err(error) = retrier.run(member.commit(&offsets)).await else {
                self.committed.extend(offsets);
                return Ok(());
            };
            match &error {
                // A concurrent heartbeat has bumped the member epoch.
                ClientError::Refused(rejection)
                    if rejection.code == ErrorCode::StaleMemberEpoch =>
                {
                    let is_transient = true;
                    retrier.back_off_if(error, is_transient).await?
                }
                ClientError::Refused(rejection) if !rejection.code.retriable() => {
                    return self.handle_coordinator_error(error);
                }
                _ => retrier.back_off(error).await?,
            }
        }
    }

    /// Waits for a join in progress, because the coordinator rejects commits from a joining member.
    async fn finish_join(&mut self) -> Result<(), ClientError> {
        while self.state == MemberState::Joining
            && !self.uncommitted_offsets().is_empty()
            && let Some(result) = self.tasks.next().await
        {
            self.handle_task_result(result)?;
        }
        Ok(())
    }

    /// Commits and leaves the group, so that the other members need not wait for the session timeout.
    ///
    /// A static member keeps its partitions until its session expires, so that it can restart without a rebalance.
    ///
    /// # Errors
    /// See [`Self::commit`].
    pub async fn leave(mut self) -> Result<(), ClientError> {
        let committed = match self.member.options.commit_interval {
            Some(_) => self.commit().await,
            None => Ok(()),
        };

        // Stop the tasks first, so that none of them rejoins the group after the member has left.
        self.tasks.shutdown().await;
        self.listener.notify_removed(RebalanceEvent::Revoked, &self.owned);

        // Leave even after a rejected commit, which would otherwise block the partitions and the instance id.
        let is_reachable = !committed.as_ref().is_err_and(ClientError::is_connection_failure);
        if is_reachable && self.fenced_by.is_none() && !self.member.membership().id.is_empty() {
            let leave = async {
                match self.member.options.protocol {
                    GroupProtocol::Consumer => consumer_protocol::leave(&self.member).await,
                    _ if self.member.options.instance_id.is_some() => Ok(()),
                    _ => classic::leave(&self.member).await,
                }
            };
            // If the coordinator is unreachable, it removes the member when the session expires.
            let _ = tokio::time::timeout(LEAVE_TIMEOUT, leave).await;
        }

        committed
    }

    fn check_not_fenced(&self) -> Result<(), BrokerError> {
        self.fenced_by.clone().map_or(Ok(()), Err)
    }

    /// Whether this client has joined the group and fetched the committed offsets of its partitions.
    fn is_consuming(&self) -> bool {
        self.state == MemberState::Stable && self.awaiting_offsets.is_empty()
    }

    /// Offsets that were consumed but not committed.
    fn uncommitted_offsets(&self) -> Offsets {
        let positions = self
            .consumer
            .positions_with_epochs()
            .map(|(topic, index, next)| ((topic.to_owned(), index), next));
        positions.filter(|(partition, next)| self.committed.get(partition) != Some(next)).collect()
    }
}

/// Timeout of the request to leave the group.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
