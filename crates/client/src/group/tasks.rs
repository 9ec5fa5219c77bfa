//! A group member's background tasks: when each is due, and how its result is applied.

use std::sync::Arc;
use std::time::Duration;

use ottla_types::ErrorCode;
use tokio::task::{AbortHandle, Id, JoinError, JoinSet};
use tokio::time::Instant;

use super::assign::grouped;
use super::classic::{self, Basis};
use super::heartbeat::{self, Beat};
use super::member::{Known, Offsets, Partitions, is_fenced, passes};
use super::{GroupConsumer, GroupProtocol, Stage};
use crate::admin::Admin;
use crate::error::ClientError;

#[derive(Debug)]
pub(super) struct Tasks {
    running: JoinSet<Report>,
    /// Each deadline is `None` while its task runs.
    next_beat: Option<Instant>,
    next_check: Option<Instant>,
    last_commit: Instant,
    commit: Option<AbortHandle>,
    lookup: Option<AbortHandle>,
}

/// Result of a task.
#[derive(Debug)]
pub(super) enum Report {
    Joined(Result<(Partitions, Basis), ClientError>),
    Beat(Result<Beat, ClientError>),
    LookedUp(Result<Offsets, ClientError>),
    Committed(Result<Offsets, ClientError>),
    Checked { has_changed: bool },
}

type Ended = Result<(Id, Report), JoinError>;

impl Tasks {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self {
            running: JoinSet::new(),
            next_beat: Some(now),
            next_check: None,
            last_commit: now,
            commit: None,
            lookup: None,
        }
    }

    pub(super) fn ended(&mut self) -> Option<Ended> {
        self.running.try_join_next_with_id()
    }

    pub(super) async fn next(&mut self) -> Option<Ended> {
        self.running.join_next_with_id().await
    }

    pub(super) async fn shutdown(&mut self) {
        self.running.shutdown().await;
    }

    pub(super) fn cancel_commit(&mut self) {
        self.commit.take().iter().for_each(AbortHandle::abort);
        self.last_commit = Instant::now();
    }

    pub(super) fn cancel_lookup(&mut self) {
        self.lookup.take().iter().for_each(AbortHandle::abort);
    }
}

impl GroupConsumer {
    /// Starts all tasks that are due and not running; returns when the next one is due.
    pub(super) fn begin_tasks(&mut self) -> Option<Instant> {
        let now = Instant::now();
        let is_classic = self.member.options.protocol != GroupProtocol::Consumer;
        if is_classic && self.stage == Stage::Outside {
            (self.stage, self.tasks) = (Stage::Joining, Tasks::new());
            let (member, owned, unsaved) =
                (Arc::clone(&self.member), self.owned.clone(), self.unsaved.clone());
            self.unsaved.clear();
            self.tasks
                .running
                .spawn(async move { Report::Joined(classic::join(&member, owned, unsaved).await) });
        }
        if self.tasks.lookup.is_none() && !self.unstarted.is_empty() {
            self.look_up_offsets();
        }
        if self.stage == Stage::Joining {
            return None;
        }
        if self.tasks.next_beat.take_if(|due| *due <= now).is_some() {
            self.beat(is_classic);
        }
        if self.tasks.next_check.take_if(|due| *due <= now).is_some() {
            let (member, basis) = (Arc::clone(&self.member), self.basis.clone());
            self.tasks.running.spawn(async move {
                Report::Checked { has_changed: basis.has_changed(&member).await }
            });
        }
        let interval = self.member.options.commit_interval.filter(|_| self.tasks.commit.is_none());
        if interval.is_some_and(|interval| self.tasks.last_commit + interval <= now) {
            self.tasks.last_commit = now;
            let (member, offsets) = (Arc::clone(&self.member), self.uncommitted());
            if !offsets.is_empty() {
                let commit = async move {
                    Report::Committed(member.commit(&offsets).await.map(|()| offsets))
                };
                self.tasks.commit = Some(self.tasks.running.spawn(commit));
            }
        }
        self.tasks.next_beat.into_iter().chain(self.tasks.next_check).min()
    }

    fn beat(&mut self, is_classic: bool) {
        let member = Arc::clone(&self.member);
        if is_classic {
            let beat = Beat { interval: member.options.heartbeat_interval, assigned: None };
            self.tasks.running.spawn(async move {
                Report::Beat(classic::heartbeat(&member).await.map(|()| beat))
            });
            return;
        }
        let (owned, ids, unsaved) =
            (self.owned.clone(), self.topic_ids.clone(), std::mem::take(&mut self.unsaved));
        self.tasks.running.spawn(async move {
            Report::Beat(heartbeat::beat(&member, owned, ids, unsaved).await)
        });
    }

    fn look_up_offsets(&mut self) {
        let (coordinator, share) = (self.member.coordinator.clone(), grouped(&self.unstarted));
        self.tasks.lookup = Some(self.tasks.running.spawn(async move {
            let found = Admin::new(coordinator.client)
                .offsets_of_group(&coordinator.key, Some(&share))
                .await;
            Report::LookedUp(
                found.map(|all| all.into_iter().map(|(of, at)| (of, at.offset)).collect()),
            )
        }));
    }

    /// Handles the result of a task.
    pub(super) fn settle(&mut self, ended: Ended) -> Result<(), ClientError> {
        let (id, report) = match ended {
            Ok(ended) => ended,
            Err(error) => {
                if error.is_panic() {
                    self.lose_all();
                }
                return Ok(());
            }
        };
        // A task may have finished just before it was cancelled.
        let is_awaited =
            |task: &mut Option<AbortHandle>| task.take_if(|task| task.id() == id).is_some();
        match report {
            Report::Joined(Ok((assigned, basis))) => self.joined(assigned, basis),
            Report::Joined(Err(error)) => {
                self.stage = Stage::Outside;
                return if is_fenced(&error) { self.look_at(error) } else { Err(error) };
            }
            Report::Beat(Ok(beat)) => self.heard(beat),
            Report::Beat(Err(error)) => {
                self.tasks.next_beat = Some(Instant::now() + SOON);
                let has_no_place = self.stage == Stage::Outside && !passes(&error);
                return if has_no_place { Err(error) } else { self.look_at(error) };
            }
            Report::LookedUp(found) if is_awaited(&mut self.tasks.lookup) => match found {
                // An open transaction completes eventually, at the latest when it times out.
                Err(error) if error.code() == Some(ErrorCode::UnstableOffsetCommit) => {}
                found => self.start(&found?),
            },
            Report::Committed(result) if is_awaited(&mut self.tasks.commit) => match result {
                Ok(offsets) => self.committed.extend(offsets),
                Err(error) => return self.look_at(error),
            },
            Report::LookedUp(_) | Report::Committed(_) => {}
            Report::Checked { has_changed: true } => self.join_again(),
            Report::Checked { has_changed: false } => self.plan_check(),
        }
        Ok(())
    }

    fn joined(&mut self, assigned: Partitions, basis: Basis) {
        // The partitions that this member revokes are assigned to other members in a second rebalance.
        self.stage = if self.owned.is_subset(&assigned) { Stage::Member } else { Stage::Outside };
        self.generation = self.member.known().generation;
        self.rebalances += 1;
        self.adopt(assigned);
        self.basis = basis;
        self.plan_check();
        self.tasks.next_beat = Some(Instant::now() + self.member.options.heartbeat_interval);
    }

    fn heard(&mut self, Beat { mut interval, assigned }: Beat) {
        self.generation = self.member.known().generation;
        if let Some((assigned, ids)) = assigned {
            self.topic_ids = ids;
            if self.stage == Stage::Outside || assigned != self.owned {
                self.stage = Stage::Member;
                self.rebalances += 1;
                self.adopt(assigned);
                // The coordinator is waiting for the acknowledgement.
                interval = Duration::ZERO;
            }
        }
        self.tasks.next_beat = Some(Instant::now() + interval);
    }

    fn plan_check(&mut self) {
        let age = self.basis.age_max(self.consumer.client().options().metadata_max_age);
        self.tasks.next_check = Some(Instant::now() + age);
    }

    fn adopt(&mut self, assigned: Partitions) {
        if self.member.options.commit_interval.is_some() && !self.owned.is_subset(&assigned) {
            self.tasks.cancel_commit();
            self.unsaved
                .extend(self.uncommitted().into_iter().filter(|(of, _)| !assigned.contains(of)));
        }
        for (topic, index) in self.owned.difference(&assigned) {
            self.consumer.unassign(topic, *index);
        }
        self.committed.retain(|of, _| assigned.contains(of));
        self.unstarted.retain(|of| assigned.contains(of));
        self.unstarted.extend(assigned.difference(&self.owned).cloned());
        self.tasks.cancel_lookup();
        self.owned = assigned;
    }

    fn start(&mut self, committed: &Offsets) {
        for of in std::mem::take(&mut self.unstarted) {
            match committed.get(&of) {
                None => self.consumer.assign_from(&of.0, of.1, self.reset),
                Some(next) => {
                    self.consumer.assign(&of.0, of.1, *next);
                    self.committed.insert(of, *next);
                }
            }
        }
    }

    /// Handles an error from the coordinator, which may mean that the member was removed from the group.
    ///
    /// # Errors
    /// Returns the error if it neither concerns the membership nor is transient.
    pub(super) fn look_at(&mut self, error: ClientError) -> Result<(), ClientError> {
        match error.code() {
            Some(ErrorCode::RebalanceInProgress) => self.join_again(),
            Some(ErrorCode::UnknownMemberId) => {
                *self.member.known() = Known::default();
                self.lose_all();
            }
            _ if is_fenced(&error) => self.lose_all(),
            // The member keeps consuming until the coordinator responds again.
            _ if passes(&error)
                || error.is_retriable()
                || matches!(error, ClientError::TimedOut { .. }) => {}
            _ => return Err(error),
        }
        Ok(())
    }

    fn join_again(&mut self) {
        if self.member.options.protocol == GroupProtocol::Eager {
            self.adopt(Partitions::new());
        }
        (self.stage, self.tasks) = (Stage::Outside, Tasks::new());
    }

    fn lose_all(&mut self) {
        self.adopt(Partitions::new());
        self.unsaved.clear();
        self.member.known().generation = 0;
        self.join_again();
    }
}

/// Backoff after a failed heartbeat.
const SOON: Duration = Duration::from_millis(200);
