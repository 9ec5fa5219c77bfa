//! The simulation of tiered storage.

use ottla_sim::{TieringCounts, run_tiering_seed};
use ottla_testkit::{case_count, is_short_run, seed};

#[test]
fn invariants_hold_and_every_case_occurs() {
    let runs: Vec<_> =
        (seed(1)..seed(1) + case_count(60)).map(|seed| run_tiering_seed(seed).unwrap()).collect();
    if is_short_run() {
        return;
    }

    let counts = |it: &TieringCounts| {
        [
            it.local_deletions,
            it.reads,
            it.aborted_batches,
            it.restarts,
            it.expirations,
            it.discarded_segments,
        ]
    };
    for kind in 0..6 {
        assert!(runs.iter().any(|run| 0 < counts(run)[kind]), "count {kind} is zero in all runs");
    }
}

#[test]
fn same_seed_gives_the_same_run() {
    assert_eq!(run_tiering_seed(5).unwrap(), run_tiering_seed(5).unwrap());
}
