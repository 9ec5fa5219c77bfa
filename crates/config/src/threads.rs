//! The settings for a node's threads.

use crate::reader::Reader;
use crate::settings::RawConfigs;

/// `ottla.worker.threads` and `num.io.threads`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ThreadConfig {
    /// The number of threads that process requests; `None` means one per available core.
    pub workers: Option<usize>,
    /// The number of parallel fsyncs per log directory. Twice as many reads may wait for one disk.
    pub io_threads: usize,
}

impl ThreadConfig {
    /// Reads validated settings; missing ones get their defaults.
    pub fn read(texts: &RawConfigs) -> Self {
        let r = Reader::new(texts);
        let count = |name| r.number_or_null(name).and_then(|count| usize::try_from(count).ok());
        Self {
            workers: count("ottla.worker.threads"),
            io_threads: count("num.io.threads").unwrap_or(1),
        }
    }
}
