//! The items or properties of one value that have been evaluated, for the `unevaluated*` keywords.

use crate::TooComplex;

/// The most sets for one value, which together take eight bytes for each of its parts.
const NESTING_MAX: u8 = 64;

/// A set of positions.
pub(super) struct Marks {
    words: Vec<u64>,
    has_all: bool,
    /// Zero if no keyword will ask for the marks.
    nesting: u8,
}

impl Marks {
    pub(super) fn untracked() -> Self {
        Self { words: Vec::new(), has_all: false, nesting: 0 }
    }

    /// An empty set for a subschema that is applied to the same value.
    pub(super) fn tracked(&self) -> Result<Self, TooComplex> {
        if self.nesting == NESTING_MAX {
            return Err(TooComplex);
        }
        Ok(Self { nesting: self.nesting + 1, ..Self::untracked() })
    }

    pub(super) fn is_tracked(&self) -> bool {
        self.nesting > 0
    }

    pub(super) fn contains(&self, position: usize) -> bool {
        self.has_all || self.words.get(position / 64).is_some_and(|it| it & bit(position) != 0)
    }

    pub(super) fn set(&mut self, position: usize) {
        if self.is_tracked() {
            self.add_word(position / 64, bit(position));
        }
    }

    pub(super) fn set_all(&mut self) {
        self.has_all = true;
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.has_all |= other.has_all;

        for (index, &word) in other.words.iter().enumerate() {
            self.add_word(index, word);
        }
    }

    fn add_word(&mut self, index: usize, bits: u64) {
        self.words.resize(self.words.len().max(index + 1), 0);

        if let Some(word) = self.words.get_mut(index) {
            *word |= bits;
        }
    }
}

fn bit(position: usize) -> u64 {
    1 << (position % 64)
}
