//! A counter that scales with the number of threads that update it.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

use super::shard::{self, Padded};

/// A monotonically increasing value.
#[derive(Debug)]
pub struct Counter {
    /// What was added before the counter was sharded.
    base: AtomicU64,
    /// Rises when updates of `base` collide, and falls when they do not. Lost updates of it are harmless.
    contention: AtomicU32,
    shards: OnceLock<Box<[Padded<AtomicU64>]>>,
}

/// A collision outweighs this many updates without one. Shards take 128 bytes per core, which is too much for each of
/// thousands of topics, so occasional collisions must not add up.
const COLLISION_WEIGHT: u32 = 64;
const CONTENTION_MAX: u32 = 4 * COLLISION_WEIGHT;

impl Counter {
    /// Creates a counter backed by a single atomic. It is sharded across threads if their updates often collide.
    pub fn small() -> Self {
        Self { base: AtomicU64::new(0), contention: AtomicU32::new(0), shards: OnceLock::new() }
    }

    /// Creates a counter sharded across threads, for series that every request updates.
    pub fn hot() -> Self {
        Self { shards: OnceLock::from(shard::new_shards()), ..Self::small() }
    }

    /// Adds `amount` to the counter.
    pub fn add(&self, amount: u64) {
        if let Some(shards) = self.shards.get() {
            shards[shard::current()].0.fetch_add(amount, Relaxed);
            return;
        }
        let seen = self.base.load(Relaxed);
        let sum = seen.wrapping_add(amount);
        if self.base.compare_exchange(seen, sum, Relaxed, Relaxed).is_err() {
            return self.add_after_collision(amount);
        }
        if let Some(lower) = self.contention.load(Relaxed).checked_sub(1) {
            self.contention.store(lower, Relaxed);
        }
    }

    #[cold]
    fn add_after_collision(&self, amount: u64) {
        self.base.fetch_add(amount, Relaxed);
        if self.contention.fetch_add(COLLISION_WEIGHT, Relaxed) >= CONTENTION_MAX {
            self.shards.get_or_init(shard::new_shards);
        }
    }

    /// The current value.
    pub fn get(&self) -> u64 {
        let shards = self.shards.get().into_iter().flatten();
        shards.fold(self.base.load(Relaxed), |sum, shard| sum.wrapping_add(shard.0.load(Relaxed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_sum_across_threads() {
        for counter in [Counter::small(), Counter::hot()] {
            std::thread::scope(|scope| {
                for _ in 0..32 {
                    scope.spawn(|| (0..10_000).for_each(|_| counter.add(2)));
                }
            });
            assert_eq!(counter.get(), 640_000);
        }
    }

    #[test]
    fn only_frequent_collisions_shard_a_counter() {
        for (updates_per_collision, is_sharded) in [(10, true), (100, false)] {
            let counter = Counter::small();
            for _ in 0..1000 {
                counter.add_after_collision(1);
                (1..updates_per_collision).for_each(|_| counter.add(1));
            }
            assert_eq!(counter.shards.get().is_some(), is_sharded);
            assert_eq!(counter.get(), 1000 * updates_per_collision);
        }
    }
}
