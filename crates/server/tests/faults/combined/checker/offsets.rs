//! The committed offsets that a consumer group can have.

use std::collections::{BTreeMap, BTreeSet};

use ottla_types::{Offset, PartitionIndex};

#[derive(Clone, Debug, Default)]
pub(crate) struct CommittedOffsets {
    requested: BTreeSet<(PartitionIndex, Offset)>,
    confirmed: BTreeMap<PartitionIndex, Offset>,
    /// The commits that may still arrive, and replace a later one.
    in_doubt: Vec<(PartitionIndex, Offset)>,
}

impl CommittedOffsets {
    pub(crate) fn request(&mut self, partition: PartitionIndex, offset: Offset) {
        self.in_doubt.push((partition, offset));
        self.requested.insert((partition, offset));
    }

    pub(crate) fn was_requested(&self, partition: PartitionIndex, offset: Offset) -> bool {
        self.requested.contains(&(partition, offset))
    }

    /// Only for a commit of which no other attempt can be in flight.
    pub(crate) fn confirm(&mut self, partition: PartitionIndex, offset: Offset) {
        if let Some(index) = self.in_doubt.iter().position(|it| *it == (partition, offset)) {
            self.in_doubt.swap_remove(index);
        }
        self.confirmed.insert(partition, offset);
    }

    /// Call this when no request is in flight.
    pub(crate) fn settle(&mut self) {
        self.confirmed = self.lower_bounds();
        self.in_doubt.clear();
    }

    pub(crate) fn lower_bounds(&self) -> BTreeMap<PartitionIndex, Offset> {
        let mut bounds = self.confirmed.clone();

        for (partition, offset) in &self.in_doubt {
            bounds.entry(*partition).and_modify(|bound| *bound = (*bound).min(*offset));
        }
        bounds
    }
}

#[test]
fn commit_in_doubt_lowers_the_bound_until_it_is_settled_and_replaced() {
    let partition = PartitionIndex(0);
    let commit = |offsets: &mut CommittedOffsets, offset| {
        offsets.request(partition, Offset(offset));
        offsets.confirm(partition, Offset(offset));
        offsets.lower_bounds()[&partition].0
    };

    let mut offsets = CommittedOffsets::default();
    assert_eq!(commit(&mut offsets, 3), 3);

    offsets.request(partition, Offset(5));
    assert_eq!(commit(&mut offsets, 8), 5);

    offsets.settle();
    assert_eq!(commit(&mut offsets, 9), 9);
}
