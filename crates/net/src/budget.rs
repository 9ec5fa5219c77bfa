//! Memory budget: limits how many bytes the requests of all connections may hold at once.
//!
//! A frame is charged before its memory is allocated, and the charge is released when its response is queued. This is
//! not a quota: it limits the total, not individual clients.

use std::sync::Arc;

use crate::permits::{Charge, PermitPool};

/// A shared limit on the bytes that in-flight requests hold.
///
/// Large requests are served in arrival order, so that none of them starves. An eighth of the budget is reserved for
/// small requests: heartbeats and metadata requests proceed while large requests wait, so that sessions do not time out
/// on a busy broker. Another eighth lets incomplete frames finish, which could otherwise hold all the rest and wait for
/// each other.
#[derive(Clone, Debug)]
pub struct MemoryBudget {
    common: Arc<PermitPool>,
    small: Arc<PermitPool>,
    /// Grants only whole frames, so its holders never wait for more memory.
    completion: Arc<PermitPool>,
}

impl MemoryBudget {
    /// Creates a budget of `total` bytes, clamped to at least one byte and at most 4 GiB.
    pub fn new(total: usize) -> Self {
        let total = total.clamp(1, u32::MAX as usize);
        let reserve = total / 8;

        Self {
            common: PermitPool::new(total - 2 * reserve),
            small: PermitPool::new(reserve),
            completion: PermitPool::new(reserve),
        }
    }

    /// The total budget, in bytes.
    pub fn total(&self) -> usize {
        self.common.total() + self.small.total() + self.completion.total()
    }

    /// Bytes currently held by requests.
    pub fn used(&self) -> usize {
        self.total()
            - self.common.available()
            - self.small.available()
            - self.completion.available()
    }

    /// Acquires `bytes` if they are available now. A request larger than the common pool (3/4 of the budget) is charged
    /// only that pool's size.
    pub fn try_acquire(&self, bytes: usize) -> Option<MemoryPermit> {
        let small = (bytes <= SMALL_REQUEST_MAX.min(self.small.total())).then_some(&self.small);
        let reserved = small.and_then(|reserve| reserve.try_acquire(bytes));
        let charge = reserved.or_else(|| self.common.try_acquire(bytes))?;
        Some(MemoryPermit { held: Some(charge), bytes })
    }

    /// Like [`Self::try_acquire`], but uses only the common pool, never a reserve. Use it for
    /// permits that will be merged, because those must come from the same pool.
    pub(crate) fn try_acquire_common(&self, bytes: usize) -> Option<MemoryPermit> {
        Some(MemoryPermit { held: Some(self.common.try_acquire(bytes)?), bytes })
    }

    /// Acquires `bytes` for an optional buffer, but only if at least half of the common pool stays free.
    pub(crate) fn try_acquire_if_half_free(&self, bytes: usize) -> Option<MemoryPermit> {
        let is_half_free = self.common.total() / 2 + bytes <= self.common.available();
        is_half_free.then(|| self.try_acquire_common(bytes))?
    }

    /// Waits until `bytes` are available; callers are served in order.
    pub async fn acquire(self, bytes: usize) -> MemoryPermit {
        MemoryPermit { held: Some(self.common.acquire(bytes).await), bytes }
    }

    /// Waits for what a frame reader needs: its next increment, or its whole frame if that is available first.
    pub(crate) async fn acquire_for_frame(self, need: FrameNeed) -> MemoryPermit {
        let Some(bytes) = need.whole_frame else { return self.acquire(need.increment).await };
        let completion = Arc::clone(&self.completion);

        tokio::select! {
            biased;
            permit = self.acquire(need.increment) => permit,
            charge = completion.acquire(bytes) => MemoryPermit { held: Some(charge), bytes },
        }
    }
}

/// The memory that a frame reader waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameNeed {
    pub(crate) increment: usize,
    /// The frame's size, if the reader holds memory while it waits.
    pub(crate) whole_frame: Option<usize>,
}

/// The largest request that may use the reserve for small requests.
const SMALL_REQUEST_MAX: usize = 4 << 10;

/// Bytes acquired from a [`MemoryBudget`]; they are released when the permit is dropped.
#[derive(Debug)]
pub struct MemoryPermit {
    held: Option<Charge>,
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
        let mut first = budget.try_acquire(50_000).unwrap();
        assert!(budget.try_acquire(10_001).is_none());
        first.merge(budget.try_acquire_common(10_000).unwrap());
        assert_eq!((budget.used(), first.bytes()), (60_000, 60_000));
        drop(first);
        assert_eq!((budget.used(), budget.total()), (0, 80_000));
    }

    #[test]
    fn small_requests_proceed_while_large_requests_wait() {
        let budget = MemoryBudget::new(80_000);
        let all = budget.try_acquire(60_000).unwrap();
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
        assert_eq!(budget.used(), 8);
        assert!(budget.try_acquire(2).is_none());
        drop(all);
        assert_eq!(budget.used(), 0);
    }
}
