//! Memory for direct I/O.
//!
//! Each physically contiguous run of a buffer takes one scatter-gather entry. With 4 KiB pages, a write of 1 MiB has 256,
//! which many devices split or handle one by one. On a huge page it has one.

use std::fmt;
use std::ops::{Deref, DerefMut, Range};

/// Zeroed bytes at an address that direct I/O accepts.
#[derive(Default)]
#[non_exhaustive]
pub struct AlignedBuffer {
    memory: Memory,
    /// The aligned part of `memory`.
    range: Range<usize>,
}

enum Memory {
    Heap(Vec<u8>),
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    Mapped(memmap2::MmapMut),
}

impl Default for Memory {
    fn default() -> Self {
        Self::Heap(Vec::new())
    }
}

impl AlignedBuffer {
    /// The address is a multiple of this.
    pub const ALIGNMENT: usize = 4096;

    /// Allocates at least `len` bytes. On Linux with glibc, more than 32 KiB are rounded up to a multiple of 2 MiB and
    /// marked for transparent huge pages, if the kernel supports them. It may still use small pages.
    pub fn new(len: usize) -> Self {
        #[cfg(all(target_os = "linux", target_env = "gnu"))]
        if len > SMALL_LEN_MAX
            && let Some(buffer) = Self::on_huge_pages(len)
        {
            return buffer;
        }

        let memory = vec![0; len + Self::ALIGNMENT];
        let start = memory.as_ptr().align_offset(Self::ALIGNMENT);
        Self { memory: Memory::Heap(memory), range: start..start + len }
    }

    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    fn on_huge_pages(len: usize) -> Option<Self> {
        let len = len.next_multiple_of(HUGE_PAGE_LEN);

        // The part that alignment skips is never touched, so it takes no memory.
        let mapping = memmap2::MmapMut::map_anon(len + HUGE_PAGE_LEN).ok()?;
        let start = mapping.as_ptr().align_offset(HUGE_PAGE_LEN);
        mapping.advise_range(memmap2::Advice::HugePage, start, len).ok()?;

        Some(Self { memory: Memory::Mapped(mapping), range: start..start + len })
    }
}

/// Omits the content.
impl fmt::Debug for AlignedBuffer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("AlignedBuffer").field("len", &self.range.len()).finish()
    }
}

impl Deref for AlignedBuffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        let memory: &[u8] = match &self.memory {
            Memory::Heap(memory) => memory,
            #[cfg(all(target_os = "linux", target_env = "gnu"))]
            Memory::Mapped(memory) => memory,
        };
        memory.get(self.range.clone()).expect("the range is within the memory")
    }
}

impl DerefMut for AlignedBuffer {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        let memory: &mut [u8] = match &mut self.memory {
            Memory::Heap(memory) => memory,
            #[cfg(all(target_os = "linux", target_env = "gnu"))]
            Memory::Mapped(memory) => memory,
        };
        memory.get_mut(self.range.clone()).expect("the range is within the memory")
    }
}

/// A write of this size has too few pages to be worth 2 MiB of memory.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
const SMALL_LEN_MAX: usize = 32 << 10;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
const HUGE_PAGE_LEN: usize = 2 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_of_any_size_is_aligned_zeroed_and_writable() {
        for len in [1, 4096, 32 << 10, (32 << 10) + 1, 2 << 20, (2 << 20) + 1] {
            let mut buffer = AlignedBuffer::new(len);

            assert!(buffer.len() >= len, "{len}");
            assert_eq!(buffer.as_ptr().addr() % AlignedBuffer::ALIGNMENT, 0, "{len}");
            assert!(*buffer == *vec![0; buffer.len()], "{len}");

            buffer.fill(7);
            assert_eq!([buffer.first(), buffer.last()], [Some(&7); 2], "{len}");
        }
        assert!(AlignedBuffer::default().is_empty());
    }

    #[test]
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    fn only_a_large_buffer_takes_whole_huge_pages() {
        assert_eq!(AlignedBuffer::new(SMALL_LEN_MAX).len(), SMALL_LEN_MAX);

        let buffer = AlignedBuffer::new(SMALL_LEN_MAX + 1);
        let is_huge =
            buffer.len() == HUGE_PAGE_LEN && buffer.as_ptr().addr().is_multiple_of(HUGE_PAGE_LEN);
        let is_supported = std::path::Path::new("/sys/kernel/mm/transparent_hugepage").exists();
        assert!(is_huge || !is_supported);
    }
}
