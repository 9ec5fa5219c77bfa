//! Streams group requests, timers and records. The group logic is in [`crate::streams`].

use super::GroupShard;
use crate::api::{
    GroupError, Refused, Response, StreamsHeartbeat, StreamsRequest, StreamsResponse,
};
use crate::history::GroupChange;
use crate::journal::Op;
use crate::names::{Epoch, GroupId, MemberId, Now, Token};
use crate::registry::Group;
use crate::streams::{Change, GroupEditor, Rejection, StreamsGroup, check_heartbeat};

impl GroupShard {
    pub(super) fn handle_streams_request(
        &mut self,
        now: Now,
        id: &GroupId,
        request: StreamsRequest,
        token: Token,
    ) {
        let response = match request {
            _ if id.is_empty() => Err(GroupError::InvalidGroupId.into()),
            StreamsRequest::Heartbeat(heartbeat) => {
                match self.handle_streams_heartbeat(now, id, &heartbeat, token) {
                    Ok(()) => return,
                    Err(rejection) => rejection,
                }
            }
            StreamsRequest::Describe => match self.groups.get(id) {
                Some(Group::Streams(group)) => {
                    Ok(StreamsResponse::Described(Box::new(group.describe(&*self.topics.image))))
                }
                other => Err(not_found(id, other)),
            },
        };
        self.reply_when_committed(token, Response::Streams(response));
    }

    fn handle_streams_heartbeat(
        &mut self,
        now: Now,
        id: &GroupId,
        heartbeat: &StreamsHeartbeat,
        token: Token,
    ) -> Result<(), Rejection> {
        let (new, is_join) = (StreamsGroup::new(id.clone()), heartbeat.epoch == Epoch(0));
        let existing = match self.groups.get(id) {
            Some(Group::Streams(group)) => Some(&**group),
            // A stopped application that used the classic protocol keeps its offsets.
            Some(Group::Classic(group)) if is_join && group.is_replaceable() => None,
            None if is_join && self.is_within_group_limit(id) => None,
            None if is_join => return Err(Err(GroupError::CoordinatorNotAvailable.into())),
            other => return Err(Err(not_found(id, other))),
        };
        let layout = check_heartbeat(
            existing.unwrap_or(&new),
            &self.fx.config,
            &mut self.topics,
            heartbeat,
        )?;
        let (mut records, mut ops) = (Vec::new(), Vec::new());
        if existing.is_none() {
            self.remove_group(id, &mut records, &mut ops);
            self.groups.create(id.clone(), Group::Streams(Box::new(new)));
            ops.push(Op::GroupCreated(id.clone()));
        }
        let Self { groups, fx, topics, .. } = self;
        let group = groups.streams_mut(id).expect("the admitted group must exist");
        let (member, before) = (heartbeat.member.clone(), group.epoch());
        if heartbeat.epoch == Epoch::LEFT {
            fx.history.record(now, id, GroupChange::Left(member, None));
        } else if !group.members.contains_key(&member) {
            let (client_id, client_host) =
                (heartbeat.client_id.clone(), heartbeat.client_host.clone());
            fx.history.record(now, id, GroupChange::Joined { member, client_id, client_host });
        }
        let mut edit = GroupEditor { group, records, ops };
        let response = StreamsResponse::Heartbeat(Box::new(edit.handle_heartbeat(
            fx,
            topics,
            now,
            (heartbeat, layout),
        )));
        let GroupEditor { records, ops, .. } = edit;
        if !records.is_empty() {
            self.record_rebalance_progress(now, id, before);
        }
        self.append_then_reply(records, ops, token, Response::Streams(Ok(response)));
        Ok(())
    }

    /// Removes a member whose session has expired or, if `rebalance_epoch` is set, a member that failed to revoke its
    /// tasks in that epoch.
    pub(super) fn fence_streams_member(
        &mut self,
        now: Now,
        id: &GroupId,
        member: &MemberId,
        rebalance_epoch: Option<Epoch>,
    ) {
        let Self { groups, fx, .. } = self;
        let Some(group) = groups.streams_mut(id).filter(|it| it.members.contains_key(member))
        else {
            return;
        };
        match rebalance_epoch {
            Some(epoch) if !group.is_revoking(member, epoch) => return,
            Some(_) => fx.history.record(now, id, GroupChange::Late(member.clone())),
            None => {}
        }
        let before = group.epoch();
        let mut edit = GroupEditor { group, records: Vec::new(), ops: Vec::new() };
        edit.remove(fx, member);
        fx.append(edit.records, edit.ops, Vec::new());
        self.record_rebalance_progress(now, id, before);
    }

    pub(super) fn undo_streams(&mut self, now: Now, id: &GroupId, undo: Change) {
        let group = self.groups.streams_mut(id).expect("the changed group must exist");
        if let Change::Member(member, _) | Change::Current(member, _) = group.apply(undo) {
            group.restart_member_timers(&mut self.fx, now, &member);
        }
    }

    /// Applies a record from the log.
    pub(super) fn replay_streams_change(
        &mut self,
        id: &GroupId,
        change: Change,
        is_tombstone: bool,
    ) {
        match self.groups.get_mut(id) {
            Some(Group::Streams(_)) if change == Change::Metadata(None) => {
                self.groups.replay_remove(id);
                if self.offsets.newest_group_offsets(id).is_some() {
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

    pub(super) fn finish_loading_streams_groups(&mut self, now: Now) {
        let mut all = Vec::from_iter(self.groups.all());
        // Sort for determinism.
        all.sort_by_key(|(id, _)| *id);
        for (_, group) in all {
            if let Group::Streams(group) = group {
                group
                    .members
                    .keys()
                    .for_each(|member| group.restart_member_timers(&mut self.fx, now, member));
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
