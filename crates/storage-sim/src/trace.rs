//! Prints a run's log, with the simulated time and thread name on each line.

use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use crate::scheduler;

struct SimulatedTime;

impl FormatTime for SimulatedTime {
    fn format_time(&self, writer: &mut Writer<'_>) -> std::fmt::Result {
        let (time, thread) = scheduler::time_and_thread_name().unwrap_or_default();
        write!(writer, "{:8.4} {thread:<16}", time.as_secs_f64())
    }
}

/// Makes all later runs in this process print their logs, optionally including the calls that modify a disk.
pub fn enable_log_printing(with_calls: bool) {
    let level = if with_calls { tracing::Level::DEBUG } else { tracing::Level::INFO };
    tracing_subscriber::fmt()
        .with_max_level(level)
        .with_timer(SimulatedTime)
        .with_target(false)
        .with_ansi(false)
        .init();
}
