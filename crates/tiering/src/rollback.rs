//! Looks for segments that a rollback has discarded, around the first copy of each partition since the broker started.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use ottla_tier::{
    ManifestKey, MarkerChanges, ObjectStore, PartitionId, ReadError, StoreError, TopicIdPartition,
    superseded_manifest,
};
use ottla_types::Offset;
use parking_lot::Mutex;

use crate::context::Context;
use crate::reads::RemoteReads;

const DOWNLOAD_POLL_INTERVAL: Duration = Duration::from_millis(10);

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
        context: &Arc<Context>,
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
    context: &Arc<Context>,
    partition: &TopicIdPartition,
    keys: &[String],
) -> Result<(), StoreError> {
    let mut changes = MarkerChanges::find(keys, &context.metadata.segments(partition.id()));

    // A segment that cannot be compared stays unmarked until the next check.
    let mut result = Ok(());
    for marker in std::mem::take(&mut changes.write) {
        match is_part_of_log(context, partition, &marker).await {
            Ok(true) => {}
            Ok(false) => changes.write.push(marker),
            Err(error) => result = Err(error),
        }
    }

    if !changes.write.is_empty() {
        tracing::warn!(%partition, count = changes.write.len(), "the store has segments that this cluster does not know, as after a rollback; marking them as superseded");
    }

    for key in &changes.write {
        context.store.put(key, Bytes::new()).await?;
    }
    if !changes.delete.is_empty() {
        context.store.delete(changes.delete).await?;
    }

    result
}

/// Whether the segment that `marker` would mark ends with a batch of the local log. The catalog has then lost it, and other
/// replicas may need a rebuild to find it. Reads the disk.
async fn is_part_of_log(
    context: &Arc<Context>,
    partition: &TopicIdPartition,
    marker: &str,
) -> Result<bool, StoreError> {
    let unavailable = || StoreError::Failed("the local log is unavailable".to_owned());
    let replica = context
        .partitions
        .upgrade()
        .and_then(|all| all.by_id(partition.id()))
        .ok_or_else(unavailable)?;
    let log = replica.tier_view().ok_or_else(unavailable)?.log;

    let Some(key) = superseded_manifest(marker).and_then(ManifestKey::parse) else {
        return Ok(false);
    };
    let segment = match key.describe(&context.store).await {
        Ok(Some(segment)) => segment,
        Err(ReadError::Store(error)) => return Err(error),
        // Neither a rebuild nor an import can use it.
        Ok(None) | Err(_) => return Ok(false),
    };

    let last = Offset(segment.offsets.end.0.saturating_sub(1));
    if last < log.local_start || !log.lineage.common_offsets(&segment).contains(&last) {
        return Ok(false);
    }

    let local = replica.read_committed_bytes(last, 1).map_err(|_| unavailable())?;
    if local.is_empty() {
        return Err(unavailable());
    }

    let reads = RemoteReads::new(context.clone());
    loop {
        match reads.read_unknown(&log, &segment, last) {
            Poll::Ready(Ok(remote)) => return Ok(remote == local),
            // The read has logged the cause.
            Poll::Ready(Err(_)) => {
                return Err(StoreError::Failed(format!("failed to read segment {}", segment.id)));
            }
            Poll::Pending => tokio::time::sleep(DOWNLOAD_POLL_INTERVAL).await,
        }
    }
}
