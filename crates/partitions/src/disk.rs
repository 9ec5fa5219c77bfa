//! Reads that must wait for the disk. They get threads of their own, so that a consumer that catches up holds neither a
//! thread of the runtime nor a partition's lock.

use ottla_codec::FileRange;
use tokio::sync::Semaphore;

/// Brings ranges of files into the page cache, a few at a time.
#[derive(Debug)]
pub struct DiskReads(Semaphore);

impl Default for DiskReads {
    fn default() -> Self {
        Self(Semaphore::new(THREADS))
    }
}

impl DiskReads {
    /// Returns when the ranges were read. An error shows when they are read again.
    pub async fn load(&self, ranges: Vec<FileRange>) {
        let _turn = self.0.acquire().await;
        let read = move || {
            for FileRange { file, position, len } in ranges {
                let _ = ottla_sys::make_resident(&file, position, len);
            }
        };
        let _ = tokio::task::spawn_blocking(read).await;
    }
}

/// Enough for the queue of a disk.
const THREADS: usize = 16;
