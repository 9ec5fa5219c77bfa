//! Compares the log crate with raw file I/O in one interleaved run.
//!
//! `cargo xtask bench log` runs this, adds Kafka's log cleaner, and writes the report. Each measurement is printed to
//! stdout as one line of JSON; progress goes to stderr. Rates and times are measured over entire runs; the criterion
//! benchmarks of single calls are in `log.rs`.

#![allow(clippy::unwrap_used, reason = "a benchmark should panic if its setup fails")]
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a benchmark prints its results")]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a benchmark uses clocks, files and threads"
)]
#![allow(clippy::cast_precision_loss, reason = "benchmark results are approximate")]

mod appends;
mod commits;
mod compaction;
mod fixtures;
mod group_commit;
mod harness;
mod opening;
mod reading;
mod recovery;

use std::path::PathBuf;

use harness::Harness;

type Workload = fn(&mut Harness);

fn main() {
    // `cargo test` starts this without `--bench`, which selects a short smoke test.
    let mut short = !std::env::args().any(|argument| argument == "--bench");
    let mut rounds = if short { 1 } else { 5 };
    let mut dir = std::env::temp_dir();
    let mut only = String::new();
    let mut keyed_log_dir = None;
    let mut arguments = std::env::args().skip(1);
    while let Some(argument) = arguments.next() {
        let mut value = || arguments.next().unwrap_or_else(|| panic!("{argument} needs a value"));
        match argument.as_str() {
            "--rounds" => rounds = value().parse().unwrap(),
            "--folder" => dir = PathBuf::from(value()),
            "--only" => only = value(),
            "--keyed" => keyed_log_dir = Some(PathBuf::from(value())),
            "--short" => short = true,
            // Cargo passes this flag to every benchmark.
            "--bench" => {}
            other => panic!("unknown argument {other}"),
        }
    }
    if let Some(parent) = keyed_log_dir {
        compaction::write_keyed_log(&parent, harness::Scale::new(short));
        return;
    }
    let workloads: [(&str, Workload); 7] = [
        ("append", appends::run),
        ("commit", commits::run),
        ("sharing", group_commit::run),
        ("read", reading::run),
        ("recovery", recovery::run),
        ("compaction", compaction::run),
        ("opening", opening::run),
    ];
    for round in 1..=rounds {
        let mut harness = Harness::new(round, short, dir.clone());
        for (name, workload) in workloads.iter().filter(|(name, _)| name.contains(&only)) {
            eprintln!("round {round} of {rounds}: {name}");
            workload(&mut harness);
        }
    }
}
