//! Executes the plans of one drain, move or balance, and collects their outcomes.

use std::collections::{BTreeMap, BTreeSet};

use ottla_cli_support::pluralize;
use ottla_client::Admin;
use ottla_planner::{Cluster, Move, MoveState, Plan};
use ottla_types::{NodeId, TopicPartition};

use super::executor::{ExecutionObserver, Executor};
use super::report::{ExecutionReport, MoveRow};
use super::throttles::{self, ThrottleRate};
use crate::{Exit, Failure, Reporter};

/// How to execute a plan.
#[derive(Clone, Copy, Debug)]
pub struct ExecutionOptions {
    /// The throttle, also for the moves that are already in progress. `None` selects the operation's default.
    pub throttle: Option<ThrottleRate>,
    /// The number of partitions that each broker sends or receives at a time.
    pub max_moves: u16,
    /// Starts all moves at once, and does not wait for them to complete.
    pub no_wait: bool,
    /// Only reports the plan.
    pub dry_run: bool,
}

/// The plans that one operation executes.
pub(crate) struct Execution<'a> {
    pub(super) admin: &'a Admin,
    pub(super) options: ExecutionOptions,
    pub(super) reporter: &'a dyn Reporter,
    /// If false, the controller rejects a target that changes the replication factor (KIP-860). That protects against a
    /// plan made from stale metadata.
    pub(super) allow_factor_change: bool,
    /// The throttle if the options have none. It does not apply to moves that were already in progress.
    pub(super) default_rate: Option<u64>,
    /// The brokers that this operation has marked as draining. It starts no more moves once one of them is undrained.
    pub(crate) draining: BTreeSet<NodeId>,
    outcomes: BTreeMap<TopicPartition, Outcome>,
    rejections: Vec<Failure>,
}

struct Outcome {
    planned: Move,
    state: MoveState,
}

impl<'a> Execution<'a> {
    pub(crate) fn new(
        admin: &'a Admin,
        options: ExecutionOptions,
        reporter: &'a dyn Reporter,
    ) -> Self {
        Self {
            admin,
            options,
            reporter,
            allow_factor_change: false,
            default_rate: None,
            draining: BTreeSet::new(),
            outcomes: BTreeMap::new(),
            rejections: Vec::new(),
        }
    }

    /// Executes a plan, which supersedes the outdated moves of earlier ones.
    pub(crate) async fn run(
        &mut self,
        cluster: &Cluster,
        plan: &Plan,
        observer: &mut dyn ExecutionObserver,
    ) -> Result<(), Failure> {
        self.outcomes.retain(|_, outcome| outcome.state != MoveState::Outdated);

        let running = plan.moves.iter().filter(|planned| planned.is_running).count();
        if running > 0 {
            let count = pluralize(running, "reassignment");
            self.reporter.info(&format!("{count} already in progress."));
        }

        let mut executor = Executor::new(self, plan.moves.clone());
        if !self.options.dry_run && !plan.moves.is_empty() {
            if running < plan.moves.len() {
                let count = pluralize(plan.moves.len() - running, "partition");
                self.reporter.info(&format!("Reassigning {count}."));
            }
            executor.run(cluster, observer).await?;
        }

        let Executor { scheduler, rejections, .. } = executor;
        for (planned, state) in scheduler.moves() {
            let outcome = Outcome { planned: planned.clone(), state };
            self.outcomes.insert(planned.partition.clone(), outcome);
        }
        self.rejections.extend(rejections);
        Ok(())
    }

    /// Whether another plan may follow. It must not repeat a rejected move, or restart one that was cancelled.
    pub(crate) fn may_continue(&self) -> bool {
        !self.options.dry_run
            && !self.options.no_wait
            && self.outcomes.values().all(Outcome::is_settled)
    }

    /// Removes the unused throttles, and returns the outcomes. `unplanned` is the failure of anything not attempted.
    pub(crate) async fn finish(self, unplanned: Option<Failure>) -> ExecutionReport {
        if !self.options.dry_run {
            self.release_throttles().await;
        }

        let total = self.outcomes.len() + usize::from(unplanned.is_some());
        let mut failures = self.rejections;
        failures.extend(self.outcomes.values().filter_map(Outcome::failure));
        failures.extend(unplanned);

        let moves =
            self.outcomes.values().map(|outcome| MoveRow::new(&outcome.planned, outcome.state));
        ExecutionReport { moves: moves.collect(), failures, total }
    }

    async fn release_throttles(&self) {
        let is_throttled = self.rate().is_some() && !self.outcomes.is_empty();
        if !self.options.no_wait {
            throttles::clean_up(self.admin, is_throttled, self.reporter).await;
        } else if is_throttled {
            self.reporter.info(
                "An Ottla controller removes the throttle when the moves complete. With Kafka's, run this command \
                 again without --no-wait.",
            );
        }
    }

    /// The throttle in bytes per second per broker, if there is one.
    pub(super) fn rate(&self) -> Option<u64> {
        match self.options.throttle {
            Some(ThrottleRate::BytesPerSecond(rate)) => Some(rate),
            Some(ThrottleRate::Unlimited) => None,
            None => self.default_rate,
        }
    }
}

impl Outcome {
    fn is_settled(&self) -> bool {
        matches!(self.state, MoveState::Done | MoveState::Outdated | MoveState::Misplaced)
    }

    /// `None` for a rejected move too, whose failure is the controller's error.
    fn failure(&self) -> Option<Failure> {
        let problem = match self.state {
            MoveState::Cancelled => {
                "was not reassigned: another client cancelled or changed the reassignment"
            }
            MoveState::Outdated => {
                "was not reassigned: it or its brokers changed after planning; run the command again"
            }
            MoveState::Misplaced => {
                "is not in the planned log directory; check `ottla cluster log-dirs`"
            }
            _ => return None,
        };

        Some(Failure::new(Exit::Failed, format!("{} {problem}", self.planned.partition)))
    }
}
