//! The space on one disk, and how far a plan may fill it.

use crate::{Cluster, Disk};

/// Balancing fills a disk only to this far below the threshold, so that it does not cause the next move itself.
const HYSTERESIS_PERCENT: u8 = 5;
/// The share of a disk that even a drain leaves free, unless that is more than half of its free space.
const RESERVED_PERCENT: u8 = 5;

/// How far a move may fill a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fill {
    /// To just below the threshold.
    Normal,
    /// Almost completely, for a replica that has to move.
    Maximum,
}

#[derive(Clone, Debug)]
pub(crate) struct Space {
    pub(super) is_open: bool,
    pub(super) is_offline: bool,
    pub(super) replicas: usize,
    /// Usage after the plan.
    pub(super) used_bytes: u64,
    /// Usage if all new replicas arrive before any old one is deleted.
    peak_bytes: u64,
    threshold_bytes: u64,
    normal_limit_bytes: u64,
    maximum_limit_bytes: u64,
}

impl Space {
    /// A disk of unknown size.
    pub(crate) const UNLIMITED: Self = Self {
        is_open: true,
        is_offline: false,
        replicas: 0,
        used_bytes: 0,
        peak_bytes: 0,
        threshold_bytes: u64::MAX,
        normal_limit_bytes: u64::MAX,
        maximum_limit_bytes: u64::MAX,
    };

    /// Whether no disk is below the normal limit, as when all brokers share one well-filled file system.
    pub(crate) fn is_scarce(cluster: &Cluster) -> bool {
        let percent = cluster.disk_threshold_percent.saturating_sub(HYSTERESIS_PERCENT);
        let brokers = cluster.brokers.values().filter(|broker| broker.is_balanced());
        let mut disks = brokers.flat_map(|broker| &broker.disks);
        disks.all(|disk| disk.is_offline || disk.is_cordoned || disk.is_above(percent))
    }

    pub(crate) fn new(disk: &Disk, threshold_percent: u8, is_scarce: bool) -> Self {
        let is_open = !disk.is_offline && !disk.is_cordoned;
        let mut space = Self { is_open, is_offline: disk.is_offline, ..Self::UNLIMITED };
        if disk.total_bytes == 0 {
            return space;
        }

        let used = disk.used_bytes();
        let free = disk.free_bytes.min(disk.total_bytes);
        space.used_bytes = used;
        space.peak_bytes = used;
        space.is_open &= free > 0;

        space.maximum_limit_bytes =
            disk.total_bytes - disk.share_bytes(RESERVED_PERCENT).min(free / 2);
        if is_scarce {
            // No disk can relieve another, but small moves can still even out the load.
            space.normal_limit_bytes =
                (used + free / 10).min(disk.share_bytes(100 - RESERVED_PERCENT));
        } else {
            space.threshold_bytes = disk.share_bytes(threshold_percent);
            space.normal_limit_bytes =
                disk.share_bytes(threshold_percent.saturating_sub(HYSTERESIS_PERCENT));
        }

        space
    }

    /// Accounts for bytes that will be written.
    pub(crate) fn reserve(&mut self, bytes: u64) {
        self.used_bytes = self.used_bytes.saturating_add(bytes);
        self.peak_bytes = self.peak_bytes.saturating_add(bytes);
    }

    /// Accounts for bytes that will be deleted.
    pub(crate) fn release(&mut self, bytes: u64) {
        self.used_bytes = self.used_bytes.saturating_sub(bytes);
    }

    pub(super) fn can_add(&self, bytes: u64, fill: Fill) -> bool {
        let limit = match fill {
            Fill::Normal => self.normal_limit_bytes,
            Fill::Maximum => self.maximum_limit_bytes,
        };
        self.is_open && self.peak_bytes.saturating_add(bytes) <= limit
    }

    /// Whether a replica that the plan has moved away may stay after all.
    pub(super) fn can_keep(&self, bytes: u64) -> bool {
        self.used_bytes.saturating_add(bytes) <= self.normal_limit_bytes
    }

    pub(super) fn is_above_threshold(&self) -> bool {
        self.threshold_bytes < self.used_bytes
    }

    pub(super) fn excess_bytes(&self) -> u64 {
        self.used_bytes.saturating_sub(self.normal_limit_bytes)
    }

    pub(super) fn add(&mut self, bytes: u64, is_copied: bool) {
        self.replicas += 1;
        self.used_bytes = self.used_bytes.saturating_add(bytes);
        self.peak_bytes = self.peak_bytes.saturating_add(if is_copied { bytes } else { 0 });
    }

    pub(super) fn remove(&mut self, bytes: u64, is_copied: bool) {
        self.replicas -= 1;
        self.release(bytes);
        self.peak_bytes = self.peak_bytes.saturating_sub(if is_copied { bytes } else { 0 });
    }
}
