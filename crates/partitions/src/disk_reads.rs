//! Runs reads that block on the disk on separate threads, so that a lagging consumer holds neither a runtime thread nor
//! a partition's lock. Each file system has its own limit, so that a slow or hung disk delays only its own readers.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_codec::FileRange;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::config::IoThreads;

/// Loads file ranges into the page cache, with limited concurrency.
#[derive(Debug)]
pub struct PageCacheLoader {
    io_threads: IoThreads,
    /// The permits of each file system, and the `num.io.threads` for which they were created.
    readers: Mutex<BTreeMap<Device, (Arc<Semaphore>, usize)>>,
}

/// Files whose device is unknown share one limit.
type Device = Option<u64>;

/// With the default `num.io.threads`, this gives 16 concurrent reads, which fill a disk's queue.
const READS_PER_IO_THREAD: usize = 2;

impl PageCacheLoader {
    pub(crate) fn new(io_threads: IoThreads) -> Self {
        Self { io_threads, readers: Mutex::default() }
    }

    /// Completes once the ranges have been read. Errors are ignored here; they surface when the ranges are read again.
    pub async fn load(&self, ranges: Vec<FileRange>) {
        let mut by_device = BTreeMap::<_, Vec<_>>::new();
        for range in ranges {
            by_device.entry(ottla_sys::device_id(&range.file)).or_default().push(range);
        }
        for (device, ranges) in by_device {
            let read = move || {
                for FileRange { file, position, len } in ranges {
                    let _ = ottla_sys::make_resident(&file, position, len);
                }
            };
            self.run(device, read).await;
        }
    }

    async fn run(&self, device: Device, read: impl FnOnce() + Send + 'static) {
        let permit = self.permits(device).acquire_owned().await;
        // The thread holds the permit, because it stays blocked even if the client disconnects.
        let read = move || {
            ottla_sys::blocking::on_blocking_thread(read);
            drop(permit);
        };
        let _ = tokio::task::spawn_blocking(read).await;
    }

    /// After a change of the limit, earlier reads finish under the old one.
    fn permits(&self, device: Device) -> Arc<Semaphore> {
        let threads = self.io_threads.get();
        let mut readers = self.readers.lock();
        if let Some((permits, sized_for)) = readers.get(&device)
            && *sized_for == threads
        {
            return permits.clone();
        }

        let permits = Arc::new(Semaphore::new(READS_PER_IO_THREAD * threads));
        readers.insert(device, (permits.clone(), threads));
        permits
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::task::{Context, Waker};
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn hung_disk_uses_only_its_own_readers_even_after_disconnects() {
        let io_threads = IoThreads::default();
        io_threads.set(1);
        let loader = PageCacheLoader::new(io_threads.clone());
        let (hung, healthy) = (Some(1), Some(2));
        // Starts a read that blocks while the returned sender exists, and abandons it.
        let start_read = || {
            let (release, released) = mpsc::channel::<()>();
            let read = std::pin::pin!(loader.run(hung, move || _ = released.recv()));
            assert!(read.poll(&mut Context::from_waker(Waker::noop())).is_pending());
            release
        };
        let blocked = [start_read(), start_read()];
        assert!(start_read().send(()).is_err(), "a third read must not start");
        let read = |device| timeout(Duration::from_secs(60), loader.run(device, || ()));
        read(healthy).await.unwrap();
        io_threads.set(2);
        read(hung).await.unwrap();
        drop(blocked);
    }
}
