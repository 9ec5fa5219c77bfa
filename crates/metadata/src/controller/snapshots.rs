//! Decides when a node writes a snapshot of the metadata: by bytes since the last one, or by age.
//!
//! Every node that keeps the log has its own trigger. Source: Kafka's `SnapshotGenerator`.

use std::time::Duration;

use ottla_types::MonoTime;

/// A number of bytes.
pub type ByteCount = u64;

/// Tracks the bytes applied and the time elapsed since the last snapshot.
#[derive(Clone, Debug)]
pub struct SnapshotTrigger {
    bytes_max: ByteCount,
    age_max: Option<Duration>,
    bytes: ByteCount,
    last: MonoTime,
}

impl SnapshotTrigger {
    /// Creates a trigger. `bytes_max` is `metadata.log.max.record.bytes.between.snapshots`, and `age_max` is
    /// `metadata.log.max.snapshot.interval.ms`; `None` disables snapshots by age.
    pub fn new(bytes_max: ByteCount, age_max: Option<Duration>, now: MonoTime) -> Self {
        Self { bytes_max, age_max, bytes: 0, last: now }
    }

    /// Accounts for an applied batch of this size.
    pub fn record_applied_bytes(&mut self, bytes: ByteCount) {
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// Whether a snapshot is due; never if nothing was applied since the last one.
    pub fn is_due(&self, now: MonoTime) -> bool {
        let expired = self.age_max.is_some_and(|age| self.last.after(age) <= now);
        self.bytes >= self.bytes_max || (expired && self.bytes > 0)
    }

    /// Resets the trigger after a snapshot was written, or loaded at startup.
    pub fn record_snapshot(&mut self, now: MonoTime) {
        self.bytes = 0;
        self.last = now;
    }
}
