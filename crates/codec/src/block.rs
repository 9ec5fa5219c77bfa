//! The bytes that a [`Writer`](crate::Writer) copies.

use bytes::Bytes;

/// Enough for most messages, excluding their record data.
const INLINE_LEN_MAX: usize = 256;

/// A byte buffer that allocates only when it outgrows [`INLINE_LEN_MAX`]. Unlike with a `SmallVec`, appending an integer
/// compiles to a comparison and a store.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would be the allocation that this avoids")]
pub(crate) enum Block {
    Inline { bytes: [u8; INLINE_LEN_MAX], len: usize },
    Heap(Vec<u8>),
}

impl Default for Block {
    fn default() -> Self {
        Self::Inline { bytes: [0; INLINE_LEN_MAX], len: 0 }
    }
}

impl Block {
    pub(crate) fn with_capacity(capacity: usize) -> Self {
        if capacity <= INLINE_LEN_MAX {
            Self::default()
        } else {
            Self::Heap(Vec::with_capacity(capacity))
        }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Inline { len, .. } => *len,
            Self::Heap(bytes) => bytes.len(),
        }
    }

    #[inline]
    pub(crate) fn put(&mut self, added: &[u8]) {
        match self {
            Self::Heap(bytes) => bytes.extend_from_slice(added),
            Self::Inline { bytes, len } => match bytes.get_mut(*len..*len + added.len()) {
                Some(target) => {
                    target.copy_from_slice(added);
                    *len += added.len();
                }
                None => self.move_to_heap(added),
            },
        }
    }

    #[cold]
    fn move_to_heap(&mut self, added: &[u8]) {
        let mut bytes = Vec::with_capacity((self.len() + added.len()).next_power_of_two());
        bytes.extend_from_slice(self.as_ref());
        bytes.extend_from_slice(added);
        *self = Self::Heap(bytes);
    }

    /// Reuses the heap buffer if there is one.
    pub(crate) fn freeze(self) -> Bytes {
        match self {
            Self::Heap(bytes) => bytes.into(),
            inline => Bytes::from_owner(inline),
        }
    }
}

impl AsRef<[u8]> for Block {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Inline { bytes, len } => bytes.get(..*len).unwrap_or_default(),
            Self::Heap(bytes) => bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_has_its_bytes_on_both_sides_of_the_inline_limit() {
        let bytes = Vec::from_iter((0..=u8::MAX).cycle().take(2 * INLINE_LEN_MAX + 3));

        for capacity in [0, INLINE_LEN_MAX + 1] {
            for step in [1, 3, INLINE_LEN_MAX, INLINE_LEN_MAX + 1] {
                for len in [0, INLINE_LEN_MAX, INLINE_LEN_MAX + 1, bytes.len()] {
                    let mut block = Block::with_capacity(capacity);
                    bytes[..len].chunks(step).for_each(|chunk| block.put(chunk));

                    let is_inline = matches!(block, Block::Inline { .. });
                    assert_eq!(is_inline, capacity.max(len) <= INLINE_LEN_MAX);
                    assert_eq!(block.len(), len);
                    assert_eq!(block.freeze(), bytes[..len], "{capacity} {step} {len}");
                }
            }
        }
    }
}
