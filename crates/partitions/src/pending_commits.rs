//! Lets a request that reads the high watermark wait for records that were acknowledged with `acks=1`.
//!
//! Kafka commits a record once the in-sync replicas have written it, which on a single broker happens before the
//! producer gets its response. With `ottla.durability=fsync` the high watermark also waits for the sync.

use std::sync::Arc;
use std::time::Duration;

use ottla_types::Offset;

use crate::partition::Partition;
use crate::purgatory::RequestWaiter;

/// A request's wait for the high watermarks of several partitions to reach given offsets.
#[derive(Debug)]
pub struct PendingCommits(Arc<RequestWaiter>);

impl PendingCommits {
    /// Maximum time to wait.
    pub const TIMEOUT: Duration = Duration::from_secs(5);

    /// Creates a wait for the partitions whose records need only a local sync to be committed. Returns `None` if there
    /// is nothing to wait for.
    pub fn for_unsynced(partitions: impl IntoIterator<Item = Arc<Partition>>) -> Option<Self> {
        Self::for_offsets(
            partitions
                .into_iter()
                .filter_map(|it| it.end_awaiting_local_sync().map(|end| (it, end))),
        )
    }

    /// Creates a wait for the offsets that are not committed yet. Returns `None` if there is nothing to wait for.
    pub fn for_offsets(
        offsets: impl IntoIterator<Item = (Arc<Partition>, Offset)>,
    ) -> Option<Self> {
        let pending = offsets.into_iter().filter(|(it, end)| it.high_watermark() < *end);
        let pending: Vec<_> = pending.collect();
        let wait = (!pending.is_empty()).then(|| RequestWaiter::new(pending.len()))?;
        for (partition, end) in pending {
            partition.wake_at_high_watermark(end, &wait);
        }
        Some(Self(wait))
    }

    /// Completes when every offset is committed or can no longer be. Returns false after [`PendingCommits::TIMEOUT`].
    pub async fn wait(self) -> bool {
        tokio::time::timeout(Self::TIMEOUT, self.0.wait_until_done()).await.is_ok()
    }
}
