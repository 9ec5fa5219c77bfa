//! LeaveGroup: removes members immediately. An administrator may also remove static members (KIP-345).

use super::ClassicGroup;
use crate::api::{GroupError, LeavingMember, LeftMember};
use crate::effects::Effects;
use crate::history::GroupChange;
use crate::state::State;
use crate::types::Now;

impl ClassicGroup {
    /// Removes the members, then rebalances once for all of them.
    pub(crate) fn leave(
        &mut self,
        fx: &mut Effects,
        now: Now,
        leaving: Vec<LeavingMember>,
    ) -> Vec<LeftMember> {
        let mut results = Vec::with_capacity(leaving.len());
        for leaving_member in leaving {
            let error = self.remove_leaving_member(fx, now, &leaving_member).err();
            results.push(LeftMember {
                member: leaving_member.member,
                instance: leaving_member.instance,
                error,
            });
        }
        if results.iter().any(|member| member.error.is_none()) {
            match self.state {
                State::Stable | State::CompletingRebalance => self.prepare_rebalance(fx, now),
                State::PreparingRebalance(_) => self.complete_if_all_joined(fx, now),
                State::Empty | State::Dead => {}
            }
        }
        results
    }

    fn remove_leaving_member(
        &mut self,
        fx: &mut Effects,
        now: Now,
        leaving: &LeavingMember,
    ) -> Result<(), GroupError> {
        let id = if leaving.member.is_empty() {
            let instance = leaving.instance.as_ref().ok_or(GroupError::UnknownMemberId)?;
            self.static_members.get(instance).cloned().ok_or(GroupError::UnknownMemberId)?
        } else {
            if !self.pending_join.contains(&leaving.member) {
                self.check_member(&leaving.member, leaving.instance.as_ref())?;
            }
            leaving.member.clone()
        };
        self.evict(fx, &id, GroupError::UnknownMemberId);
        fx.history.record(now, &self.id, GroupChange::Left(id, leaving.reason.clone()));
        Ok(())
    }
}
