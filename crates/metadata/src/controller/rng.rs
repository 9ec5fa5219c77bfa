//! Seeded random numbers for replica placement and topic ids, so that runs are reproducible.
//!
//! xoshiro256++ (Blackman and Vigna); not cryptographically secure.

use ottla_types::Uuid;

#[derive(Clone, Debug)]
pub(super) struct Rng([u64; 4]);

impl Rng {
    /// Creates a generator from a seed. An all-zero seed is replaced, because it would only yield zeros.
    pub(super) fn new(seed: [u64; 4]) -> Self {
        Self(if seed == [0; 4] { [1, 2, 3, 4] } else { seed })
    }

    fn next(&mut self) -> u64 {
        let [a, b, c, d] = &mut self.0;
        let result = a.wrapping_add(*d).rotate_left(23).wrapping_add(*a);
        let shifted = *b << 17;
        *c ^= *a;
        *d ^= *b;
        *b ^= *c;
        *a ^= *d;
        *c ^= shifted;
        *d = d.rotate_left(45);
        result
    }

    /// A random number below `bound`, which must be positive.
    pub(super) fn next_below(&mut self, bound: usize) -> usize {
        assert!(bound > 0, "the bound must be positive");
        let wide = u128::from(self.next()) * u128::try_from(bound).expect("usize fits in u128");
        usize::try_from(wide >> 64).expect("the result is below the bound")
    }

    pub(super) fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.next_below(last + 1));
        }
    }

    /// A random id that is valid as a topic id.
    pub(super) fn uuid(&mut self) -> Uuid {
        loop {
            let mut bytes = [0; 16];
            bytes[..8].copy_from_slice(&self.next().to_be_bytes());
            bytes[8..].copy_from_slice(&self.next().to_be_bytes());
            if let Some(uuid) = Uuid::from_random(bytes) {
                return uuid;
            }
        }
    }
}
