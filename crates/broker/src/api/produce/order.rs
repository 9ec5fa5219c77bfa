//! Keeps a connection's batches in order while some of them wait for schema validation, or must be sent again.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use ottla_partitions::Rejection;
use ottla_record::BatchHeader;
use ottla_types::{MonoTime, PartitionIndex, Sequence, TopicId};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

use super::PendingAppend;

/// The number of a connection's batches that are validated at a time.
const THREADS_MAX: usize = 2;
/// By then, the batches that were in flight beside a failed one have arrived.
const GAP_LIFETIME: Duration = Duration::from_secs(60);

/// The queue of one connection.
#[derive(Debug)]
pub(crate) struct ProduceOrder {
    /// The number of turns that have not been dropped.
    turns: Arc<AtomicUsize>,
    /// Completes when the latest turn is dropped.
    last: Mutex<Option<oneshot::Receiver<()>>>,
    gaps: Mutex<HashMap<(TopicId, PartitionIndex), Gap>>,
    has_gaps: AtomicBool,
    pub(super) threads: Arc<Semaphore>,
}

/// An idempotent batch that has failed validation with a retriable error.
#[derive(Debug)]
struct Gap {
    header: BatchHeader,
    rejection: Rejection,
    at: MonoTime,
}

/// A request's position in the queue. Dropping it lets the next request proceed.
pub(super) struct Turn {
    turns: Arc<AtomicUsize>,
    previous: Option<oneshot::Receiver<()>>,
    _done: oneshot::Sender<()>,
}

impl Default for ProduceOrder {
    fn default() -> Self {
        Self {
            turns: Arc::default(),
            last: Mutex::default(),
            gaps: Mutex::default(),
            has_gaps: AtomicBool::new(false),
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
        }
    }
}

impl ProduceOrder {
    /// Whether a new request must be queued, because an earlier one is, or has left a gap.
    pub(super) fn is_busy(&self) -> bool {
        self.turns.load(Ordering::Acquire) > 0 || self.has_gaps.load(Ordering::Acquire)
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

    /// Returns the result of a batch's validation, unless an earlier batch of its producer must be sent again. The log
    /// accepts any sequence number from a producer that it does not know, and the producer would then take its earlier
    /// batch for a duplicate. Call this in the request's turn.
    pub(super) fn keep_sequence_order(
        &self,
        append: &PendingAppend,
        validated: Result<(), Rejection>,
        now: MonoTime,
    ) -> Result<(), Rejection> {
        let header = BatchHeader::parse(&append.batch.records).ok();
        let Some(header) = header.filter(|it| it.producer_id.is_some()) else { return validated };
        let key = (append.partition.topic_id(), append.partition.topic_partition().partition);

        let mut gaps = self.gaps.lock();
        if let Some(gap) = gaps.get(&key).filter(|gap| follows(&header, &gap.header)) {
            return Err(gap.rejection.clone());
        }

        match &validated {
            Err(rejection) if rejection.code.retriable() => {
                gaps.insert(key, Gap { header, rejection: rejection.clone(), at: now })
            }
            _ => gaps.remove(&key),
        };
        self.has_gaps.store(!gaps.is_empty(), Ordering::Release);
        validated
    }

    pub(super) fn expire_gaps(&self, now: MonoTime) {
        let mut gaps = self.gaps.lock();
        gaps.retain(|_, gap| now.since(gap.at) < GAP_LIFETIME);
        self.has_gaps.store(!gaps.is_empty(), Ordering::Release);
    }
}

fn follows(batch: &BatchHeader, earlier: &BatchHeader) -> bool {
    batch.producer_id == earlier.producer_id
        && batch.producer_epoch == earlier.producer_epoch
        && batch.base_sequence.map(Sequence::to_wire) > earlier.base_sequence.map(Sequence::to_wire)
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
