//! One shard: the groups of one partition of `__consumer_offsets`.
//!
//! This file checks the shard's phase and dispatches requests to their handlers. [`append_results`] handles append
//! results, [`load`] replays the log, and [`edit`] changes consumer, share and streams groups.

mod admin;
mod append_results;
mod classic_members;
mod consumer;
mod edit;
mod fetch;
mod load;
mod machine;
mod members;
mod mirror;
mod offsets;
mod retention;
mod share;
mod streams;

use std::collections::BTreeSet;

use ottla_coordinator::Phase;
use ottla_types::{MonoTime, Offset, PartitionIndex};

use crate::api::{
    CommittedOffset, GroupError, Output, Request, Response, TopicView, TxnOffsetCommit,
};
use crate::classic::ClassicGroup;
use crate::config::GroupConfig;
use crate::effects::Effects;
use crate::error_response;
use crate::history::{GroupChange, GroupEvent};
use crate::offsets::Offsets;
use crate::registry::{Group, GroupRegistry};
use crate::state::State;
use crate::stats::Stats;
use crate::timers::Timer;
use crate::topics::TopicMetadata;
use crate::types::{GroupId, Now, Token, Topic};

pub use load::LoggedRecord;
pub use mirror::{MIRROR_RETENTION, MIRROR_TAKEOVER_RETENTION};
pub use offsets::DeletedTopic;

/// Coordinator of the groups of one partition.
///
/// See the crate's documentation for how to drive it.
#[derive(Debug)]
pub struct GroupShard {
    phase: Phase,
    groups: GroupRegistry,
    offsets: Offsets,
    fx: Effects,
    topics: TopicMetadata,
    /// Topics that were deleted while the shard was loading.
    deleted_topics: Vec<DeletedTopic>,
    high_watermark: Offset,
}

impl GroupShard {
    /// Creates an unloaded shard: [`Self::replay`] every record of the partition, then call [`Self::on_loaded`].
    pub fn new(config: GroupConfig) -> Self {
        Self {
            phase: Phase::Loading,
            groups: GroupRegistry::default(),
            offsets: Offsets::default(),
            fx: Effects::new(config),
            topics: TopicMetadata::default(),
            deleted_topics: Vec::new(),
            high_watermark: Offset::ZERO,
        }
    }

    /// Replaces the configuration. Running timers keep their deadlines.
    pub fn set_config(&mut self, config: GroupConfig) {
        self.fx.config = config;
    }

    /// Handles a request. [`Self::poll_output`] returns the response, possibly after later calls.
    pub fn handle(&mut self, now: Now, request: Request, token: Token) {
        let phase_error = match self.phase {
            Phase::Loading => Some(GroupError::CoordinatorLoadInProgress),
            Phase::Closed => Some(GroupError::NotCoordinator),
            Phase::Active => None,
        };
        if let Some(error) = phase_error {
            self.fx.reply(token, error_response::reject(request, error));
            return;
        }

        match request {
            Request::JoinGroup(request) => self.join_group(now, request, token),
            Request::SyncGroup(request) => self.sync_group(now, request, token),
            Request::Heartbeat(request) => self.heartbeat(now, &request, token),
            Request::LeaveGroup(request) => self.leave_group(now, request, token),
            Request::OffsetCommit(request) => self.commit_offsets(now, request, None, token),
            Request::TxnOffsetCommit(TxnOffsetCommit { commit, producer }) => {
                self.commit_offsets(now, commit, Some(producer), token);
            }
            Request::EndTransaction(end) => self.end_transaction(end, token),
            Request::OffsetFetch(request) => self.fetch_offsets(request, token),
            Request::OffsetDelete(request) => self.delete_offsets(request, token),
            Request::DescribeGroups(groups) => {
                let described = groups.into_iter().map(|group| self.describe(group)).collect();
                self.fx.reply(token, Response::DescribeGroups(described));
            }
            Request::ListGroups(filter) => {
                let listed = self.list(&filter);
                self.fx.reply(token, Response::ListGroups(Ok(listed)));
            }
            Request::DeleteGroups(groups) => self.delete_groups(groups, token),
            Request::ConsumerGroupHeartbeat(heartbeat) => {
                self.handle_consumer_heartbeat(now, &heartbeat, TopicView::default(), token);
            }
            Request::LimitedConsumerGroupHeartbeat(heartbeat, view) => {
                self.handle_consumer_heartbeat(now, &heartbeat, view, token);
            }
            Request::ConsumerGroupDescribe(groups) => self.describe_consumer_groups(groups, token),
            Request::Share(group, request) => {
                self.handle_share_request(now, &group, request, token)
            }
            Request::Streams(group, request) => {
                self.handle_streams_request(now, &group, request, token)
            }
        }
    }

    /// Handles all timers that are due.
    pub fn handle_timeout(&mut self, now: Now) {
        while let Some(timer) = self.fx.timers.pop_due(now.mono) {
            self.fire_timer(now, timer);
        }
    }

    fn fire_timer(&mut self, now: Now, timer: Timer) {
        let Self { groups, fx, .. } = self;
        match timer {
            Timer::CompleteJoin(group) => {
                if let Some(group) = groups.classic_mut(&group) {
                    group.on_join_timeout(fx, now);
                }
            }
            Timer::InitialJoin { group, delay, remaining } => {
                if let Some(group) = groups.classic_mut(&group) {
                    group.on_initial_delay_expired(fx, now, delay, remaining);
                }
            }
            Timer::PendingSync(group, generation) => {
                if let Some(group) = groups.classic_mut(&group) {
                    group.on_sync_timeout(fx, now, generation);
                }
            }
            Timer::Session(group, member) => {
                if let Some(group) = groups.classic_mut(&group) {
                    group.on_session_timeout(fx, now, &member);
                } else {
                    fx.history.record(now, &group, GroupChange::Silent(member.clone()));
                    // The group has only one type; the calls for the other types do nothing.
                    self.expire_share_member(now, &group, &member);
                    self.fence_streams_member(now, &group, &member, None);
                    self.fence_consumers(now, &group, &BTreeSet::from([member]), None);
                }
            }
            Timer::Rebalance(group, member, epoch) => {
                // Only the call for the group's type has an effect.
                self.fence_streams_member(now, &group, &member, Some(epoch));
                self.on_consumer_rebalance_timeout(now, &group, &member, epoch);
            }
            Timer::MemberJoin(group, member) | Timer::MemberSync(group, member) => {
                fx.history.record(now, &group, GroupChange::Late(member.clone()));
                self.fence_consumers(now, &group, &BTreeSet::from([member]), None);
            }
            Timer::Resolve(group) => self.resolve_consumer_regexes(now, &group),
            Timer::Retention => self.expire_offsets(now),
            Timer::Commit => self.fail_timed_out_commits(now),
        }
    }

    /// When [`Self::handle_timeout`] must be called next.
    pub fn poll_timeout(&self) -> Option<MonoTime> {
        self.fx.timers.next_deadline()
    }

    /// The next output: responses first, then appends.
    pub fn poll_output(&mut self) -> Option<Output> {
        if let Some((token, response)) = self.fx.replies.pop_front() {
            return Some(Output::Reply { token, response });
        }
        let (id, writer, records) = self.fx.journal.next_append()?;
        Some(Output::Append { id, writer, records })
    }

    /// Every stored offset, with its group, topic and partition.
    pub fn offsets(
        &self,
    ) -> impl Iterator<Item = (&GroupId, &Topic, PartitionIndex, CommittedOffset)> {
        self.offsets.all()
    }

    /// Number of members of each group.
    pub fn sizes(&self) -> impl Iterator<Item = (&GroupId, usize)> {
        self.groups.all().map(|(id, group)| match group {
            Group::Classic(group) => (id, group.members().len()),
            Group::Consumer(group) => (id, group.members().len()),
            Group::Share(group) => (id, group.members.len()),
            Group::Streams(group) => (id, group.members.len()),
        })
    }

    /// Recent events, oldest first.
    pub fn history(&self) -> impl Iterator<Item = &GroupEvent> {
        self.fx.history.events()
    }

    /// The current statistics and counters.
    pub fn stats(&self) -> Stats {
        let mut stats = Stats {
            offsets: self.offsets.count(),
            uncommitted_appends: self.fx.journal.appends(),
            timers: self.fx.timers.len(),
            counters: self.fx.counters,
            share_rebalances: self.fx.share_rebalances,
            streams_rebalances: self.fx.streams_rebalances,
            ..Stats::default()
        };

        for (_, group) in self.groups.all() {
            match group {
                Group::Classic(group) => {
                    stats.members += group.members().len();
                    match group.state() {
                        State::Empty => stats.groups_empty += 1,
                        State::PreparingRebalance(_) => stats.groups_preparing_rebalance += 1,
                        State::CompletingRebalance => stats.groups_completing_rebalance += 1,
                        State::Stable => stats.groups_stable += 1,
                        State::Dead => {}
                    }
                }
                Group::Consumer(group) => {
                    stats.members += group.members().len();
                    stats.count_consumer_group(group.state());
                }
                Group::Share(group) => {
                    stats.members += group.members.len();
                    stats.share_groups_empty += usize::from(group.is_empty());
                    stats.share_groups_stable += usize::from(!group.is_empty());
                }
                Group::Streams(group) => {
                    stats.members += group.members.len();
                    let state = group.state();
                    for (name, count) in Stats::STREAMS_STATES.iter().zip(&mut stats.streams_groups)
                    {
                        *count += usize::from(*name == state);
                    }
                }
            }
        }

        stats
    }

    /// Closes the shard, because another broker is taking over or this broker is shutting down. All pending and future
    /// requests are rejected with `NotCoordinator`, and nothing more is appended.
    pub fn close(&mut self, now: Now) {
        self.phase = Phase::Closed;
        let error = GroupError::NotCoordinator;
        for done in self.fx.journal.close() {
            if let crate::journal::Completion::Reply { token, response } = done {
                self.fx.reply(token, error_response::into_error_response(response, error));
            }
        }
        for group in self.groups.all_of_type_mut::<ClassicGroup>() {
            if !matches!(group.state(), State::Dead) {
                group.reject_all_parked(&mut self.fx, error);
                group.transition_to(State::Dead, now.wall);
            }
        }
        self.fx.timers.clear();
    }

    /// Whether the shard serves requests, that is, it is loaded and not closed.
    pub fn is_active(&self) -> bool {
        self.phase == Phase::Active
    }
}
