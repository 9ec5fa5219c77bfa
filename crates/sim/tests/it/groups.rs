//! Share groups and a streams group in a cluster with faults.

use ottla_sim::group_plan;
use ottla_testkit::{case_count, scaled, seed};

use crate::seeds::run_plan;

/// Duration of the fault phase: half that of `cargo xtask core-sim`, so that the same CPU time covers more settings.
const CHAOS_MS: u64 = 300_000;

#[test]
fn share_and_streams_groups_keep_their_invariants_under_faults() {
    let first = seed(1);
    for seed in first..first + case_count(9) {
        run_plan(seed, scaled(CHAOS_MS), group_plan(seed));
    }
}

// In this seed two initializations of a share-partition overlapped, and the second reset it after it was assigned.
#[test]
fn overlapping_initializations_do_not_reset_an_assigned_share_partition() {
    run_plan(19, 150_000, group_plan(19));
}
