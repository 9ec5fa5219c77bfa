//! Deprecated names from earlier releases, kept so that existing programs still compile.

use crate::{Anomaly, Report};

// Enum variants cannot be imported through a type alias, so this is a re-export, which causes no warning.
#[deprecated(since = "0.1.2", note = "renamed to `OperationKind`")]
#[doc(hidden)]
pub use crate::OperationKind as Deed;

impl Report {
    /// Deprecated alias of [`Self::has_only_anomalies`].
    #[deprecated(since = "0.1.2", note = "renamed to `has_only_anomalies`")]
    pub fn is_clean_but_for(&self, allowed: &[Anomaly]) -> bool {
        self.has_only_anomalies(allowed)
    }
}
