//! Drives the scheduler: polls the cluster, performs its actions through the admin API, and shows progress.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_client::{ClientError, Election};
use ottla_net::CallError;
use ottla_planner::throttle::Traffic;
use ottla_planner::{Actions, Cluster, Move, MoveState, Scheduler};
use ottla_types::{ErrorCode, MonoTime, TopicPartition};
use tokio::time::Instant;

use super::snapshot::{self, to_client};
use super::{Execution, throttles};
use crate::embedded::write_output;
use crate::exit::{Exit, Failure};
use crate::output::format_bytes;

const MAX_PARTITIONS_PER_REQUEST: usize = 1_000;
/// The pause between polls grows from the first value to the second while nothing happens.
const POLL_INTERVALS: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
/// Interval between progress lines where there is no progress bar.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Executor<'a> {
    execution: &'a Execution<'a>,
    pub(super) scheduler: Scheduler,
    pub(super) rejections: Vec<Failure>,
}

impl<'a> Executor<'a> {
    pub(super) fn new(execution: &'a Execution<'a>, moves: Vec<Move>) -> Self {
        let limit = (!execution.args.no_wait).then_some(execution.args.max_moves.into());
        Self { execution, scheduler: Scheduler::new(moves, limit), rejections: Vec::new() }
    }

    /// Returns once all moves have ended or, with `--no-wait`, started.
    pub(super) async fn run(&mut self, planned_from: &Cluster) -> Result<(), Failure> {
        let Execution { admin, args, terminal, .. } = *self.execution;
        if self.execution.rate().is_some() {
            throttles::warn_about_other_rates(admin, planned_from, terminal).await?;
        } else if args.throttle.is_some() {
            // `--throttle none` also applies to the moves that an earlier run has started.
            let adopted = self.scheduler.moves().filter(|(it, _)| it.is_running);
            throttles::release(admin, adopted.map(|(it, _)| &it.partition).collect()).await?;
        }

        let total = self.scheduler.moves().count();
        let bar = terminal.progress_bar(total as u64, "{bar:20} {elapsed} {wide_msg}");
        let start = Instant::now();
        let mut failing_since = None;
        let mut last_report = start;
        let mut pause = POLL_INTERVALS.0;

        loop {
            let before = self.scheduler.progress();
            let note = match self.step(MonoTime::ZERO.after(start.elapsed())).await {
                Ok(cluster) if self.is_undrained(&cluster) => {
                    let failure = Failure::new(
                        Exit::Conflict,
                        "the drain was ended by `ottla broker undrain`",
                    );
                    return Err(failure.with_hint(
                        "Moves that have started continue; see `ottla partition list --moving`.",
                    ));
                }
                Ok(cluster) => {
                    failing_since = None;
                    self.find_stall(&cluster).unwrap_or_default()
                }
                // Keep going through a broker or controller restart.
                Err(error)
                    if is_transient(&error)
                        && failing_since.get_or_insert_with(Instant::now).elapsed()
                            < admin.client().options().api_timeout =>
                {
                    format!("; retrying: {error}")
                }
                Err(error) => return Err(with_resume_hint(error.into())),
            };

            let progress = self.scheduler.progress();
            if failing_since.is_none()
                && (progress.is_finished() || (args.no_wait && progress.pending == 0))
            {
                bar.finish_and_clear();
                return Ok(());
            }

            let done = progress.done;
            let running = progress.running;
            let left = format_bytes(progress.remaining_bytes);
            let status = format!(
                "{done} of {total} partitions done, {running} in progress, at most {left} to copy{note}"
            );
            if terminal.is_embedded() {
                let progress = (done + progress.failed, total, status.clone());
                write_output(|output| output.progress = Some(progress));
            } else if !terminal.shows_progress() && last_report.elapsed() >= REPORT_INTERVAL {
                last_report = Instant::now();
                terminal.info(&status);
            }
            bar.set_position((done + progress.failed) as u64);
            bar.set_message(crate::escape::escape_controls(&status).into_owned());

            pause = if progress == before {
                (pause * 5 / 4).min(POLL_INTERVALS.1)
            } else {
                POLL_INTERVALS.0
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
        actions.throttle.retain(|it| !it.is_running || self.execution.args.throttle.is_some());

        self.throttle(&cluster, &actions).await?;
        self.place(&cluster, &actions).await?;

        for chunk in actions.reassign.chunks(MAX_PARTITIONS_PER_REQUEST) {
            let targets =
                Vec::from_iter(chunk.iter().map(|(name, to)| (to_client(name), Some(to.clone()))));
            let results =
                match admin.alter_reassignments(&targets, self.execution.allow_factor_change).await
                {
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

        for chunk in actions.elect.chunks(MAX_PARTITIONS_PER_REQUEST) {
            // The scheduler repeats an election until it sees the new leader.
            admin
                .elect_leaders(
                    Election::Preferred,
                    Some(&Vec::from_iter(chunk.iter().map(to_client))),
                )
                .await?;
        }

        Ok(cluster)
    }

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
        let adopted = self
            .scheduler
            .moves()
            .filter(|(it, _)| it.is_running && self.execution.args.throttle.is_none());
        let adopted = BTreeSet::from_iter(adopted.map(|(it, _)| &it.partition));
        let has_other_rate = |name: &TopicPartition| is_foreign(name) || adopted.contains(name);
        let changes = current.apply(&actions.throttle, rate, |traffic| match traffic {
            Traffic::Replication => {
                current.throttles_any(in_use.iter().filter(|it| has_other_rate(it)))
            }
            _ => cluster
                .partitions
                .iter()
                .any(|(name, it)| it.logs.iter().any(|log| log.is_future) && has_other_rate(name)),
        });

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
            if let Some(rejection) =
                results.into_iter().find_map(|(_, it)| it.err().filter(|it| !it.code.retriable()))
            {
                return Err(rejection.into());
            }
        }
        Ok(())
    }

    fn is_undrained(&self, cluster: &Cluster) -> bool {
        self.execution
            .draining
            .iter()
            .any(|id| cluster.brokers.get(id).is_some_and(|it| !it.is_draining))
    }

    /// Describes a running move that cannot complete now.
    fn find_stall(&self, cluster: &Cluster) -> Option<String> {
        self.scheduler.moves().filter(|(_, state)| *state == MoveState::Running).find_map(
            |(planned, _)| {
                let name = &planned.partition;
                match planned.added().find(|id| !cluster.is_up(*id)) {
                    Some(id) => Some(format!("; {name} is waiting for broker {id}, which is down")),
                    None => cluster
                        .partitions
                        .get(name)?
                        .leader
                        .is_none()
                        .then(|| format!("; {name} has no leader")),
                }
            },
        )
    }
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
