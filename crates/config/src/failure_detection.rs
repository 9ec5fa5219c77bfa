//! The settings for detecting crashed brokers and hung disks.

use std::time::Duration;

use crate::reader::Reader;
use crate::settings::RawConfigs;

/// `ottla.crash.detection.enable` and `ottla.log.dir.hang.timeout.ms`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailureDetectionConfig {
    /// Whether a controller fences a crashed broker before its session expires.
    pub detects_crashes: bool,
    /// How long a disk operation may block before its log directory counts as hung.
    pub hang_timeout: Duration,
}

impl FailureDetectionConfig {
    /// Reads validated settings; missing ones get their defaults.
    pub fn read(texts: &RawConfigs) -> Self {
        let r = Reader::new(texts);
        Self {
            detects_crashes: r.flag("ottla.crash.detection.enable"),
            hang_timeout: r.millis("ottla.log.dir.hang.timeout.ms"),
        }
    }
}
