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
    StoreFailed,
}

impl CopyCheck {
    /// See [`Policy::copies_found_to`](ottla_tier::Policy::copies_found_to).
    /// While the store is down, the catalog is trusted only if producers would otherwise be rejected.
    pub(crate) fn found_to(self, is_low_on_space: bool) -> Option<Offset> {
        let trusts_catalog = is_low_on_space && self.status == Status::StoreFailed;
        (!trusts_catalog).then_some(self.found_to)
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
            // While the catalog is trusted, the job looks for the first copy, which may have been found before.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catalog_is_trusted_only_on_a_full_disk_while_the_store_fails() {
        let mut check = CopyCheck::default();
        let mut limits_after = |copy_end, outcome| {
            check.start(Offset(copy_end));
            check.record(outcome);
            [false, true].map(|is_low_on_space| check.found_to(is_low_on_space).map(|it| it.0))
        };

        assert_eq!(limits_after(10, Outcome::StoreFailed), [Some(0), None]);
        assert_eq!(limits_after(10, Outcome::Succeeded), [Some(10), Some(10)]);
        assert_eq!(limits_after(20, Outcome::NotFound), [Some(10), Some(10)]);
        assert_eq!(limits_after(20, Outcome::StoreFailed), [Some(10), Some(10)]);
    }
}
