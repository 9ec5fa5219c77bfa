//! Transactions in a cluster under all kinds of faults.

use ottla_sim::transaction_plan;
use ottla_testkit::{case_count, scaled, seed};

use crate::seeds::run_plan;

const CHAOS_MS: u64 = 600_000;

// Each of these seeds has exposed a bug.
#[test]
fn transaction_regression_seeds_pass() {
    // 30119: some segments reappeared while they were being deleted. 51272: a deposed coordinator returned a copier's
    // position from before the last transaction.
    for seed in [30_119, 51_272] {
        run_plan(seed, CHAOS_MS, transaction_plan(seed));
    }
}

/// The default total of simulated hours across all seeds.
const HOURS: u64 = 10;

#[test]
fn transaction_invariants_hold_for_ten_simulated_hours() {
    let first = seed(1);
    for seed in first..first + case_count(HOURS * 3_600_000 / CHAOS_MS) {
        run_plan(seed, scaled(CHAOS_MS), transaction_plan(seed));
    }
}
