//! Membership requests: finds or creates the group, which then handles the request.

use super::GroupShard;
use crate::api::{
    GroupError, Heartbeat, JoinGroup, LeaveGroup, LeaveGroupResponse, LeftMember, Response,
    SyncGroup,
};
use crate::classic::ClassicGroup;
use crate::consumer::ConsumerGroup;
use crate::journal::{Completion, JournalOp};
use crate::records;
use crate::registry::Group;
use crate::timers::TimerKey;
use crate::types::{GroupId, MemberId, Now, Token};

impl GroupShard {
    pub(super) fn join_group(&mut self, now: Now, request: JoinGroup, token: Token) {
        let member = request.member.clone();
        if let Err((member, error)) = self.try_join(now, request, token, member) {
            self.fx.reject_join(token, &member, error);
        }
    }

    fn try_join(
        &mut self,
        now: Now,
        request: JoinGroup,
        token: Token,
        member: MemberId,
    ) -> Result<(), (MemberId, GroupError)> {
        let config = &self.fx.config;
        if request.group.is_empty() {
            return Err((member, GroupError::InvalidGroupId));
        }
        let allowed = config.session_timeout_min..=config.session_timeout_max;
        if !allowed.contains(&request.session_timeout) {
            return Err((member, GroupError::InvalidSessionTimeout));
        }

        let id = request.group.clone();
        match self.groups.get_mut(&id) {
            Some(Group::Classic(group)) => return group.join(&mut self.fx, now, request, token),
            Some(Group::Consumer(group)) if !group.is_empty() => {
                let joined = self.handle_classic_join_in_consumer_group(now, request, token);
                return joined.map_err(|error| (MemberId::default(), error));
            }
            Some(Group::Share(_)) => {
                return Err((MemberId::default(), GroupError::InconsistentGroupProtocol));
            }
            Some(Group::Streams(group)) if !group.is_empty() => {
                return Err((MemberId::default(), GroupError::InconsistentGroupProtocol));
            }
            // There is no group, or an empty one of another type, so only a new member may join.
            _ if !member.is_empty() => return Err((member, GroupError::UnknownMemberId)),
            Some(Group::Consumer(_) | Group::Streams(_)) | None => {}
        }

        self.join_new_group(now, request, token)
    }

    /// Creates a group and writes it to the log immediately, so that it survives a restart and a pending first member
    /// can still join it. As in Kafka, the empty group remains even if the first member is rejected.
    fn join_new_group(
        &mut self,
        now: Now,
        request: JoinGroup,
        token: Token,
    ) -> Result<(), (MemberId, GroupError)> {
        let id = request.group.clone();
        if !self.is_within_group_limit(&id) {
            return Err((request.member, GroupError::CoordinatorNotAvailable));
        }
        let mut records = Vec::new();
        let mut ops = Vec::new();
        // If an empty group of another type has this id, remove it first. Removing it after the join would cancel the
        // new group's timers.
        self.remove_group(&id, &mut records, &mut ops);
        let mut group = ClassicGroup::new(id.clone(), now.wall);
        let joined = group.join(&mut self.fx, now, request, token);
        records.push(records::empty_group_metadata(&group));
        ops.push(JournalOp::GroupCreated(id.clone()));
        self.groups.create(id.clone(), Group::Classic(Box::new(group)));
        self.fx.append(records, ops, vec![Completion::GroupCreated { group: id, token }]);
        joined
    }

    /// Whether the group exists or can be created without exceeding the group limit.
    pub(super) fn is_within_group_limit(&self, id: &GroupId) -> bool {
        self.groups.get(id).is_some() || self.groups.len() < self.fx.config.groups_max
    }

    /// Removes a group that is deleted or replaced, writing tombstones for all its records.
    pub(super) fn remove_group(
        &mut self,
        id: &GroupId,
        records: &mut Vec<crate::api::Record>,
        ops: &mut Vec<JournalOp>,
    ) {
        let member_ids = match self.groups.get_mut(id) {
            None => return,
            Some(Group::Classic(group)) => {
                records.push(records::group_tombstone(id));
                group.reject_all_parked(&mut self.fx, GroupError::RebalanceInProgress);
                let member_ids = group.session_member_ids();
                group.clear_pending_members();
                member_ids
            }
            Some(Group::Consumer(group)) => {
                records.extend(group.tombstones());
                group.members().map(|(id, _)| id.clone()).collect()
            }
            Some(Group::Share(group)) => {
                records.extend(group.tombstones());
                Vec::new()
            }
            Some(Group::Streams(group)) => {
                records.extend(group.tombstones());
                Vec::new()
            }
        };

        self.cancel_group_timers(id, member_ids);
        self.groups.remove(id);
        ops.push(JournalOp::GroupRemoved(id.clone()));
    }

    pub(super) fn cancel_group_timers(&mut self, id: &GroupId, members: Vec<MemberId>) {
        self.fx.history.remove_group(id);
        self.fx.timers.cancel(&TimerKey::Join(id.clone()));
        self.fx.timers.cancel(&TimerKey::Sync(id.clone()));
        self.fx.timers.cancel(&TimerKey::Resolve(id.clone()));
        for member in members {
            self.fx.end_session(id, &member);
            self.fx.timers.cancel(&TimerKey::Rebalance(id.clone(), member.clone()));
            self.fx.timers.cancel(&TimerKey::MemberJoin(id.clone(), member.clone()));
            self.fx.timers.cancel(&TimerKey::MemberSync(id.clone(), member));
        }
    }

    pub(super) fn sync_group(&mut self, now: Now, request: SyncGroup, token: Token) {
        if request.group.is_empty() {
            self.fx.reject_sync(token, GroupError::InvalidGroupId);
            return;
        }
        match self.groups.get_mut(&request.group) {
            Some(Group::Classic(group)) => group.sync(&mut self.fx, request, token),
            Some(Group::Consumer(_)) => {
                self.handle_classic_sync_in_consumer_group(now, &request, token)
            }
            Some(Group::Share(_) | Group::Streams(_)) | None => {
                self.fx.reject_sync(token, GroupError::UnknownMemberId)
            }
        }
    }

    pub(super) fn heartbeat(&mut self, now: Now, request: &Heartbeat, token: Token) {
        if let Some(group) = self.groups.get_as::<ConsumerGroup>(&request.group) {
            let result = group.handle_classic_heartbeat(&mut self.fx, now, request);
            self.fx.reply_when_committed(token, Response::Heartbeat(result));
            return;
        }
        let result = if request.group.is_empty() {
            Err(GroupError::InvalidGroupId)
        } else {
            match self.groups.classic_mut(&request.group) {
                Some(group) => group.heartbeat(&mut self.fx, now, request),
                None => Err(GroupError::UnknownMemberId),
            }
        };
        self.fx.reply(token, Response::Heartbeat(result));
    }

    pub(super) fn leave_group(&mut self, now: Now, request: LeaveGroup, token: Token) {
        let mut response = LeaveGroupResponse::default();
        let pushed = self.fx.journal.push_count();

        if request.group.is_empty() {
            response.error = Some(GroupError::InvalidGroupId);
        } else if let Some(group) = self.groups.classic_mut(&request.group) {
            response.members = group.leave(&mut self.fx, now, request.members);
        } else if self.groups.get_as::<ConsumerGroup>(&request.group).is_some() {
            response.members =
                self.handle_classic_leave_in_consumer_group(now, &request.group, request.members);
        } else {
            let unknown = request.members.into_iter().map(|leaving| LeftMember {
                member: leaving.member,
                instance: leaving.instance,
                error: Some(GroupError::UnknownMemberId),
            });
            response.members = unknown.collect();
        }

        let response = Response::LeaveGroup(response);
        if pushed == self.fx.journal.push_count() {
            self.fx.reply(token, response);
        } else {
            self.fx.reply_when_committed(token, response);
        }
    }
}
