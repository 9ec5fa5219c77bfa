//! Groups per-partition results by topic, in order of first appearance.

use std::collections::HashMap;
use std::hash::Hash;

/// The topics of a response, indexed by key.
#[derive(Debug)]
pub(crate) struct ResponseTopics<K, T> {
    topics: Vec<T>,
    indexes: HashMap<K, usize>,
}

impl<K: Hash + Eq, T> ResponseTopics<K, T> {
    pub(crate) fn new() -> Self {
        Self { topics: Vec::new(), indexes: HashMap::new() }
    }

    /// Returns the topic with this key, creating it with `make` if needed.
    pub(crate) fn get_or_insert_with(
        &mut self,
        key: K,
        make: impl FnOnce() -> T,
    ) -> Option<&mut T> {
        let index = *self.indexes.entry(key).or_insert_with(|| {
            self.topics.push(make());
            self.topics.len() - 1
        });
        self.topics.get_mut(index)
    }

    /// The topics, in order of first appearance.
    pub(crate) fn into_topics(self) -> Vec<T> {
        self.topics
    }
}
