//! The setting for coalescing a producer's in-flight requests.

use crate::reader::Reader;
use crate::settings::RawConfigs;

/// `ottla.produce.coalescing.enable`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CoalescingConfig {
    /// Whether a broker may delay a Produce request until the producer's other in-flight requests have arrived.
    pub is_enabled: bool,
}

impl CoalescingConfig {
    /// Reads validated settings; missing ones get their defaults.
    pub fn read(texts: &RawConfigs) -> Self {
        Self { is_enabled: Reader::new(texts).flag("ottla.produce.coalescing.enable") }
    }
}
