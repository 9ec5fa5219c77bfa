//! Classic protocol requests to a consumer group, and online migration between the protocols (KIP-848).

use std::collections::BTreeSet;

use ottla_types::Generation;

use super::GroupShard;
use crate::api::{
    GroupError, JoinGroup, JoinGroupResponse, LeavingMember, LeftMember, Record, Response,
    SyncGroup, SyncGroupResponse,
};
use crate::classic::{ClassicGroup, copy_and_dedup_protocols};
use crate::config::MigrationPolicy;
use crate::consumer::ConsumerGroup;
use crate::editor::GroupEditor;
use crate::history::GroupChange;
use crate::journal::{Completion, JournalOp};
use crate::records;
use crate::registry::Group;
use crate::types::{GroupId, MemberId, Now, Token};

impl GroupShard {
    /// Handles a classic member's JoinGroup request to a non-empty consumer group.
    pub(super) fn handle_classic_join_in_consumer_group(
        &mut self,
        now: Now,
        mut request: JoinGroup,
        token: Token,
    ) -> Result<(), GroupError> {
        let mut edit =
            self.edit::<ConsumerGroup>(now, &request.group).ok_or(GroupError::UnknownMemberId)?;
        let GroupEditor { group, fx, topics, .. } = &mut edit;
        if fx.config.consumer_migration == MigrationPolicy::Disabled {
            return Err(GroupError::InconsistentGroupProtocol);
        }

        copy_and_dedup_protocols(&mut request.protocols);
        let member = match request.member.is_empty() {
            true => MemberId::from(request.random.to_string()),
            false => request.member.clone(),
        };
        group.check_classic_admission(&fx.config, &request, &member)?;

        let is_new_dynamic_member = request.member.is_empty() && request.instance.is_none();
        if is_new_dynamic_member && request.member_id_required {
            fx.reject_join(token, &member, GroupError::MemberIdRequired);
            return Ok(());
        }

        let old_epoch = group.epoch;
        let was_member = group.member(&member).is_some();
        let join = group.check_classic_join(&fx.config, &*topics.image, &request, &member)?;
        let downgrades = join.downgrades;
        let epoch = edit.join_classic(join);

        if !was_member {
            let joined = GroupChange::Joined {
                member: member.clone(),
                client_id: request.client_id,
                client_host: request.client_host,
            };
            edit.fx.history.record(now, &request.group, joined);
        }

        let protocol_name = request.protocols.first().map(|(name, _)| name.clone());
        let response = Response::JoinGroup(JoinGroupResponse {
            member,
            generation: Generation::from_wire(epoch.0),
            protocol_type: Some(request.protocol_type),
            protocol_name,
            ..JoinGroupResponse::default()
        });
        let reply = Some((token, response));

        if downgrades
            && let Some(classic) =
                ClassicGroup::from_consumer(edit.group, &BTreeSet::new(), &*edit.topics.image, now)
        {
            let GroupEditor { group, records, ops, .. } = edit;
            let needs_rebalance = group.is_target_stale();
            self.downgrade(now, classic, records, ops, reply, needs_rebalance);
        } else {
            edit.finish(reply);
            self.record_rebalance_progress(now, &request.group, old_epoch);
        }
        Ok(())
    }

    /// Responds to a classic member's SyncGroup request with its assignment.
    pub(super) fn handle_classic_sync_in_consumer_group(
        &mut self,
        now: Now,
        request: &SyncGroup,
        token: Token,
    ) {
        let Self { groups, fx, topics, .. } = self;
        let Some(group) = groups.get_as::<ConsumerGroup>(&request.group) else { return };
        match group.handle_classic_sync(fx, &*topics.image, now, request) {
            Err(error) => fx.reject_sync(token, error),
            Ok(assignment) => {
                let response = Response::SyncGroup(SyncGroupResponse {
                    error: None,
                    protocol_type: request.protocol_type.clone(),
                    protocol_name: request.protocol_name.clone(),
                    assignment,
                });
                self.fx.reply_when_committed(token, response);
            }
        }
    }

    /// Handles a LeaveGroup request to a consumer group. All members in it are removed with one group epoch bump.
    pub(super) fn handle_classic_leave_in_consumer_group(
        &mut self,
        now: Now,
        id: &GroupId,
        leaving: Vec<LeavingMember>,
    ) -> Vec<LeftMember> {
        let Some(group) = self.groups.get_as::<ConsumerGroup>(id) else { return Vec::new() };
        let mut removed = BTreeSet::new();
        let history = &mut self.fx.history;
        let leave = |leaving_member: LeavingMember| {
            let found = find_leaving_member(group, &leaving_member);
            let error = found.as_ref().err().copied();
            if let Ok(member) = found {
                history.record(now, id, GroupChange::Left(member.clone(), leaving_member.reason));
                removed.insert(member);
            }
            LeftMember { member: leaving_member.member, instance: leaving_member.instance, error }
        };
        let results = leaving.into_iter().map(leave).collect();
        self.fence_consumers(now, id, &removed, None);
        results
    }

    /// Removes members. If all remaining members use the classic protocol, the group is downgraded to a classic group.
    pub(super) fn fence_consumers(
        &mut self,
        now: Now,
        id: &GroupId,
        removed: &BTreeSet<MemberId>,
        reply: Option<(Token, Response)>,
    ) {
        let Some(mut edit) = self.edit::<ConsumerGroup>(now, id) else { return };
        if removed.iter().all(|member| edit.group.member(member).is_none()) {
            return;
        }
        if edit.group.can_downgrade(&edit.fx.config, removed)
            && let Some(classic) =
                ClassicGroup::from_consumer(edit.group, removed, &*edit.topics.image, now)
        {
            self.downgrade(now, classic, Vec::new(), Vec::new(), reply, true);
            return;
        }
        let epoch = edit.group.epoch;
        edit.fence_members(removed);
        edit.finish(reply);
        self.record_rebalance_progress(now, id, epoch);
    }

    /// Replaces a consumer group with a classic group that has the same members.
    fn downgrade(
        &mut self,
        now: Now,
        classic: ClassicGroup,
        mut records: Vec<Record>,
        mut ops: Vec<JournalOp>,
        reply: Option<(Token, Response)>,
        rebalance: bool,
    ) {
        let id = classic.id.clone();
        self.remove_group(&id, &mut records, &mut ops);
        records.push(records::group_metadata(&classic, &classic.assignments()));
        ops.push(JournalOp::GroupCreated(id.clone()));
        self.groups.create(id.clone(), Group::Classic(Box::new(classic)));

        let done = reply.map(|(token, response)| Completion::Reply { token, response });
        self.fx.append(records, ops, Vec::from_iter(done));

        let Self { groups, fx, .. } = self;
        if let Some(group) = groups.classic_mut(&id) {
            group.start_all_sessions(fx, now);
            if rebalance {
                group.prepare_rebalance(fx, now);
            }
        }
    }

    /// Restarts the timers of a group whose removal was undone after a failed append. A classic group also rebalances.
    pub(super) fn resume_restored_group(&mut self, now: Now, id: &GroupId) {
        let Self { groups, fx, .. } = self;
        match groups.get_mut(id) {
            Some(Group::Classic(group)) => group.resume_after_failed_upgrade(fx, now),
            Some(Group::Consumer(group)) => group.restart_all_timers(fx, now),
            Some(Group::Share(_) | Group::Streams(_)) | None => {}
        }
    }
}

/// Finds the member that a LeaveGroup entry refers to, by instance id if one is given.
fn find_leaving_member(
    group: &ConsumerGroup,
    leaving: &LeavingMember,
) -> Result<MemberId, GroupError> {
    let Some(instance) = &leaving.instance else {
        let member = group.member(&leaving.member);
        return member.map(|_| leaving.member.clone()).ok_or(GroupError::UnknownMemberId);
    };
    let (holder, _) = group.static_member(instance).ok_or(GroupError::UnknownMemberId)?;
    if !leaving.member.is_empty() && *holder != leaving.member {
        return Err(GroupError::FencedInstanceId);
    }
    Ok(holder.clone())
}
