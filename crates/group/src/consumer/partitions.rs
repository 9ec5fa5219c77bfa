//! Sorted sets and maps of the partitions of one topic.
//!
//! They are sorted vectors, because groups often iterate over all their partitions and almost always insert at the end.
//! Inserting elsewhere shifts all later entries, so such insertions are done in bulk.

use ottla_types::PartitionIndex;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PartitionMap<V>(Vec<(PartitionIndex, V)>);

impl<V> Default for PartitionMap<V> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<V: Copy> PartitionMap<V> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn search(&self, index: PartitionIndex) -> Result<usize, usize> {
        match self.0.last() {
            Some((last, _)) if *last >= index => {
                self.0.binary_search_by_key(&index, |(index, _)| *index)
            }
            _ => Err(self.0.len()),
        }
    }

    pub(crate) fn get(&self, index: PartitionIndex) -> Option<V> {
        let position = self.search(index).ok()?;
        self.0.get(position).map(|(_, value)| *value)
    }

    pub(crate) fn contains(&self, index: PartitionIndex) -> bool {
        self.search(index).is_ok()
    }

    pub(crate) fn insert(&mut self, index: PartitionIndex, value: V) {
        match self.search(index) {
            Ok(position) => {
                if let Some(found) = self.0.get_mut(position) {
                    found.1 = value;
                }
            }
            Err(position) => self.0.insert(position, (index, value)),
        }
    }

    /// Inserts the entries of `other`. For a partition that is in both maps, `combine` merges the two values.
    pub(crate) fn merge(
        &mut self,
        other: impl IntoIterator<Item = (PartitionIndex, V)>,
        combine: impl Fn(V, V) -> V,
    ) {
        let sorted = self.0.len();
        self.0.extend(other);

        let is_ascending = |pair: &[(PartitionIndex, V)]| matches!(pair, [a, b] if a.0 < b.0);
        if self
            .0
            .get(sorted.saturating_sub(1)..)
            .is_some_and(|new| new.windows(2).all(is_ascending))
        {
            return;
        }

        // The sort is stable, so for duplicate partitions the earlier entry comes first.
        self.0.sort_by_key(|(index, _)| *index);
        self.0.dedup_by(|later, earlier| {
            let same = later.0 == earlier.0;
            if same {
                earlier.1 = combine(earlier.1, later.1);
            }
            same
        });
        debug_assert!(self.0.windows(2).all(is_ascending), "partitions must be sorted and unique");
    }

    pub(crate) fn retain(&mut self, mut predicate: impl FnMut(PartitionIndex, V) -> bool) {
        self.0.retain(|(index, value)| predicate(*index, *value));
    }

    pub(crate) fn fill(&mut self, value: V) {
        self.0.iter_mut().for_each(|(_, entry_value)| *entry_value = value);
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (PartitionIndex, V)> {
        self.0.iter().copied()
    }

    /// Iterates over the partitions in ascending order.
    pub(crate) fn keys(&self) -> impl ExactSizeIterator<Item = PartitionIndex> {
        self.0.iter().map(|(index, _)| *index)
    }
}

impl<V: Copy> FromIterator<(PartitionIndex, V)> for PartitionMap<V> {
    fn from_iter<I: IntoIterator<Item = (PartitionIndex, V)>>(items: I) -> Self {
        let mut map = Self::default();
        map.merge(items, |_, later| later);
        map
    }
}

impl<'a, V: Copy> IntoIterator for &'a PartitionMap<V> {
    type Item = (PartitionIndex, V);
    type IntoIter = std::iter::Copied<std::slice::Iter<'a, (PartitionIndex, V)>>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter().copied()
    }
}

/// Looks up partitions in ascending order, in one pass over a map.
#[derive(Debug)]
pub(crate) struct PartitionCursor<'a, V>(&'a [(PartitionIndex, V)]);

impl<'a, V> PartitionCursor<'a, V> {
    /// Creates a cursor over `map`; `None` is treated as empty.
    pub(crate) fn new(map: Option<&'a PartitionMap<V>>) -> Self {
        Self(map.map_or(&[], |map| &map.0))
    }

    /// Advances to `index` and returns whether the map contains it. Indexes must be passed in ascending order.
    pub(crate) fn seek(&mut self, index: PartitionIndex) -> bool {
        while let Some(((first, _), rest)) = self.0.split_first() {
            if index <= *first {
                return index == *first;
            }
            self.0 = rest;
        }
        false
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PartitionSet(PartitionMap<()>);

impl PartitionSet {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn as_map(&self) -> &PartitionMap<()> {
        &self.0
    }

    pub(crate) fn insert(&mut self, index: PartitionIndex) {
        self.0.insert(index, ());
    }

    pub(crate) fn extend(&mut self, other: impl IntoIterator<Item = PartitionIndex>) {
        self.0.merge(other.into_iter().map(|index| (index, ())), |(), ()| ());
    }

    /// Iterates over the partitions in ascending order.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = PartitionIndex> {
        self.0.keys()
    }
}

impl FromIterator<PartitionIndex> for PartitionSet {
    fn from_iter<I: IntoIterator<Item = PartitionIndex>>(items: I) -> Self {
        let mut set = Self::default();
        set.extend(items);
        set
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Step {
        Insert(u32, u8),
        Merge(Vec<(u32, u8)>),
        Retain(u8),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            (0_u32..40, any::<u8>()).prop_map(|(index, value)| Step::Insert(index, value)),
            prop::collection::vec((0_u32..40, any::<u8>()), 0..10).prop_map(Step::Merge),
            any::<u8>().prop_map(Step::Retain),
        ]
    }

    proptest! {
        #[test]
        fn partition_map_matches_btree_map(steps in prop::collection::vec(step(), 0..40)) {
            let mut map = PartitionMap::default();
            let mut tree: BTreeMap<PartitionIndex, u8> = BTreeMap::new();
            for step in steps {
                match step {
                    Step::Insert(index, value) => {
                        map.insert(PartitionIndex(index), value);
                        tree.insert(PartitionIndex(index), value);
                    }
                    Step::Merge(items) => {
                        let items = items.into_iter().map(|(index, value)| (PartitionIndex(index), value));
                        map.merge(items.clone(), u8::wrapping_add);
                        for (index, value) in items {
                            let existing = tree.get(&index).copied();
                            tree.insert(index, existing.map_or(value, |existing| existing.wrapping_add(value)));
                        }
                    }
                    Step::Retain(threshold) => {
                        map.retain(|_, value| value >= threshold);
                        tree.retain(|_, value| *value >= threshold);
                    }
                }
                prop_assert!(map.iter().eq(tree.iter().map(|(index, value)| (*index, *value))));
                let mut cursor = PartitionCursor::new(Some(&map));
                for index in (0..40).map(PartitionIndex) {
                    prop_assert_eq!(cursor.seek(index), tree.contains_key(&index));
                    prop_assert_eq!(map.get(index), tree.get(&index).copied());
                }
            }
        }
    }
}
