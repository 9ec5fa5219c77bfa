//! Memory budget: limits how many bytes the requests of all connections may hold at once.
//!
//! A frame is charged before its memory is allocated, and the charge is released when its response is queued. This is
//! not a quota: it limits the total, not individual clients.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A shared limit on the bytes that in-flight requests hold.
///
/// Large requests are served in arrival order, so that none of them starves. An eighth of the budget is reserved for
/// small requests: heartbeats and metadata requests proceed while large requests wait, so that sessions do not time out
/// on a busy broker.
#[derive(Clone, Debug)]
pub struct MemoryBudget {
    common: MemoryPool,
    small: MemoryPool,
}

#[derive(Clone, Debug)]
struct MemoryPool {
    permits: Arc<Semaphore>,
    total: usize,
}

impl MemoryBudget {
    /// Creates a budget of `total` bytes, clamped to at least one byte and at most 4 GiB.
    pub fn new(total: usize) -> Self {
        let total = total.clamp(1, u32::MAX as usize);
        let small = total / 8;
        Self { common: MemoryPool::new(total - small), small: MemoryPool::new(small) }
    }

    /// The total budget, in bytes.
    pub fn total(&self) -> usize {
        self.common.total + self.small.total
    }

    /// Bytes currently held by requests.
    pub fn used(&self) -> usize {
        self.common.used() + self.small.used()
    }

    /// Acquires `bytes` if they are available now. A request larger than the common pool (7/8 of the budget) is charged
    /// only that pool's size.
    pub fn try_acquire(&self, bytes: usize) -> Option<MemoryPermit> {
        let small = (bytes <= SMALL_REQUEST_MAX.min(self.small.total)).then_some(&self.small);
        small
            .and_then(|reserve| reserve.try_acquire(bytes))
            .or_else(|| self.try_acquire_common(bytes))
    }

    /// Like [`Self::try_acquire`], but uses only the common pool, never the reserve for small requests. Use it for
    /// permits that will be merged, because those must come from the same pool.
    pub(crate) fn try_acquire_common(&self, bytes: usize) -> Option<MemoryPermit> {
        self.common.try_acquire(bytes)
    }

    /// Acquires `bytes` for an optional buffer, but only if at least half of the common pool stays free.
    pub(crate) fn try_acquire_if_half_free(&self, bytes: usize) -> Option<MemoryPermit> {
        let free = self.common.permits.available_permits();
        (self.common.total / 2 + bytes <= free).then(|| self.common.try_acquire(bytes))?
    }

    /// Waits until `bytes` are available; callers are served in order.
    pub async fn acquire(self, bytes: usize) -> MemoryPermit {
        let charge = self.common.capped_charge(bytes);
        // The semaphore is never closed; if it were, the request would proceed uncharged.
        let held = self.common.permits.acquire_many_owned(charge).await.ok();
        MemoryPermit { held, bytes }
    }
}

impl MemoryPool {
    fn new(total: usize) -> Self {
        Self { permits: Arc::new(Semaphore::new(total)), total }
    }

    fn used(&self) -> usize {
        self.total - self.permits.available_permits().min(self.total)
    }

    fn try_acquire(&self, bytes: usize) -> Option<MemoryPermit> {
        let held = self.permits.clone().try_acquire_many_owned(self.capped_charge(bytes)).ok()?;
        Some(MemoryPermit { held: Some(held), bytes })
    }

    fn capped_charge(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.min(self.total)).unwrap_or(u32::MAX)
    }
}

/// The largest request that may use the reserve for small requests.
const SMALL_REQUEST_MAX: usize = 4 << 10;

/// Bytes acquired from a [`MemoryBudget`]; they are released when the permit is dropped.
#[derive(Debug)]
pub struct MemoryPermit {
    held: Option<OwnedSemaphorePermit>,
    bytes: usize,
}

impl MemoryPermit {
    /// The number of bytes that this permit covers.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn none() -> Self {
        Self { held: None, bytes: 0 }
    }

    /// Adds another permit of the same budget to this one.
    pub(crate) fn merge(&mut self, other: Self) {
        self.bytes += other.bytes;
        match (&mut self.held, other.held) {
            (Some(held), Some(more)) => held.merge(more),
            (held @ None, more) => *held = more,
            (Some(_), None) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_merge_and_are_released_on_drop() {
        let budget = MemoryBudget::new(80_000);
        let mut first = budget.try_acquire(60_000).unwrap();
        assert!(budget.try_acquire(10_001).is_none());
        first.merge(budget.try_acquire_common(10_000).unwrap());
        assert_eq!((budget.used(), first.bytes()), (70_000, 70_000));
        drop(first);
        assert_eq!((budget.used(), budget.total()), (0, 80_000));
    }

    #[test]
    fn small_requests_proceed_while_large_requests_wait() {
        let budget = MemoryBudget::new(80_000);
        let all = budget.try_acquire(70_000).unwrap();
        let small: Vec<_> = (0..10).map(|_| budget.try_acquire(1_000).unwrap()).collect();
        assert!(budget.try_acquire(1).is_none());
        drop(all);
        assert!(budget.try_acquire(1_000).is_some());
        assert_eq!(budget.used(), 10_000);
        drop(small);
    }

    #[test]
    fn charge_above_the_total_is_capped() {
        let budget = MemoryBudget::new(10);
        let all = budget.try_acquire(1_000).unwrap();
        assert_eq!(budget.used(), 9);
        assert!(budget.try_acquire(2).is_none());
        drop(all);
        assert_eq!(budget.used(), 0);
    }
}
