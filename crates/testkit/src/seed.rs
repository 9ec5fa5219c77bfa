//! Reproducible random numbers: each run has one seed, which is printed with the command that reproduces the run.

use std::ops::{Add, Div};

/// A small random number generator (SplitMix64) that yields the same sequence for a seed on every machine.
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    /// Creates a generator from a seed.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// The next 64 bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A number below `bound`, which must not be 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "the bound must be positive");
        // The modulo bias is below 2^-32 for every bound that tests use.
        self.next_u64() % bound
    }

    /// An index into a slice of this length, which must not be 0.
    #[allow(clippy::cast_possible_truncation, reason = "the result is below `len`, a usize")]
    pub fn index(&mut self, len: usize) -> usize {
        self.below(len as u64) as usize
    }

    /// True with a probability of one in `one_in`.
    pub fn once_in(&mut self, one_in: u64) -> bool {
        self.below(one_in) == 0
    }

    /// Returns `len` random bytes.
    #[allow(clippy::cast_possible_truncation, reason = "only the low byte is needed")]
    pub fn bytes(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.next_u64() as u8).collect()
    }

    /// A random element of a slice, which must not be empty.
    pub fn choose<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.index(items.len())]
    }

    /// Shuffles a slice.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for end in (1..items.len()).rev() {
            items.swap(end, self.index(end + 1));
        }
    }
}

/// The seed of this run: `OTTLA_SEED`, or the test's default.
pub fn seed(default: u64) -> u64 {
    env_number("OTTLA_SEED").unwrap_or(default)
}

/// Number of random cases: `OTTLA_CASES`, or the test's [`scaled`] default.
pub fn case_count(default: u64) -> u64 {
    env_number("OTTLA_CASES").unwrap_or_else(|| scaled(default))
}

/// A twentieth of a count or size, rounded up, in a [short run](is_short_run); otherwise all of it.
pub fn scaled<T: From<u8> + Add<Output = T> + Div<Output = T>>(full: T) -> T {
    if is_short_run() { (full + T::from(19)) / T::from(20) } else { full }
}

/// Whether `OTTLA_SHORT=1`. `cargo xtask test` sets it for the tests that suite `simulations` runs in full.
pub fn is_short_run() -> bool {
    env_number("OTTLA_SHORT") == Some(1)
}

fn env_number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

/// A guard that prints the command to reproduce a test run if the test panics.
#[derive(Debug)]
pub struct ReplayHint(String);

impl ReplayHint {
    /// `command` is the complete command line, with the seed.
    pub fn new(command: String) -> Self {
        Self(command)
    }
}

impl Drop for ReplayHint {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("to reproduce: {}", self.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_seed_gives_the_same_numbers() {
        let numbers = |seed| {
            let mut r = Random::new(seed);
            [r.next_u64(), r.next_u64()]
        };
        assert_eq!(numbers(7), numbers(7));
        assert_ne!(numbers(7), numbers(8));
        // SplitMix64's published first value for seed 0.
        assert_eq!(Random::new(0).next_u64(), 0xe220_a839_7b1d_cdaf);
    }

    #[test]
    fn a_shuffle_keeps_every_item() {
        let mut items: Vec<u32> = (0..100).collect();
        Random::new(1).shuffle(&mut items);
        assert_ne!(items, (0..100).collect::<Vec<_>>());
        items.sort_unstable();
        assert_eq!(items, (0..100).collect::<Vec<_>>());
    }
}
