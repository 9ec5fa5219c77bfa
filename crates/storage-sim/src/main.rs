//! The `storage-sim` binary: runs seeds on all cores, and prints violations and event counts.
#![allow(clippy::print_stdout, reason = "printing is what the command is for")]

use std::io::{IsTerminal, Write as _};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Parser;
use ottla_storage_sim::{EventCounts, Report, enable_log_printing, run_seed};
use parking_lot::Mutex;

/// Simulate broker storage threads on disks that fill up and lose power.
#[derive(Debug, Parser)]
#[command(name = "storage-sim")]
struct Arguments {
    /// First seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of seeds.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Number of threads that run seeds; defaults to the number of cores.
    #[arg(long)]
    jobs: Option<usize>,
    /// Stop after this many seeds have failed.
    #[arg(long, default_value_t = 20)]
    failures: usize,
    /// Print the run's log.
    #[arg(long, conflicts_with = "seeds")]
    log: bool,
    /// Also print every call that modifies a disk.
    #[arg(long, requires = "log")]
    calls: bool,
}

#[derive(Default)]
struct Totals {
    seeds: u64,
    time: Duration,
    turns: u64,
    counts: EventCounts,
    failed: Vec<u64>,
}

impl Totals {
    fn add(&mut self, seed: u64, report: Report, total_seeds: u64) {
        self.seeds += 1;
        self.time += report.time;
        self.turns += report.turns;
        report
            .counts
            .into_iter()
            .for_each(|(event, count)| *self.counts.entry(event).or_default() += count);
        if let Some(violation) = report.violation {
            println!("seed {seed}: {violation}");
            self.failed.push(seed);
        }
        let mut terminal = std::io::stderr();
        if terminal.is_terminal() && self.seeds.is_multiple_of(100) {
            let _ = write!(terminal, "{} of {total_seeds} seeds\r", self.seeds);
        }
    }
}

fn main() -> Result<()> {
    let Arguments { seed, seeds, jobs, failures, log, calls } = Arguments::parse();
    if log {
        enable_log_printing(calls);
    }
    let (next, stop, totals) =
        (AtomicU64::new(seed), AtomicBool::new(false), Mutex::new(Totals::default()));
    let work = || {
        let next_seed = || {
            Some(next.fetch_add(1, Relaxed)).filter(|it| *it < seed + seeds && !stop.load(Relaxed))
        };
        for seed in std::iter::from_fn(next_seed) {
            let report = run_seed(seed);
            let mut totals = totals.lock();
            totals.add(seed, report, seeds);
            stop.store(failures <= totals.failed.len(), Relaxed);
        }
    };
    let (jobs, start_time) =
        (jobs.unwrap_or(std::thread::available_parallelism()?.get()), Instant::now());
    std::thread::scope(|scope| (0..jobs).for_each(|_| drop(scope.spawn(work))));
    let Totals { seeds, time, turns, counts, failed } = totals.into_inner();
    counts.iter().for_each(|(event, count)| println!("{count:>12}  {event}"));
    let (hours, took) = (time.as_secs_f64() / 3600.0, start_time.elapsed().as_secs_f64());
    println!("{seeds} seeds, {hours:.1} simulated hours, {turns} scheduler turns, in {took:.1} s");
    ensure!(
        failed.is_empty(),
        "failed seeds: {failed:?}; replay one with `cargo xtask storage-sim --seed N --log`"
    );
    Ok(())
}
