//! Shard statistics as plain values; the caller exports them as metrics.

/// Event counts since the shard was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Offsets committed (`offset-commit`).
    pub offset_commits: u64,
    /// Offsets that expired (`offset-expiration`).
    pub offset_expirations: u64,
    /// Offsets that an administrator deleted (`offset-deletion`).
    pub offset_deletions: u64,
    /// Rebalances that ended with an assignment (`group-completed-rebalance`).
    pub completed_rebalances: u64,
    /// Consumer group epoch bumps (`consumer-group-rebalance`).
    pub consumer_rebalances: u64,
    /// Log records skipped during loading, because they could not be decoded or do not match their group's type.
    pub skipped_records: u64,
    /// Appends that failed.
    pub failed_appends: u64,
}

/// A snapshot of a shard's statistics.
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
    /// Share group epoch bumps.
    pub share_rebalances: u64,
    /// Streams groups in each of [`Self::STREAMS_STATES`].
    pub streams_groups: [usize; 5],
    /// Streams group epoch bumps.
    pub streams_rebalances: u64,
    /// Groups of an unsupported type. Always 0, because all group types are supported.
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
    /// Kafka's names for the streams group states.
    pub const STREAMS_STATES: [&str; 5] =
        ["Empty", "NotReady", "Assigning", "Reconciling", "Stable"];

    pub(crate) fn count_consumer_group(&mut self, state: &str) {
        let count = match state {
            "Empty" => &mut self.consumer_groups_empty,
            "Assigning" => &mut self.consumer_groups_assigning,
            "Reconciling" => &mut self.consumer_groups_reconciling,
            _ => &mut self.consumer_groups_stable,
        };
        *count += 1;
    }
}
