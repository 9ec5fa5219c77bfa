//! Reads values from a disk for a scrape, which must not wait for a disk that hangs.

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use parking_lot::Mutex;

/// Far below the usual scrape timeout of 10 s, even if several disks hang at once.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

/// The latest value for each key, such as a path. At most one thread per key is ever blocked.
pub(crate) struct DiskSampler<T>(Mutex<BTreeMap<String, Arc<Sample<T>>>>);

struct Sample<T> {
    latest: Mutex<Option<T>>,
    /// Disconnects when the read in progress ends. Its lock is held for at most [`READ_TIMEOUT`].
    pending: Mutex<Option<mpsc::Receiver<()>>>,
}

impl<T> Default for DiskSampler<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone + Send + 'static> DiskSampler<T> {
    /// Runs `read` on another thread. Returns the previous value if it takes too long, or an earlier read is still blocked.
    pub(crate) fn sample(
        &self,
        key: &str,
        read: impl FnOnce() -> Option<T> + Send + 'static,
    ) -> Option<T> {
        let new = || Arc::new(Sample { latest: Mutex::new(None), pending: Mutex::new(None) });
        let sample = self.0.lock().entry(key.to_owned()).or_insert_with(new).clone();

        let mut pending = sample.pending.lock();
        let is_blocked =
            pending.as_ref().is_some_and(|it| it.try_recv() == Err(mpsc::TryRecvError::Empty));

        if !is_blocked {
            let (sender, receiver) = mpsc::channel();
            let target = sample.clone();

            let spawned =
                std::thread::Builder::new().name("disk-sampler".to_owned()).spawn(move || {
                    let value = read();
                    *target.latest.lock() = value;
                    drop(sender);
                });
            if let Err(error) = spawned {
                tracing::warn!(key, %error, "failed to start a thread; the metrics of this disk are stale");
            }

            let is_late =
                receiver.recv_timeout(READ_TIMEOUT) == Err(mpsc::RecvTimeoutError::Timeout);
            *pending = is_late.then_some(receiver);
        }

        sample.latest.lock().clone()
    }
}
