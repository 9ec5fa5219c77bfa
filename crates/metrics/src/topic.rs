//! Metrics for one topic, or for all topics of a broker.
//!
//! A topic's series are created on their first event, so that idle topics use little memory.

use std::sync::{Arc, OnceLock};

use crate::{definition::Definition, instrument::Meter, label, registry::Registry, table};

/// An event that is counted per topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub enum TopicEvent {
    /// Records appended.
    MessagesIn,
    /// Bytes appended.
    BytesIn,
    /// Bytes sent to consumers.
    BytesOut,
    /// Bytes rejected because their batch was too large.
    BytesRejected,
    /// A Produce request, counted per partition.
    Produce,
    /// A Fetch request, counted per partition.
    Fetch,
    /// A failed Produce request, counted per partition.
    FailedProduce,
    /// A failed Fetch request, counted per partition.
    FailedFetch,
    /// Records without a key, sent to a compacted topic.
    NoKey,
    /// Batches with a CRC mismatch.
    InvalidCrc,
    /// Batches with invalid offsets or sequence numbers.
    InvalidSequence,
    /// Bytes fetched from leaders.
    ReplicationBytesIn,
    /// Bytes sent to followers.
    ReplicationBytesOut,
    /// Bytes fetched from leaders for replicas being reassigned to this broker.
    ReassignmentBytesIn,
    /// Bytes sent to replicas being added by a reassignment.
    ReassignmentBytesOut,
}

/// Definitions in the order of [`TopicEvent`].
static DEFINITIONS: [&Definition; 15] = [
    &table::MESSAGES_IN,
    &table::BYTES_IN,
    &table::BYTES_OUT,
    &table::BYTES_REJECTED,
    &table::PRODUCE_REQUESTS,
    &table::FETCH_REQUESTS,
    &table::FAILED_PRODUCE_REQUESTS,
    &table::FAILED_FETCH_REQUESTS,
    &table::NO_KEY_COMPACTED,
    &table::INVALID_CRC,
    &table::INVALID_SEQUENCE,
    &table::REPLICATION_BYTES_IN,
    &table::REPLICATION_BYTES_OUT,
    &table::REASSIGNMENT_BYTES_IN,
    &table::REASSIGNMENT_BYTES_OUT,
];

/// Metrics for one topic, or the broker-wide totals.
#[derive(Debug)]
pub struct TopicMetrics {
    registry: Registry,
    topic: Option<Arc<str>>,
    broker: Option<Arc<Self>>,
    meters: [OnceLock<Arc<Meter>>; 15],
}

impl TopicMetrics {
    /// Creates the broker-wide totals. Their series exist from the start, so that dashboards show zeros.
    pub fn of_broker(registry: &Registry) -> Arc<Self> {
        let metrics = Self {
            registry: registry.clone(),
            topic: None,
            broker: None,
            meters: Default::default(),
        };
        for at in 0..metrics.meters.len() {
            metrics.meter(at);
        }
        Arc::new(metrics)
    }

    /// Creates the metrics for a topic. Every event is also added to the broker-wide totals.
    pub fn of_topic(broker: &Arc<Self>, topic: &str) -> Self {
        Self {
            registry: broker.registry.clone(),
            topic: Some(Arc::from(topic)),
            broker: Some(broker.clone()),
            meters: Default::default(),
        }
    }

    /// Records events.
    pub fn mark(&self, event: TopicEvent, count: u64) {
        self.meter(event as usize).mark(count);
        if let Some(broker) = &self.broker {
            broker.mark(event, count);
        }
    }

    fn meter(&self, at: usize) -> &Meter {
        self.meters[at].get_or_init(|| match &self.topic {
            Some(topic) => {
                self.registry.meter(DEFINITIONS[at], &label::Topic { topic: &**topic }.pairs())
            }
            None => self.registry.meter(DEFINITIONS[at], &[]),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_update_topic_and_broker_meters() {
        let registry = Registry::default();
        let broker = TopicMetrics::of_broker(&registry);
        let topic = TopicMetrics::of_topic(&broker, "orders");
        topic.mark(TopicEvent::BytesIn, 7);
        broker.mark(TopicEvent::BytesIn, 1);
        assert_eq!(registry.meter(&table::BYTES_IN, &[]).count(), 8);
        assert_eq!(registry.meter(&table::BYTES_IN, &[("topic", "orders")]).count(), 7);
        let has_topic_label = |series: &crate::Series| series.labels().next().is_some();
        assert_eq!(registry.read(std::time::Duration::ZERO).filter(has_topic_label).count(), 1);
    }

    #[test]
    fn event_order_matches_definitions() {
        assert_eq!(DEFINITIONS[TopicEvent::MessagesIn as usize].name, "MessagesInPerSec");
        assert_eq!(DEFINITIONS[TopicEvent::FailedFetch as usize].name, "FailedFetchRequestsPerSec");
        let last = DEFINITIONS[TopicEvent::ReassignmentBytesOut as usize];
        assert_eq!(last.name, "ReassignmentBytesOutPerSec");
    }
}
