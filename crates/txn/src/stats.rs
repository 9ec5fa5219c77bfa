//! Shard statistics.

/// A shard's current gauges and counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Transactional ids.
    pub ids: usize,
    /// Ids with an open transaction.
    pub open: usize,
    /// Ids in PrepareCommit or PrepareAbort.
    pub ending: usize,
    /// Ids whose markers are written, but whose completion record failed to append and awaits a retry.
    pub unfinished: usize,
    /// Changes whose records are not committed yet.
    pub uncommitted: usize,
    /// Log records that could not be decoded.
    pub skipped_records: u64,
    /// Changes whose append failed.
    pub failed_appends: u64,
}
