//! Logs the progress of work on many logs, such as a recovery or a shutdown.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use ottla_sys::threads;
use parking_lot::Mutex;

/// Work on fewer logs is too short to report.
const LOGS_MIN: usize = 500;
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Reports when the work starts, while it runs, and when this value is dropped.
pub(crate) struct Progress {
    work: &'static str,
    logs: usize,
    start: Instant,
    /// The number of finished logs, and the time of the last report.
    state: Mutex<(usize, Instant)>,
    failed: AtomicUsize,
}

impl Progress {
    /// `work` completes "started" and "finished", as in "closing logs".
    pub(crate) fn start(work: &'static str, logs: usize) -> Self {
        if logs >= LOGS_MIN {
            tracing::info!(logs, "started {work}");
        }
        let start = threads::now();
        Self { work, logs, start, state: Mutex::new((0, start)), failed: AtomicUsize::new(0) }
    }

    /// Counts a finished log, for which the work may have failed.
    pub(crate) fn advance_with(&self, succeeded: bool) {
        self.failed.fetch_add(usize::from(!succeeded), Ordering::Relaxed);
        self.advance();
    }

    /// Counts a finished log.
    pub(crate) fn advance(&self) {
        let now = threads::now();
        let mut state = self.state.lock();
        let (done, reported) = &mut *state;
        *done += 1;
        if self.logs >= LOGS_MIN && now - *reported >= REPORT_INTERVAL {
            *reported = now;
            tracing::info!(done = *done, logs = self.logs, "still {}", self.work);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.logs >= LOGS_MIN {
            let elapsed_ms = (threads::now() - self.start).as_millis();
            let work = self.work;
            let logs = self.logs;
            match *self.failed.get_mut() {
                0 => tracing::info!(logs, elapsed_ms, "finished {work}"),
                failed => tracing::warn!(logs, failed, elapsed_ms, "finished {work}, with errors"),
            }
        }
    }
}
