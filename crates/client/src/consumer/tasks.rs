//! A consumer's background tasks: fetches, metadata refreshes, offset lookups and position validation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_auth::Operation;
use ottla_protocol::{FetchResponse, fetch_response};
use ottla_types::{ErrorCode, NodeId, Offset, PartitionIndex, Uuid};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::records::read_partition;
use super::session::FetchOffsets;
use super::validation::Validation;
use super::{
    BlockedPartitions, ConsumedRecord, Consumer, FetchPosition, FetchState, PartitionKey,
    ResetCause, look_up_offset_once,
};
use crate::admin::OffsetSpec;
use crate::client::partition_range_message;
use crate::connect::ConnectionMode;
use crate::connection::Connection;
use crate::error::{BrokerError, ClientError};
use crate::metadata::TopicMetadata;
use crate::permission::{Requires as _, Resource};

#[derive(Debug)]
pub(super) enum TaskResult {
    Fetched {
        node: NodeId,
        elapsed: Duration,
        result: Result<Box<(Connection, FetchResponse)>, ClientError>,
    },
    Topic {
        name: Arc<str>,
        result: Result<TopicMetadata, ClientError>,
    },
    Offset {
        key: PartitionKey,
        result: Result<Offset, ClientError>,
    },
    Validated(Validation),
}

impl Consumer {
    /// Starts all tasks that are due and not running.
    pub(super) fn spawn_due_tasks(&mut self) -> Result<(), ClientError> {
        let mut by_leader: BTreeMap<NodeId, FetchOffsets> = BTreeMap::new();
        let topics = self.positions.keys().map(|(topic, _)| topic).chain(self.followed.keys());
        let mut topics: Vec<_> = topics.cloned().collect();
        topics.sort_unstable();
        topics.dedup();

        for topic in topics {
            let Some((metadata, is_expired)) = self.client.cached_topic(&topic) else {
                self.spawn_metadata_refresh(&topic);
                continue;
            };

            self.reset_if_recreated(&topic, &metadata);
            self.assign_new_partitions(&topic, &metadata);
            self.validate_positions(&topic, &metadata);
            if self.group_by_broker(&topic, &metadata, &mut by_leader)? || is_expired {
                self.spawn_metadata_refresh(&topic);
            }
        }

        for (leader, offsets) in by_leader {
            self.spawn_fetch(leader, offsets);
        }

        Ok(())
    }

    /// Adds a topic's fetchable partitions to `by_leader`, and starts the pending offset lookups. Returns true if the
    /// topic's metadata must be refreshed.
    fn group_by_broker(
        &mut self,
        topic: &Arc<str>,
        metadata: &TopicMetadata,
        by_leader: &mut BTreeMap<NodeId, FetchOffsets>,
    ) -> Result<bool, ClientError> {
        let first = PartitionIndex(0);
        let last = PartitionIndex(u32::MAX);
        let topic_keys = (Arc::clone(topic), first)..=(Arc::clone(topic), last);
        let positions: Vec<_> = self
            .positions
            .range(topic_keys)
            .map(|(key, position)| (key.clone(), *position))
            .collect();

        let mut needs_refresh = false;
        for (key, position) in positions {
            let index = metadata.partitions.binary_search_by_key(&key.1, |it| it.index);
            let Some(partition) = index.ok().and_then(|index| metadata.partitions.get(index))
            else {
                let message = Some(partition_range_message(topic, metadata.partitions.len()));
                let code = ErrorCode::UnknownTopicOrPartition;
                return Err(BrokerError { what: partition_name(&key), code, message }.into());
            };

            match (position.state, partition.leader) {
                (FetchState::Ready, Some(leader)) => {
                    self.add_to_fetch(key, &position, leader, by_leader)
                }
                (FetchState::Ready, None) => {
                    let code = ErrorCode::LeaderNotAvailable;
                    let rejection = BrokerError { what: partition_name(&key), code, message: None };
                    self.block_partitions(&[key], &rejection.into());
                    needs_refresh = true;
                }
                (FetchState::AwaitingMetadata, _) => needs_refresh = true,
                (FetchState::AwaitingReset(spec), _) => self.spawn_offset_lookup(key, spec),
                (FetchState::Resetting(_) | FetchState::Validating, _) => {}
            }
        }

        Ok(needs_refresh)
    }

    /// Adds a partition to the next fetch from its preferred replica or its leader, unless that broker is busy.
    fn add_to_fetch(
        &mut self,
        key: PartitionKey,
        position: &FetchPosition,
        leader: NodeId,
        by_broker: &mut BTreeMap<NodeId, FetchOffsets>,
    ) {
        let node = match position.preferred_replica {
            Some((preferred, until)) if Instant::now() < until => preferred,
            _ => leader,
        };
        let session = self.sessions.entry(node).or_default();
        if session.is_busy {
            return;
        }

        // Force a full fetch to learn the high watermark: an incremental one omits it if unchanged.
        if position.high_watermark.is_none() && session.requested.contains_key(&key) {
            session.is_stale = true;
        }
        by_broker.entry(node).or_default().insert(key, (position.next, position.validated_epoch));
    }

    /// Resets to the earliest offsets if a topic was deleted and recreated, because the old offsets are invalid.
    fn reset_if_recreated(&mut self, topic: &Arc<str>, metadata: &TopicMetadata) {
        let previous_id = self.topic_ids.insert(Arc::clone(topic), metadata.id);
        if previous_id
            .is_none_or(|previous_id| previous_id == metadata.id || previous_id == Uuid::ZERO)
        {
            return;
        }
        let count = metadata.partitions.len();
        let exists = |index: PartitionIndex| usize::try_from(index.0).is_ok_and(|it| it < count);
        self.positions.retain(|(name, index), _| name != topic || exists(*index));
        for (_, position) in self.positions.iter_mut().filter(|(key, _)| key.0 == *topic) {
            let is_resetting =
                matches!(position.state, FetchState::AwaitingReset(_) | FetchState::Resetting(_));
            // A position that has not been looked up yet loses nothing.
            if !is_resetting || position.reset_from.is_some() {
                position.reset_from = Some((ResetCause::TopicRecreated, position.next));
            }
            position.high_watermark = None;
            position.state = FetchState::AwaitingReset(OffsetSpec::Earliest);
        }
    }

    fn assign_new_partitions(&mut self, topic: &Arc<str>, metadata: &TopicMetadata) {
        let Some(count) = self.followed.get_mut(topic) else { return };
        for partition in metadata.partitions.iter().skip(*count) {
            let position =
                FetchPosition::new(Offset::ZERO, FetchState::AwaitingReset(OffsetSpec::Earliest));
            self.positions.entry((Arc::clone(topic), partition.index)).or_insert(position);
        }
        *count = metadata.partitions.len();
    }

    fn spawn_metadata_refresh(&mut self, topic: &Arc<str>) {
        if !self.refreshing_topics.insert(Arc::clone(topic)) {
            return;
        }
        let client = self.client.clone();
        let name = Arc::clone(topic);
        let backoff = self.backoff();
        self.tasks.spawn(async move {
            tokio::time::sleep(backoff).await;
            let result = client.refreshed_topic(&name, false).await;
            TaskResult::Topic { name, result }
        });
    }

    /// The delay before a request: zero unless partitions are blocked after an error.
    fn backoff(&self) -> Duration {
        if self.hindered.is_some() { RETRY_BACKOFF } else { Duration::ZERO }
    }

    fn spawn_offset_lookup(&mut self, key: PartitionKey, spec: OffsetSpec) {
        if let Some(position) = self.positions.get_mut(&key) {
            position.state = FetchState::Resetting(spec);
        }
        let client = self.client.clone();
        let backoff = self.backoff();
        self.tasks.spawn(async move {
            tokio::time::sleep(backoff).await;
            let result = look_up_offset_once(&client, &key.0, key.1, spec).await;
            TaskResult::Offset { key, result }
        });
    }

    fn spawn_fetch(&mut self, node: NodeId, offsets: FetchOffsets) {
        let client = self.client.clone();
        let session = self.sessions.entry(node).or_default();
        session.is_busy = true;
        let existing = session.connection.take().filter(|existing| !existing.is_closed());
        let request = session.build_request(offsets, &self.options);
        let timeout = client.options().connection.request_timeout + self.options.max_wait;

        self.tasks.spawn(async move {
            let start = Instant::now();
            let result = async {
                let connection = match existing {
                    Some(existing) => existing,
                    None => {
                        Box::pin(client.connect_to_node(node, ConnectionMode::Dedicated)).await?
                    }
                };
                let response = connection
                    .send_capped(&request, MAX_FETCH_VERSION_WITH_TOPIC_NAMES, timeout)
                    .await?;
                Ok(Box::new((connection, response)))
            };
            TaskResult::Fetched { node, result: result.await, elapsed: start.elapsed() }
        });
    }

    /// Handles the result of a task; returns records for a successful fetch.
    pub(super) fn handle_task_result(
        &mut self,
        finished: TaskResult,
    ) -> Result<Option<Vec<ConsumedRecord>>, ClientError> {
        match finished {
            TaskResult::Fetched { node, elapsed, result } => {
                self.handle_fetch_result(node, elapsed, result)
            }
            TaskResult::Topic { name, result } => {
                self.refreshing_topics.remove(&name);
                self.handle_metadata_result(&name, result)?;
                Ok(None)
            }
            TaskResult::Validated(validation) => self.handle_validation(validation).map(|()| None),
            TaskResult::Offset { key, result } => {
                self.handle_offset_result(key, result).map(|()| None)
            }
        }
    }

    fn handle_fetch_result(
        &mut self,
        node: NodeId,
        elapsed: Duration,
        result: Result<Box<(Connection, FetchResponse)>, ClientError>,
    ) -> Result<Option<Vec<ConsumedRecord>>, ClientError> {
        let session = self.sessions.entry(node).or_default();
        session.is_busy = false;

        match result.map(|fetched| *fetched) {
            Ok((connection, response)) => {
                session.connection = Some(connection);
                session.set_id(response.session_id);
                self.stats.fetches += 1;
                self.stats.fetch_time += elapsed;
                self.handle_fetch_response(node, response).map(Some)
            }
            Err(error) => {
                let requested: Vec<_> = session.requested.keys().cloned().collect();
                self.block_partitions(&requested, &error);
                // Do not return a retriable error: blocking the partitions triggers a metadata refresh, and if no
                // broker is reachable, the caller gets that refresh's error.
                if error.is_retriable_at_leader() { Ok(None) } else { Err(error) }
            }
        }
    }

    /// Handles the result of an offset lookup. After a failure, the partition waits for another lookup.
    fn handle_offset_result(
        &mut self,
        key: PartitionKey,
        result: Result<Offset, ClientError>,
    ) -> Result<(), ClientError> {
        let position = self.positions.get_mut(&key);
        match result {
            Ok(next) => {
                let Some(position) = position else { return Ok(()) };
                let ready = FetchPosition::new(next, FetchState::Ready);
                let previous = std::mem::replace(position, ready);
                if let Some((cause, from)) = previous.reset_from {
                    self.record_reset(&key, cause, from, next);
                }
            }
            Err(error) => {
                if let Some(position) = position
                    && let FetchState::Resetting(spec) = position.state
                {
                    position.state = FetchState::AwaitingReset(spec);
                }
                if !error.is_retriable_at_leader() {
                    return Err(error);
                }
                self.block_partitions(&[key], &error);
            }
        }
        Ok(())
    }

    /// Handles the result of a topic's metadata refresh. On success, the partitions that waited for it become
    /// fetchable. On failure, the topic's partitions are blocked, unless the cached metadata is still usable.
    fn handle_metadata_result(
        &mut self,
        name: &Arc<str>,
        result: Result<TopicMetadata, ClientError>,
    ) -> Result<(), ClientError> {
        let is_in_topic = |key: &PartitionKey| key.0 == *name;
        let Err(error) = result else {
            for (_, position) in self.positions.iter_mut().filter(|(key, _)| is_in_topic(key)) {
                if position.state == FetchState::AwaitingMetadata {
                    position.state = FetchState::Ready;
                }
            }
            return Ok(());
        };

        let mut all = self.positions.iter().filter(|(key, _)| is_in_topic(key));
        if self.client.cached_topic(name).is_some()
            && all.all(|(_, it)| it.state != FetchState::AwaitingMetadata)
        {
            // The cached metadata is old but still usable.
            return Ok(());
        }

        // Block the partitions, so that the next request is sent after a backoff.
        let all: Vec<_> = self.positions.keys().filter(|key| is_in_topic(key)).cloned().collect();
        self.block_partitions(&all, &error);
        Err(error)
    }

    /// Returns the records of a response. A partition with an error keeps its position; the error is returned only if
    /// no other partition has records.
    fn handle_fetch_response(
        &mut self,
        node: NodeId,
        response: FetchResponse,
    ) -> Result<Vec<ConsumedRecord>, ClientError> {
        if let Err(rejection) = BrokerError::check(response.error_code, None, || "fetch".to_owned())
        {
            self.sessions.entry(node).or_default().is_stale = true;
            let session_errors =
                [ErrorCode::FetchSessionIdNotFound, ErrorCode::InvalidFetchSessionEpoch];
            return if session_errors.contains(&rejection.code) {
                Ok(Vec::new())
            } else {
                Err(rejection.into())
            };
        }

        let mut records = Vec::new();
        let mut failure = None;
        for topic in response.responses {
            let topic_name: Arc<str> = Arc::from(topic.topic.as_str());
            for partition in topic.partitions {
                let Some(index) = PartitionIndex::from_wire(partition.partition_index) else {
                    continue;
                };
                let key = (Arc::clone(&topic_name), index);
                if let Err(error) = self.handle_partition_data(node, &key, partition, &mut records)
                {
                    failure.get_or_insert(error);
                }
            }
        }

        self.stats.records += records.len() as u64;
        match failure {
            Some(error) if records.is_empty() => Err(error),
            _ => Ok(records),
        }
    }

    fn handle_partition_data(
        &mut self,
        node: NodeId,
        key: &PartitionKey,
        partition: fetch_response::PartitionData,
        records: &mut Vec<ConsumedRecord>,
    ) -> Result<(), ClientError> {
        // Ignore stale data: the partition's position or state may have changed since this request was sent.
        let requested = self.sessions.get(&node).and_then(|session| session.requested.get(key));
        let is_current = |at: &FetchPosition| {
            at.state == FetchState::Ready && Some(&(at.next, at.validated_epoch)) == requested
        };
        if !self.positions.get(key).is_some_and(is_current) {
            return Ok(());
        }

        let may_have_records = self.check_partition_error(key, &partition)?;
        if !may_have_records {
            return Ok(());
        }

        let Some(position) = self.positions.get_mut(key) else { return Ok(()) };
        position.high_watermark = Offset::from_wire(partition.high_watermark);
        if let Some(preferred) = NodeId::from_wire(partition.preferred_read_replica) {
            position.preferred_replica =
                Some((preferred, Instant::now() + self.client.options().metadata_max_age));
        }

        self.stats.bytes += partition.records.as_ref().map_or(0, |it| it.len() as u64);

        // Records that were read before an error are counted too.
        let before = records.len();
        let result = read_partition(key, partition, position, &self.options.decompress, records);
        if position.preferred_replica.is_some_and(|(preferred, _)| preferred == node) {
            self.stats.records_from_followers += (records.len() - before) as u64;
        }
        result
    }

    /// Handles a partition's error code; returns true if the response may contain records for it.
    fn check_partition_error(
        &mut self,
        key: &PartitionKey,
        partition: &fetch_response::PartitionData,
    ) -> Result<bool, ClientError> {
        let Err(rejection) = BrokerError::check(partition.error_code, None, || partition_name(key))
            .requires(Operation::Read, Resource::Topic(&key.0))
        else {
            self.unblock_partition(key);
            return Ok(true);
        };

        // After any error, go back to fetching from the leader.
        let former_replica =
            self.positions.get_mut(key).and_then(|position| position.preferred_replica.take());
        let is_from_follower = former_replica.is_some();

        match (rejection.code, self.options.reset) {
            // A follower may lag, so fetch from the leader again before resetting the offset.
            (ErrorCode::OffsetOutOfRange, _) if is_from_follower => Ok(false),
            (ErrorCode::OffsetOutOfRange, Some(spec)) => {
                if let Some(position) = self.positions.get_mut(key) {
                    position.reset_from.get_or_insert((ResetCause::OutOfRange, position.next));
                    position.state = FetchState::AwaitingReset(spec);
                }
                // Also refresh the metadata, to detect a recreated topic, which must be read from its earliest offset.
                self.client.forget_topic(&key.0);
                Ok(false)
            }
            (code, _) if code.retriable() => {
                self.block_partitions(std::slice::from_ref(key), &rejection.into());
                Ok(false)
            }
            _ => Err(rejection.into()),
        }
    }

    /// Stops fetching these partitions until their topics' metadata is refreshed. The refresh uses another broker,
    /// because the current one may be cut off from the cluster and have stale metadata.
    pub(super) fn block_partitions(&mut self, partitions: &[PartitionKey], error: &ClientError) {
        for key in partitions {
            if let Some(position) = self.positions.get_mut(key)
                && position.state == FetchState::Ready
            {
                position.state = FetchState::AwaitingMetadata;
                position.preferred_replica = None;
            }
        }
        self.sessions.values_mut().for_each(|session| session.is_stale = true);
        self.client.switch_broker();
        let Some(first) = partitions.first() else { return };
        let blocked = self.hindered.get_or_insert_with(|| {
            // Only the first error is reported; it is enough to diagnose the problem.
            let wait = self
                .client
                .wait_registry()
                .register(format!("reading {}", first.0), Instant::now());
            wait.set_error(error);
            BlockedPartitions { partitions: BTreeSet::new(), wait }
        });
        blocked.partitions.extend(partitions.iter().cloned());
    }

    fn unblock_partition(&mut self, key: &PartitionKey) {
        if let Some(blocked) = &mut self.hindered {
            blocked.partitions.remove(key);
            if blocked.partitions.is_empty() {
                self.hindered = None;
            }
        }
    }

    /// Cancels all tasks; their work is restarted later.
    pub(super) fn cancel_tasks(&mut self) {
        // Skip `restart_tasks` if there is nothing to cancel. It visits every partition, so calling it on each `assign`
        // would take quadratic time.
        if !self.tasks.is_empty() || self.hindered.is_some() {
            self.restart_tasks();
        }
    }

    pub(super) fn restart_tasks(&mut self) {
        self.tasks = JoinSet::new();
        for session in self.sessions.values_mut() {
            session.is_stale |= std::mem::take(&mut session.is_busy);
        }
        self.refreshing_topics.clear();
        self.hindered = None;
        for position in self.positions.values_mut() {
            position.state = match position.state {
                FetchState::Resetting(spec) => FetchState::AwaitingReset(spec),
                FetchState::Validating => FetchState::Ready,
                other => other,
            };
        }
    }
}

pub(super) fn partition_name((topic, index): &PartitionKey) -> String {
    format!("{topic}-{index}")
}

/// Highest version of Fetch that uses topic names instead of ids.
pub(super) const MAX_FETCH_VERSION_WITH_TOPIC_NAMES: i16 = 12;
/// Backoff before refreshing the metadata of a topic that cannot be fetched.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
