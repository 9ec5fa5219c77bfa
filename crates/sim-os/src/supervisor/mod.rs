//! The process that traces the guests and simulates their kernel.

#![allow(
    clippy::cast_possible_truncation,
    clippy::cast_possible_wrap,
    clippy::cast_sign_loss,
    clippy::host_endian_bytes,
    reason = "system calls pass all types in 64-bit registers, and structures in the machine's byte order"
)]
#![allow(clippy::indexing_slicing, reason = "a missing thread or object is a bug of the simulator")]

mod allocations;
mod calls;
mod disk;
mod kernel;
mod network;
mod objects;
mod process;
mod rare_changes;
mod sandbox;
mod scheduler;
mod trace;
mod tracee;
mod vdso;

use std::io::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;

use crate::simulation::{SUMMARY_PREFIX, Simulation, Summary};
use kernel::Kernel;

/// The real time after which a guest that makes no system call counts as spinning.
const WATCHDOG_INTERVAL: Duration = Duration::from_secs(120);

static HAS_PROGRESSED: AtomicBool = AtomicBool::new(false);

/// Runs the guest to its end, and prints the summary.
pub(crate) fn run(simulation: &Simulation) -> Result<()> {
    sandbox::close_inherited_descriptors()?;
    std::thread::spawn(watch_progress);

    let mut kernel = Kernel::boot(simulation)?;
    kernel.trace.stderr = simulation.failure_log.as_ref().map(|_| String::new());

    let failure = loop {
        HAS_PROGRESSED.store(true, Ordering::Relaxed);

        if let Err(error) = kernel.step() {
            break Some(format!("simulator: {error:#}"));
        }
        match kernel.guest_exit_code {
            None => {}
            Some(0) => break None,
            Some(code) => break Some(format!("the test failed with exit code {code}")),
        }
    };

    if let (Some(_), Some(path), Some(text)) =
        (&failure, &simulation.failure_log, &kernel.trace.stderr)
    {
        std::fs::write(path, text)?;
    }

    let summary = Summary {
        failure,
        elapsed: kernel.scheduler.now(),
        calls: kernel.trace.calls(),
        hash: kernel.trace.finish()?,
    };
    Ok(writeln!(std::io::stdout(), "{SUMMARY_PREFIX}{}", serde_json::to_string(&summary)?)?)
}

#[allow(clippy::print_stderr, reason = "the tracing thread is blocked, and cannot return an error")]
fn watch_progress() {
    loop {
        std::thread::park_timeout(WATCHDOG_INTERVAL);

        if !HAS_PROGRESSED.swap(false, Ordering::Relaxed) {
            eprintln!(
                "a thread has been spinning or blocked in the real kernel for {WATCHDOG_INTERVAL:?}"
            );
            std::process::exit(1);
        }
    }
}
