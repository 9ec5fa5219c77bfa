//! Deprecated names from earlier releases, kept so that existing programs still compile.

use std::time::Duration;

use crate::{BoundedDuration, ConfigEntry, ConfigSynonym, Key, RawConfigs, Setting};

// Enum variants cannot be imported through a type alias, so these are re-exports, which cause no warning.
#[deprecated(since = "0.1.2", note = "renamed to `KeyDefault`")]
#[doc(hidden)]
pub use crate::KeyDefault as Fallback;
#[deprecated(since = "0.1.2", note = "renamed to `ShareAutoOffsetReset`")]
#[doc(hidden)]
pub use crate::ShareAutoOffsetReset as ShareStart;
#[deprecated(since = "0.1.2", note = "renamed to `UnitConversion`")]
#[doc(hidden)]
pub use crate::UnitConversion as Convert;

/// Deprecated alias of [`BoundedDuration`].
#[deprecated(since = "0.1.2", note = "renamed to `BoundedDuration`")]
#[doc(hidden)]
pub type Bounded = BoundedDuration;

/// Deprecated alias of [`RawConfigs`].
#[deprecated(since = "0.1.2", note = "renamed to `RawConfigs`")]
#[doc(hidden)]
pub type Texts = RawConfigs;

/// Deprecated alias of [`ConfigSynonym`].
#[deprecated(since = "0.1.2", note = "renamed to `ConfigSynonym`")]
pub type Provided = ConfigSynonym;

/// Deprecated alias of [`ConfigEntry`].
#[deprecated(since = "0.1.2", note = "renamed to `ConfigEntry`")]
pub type Described = ConfigEntry;

impl BoundedDuration {
    /// Deprecated alias of [`Self::clamp_override`].
    #[deprecated(since = "0.1.2", note = "renamed to `clamp_override`")]
    pub fn within(&self, group_override: Duration) -> Duration {
        self.clamp_override(group_override)
    }

    /// Deprecated alias of [`Self::effective_value`].
    #[deprecated(since = "0.1.2", note = "renamed to `effective_value`")]
    pub fn or_own(&self, group_override: Option<&str>) -> Duration {
        self.effective_value(group_override)
    }
}

impl Key {
    /// Deprecated alias of [`Self::is_tls_or_sasl_only`].
    #[deprecated(since = "0.1.2", note = "renamed to `is_tls_or_sasl_only`")]
    pub fn is_of_secure_listeners(&self) -> bool {
        self.is_tls_or_sasl_only()
    }
}

impl Setting {
    /// Deprecated alias of [`Self::display_value`].
    #[deprecated(since = "0.1.2", note = "renamed to `display_value`")]
    pub fn shown(&self) -> &str {
        self.display_value()
    }
}
