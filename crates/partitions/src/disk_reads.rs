//! Runs reads that block on the disk on separate threads, so that a lagging consumer holds neither a runtime thread nor
//! a partition's lock.

use ottla_codec::FileRange;
use tokio::sync::Semaphore;

/// Loads file ranges into the page cache, with limited concurrency.
#[derive(Debug)]
pub struct PageCacheLoader(Semaphore);

impl Default for PageCacheLoader {
    fn default() -> Self {
        Self(Semaphore::new(THREADS))
    }
}

impl PageCacheLoader {
    /// Completes once the ranges have been read. Errors are ignored here; they surface when the ranges are read again.
    pub async fn load(&self, ranges: Vec<FileRange>) {
        let _permit = self.0.acquire().await;
        let read = move || {
            for FileRange { file, position, len } in ranges {
                let _ = ottla_sys::make_resident(&file, position, len);
            }
        };
        let _ = tokio::task::spawn_blocking(read).await;
    }
}

/// Enough concurrent reads to fill a disk's queue.
const THREADS: usize = 16;
