//! Randomized runs with all kinds of faults; the invariants are checked after each step.

use ottla_sim::{RunPlan, World, adoption_plan, controller_plan, quorum_plan, run_seed};
use ottla_testkit::{ReplayHint, case_count, is_short_run, scaled, seed};

fn run(seed: u64, chaos_ms: u64) -> World {
    run_plan(seed, chaos_ms, quorum_plan(seed))
}

fn run_controller(seed: u64, chaos_ms: u64) -> World {
    run_plan(seed, chaos_ms, controller_plan(seed))
}

fn run_adoption(seed: u64, chaos_ms: u64) -> World {
    run_plan(seed, chaos_ms, adoption_plan(seed))
}

fn run_plan(seed: u64, chaos_ms: u64, plan: RunPlan) -> World {
    let flags = plan.arguments;
    let command = format!("cargo xtask core-sim -- --seed {seed} --chaos-ms {chaos_ms}{flags}");
    let _replay = ReplayHint::new(command);
    let mut world = World::new(seed, plan);
    if let Err(violation) = run_seed(&mut world, chaos_ms, None) {
        panic!("{}{violation}", world.trace.text());
    }
    world
}

#[test]
fn quorum_invariants_hold_under_faults() {
    let first = seed(1);
    for seed in first..first + case_count(40) {
        run(seed, 30_000);
    }
}

#[test]
fn controller_invariants_hold_under_faults() {
    let first = seed(1);
    for seed in first..first + case_count(12) {
        run_controller(seed, 30_000);
    }
}

#[test]
fn invariants_hold_across_kafka_takeovers() {
    let first = seed(1);
    for seed in first..first + case_count(16) {
        run_adoption(seed, 60_000);
    }
}

#[test]
fn same_seed_produces_the_same_run() {
    for run in [run, run_controller, run_adoption] {
        for seed in [2, 3, 7].into_iter().take(scaled(3)) {
            let (one, other) = (run(seed, 10_000), run(seed, 10_000));
            assert_eq!(one.trace.text(), other.trace.text());
            assert_eq!(one.trace.digest(), other.trace.digest());
            if !is_short_run() {
                assert_ne!(one.trace.digest(), run(seed + 100, 10_000).trace.digest());
            }
        }
    }
}

// Each of these seeds has exposed a bug.
#[test]
fn quorum_regression_seeds_pass() {
    // 9: a snapshot offer and its response repeated endlessly. 94: an election happened during a snapshot installation.
    // 417: there were two snapshots beyond the log end. 6: a log that was empty after a snapshot was mistaken for a log
    // written by another implementation.
    for seed in [3, 6, 9, 94, 105, 247, 417, 671] {
        run(seed, 60_000);
    }
}
