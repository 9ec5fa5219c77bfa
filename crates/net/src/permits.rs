//! A fair semaphore of bytes that takes no lock unless a caller is waiting.
//!
//! tokio's semaphore locks its wait list for every release, and every request of every connection releases memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::AcqRel, Ordering::Acquire};
use std::task::{Poll, Waker};

use parking_lot::Mutex;

/// A fixed number of bytes, granted in arrival order.
#[derive(Debug)]
pub(crate) struct PermitPool {
    /// The number of free bytes, plus [`HAS_WAITERS`]. That bit changes only under the lock of `queue`.
    state: AtomicU64,
    total: usize,
    queue: Mutex<WaitQueue>,
}

// A panic cannot leave the queue half-updated. `MemoryBudget` was released with this auto trait.
impl std::panic::RefUnwindSafe for PermitPool {}

#[derive(Debug, Default)]
struct WaitQueue {
    next_ticket: u64,
    /// The bytes that each waiter needs, by ticket. A waiter is removed when they are granted.
    waiters: BTreeMap<u64, (u64, Waker)>,
}

/// Bytes taken from a pool; dropping it releases them.
#[derive(Debug)]
pub(crate) struct Charge {
    pool: Arc<PermitPool>,
    bytes: u64,
    /// Set while the charge waits in the queue, and until its owner has seen the grant.
    ticket: Option<u64>,
}

impl PermitPool {
    pub(crate) fn new(total: usize) -> Arc<Self> {
        Arc::new(Self { state: AtomicU64::new(total as u64), total, queue: Mutex::default() })
    }

    pub(crate) fn total(&self) -> usize {
        self.total
    }

    /// The bytes that a new caller could take. While callers wait, the free bytes are reserved for them.
    pub(crate) fn available(&self) -> usize {
        usize::try_from(unreserved(self.state.load(Acquire))).unwrap_or(self.total)
    }

    /// Takes `bytes`, or the whole pool if that is less, unless that would mean waiting.
    pub(crate) fn try_acquire(self: &Arc<Self>, bytes: usize) -> Option<Charge> {
        let bytes = bytes.min(self.total) as u64;
        let take = |state| (bytes <= unreserved(state)).then(|| state - bytes);
        self.state.fetch_update(AcqRel, Acquire, take).ok()?;
        Some(Charge { pool: Arc::clone(self), bytes, ticket: None })
    }

    /// Like [`Self::try_acquire`], but waits. The releasing thread makes the grant, so a waiter that is not being
    /// polled does not hold up those after it.
    pub(crate) async fn acquire(self: Arc<Self>, bytes: usize) -> Charge {
        if let Some(charge) = self.try_acquire(bytes) {
            return charge;
        }
        let bytes = bytes.min(self.total) as u64;
        let ticket = self.enqueue(bytes);
        let mut charge = Charge { pool: self, bytes, ticket: Some(ticket) };
        std::future::poll_fn(|cx| match charge.pool.queue.lock().waiters.get_mut(&ticket) {
            Some((_, waker)) => {
                waker.clone_from(cx.waker());
                Poll::Pending
            }
            None => Poll::Ready(()),
        })
        .await;
        charge.ticket = None;
        charge
    }

    fn enqueue(&self, bytes: u64) -> u64 {
        let mut queue = self.queue.lock();
        let ticket = queue.next_ticket;
        queue.next_ticket += 1;
        queue.waiters.insert(ticket, (bytes, Waker::noop().clone()));
        self.state.fetch_or(HAS_WAITERS, AcqRel);
        drop(queue);
        // A release just before the bit was set did not look at the queue.
        self.grant_to_waiters();
        ticket
    }

    fn release(&self, bytes: u64) {
        if self.state.fetch_add(bytes, AcqRel) & HAS_WAITERS != 0 {
            self.grant_to_waiters();
        }
    }

    fn grant_to_waiters(&self) {
        let mut granted = Vec::new();
        let mut queue = self.queue.lock();
        // While the bit is set, only the holder of the lock takes bytes, so they cannot vanish after the check.
        while let Some(first) = queue.waiters.first_entry()
            && first.get().0 <= self.state.load(Acquire) & !HAS_WAITERS
        {
            let (bytes, waker) = first.remove();
            self.state.fetch_sub(bytes, AcqRel);
            granted.push(waker);
        }
        if queue.waiters.is_empty() {
            self.state.fetch_and(!HAS_WAITERS, AcqRel);
        }
        drop(queue);
        granted.into_iter().for_each(Waker::wake);
    }
}

impl Charge {
    /// Adds another charge of the same pool to this one.
    pub(crate) fn merge(&mut self, mut other: Self) {
        assert!(Arc::ptr_eq(&self.pool, &other.pool), "merged the charges of different pools");
        self.bytes += std::mem::take(&mut other.bytes);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let waiting = self.ticket.and_then(|it| self.pool.queue.lock().waiters.remove(&it));
        match waiting {
            // The next waiter may need less.
            Some(_) => self.pool.grant_to_waiters(),
            None => self.pool.release(self.bytes),
        }
    }
}

fn unreserved(state: u64) -> u64 {
    if state & HAS_WAITERS == 0 { state } else { 0 }
}

const HAS_WAITERS: u64 = 1 << 63;

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::sync::atomic::AtomicUsize;
    use std::task::Context;
    use std::time::Duration;

    use super::*;

    type Waiting = Pin<Box<dyn Future<Output = Charge>>>;

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn poll(waiting: &mut Waiting) -> Poll<Charge> {
        waiting.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }

    fn wait_for(pool: &Arc<PermitPool>, bytes: usize) -> Waiting {
        let mut waiting: Waiting = Box::pin(pool.clone().acquire(bytes));
        assert!(poll(&mut waiting).is_pending());
        waiting
    }

    #[test]
    fn no_lock_is_taken_without_waiters() {
        let pool = PermitPool::new(100);
        let _queue = pool.queue.lock();
        let (done, is_done) = std::sync::mpsc::channel();
        let shared = pool.clone();
        std::thread::spawn(move || {
            drop(shared.try_acquire(60).unwrap());
            assert!(poll(&mut (Box::pin(shared.acquire(100)) as Waiting)).is_ready());
            done.send(()).unwrap();
        });
        is_done.recv_timeout(TIMEOUT).unwrap();
    }

    #[test]
    fn large_waiter_is_not_overtaken() {
        let pool = PermitPool::new(100);
        let (first, second) = (pool.try_acquire(50).unwrap(), pool.try_acquire(40).unwrap());
        let (mut large, mut small) = (wait_for(&pool, 95), wait_for(&pool, 10));
        drop(first);
        assert!(pool.try_acquire(1).is_none());
        assert!(poll(&mut small).is_pending() && poll(&mut large).is_pending());
        drop(second);
        assert!(poll(&mut small).is_pending());
        assert!(poll(&mut large).is_ready());
        assert!(poll(&mut small).is_ready());
        assert_eq!(pool.available(), 100);
    }

    #[test]
    fn cancelled_and_unpolled_waiters_do_not_block_later_ones() {
        let pool = PermitPool::new(100);
        let held = pool.try_acquire(50).unwrap();
        let (cancelled, unpolled) = (wait_for(&pool, 90), wait_for(&pool, 30));
        let mut last = wait_for(&pool, 20);
        drop(cancelled);
        assert!(poll(&mut last).is_ready());
        assert_eq!(pool.available(), 20);
        drop((unpolled, held));
        assert_eq!(pool.available(), 100);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 8)]
    async fn concurrent_callers_keep_the_limit_and_all_finish() {
        let (pool, held) = (PermitPool::new(100), Arc::new(AtomicUsize::new(0)));
        let mut tasks = tokio::task::JoinSet::new();
        for task in 0..16 {
            let (pool, held) = (pool.clone(), held.clone());
            tasks.spawn(async move {
                for round in 0..2000 {
                    let bytes = 1 + (task * 31 + round * 17) % 100;
                    let _charge = tokio::select! {
                        charge = pool.clone().acquire(bytes) => charge,
                        () = tokio::task::yield_now(), if round % 5 == 0 => continue,
                    };
                    assert!(held.fetch_add(bytes, AcqRel) + bytes <= 100);
                    tokio::task::yield_now().await;
                    held.fetch_sub(bytes, AcqRel);
                }
            });
        }
        tokio::time::timeout(TIMEOUT, tasks.join_all()).await.unwrap();
        assert_eq!(pool.available(), 100);
    }
}
