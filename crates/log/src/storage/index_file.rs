//! An index file opened for lookups: memory-mapped, or read into memory.

use ottla_sys::MappedFile;

/// The contents of an index file when it was opened. If the file has been truncated since, parts may read as zeros, so
/// entries are only hints.
#[derive(Debug)]
pub struct IndexFile(Content);

#[derive(Debug)]
enum Content {
    Mapped(MappedFile),
    Read(Vec<u8>),
}

impl IndexFile {
    /// Wraps a memory-mapped file.
    pub fn mapped(file: MappedFile) -> Self {
        Self(Content::Mapped(file))
    }

    /// Wraps contents that were read into memory.
    pub fn from_bytes(content: Vec<u8>) -> Self {
        Self(Content::Read(content))
    }

    /// Copies the bytes at a position; returns false if there are not enough.
    #[allow(clippy::inline_always, reason = "a search calls it a dozen times for a few bytes each")]
    #[inline(always)]
    pub(crate) fn copy_to(&self, at: usize, out: &mut [u8]) -> bool {
        match &self.0 {
            Content::Mapped(file) => file.copy_to(at, out),
            Content::Read(content) => {
                let found = at.checked_add(out.len()).and_then(|end| content.get(at..end));
                found.is_some_and(|found| {
                    out.copy_from_slice(found);
                    true
                })
            }
        }
    }
}
