//! Tests of the simulated kernel, through the standard library's ordinary calls.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "test helpers panic on unexpected results"
)]
#![allow(clippy::print_stdout, reason = "a guest reports through its output")]

mod disks;
mod network;
mod scheduling;

use std::collections::BTreeSet;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ottla_sim_os::{Control, HostId, Report, Simulation, enter, skip_if_unsupported};

/// Set in the process that [`spawn_on`] starts.
const CHILD_VARIABLE: &str = "CHILD";

/// Runs `body` with each seed. `None` in the guest, and on a machine without simulations.
fn reports(seeds: u64, body: impl FnOnce() -> Result<String>) -> Result<Option<Vec<Report>>> {
    if enter()?.is_some() {
        println!("outcome: {}", body()?);
        return Ok(None);
    }
    if skip_if_unsupported() {
        return Ok(None);
    }

    (0..seeds).map(|seed| Simulation::of_current_test(seed)?.run().map(Some)).collect()
}

/// Checks that the seeds together reach all expected outcomes, and no other.
fn check_outcomes(
    seeds: u64,
    expected: &[&str],
    body: impl FnOnce() -> Result<String>,
) -> Result<()> {
    let Some(reports) = reports(seeds, body)? else { return Ok(()) };

    let mut outcomes = BTreeSet::new();
    for report in &reports {
        let outcome = report.output.lines().find_map(|line| line.strip_prefix("outcome: "));
        outcomes.insert(outcome.with_context(|| format!("{report:?}"))?);
    }

    ensure!(outcomes == expected.iter().copied().collect(), "{outcomes:?}");
    Ok(())
}

/// Runs `body` in another process. That process repeats the test up to this call, so the call must come first.
fn spawn_on(host: HostId, body: impl FnOnce() -> Result<()>) -> Result<Child> {
    if std::env::var_os(CHILD_VARIABLE).is_some() {
        body()?;
        std::process::exit(0);
    }

    Control::SpawnOn(host).apply()?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(std::env::args().skip(1)).env(CHILD_VARIABLE, "1");
    Ok(command.stdout(Stdio::null()).spawn()?)
}

/// Lets simulated time pass.
fn advance(seconds: u64) {
    let deadline = Instant::now() + Duration::from_secs(seconds);

    while let Some(remaining) = deadline.checked_duration_since(Instant::now()) {
        std::thread::park_timeout(remaining);
    }
}
