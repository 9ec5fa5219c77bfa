//! A short run of the storage simulation.

use ottla_storage_sim::{EventCounts, run_seed};
use ottla_testkit::{ReplayHint, case_count, scaled, seed};

/// Events that the default seeds must exercise; otherwise they would pass regardless of what the storage code does.
const REQUIRED_EVENTS: [&str; 26] = [
    "batches rejected by a shortage",
    "bytes restored from journals",
    "fault CleanRestart",
    "fault ControllerFailover",
    "fault FullDisk",
    "fault IoError",
    "fault Isolate",
    "fault Kill",
    "fault KillAll",
    "fault NoDescriptors",
    "fault OffloadSegments",
    "fault PowerCut",
    "fault PowerCutAll",
    "fault RemoveDirectory",
    "fault ScrubFinding",
    "operation AddPartition",
    "operation AlterConfig",
    "operation DeleteRecords",
    "operation ElectPreferred",
    "operation MoveReplica",
    "operation Reassign",
    "operation RecreateTopic",
    "records acknowledged",
    "replicas verified",
    "seconds with a full disk",
    "truncations",
];
const SEEDS: u64 = 150;

#[test]
fn random_operations_and_faults_violate_no_invariant() {
    let (first, count, mut counts) = (seed(1), case_count(SEEDS), EventCounts::new());
    for seed in first..first + count {
        let _replay = ReplayHint::new(format!("cargo xtask storage-sim --seed {seed} --log"));
        let report = run_seed(seed);
        assert_eq!(report.violation, None, "seed {seed}");
        for (event, count) in report.counts {
            *counts.entry(event).or_default() += count;
        }
    }
    for event in REQUIRED_EVENTS.iter().filter(|_| SEEDS <= count) {
        assert!(counts.get(*event).is_some_and(|count| 0 < *count), "no {event}: {counts:#?}");
    }
}

#[test]
fn a_seed_reproduces_its_run() {
    let last_seed = scaled(8).max(2);
    let reports: Vec<_> = (1..=last_seed).map(run_seed).collect();
    // Rerun on another thread, whose different hash keys and addresses must not affect the result.
    let rerun = std::thread::spawn(move || (1..=last_seed).map(run_seed).collect::<Vec<_>>());
    assert_eq!(Some(&reports), rerun.join().ok().as_ref());
    assert!(reports.windows(2).all(|pair| pair[0].digest != pair[1].digest));
}
