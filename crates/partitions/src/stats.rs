//! Partition traffic metrics (Kafka's `BrokerTopicMetrics`).
//!
//! An update costs only a few atomic additions, because each metric is looked up once and cached.

use std::sync::Arc;

use dashmap::DashMap;
use ottla_metrics::{Registry, TopicEvent, TopicMetrics, table};
use ottla_types::{ErrorCode, TopicName};

use crate::partition::{AppendResult, ReadOutcome};
use crate::rejection::Rejection;

/// Counts the traffic of clients and followers, per broker and per topic.
pub struct BrokerTopicStats {
    registry: Registry,
    broker: Arc<TopicMetrics>,
    topics: DashMap<TopicName, Arc<TopicMetrics>>,
}

impl BrokerTopicStats {
    /// Registers the metrics in this registry.
    pub fn new(registry: Registry) -> Self {
        let broker = TopicMetrics::of_broker(&registry);
        Self { registry, broker, topics: DashMap::new() }
    }

    fn get_or_create_topic_metrics(&self, topic: &TopicName) -> Arc<TopicMetrics> {
        if let Some(found) = self.topics.get(topic) {
            return found.clone();
        }
        let created = Arc::new(TopicMetrics::of_topic(&self.broker, topic));
        self.topics.entry(topic.clone()).or_insert(created).clone()
    }

    /// Removes the metrics of a deleted topic.
    pub fn remove_topic_metrics(&self, topic: &TopicName) {
        self.topics.remove(topic);
        self.registry.remove_by_label("topic", topic);
    }

    /// Counts appended batches, each with its size in the request.
    pub fn record_produce<'a>(
        &self,
        topic: &TopicName,
        batches: impl Iterator<Item = (&'a AppendResult, usize)>,
    ) {
        let mut count = 0;
        let mut records = 0;
        let mut bytes = 0;
        for (appended, size) in batches {
            count += 1;
            if !appended.duplicate {
                records += appended.last_offset.next().since(appended.base_offset);
                bytes += size as u64;
            }
        }

        // A topic's series appear with their first event.
        if count == 0 {
            return;
        }
        let topic = self.get_or_create_topic_metrics(topic);
        topic.mark(TopicEvent::Produce, count);
        if bytes > 0 {
            topic.mark(TopicEvent::MessagesIn, records);
            topic.mark(TopicEvent::BytesIn, bytes);
        }
    }

    /// Counts a rejected batch, also per topic if this broker hosts the topic.
    pub fn record_failed_produce(
        &self,
        topic: Option<&TopicName>,
        rejection: &Rejection,
        bytes: usize,
    ) {
        let code = rejection.code;
        let topic_metrics = topic.map(|topic| self.get_or_create_topic_metrics(topic));
        let metrics = topic_metrics.as_ref().unwrap_or(&self.broker);

        metrics.mark(TopicEvent::Produce, 1);
        if is_unexpected_produce_error(code) {
            metrics.mark(TopicEvent::FailedProduce, 1);
        }

        match code {
            ErrorCode::MessageTooLarge => {
                let bytes = u64::try_from(bytes).unwrap_or_default();
                metrics.mark(TopicEvent::BytesRejected, bytes);
            }
            // With this code, `record_errors` lists only records that lack a key.
            ErrorCode::InvalidRecord => {
                let records = u64::try_from(rejection.record_errors.len()).unwrap_or_default();
                self.broker.mark(TopicEvent::NoKey, records);
            }
            ErrorCode::CorruptMessage => self.broker.mark(TopicEvent::InvalidCrc, 1),
            ErrorCode::OutOfOrderSequenceNumber => {
                self.broker.mark(TopicEvent::InvalidSequence, 1);
            }
            _ => {}
        }
    }

    /// Counts a consumer's fetch from one partition.
    pub fn record_fetch(&self, read: &ReadOutcome) {
        let topic = self.get_or_create_topic_metrics(&read.topic);
        topic.mark(TopicEvent::Fetch, 1);
        topic.mark(TopicEvent::BytesOut, u64::try_from(read.bytes()).unwrap_or_default());
    }

    /// Counts bytes sent to a share group member.
    pub fn record_share_fetch(&self, topic: &TopicName, bytes: usize) {
        self.get_or_create_topic_metrics(topic)
            .mark(TopicEvent::BytesOut, u64::try_from(bytes).unwrap_or_default());
    }

    /// Counts bytes fetched from a leader. `is_reassignment` means that a reassignment is adding the replica.
    pub fn record_replication_in(&self, bytes: usize, is_reassignment: bool) {
        let bytes = u64::try_from(bytes).unwrap_or_default();
        self.broker.mark(TopicEvent::ReplicationBytesIn, bytes);
        if is_reassignment {
            self.broker.mark(TopicEvent::ReassignmentBytesIn, bytes);
        }
    }

    /// Counts bytes sent to a follower. `is_reassignment` means that a reassignment is adding the replica.
    pub fn record_replication_out(&self, bytes: usize, is_reassignment: bool) {
        let bytes = u64::try_from(bytes).unwrap_or_default();
        self.broker.mark(TopicEvent::ReplicationBytesOut, bytes);
        if is_reassignment {
            self.broker.mark(TopicEvent::ReassignmentBytesOut, bytes);
        }
    }

    /// Counts an ISR shrink or expansion, given the old and new sizes.
    pub fn record_isr_change(&self, before: usize, after: usize) {
        let definition = match after.cmp(&before) {
            std::cmp::Ordering::Less => &table::ISR_SHRINKS,
            std::cmp::Ordering::Equal => return,
            std::cmp::Ordering::Greater => &table::ISR_EXPANDS,
        };
        self.registry.meter(definition, &[]).mark(1);
    }

    /// Counts an ISR change that failed and must be retried.
    pub fn record_failed_isr_change(&self) {
        self.registry.meter(&table::FAILED_ISR_UPDATES, &[]).mark(1);
    }

    /// Counts a failed fetch from one partition.
    pub fn record_failed_fetch(&self, code: ErrorCode) {
        self.broker.mark(TopicEvent::Fetch, 1);
        if is_unexpected_fetch_error(code) {
            self.broker.mark(TopicEvent::FailedFetch, 1);
        }
    }

    /// Counts partitions for which this broker became leader although committed records may be missing.
    pub fn record_possible_data_loss(&self, partitions: u64) {
        self.registry.counter(&table::LEADERS_WITH_LOSSES, &[]).add(partitions);
    }
}

/// Whether a produce error counts as a failed request. Oversized or corrupt batches, storage errors, and errors due to
/// stale client metadata do not.
fn is_unexpected_produce_error(code: ErrorCode) -> bool {
    !matches!(
        code,
        ErrorCode::UnknownTopicOrPartition
            | ErrorCode::UnknownTopicId
            | ErrorCode::NotLeaderOrFollower
            | ErrorCode::MessageTooLarge
            | ErrorCode::RecordListTooLarge
            | ErrorCode::CorruptMessage
            | ErrorCode::KafkaStorageError
    )
}

/// Whether a fetch error counts as a failed request.
fn is_unexpected_fetch_error(code: ErrorCode) -> bool {
    !matches!(
        code,
        ErrorCode::UnknownTopicOrPartition
            | ErrorCode::UnknownTopicId
            | ErrorCode::InconsistentTopicId
            | ErrorCode::NotLeaderOrFollower
            | ErrorCode::UnknownLeaderEpoch
            | ErrorCode::FencedLeaderEpoch
            | ErrorCode::ReplicaNotAvailable
            | ErrorCode::KafkaStorageError
            | ErrorCode::OffsetOutOfRange
    )
}
