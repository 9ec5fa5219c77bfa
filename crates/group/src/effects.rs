//! Side effects of groups: responses, timers, appends and counters.
//!
//! They are stored outside the groups so that a group and the effects can be borrowed mutably at the same time.

use std::collections::VecDeque;
use std::time::Duration;

use crate::api::{GroupError, JoinGroupResponse, Record, Response, SyncGroupResponse, Writer};
use crate::config::GroupConfig;
use crate::history::History;
use crate::journal::{Completion, Journal, JournalOp};
use crate::stats::Counters;
use crate::timers::{Timer, TimerKey, Timers};
use crate::types::{GroupId, MemberId, Now, Token};

/// The shard-wide state that groups use: configuration, timers, outputs and metrics.
#[derive(Debug)]
pub(crate) struct Effects {
    pub(crate) config: GroupConfig,
    pub(crate) timers: Timers,
    pub(crate) replies: VecDeque<(Token, Response)>,
    pub(crate) journal: Journal,
    pub(crate) counters: Counters,
    pub(crate) skipped: ottla_coordinator::SkippedRecords,
    pub(crate) share_rebalances: u64,
    pub(crate) streams_rebalances: u64,
    pub(crate) history: History,
}

impl Effects {
    pub(crate) fn new(config: GroupConfig) -> Self {
        Self {
            config,
            timers: Timers::default(),
            replies: VecDeque::new(),
            journal: Journal::default(),
            counters: Counters::default(),
            skipped: Default::default(),
            share_rebalances: 0,
            streams_rebalances: 0,
            history: History::default(),
        }
    }

    /// Sends a response immediately.
    pub(crate) fn reply(&mut self, token: Token, response: Response) {
        self.replies.push_back((token, response));
    }

    /// Sends a response once all records written so far are committed.
    pub(crate) fn reply_when_committed(&mut self, token: Token, response: Response) {
        if let Some(Completion::Reply { token, response }) =
            self.journal.wait_for_uncommitted(Completion::Reply { token, response })
        {
            self.reply(token, response);
        }
    }

    pub(crate) fn reject_join(&mut self, token: Token, member: &MemberId, error: GroupError) {
        let member = member.clone();
        let response = JoinGroupResponse { error: Some(error), member, ..Default::default() };
        self.reply(token, Response::JoinGroup(response));
    }

    pub(crate) fn reject_sync(&mut self, token: Token, error: GroupError) {
        let response = SyncGroupResponse { error: Some(error), ..Default::default() };
        self.reply(token, Response::SyncGroup(response));
    }

    /// Queues an append; `done` runs when the append is committed or has failed.
    pub(crate) fn append(
        &mut self,
        records: Vec<Record>,
        ops: Vec<JournalOp>,
        done: Vec<Completion>,
    ) {
        self.append_as(Writer::Coordinator, records, ops, done);
    }

    /// Queues an append whose batch type is set by `writer`: plain records, transactional records or a marker.
    pub(crate) fn append_as(
        &mut self,
        writer: Writer,
        records: Vec<Record>,
        ops: Vec<JournalOp>,
        done: Vec<Completion>,
    ) {
        let target = self.config.append_bytes_target;
        self.journal.push(writer, records, ops, done, target);
    }

    /// Starts or restarts a member's session timer.
    pub(crate) fn start_session(
        &mut self,
        now: Now,
        group: &GroupId,
        member: &MemberId,
        timeout: Duration,
    ) {
        let timer = Timer::Session(group.clone(), member.clone());
        self.timers.schedule(now.mono.after(timeout), timer);
    }

    pub(crate) fn end_session(&mut self, group: &GroupId, member: &MemberId) {
        self.timers.cancel(&TimerKey::Session(group.clone(), member.clone()));
    }
}
