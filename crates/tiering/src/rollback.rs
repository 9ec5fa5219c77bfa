//! Looks for segments that a rollback has discarded, around the first copy of each partition since the broker started.

use std::collections::BTreeSet;

use bytes::Bytes;
use ottla_tier::{MarkerChanges, ObjectStore, PartitionId, StoreError, TopicIdPartition};
use parking_lot::Mutex;

use crate::context::Context;

const PROBLEM: &str =
    "failed to check for segments that a rollback has discarded; will retry with the next copy";

#[derive(Debug, Default)]
pub(crate) struct RollbackCheck {
    checked: Mutex<BTreeSet<PartitionId>>,
}

impl RollbackCheck {
    /// Lists the partition's objects, unless it has been checked. Call it before the copy, whose commit then shows that
    /// the catalog has every listed segment of this cluster.
    pub(crate) async fn list(
        &self,
        context: &Context,
        partition: &TopicIdPartition,
    ) -> Option<Vec<String>> {
        if self.checked.lock().contains(&partition.id()) {
            return None;
        }

        let TopicIdPartition { topic_id, name, .. } = partition;
        let directory =
            format!("{}{}-{topic_id}/{}/", context.layout.key_prefix, name.topic, name.partition);
        context
            .store
            .list(&directory)
            .await
            .inspect_err(|error| context.warn(PROBLEM, partition, error))
            .ok()
    }

    pub(crate) async fn mark(
        &self,
        context: &Context,
        partition: &TopicIdPartition,
        keys: &[String],
    ) {
        match update_markers(context, partition, keys).await {
            Ok(()) => _ = self.checked.lock().insert(partition.id()),
            Err(error) => context.warn(PROBLEM, partition, &error),
        }
    }

    pub(crate) fn retain(&self, is_tracked: impl Fn(&PartitionId) -> bool) {
        self.checked.lock().retain(is_tracked);
    }
}

async fn update_markers(
    context: &Context,
    partition: &TopicIdPartition,
    keys: &[String],
) -> Result<(), StoreError> {
    let changes = MarkerChanges::find(keys, &context.metadata.segments(partition.id()));
    if !changes.write.is_empty() {
        tracing::warn!(%partition, count = changes.write.len(), "the store has segments that this cluster does not know, as after a rollback; marking them as superseded");
    }

    for key in &changes.write {
        context.store.put(key, Bytes::new()).await?;
    }
    if !changes.delete.is_empty() {
        context.store.delete(changes.delete).await?;
    }

    Ok(())
}
