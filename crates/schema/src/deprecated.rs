//! Deprecated names from earlier releases, kept so that existing programs still compile.

use crate::Versions;

impl Versions {
    /// Deprecated alias of [`Self::intersection`].
    #[deprecated(since = "0.1.2", note = "renamed to `intersection`")]
    pub fn within(self, outer: Self) -> Self {
        self.intersection(outer)
    }
}
