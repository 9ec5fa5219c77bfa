//! Looks for a copy in this broker's own store before a replica first deletes a local segment.
//!
//! Nothing identifies the store before the cluster's first copies, so a leader may have written them to the wrong one.

use ottla_tier::{ObjectStore as _, RemoteSegment, SegmentState, StoreError, TopicIdPartition};

use crate::context::Context;
use crate::jobs::Outcome;

/// The state of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyCheck {
    Pending,
    Found,
    Missing,
    /// The catalog is trusted meanwhile, because the disk fills up while the store is down.
    StoreFailed,
}

impl CopyCheck {
    pub(crate) fn keeps_local_segments(self) -> bool {
        matches!(self, Self::Pending | Self::Missing)
    }

    pub(crate) fn record(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Succeeded => *self = Self::Found,
            Outcome::NotFound => *self = Self::Missing,
            Outcome::StoreFailed if *self == Self::Pending => *self = Self::StoreFailed,
            _ => {}
        }
    }
}

pub(crate) async fn find_copy(
    context: &Context,
    partition: &TopicIdPartition,
    copy: &RemoteSegment,
) -> Outcome {
    let get = |segment: &RemoteSegment| {
        let key = context.layout.keys(partition, segment).manifest();
        async move { context.store.get(&key, Some(0..1)).await }
    };
    let segments = context.metadata.segments(partition.id());
    let newest = segments.iter().rfind(|it| it.state == SegmentState::CopyFinished);

    // One lost object must not fill the disk.
    let found = match (get(copy).await, newest) {
        (Err(StoreError::NotFound(_)), Some(newest)) => get(newest).await,
        (found, _) => found,
    };

    match found {
        Ok(_) => Outcome::Succeeded,
        Err(error @ StoreError::NotFound(_)) => {
            context.warn(
                "keeping local segments whose copy is not in this broker's store; check that all brokers have the \
                 same mount, bucket and key prefix", partition, &error);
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
