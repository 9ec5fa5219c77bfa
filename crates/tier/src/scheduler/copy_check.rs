//! Tracks how far a replica's copies have been found in this broker's own store.

use ottla_types::Offset;

use super::job::Outcome;

/// The state of one replica.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CopyCheck {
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
    /// See [`Policy::copies_found_to`](crate::Policy::copies_found_to).
    /// While the store is down, the catalog is trusted only if producers would otherwise be rejected.
    pub(super) fn found_to(self, is_low_on_space: bool) -> Option<Offset> {
        let trusts_catalog = is_low_on_space && self.status == Status::StoreFailed;
        (!trusts_catalog).then_some(self.found_to)
    }

    pub(super) fn start(&mut self, copy_end: Offset) {
        self.sought_to = copy_end;
    }

    /// Forgets the copies of records that the log has lost. Their replacements get other copies.
    pub(super) fn truncate(&mut self, copied_to: Offset) {
        self.found_to = self.found_to.min(copied_to);
        self.sought_to = self.sought_to.min(copied_to);
    }

    pub(super) fn record(&mut self, outcome: Outcome) {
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
