//! A consumer of manually assigned partitions, which fetches from all their leaders concurrently.
//!
//! Slow operations run in tasks (see [`tasks`]), so that a poll returns on time and a missing leader delays only its
//! own partitions. For group membership, see [`crate::GroupConsumer`]. The next fetch is sent while the application
//! processes the previous records.

mod batches;
pub(crate) mod records;
mod resets;
mod session;
mod tasks;
mod validation;

pub use batches::{FetchedBatch, FetchedBatches};
pub use resets::{PositionReset, ResetCause};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_record::{DecompressLimits, TimestampType};
use ottla_types::{BoxFuture, LeaderEpoch, NodeId, Offset, PartitionIndex, Timestamp, Uuid};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::admin::{Admin, OffsetSpec};
use crate::client::Client;
use crate::error::ClientError;
use crate::metadata::TopicMetadata;
use crate::retry::MissingTopic;
use crate::waits::{PendingOperation, WaitGuard};
use session::FetchSession;
use tasks::TaskResult;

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
    /// The broker waits, for at most `max_wait`, until it has this many bytes to return (`fetch.min.bytes`).
    pub min_bytes: u32,
    /// Where to resume if the position is out of range (`auto.offset.reset`); `None` returns an error instead.
    /// After a log truncation the consumer resumes at the divergent offset, or with `None` returns
    /// [`ClientError::LogTruncation`].
    pub reset: Option<OffsetSpec>,
    /// Whether to skip records of open and aborted transactions.
    pub read_committed: bool,
    /// Decompression limits.
    pub decompress: DecompressLimits,
    /// The consumer's rack (`client.rack`); leaders may redirect it to a closer replica (KIP-392).
    pub rack: Option<String>,
}

/// Cumulative consumer statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerStats {
    /// Records returned by polls.
    pub records: u64,
    /// Size of the fetched batches, in bytes.
    pub bytes: u64,
    /// Completed fetches.
    pub fetches: u64,
    /// Total duration of the completed fetches, including the time the broker waited for records.
    pub fetch_time: Duration,
    /// Records fetched from followers.
    pub records_from_followers: u64,
    /// Log truncations that the consumer has detected and resumed from (KIP-320).
    pub truncations: u64,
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
    /// The topic name.
    pub topic: Arc<str>,
    /// The partition index.
    pub partition: PartitionIndex,
    /// The record's offset.
    pub offset: Offset,
    /// The record's timestamp.
    pub timestamp: Timestamp,
    /// Whether the producer or the broker set the timestamp.
    pub timestamp_type: TimestampType,
    /// Epoch of the leader that appended the record.
    pub leader_epoch: Option<LeaderEpoch>,
    /// The key.
    pub key: Option<Bytes>,
    /// The value; `None` is a tombstone.
    pub value: Option<Bytes>,
    /// The headers, in order.
    pub headers: Vec<(Bytes, Option<Bytes>)>,
}

impl ConsumedRecord {
    /// Creates a record without key, value, headers or timestamp, for testing programs that print records.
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

/// A consumer that reads manually assigned partitions, without joining a group.
#[derive(Debug)]
pub struct Consumer {
    client: Client,
    options: ConsumerOptions,
    positions: BTreeMap<PartitionKey, FetchPosition>,
    /// Topics whose new partitions are assigned automatically, each with its last known partition count.
    followed: BTreeMap<Arc<str>, usize>,
    /// The topic ids that the positions refer to; a recreated topic has a different id.
    topic_ids: BTreeMap<Arc<str>, Uuid>,
    tasks: JoinSet<TaskResult>,
    sessions: BTreeMap<NodeId, FetchSession>,
    stats: ConsumerStats,
    /// Topics whose metadata is being fetched.
    refreshing_topics: BTreeSet<Arc<str>>,
    hindered: Option<BlockedPartitions>,
    resets: BTreeMap<PartitionKey, PositionReset>,
}

type PartitionKey = (Arc<str>, PartitionIndex);

/// The end offsets of the partitions at the time of [`Consumer::fetch_end_offsets`].
#[derive(Clone, Debug)]
pub struct EndOffsets(BTreeMap<PartitionKey, Offset>);

/// The next offset to read, with the leader epoch of the batch before it, if known.
pub(crate) type OffsetAndEpoch = (Offset, Option<LeaderEpoch>);

#[derive(Clone, Copy, Debug)]
struct FetchPosition {
    next: Offset,
    /// The leader epoch of the last consumed batch.
    last_epoch: Option<LeaderEpoch>,
    /// The leader epoch in which `next` is known to be valid. Fetches carry it, so a later leader rejects them.
    validated_epoch: Option<LeaderEpoch>,
    /// The topic that `validated_epoch` belongs to: the epochs of a recreated topic start over.
    validated_topic_id: Uuid,
    /// The number of metadata refreshes because the metadata's leader epoch was below `last_epoch`.
    stale_refreshes: u8,
    /// While an invalid position is being reset: the cause, and that position.
    reset_from: Option<(ResetCause, Offset)>,
    high_watermark: Option<Offset>,
    state: FetchState,
    /// The replica that the leader told this consumer to fetch from (KIP-392), and when to return to the leader.
    preferred_replica: Option<(NodeId, Instant)>,
}

impl FetchPosition {
    fn new(next: Offset, state: FetchState) -> Self {
        Self {
            next,
            last_epoch: None,
            validated_epoch: None,
            validated_topic_id: Uuid::ZERO,
            stale_refreshes: 0,
            reset_from: None,
            high_watermark: None,
            state,
            preferred_replica: None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FetchState {
    /// The partition can be fetched from its next offset.
    Ready,
    /// The topic's metadata must be refreshed, because the leader returned an error or did not respond.
    AwaitingMetadata,
    /// The offset must be looked up.
    AwaitingReset(OffsetSpec),
    /// The offset lookup is in progress.
    Resetting(OffsetSpec),
    /// The leader has changed, and the new one is being asked whether its log still contains the position.
    Validating,
}

/// Partitions that currently cannot be fetched.
#[derive(Debug)]
struct BlockedPartitions {
    partitions: BTreeSet<PartitionKey>,
    wait: WaitGuard,
}

impl Consumer {
    /// Creates a consumer without assigned partitions.
    pub fn new(client: Client, options: ConsumerOptions) -> Self {
        Self {
            client,
            options,
            positions: BTreeMap::new(),
            followed: BTreeMap::new(),
            topic_ids: BTreeMap::new(),
            tasks: JoinSet::new(),
            sessions: BTreeMap::new(),
            stats: ConsumerStats::default(),
            refreshing_topics: BTreeSet::new(),
            hindered: None,
            resets: BTreeMap::new(),
        }
    }

    /// The underlying client.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Assigns a partition, or changes its position; `next` is the next offset to read.
    pub fn assign(&mut self, topic: &str, partition: PartitionIndex, next: Offset) {
        self.assign_with_epoch(topic, partition, next, None);
    }

    /// Like [`Self::assign`], with the leader epoch of the record before `next`
    /// ([`ConsumedRecord::leader_epoch`]). The consumer then detects whether that record has since been truncated.
    pub fn assign_with_epoch(
        &mut self,
        topic: &str,
        partition: PartitionIndex,
        next: Offset,
        last_epoch: Option<LeaderEpoch>,
    ) {
        self.cancel_tasks();
        let position = FetchPosition { last_epoch, ..FetchPosition::new(next, FetchState::Ready) };
        self.topic_ids.remove(topic);
        self.positions.insert((Arc::from(topic), partition), position);
    }

    /// Like [`Self::assign`], after looking up the offset.
    ///
    /// # Errors
    /// Fails if the lookup fails.
    pub async fn assign_at(
        &mut self,
        topic: &str,
        partition: PartitionIndex,
        spec: OffsetSpec,
    ) -> Result<Offset, ClientError> {
        let next = look_up_offset(&self.client, topic, partition, spec).await?;
        self.assign(topic, partition, next);
        Ok(next)
    }

    /// Like [`Self::assign_at`], but the offset is looked up during polls, so that a partition without a leader does
    /// not delay the others.
    pub fn assign_from(&mut self, topic: &str, partition: PartitionIndex, spec: OffsetSpec) {
        self.assign(topic, partition, Offset::ZERO);
        if let Some(position) = self.positions.get_mut(&(Arc::from(topic), partition)) {
            position.state = FetchState::AwaitingReset(spec);
        }
    }

    /// Automatically assigns a topic's new partitions (those not in `metadata`), starting at their earliest offset.
    /// They are discovered when the topic's metadata is refreshed
    /// ([`ClientOptions::metadata_max_age`](crate::ClientOptions::metadata_max_age)).
    pub fn auto_assign_new_partitions(&mut self, metadata: &TopicMetadata) {
        self.followed.insert(Arc::from(metadata.name.as_str()), metadata.partitions.len());
    }

    /// Removes a partition from the assignment.
    pub fn unassign(&mut self, topic: &str, partition: PartitionIndex) {
        self.cancel_tasks();
        self.positions.remove(&(Arc::from(topic), partition));
    }

    /// Removes all partitions from the assignment, and cancels [`Self::auto_assign_new_partitions`] for all topics.
    pub fn unassign_all(&mut self) {
        self.cancel_tasks();
        self.positions.clear();
        self.followed.clear();
        self.topic_ids.clear();
    }

    /// The next offset of each partition, if known.
    pub fn positions(&self) -> impl Iterator<Item = (&str, PartitionIndex, Offset)> {
        self.positions_with_epochs().map(|(topic, index, (next, _))| (topic, index, next))
    }

    pub(crate) fn positions_with_epochs(
        &self,
    ) -> impl Iterator<Item = (&str, PartitionIndex, OffsetAndEpoch)> {
        let is_known = |position: &FetchPosition| {
            !matches!(position.state, FetchState::AwaitingReset(_) | FetchState::Resetting(_))
        };
        let known = self.positions.iter().filter(move |(_, position)| is_known(position));
        known.map(|((topic, index), position)| {
            (&**topic, *index, (position.next, position.last_epoch))
        })
    }

    /// Returns the consumer's statistics.
    pub fn stats(&self) -> ConsumerStats {
        self.stats
    }

    /// The total lag of the assigned partitions, in offsets, according to the latest responses.
    pub fn lag(&self) -> u64 {
        self.positions
            .values()
            .filter_map(|position| Some(position.high_watermark?.0.saturating_sub(position.next.0)))
            .sum()
    }

    /// Whether all partitions have been read to the end, according to the latest responses.
    pub fn is_at_end(&self) -> bool {
        self.positions
            .values()
            .all(|position| position.high_watermark.is_some_and(|end| end <= position.next))
    }

    /// Returns why, and since when, some partitions cannot be fetched (for example, they have no leader); `None` if no
    /// partition is blocked. [`Self::poll`] keeps retrying the blocked partitions.
    pub fn fetch_stall(&self) -> Option<PendingOperation> {
        self.hindered.as_ref().and_then(|hindered| hindered.wait.entry())
    }

    /// Looks up the current end offsets of the assigned partitions, for [`Self::has_read_up_to`]. They include
    /// acknowledged records that consumers cannot see yet because they are not fsynced (`ottla.durability=fsync`).
    ///
    /// With [`ConsumerOptions::read_committed`] the result is empty, because an open transaction could keep the
    /// consumer from reaching those offsets.
    ///
    /// # Errors
    /// Fails if a lookup fails.
    pub async fn fetch_end_offsets(&self) -> Result<EndOffsets, ClientError> {
        if self.options.read_committed {
            return Ok(EndOffsets(BTreeMap::new()));
        }

        let mut ends = BTreeMap::new();
        for key in self.positions.keys() {
            let end = look_up_offset(&self.client, &key.0, key.1, OffsetSpec::Latest).await?;
            ends.insert(key.clone(), end);
        }
        Ok(EndOffsets(ends))
    }

    /// Whether every partition has been read up to its offset in `ends` and up to its last reported high
    /// watermark.
    pub fn has_read_up_to(&self, ends: &EndOffsets) -> bool {
        let past = |(key, position): (_, &FetchPosition)| {
            ends.0.get(key).is_none_or(|end| *end <= position.next)
        };
        self.is_at_end() && self.positions.iter().all(past)
    }

    /// Returns the records of the next response, in offset order per partition, or no records after `timeout`.
    /// Cancelling the call loses no records.
    ///
    /// # Errors
    /// Fails if no broker is reachable, a topic was deleted, records are invalid, or the position is no longer in the
    /// log and there is no reset policy. The consumer discovers new leaders and waits for missing leaders by itself
    /// ([`Self::fetch_stall`]). After a retriable error, the next call resumes at the same position.
    pub async fn poll(&mut self, timeout: Duration) -> Result<Vec<ConsumedRecord>, ClientError> {
        let deadline = Instant::now() + timeout;
        loop {
            self.spawn_due_tasks()?;
            if self.tasks.is_empty() {
                tokio::time::sleep_until(deadline).await;
                return Ok(Vec::new());
            }

            let Ok(result) = tokio::time::timeout_at(deadline, self.tasks.join_next()).await else {
                return Ok(Vec::new());
            };
            match result {
                Some(Ok(result)) => {
                    if let Some(mut records) = self.handle_task_result(result)? {
                        if !records.is_empty() {
                            self.drain_completed_tasks(&mut records);
                        }
                        return Ok(records);
                    }
                }
                // A task panicked, and the panic hook has printed it. Restart the tasks so that its work is done again.
                _ => self.restart_tasks(),
            }
        }
    }

    /// Appends the records of other fetches that have already completed, and starts the next fetches. Errors are
    /// ignored here, because the next poll encounters them again.
    fn drain_completed_tasks(&mut self, records: &mut Vec<ConsumedRecord>) {
        while let Some(result) = self.tasks.try_join_next() {
            match result {
                Ok(result) => {
                    records.extend(self.handle_task_result(result).into_iter().flatten().flatten())
                }
                Err(_) => self.restart_tasks(),
            }
        }
        let _ = self.spawn_due_tasks();
    }
}

/// Looks up an offset at the partition's leader.
pub(crate) fn look_up_offset<'a>(
    client: &'a Client,
    topic: &'a str,
    partition: PartitionIndex,
    spec: OffsetSpec,
) -> BoxFuture<'a, Result<Offset, ClientError>> {
    Box::pin(async move {
        let what = format!("looking up an offset of {topic}-{partition}");
        client
            .retry(&what, MissingTopic::Retry, || {
                look_up_offset_once(client, topic, partition, spec)
            })
            .await
    })
}

/// Like [`look_up_offset`], without retries.
async fn look_up_offset_once(
    client: &Client,
    topic: &str,
    partition: PartitionIndex,
    spec: OffsetSpec,
) -> Result<Offset, ClientError> {
    let admin = Admin::new(client.clone());
    // If there is no record at or after the timestamp, use the end offset.
    for target in [spec, OffsetSpec::Latest] {
        let mut all = admin.list_offsets(topic, &[partition], target).await?;
        let found = all.remove(&partition).transpose()?.and_then(|found| found.offset);
        if let Some(offset) = found {
            return Ok(offset);
        }
    }
    Ok(Offset::ZERO)
}
