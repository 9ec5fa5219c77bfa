//! A consumer of given partitions, which fetches from all their leaders at once.
//!
//! Slow operations run in tasks (see [`tasks`]), so that a poll returns in time and a missing
//! leader delays only its own partitions. There is no group membership (see
//! [`crate::GroupConsumer`]). The next fetch is sent while the program handles the records of the last.

pub(crate) mod records;
mod session;
mod tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_record::{DecompressLimits, TimestampType};
use ottla_types::{LeaderEpoch, NodeId, Offset, PartitionIndex, Timestamp, Uuid};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::admin::{Admin, OffsetSpec};
use crate::client::Client;
use crate::error::ClientError;
use crate::metadata::TopicMetadata;
use crate::waits::{Wait, Waiting};
use session::Session;
use tasks::Done;

/// Options of a consumer.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ConsumerOptions {
    /// Maximum size of a response in bytes (`fetch.max.bytes`).
    pub max_bytes: u32,
    /// Maximum size of one partition in a response, in bytes (`max.partition.fetch.bytes`).
    pub partition_max_bytes: u32,
    /// How long the broker waits for records (`fetch.max.wait.ms`).
    pub max_wait: Duration,
    /// Minimum size of a response in bytes, unless `max_wait` ends (`fetch.min.bytes`).
    pub min_bytes: u32,
    /// Where to continue if an offset does not exist any more; `None` returns an error.
    pub reset: Option<OffsetSpec>,
    /// Whether to skip records of open and aborted transactions.
    pub read_committed: bool,
    /// Limits of decompression.
    pub decompress: DecompressLimits,
    /// Where the consumer runs (`client.rack`); leaders may then send it to a nearer replica (KIP-392).
    pub rack: Option<String>,
}

/// What a consumer has done so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerStats {
    /// Records that polls have returned.
    pub records: u64,
    /// Size of the fetched batches, in bytes.
    pub bytes: u64,
    /// Answered fetches.
    pub fetches: u64,
    /// The time that they took together, with the broker's waiting for records.
    pub fetch_time: Duration,
    /// Records that came from a replica that is not the leader.
    pub records_from_followers: u64,
}

impl Default for ConsumerOptions {
    fn default() -> Self {
        Self {
            max_bytes: 50 << 20,
            partition_max_bytes: 1 << 20,
            max_wait: Duration::from_millis(500),
            min_bytes: 1,
            reset: Some(OffsetSpec::Latest),
            read_committed: false,
            decompress: DecompressLimits::default(),
            rack: None,
        }
    }
}

/// A consumed record.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumedRecord {
    /// Its topic.
    pub topic: Arc<str>,
    /// Its partition.
    pub partition: PartitionIndex,
    /// Its offset.
    pub offset: Offset,
    /// Its time.
    pub timestamp: Timestamp,
    /// Whether the producer or the broker set the time.
    pub timestamp_type: TimestampType,
    /// Epoch of the leader that wrote it.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Its key.
    pub key: Option<Bytes>,
    /// Its value; `None` is a tombstone.
    pub value: Option<Bytes>,
    /// Its headers, in order.
    pub headers: Vec<(Bytes, Option<Bytes>)>,
}

impl ConsumedRecord {
    /// A record without key, value, headers and time, for tests of programs that print records.
    pub fn new(topic: &str, partition: PartitionIndex, offset: Offset) -> Self {
        Self {
            topic: Arc::from(topic),
            partition,
            offset,
            timestamp: Timestamp::NONE,
            timestamp_type: TimestampType::CreateTime,
            leader_epoch: None,
            key: None,
            value: None,
            headers: Vec::new(),
        }
    }
}

/// Reads partitions from given offsets.
#[derive(Debug)]
pub struct Consumer {
    client: Client,
    options: ConsumerOptions,
    positions: BTreeMap<Partition, Position>,
    /// Topics whose new partitions are read too, with the number of known partitions.
    followed: BTreeMap<Arc<str>, usize>,
    /// Topic ids for the positions: a topic that was deleted and created again has another id.
    ids: BTreeMap<Arc<str>, Uuid>,
    tasks: JoinSet<Done>,
    sessions: BTreeMap<NodeId, Session>,
    stats: ConsumerStats,
    /// Topics whose metadata is being fetched.
    asked: BTreeSet<Arc<str>>,
    hindered: Option<Hindered>,
}

type Partition = (Arc<str>, PartitionIndex);

/// Ends of partitions at the time of [`Consumer::ends`].
#[derive(Clone, Debug)]
pub struct Ends(BTreeMap<Partition, Offset>);

#[derive(Clone, Copy, Debug)]
struct Position {
    next: Offset,
    high_watermark: Option<Offset>,
    state: State,
    /// The replica that the leader has named, and when the leader is asked again.
    replica: Option<(NodeId, Instant)>,
}

impl Position {
    fn new(next: Offset, state: State) -> Self {
        Self { next, high_watermark: None, state, replica: None }
    }
}

/// State of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// It can be fetched from its next offset.
    Ready,
    /// Its topic's metadata must be fetched again, because its leader refused or did not answer.
    Stale,
    /// Its offset must be looked up.
    Lost(OffsetSpec),
    /// Its offset is being looked up.
    Sought(OffsetSpec),
}

/// Partitions that cannot be read at the moment.
#[derive(Debug)]
struct Hindered {
    partitions: BTreeSet<Partition>,
    wait: Wait,
}

impl Consumer {
    /// A consumer without partitions.
    pub fn new(client: Client, options: ConsumerOptions) -> Self {
        Self {
            client,
            options,
            positions: BTreeMap::new(),
            followed: BTreeMap::new(),
            ids: BTreeMap::new(),
            tasks: JoinSet::new(),
            sessions: BTreeMap::new(),
            stats: ConsumerStats::default(),
            asked: BTreeSet::new(),
            hindered: None,
        }
    }

    /// The client underneath.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Adds a partition, or changes its position; `next` is the next offset to read.
    pub fn assign(&mut self, topic: &str, partition: PartitionIndex, next: Offset) {
        self.forget_tasks();
        let position = Position::new(next, State::Ready);
        self.ids.remove(topic);
        self.positions.insert((Arc::from(topic), partition), position);
    }

    /// As [`Self::assign`], after looking up the offset.
    ///
    /// # Errors
    /// When the lookup fails.
    pub async fn assign_at(
        &mut self,
        topic: &str,
        partition: PartitionIndex,
        spec: OffsetSpec,
    ) -> Result<Offset, ClientError> {
        let next = look_up(&self.client, topic, partition, spec).await?;
        self.assign(topic, partition, next);
        Ok(next)
    }

    /// As [`Self::assign_at`], but the offset is looked up during polls, so that a partition
    /// without a leader does not delay others.
    pub fn assign_from(&mut self, topic: &str, partition: PartitionIndex, spec: OffsetSpec) {
        self.assign(topic, partition, Offset::ZERO);
        if let Some(position) = self.positions.get_mut(&(Arc::from(topic), partition)) {
            position.state = State::Lost(spec);
        }
    }

    /// Also reads new partitions of a topic, which are not in `known`, from their first record.
    /// They are found when the topic's metadata is fetched again
    /// ([`ClientOptions::metadata_max_age`](crate::ClientOptions::metadata_max_age)).
    pub fn follow(&mut self, known: &TopicMetadata) {
        self.followed.insert(Arc::from(known.name.as_str()), known.partitions.len());
    }

    /// Removes a partition.
    pub fn unassign(&mut self, topic: &str, partition: PartitionIndex) {
        self.forget_tasks();
        self.positions.remove(&(Arc::from(topic), partition));
    }

    /// Removes all partitions.
    pub fn unassign_all(&mut self) {
        self.forget_tasks();
        self.positions.clear();
        self.followed.clear();
        self.ids.clear();
    }

    /// The next offset of each partition, if known.
    pub fn positions(&self) -> impl Iterator<Item = (&str, PartitionIndex, Offset)> {
        let is_known = |at: &Position| matches!(at.state, State::Ready | State::Stale);
        let known = self.positions.iter().filter(move |(_, at)| is_known(at));
        known.map(|((topic, index), at)| (&**topic, *index, at.next))
    }

    /// What it has done so far.
    pub fn stats(&self) -> ConsumerStats {
        self.stats
    }

    /// Offsets between its positions and the ends of its partitions, according to the last responses.
    pub fn lag(&self) -> u64 {
        self.positions
            .values()
            .filter_map(|at| Some(at.high_watermark?.0.saturating_sub(at.next.0)))
            .sum()
    }

    /// Whether all partitions have been read to the end, according to the last responses.
    pub fn is_at_end(&self) -> bool {
        self.positions.values().all(|at| at.high_watermark.is_some_and(|end| end <= at.next))
    }

    /// Why some partitions cannot be read at the moment, and since when: a leader does not answer,
    /// or there is none. [`Self::poll`] keeps trying.
    pub fn hindered(&self) -> Option<Waiting> {
        self.hindered.as_ref().and_then(|hindered| hindered.wait.entry())
    }

    /// Looks up the current ends of the partitions. With `ottla.durability=fsync` a broker shows
    /// records only after syncing them; the result then includes all acknowledged records.
    ///
    /// With [`ConsumerOptions::read_committed`] the result is empty, because an open transaction
    /// may hide existing records.
    ///
    /// # Errors
    /// When a lookup fails.
    pub async fn ends(&self) -> Result<Ends, ClientError> {
        let mut ends = BTreeMap::new();
        for key in self.positions.keys().filter(|_| !self.options.read_committed) {
            let end = look_up(&self.client, &key.0, key.1, OffsetSpec::Latest).await?;
            ends.insert(key.clone(), end);
        }
        Ok(Ends(ends))
    }

    /// Whether everything before `ends` has been read, and no records are left according to the
    /// last responses.
    pub fn is_past(&self, ends: &Ends) -> bool {
        let past = |(key, at): (_, &Position)| ends.0.get(key).is_none_or(|end| *end <= at.next);
        self.is_at_end() && self.positions.iter().all(past)
    }

    /// Returns the records of the next response, in offset order for each partition, or none after
    /// `patience`. No record is lost if the call is cancelled.
    ///
    /// # Errors
    /// When no broker can be reached, a topic was deleted, or records are invalid. The consumer
    /// finds new leaders by itself and waits for missing ones ([`Self::hindered`]). After a
    /// retriable error the next call continues at the same position.
    pub async fn poll(&mut self, patience: Duration) -> Result<Vec<ConsumedRecord>, ClientError> {
        let deadline = Instant::now() + patience;
        loop {
            self.begin_tasks()?;
            if self.tasks.is_empty() {
                tokio::time::sleep_until(deadline).await;
                return Ok(Vec::new());
            }
            let Ok(done) = tokio::time::timeout_at(deadline, self.tasks.join_next()).await else {
                return Ok(Vec::new());
            };
            match done {
                Some(Ok(done)) => {
                    if let Some(mut records) = self.settle(done)? {
                        if !records.is_empty() {
                            self.gather(&mut records);
                        }
                        return Ok(records);
                    }
                }
                // The panic was reported already; the task's work is started again.
                _ => self.restart_tasks(),
            }
        }
    }

    /// Adds what other brokers have sent meanwhile, and asks for more. An error shows again in the next poll.
    fn gather(&mut self, records: &mut Vec<ConsumedRecord>) {
        while let Some(done) = self.tasks.try_join_next() {
            match done {
                Ok(done) => records.extend(self.settle(done).into_iter().flatten().flatten()),
                Err(_) => self.restart_tasks(),
            }
        }
        let _ = self.begin_tasks();
    }
}

/// Looks up an offset at the partition's leader.
pub(crate) async fn look_up(
    client: &Client,
    topic: &str,
    partition: PartitionIndex,
    spec: OffsetSpec,
) -> Result<Offset, ClientError> {
    let what = format!("looking up an offset of {topic}-{partition}");
    client.retry(&what, true, || look_up_once(client, topic, partition, spec)).await
}

/// As [`look_up`], without retries.
async fn look_up_once(
    client: &Client,
    topic: &str,
    partition: PartitionIndex,
    spec: OffsetSpec,
) -> Result<Offset, ClientError> {
    let admin = Admin::new(client.clone());
    // If there is no record at or after the time, use the end of the partition.
    for at in [spec, OffsetSpec::Latest] {
        let mut all = admin.list_offsets(topic, &[partition], at).await?;
        let found = all.remove(&partition).transpose()?.and_then(|found| found.offset);
        if let Some(offset) = found {
            return Ok(offset);
        }
    }
    Ok(Offset::ZERO)
}
