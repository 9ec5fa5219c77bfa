//! A consumer's background tasks: fetches, metadata refreshes and offset lookups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_protocol::{FetchResponse, fetch_response};
use ottla_types::{ErrorCode, NodeId, Offset, PartitionIndex, Uuid};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::records::read;
use super::session::Wanted;
use super::{ConsumedRecord, Consumer, Hindered, Partition, Position, State, look_up_once};
use crate::admin::OffsetSpec;
use crate::client::partitions_there_are;
use crate::connection::Connection;
use crate::error::{ClientError, Refusal};
use crate::metadata::TopicMetadata;
use crate::reach::Purpose;

/// Result of a task.
#[derive(Debug)]
pub(super) enum Done {
    Fetched {
        node: NodeId,
        took: Duration,
        result: Result<Box<(Connection, FetchResponse)>, ClientError>,
    },
    Topic {
        name: Arc<str>,
        result: Result<TopicMetadata, ClientError>,
    },
    Offset {
        of: Partition,
        result: Result<Offset, ClientError>,
    },
}

impl Consumer {
    /// Starts all tasks that are due and not running.
    pub(super) fn begin_tasks(&mut self) -> Result<(), ClientError> {
        let mut by_leader: BTreeMap<NodeId, Wanted> = BTreeMap::new();
        let topics = self.positions.keys().map(|(topic, _)| topic).chain(self.followed.keys());
        let mut topics: Vec<_> = topics.cloned().collect();
        topics.sort_unstable();
        topics.dedup();
        for topic in topics {
            let Some((known, is_old)) = self.client.known_topic(&topic) else {
                self.ask_for(&topic);
                continue;
            };
            self.begin_anew(&topic, &known);
            self.follow_growth(&topic, &known);
            if self.lead(&topic, &known, &mut by_leader)? || is_old {
                self.ask_for(&topic);
            }
        }
        for (leader, wanted) in by_leader {
            self.fetch(leader, wanted);
        }
        Ok(())
    }

    /// Groups a topic's partitions by the broker to fetch from. Returns true if the topic's metadata must be refreshed.
    fn lead(
        &mut self,
        topic: &Arc<str>,
        known: &TopicMetadata,
        by_leader: &mut BTreeMap<NodeId, Wanted>,
    ) -> Result<bool, ClientError> {
        let mut is_stale = false;
        let (first, last) = (PartitionIndex(0), PartitionIndex(u32::MAX));
        let all = (Arc::clone(topic), first)..=(Arc::clone(topic), last);
        let all: Vec<_> = self.positions.range(all).map(|(key, at)| (key.clone(), *at)).collect();
        for (key, at) in all {
            let place = known.partitions.binary_search_by_key(&key.1, |one| one.index);
            let Some(partition) = place.ok().and_then(|place| known.partitions.get(place)) else {
                let message = Some(partitions_there_are(topic, known.partitions.len()));
                let code = ErrorCode::UnknownTopicOrPartition;
                return Err(Refusal { what: name(&key), code, message }.into());
            };
            match (at.state, partition.leader) {
                (State::Ready, Some(leader)) => {
                    let near = at.replica.filter(|(_, until)| Instant::now() < *until);
                    let node = near.map_or(leader, |(node, _)| node);
                    let session = self.sessions.entry(node).or_default();
                    if !session.is_busy {
                        // In an incremental fetch, the broker does not repeat an unchanged high watermark.
                        session.is_stale |=
                            at.high_watermark.is_none() && session.asked.contains_key(&key);
                        by_leader.entry(node).or_default().insert(key, at.next);
                    }
                }
                (State::Ready, None) => {
                    let code = ErrorCode::LeaderNotAvailable;
                    let refusal = Refusal { what: name(&key), code, message: None };
                    self.hinder(&[key], &refusal.into());
                    is_stale = true;
                }
                (State::Stale, _) => is_stale = true,
                (State::Lost(spec), _) => self.seek(key, spec),
                (State::Sought(_), _) => {}
            }
        }
        Ok(is_stale)
    }

    /// Resets to the earliest offsets if a topic was deleted and recreated, because the old offsets are invalid.
    fn begin_anew(&mut self, topic: &Arc<str>, known: &TopicMetadata) {
        let before = self.ids.insert(Arc::clone(topic), known.id);
        if before.is_none_or(|before| before == known.id || before == Uuid::ZERO) {
            return;
        }
        let count = known.partitions.len();
        let is_there = |index: PartitionIndex| usize::try_from(index.0).is_ok_and(|it| it < count);
        self.positions.retain(|(name, index), _| name != topic || is_there(*index));
        for (_, position) in self.positions.iter_mut().filter(|(key, _)| key.0 == *topic) {
            position.high_watermark = None;
            position.state = State::Lost(OffsetSpec::Earliest);
        }
    }

    /// Assigns the new partitions of a followed topic.
    fn follow_growth(&mut self, topic: &Arc<str>, known: &TopicMetadata) {
        let Some(count) = self.followed.get_mut(topic) else { return };
        for partition in known.partitions.iter().skip(*count) {
            let position = Position::new(Offset::ZERO, State::Lost(OffsetSpec::Earliest));
            self.positions.entry((Arc::clone(topic), partition.index)).or_insert(position);
        }
        *count = known.partitions.len();
    }

    fn ask_for(&mut self, topic: &Arc<str>) {
        if !self.asked.insert(Arc::clone(topic)) {
            return;
        }
        let (client, name) = (self.client.clone(), Arc::clone(topic));
        let pause = self.pause();
        self.tasks.spawn(async move {
            tokio::time::sleep(pause).await;
            let result = client.refreshed_topic(&name, false).await;
            Done::Topic { name, result }
        });
    }

    /// The backoff before a request, if an earlier one may have just failed.
    fn pause(&self) -> Duration {
        if self.hindered.is_some() { RETRY_PAUSE } else { Duration::ZERO }
    }

    fn seek(&mut self, of: Partition, spec: OffsetSpec) {
        if let Some(position) = self.positions.get_mut(&of) {
            position.state = State::Sought(spec);
        }
        let client = self.client.clone();
        let pause = self.pause();
        self.tasks.spawn(async move {
            tokio::time::sleep(pause).await;
            let result = look_up_once(&client, &of.0, of.1, spec).await;
            Done::Offset { of, result }
        });
    }

    fn fetch(&mut self, node: NodeId, wanted: Wanted) {
        let client = self.client.clone();
        let session = self.sessions.entry(node).or_default();
        session.is_busy = true;
        let open = session.connection.take().filter(|open| !open.is_closed());
        let request = session.request(wanted, &self.options);
        let timeout = client.options().connection.request_timeout + self.options.max_wait;
        self.tasks.spawn(async move {
            let begun = Instant::now();
            let result = async {
                let connection = match open {
                    Some(open) => open,
                    None => Box::pin(client.node_for(node, Purpose::Waiting)).await?,
                };
                let response = connection.send_capped(&request, NAMES_MAX, timeout).await?;
                Ok(Box::new((connection, response)))
            };
            Done::Fetched { node, result: result.await, took: begun.elapsed() }
        });
    }

    /// Handles the result of a task; returns records for a successful fetch.
    pub(super) fn settle(
        &mut self,
        done: Done,
    ) -> Result<Option<Vec<ConsumedRecord>>, ClientError> {
        match done {
            Done::Fetched { node, took, result } => {
                let session = self.sessions.entry(node).or_default();
                session.is_busy = false;
                match result.map(|fetched| *fetched) {
                    Ok((connection, response)) => {
                        session.connection = Some(connection);
                        session.answered(response.session_id);
                        self.stats.fetches += 1;
                        self.stats.fetch_time += took;
                        self.take(node, response).map(Some)
                    }
                    Err(error) => {
                        let asked: Vec<_> = session.asked.keys().cloned().collect();
                        self.hinder(&asked, &error);
                        // The topics' metadata is now refreshed, which reveals whether any broker is reachable.
                        if error.passes_at_a_leader() { Ok(None) } else { Err(error) }
                    }
                }
            }
            Done::Topic { name, result } => {
                self.asked.remove(&name);
                self.know(&name, result)?;
                Ok(None)
            }
            Done::Offset { of, result } => {
                if let Some(position) = self.positions.get_mut(&of) {
                    match (&result, position.state) {
                        (Ok(next), _) => *position = Position::new(*next, State::Ready),
                        (Err(_), State::Sought(spec)) => position.state = State::Lost(spec),
                        (Err(_), _) => {}
                    }
                }
                match result {
                    Err(error) if error.passes_at_a_leader() => {
                        self.hinder(&[of], &error);
                        Ok(None)
                    }
                    result => result.map(|_| None),
                }
            }
        }
    }

    /// Handles a metadata refresh, so that the topic's partitions can be fetched again.
    fn know(
        &mut self,
        name: &Arc<str>,
        result: Result<TopicMetadata, ClientError>,
    ) -> Result<(), ClientError> {
        let of_topic = |key: &Partition| key.0 == *name;
        let Err(error) = result else {
            for (_, position) in self.positions.iter_mut().filter(|(key, _)| of_topic(key)) {
                if position.state == State::Stale {
                    position.state = State::Ready;
                }
            }
            return Ok(());
        };
        let mut all = self.positions.iter().filter(|(key, _)| of_topic(key));
        if self.client.known_topic(name).is_some() && all.all(|(_, at)| at.state != State::Stale) {
            // The cached metadata is old but still usable.
            return Ok(());
        }
        // The next request is sent after a backoff.
        let all: Vec<_> = self.positions.keys().filter(|key| of_topic(key)).cloned().collect();
        self.hinder(&all, &error);
        Err(error)
    }

    /// Returns the records of a response. A partition with an error keeps its position; the error is returned only if
    /// no other partition has records.
    fn take(
        &mut self,
        node: NodeId,
        response: FetchResponse,
    ) -> Result<Vec<ConsumedRecord>, ClientError> {
        if let Err(refusal) = Refusal::check(response.error_code, None, || "fetch".to_owned()) {
            self.sessions.entry(node).or_default().is_stale = true;
            let of_session =
                [ErrorCode::FetchSessionIdNotFound, ErrorCode::InvalidFetchSessionEpoch];
            return if of_session.contains(&refusal.code) {
                Ok(Vec::new())
            } else {
                Err(refusal.into())
            };
        }
        let (mut records, mut failure) = (Vec::new(), None);
        for topic in response.responses {
            let topic_name: Arc<str> = Arc::from(topic.topic.as_str());
            for partition in topic.partitions {
                let Some(index) = PartitionIndex::from_wire(partition.partition_index) else {
                    continue;
                };
                let key = (Arc::clone(&topic_name), index);
                if let Err(error) = self.take_partition(node, &key, partition, &mut records) {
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

    fn take_partition(
        &mut self,
        node: NodeId,
        key: &Partition,
        partition: fetch_response::PartitionData,
        records: &mut Vec<ConsumedRecord>,
    ) -> Result<(), ClientError> {
        // The partition may have been fetched from another broker in the meantime.
        let asked = self.sessions.get(&node).and_then(|session| session.asked.get(key));
        let is_current = |at: &Position| at.state == State::Ready && Some(&at.next) == asked;
        if !self.positions.get(key).is_some_and(is_current) || !self.can_be_read(key, &partition)? {
            return Ok(());
        }
        let Some(position) = self.positions.get_mut(key) else { return Ok(()) };
        position.high_watermark = Offset::from_wire(partition.high_watermark);
        if let Some(near) = NodeId::from_wire(partition.preferred_read_replica) {
            position.replica =
                Some((near, Instant::now() + self.client.options().metadata_max_age));
        }
        self.stats.bytes += partition.records.as_ref().map_or(0, |it| it.len() as u64);
        let before = records.len();
        let read = read(key, partition, &mut position.next, &self.options.decompress, records);
        if position.replica.is_some_and(|(near, _)| near == node) {
            self.stats.records_from_followers += (records.len() - before) as u64;
        }
        read
    }

    /// Handles a partition's error code; returns true if the response may contain records for it.
    fn can_be_read(
        &mut self,
        key: &Partition,
        partition: &fetch_response::PartitionData,
    ) -> Result<bool, ClientError> {
        let Err(refusal) = Refusal::check(partition.error_code, None, || name(key)) else {
            self.unhinder(key);
            return Ok(true);
        };
        let of_follower = self.positions.get_mut(key).and_then(|at| at.replica.take()).is_some();
        match (refusal.code, self.options.reset) {
            // Only the leader's offset range is authoritative.
            (ErrorCode::OffsetOutOfRange, _) if of_follower => Ok(false),
            (ErrorCode::OffsetOutOfRange, Some(spec)) => {
                if let Some(position) = self.positions.get_mut(key) {
                    position.state = State::Lost(spec);
                }
                // The topic may have been recreated, in which case it is read from the earliest offset.
                self.client.forget_topic(&key.0);
                Ok(false)
            }
            (code, _) if code.retriable() => {
                self.hinder(std::slice::from_ref(key), &refusal.into());
                Ok(false)
            }
            _ => Err(refusal.into()),
        }
    }

    /// Blocks partitions until their topics' metadata is refreshed. The refresh uses another broker, because an
    /// isolated broker does not learn of new leaders.
    fn hinder(&mut self, partitions: &[Partition], error: &ClientError) {
        for key in partitions {
            if let Some(position) = self.positions.get_mut(key)
                && position.state == State::Ready
            {
                (position.state, position.replica) = (State::Stale, None);
            }
        }
        self.sessions.values_mut().for_each(|session| session.is_stale = true);
        self.client.ask_another();
        let Some(first) = partitions.first() else { return };
        let hindered = self.hindered.get_or_insert_with(|| {
            // The first error is enough to diagnose the problem.
            let wait = self.client.board().begin(format!("reading {}", first.0), Instant::now());
            wait.because(error);
            Hindered { partitions: BTreeSet::new(), wait }
        });
        hindered.partitions.extend(partitions.iter().cloned());
    }

    fn unhinder(&mut self, key: &Partition) {
        if let Some(hindered) = &mut self.hindered {
            hindered.partitions.remove(key);
            if hindered.partitions.is_empty() {
                self.hindered = None;
            }
        }
    }

    /// Cancels all tasks; their work is restarted later.
    pub(super) fn forget_tasks(&mut self) {
        // Otherwise assigning many partitions would take quadratic time.
        if !self.tasks.is_empty() || self.hindered.is_some() {
            self.restart_tasks();
        }
    }

    pub(super) fn restart_tasks(&mut self) {
        self.tasks = JoinSet::new();
        for session in self.sessions.values_mut() {
            session.is_stale |= std::mem::take(&mut session.is_busy);
        }
        self.asked.clear();
        self.hindered = None;
        for position in self.positions.values_mut() {
            if let State::Sought(spec) = position.state {
                position.state = State::Lost(spec);
            }
        }
    }
}

fn name((topic, index): &Partition) -> String {
    format!("{topic}-{index}")
}

/// Highest version of Fetch that uses topic names instead of ids.
const NAMES_MAX: i16 = 12;
/// Backoff before refreshing the metadata of a topic that cannot be fetched.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
