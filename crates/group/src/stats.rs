//! Figures of a shard, as plain values; the caller exports them as metrics.

/// Events since the shard was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Offsets stored (`offset-commit`).
    pub offset_commits: u64,
    /// Offsets that expired (`offset-expiration`).
    pub offset_expirations: u64,
    /// Offsets that an administrator deleted (`offset-deletion`).
    pub offset_deletions: u64,
    /// Rebalances that ended with an assignment (`group-completed-rebalance`).
    pub completed_rebalances: u64,
    /// Number of times that a consumer group's epoch was raised (`consumer-group-rebalance`).
    pub consumer_rebalances: u64,
    /// Records of the log that could not be read and were skipped.
    pub skipped_records: u64,
    /// Appends that failed.
    pub failed_appends: u64,
}

/// Current figures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Classic groups in state Empty.
    pub groups_empty: usize,
    /// Classic groups in state PreparingRebalance.
    pub groups_preparing_rebalance: usize,
    /// Classic groups in state CompletingRebalance.
    pub groups_completing_rebalance: usize,
    /// Classic groups in state Stable.
    pub groups_stable: usize,
    /// Consumer groups in state Empty.
    pub consumer_groups_empty: usize,
    /// Consumer groups in state Assigning.
    pub consumer_groups_assigning: usize,
    /// Consumer groups in state Reconciling.
    pub consumer_groups_reconciling: usize,
    /// Consumer groups in state Stable.
    pub consumer_groups_stable: usize,
    /// Share groups without members.
    pub share_groups_empty: usize,
    /// Share groups with members.
    pub share_groups_stable: usize,
    /// How often the epoch of a share group was raised.
    pub share_rebalances: u64,
    /// Streams groups in each of [`Self::STREAMS_STATES`].
    pub streams_groups: [usize; 5],
    /// How often the epoch of a streams group was raised.
    pub streams_rebalances: u64,
    /// Always 0: all kinds of groups are served.
    pub groups_foreign: usize,
    /// Members of all groups.
    pub members: usize,
    /// Offsets stored.
    pub offsets: usize,
    /// Appends that are not committed yet.
    pub uncommitted_appends: usize,
    /// Timers that are running.
    pub timers: usize,
    /// Event counters.
    pub counters: Counters,
}

impl Stats {
    /// Kafka's names of the states of a streams group.
    pub const STREAMS_STATES: [&str; 5] =
        ["Empty", "NotReady", "Assigning", "Reconciling", "Stable"];

    /// Counts a consumer group by its state.
    pub(crate) fn count_consumer(&mut self, state: &str) {
        let count = match state {
            "Empty" => &mut self.consumer_groups_empty,
            "Assigning" => &mut self.consumer_groups_assigning,
            "Reconciling" => &mut self.consumer_groups_reconciling,
            _ => &mut self.consumer_groups_stable,
        };
        *count += 1;
    }
}
