//! Static members that rejoin without a member id. The member gets a new id and keeps its assignment (KIP-345). There
//! is no rebalance unless the group's protocol changes (KIP-814).

use std::time::Duration;

use bytes::Bytes;

use super::ClassicGroup;
use crate::api::{GroupError, JoinGroup, JoinGroupResponse, SyncGroupResponse};
use crate::effects::Effects;
use crate::history::GroupChange;
use crate::journal::Completion;
use crate::records;
use crate::state::State;
use crate::types::{InstanceId, MemberId, Now, ProtocolName, Token};

/// A static member replacement whose record is being written, with the state needed to revert it.
#[derive(Debug)]
pub(crate) struct StaticReplacement {
    instance: InstanceId,
    old: MemberId,
    new: MemberId,
    old_protocols: Vec<(ProtocolName, Bytes)>,
    old_rebalance_timeout: Duration,
    old_session_timeout: Duration,
    old_leader: Option<MemberId>,
    skip_assignment: bool,
    token: Token,
}

impl ClassicGroup {
    pub(super) fn replace_static_member(
        &mut self,
        fx: &mut Effects,
        now: Now,
        request: JoinGroup,
        old: &MemberId,
        new: MemberId,
        token: Token,
    ) {
        // Requests parked under the old id are fenced.
        let fenced = GroupError::FencedInstanceId;
        self.respond_to_join(fx, old, || JoinGroupResponse {
            error: Some(fenced),
            member: old.clone(),
            ..Default::default()
        });
        let response = SyncGroupResponse { error: Some(fenced), ..Default::default() };
        self.respond_to_sync(fx, old, response);

        let joined = GroupChange::Joined {
            member: new.clone(),
            client_id: request.client_id.clone(),
            client_host: request.client_host.clone(),
        };
        fx.history.record(now, &self.id, joined);

        // Renaming may change the leader, so keep the old one in case the replacement has to be reverted.
        let old_leader = self.leader.clone();
        let instance = request.instance.clone().expect("a static member must have an instance id");
        self.rename_member(fx, now, &instance, old, &new);

        let member = self.members.get(&new).expect("the member was just renamed");
        let replacement = StaticReplacement {
            instance,
            old: old.clone(),
            new: new.clone(),
            old_protocols: member.protocols.clone(),
            old_rebalance_timeout: member.rebalance_timeout,
            old_session_timeout: member.session_timeout,
            old_leader,
            skip_assignment: request.skip_assignment,
            token,
        };
        self.update_member(fx, &new, request, token);

        match self.state {
            // No rebalance is needed. The response waits until the new member id is committed.
            State::Stable if self.select_protocol() == self.protocol_name => {
                let record = records::group_metadata(self, &self.assignments());
                let group = self.id.clone();
                let done = Completion::StaticReplaced { group, replacement: Box::new(replacement) };
                fx.append(vec![record], Vec::new(), vec![done]);
            }
            // Rebalance if the protocol changed, or if the leader may be computing an assignment for the old id.
            State::Stable | State::CompletingRebalance => self.prepare_rebalance(fx, now),
            State::PreparingRebalance(_) => self.complete_if_all_joined(fx, now),
            State::Empty | State::Dead => {
                unreachable!("an empty or dead group has no static members")
            }
        }
    }

    /// Completes a replacement once its record is committed or the write has failed.
    pub(crate) fn complete_replacement(
        &mut self,
        fx: &mut Effects,
        now: Now,
        replacement: StaticReplacement,
        result: Result<(), GroupError>,
    ) {
        let StaticReplacement { new, token, .. } = &replacement;
        // If a rebalance has begun in the meantime, that rebalance responds to the parked join.
        let parked = self.member_awaiting_join(*token).as_ref() == Some(new);
        if !matches!(self.state, State::Stable) || !parked {
            return;
        }

        if let Err(error) = result {
            self.revert_replacement(fx, now, replacement, error);
            return;
        }

        let mut response = self.join_response(new);
        if replacement.skip_assignment {
            // The leader receives the member list and is instructed to skip the assignment.
            response.skip_assignment = self.leader.as_ref() == Some(new);
        } else {
            // A client before KIP-814 computes an assignment if it sees itself as the leader, so report the old leader
            // id.
            response.leader = replacement.old_leader.clone().unwrap_or_default();
            response.members = Vec::new();
        }

        self.respond_to_join(fx, new, || response);
    }

    fn revert_replacement(
        &mut self,
        fx: &mut Effects,
        now: Now,
        replacement: StaticReplacement,
        error: GroupError,
    ) {
        let leader = replacement.old_leader.clone().unwrap_or_default();
        let response = JoinGroupResponse {
            error: Some(error),
            member: MemberId::default(),
            members: Vec::new(),
            leader,
            ..self.join_response(&replacement.new)
        };
        self.respond_to_join(fx, &replacement.new, || response);
        self.rename_member(fx, now, &replacement.instance, &replacement.new, &replacement.old);
        self.adjust_protocol_counts(&replacement.old_protocols, true);
        let member = self.members.get_mut(&replacement.old).expect("the member was just renamed");
        member.rebalance_timeout = replacement.old_rebalance_timeout;
        member.session_timeout = replacement.old_session_timeout;
        let new_protocols = std::mem::replace(&mut member.protocols, replacement.old_protocols);
        self.adjust_protocol_counts(&new_protocols, false);
        self.restart_session(fx, now, &replacement.old);
    }

    fn rename_member(
        &mut self,
        fx: &mut Effects,
        now: Now,
        instance: &InstanceId,
        from: &MemberId,
        to: &MemberId,
    ) {
        let mut member = self.members.remove(from).expect("every instance id must map to a member");
        assert!(
            member.instance.as_ref() == Some(instance),
            "the renamed member must have this instance id"
        );
        member.id = to.clone();
        member.is_new = false;
        fx.end_session(&self.id, from);
        fx.start_session(now, &self.id, to, member.session_timeout);
        self.members.insert(to.clone(), member);
        self.static_members.insert(instance.clone(), to.clone());
        if self.leader.as_ref() == Some(from) {
            self.leader = Some(to.clone());
        }
        if self.pending_sync.remove(from) {
            self.pending_sync.insert(to.clone());
        }
    }
}
