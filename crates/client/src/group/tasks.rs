//! A group member's background tasks: when each is due, and how its result is applied.

use std::sync::Arc;
use std::time::Duration;

use ottla_types::ErrorCode;
use tokio::task::{AbortHandle, Id, JoinError, JoinSet};
use tokio::time::Instant;

use super::assign::group_by_topic;
use super::classic::{self, MetadataSnapshot};
use super::consumer_protocol::{self, HeartbeatOutcome};
use super::member::{Member, Membership, Offsets, Partitions, is_fenced, is_transient};
use super::{GroupConsumer, GroupProtocol, MemberState, RebalanceEvent};
use crate::admin::Admin;
use crate::error::ClientError;

#[derive(Debug)]
pub(super) struct Tasks {
    running: JoinSet<TaskResult>,
    /// When the next heartbeat and the next metadata check are due; each is `None` while its task runs.
    next_heartbeat: Option<Instant>,
    next_metadata_check: Option<Instant>,
    last_commit: Instant,
    commit: Option<AbortHandle>,
    lookup: Option<AbortHandle>,
    keep_alive: Option<AbortHandle>,
}

#[derive(Debug)]
pub(super) enum TaskResult {
    Joined(Result<(Partitions, MetadataSnapshot), ClientError>),
    Heartbeat(Result<HeartbeatOutcome, ClientError>),
    OffsetsFetched(Result<Offsets, ClientError>),
    Committed(Result<Offsets, ClientError>),
    MetadataChecked { has_changed: bool },
    KeepAliveEnded,
}

type JoinedTask = Result<(Id, TaskResult), JoinError>;

impl Tasks {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self {
            running: JoinSet::new(),
            next_heartbeat: Some(now),
            next_metadata_check: None,
            last_commit: now,
            commit: None,
            lookup: None,
            keep_alive: None,
        }
    }

    pub(super) fn try_next(&mut self) -> Option<JoinedTask> {
        self.running.try_join_next_with_id()
    }

    pub(super) async fn next(&mut self) -> Option<JoinedTask> {
        self.running.join_next_with_id().await
    }

    pub(super) async fn shutdown(&mut self) {
        self.running.shutdown().await;
    }

    pub(super) fn cancel_commit(&mut self) {
        self.commit.take().iter().for_each(AbortHandle::abort);
        self.last_commit = Instant::now();
    }

    pub(super) fn cancel_offset_fetch(&mut self) {
        self.lookup.take().iter().for_each(AbortHandle::abort);
    }
}

impl GroupConsumer {
    /// Starts all tasks that are due and not running; returns the time of the next heartbeat or metadata check.
    pub(super) fn spawn_due_tasks(&mut self) -> Option<Instant> {
        let now = Instant::now();
        *self.member.last_poll() = now;

        let is_classic = self.member.options.protocol != GroupProtocol::Consumer;
        if is_classic && self.state == MemberState::Unjoined {
            self.spawn_join();
        }
        if self.tasks.lookup.is_none() && !self.awaiting_offsets.is_empty() {
            self.spawn_offset_fetch();
        }

        if self.state == MemberState::Joining {
            return None;
        }

        if self.tasks.next_heartbeat.take_if(|due| *due <= now).is_some() {
            self.spawn_heartbeat(is_classic);
        }
        if self.tasks.next_metadata_check.take_if(|due| *due <= now).is_some() {
            let member = Arc::clone(&self.member);
            let snapshot = self.snapshot.clone();
            self.tasks.running.spawn(async move {
                TaskResult::MetadataChecked { has_changed: snapshot.has_changed(&member).await }
            });
        }

        if let Some(interval) = self.member.options.commit_interval
            && self.tasks.commit.is_none()
            && self.tasks.last_commit + interval <= now
        {
            self.tasks.last_commit = now;
            self.spawn_auto_commit();
        }

        self.tasks.next_heartbeat.into_iter().chain(self.tasks.next_metadata_check).min()
    }

    fn spawn_auto_commit(&mut self) {
        let offsets = self.uncommitted_offsets();
        if offsets.is_empty() {
            return;
        }

        let member = Arc::clone(&self.member);
        let commit =
            async move { TaskResult::Committed(member.commit(&offsets).await.map(|()| offsets)) };
        self.tasks.commit = Some(self.tasks.running.spawn(commit));
    }

    fn spawn_join(&mut self) {
        self.state = MemberState::Joining;
        self.tasks = Tasks::new();

        let member = Arc::clone(&self.member);
        let owned = self.owned.clone();
        let revoked_offsets = std::mem::take(&mut self.revoked_offsets);
        let (joined, has_joined) = tokio::sync::oneshot::channel();
        self.tasks.running.spawn(async move {
            let result = classic::join(&member, owned, revoked_offsets).await;
            // The receiver is gone only if the tasks are being cancelled.
            let _ = joined.send(result.is_ok());
            TaskResult::Joined(result)
        });

        // The join may complete while the application is still busy with records that it has polled in the meantime.
        let member = Arc::clone(&self.member);
        self.tasks.keep_alive = Some(self.tasks.running.spawn(async move {
            let interval = member.options.heartbeat_interval;
            match has_joined.await {
                Ok(true) => keep_alive(member, interval).await,
                _ => TaskResult::KeepAliveEnded,
            }
        }));
    }

    fn spawn_heartbeat(&mut self, is_classic: bool) {
        let member = Arc::clone(&self.member);
        if is_classic {
            let heartbeat =
                HeartbeatOutcome { interval: member.options.heartbeat_interval, assigned: None };
            self.tasks.running.spawn(async move {
                TaskResult::Heartbeat(classic::heartbeat(&member).await.map(|()| heartbeat))
            });
            return;
        }
        let owned = self.owned.clone();
        let ids = self.topic_ids.clone();
        let revoked_offsets = std::mem::take(&mut self.revoked_offsets);
        self.tasks.running.spawn(async move {
            TaskResult::Heartbeat(
                consumer_protocol::send_heartbeat(&member, owned, ids, revoked_offsets).await,
            )
        });
    }

    fn spawn_offset_fetch(&mut self) {
        let coordinator = self.member.coordinator.clone();
        let partitions = group_by_topic(&self.awaiting_offsets);
        self.tasks.lookup = Some(self.tasks.running.spawn(async move {
            let found = Admin::new(coordinator.client)
                .fetch_group_offsets(&coordinator.key, Some(&partitions))
                .await;
            TaskResult::OffsetsFetched(found.map(|all| {
                all.into_iter()
                    .map(|(partition, committed)| {
                        (partition, (committed.offset, committed.leader_epoch))
                    })
                    .collect()
            }))
        }));
    }

    pub(super) fn handle_task_result(&mut self, task: JoinedTask) -> Result<(), ClientError> {
        let (id, outcome) = match task {
            Ok(finished) => finished,
            // The task was cancelled, or it panicked.
            Err(error) => {
                if error.is_panic() {
                    self.on_partitions_lost();
                }
                return Ok(());
            }
        };

        // A cancelled task may still deliver a result, so accept one only from the task that is currently registered.
        let take_if_current =
            |task: &mut Option<AbortHandle>| task.take_if(|task| task.id() == id).is_some();
        match outcome {
            TaskResult::Joined(Ok((assigned, snapshot))) => self.on_joined(assigned, snapshot),
            TaskResult::Joined(Err(error)) | TaskResult::Heartbeat(Err(error))
                if error.code() == Some(ErrorCode::FencedInstanceId) =>
            {
                return self.handle_coordinator_error(error);
            }
            TaskResult::Joined(Err(error)) => {
                self.state = MemberState::Unjoined;
                return if is_fenced(&error) {
                    self.handle_coordinator_error(error)
                } else {
                    Err(error)
                };
            }
            TaskResult::Heartbeat(Ok(heartbeat)) => self.on_heartbeat(heartbeat),
            TaskResult::Heartbeat(Err(error)) => {
                self.tasks.next_heartbeat = Some(Instant::now() + HEARTBEAT_RETRY_BACKOFF);
                // With the consumer protocol, the first heartbeat is the join.
                let join_failed = self.state == MemberState::Unjoined && !is_transient(&error);
                return if join_failed { Err(error) } else { self.handle_coordinator_error(error) };
            }
            TaskResult::OffsetsFetched(found) => {
                if !take_if_current(&mut self.tasks.lookup) {
                    return Ok(());
                }
                match found {
                    // An open transaction has pending offsets. Retry until it completes or times out.
                    Err(error) if error.code() == Some(ErrorCode::UnstableOffsetCommit) => {}
                    Err(error) => return Err(error),
                    Ok(offsets) => self.init_positions(&offsets),
                }
            }
            TaskResult::Committed(result) => {
                if !take_if_current(&mut self.tasks.commit) {
                    return Ok(());
                }
                match result {
                    Ok(offsets) => self.committed.extend(offsets),
                    Err(error) => return self.handle_coordinator_error(error),
                }
            }
            TaskResult::KeepAliveEnded => {}
            TaskResult::MetadataChecked { has_changed: true } => self.rejoin(),
            TaskResult::MetadataChecked { has_changed: false } => self.schedule_metadata_check(),
        }

        Ok(())
    }

    fn on_joined(&mut self, assigned: Partitions, snapshot: MetadataSnapshot) {
        // If partitions were revoked, rejoin: that second rebalance assigns them to other members (KIP-429).
        self.state = if self.owned.is_subset(&assigned) {
            MemberState::Stable
        } else {
            MemberState::Unjoined
        };
        self.generation = self.member.membership().generation;
        self.complete_rebalance(assigned);
        self.snapshot = snapshot;
        self.schedule_metadata_check();
        self.tasks.next_heartbeat = Some(Instant::now() + self.member.options.heartbeat_interval);
        self.restart_keep_alive(self.member.options.heartbeat_interval);
    }

    fn on_heartbeat(&mut self, HeartbeatOutcome { mut interval, assigned }: HeartbeatOutcome) {
        self.generation = self.member.membership().generation;
        self.restart_keep_alive(interval);
        if let Some((assigned, ids)) = assigned {
            self.topic_ids = ids;
            if self.state == MemberState::Unjoined || assigned != self.owned {
                self.state = MemberState::Stable;
                self.complete_rebalance(assigned);
                // Send the next heartbeat immediately, to acknowledge the new assignment.
                interval = Duration::ZERO;
            }
        }
        self.tasks.next_heartbeat = Some(Instant::now() + interval);
    }

    fn restart_keep_alive(&mut self, interval: Duration) {
        self.tasks.keep_alive.take().iter().for_each(AbortHandle::abort);
        let task = keep_alive(Arc::clone(&self.member), interval);
        self.tasks.keep_alive = Some(self.tasks.running.spawn(task));
    }

    fn schedule_metadata_check(&mut self) {
        let interval =
            self.snapshot.check_interval(self.consumer.client().options().metadata_max_age);
        self.tasks.next_metadata_check = Some(Instant::now() + interval);
    }

    fn complete_rebalance(&mut self, assigned: Partitions) {
        self.rebalances += 1;
        let added = assigned.difference(&self.owned).cloned().collect();
        self.revoke_all_but(assigned);
        self.listener.notify_assigned(added);
    }

    fn revoke_all_but(&mut self, assigned: Partitions) {
        self.listener.notify_removed(RebalanceEvent::Revoked, self.owned.difference(&assigned));
        self.apply_assignment(assigned);
    }

    fn apply_assignment(&mut self, assigned: Partitions) {
        if self.member.options.commit_interval.is_some() && !self.owned.is_subset(&assigned) {
            self.tasks.cancel_commit();
            self.revoked_offsets.extend(
                self.uncommitted_offsets()
                    .into_iter()
                    .filter(|(partition, _)| !assigned.contains(partition)),
            );
        }
        for (topic, index) in self.owned.difference(&assigned) {
            self.consumer.unassign(topic, *index);
        }
        self.committed.retain(|partition, _| assigned.contains(partition));
        self.awaiting_offsets.retain(|partition| assigned.contains(partition));
        self.awaiting_offsets.extend(assigned.difference(&self.owned).cloned());
        self.tasks.cancel_offset_fetch();
        self.owned = assigned;
    }

    fn init_positions(&mut self, committed: &Offsets) {
        for partition in std::mem::take(&mut self.awaiting_offsets) {
            match committed.get(&partition) {
                None => self.consumer.assign_from(&partition.0, partition.1, self.reset),
                Some(&(next, epoch)) => {
                    self.consumer.assign_with_epoch(&partition.0, partition.1, next, epoch);
                    self.committed.insert(partition, (next, epoch));
                }
            }
        }
    }

    /// Handles an error from the coordinator, which may mean that the member was removed from the group.
    ///
    /// # Errors
    /// Returns the error unless it is transient or was handled by rejoining the group.
    pub(super) fn handle_coordinator_error(
        &mut self,
        error: ClientError,
    ) -> Result<(), ClientError> {
        if let ClientError::Refused(rejection) = &error
            && rejection.code == ErrorCode::FencedInstanceId
        {
            self.fenced_by = Some(rejection.clone());
            self.on_partitions_lost();
            return Err(error);
        }

        match error.code() {
            Some(ErrorCode::RebalanceInProgress) => self.rejoin(),
            Some(ErrorCode::UnknownMemberId) => {
                *self.member.membership() = Membership::default();
                self.on_partitions_lost();
            }
            _ if is_fenced(&error) => self.on_partitions_lost(),
            // The member keeps consuming until the coordinator responds again.
            _ if is_transient(&error)
                || error.is_retriable()
                || matches!(error, ClientError::TimedOut { .. }) => {}
            _ => return Err(error),
        }

        Ok(())
    }

    fn rejoin(&mut self) {
        if self.member.options.protocol.is_eager() {
            self.revoke_all_but(Partitions::new());
        }
        self.state = MemberState::Unjoined;
        self.tasks = Tasks::new();
    }

    fn on_partitions_lost(&mut self) {
        self.listener.notify_removed(RebalanceEvent::Lost, &self.owned);
        self.apply_assignment(Partitions::new());
        self.revoked_offsets.clear();
        self.member.membership().generation = 0;
        self.rejoin();
    }
}

/// Renews the session while the application is busy, because only a poll starts a regular heartbeat. Sends nothing once
/// the last poll is older than `max.poll.interval.ms`.
async fn keep_alive(member: Arc<Member>, interval: Duration) -> TaskResult {
    let interval = interval.max(HEARTBEAT_RETRY_BACKOFF);
    // The first renewal comes later than a regular heartbeat would, which then restarts this task.
    tokio::time::sleep(interval / 2).await;
    loop {
        tokio::time::sleep(interval).await;
        if member.last_poll().elapsed() < member.options.rebalance_timeout {
            // The next regular heartbeat gets the same error, and handles it.
            let _ = match member.options.protocol {
                GroupProtocol::Consumer => consumer_protocol::renew_session(&member).await,
                _ => classic::heartbeat(&member).await,
            };
        }
    }
}

/// Backoff after a failed heartbeat.
const HEARTBEAT_RETRY_BACKOFF: Duration = Duration::from_millis(200);
