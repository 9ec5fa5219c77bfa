//! Estimates the memory of parsed schemas, which can be hundreds of times the size of their text.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

/// What an allocator adds to each block, for its header and alignment.
const BLOCK_OVERHEAD_BYTES: usize = 24;
/// A node of a B-tree has room for this many entries, and all but the root hold at least half of them.
const TREE_NODE_ENTRIES: usize = 11;

pub(crate) trait HeapSize {
    /// The bytes that this value owns, not counting the value itself.
    fn heap_bytes(&self) -> usize;
}

/// Implements [`HeapSize`] for structs, each as the sum of the listed fields.
macro_rules! heap_size_of_fields {
    ($($name:ty { $($field:tt),* })+) => {$(
        impl $crate::memory::HeapSize for $name {
            fn heap_bytes(&self) -> usize {
                0 $(+ $crate::memory::HeapSize::heap_bytes(&self.$field))*
            }
        }
    )+};
}
pub(crate) use heap_size_of_fields;

heap_size_of_fields! { u8 {} i32 {} usize {} str {} }

impl HeapSize for String {
    fn heap_bytes(&self) -> usize {
        block(self.capacity())
    }
}

impl<T: HeapSize> HeapSize for Option<T> {
    fn heap_bytes(&self) -> usize {
        self.as_ref().map_or(0, T::heap_bytes)
    }
}

impl<T: HeapSize + ?Sized> HeapSize for Box<T> {
    fn heap_bytes(&self) -> usize {
        block(size_of_val::<T>(self)) + T::heap_bytes(self)
    }
}

impl<T: HeapSize> HeapSize for [T] {
    fn heap_bytes(&self) -> usize {
        total(self.iter())
    }
}

impl<T: HeapSize> HeapSize for Vec<T> {
    fn heap_bytes(&self) -> usize {
        block(self.capacity() * size_of::<T>()) + total(self.iter())
    }
}

impl<K: HeapSize, V: HeapSize> HeapSize for BTreeMap<K, V> {
    fn heap_bytes(&self) -> usize {
        tree(self.len(), size_of::<(K, V)>()) + total(self.keys()) + total(self.values())
    }
}

impl<T: HeapSize> HeapSize for BTreeSet<T> {
    fn heap_bytes(&self) -> usize {
        tree(self.len(), size_of::<T>()) + total(self.iter())
    }
}

impl<K: HeapSize, V: HeapSize> HeapSize for HashMap<K, V> {
    fn heap_bytes(&self) -> usize {
        table(self.capacity(), size_of::<(K, V)>()) + total(self.keys()) + total(self.values())
    }
}

impl<T: HeapSize> HeapSize for HashSet<T> {
    fn heap_bytes(&self) -> usize {
        table(self.capacity(), size_of::<T>()) + total(self.iter())
    }
}

fn total<'a, T: HeapSize + 'a>(values: impl Iterator<Item = &'a T>) -> usize {
    values.map(T::heap_bytes).sum()
}

fn tree(entries: usize, entry_bytes: usize) -> usize {
    entries.div_ceil(TREE_NODE_ENTRIES / 2) * block((TREE_NODE_ENTRIES + 1) * entry_bytes)
}

/// A hash table has a control byte for each slot, and up to a third more slots than its capacity.
fn table(capacity: usize, entry_bytes: usize) -> usize {
    block(capacity * (entry_bytes + 1) * 3 / 2)
}

fn block(bytes: usize) -> usize {
    if bytes == 0 { 0 } else { bytes + BLOCK_OVERHEAD_BYTES }
}
