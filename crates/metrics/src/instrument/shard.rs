//! Assigns threads to the shards of an instrument, so that threads that record at the same time write to different
//! cache lines.

use std::num::NonZero;
use std::sync::LazyLock;

use parking_lot::Mutex;

/// A value on cache lines of its own, to avoid false sharing between cores.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(super) struct Padded<T>(pub(super) T);

/// Creates one default value per shard.
pub(super) fn new_shards<T: Default>() -> Box<[T]> {
    (0..*SHARD_COUNT).map(|_| T::default()).collect()
}

/// The index of the current thread's shard.
pub(super) fn current() -> usize {
    thread_local! {
        static LEASE: Lease = Lease(take_least_used(&mut THREADS_PER_SHARD.lock()));
    }
    // The lease is gone if another thread-local's destructor records a value.
    LEASE.try_with(|lease| lease.0).unwrap_or(0)
}

/// Twice the number of cores, because background threads record too.
static SHARD_COUNT: LazyLock<usize> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
    (2 * cores).clamp(8, 256)
});

static THREADS_PER_SHARD: LazyLock<Mutex<Box<[usize]>>> =
    LazyLock::new(|| Mutex::new(new_shards()));

/// A thread's claim on a shard. It ends with the thread, so that short-lived threads neither allocate ever more shards
/// nor push long-lived ones onto the same shard.
struct Lease(usize);

impl Drop for Lease {
    fn drop(&mut self) {
        THREADS_PER_SHARD.lock()[self.0] -= 1;
    }
}

/// Counts one more thread for the first of the shards with the fewest threads, and returns its index.
fn take_least_used(threads: &mut [usize]) -> usize {
    let shard = (0..threads.len()).min_by_key(|shard| threads[*shard]).unwrap_or(0);
    threads[shard] += 1;
    shard
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_share_a_shard_only_if_none_is_free() {
        let mut threads = [0; 3];
        assert_eq!([(); 3].map(|()| take_least_used(&mut threads)), [0, 1, 2]);
        threads[1] -= 1;
        assert_eq!([(); 3].map(|()| take_least_used(&mut threads)), [1, 0, 1]);
    }

    #[test]
    fn thread_releases_its_shard_when_it_exits() {
        for _ in 0..1000 {
            std::thread::spawn(current).join().unwrap();
        }
        // Other tests hold some leases.
        assert!(THREADS_PER_SHARD.lock().iter().sum::<usize>() < 1000);
    }
}
