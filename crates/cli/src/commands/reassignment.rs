//! Executes the planner's moves for `broker drain`, `partition move` and `cluster balance`, and reports their outcomes.
//!
//! Nothing is stored on the client. Running a command again plans from the cluster's state, and so resumes it.

mod executor;
pub(crate) mod snapshot;
pub(super) mod throttles;

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use ottla_cli_support::pluralize;
use ottla_client::Admin;
use ottla_planner::{Cluster, Move, MoveState, Obstacle, Plan};
use ottla_types::{NodeId, TopicPartition};
use serde::Serialize;

use self::executor::Executor;
use self::throttles::{ThrottleRate, parse_throttle_rate};
use super::report_failures;
use crate::exit::{Exit, Failure};
use crate::output::{TableRow, format_bytes, format_list};
use crate::terminal::Terminal;

/// How to execute a plan.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct ExecutionArgs {
    /// Throttle for the moves, in bytes per second per broker, such as 50MB
    #[arg(long, value_name = "BYTES|none", value_parser = parse_throttle_rate)]
    pub(super) throttle: Option<ThrottleRate>,
    /// Number of partitions that each broker sends or receives at a time
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    max_moves: u16,
    /// Start all moves at once, and do not wait for them to complete
    #[arg(long, conflicts_with = "max_moves")]
    pub(super) no_wait: bool,
    /// Show the plan without changing anything
    #[arg(long)]
    pub(super) dry_run: bool,
}

/// The plans that one command executes.
pub(super) struct Execution<'a> {
    admin: &'a Admin,
    args: ExecutionArgs,
    terminal: Terminal,
    /// If false, the controller rejects a target that changes the replication factor (KIP-860). That protects against a
    /// plan made from stale metadata.
    pub(super) allow_factor_change: bool,
    /// The throttle without `--throttle`. It does not apply to moves that were already in progress.
    pub(super) default_rate: Option<u64>,
    /// The brokers that this command has marked as draining. It starts no more moves once one of them is undrained.
    pub(super) draining: BTreeSet<NodeId>,
    outcomes: BTreeMap<TopicPartition, (Move, MoveState)>,
    rejections: Vec<Failure>,
}

impl<'a> Execution<'a> {
    pub(super) fn new(admin: &'a Admin, args: ExecutionArgs, terminal: Terminal) -> Self {
        let (draining, outcomes, rejections) = Default::default();
        Self {
            admin,
            args,
            terminal,
            allow_factor_change: false,
            default_rate: None,
            draining,
            outcomes,
            rejections,
        }
    }

    /// Executes a plan, which supersedes the outdated moves of earlier ones.
    pub(super) async fn run(&mut self, cluster: &Cluster, plan: &Plan) -> Result<(), Failure> {
        self.outcomes.retain(|_, (_, state)| *state != MoveState::Outdated);
        let running = plan.moves.iter().filter(|it| it.is_running).count();
        if running > 0 {
            self.terminal
                .info(format!("{} already in progress.", pluralize(running, "reassignment")));
        }

        let mut executor = Executor::new(self, plan.moves.clone());
        if !self.args.dry_run && !plan.moves.is_empty() {
            if running < plan.moves.len() {
                self.terminal.info(format!(
                    "Reassigning {}.",
                    pluralize(plan.moves.len() - running, "partition")
                ));
            }
            executor.run(cluster).await?;
        }

        let Executor { scheduler, rejections, .. } = executor;
        self.outcomes.extend(
            scheduler.moves().map(|(it, state)| (it.partition.clone(), (it.clone(), state))),
        );
        self.rejections.extend(rejections);
        Ok(())
    }

    /// Whether another plan may follow. It must not repeat a rejected move, or restart one that was cancelled.
    pub(super) fn may_continue(&self) -> bool {
        let is_settled =
            |state| matches!(state, MoveState::Done | MoveState::Outdated | MoveState::Misplaced);
        !self.args.dry_run
            && !self.args.no_wait
            && self.outcomes.values().all(|(_, state)| is_settled(*state))
    }

    /// Removes the unused throttles, and prints the outcomes. `unplanned` is the failure of anything not attempted.
    pub(super) async fn finish(
        self,
        if_empty: &str,
        unplanned: Option<Failure>,
    ) -> Result<Exit, Failure> {
        let is_throttled = self.rate().is_some() && !self.outcomes.is_empty();
        if !self.args.dry_run && !self.args.no_wait {
            throttles::clean_up(self.admin, is_throttled, self.terminal).await;
        } else if !self.args.dry_run && is_throttled {
            self.terminal.info(
                "An Ottla controller removes the throttle when the moves complete. With Kafka's, run this command \
                 again without --no-wait.",
            );
        }

        let total = self.outcomes.len() + usize::from(unplanned.is_some());
        let mut failures = self.rejections;
        failures.extend(self.outcomes.iter().filter_map(|(name, (_, state))| {
            let problem = match state {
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
            Some(Failure::new(Exit::Failed, format!("{name} {problem}")))
        }));
        failures.extend(unplanned);

        self.terminal
            .print_rows(Vec::from_iter(self.outcomes.values().map(MoveRow::new)), if_empty)?;
        Ok(report_failures(self.terminal, total, failures))
    }

    pub(super) fn rate(&self) -> Option<u64> {
        self.args.throttle.map_or(self.default_rate, |rate| rate.0)
    }
}

/// Warns about what a plan does beyond what was asked for. `leaving` are the brokers being drained.
pub(super) fn warn_about_side_effects(
    cluster: &Cluster,
    plan: &Plan,
    leaving: &BTreeSet<NodeId>,
    terminal: Terminal,
) {
    if !cluster.keeps_cordoned_replicas {
        let cordoned = cluster.brokers.iter().filter(|(id, broker)| {
            broker.is_cordoned && !broker.is_draining && !leaving.contains(id)
        });
        for (id, _) in cordoned {
            if plan
                .moves
                .iter()
                .any(|it| !it.is_running && it.from.contains(id) && !it.to.contains(id))
            {
                terminal.warn(format!(
                "the reassigned partitions also leave broker {id}, because the controller rejects a target that \
                 includes a cordoned broker"
            ));
            }
        }
    }

    if let Some(first) = plan.fewer_racks.first() {
        terminal.warn(format!(
            "{}, such as {first}, will span fewer racks, because no broker in another rack can take the replica",
            pluralize(plan.fewer_racks.len(), "partition")
        ));
    }
}

/// The failure for the partitions that a plan could not reassign, if there are any.
pub(super) fn blocked_failure(cluster: &Cluster, plan: &Plan) -> Option<Failure> {
    let (name, obstacle) = plan.blocked.iter().min_by_key(|(_, it)| *it == Obstacle::NoLeader)?;
    let others = match plan.blocked.iter().filter(|(_, it)| it == obstacle).count() - 1 {
        0 => String::new(),
        count => format!(" and {count} more"),
    };

    let TopicPartition { topic, partition } = name;
    let hint = match obstacle {
        Obstacle::NoLeader => format!(
            "Run `ottla cluster health` to see which broker to start. To abandon the records instead, run `ottla \
             partition move {topic} -p {partition} --to ID --no-wait`, then `ottla partition elect {topic} --unclean`."
        ),
        Obstacle::NoSpace => {
            "Add a broker or disk space; `ottla cluster log-dirs` shows the free space.".to_owned()
        }
        _ => {
            let mut remedies = vec!["Add a broker".to_owned()];
            let closed = closed_brokers(cluster);
            if !closed.is_empty() {
                remedies.push(format!(
                    "reuse a drained or cordoned one ({}) with `ottla broker undrain ID`",
                    format_list(&closed)
                ));
            }
            if let factor @ 2.. = cluster.partitions.get(name).map_or(0, |it| it.target().count()) {
                remedies.push(format!(
                    "lower the replication factor: `ottla partition move {topic} --replication-factor {}`",
                    factor - 1
                ));
            }
            format!("{}.", remedies.join(", or "))
        }
    };

    Some(
        Failure::new(Exit::Conflict, format!("cannot reassign {name}{others}: {obstacle}"))
            .with_hint(hint),
    )
}

/// The brokers that are draining or cordoned.
pub(super) fn closed_brokers(cluster: &Cluster) -> Vec<NodeId> {
    cluster
        .brokers
        .iter()
        .filter(|(_, it)| it.is_draining || it.is_cordoned)
        .map(|(id, _)| *id)
        .collect()
}

#[derive(Serialize)]
struct MoveRow {
    topic: String,
    partition: u32,
    from: Vec<u32>,
    to: Vec<u32>,
    state: &'static str,
    /// The bytes to copy.
    bytes: u64,
    /// The chosen log directories, by broker.
    log_dirs: BTreeMap<u32, String>,
}

impl MoveRow {
    fn new((planned, state): &(Move, MoveState)) -> Self {
        Self {
            topic: planned.partition.topic.to_string(),
            partition: planned.partition.partition.0,
            from: planned.from.iter().map(|id| id.0).collect(),
            to: planned.to.iter().map(|id| id.0).collect(),
            state: match state {
                MoveState::Pending => "planned",
                MoveState::Running => "begun",
                MoveState::Done => "done",
                MoveState::Rejected | MoveState::Misplaced => "refused",
                _ => "given up",
            },
            bytes: planned.copied_bytes(),
            log_dirs: planned.placements.iter().map(|it| (it.broker.0, it.path.clone())).collect(),
        }
    }
}

impl TableRow for MoveRow {
    const HEADER: &'static [&'static str] =
        &["topic", "partition", "from", "to", "state", "size", "log dirs"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.topic.clone(),
            self.partition.to_string(),
            format_list(&self.from),
            format_list(&self.to),
            // Show Kafka's terms in the table. The JSON output keeps the original `state` values, which scripts rely
            // on.
            match self.state {
                "begun" => "in progress",
                "refused" => "rejected",
                "given up" => "cancelled",
                other => other,
            }
            .to_owned(),
            format_bytes(self.bytes),
            format_list(&Vec::from_iter(
                self.log_dirs.iter().map(|(id, path)| format!("{id}:{path}")),
            )),
        ]
    }
}
