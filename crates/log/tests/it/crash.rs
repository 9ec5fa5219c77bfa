//! Cuts the power or injects an I/O error at every disk access, and checks many possible disk states. Every record that
//! was reported as durable must survive, and no record may appear that was never appended.
//!
//! `cargo xtask crash` tries more states, and prints the seed on failure.

#![allow(clippy::print_stderr, reason = "a long run reports its progress")]
#![allow(clippy::disallowed_methods, reason = "images are checked on all CPU cores")]

mod model;
mod rot;
mod verify;
mod workload;

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use ottla_log::storage::{CrashMode, Fault, SimStorage, Site};
use ottla_testkit::{Random, cases, seed};

use verify::Tally;
use workload::{Run, Step};

/// Number of steps in a random workload.
const STEPS: usize = 40;

/// The disk states to check at each crash point.
fn modes(seed: u64) -> Vec<CrashMode> {
    let mut modes =
        vec![CrashMode::Nothing, CrashMode::Everything, CrashMode::Names, CrashMode::Content];
    for size in [512, 4096, 64] {
        modes.push(CrashMode::Blocks { seed, size });
    }
    modes.extend([CrashMode::Prefix(seed), CrashMode::Prefix(!seed), CrashMode::Subset(seed)]);
    modes
}

/// Cuts the power at every step of a workload.
fn crash_everywhere(steps: &[Step], seed: u64) -> Tally {
    let whole = SimStorage::new();
    let context = Context { seed, point: 0, mode: CrashMode::Everything };
    Run::new(whole.clone()).play(steps).expect("the workload completes without a power cut");
    drop(context);
    let mut tally = Tally::default();
    for point in 1..=whole.steps() {
        let disk = SimStorage::new();
        disk.lose_power_at_step(point);
        let mut run = Run::new(disk.clone());
        assert!(
            run.play(steps).is_none(),
            "the power cut at step {point} must interrupt the workload"
        );
        let scattered = seed.wrapping_mul(0x9e37_79b9).wrapping_add(point as u64);
        for mode in modes(scattered) {
            let context = Context { seed, point, mode };
            tally.add(verify::check(&disk.crash(mode), &run.model, mode, scattered));
            drop(context);
        }
    }
    tally
}

/// On a panic, prints which crash was being checked and how to reproduce it.
struct Context {
    seed: u64,
    point: usize,
    mode: CrashMode,
}

impl Drop for Context {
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
fn fail_everywhere(steps: &[Step], full: bool) -> (Tally, BTreeSet<Site>) {
    let (mut tally, mut failed) = (Tally::default(), BTreeSet::new());
    for call in 1.. {
        let disk = SimStorage::new();
        disk.record_sites();
        let fault = Fault::any().nth(call);
        disk.inject(if full { fault.full() } else { fault });
        let mut run = Run::new(disk.clone());
        run.play(steps);
        let sites = disk.sites();
        let site = sites.iter().find_map(|(site, hit)| hit.then_some(*site));
        let Some(site) = site else { break };
        failed.insert(site);
        disk.clear_faults();
        for mode in [CrashMode::Everything, CrashMode::Nothing, CrashMode::Prefix(call as u64)] {
            let place = Place { site, call, mode };
            tally.add(verify::check(&disk.crash(mode), &run.model, mode, call as u64));
            drop(place);
        }
    }
    (tally, failed)
}

/// On a panic, prints which I/O call had the injected fault.
struct Place {
    site: Site,
    call: usize,
    mode: CrashMode,
}

impl Drop for Place {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let Self { site, call, mode } = self;
            eprintln!("fault injected at call {call}, {site:?}, crash mode {mode:?}");
        }
    }
}

#[test]
fn every_call_of_the_script_may_fail() {
    for full in [false, true] {
        let (tally, failed) = fail_everywhere(&workload::script(), full);
        eprintln!("{} fault sites, {tally:?}", failed.len());
        assert!(
            tally.images > 1000 && failed.len() > 40,
            "{} fault sites, {tally:?}",
            failed.len()
        );
    }
}

#[test]
fn power_may_go_at_every_step_of_the_script() {
    let tally = crash_everywhere(&workload::script(), 0);
    assert!(tally.images > 5000, "too few images: {tally:?}");
}

#[test]
fn power_may_go_at_every_step_of_random_workloads() {
    let wanted = cases(100_000);
    let first = seed(1);
    let (next, total) = (AtomicU64::new(first), Mutex::new(Tally::default()));
    let work = || loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        let steps = workload::draw(&mut Random::new(seed), STEPS);
        let tally = crash_everywhere(&steps, seed);
        let mut total = total.lock().expect("no worker panicked");
        let before = total.images;
        total.add(tally);
        if before / REPORTED < total.images / REPORTED {
            eprintln!("{} of {wanted} images, up to seed {seed}", total.images);
        }
        if wanted <= total.images {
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
    assert!(wanted < 100_000 || total.has_everything(), "{total:?}");
}

/// Number of images between two progress messages.
const REPORTED: u64 = 100_000;
