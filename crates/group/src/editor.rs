//! Applies, records and undoes changes to consumer, share and streams groups.
//!
//! The state of these groups is derived from their records, and each change is one record. A request makes changes
//! through a [`GroupEditor`], which applies them immediately and journals their undo steps in case the append fails.
//! Log replay applies the same changes without an editor.

use crate::api::{GroupKind, Record, Response};
use crate::config::GroupConfig;
use crate::effects::Effects;
use crate::journal::{Completion, JournalOp};
use crate::registry::Group;
use crate::topics::TopicMetadata;
use crate::types::{GroupId, Now, Token};

/// A group that is changed one record at a time: a consumer, share or streams group.
pub(crate) trait EditableGroup: Sized + 'static {
    const KIND: GroupKind;
    /// A change to the group, written as one record.
    type Change;
    /// An undo step: the state that a change has replaced.
    type Undo;

    fn new(id: GroupId) -> Self;

    /// Wraps the group for the registry.
    fn into_group(self) -> Group;

    fn encode(&self, change: &Self::Change, config: &GroupConfig) -> Record;

    /// Whether the change is the tombstone that removes the group itself.
    fn is_group_tombstone(change: &Self::Change) -> bool;

    /// Applies a change and returns its undo step.
    fn apply(&mut self, change: Self::Change) -> Self::Undo;

    /// Wraps an undo step for the journal.
    fn to_journal_op(&self, undo: Self::Undo) -> JournalOp;

    /// Undoes the newest change after a failed append. If that restores a member, restarts the member's timers.
    fn undo(&mut self, fx: &mut Effects, now: Now, undo: Self::Undo);

    /// Rebuilds any derived state after log replay and starts the timers of all members.
    fn finish_loading(&mut self, fx: &mut Effects, now: Now);
}

/// Changes a group for one request or timer, and collects the resulting records and undo steps. The module of each
/// group type adds that type's operations.
pub(crate) struct GroupEditor<'a, G> {
    pub(crate) group: &'a mut G,
    pub(crate) fx: &'a mut Effects,
    pub(crate) topics: &'a mut TopicMetadata,
    pub(crate) now: Now,
    pub(crate) records: Vec<Record>,
    pub(crate) ops: Vec<JournalOp>,
}

impl<G: EditableGroup> GroupEditor<'_, G> {
    /// Applies a change and queues its record.
    pub(crate) fn apply(&mut self, change: G::Change) {
        self.records.push(self.group.encode(&change, &self.fx.config));
        let undo = self.group.apply(change);
        self.ops.push(self.group.to_journal_op(undo));
    }

    /// Appends the records and sends `reply` once they are committed. If the edit produced no records, `reply` waits
    /// for earlier uncommitted records, because a response must reflect only committed state.
    pub(crate) fn finish(self, reply: Option<(Token, Response)>) {
        if !self.records.is_empty() {
            let done = reply.map(|(token, response)| Completion::Reply { token, response });
            self.fx.append(self.records, self.ops, Vec::from_iter(done));
        } else if let Some((token, response)) = reply {
            self.fx.reply_when_committed(token, response);
        }
    }
}
