//! Checks that the store is reachable and is this cluster's, before a copy is recorded or the backup is written.
//!
//! Other replicas delete their local segments once a copy is in the catalog, so a copy to an empty mount point or a
//! wrong bucket would be the only one. The segments in the catalog identify the store, also if Kafka has written them.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ottla_config::TopicTieringConfig;
use ottla_metadata::ConfigResource;
use ottla_tier::{ObjectStore, PartitionSegments, SegmentState, StoreError, TopicIdPartition};

use crate::context::Context;

/// A few lost objects must not stop all copies.
const SEGMENTS_MAX: usize = 3;
const TOPICS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct StoreCheck {
    /// Whether the store has had one of this cluster's segments since the broker started.
    is_identified: AtomicBool,
    /// Whether the last copy has failed. Each attempt costs a record, which a full disk has little space for.
    has_failed: AtomicBool,
}

impl StoreCheck {
    pub(crate) fn record_copy(&self, has_succeeded: bool) {
        self.is_identified.fetch_or(has_succeeded, Relaxed);
        self.has_failed.store(!has_succeeded, Relaxed);
    }

    /// `partition` is the one to be copied, if any.
    pub(crate) async fn run(
        &self,
        context: &Context,
        partition: Option<&TopicIdPartition>,
    ) -> Result<(), StoreError> {
        let is_identified = self.is_identified.load(Relaxed);
        if is_identified && !self.has_failed.load(Relaxed) {
            return Ok(());
        }

        // The store may reject other topics, so only the partition's own segments show that it is down.
        let own = partition
            .map(|it| newest_manifest_keys(context, it, &context.metadata.segments(it.id())))
            .unwrap_or_default();
        let mut keys = own.clone();
        if !is_identified {
            keys.extend(sample_manifest_keys(context));
        }

        let mut failure = None;
        for key in &keys {
            match context.store.get(key, Some(0..1)).await {
                Err(StoreError::NotFound(_)) if !is_identified => {}
                Ok(_) | Err(StoreError::NotFound(_)) => return Ok(()),
                Err(error) if own.contains(key) => return Err(error),
                Err(error) => failure = Some(error),
            }
        }
        if let Some(error) = failure {
            return Err(error);
        }

        let Some(key) = keys.first() else { return Ok(()) };
        Err(StoreError::Failed(format!(
            "the store lacks this cluster's segments, such as {key}; check the mount, the bucket and the key prefix, \
             and restart the broker. If the objects are lost for good, skip their records with `ottla topic trim`"
        )))
    }
}

/// Manifests of the first tiered topics that have any.
fn sample_manifest_keys(context: &Context) -> Vec<String> {
    let image = context.node.image.load();
    let is_tiered = |partition: &TopicIdPartition| {
        let configs = image.config(&ConfigResource::topic(partition.name.topic.as_str()));
        image.topic_by_id(partition.topic_id).is_some()
            && configs.is_some_and(|it| TopicTieringConfig::is_enabled(it))
    };

    let mut topics = BTreeSet::new();
    let mut keys = Vec::new();
    for (partition, segments) in context.metadata.consumed.read().catalog.partitions() {
        if topics.len() < TOPICS_MAX
            && !topics.contains(&partition.topic_id)
            && is_tiered(partition)
        {
            let found = newest_manifest_keys(context, partition, segments);
            topics.extend((!found.is_empty()).then_some(partition.topic_id));
            keys.extend(found);
        }
    }

    keys
}

fn newest_manifest_keys(
    context: &Context,
    partition: &TopicIdPartition,
    segments: &PartitionSegments,
) -> Vec<String> {
    let own = segments
        .iter()
        .rev()
        .filter(|it| it.state == SegmentState::CopyFinished && !it.is_imported());
    own.take(SEGMENTS_MAX).map(|it| context.layout.keys(partition, it).manifest()).collect()
}
