//! State that is split among a runtime's worker threads, so that they rarely share a lock or a cache line.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::runtime::Handle;

/// One instance of `T` for every two worker threads of a runtime.
///
/// Any thread may use any instance, so `T` still needs its own synchronization.
#[derive(Debug)]
pub struct WorkerShards<T>(Box<[Padded<T>]>);

/// Two cache lines, because processors prefetch them in pairs.
#[derive(Debug)]
#[repr(align(128))]
struct Padded<T>(T);

impl<T> WorkerShards<T> {
    /// Creates the shards for the current tokio runtime. Outside a runtime there is one shard.
    pub fn new(create: impl FnMut() -> T) -> Self {
        Self::for_workers(worker_count(), create)
    }

    pub(crate) fn for_workers(workers: usize, create: impl FnMut() -> T) -> Self {
        let count = shard_count(workers);
        Self(std::iter::repeat_with(create).take(count).map(Padded).collect())
    }

    /// The calling thread's shard.
    #[expect(clippy::indexing_slicing, reason = "there is at least one shard")]
    pub fn local(&self) -> &T {
        let index = if self.0.len() == 1 { 0 } else { thread_number() % self.0.len() };
        &self.0[index].0
    }

    /// All shards.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|shard| &shard.0)
    }
}

impl<T: Default> Default for WorkerShards<T> {
    fn default() -> Self {
        Self::new(T::default)
    }
}

pub(crate) fn worker_count() -> usize {
    Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers())
}

pub(crate) fn shard_count(workers: usize) -> usize {
    workers.div_ceil(WORKERS_PER_SHARD).max(1)
}

/// Numbers threads in the order of their first call, which spreads them more evenly than a hash would.
fn thread_number() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local!(static NUMBER: usize = NEXT.fetch_add(1, Relaxed));
    NUMBER.with(|number| *number)
}

/// Two threads seldom collide, and a pool that they share holds fewer idle buffers than two pools.
const WORKERS_PER_SHARD: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_count_follows_the_runtime() {
        assert_eq!(WorkerShards::new(|| ()).iter().count(), 1);
        for (workers, shards) in [(1, 1), (2, 1), (3, 2), (32, 16)] {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            let runtime = builder.worker_threads(workers).build().unwrap();
            let _entered = runtime.enter();
            assert_eq!(WorkerShards::new(|| ()).iter().count(), shards, "{workers} workers");
        }
    }

    #[test]
    fn threads_are_spread_and_keep_their_shard() {
        let shards = WorkerShards::for_workers(32, || AtomicUsize::new(0));
        std::thread::scope(|scope| {
            for _ in 0..32 {
                scope.spawn(|| {
                    assert!(std::ptr::eq(shards.local(), shards.local()));
                    shards.local().fetch_add(1, Relaxed);
                });
            }
        });
        // The threads of other tests may take some of the numbers.
        let used = shards.iter().filter(|threads| threads.load(Relaxed) > 0).count();
        assert!(used >= 12, "32 threads used only {used} of 16 shards");
    }
}
