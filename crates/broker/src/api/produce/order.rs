//! Keeps a connection's Produce requests in order while some of them wait for schema validation.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The queue of one connection.
#[derive(Debug, Default)]
pub(crate) struct ProduceOrder {
    /// The number of turns that have not been dropped.
    turns: Arc<AtomicUsize>,
    /// Completes when the latest turn is dropped.
    last: Mutex<Option<oneshot::Receiver<()>>>,
}

/// A request's position in the queue. Dropping it lets the next request proceed.
pub(super) struct Turn {
    turns: Arc<AtomicUsize>,
    previous: Option<oneshot::Receiver<()>>,
    _done: oneshot::Sender<()>,
}

impl ProduceOrder {
    /// Whether a request is queued, so that a new one must be too.
    pub(super) fn is_busy(&self) -> bool {
        self.turns.load(Ordering::Acquire) > 0
    }

    pub(super) fn enqueue(&self) -> Turn {
        let (done, finished) = oneshot::channel();
        self.turns.fetch_add(1, Ordering::AcqRel);

        Turn {
            turns: self.turns.clone(),
            previous: self.last.lock().replace(finished),
            _done: done,
        }
    }
}

impl Turn {
    /// Waits until the previous turn is dropped.
    pub(super) async fn wait(&mut self) {
        if let Some(previous) = self.previous.take() {
            // No value is ever sent.
            let _ = previous.await;
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.turns.fetch_sub(1, Ordering::AcqRel);
    }
}
