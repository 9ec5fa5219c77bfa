//! Cuts the power or injects an I/O error at every disk access, and checks many possible disk states. Every record that
//! was reported as durable must survive, and no record may appear that was never appended.
//!
//! `cargo xtask crash` tries more states, and prints the seed on failure.

#![allow(clippy::print_stderr, reason = "a long run reports its progress")]
#![allow(clippy::disallowed_methods, reason = "images are checked on all CPU cores")]

mod bit_rot;
mod model;
mod verify;
mod workload;

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use ottla_log::storage::{CallSite, CrashMode, Fault, SimStorage};
use ottla_testkit::{Random, case_count, is_short_run, seed};

use verify::CrashStats;
use workload::{Step, WorkloadRunner};

/// Number of steps in a random workload.
const STEPS: usize = 40;

/// A short run checks only every seventh step or call.
pub(crate) fn stride() -> usize {
    if is_short_run() { 7 } else { 1 }
}

/// The disk states to check at each crash point.
fn crash_modes(seed: u64) -> Vec<CrashMode> {
    let mut crash_modes =
        vec![CrashMode::Nothing, CrashMode::Everything, CrashMode::Names, CrashMode::Content];
    for size in [512, 4096, 64] {
        crash_modes.push(CrashMode::Blocks { seed, size });
    }
    crash_modes.extend([
        CrashMode::Prefix(seed),
        CrashMode::Prefix(!seed),
        CrashMode::Subset(seed),
    ]);
    crash_modes
}

/// Cuts the power at every step of a workload.
fn crash_at_every_step(steps: &[Step], seed: u64) -> CrashStats {
    let baseline = SimStorage::new();
    let context = CrashContext { seed, point: 0, mode: CrashMode::Everything };
    WorkloadRunner::new(baseline.clone())
        .run(steps)
        .expect("the workload completes without a power cut");
    drop(context);
    let mut stats = CrashStats::default();
    for point in (1..=baseline.crash_point_count()).step_by(stride()) {
        let disk = SimStorage::new();
        disk.lose_power_at_step(point);
        let mut run = WorkloadRunner::new(disk.clone());
        assert!(
            run.run(steps).is_none(),
            "the power cut at step {point} must interrupt the workload"
        );
        let crash_seed = seed.wrapping_mul(0x9e37_79b9).wrapping_add(point as u64);
        for mode in crash_modes(crash_seed) {
            let context = CrashContext { seed, point, mode };
            stats.add(verify::check_crash_image(&disk.crash(mode), &run.model, mode, crash_seed));
            drop(context);
        }
    }
    stats
}

/// On a panic, prints which crash was being checked and how to reproduce it.
struct CrashContext {
    seed: u64,
    point: usize,
    mode: CrashMode,
}

impl Drop for CrashContext {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let Self { seed, point, mode } = self;
            eprintln!("power lost at step {point}, crash mode {mode:?}");
            eprintln!("to reproduce: cargo xtask crash --images 1 --seed {seed}");
        }
    }
}

/// Fails each I/O call of a workload in turn, with a full disk or a device error. The process then exits, and in some
/// cases the power fails too.
fn inject_fault_at_every_call(steps: &[Step], full: bool) -> (CrashStats, BTreeSet<CallSite>) {
    let (mut stats, mut failed) = (CrashStats::default(), BTreeSet::new());
    for call in (1..).step_by(stride()) {
        let disk = SimStorage::new();
        disk.record_sites();
        let fault = Fault::any().nth(call);
        disk.inject(if full { fault.disk_full() } else { fault });
        let mut run = WorkloadRunner::new(disk.clone());
        run.run(steps);
        let sites = disk.sites();
        let site = sites.iter().find_map(|(site, hit)| hit.then_some(*site));
        let Some(site) = site else { break };
        failed.insert(site);
        disk.clear_faults();
        for mode in [CrashMode::Everything, CrashMode::Nothing, CrashMode::Prefix(call as u64)] {
            let context = FaultContext { site, call, mode };
            stats.add(verify::check_crash_image(&disk.crash(mode), &run.model, mode, call as u64));
            drop(context);
        }
    }
    (stats, failed)
}

/// On a panic, prints which I/O call had the injected fault.
struct FaultContext {
    site: CallSite,
    call: usize,
    mode: CrashMode,
}

impl Drop for FaultContext {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let Self { site, call, mode } = self;
            eprintln!("fault injected at call {call}, {site:?}, crash mode {mode:?}");
        }
    }
}

#[test]
fn scripted_workload_survives_any_io_error() {
    for full in [false, true] {
        let (stats, failed) = inject_fault_at_every_call(&workload::scripted_workload(), full);
        eprintln!("{} fault sites, {stats:?}", failed.len());
        assert!(
            stats.images > 1000 / stride() as u64 && failed.len() > 40 / stride(),
            "{} fault sites, {stats:?}",
            failed.len()
        );
    }
}

#[test]
fn scripted_workload_survives_power_loss_at_every_step() {
    let stats = crash_at_every_step(&workload::scripted_workload(), 0);
    assert!(stats.images > 5000 / stride() as u64, "too few images: {stats:?}");
}

#[test]
fn random_workloads_survive_power_loss_at_every_step() {
    let target_images = case_count(100_000);
    let first = seed(1);
    let (next, total) = (AtomicU64::new(first), Mutex::new(CrashStats::default()));
    let work = || loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        let steps = workload::random_workload(&mut Random::new(seed), STEPS);
        let stats = crash_at_every_step(&steps, seed);
        let mut total = total.lock().expect("no worker panicked");
        let before = total.images;
        total.add(stats);
        if before / PROGRESS_INTERVAL < total.images / PROGRESS_INTERVAL {
            eprintln!("{} of {target_images} images, up to seed {seed}", total.images);
        }
        if target_images <= total.images {
            break;
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    let total = total.into_inner().expect("no worker panicked");
    eprintln!("{total:?}");
    assert!(target_images < 100_000 || total.covers_all_outcomes(), "{total:?}");
}

/// Number of disk images (simulated states after a crash) between two progress messages.
const PROGRESS_INTERVAL: u64 = 100_000;
