//! Deprecated names from earlier releases, kept so that existing programs still compile.

use std::ops::Range;

use ottla_types::Offset;

use crate::{
    AcquiredRange, Member, PersistedState, Revision, ShareError, SharePartition,
    SharePartitionConfig, Update,
};

// A type alias supports neither variant imports nor tuple constructors, so these are re-exports. They cause no warning.
#[deprecated(since = "0.1.2", note = "renamed to `AcquireMode`")]
#[doc(hidden)]
pub use crate::AcquireMode as Mode;
#[deprecated(since = "0.1.2", note = "renamed to `PruneOffset`")]
#[doc(hidden)]
pub use crate::PruneOffset as Redundant;
#[deprecated(since = "0.1.2", note = "renamed to `StateRequest`")]
#[doc(hidden)]
pub use crate::StateRequest as Ask;

/// Deprecated alias of [`AcquiredRange`].
#[deprecated(since = "0.1.2", note = "renamed to `AcquiredRange`")]
#[doc(hidden)]
pub type Acquired = AcquiredRange;

/// Deprecated alias of [`PersistedState`].
#[deprecated(since = "0.1.2", note = "renamed to `PersistedState`")]
#[doc(hidden)]
pub type Stored = PersistedState;

/// Deprecated alias of [`SharePartitionConfig`].
#[deprecated(since = "0.1.2", note = "renamed to `SharePartitionConfig`")]
pub type Rules = SharePartitionConfig;

impl SharePartition {
    /// Deprecated alias of [`Self::range_to_read`].
    #[deprecated(since = "0.1.2", note = "renamed to `range_to_read`")]
    pub fn wanted(&self, rules: &SharePartitionConfig, records: u32) -> Option<Range<Offset>> {
        self.range_to_read(rules, records)
    }

    /// Deprecated alias of [`Self::archive_undeliverable`].
    #[deprecated(since = "0.1.2", note = "renamed to `archive_undeliverable`")]
    pub fn pass_over(&mut self, offsets: Range<Offset>) {
        self.archive_undeliverable(offsets)
    }

    /// Deprecated alias of [`Self::advance_to_log_start`].
    #[deprecated(since = "0.1.2", note = "renamed to `advance_to_log_start`")]
    pub fn log_starts_at(&mut self, start: Offset) {
        self.advance_to_log_start(start)
    }

    /// Deprecated alias of [`Self::unacknowledged_ranges`].
    #[deprecated(since = "0.1.2", note = "renamed to `unacknowledged_ranges`")]
    pub fn pending(&self) -> impl Iterator<Item = (AcquiredRange, Option<&Member>)> {
        self.unacknowledged_ranges()
    }

    /// Deprecated alias of [`Self::admin_acknowledge`].
    #[deprecated(since = "0.1.2", note = "renamed to `admin_acknowledge`")]
    pub fn overrule(
        &mut self,
        rules: &SharePartitionConfig,
        offsets: Range<Offset>,
        rejects: bool,
    ) -> Result<Revision, ShareError> {
        self.admin_acknowledge(rules, offsets, rejects)
    }

    /// Deprecated alias of [`Self::unsaved_update`].
    #[deprecated(since = "0.1.2", note = "renamed to `unsaved_update`")]
    pub fn unsaved(&self) -> Option<(Revision, Update)> {
        self.unsaved_update()
    }

    /// Deprecated alias of [`Self::mark_saved`].
    #[deprecated(since = "0.1.2", note = "renamed to `mark_saved`")]
    pub fn saved(&mut self, revision: Revision) {
        self.mark_saved(revision)
    }
}
