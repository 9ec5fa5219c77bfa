//! Measures the memory that a piece of code uses, with an allocator that keeps per-thread counts.
//!
//! A test binary installs it: `#[global_allocator] static MEMORY: CountingAllocator = CountingAllocator;`.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

thread_local! {
    static LIVE: Cell<usize> = const { Cell::new(0) };
    static PEAK: Cell<usize> = const { Cell::new(0) };
    static LARGEST: Cell<usize> = const { Cell::new(0) };
    static COUNT: Cell<u64> = const { Cell::new(0) };
}

/// Number of allocations by all threads.
static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);
/// Total bytes allocated by all threads.
static ALLOCATED: AtomicU64 = AtomicU64::new(0);
/// Total bytes freed by all threads.
static FREED: AtomicU64 = AtomicU64::new(0);

/// A wrapper around the system allocator that counts each thread's allocations.
#[derive(Clone, Copy, Debug, Default)]
pub struct CountingAllocator;

/// The memory that a piece of code allocated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AllocationStats {
    /// Peak number of live bytes, above the level at the start.
    pub peak: usize,
    /// The largest single allocation, in bytes.
    pub largest: usize,
    /// Number of allocations.
    pub count: u64,
}

impl CountingAllocator {
    /// Runs `code` on this thread and returns its result and allocation statistics, which are zero unless
    /// [`CountingAllocator`] is installed.
    pub fn measure<T>(code: impl FnOnce() -> T) -> (T, AllocationStats) {
        let before = LIVE.get();
        PEAK.set(before);
        LARGEST.set(0);
        COUNT.set(0);
        let value = code();
        let peak = PEAK.get().saturating_sub(before);
        let largest = LARGEST.get();
        (value, AllocationStats { peak, largest, count: COUNT.get() })
    }

    /// The number and total bytes of allocations by all threads so far; zero unless [`CountingAllocator`] is installed.
    pub fn allocations() -> (u64, u64) {
        (ALLOCATIONS.load(Ordering::Relaxed), ALLOCATED.load(Ordering::Relaxed))
    }

    /// Bytes currently allocated by all threads; zero unless [`CountingAllocator`] is installed.
    pub fn live_bytes() -> u64 {
        ALLOCATED.load(Ordering::Relaxed).saturating_sub(FREED.load(Ordering::Relaxed))
    }
}

fn record_alloc(bytes: usize) {
    ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
    ALLOCATED.fetch_add(u64::try_from(bytes).unwrap_or(u64::MAX), Ordering::Relaxed);
    let live = LIVE.get().wrapping_add(bytes);
    LIVE.set(live);
    PEAK.set(PEAK.get().max(live));
    LARGEST.set(LARGEST.get().max(bytes));
    COUNT.set(COUNT.get() + 1);
}

fn record_dealloc(bytes: usize) {
    FREED.fetch_add(u64::try_from(bytes).unwrap_or(u64::MAX), Ordering::Relaxed);
    // A thread may free another thread's memory, so the count is exact only for memory that stays on one thread.
    LIVE.set(LIVE.get().saturating_sub(bytes));
}

#[expect(
    unsafe_code,
    reason = "the trait is unsafe; every call is forwarded unchanged to the system allocator"
)]
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record_alloc(layout.size());
        // SAFETY: the caller guarantees what `System` requires.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        record_dealloc(layout.size());
        // SAFETY: as above; `ptr` came from `System`.
        unsafe { System.dealloc(ptr, layout) }
    }

    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // Count the new block first, because both blocks may exist while the data is copied.
        record_alloc(size);
        record_dealloc(layout.size());
        // SAFETY: as above; `ptr` came from `System` with `layout`.
        unsafe { System.realloc(ptr, layout, size) }
    }
}
