//! SyncGroup and Heartbeat: the leader's assignment is stored, then sent to the members.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_types::Generation;

use super::ClassicGroup;
use crate::api::{GroupError, Heartbeat, Response, SyncGroup, SyncGroupResponse};
use crate::effects::Effects;
use crate::journal::Completion;
use crate::records;
use crate::state::State;
use crate::timers::TimerKey;
use crate::types::{InstanceId, MemberId, Now, Token};

impl ClassicGroup {
    /// Handles a SyncGroup request. The response is sent once the leader's assignment is stored.
    pub(crate) fn sync(&mut self, fx: &mut Effects, request: SyncGroup, token: Token) {
        if let Err(error) = self.check_sync(&request) {
            fx.reject_sync(token, error);
            return;
        }
        match self.state {
            State::CompletingRebalance => {
                self.park_sync(fx, &request.member, token);
                if self.leader.as_ref() == Some(&request.member) {
                    self.store_assignment(fx, request);
                }
            }
            State::Stable => {
                self.mark_synced(fx, &request.member);
                let response = self.sync_response(&request.member);
                fx.reply(token, Response::SyncGroup(response));
            }
            State::PreparingRebalance(_) => fx.reject_sync(token, GroupError::RebalanceInProgress),
            State::Empty | State::Dead => fx.reject_sync(token, GroupError::UnknownMemberId),
        }
    }

    fn check_sync(&self, request: &SyncGroup) -> Result<(), GroupError> {
        self.check_generation(&request.member, request.instance.as_ref(), request.generation)?;
        let type_mismatch =
            is_mismatch(request.protocol_type.as_ref(), self.protocol_type.as_ref());
        if type_mismatch || is_mismatch(request.protocol_name.as_ref(), self.protocol_name.as_ref())
        {
            return Err(GroupError::InconsistentGroupProtocol);
        }
        Ok(())
    }

    /// Rejects a member that is unknown or has the wrong generation.
    pub(crate) fn check_generation(
        &self,
        member: &MemberId,
        instance: Option<&InstanceId>,
        generation: Option<Generation>,
    ) -> Result<(), GroupError> {
        if matches!(self.state, State::Dead) {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        self.check_member(member, instance)?;
        if generation == Some(self.generation) {
            Ok(())
        } else {
            Err(GroupError::IllegalGeneration)
        }
    }

    fn park_sync(&mut self, fx: &mut Effects, id: &MemberId, token: Token) {
        let member = self.members.get_mut(id).expect("the caller validated the member");
        if let Some(earlier) = member.awaiting_sync.replace(token) {
            // The client retried; its earlier request needs a response too.
            fx.reject_sync(earlier, GroupError::RebalanceInProgress);
        }
        self.mark_synced(fx, id);
    }

    fn mark_synced(&mut self, fx: &mut Effects, id: &MemberId) {
        self.pending_sync.remove(id);
        if self.pending_sync.is_empty() {
            fx.timers.cancel(&TimerKey::Sync(self.id.clone()));
        }
    }

    fn store_assignment(&self, fx: &mut Effects, request: SyncGroup) {
        let mut assignments: BTreeMap<MemberId, Bytes> =
            self.members.keys().map(|id| (id.clone(), Bytes::new())).collect();
        for (id, assignment) in request.assignments {
            if let Some(slot) = assignments.get_mut(&id) {
                *slot = Bytes::copy_from_slice(&assignment);
            }
        }
        let record = records::group_metadata(self, &assignments);
        let group = self.id.clone();
        let done = Completion::Assigned { group, generation: self.generation, assignments };
        fx.append(vec![record], Vec::new(), vec![done]);
    }

    /// Sends the assignment to the members once it is committed, or starts a new rebalance if the write failed.
    pub(crate) fn on_assignment_stored(
        &mut self,
        fx: &mut Effects,
        now: Now,
        generation: Generation,
        mut assignments: BTreeMap<MemberId, Bytes>,
        result: Result<(), GroupError>,
    ) {
        // The group may have started another rebalance in the meantime.
        if !matches!(self.state, State::CompletingRebalance) || generation != self.generation {
            return;
        }
        if let Err(error) = result {
            self.reset_assignments(fx, now, error);
            self.prepare_rebalance(fx, now);
            return;
        }
        for member in self.members.values_mut() {
            member.assignment = assignments.remove(&member.id).unwrap_or_default();
        }
        self.propagate_assignment(fx, now, None);
        self.transition_to(State::Stable, now.wall);
        fx.history.record_rebalance_end(now, &self.id, self.generation.0, self.members.len());
        fx.counters.completed_rebalances += 1;
    }

    /// Responds to parked syncs with the assignments or with an error. Restarts the sessions, because session timeouts
    /// are ignored while a member's sync is parked.
    pub(super) fn propagate_assignment(
        &mut self,
        fx: &mut Effects,
        now: Now,
        error: Option<GroupError>,
    ) {
        for id in self.members.keys().cloned().collect::<Vec<_>>() {
            let response = match error {
                None => self.sync_response(&id),
                Some(error) => SyncGroupResponse { error: Some(error), ..Default::default() },
            };
            if self.respond_to_sync(fx, &id, response) {
                let timeout = self.members.get(&id).map(|member| member.session_timeout);
                fx.start_session(now, &self.id, &id, timeout.unwrap_or_default());
            }
        }
    }

    fn sync_response(&self, id: &MemberId) -> SyncGroupResponse {
        SyncGroupResponse {
            error: None,
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol_name.clone(),
            assignment: self.members.get(id).map(|m| m.assignment.clone()).unwrap_or_default(),
        }
    }

    /// Handles a heartbeat.
    ///
    /// # Errors
    /// Fails if the member is not in the current generation, or must rejoin.
    pub(crate) fn heartbeat(
        &mut self,
        fx: &mut Effects,
        now: Now,
        request: &Heartbeat,
    ) -> Result<(), GroupError> {
        let Heartbeat { member, instance, generation, .. } = request;
        self.check_generation(member, instance.as_ref(), *generation)?;
        self.restart_session(fx, now, member);
        match self.state {
            State::CompletingRebalance | State::Stable => Ok(()),
            State::PreparingRebalance(_) => Err(GroupError::RebalanceInProgress),
            State::Empty | State::Dead => Err(GroupError::UnknownMemberId),
        }
    }

    pub(crate) fn restart_session(&self, fx: &mut Effects, now: Now, id: &MemberId) {
        if let Some(member) = self.members.get(id) {
            fx.start_session(now, &self.id, id, member.session_timeout);
        }
    }
}

/// Whether both values are present and differ.
fn is_mismatch<T: PartialEq>(one: Option<&T>, other: Option<&T>) -> bool {
    one.is_some() && other.is_some() && one != other
}
