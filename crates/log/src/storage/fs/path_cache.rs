//! A bounded cache that keeps files open or mapped. Readers hold weak references to them, so a hit does not come here.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

/// The most recently inserted values. Closing or unmapping a file may block, so values are dropped outside the lock.
#[derive(Debug)]
pub(super) struct PathCache<T> {
    capacity: usize,
    entries: Mutex<Entries<T>>,
}

#[derive(Debug)]
struct Entries<T> {
    /// Keyed by path and insertion number.
    by_path: BTreeMap<(Key, u64), T>,
    by_age: BTreeMap<u64, Key>,
}

/// A path with a trailing slash, so that it is a prefix of only its own key and the keys below it.
type Key = Arc<[u8]>;

impl<T> PathCache<T> {
    pub(super) fn new(capacity: usize) -> Self {
        let entries = Entries { by_path: BTreeMap::new(), by_age: BTreeMap::new() };
        Self { capacity, entries: Mutex::new(entries) }
    }

    /// Adds a value, and evicts the oldest one if the cache is full.
    pub(super) fn insert(&self, path: &Path, value: T) {
        let key = key_of(path);
        let mut entries = self.entries.lock();

        let number = entries.by_age.last_key_value().map_or(0, |(newest, _)| newest + 1);
        entries.by_age.insert(number, key.clone());
        entries.by_path.insert((key, number), value);

        let is_over = self.capacity < entries.by_age.len();
        let oldest = is_over.then(|| entries.by_age.pop_first()).flatten();
        let evicted = oldest.and_then(|(number, key)| entries.by_path.remove(&(key, number)));
        debug_assert!(entries.by_path.len() <= self.capacity, "the cache exceeds its capacity");

        drop(entries);
        drop(evicted);
    }

    /// Evicts the values at or below `path`, which must be spelled as it was for [`Self::insert`].
    pub(super) fn evict_within(&self, path: &Path) {
        let prefix = key_of(path);
        let mut entries = self.entries.lock();

        let following = entries.by_path.range((prefix.clone(), 0)..).map(|(key, _)| key);
        let keys = Vec::from_iter(following.take_while(|key| key.0.starts_with(&prefix)).cloned());

        let remove = |key: &(Key, u64)| {
            entries.by_age.remove(&key.1);
            entries.by_path.remove(key)
        };
        let evicted = Vec::from_iter(keys.iter().map(remove));
        debug_assert_eq!(
            entries.by_path.len(),
            entries.by_age.len(),
            "both maps must list the same entries"
        );

        drop(entries);
        drop(evicted);
    }

    pub(super) fn clear(&self) {
        let mut entries = self.entries.lock();
        entries.by_age.clear();
        let evicted = std::mem::take(&mut entries.by_path);
        drop(entries);
        drop(evicted);
    }
}

fn key_of(path: &Path) -> Key {
    path.as_os_str().as_encoded_bytes().iter().copied().chain([b'/']).collect()
}
