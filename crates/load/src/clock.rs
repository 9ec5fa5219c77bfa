//! The clock of a run.

use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Measures the time since the run started; reads zero before the start. Unaffected by system clock changes.
#[derive(Debug, Default)]
pub(crate) struct Clock(OnceLock<(Instant, Duration)>);

impl Clock {
    pub(crate) fn start(&self) {
        self.0.get_or_init(|| (Instant::now(), unix_time()));
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.0.get().map(|(start, _)| start.elapsed()).unwrap_or_default()
    }

    /// Converts a time since the start of the run to a time since the Unix epoch.
    pub(crate) fn to_unix_time(&self, time: Duration) -> Duration {
        self.0.get().map_or_else(unix_time, |(_, start)| *start) + time
    }
}

pub(crate) fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
