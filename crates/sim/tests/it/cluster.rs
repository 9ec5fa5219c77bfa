//! Brokers on top of the quorum: partitions, producers and consumers under all kinds of faults.

use ottla_sim::cluster_plan;
use ottla_testkit::{case_count, scaled, seed};

use crate::seeds::run_plan;

const CHAOS_MS: u64 = 600_000;

/// The default total of simulated hours across all seeds.
const HOURS: u64 = 20;

#[test]
fn cluster_invariants_hold_for_twenty_simulated_hours() {
    let first = seed(1);
    for seed in first..first + case_count(HOURS * 3_600_000 / CHAOS_MS) {
        run_plan(seed, scaled(CHAOS_MS), cluster_plan(seed));
    }
}

// Each of these seeds has exposed a bug.
#[test]
fn cluster_regression_seeds_pass() {
    // 12: a follower reported unsynced records to its next leader. 3219: a follower kept uncommitted records below
    // offsets that its leader had deleted. 9481: a leader lost power and the other nodes crashed right afterwards,
    // which is more than `ottla.durability=os` tolerates. 9786: a clean shutdown skipped the sync that should have
    // written an epoch's start offset. 13433: a partition was reassigned away from a crashed node while it was down,
    // and later reassigned back to it.
    for seed in [12, 3219, 9481, 9786, 13433] {
        run_plan(seed, CHAOS_MS, cluster_plan(seed));
    }
}
