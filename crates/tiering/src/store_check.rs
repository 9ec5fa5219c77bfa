//! Checks that the store is reachable and is this cluster's, before a copy, a deletion or the backup.
//!
//! Other replicas delete their local segments once a copy is in the catalog, so a copy to an empty mount point or a
//! wrong bucket would be the only one. The segments in the catalog identify the store, also if Kafka has written them.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ottla_config::TopicTieringConfig;
use ottla_metadata::ConfigResource;
use ottla_tier::{
    Backup, METADATA_TOPIC, ObjectStore, PartitionSegments, SegmentState, StoreError,
    TopicIdPartition,
};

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

    pub(crate) async fn before_copy(
        &self,
        context: &Context,
        partition: &TopicIdPartition,
    ) -> Result<(), StoreError> {
        let is_identified = self.is_identified.load(Relaxed);
        if is_identified && !self.has_failed.load(Relaxed) {
            return Ok(());
        }

        // The store may reject other topics, so only the partition's own segments show that it is down.
        let segments = context.metadata.segments(partition.id());
        let own = newest_manifest_keys(context, partition, &segments, Sample::Live);
        for key in &own {
            match context.store.get(key, Some(0..1)).await {
                Err(StoreError::NotFound(_)) if !is_identified => {}
                Ok(_) | Err(StoreError::NotFound(_)) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        if is_identified {
            return Ok(());
        }

        self.find_any(context, &sample_manifest_keys(context, Sample::Live)).await
    }

    /// Fails unless the store has one of this cluster's objects, or the cluster has none.
    pub(crate) async fn identify(&self, context: &Context) -> Result<(), StoreError> {
        if self.is_identified.load(Relaxed) {
            return Ok(());
        }

        let live = sample_manifest_keys(context, Sample::Live);
        if !live.is_empty() {
            return self.find_any(context, &live).await;
        }

        // An interrupted deletion may have removed the last segments, but not the backup.
        let mut keys = sample_manifest_keys(context, Sample::Any);
        if !keys.is_empty()
            && let Some(topic) = context.node.image.load().topic(METADATA_TOPIC)
        {
            keys.push(Backup::key(&context.layout.key_prefix, topic.id));
        }

        self.find_any(context, &keys).await
    }

    async fn find_any(&self, context: &Context, keys: &[String]) -> Result<(), StoreError> {
        let Some(first) = keys.first() else { return Ok(()) };

        let mut failure = None;
        for key in keys {
            match context.store.get(key, Some(0..1)).await {
                Ok(_) => {
                    self.is_identified.store(true, Relaxed);
                    return Ok(());
                }
                Err(StoreError::NotFound(_)) => {}
                Err(error) => failure = Some(error),
            }
        }

        Err(failure.unwrap_or_else(|| StoreError::Failed(format!(
            "the store lacks this cluster's segments, such as {first}; check the mount, the bucket and the key prefix, \
             and restart the broker. If the objects are lost for good, skip their records with `ottla topic trim`"
        ))))
    }
}

/// Which segments may identify the store.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sample {
    /// The finished segments of tiered topics.
    Live,
    /// Also those that are held or being deleted.
    Any,
}

/// Manifests of the first topics that have any.
fn sample_manifest_keys(context: &Context, sample: Sample) -> Vec<String> {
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
            && (sample == Sample::Any || is_tiered(partition))
        {
            let found = newest_manifest_keys(context, partition, segments, sample);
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
    sample: Sample,
) -> Vec<String> {
    let is_sampled = |state| match sample {
        Sample::Live => state == SegmentState::CopyFinished,
        Sample::Any => state >= SegmentState::CopyFinished,
    };

    let own = segments.iter().rev().filter(|it| is_sampled(it.state) && !it.is_imported());
    own.take(SEGMENTS_MAX).map(|it| context.layout.keys(partition, it).manifest()).collect()
}
