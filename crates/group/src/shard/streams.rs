//! Streams group requests, timers and records. The group logic is in [`crate::streams`].

use super::GroupShard;
use crate::api::{
    GroupError, Refused, Response, StreamsHeartbeat, StreamsRequest, StreamsResponse,
};
use crate::history::GroupChange;
use crate::journal::Op;
use crate::names::{Epoch, GroupId, MemberId, Now, Token};
use crate::registry::Group;
use crate::streams::{Change, Edit, Rejection, StreamsGroup, check};

impl GroupShard {
    pub(super) fn streams(
        &mut self,
        now: Now,
        id: &GroupId,
        request: StreamsRequest,
        token: Token,
    ) {
        let answer = match request {
            _ if id.is_empty() => Err(GroupError::InvalidGroupId.into()),
            StreamsRequest::Heartbeat(beat) => match self.streams_beat(now, id, &beat, token) {
                Ok(()) => return,
                Err(rejection) => rejection,
            },
            StreamsRequest::Describe => match self.groups.get(id) {
                Some(Group::Streams(group)) => {
                    Ok(StreamsResponse::Described(Box::new(group.describe(&*self.topics.now))))
                }
                other => Err(not_found(id, other)),
            },
        };
        self.reply_after_all(token, Response::Streams(answer));
    }

    fn streams_beat(
        &mut self,
        now: Now,
        id: &GroupId,
        beat: &StreamsHeartbeat,
        token: Token,
    ) -> Result<(), Rejection> {
        let (new, joins) = (StreamsGroup::new(id.clone()), beat.epoch == Epoch(0));
        let known = match self.groups.get(id) {
            Some(Group::Streams(group)) => Some(&**group),
            // A stopped application that used the classic protocol keeps its offsets.
            Some(Group::Classic(group)) if joins && group.is_vacant() => None,
            None if joins && self.has_room_for_group(id) => None,
            None if joins => return Err(Err(GroupError::CoordinatorNotAvailable.into())),
            other => return Err(Err(not_found(id, other))),
        };
        let layout = check(known.unwrap_or(&new), &self.fx.config, &mut self.topics, beat)?;
        let (mut records, mut ops) = (Vec::new(), Vec::new());
        if known.is_none() {
            self.remove_group(id, &mut records, &mut ops);
            self.groups.create(id.clone(), Group::Streams(Box::new(new)));
            ops.push(Op::Created(id.clone()));
        }
        let Self { groups, fx, topics, .. } = self;
        let group = groups.streams_mut(id).expect("the admitted group must exist");
        let (member, before) = (beat.member.clone(), group.epoch());
        if beat.epoch == Epoch::LEFT {
            fx.history.note(now, id, GroupChange::Left(member, None));
        } else if !group.members.contains_key(&member) {
            let (client_id, client_host) = (beat.client_id.clone(), beat.client_host.clone());
            fx.history.note(now, id, GroupChange::Joined { member, client_id, client_host });
        }
        let mut edit = Edit { group, records, ops };
        let response =
            StreamsResponse::Heartbeat(Box::new(edit.beat(fx, topics, now, (beat, layout))));
        let Edit { records, ops, .. } = edit;
        if !records.is_empty() {
            self.note_progress(now, id, before);
        }
        self.append_then_reply(records, ops, token, Response::Streams(Ok(response)));
        Ok(())
    }

    /// Removes a member whose session has expired or, if `rebalance_epoch` is set, a member that failed to revoke its
    /// tasks in that epoch.
    pub(super) fn fence_streams(
        &mut self,
        now: Now,
        id: &GroupId,
        member: &MemberId,
        late: Option<Epoch>,
    ) {
        let Self { groups, fx, .. } = self;
        let Some(group) = groups.streams_mut(id).filter(|it| it.members.contains_key(member))
        else {
            return;
        };
        match late {
            Some(epoch) if !group.is_revoking(member, epoch) => return,
            Some(_) => fx.history.note(now, id, GroupChange::Late(member.clone())),
            None => {}
        }
        let before = group.epoch();
        let mut edit = Edit { group, records: Vec::new(), ops: Vec::new() };
        edit.remove(fx, member);
        fx.append(edit.records, edit.ops, Vec::new());
        self.note_progress(now, id, before);
    }

    pub(super) fn undo_streams(&mut self, now: Now, id: &GroupId, undo: Change) {
        let group = self.groups.streams_mut(id).expect("the changed group must exist");
        if let Change::Member(member, _) | Change::Current(member, _) = group.apply(undo) {
            group.watch(&mut self.fx, now, &member);
        }
    }

    /// Applies a record from the log.
    pub(super) fn apply_streams(&mut self, id: &GroupId, change: Change, is_tombstone: bool) {
        match self.groups.get_mut(id) {
            Some(Group::Streams(_)) if change == Change::Metadata(None) => {
                self.groups.replay_remove(id);
                if self.offsets.newest_of(id).is_some() {
                    self.ensure_group(id);
                }
            }
            Some(Group::Streams(group)) => drop(group.apply(change)),
            _ if is_tombstone => {}
            // In a compacted log, offset records may precede the group's records.
            Some(Group::Classic(group)) if !group.is_simple() => {
                self.fx.counters.skipped_records += 1
            }
            Some(Group::Consumer(_) | Group::Share(_)) => self.fx.counters.skipped_records += 1,
            Some(Group::Classic(_)) | None => {
                let mut group = StreamsGroup::new(id.clone());
                group.apply(change);
                self.groups.replay_set(id.clone(), Group::Streams(Box::new(group)));
            }
        }
    }

    pub(super) fn streams_loaded(&mut self, now: Now) {
        let mut all = Vec::from_iter(self.groups.all());
        // Sort for determinism.
        all.sort_by_key(|(id, _)| *id);
        for (_, group) in all {
            if let Group::Streams(group) = group {
                group.members.keys().for_each(|member| group.watch(&mut self.fx, now, member));
            }
        }
    }
}

fn not_found(id: &GroupId, other: Option<&Group>) -> Refused {
    let text = match other {
        Some(_) => format!("Group {id} is not a streams group."),
        None => format!("Group {id} not found."),
    };
    Refused::new(GroupError::GroupIdNotFound, text)
}
