//! The level of detail at which a broker reports metrics.

use crate::reader::Reader;
use crate::settings::RawConfigs;

/// `ottla.metrics.detail`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MetricsDetail {
    /// Every partition has its own series.
    Partition,
    /// The series of a topic's partitions are aggregated.
    Topic,
}

impl MetricsDetail {
    /// Reads validated settings.
    pub fn read(texts: &RawConfigs) -> Self {
        match Reader::new(texts).text("ottla.metrics.detail").as_deref() {
            Some("topic") => Self::Topic,
            _ => Self::Partition,
        }
    }
}
