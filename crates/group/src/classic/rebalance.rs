//! The phases of a rebalance: waiting for members, completing the join, and the timeouts.

use std::time::Duration;

use bytes::Bytes;
use ottla_types::Generation;

use super::ClassicGroup;
use crate::api::GroupError;
use crate::effects::Effects;
use crate::history::GroupChange;
use crate::records;
use crate::state::{JoinPhase, State};
use crate::timers::{Timer, TimerKey};
use crate::types::{MemberId, Now};

impl ClassicGroup {
    /// Reacts to a join: starts a rebalance, or completes the current join phase if all members have now joined.
    pub(super) fn start_or_advance_rebalance(&mut self, fx: &mut Effects, now: Now) {
        match self.state {
            State::Empty | State::Stable | State::CompletingRebalance => {
                self.prepare_rebalance(fx, now);
            }
            State::PreparingRebalance(_) => self.complete_if_all_joined(fx, now),
            State::Dead => {}
        }
    }

    /// Completes the join phase early if all members have joined. The initial join phase always waits for its full
    /// delay.
    pub(super) fn complete_if_all_joined(&mut self, fx: &mut Effects, now: Now) {
        let is_rejoin_phase = matches!(self.state, State::PreparingRebalance(JoinPhase::Again));
        if is_rejoin_phase && self.all_joined() {
            self.complete_join(fx, now);
        }
    }

    /// Starts a rebalance. Members learn of it from their heartbeat responses and rejoin.
    pub(crate) fn prepare_rebalance(&mut self, fx: &mut Effects, now: Now) {
        fx.history.record_rebalance_start(now, &self.id);

        if matches!(self.state, State::CompletingRebalance) {
            self.reset_assignments(fx, now, GroupError::RebalanceInProgress);
        }

        self.pending_sync.clear();
        fx.timers.cancel(&TimerKey::Sync(self.id.clone()));

        if matches!(self.state, State::Empty) {
            let delay = fx.config.initial_rebalance_delay;
            let remaining = self.rebalance_timeout().saturating_sub(delay);
            self.transition_to(
                State::PreparingRebalance(JoinPhase::First { new_member: false }),
                now.wall,
            );
            self.schedule_initial_delay(fx, now, delay, remaining);
            return;
        }

        self.transition_to(State::PreparingRebalance(JoinPhase::Again), now.wall);
        if self.all_joined() {
            self.complete_join(fx, now);
        } else {
            self.schedule_join_timeout(fx, now);
        }
    }

    /// Handles expiry of the initial rebalance delay: extends it if new members have joined, otherwise completes the
    /// join phase.
    pub(crate) fn on_initial_delay_expired(
        &mut self,
        fx: &mut Effects,
        now: Now,
        delay: Duration,
        remaining: Duration,
    ) {
        let State::PreparingRebalance(JoinPhase::First { new_member }) = &mut self.state else {
            return;
        };
        if *new_member && !remaining.is_zero() {
            *new_member = false;
            let next = fx.config.initial_rebalance_delay.min(remaining);
            self.schedule_initial_delay(fx, now, next, remaining.saturating_sub(delay));
        } else {
            self.complete_join(fx, now);
        }
    }

    pub(crate) fn on_join_timeout(&mut self, fx: &mut Effects, now: Now) {
        if matches!(self.state, State::PreparingRebalance(_)) {
            self.complete_join(fx, now);
        }
    }

    /// Completes the join phase with the members that have joined. Other dynamic members are removed; static members
    /// stay until their session expires.
    fn complete_join(&mut self, fx: &mut Effects, now: Now) {
        assert!(
            matches!(self.state, State::PreparingRebalance(_)),
            "the join phase can only complete in PreparingRebalance"
        );

        fx.timers.cancel(&TimerKey::Join(self.id.clone()));
        let missing = self
            .members
            .values()
            .filter(|member| member.awaiting_join.is_none() && member.instance.is_none());
        for id in missing.map(|member| member.id.clone()).collect::<Vec<_>>() {
            self.evict(fx, &id, GroupError::UnknownMemberId);
            fx.history.record(now, &self.id, GroupChange::Late(id));
        }

        if self.members.is_empty() {
            self.become_empty(fx, now);
        } else if self.elect_leader() {
            self.begin_generation(fx, now);
        } else {
            // Only static members remain and none has rejoined: wait for their sessions to expire.
            self.schedule_join_timeout(fx, now);
        }
    }

    fn become_empty(&mut self, fx: &mut Effects, now: Now) {
        self.generation = self.generation.next();
        self.protocol_name = None;
        self.pending_sync.clear();
        self.transition_to(State::Empty, now.wall);
        fx.history.record_rebalance_end(now, &self.id, self.generation.0, 0);
        self.update_subscribed_topics();
        // A write failure is harmless: a new coordinator would load the previous generation, whose members then time
        // out.
        let record = records::group_metadata(self, &self.assignments());
        fx.append(vec![record], Vec::new(), Vec::new());
    }

    fn begin_generation(&mut self, fx: &mut Effects, now: Now) {
        self.generation = self.generation.next();
        self.protocol_name = self.select_protocol();
        assert!(self.protocol_name.is_some(), "admitted members must have a protocol in common");
        self.pending_sync.clear();
        self.transition_to(State::CompletingRebalance, now.wall);
        self.update_subscribed_topics();
        for id in self.members.keys().cloned().collect::<Vec<_>>() {
            let response = self.join_response(&id);
            self.respond_to_join(fx, &id, || response);
            let member = self.members.get_mut(&id).expect("the id was taken from the member map");
            member.is_new = false;
            fx.start_session(now, &self.id, &id, member.session_timeout);
            self.pending_sync.insert(id);
        }
        assert!(self.awaiting_join == 0, "all parked joins must be completed");
        let at = now.mono.after(self.rebalance_timeout());
        fx.timers.schedule(at, Timer::PendingSync(self.id.clone(), self.generation));
    }

    /// Removes members that did not fetch their assignment in time.
    pub(crate) fn on_sync_timeout(&mut self, fx: &mut Effects, now: Now, generation: Generation) {
        let is_past_join_phase = matches!(self.state, State::CompletingRebalance | State::Stable);
        if generation != self.generation || !is_past_join_phase || self.pending_sync.is_empty() {
            return;
        }
        for id in std::mem::take(&mut self.pending_sync) {
            self.evict(fx, &id, GroupError::UnknownMemberId);
            fx.history.record(now, &self.id, GroupChange::Late(id));
        }
        self.prepare_rebalance(fx, now);
    }

    pub(crate) fn on_session_timeout(&mut self, fx: &mut Effects, now: Now, id: &MemberId) {
        if self.pending_join.contains(id) {
            self.remove_member(id);
            if matches!(self.state, State::PreparingRebalance(_)) && self.all_joined() {
                self.complete_join(fx, now);
            }
        } else if self.members.get(id).is_some_and(|member| !member.ignores_session_timeout()) {
            fx.history.record(now, &self.id, GroupChange::Silent(id.clone()));
            self.remove_and_rebalance(fx, now, id);
        }
    }

    pub(crate) fn remove_and_rebalance(&mut self, fx: &mut Effects, now: Now, id: &MemberId) {
        self.evict(fx, id, GroupError::UnknownMemberId);
        match self.state {
            State::Stable | State::CompletingRebalance => self.prepare_rebalance(fx, now),
            State::PreparingRebalance(_) if self.all_joined() => self.complete_join(fx, now),
            _ => {}
        }
    }

    pub(super) fn evict(&mut self, fx: &mut Effects, id: &MemberId, error: GroupError) {
        if self.members.contains_key(id) {
            self.reject_parked_requests(fx, id, error);
        }
        fx.end_session(&self.id, id);
        self.remove_member(id);
    }

    /// Rejects parked syncs and clears all assignments.
    pub(super) fn reset_assignments(&mut self, fx: &mut Effects, now: Now, error: GroupError) {
        assert!(
            matches!(self.state, State::CompletingRebalance),
            "assignments can only be reset in CompletingRebalance"
        );
        for member in self.members.values_mut() {
            member.assignment = Bytes::new();
        }
        self.propagate_assignment(fx, now, Some(error));
    }

    fn schedule_initial_delay(
        &self,
        fx: &mut Effects,
        now: Now,
        delay: Duration,
        remaining: Duration,
    ) {
        let timer = Timer::InitialJoin { group: self.id.clone(), delay, remaining };
        fx.timers.schedule(now.mono.after(delay), timer);
    }

    pub(super) fn schedule_join_timeout(&self, fx: &mut Effects, now: Now) {
        let at = now.mono.after(self.rebalance_timeout());
        fx.timers.schedule(at, Timer::CompleteJoin(self.id.clone()));
    }

    fn all_joined(&self) -> bool {
        self.members.len() == self.awaiting_join && self.pending_join.is_empty()
    }

    /// Keeps the leader if it has rejoined, otherwise elects a member that has. Returns false if no member has
    /// rejoined.
    fn elect_leader(&mut self) -> bool {
        let leader = self.leader.as_ref().and_then(|leader| self.members.get(leader));
        if leader.is_some_and(|leader| leader.awaiting_join.is_some()) {
            return true;
        }
        let mut joined = self.members.values().filter(|member| member.awaiting_join.is_some());
        let Some(next) = joined.next() else { return false };
        self.leader = Some(next.id.clone());
        true
    }
}
