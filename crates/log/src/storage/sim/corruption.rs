//! Bit rot: bytes that differ from what was written, because of a bad sector or a misdirected write.

use std::io;
use std::path::Path;

use super::{Random, SimStorage};

/// A kind of corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CorruptionKind {
    /// One bit is flipped.
    Flip,
    /// Up to 64 adjacent bytes are zeroed.
    Zero,
    /// Up to 64 adjacent bytes are overwritten with others from the same file.
    Copy,
    /// The file reverts to its contents from before the last sync.
    Old,
    /// The end of the file is missing.
    Cut,
}

impl CorruptionKind {
    /// All kinds.
    pub const ALL: [Self; 5] = [Self::Flip, Self::Zero, Self::Copy, Self::Old, Self::Cut];
}

const MAX_RUN_LEN: usize = 64;

impl SimStorage {
    /// Corrupts a file, including its durable contents, at a position selected by `seed`. Returns whether the contents
    /// changed.
    ///
    /// # Errors
    /// There is no such file.
    pub fn corrupt_file(&self, path: &Path, rot: CorruptionKind, seed: u64) -> io::Result<bool> {
        let mut disk = self.lock_disk();
        let node = disk.find_file(path)?;
        let file = disk.file(node);

        let mut random = Random::new(seed);
        let mut content = file.content.clone();
        let len = content.len();
        let at = random.below(len);
        let from = random.below(len);
        let run_len = random.below(MAX_RUN_LEN).min(len.saturating_sub(at.max(from)));

        match rot {
            CorruptionKind::Flip if len > 0 => content[at] ^= 1 << random.below(8),
            CorruptionKind::Zero => content[at..at + run_len].fill(0),
            CorruptionKind::Copy => content.copy_within(from..from + run_len, at),
            CorruptionKind::Old => content.clone_from(&file.old),
            CorruptionKind::Cut => content.truncate(at),
            CorruptionKind::Flip => {}
        }

        let changed = content != file.content;
        file.durable.clone_from(&content);
        file.content = content;
        file.unsynced.clear();
        Ok(changed)
    }
}
