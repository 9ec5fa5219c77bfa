//! Drives the scheduler: polls the cluster, performs its actions through the admin API, and reports progress.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_client::{ClientError, Election};
use ottla_net::CallError;
use ottla_planner::throttle::Traffic;
use ottla_planner::{Actions, Cluster, Move, MoveState, Progress, Scheduler};
use ottla_types::{ErrorCode, MonoTime, TopicPartition};
use tokio::time::Instant;

use super::execution::Execution;
use super::snapshot::{self, to_client};
use super::throttles;
use crate::text::format_bytes;
use crate::{Exit, Failure};

const MAX_PARTITIONS_PER_REQUEST: usize = 1_000;
/// The pause between polls grows from the minimum to the maximum while nothing happens.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Displays the progress of a plan. An operation may execute several plans, one after the other.
pub trait ExecutionObserver {
    /// A plan of `total` moves starts.
    fn start(&mut self, total: usize);

    /// Receives the status after each poll of the cluster, except the last.
    fn update(&mut self, status: &ExecutionStatus);

    /// The plan has ended, successfully or not.
    fn finish(&mut self);
}

/// The progress of a running plan.
#[derive(Debug)]
pub struct ExecutionStatus {
    /// The number of moves that have completed or failed.
    pub ended: usize,
    /// The number of moves in the plan.
    pub total: usize,
    /// One line for the user. It may quote a broker, so its control characters need escaping.
    pub message: String,
}

pub(super) struct Executor<'a> {
    execution: &'a Execution<'a>,
    pub(super) scheduler: Scheduler,
    pub(super) rejections: Vec<Failure>,
}

impl<'a> Executor<'a> {
    pub(super) fn new(execution: &'a Execution<'a>, moves: Vec<Move>) -> Self {
        let options = execution.options;
        let limit = if options.no_wait { None } else { Some(options.max_moves.into()) };
        Self { execution, scheduler: Scheduler::new(moves, limit), rejections: Vec::new() }
    }

    /// Returns once all moves have ended or, with `no_wait`, started.
    pub(super) async fn run(
        &mut self,
        planned_from: &Cluster,
        observer: &mut dyn ExecutionObserver,
    ) -> Result<(), Failure> {
        let Execution { admin, options, reporter, .. } = *self.execution;
        if self.execution.rate().is_some() {
            throttles::warn_about_other_rates(admin, planned_from, reporter).await?;
        } else if options.throttle.is_some() {
            // An unlimited rate also applies to the moves that an earlier run has started.
            throttles::release(admin, self.adopted_partitions()).await?;
        }

        let total = self.scheduler.moves().count();
        observer.start(total);
        let result = self.poll_until_finished(total, observer).await;
        observer.finish();
        result
    }

    async fn poll_until_finished(
        &mut self,
        total: usize,
        observer: &mut dyn ExecutionObserver,
    ) -> Result<(), Failure> {
        let api_timeout = self.execution.admin.client().options().api_timeout;
        let start = Instant::now();
        let mut failing_since = None;
        let mut pause = MIN_POLL_INTERVAL;

        loop {
            let before = self.scheduler.progress();
            let note = match self.step(MonoTime::ZERO.after(start.elapsed())).await {
                Ok(cluster) if self.is_undrained(&cluster) => return Err(undrained_failure()),
                Ok(cluster) => {
                    failing_since = None;
                    self.find_stall(&cluster).unwrap_or_default()
                }
                // Keep going through a broker or controller restart.
                Err(error) if is_transient(&error) => {
                    let since = failing_since.get_or_insert_with(Instant::now);
                    if since.elapsed() >= api_timeout {
                        return Err(with_resume_hint(error.into()));
                    }
                    format!("; retrying: {error}")
                }
                Err(error) => return Err(with_resume_hint(error.into())),
            };

            let progress = self.scheduler.progress();
            let is_finished =
                progress.is_finished() || (self.execution.options.no_wait && progress.pending == 0);
            let has_step_succeeded = failing_since.is_none();
            if is_finished && has_step_succeeded {
                return Ok(());
            }
            observer.update(&describe_progress(progress, total, &note));

            pause = if progress == before {
                (pause * 5 / 4).min(MAX_POLL_INTERVAL)
            } else {
                MIN_POLL_INTERVAL
            };
            tokio::time::sleep(pause).await;
        }
    }

    async fn step(&mut self, now: MonoTime) -> Result<Cluster, ClientError> {
        let admin = self.execution.admin;
        let mut cluster = snapshot::fetch_assignments(admin).await?;
        if self.is_undrained(&cluster) {
            return Ok(cluster);
        }

        // The scheduler ends a move whose broker does not describe its log directories for too long.
        snapshot::add_disks(admin, &mut cluster, self.scheduler.watched_brokers()).await;
        let mut actions = self.scheduler.step(now, &cluster);
        actions.throttle.retain(|it| !it.is_running || self.execution.options.throttle.is_some());

        self.throttle(&cluster, &actions).await?;
        self.place(&cluster, &actions).await?;
        self.reassign(&actions).await?;
        self.elect(&actions).await?;
        Ok(cluster)
    }

    /// Throttles the moves that are about to start, and removes the throttled replicas of those that have ended.
    async fn throttle(&self, cluster: &Cluster, actions: &Actions) -> Result<(), ClientError> {
        let Some(rate) = self.execution.rate() else { return Ok(()) };
        if actions.throttle.is_empty() && actions.ended.is_empty() {
            return Ok(());
        }

        let admin = self.execution.admin;
        let mut in_use = snapshot::reassigning(cluster);
        let names = in_use
            .iter()
            .chain(&actions.ended)
            .chain(actions.throttle.iter().map(|it| &it.partition));
        let current = throttles::fetch(admin, names.map(|it| &it.topic).collect()).await?;

        let is_foreign = |name: &TopicPartition| !self.scheduler.contains(name);
        // Moves that were already running keep their rate, unless the user has chosen one.
        let adopted = match self.execution.options.throttle {
            None => self.adopted_partitions(),
            Some(_) => BTreeSet::new(),
        };
        let has_other_rate = |name: &TopicPartition| is_foreign(name) || adopted.contains(name);

        // A broker has one rate for each kind of traffic. It is never raised while other moves share it.
        let is_rate_shared = |traffic| match traffic {
            Traffic::Replication => {
                current.throttles_any(in_use.iter().filter(|it| has_other_rate(it)))
            }
            // Moves between log directories.
            _ => cluster
                .partitions
                .iter()
                .any(|(name, it)| it.logs.iter().any(|log| log.is_future) && has_other_rate(name)),
        };
        let changes = current.apply(&actions.throttle, rate, is_rate_shared);

        // Another client may be about to start the moves that it has listed.
        in_use.extend(current.managed_partitions().into_iter().filter(is_foreign));
        throttles::alter(admin, current.release_replicas(&in_use)).await?;
        throttles::alter(admin, changes).await
    }

    async fn place(&mut self, cluster: &Cluster, actions: &Actions) -> Result<(), ClientError> {
        let mut by_broker = BTreeMap::<_, Vec<_>>::new();
        for (name, placement) in actions.place.iter().filter(|(_, it)| cluster.is_up(it.broker)) {
            by_broker
                .entry(placement.broker)
                .or_default()
                .push((to_client(name), placement.path.clone()));
        }

        for (broker, moves) in by_broker {
            let request = self.execution.admin.move_replicas_to_dirs(broker, &moves);
            // The scheduler repeats a placement until it sees the effect, so only permanent errors matter. For a
            // replica that does not exist yet, the broker returns a retriable error and remembers the directory.
            let results = match tokio::time::timeout(snapshot::BROKER_TIMEOUT, request).await {
                Ok(Ok(results)) => results,
                Ok(Err(error)) if !is_transient(&error) => return Err(error),
                _ => continue,
            };

            for (_, result) in results {
                if let Err(rejection) = result
                    && !rejection.code.retriable()
                {
                    return Err(rejection.into());
                }
            }
        }
        Ok(())
    }

    async fn reassign(&mut self, actions: &Actions) -> Result<(), ClientError> {
        let Execution { admin, allow_factor_change, .. } = *self.execution;

        for chunk in actions.reassign.chunks(MAX_PARTITIONS_PER_REQUEST) {
            let targets =
                Vec::from_iter(chunk.iter().map(|(name, to)| (to_client(name), Some(to.clone()))));
            let results = match admin.alter_reassignments(&targets, allow_factor_change).await {
                // Version 0 of the request cannot forbid a change of the replication factor. Nothing was sent.
                Err(ClientError::Call(CallError::Encode(_))) => {
                    admin.alter_reassignments(&targets, true).await?
                }
                other => other?,
            };

            for ((name, _), (_, result)) in chunk.iter().zip(results) {
                match result {
                    // The scheduler notices by itself that a topic was deleted.
                    Err(rejection) if rejection.code != ErrorCode::UnknownTopicOrPartition => {
                        self.scheduler.reject(name);
                        self.rejections.push(rejection.into());
                    }
                    _ => self.scheduler.confirm(name),
                }
            }
        }
        Ok(())
    }

    /// The scheduler repeats an election until it sees the new leader, so the results are ignored.
    async fn elect(&self, actions: &Actions) -> Result<(), ClientError> {
        for chunk in actions.elect.chunks(MAX_PARTITIONS_PER_REQUEST) {
            let partitions = Vec::from_iter(chunk.iter().map(to_client));
            self.execution.admin.elect_leaders(Election::Preferred, Some(&partitions)).await?;
        }
        Ok(())
    }

    /// The partitions that were already moving when the plan was made.
    fn adopted_partitions(&self) -> BTreeSet<&TopicPartition> {
        let adopted = self.scheduler.moves().filter(|(planned, _)| planned.is_running);
        adopted.map(|(planned, _)| &planned.partition).collect()
    }

    fn is_undrained(&self, cluster: &Cluster) -> bool {
        self.execution
            .draining
            .iter()
            .any(|id| cluster.brokers.get(id).is_some_and(|it| !it.is_draining))
    }

    /// Describes a running move that cannot complete now.
    fn find_stall(&self, cluster: &Cluster) -> Option<String> {
        let running = self.scheduler.moves().filter(|(_, state)| *state == MoveState::Running);
        for (planned, _) in running {
            let name = &planned.partition;
            if let Some(id) = planned.added().find(|id| !cluster.is_up(*id)) {
                return Some(format!("; {name} is waiting for broker {id}, which is down"));
            }
            if cluster.partitions.get(name).is_some_and(|partition| partition.leader.is_none()) {
                return Some(format!("; {name} has no leader"));
            }
        }
        None
    }
}

fn describe_progress(progress: Progress, total: usize, note: &str) -> ExecutionStatus {
    let Progress { done, running, failed, remaining_bytes, .. } = progress;
    let left = format_bytes(remaining_bytes);
    let message = format!(
        "{done} of {total} partitions done, {running} in progress, at most {left} to copy{note}"
    );
    ExecutionStatus { ended: done + failed, total, message }
}

fn undrained_failure() -> Failure {
    Failure::new(Exit::Conflict, "the drain was ended by `ottla broker undrain`")
        .with_hint("Moves that have started continue; see `ottla partition list --moving`.")
}

fn with_resume_hint(mut failure: Failure) -> Failure {
    let earlier = failure.hint.take().map(|hint| hint + " ").unwrap_or_default();
    failure.with_hint(
        earlier + "Moves that have started continue. Run the same command again to resume.",
    )
}

fn is_transient(error: &ClientError) -> bool {
    error.is_retriable()
        || error.is_connection_failure()
        || error.code() == Some(ErrorCode::BrokerNotAvailable)
}
