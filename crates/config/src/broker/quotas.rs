//! Quota sampling windows. The quota values themselves are stored in the cluster metadata.

use std::time::Duration;

use crate::reader::Reader;

/// The window over which a quota is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuotaWindow {
    /// The number of samples retained.
    pub samples: u32,
    /// The duration of each sample.
    pub sample_length: Duration,
}

/// Sampling windows for client quotas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuotaConfig {
    /// The window for byte-rate, request and connection quotas.
    pub clients: QuotaWindow,
    /// The window for controller mutation quotas (partitions created and deleted).
    pub controller: QuotaWindow,
}

impl QuotaWindow {
    pub(super) fn read(r: &Reader<'_>, key: &str) -> Self {
        Self {
            samples: r.count(&format!("{key}.num")),
            sample_length: r.seconds(&format!("{key}.size.seconds")),
        }
    }
}

impl QuotaConfig {
    pub(super) fn read(r: &Reader<'_>) -> Self {
        Self {
            clients: QuotaWindow::read(r, "quota.window"),
            controller: QuotaWindow::read(r, "controller.quota.window"),
        }
    }
}
