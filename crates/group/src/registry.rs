//! The groups of a shard, in two views: the newest view, on which the coordinator bases its decisions, and the
//! committed view, which clients read. As in Kafka, the members of a classic group have only one view, because they are
//! not written to the log until a rebalance completes.

use std::any::Any;
use std::collections::{HashMap, VecDeque};

use crate::classic::ClassicGroup;
use crate::consumer::ConsumerGroup;
use crate::share::ShareGroup;
use crate::streams::StreamsGroup;
use crate::types::GroupId;

/// A group of any type.
#[derive(Debug)]
pub(crate) enum Group {
    Classic(Box<ClassicGroup>),
    Consumer(Box<ConsumerGroup>),
    Share(Box<ShareGroup>),
    Streams(Box<StreamsGroup>),
}

impl Group {
    /// The state's name in Kafka.
    pub(crate) fn state(&self) -> &'static str {
        match self {
            Self::Classic(group) => group.state().name(),
            Self::Consumer(group) => group.state(),
            Self::Share(group) => group.state(),
            Self::Streams(group) => group.state(),
        }
    }

    fn downcast_mut<G: Any>(&mut self) -> Option<&mut G> {
        let group: &mut dyn Any = match self {
            Self::Classic(group) => &mut **group,
            Self::Consumer(group) => &mut **group,
            Self::Share(group) => &mut **group,
            Self::Streams(group) => &mut **group,
        };
        group.downcast_mut()
    }
}

#[derive(Debug)]
struct GroupSlot {
    group: Group,
    /// Whether the record that created the group is committed.
    committed: bool,
}

impl GroupSlot {
    /// Whether clients can see the group. An uncommitted classic group is visible once a member has received a
    /// response, because that member must not then be told that the group does not exist.
    fn is_visible(&self) -> bool {
        self.committed
            || matches!(&self.group, Group::Classic(group) if group.is_known_to_clients())
    }
}

#[derive(Debug, Default)]
pub(crate) struct GroupRegistry {
    newest: HashMap<GroupId, GroupSlot>,
    /// Removed groups whose tombstone is not committed; oldest first.
    removed: HashMap<GroupId, VecDeque<GroupSlot>>,
}

impl GroupRegistry {
    pub(crate) fn len(&self) -> usize {
        self.newest.len()
    }

    /// The group with this id in the newest view.
    pub(crate) fn get(&self, id: &str) -> Option<&Group> {
        self.newest.get(id).map(|slot| &slot.group)
    }

    /// The group with this id in the newest view.
    pub(crate) fn get_mut(&mut self, id: &str) -> Option<&mut Group> {
        self.newest.get_mut(id).map(|slot| &mut slot.group)
    }

    /// The group with this id in the newest view, if it has type `G`.
    pub(crate) fn get_as<G: Any>(&mut self, id: &str) -> Option<&mut G> {
        self.get_mut(id)?.downcast_mut()
    }

    /// The group with this id in the newest view, if it is a classic group.
    pub(crate) fn classic_mut(&mut self, id: &str) -> Option<&mut ClassicGroup> {
        self.get_as(id)
    }

    /// The group with this id in the committed view.
    pub(crate) fn get_committed(&self, id: &str) -> Option<&Group> {
        let slot = match self.removed.get(id).and_then(VecDeque::front) {
            Some(slot) => slot,
            None => self.newest.get(id)?,
        };
        slot.committed.then_some(&slot.group)
    }

    /// The group with this id, if clients can see it. A removed group stays visible until its removal is committed.
    pub(crate) fn get_visible(&self, id: &str) -> Option<&Group> {
        let newest = self.newest.get(id).filter(|slot| slot.is_visible());
        let removed =
            self.removed.get(id).and_then(VecDeque::front).filter(|slot| slot.is_visible());
        newest.or(removed).map(|slot| &slot.group)
    }

    /// All groups in the newest view.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&GroupId, &Group)> {
        self.newest.iter().map(|(id, slot)| (id, &slot.group))
    }

    /// All groups of type `G` in the newest view, sorted by id so that runs are reproducible.
    pub(crate) fn all_of_type_mut<G: Any>(&mut self) -> impl Iterator<Item = &mut G> {
        let slots = self.newest.iter_mut();
        let mut groups: Vec<(&GroupId, &mut G)> =
            slots.filter_map(|(id, slot)| Some((id, slot.group.downcast_mut()?))).collect();
        groups.sort_by_key(|(id, _)| *id);
        groups.into_iter().map(|(_, group)| group)
    }

    /// All groups, as clients see them.
    pub(crate) fn all_visible(&self) -> impl Iterator<Item = (&GroupId, &Group)> {
        let newest = self.newest.iter().filter(|(_, slot)| slot.is_visible());
        let is_replaced = |id: &GroupId| self.newest.get(id).is_some_and(GroupSlot::is_visible);
        let removed = self.removed.keys().filter(move |id| !is_replaced(id));
        let removed = removed.filter_map(|id| Some((id, self.get_visible(id)?)));
        newest.map(|(id, slot)| (id, &slot.group)).chain(removed)
    }

    /// Adds a group; the creation is committed or undone later.
    pub(crate) fn create(&mut self, id: GroupId, group: Group) {
        let before = self.newest.insert(id, GroupSlot { group, committed: false });
        assert!(before.is_none(), "the group to create must not exist");
    }

    /// Removes a group; the removal is committed or undone later.
    pub(crate) fn remove(&mut self, id: &GroupId) {
        let slot = self.newest.remove(id).expect("the group to remove must exist");
        self.removed.entry(id.clone()).or_default().push_back(slot);
    }

    /// Commits the oldest uncommitted creation of this id.
    pub(crate) fn commit_create(&mut self, id: &GroupId) {
        // All earlier changes are committed, so the oldest slot for this id holds the group being committed.
        let removed = self.removed.get_mut(id).and_then(VecDeque::front_mut);
        let slot =
            removed.or_else(|| self.newest.get_mut(id)).expect("the created group must exist");
        assert!(!slot.committed, "a creation must be committed only once");
        slot.committed = true;
    }

    /// Commits the oldest uncommitted removal of this id.
    pub(crate) fn commit_remove(&mut self, id: &GroupId) {
        let slots =
            self.removed.get_mut(id).expect("there must be an uncommitted removal to commit");
        let slot = slots.pop_front().expect("the queue of removed groups is never empty");
        assert!(slot.committed, "a group's creation must be committed before its removal");
        if slots.is_empty() {
            self.removed.remove(id);
        }
    }

    /// Undoes the newest creation of this id; returns the group.
    pub(crate) fn undo_create(&mut self, id: &GroupId) -> Group {
        let slot = self.newest.remove(id).expect("the created group must exist");
        assert!(!slot.committed, "a committed creation cannot be undone");
        slot.group
    }

    /// Undoes the newest removal of this id.
    pub(crate) fn undo_remove(&mut self, id: &GroupId) {
        let slots = self.removed.get_mut(id).expect("there must be an uncommitted removal to undo");
        let slot = slots.pop_back().expect("the queue of removed groups is never empty");
        if slots.is_empty() {
            self.removed.remove(id);
        }
        let before = self.newest.insert(id.clone(), slot);
        assert!(before.is_none(), "changes after the removal must be undone first");
    }

    /// Inserts or replaces a group during replay.
    pub(crate) fn replay_set(&mut self, id: GroupId, group: Group) {
        self.newest.insert(id, GroupSlot { group, committed: true });
    }

    pub(crate) fn replay_remove(&mut self, id: &str) {
        self.newest.remove(id);
    }
}
