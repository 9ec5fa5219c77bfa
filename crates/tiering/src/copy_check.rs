//! Looks for each copy in this broker's own store before a replica deletes the local segment.
//!
//! The catalog alone proves too little: a leader may have written to the wrong store, and a restored cluster lists copies
//! that were deleted since its backup.

use ottla_tier::{ObjectStore as _, RemoteSegment, StoreError, TopicIdPartition};
use ottla_types::Offset;

use crate::context::Context;
use crate::jobs::Outcome;

/// The state of one replica.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CopyCheck {
    found_to: Offset,
    /// The end of the copy that the last job has looked for.
    sought_to: Offset,
    status: Status,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Status {
    #[default]
    Checking,
    Missing,
    /// The catalog is trusted meanwhile, because the disk fills up while the store is down.
    StoreFailed,
}

impl CopyCheck {
    /// See [`Policy::copies_found_to`](ottla_tier::Policy::copies_found_to).
    pub(crate) fn found_to(self) -> Option<Offset> {
        (self.status != Status::StoreFailed).then_some(self.found_to)
    }

    pub(crate) fn start(&mut self, copy_end: Offset) {
        self.sought_to = copy_end;
    }

    /// Forgets the copies of records that the log has lost. Their replacements get other copies.
    pub(crate) fn truncate(&mut self, copied_to: Offset) {
        self.found_to = self.found_to.min(copied_to);
        self.sought_to = self.sought_to.min(copied_to);
    }

    pub(crate) fn record(&mut self, outcome: Outcome) {
        match outcome {
            // During an outage, the job looks for the first copy, which may have been found before.
            Outcome::Succeeded => {
                self.found_to = self.found_to.max(self.sought_to);
                self.status = Status::Checking;
            }
            Outcome::NotFound => self.status = Status::Missing,
            Outcome::StoreFailed if self.status == Status::Checking => {
                self.status = Status::StoreFailed;
            }
            _ => {}
        }
    }
}

pub(crate) async fn find_copy(
    context: &Context,
    partition: &TopicIdPartition,
    copy: &RemoteSegment,
) -> Outcome {
    let key = context.layout.keys(partition, copy).manifest();

    match context.store.get(&key, Some(0..1)).await {
        Ok(_) => Outcome::Succeeded,
        Err(error @ StoreError::NotFound(_)) => {
            context.warn(
                "keeping local segments whose copy is not in this broker's store; check that all brokers have the \
                 same mount, bucket and key prefix, and see \"Failures\" in docs/tiered-storage.md", partition, &error);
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
