//! Looks for each copy in this broker's own store before a replica deletes the local segment.
//!
//! The catalog alone proves too little: a leader may have written to the wrong store, and a restored cluster lists copies
//! that were deleted since its backup.

use ottla_tier::scheduler::Outcome;
use ottla_tier::{ObjectStore as _, RemoteSegment, StoreError, TopicIdPartition};

use crate::context::Context;

pub(crate) async fn find_copy(
    context: &Context,
    partition: &TopicIdPartition,
    copy: &RemoteSegment,
) -> Outcome {
    let find_objects = async {
        let keys = context.layout.keys(partition, copy);

        // Compaction can leave an empty segment, whose object has no first byte.
        let log = (copy.bytes > 0).then(|| keys.log());
        for key in [keys.manifest(), keys.indexes()].into_iter().chain(log) {
            context.store.get(&key, Some(0..1)).await?;
        }
        Ok(())
    };

    match find_objects.await {
        Ok(()) => Outcome::Succeeded,
        Err(error @ StoreError::NotFound(_)) => {
            context.warn(
                "keeping local segments whose copy is not in this broker's store; check that all brokers have the \
                 same mount, bucket and key prefix, and see \"Failures\" in docs/operate/tiered-storage.md", partition, &error);
            Outcome::NotFound
        }
        Err(error) => {
            context.warn(
                "failed to look for the copy of a local segment; will retry",
                partition,
                &error,
            );
            Outcome::StoreFailed
        }
    }
}
