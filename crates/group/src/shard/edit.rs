//! Edits, rolls back and replays consumer, share and streams groups; see [`crate::editor`].

use ottla_coordinator::SkipReason;

use super::{GroupShard, LoggedRecord};
use crate::api::GroupKind;
use crate::editor::{EditableGroup, GroupEditor};
use crate::journal::JournalOp;
use crate::registry::Group;
use crate::types::{GroupId, Now};

impl GroupShard {
    /// Starts editing a group, if it exists and has type `G`.
    pub(super) fn edit<G: EditableGroup>(
        &mut self,
        now: Now,
        id: &GroupId,
    ) -> Option<GroupEditor<'_, G>> {
        let Self { groups, fx, topics, .. } = self;
        let group = groups.get_as(id)?;
        Some(GroupEditor { group, fx, topics, now, records: Vec::new(), ops: Vec::new() })
    }

    /// Starts editing a group, creating it if needed. The new group replaces a group of another type, so the caller
    /// must have checked that this is allowed.
    pub(super) fn edit_or_create<G: EditableGroup>(
        &mut self,
        now: Now,
        id: &GroupId,
    ) -> GroupEditor<'_, G> {
        let mut records = Vec::new();
        let mut ops = Vec::new();
        if self.groups.get_as::<G>(id).is_none() {
            self.remove_group(id, &mut records, &mut ops);
            self.groups.create(id.clone(), G::new(id.clone()).into_group());
            ops.push(JournalOp::GroupCreated(id.clone()));
        }
        GroupEditor { records, ops, ..self.edit(now, id).expect("the group must exist") }
    }

    /// Undoes a change that failed to be written to the log.
    pub(super) fn undo_change<G: EditableGroup>(&mut self, now: Now, id: &GroupId, undo: G::Undo) {
        // Changes are undone in reverse order, so the group's creation has not been undone yet.
        let group = self.groups.get_as::<G>(id).expect("the changed group must exist");
        group.undo(&mut self.fx, now, undo);
    }

    /// Applies a change from the log while loading.
    pub(super) fn replay_change<G: EditableGroup>(
        &mut self,
        id: &GroupId,
        change: G::Change,
        record: &LoggedRecord,
    ) {
        if let Some(group) = self.groups.get_as::<G>(id) {
            if G::is_group_tombstone(&change) {
                self.groups.replay_remove(id);
                // Offsets that outlive their group need a simple group to belong to.
                if G::KIND != GroupKind::Share && self.offsets.newest_group_offsets(id).is_some() {
                    self.ensure_group(id);
                }
            } else {
                group.apply(change);
            }
            return;
        }

        // Compaction may have removed the records that a tombstone deletes.
        if record.value.is_none() {
            return;
        }

        let existing = self.groups.get(id);
        // In a compacted log, offset records may come first and create a simple group, which is replaced here.
        let is_vacant =
            existing.is_none_or(|it| matches!(it, Group::Classic(group) if group.is_simple()));
        if is_vacant {
            let mut group = G::new(id.clone());
            group.apply(change);
            self.groups.replay_set(id.clone(), group.into_group());
            return;
        }

        self.skip_record(record, SkipReason::Inapplicable("the group has another type"));
    }

    pub(super) fn finish_loading<G: EditableGroup>(&mut self, now: Now) {
        for group in self.groups.all_of_type_mut::<G>() {
            group.finish_loading(&mut self.fx, now);
        }
    }
}
