//! Group coordinator metrics, aggregated over this broker's shards.

use ottla_coordinator::Phase;
use ottla_group::{Counters, Stats};

/// Group coordinator metrics, summed over all of this broker's shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupMetrics {
    /// Shards that are being loaded.
    pub loading: usize,
    /// Active shards.
    pub active: usize,
    /// Shards that failed to load.
    pub failed: usize,
    /// Classic groups without members.
    pub empty: usize,
    /// Classic groups waiting for their members to join.
    pub preparing_rebalance: usize,
    /// Classic groups waiting for their leader's assignment.
    pub completing_rebalance: usize,
    /// Classic groups with an assignment.
    pub stable: usize,
    /// Consumer groups without members.
    pub consumer_empty: usize,
    /// Consumer groups whose assignment is being computed.
    pub consumer_assigning: usize,
    /// Consumer groups whose members are reconciling their assignments.
    pub consumer_reconciling: usize,
    /// Consumer groups whose members have all reached their target assignment.
    pub consumer_stable: usize,
    /// Share groups without members.
    pub share_empty: usize,
    /// Share groups with members.
    pub share_stable: usize,
    /// Number of streams groups in each state, in the order of [`Stats::STREAMS_STATES`].
    pub streams: [usize; 5],
    /// Share group epoch bumps since startup.
    pub share_rebalances: u64,
    /// Streams group epoch bumps since startup.
    pub streams_rebalances: u64,
    /// Number of committed offsets currently stored.
    pub offsets: usize,
    /// Totals since startup, including shards that have since closed.
    pub counters: Counters,
}

impl GroupMetrics {
    /// Classic groups in any state.
    pub fn classic_group_count(&self) -> usize {
        self.empty + self.preparing_rebalance + self.completing_rebalance + self.stable
    }

    /// Consumer groups in any state.
    pub fn consumer_group_count(&self) -> usize {
        self.consumer_empty
            + self.consumer_assigning
            + self.consumer_reconciling
            + self.consumer_stable
    }

    pub(super) fn add(&mut self, phase: Phase, stats: &Stats) {
        match phase {
            Phase::Loading => self.loading += 1,
            Phase::Active => self.active += 1,
            Phase::Closed => self.failed += 1,
        }
        self.empty += stats.groups_empty;
        self.preparing_rebalance += stats.groups_preparing_rebalance;
        self.completing_rebalance += stats.groups_completing_rebalance;
        self.stable += stats.groups_stable;
        self.consumer_empty += stats.consumer_groups_empty;
        self.consumer_assigning += stats.consumer_groups_assigning;
        self.consumer_reconciling += stats.consumer_groups_reconciling;
        self.consumer_stable += stats.consumer_groups_stable;
        self.share_empty += stats.share_groups_empty;
        self.share_stable += stats.share_groups_stable;
        self.offsets += stats.offsets;
        self.streams.iter_mut().zip(stats.streams_groups).for_each(|(sum, shard)| *sum += shard);
        self.add_counters(stats);
    }

    /// Adds a shard's cumulative counters.
    pub(super) fn add_counters(&mut self, stats: &Stats) {
        self.share_rebalances += stats.share_rebalances;
        self.streams_rebalances += stats.streams_rebalances;
        let sum = &mut self.counters;
        let shard = &stats.counters;
        sum.offset_commits += shard.offset_commits;
        sum.offset_expirations += shard.offset_expirations;
        sum.offset_deletions += shard.offset_deletions;
        sum.completed_rebalances += shard.completed_rebalances;
        sum.consumer_rebalances += shard.consumer_rebalances;
        sum.skipped_records += shard.skipped_records;
        sum.failed_appends += shard.failed_appends;
    }
}
