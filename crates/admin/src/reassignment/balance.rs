//! Balances replicas, leaders and disk usage across the brokers.

use std::collections::BTreeSet;

use ottla_cli_support::pluralize;
use ottla_client::Admin;
use ottla_planner::{BrokerLoad, Cluster, Goal, Move, Plan};
use ottla_types::NodeId;

use super::execution::{Execution, ExecutionOptions};
use super::executor::ExecutionObserver;
use super::plan_checks::{blocked_failure, warn_about_side_effects};
use super::report::ExecutionReport;
use super::snapshot;
use crate::{Failure, Reporter};

/// A balance of the cluster. Planning and execution are separate steps, so that the user can confirm each plan.
pub struct Balance<'a> {
    execution: Execution<'a>,
    executed_plans: usize,
}

/// The moves that would balance the cluster.
pub struct BalancePlan {
    cluster: Cluster,
    plan: Plan,
    has_omissions: bool,
    rate: Option<u64>,
}

/// What a plan would change. The counts and bytes leave out the moves that are already in progress.
#[derive(Debug)]
pub struct BalanceSummary {
    /// The effect on each broker.
    pub loads: Vec<LoadChange>,
    /// The number of replicas that move to another broker.
    pub broker_moves: usize,
    /// The number of replicas that move to another log directory of their broker.
    pub disk_moves: usize,
    /// The bytes to copy.
    pub bytes: u64,
    /// The throttle in bytes per second per broker, if there is one.
    pub rate: Option<u64>,
}

/// The effect of a plan on one broker.
#[derive(Debug)]
pub struct LoadChange {
    /// The broker ID.
    pub broker: NodeId,
    /// The load without the plan.
    pub before: BrokerLoad,
    /// The load once the plan has completed.
    pub after: BrokerLoad,
}

impl<'a> Balance<'a> {
    /// Fetches the balancer's throttle, which applies unless `options` has one.
    pub async fn new(
        admin: &'a Admin,
        options: ExecutionOptions,
        reporter: &'a dyn Reporter,
    ) -> Result<Self, Failure> {
        let defaults = snapshot::fetch_defaults(admin).await?;
        let mut execution = Execution::new(admin, options, reporter);
        execution.default_rate = Some(snapshot::balancer_config(&defaults).bytes_per_second);
        Ok(Self { execution, executed_plans: 0 })
    }

    /// Plans from the cluster's current state, and warns about what the plan leaves out.
    pub async fn plan(&self) -> Result<BalancePlan, Failure> {
        let Execution { admin, reporter, .. } = self.execution;
        let cluster = snapshot::fetch_for_planning(admin, reporter).await?;
        let plan = ottla_planner::plan(&cluster, &Goal::Balance);

        let omissions = find_omissions(&cluster, &plan);
        for omission in &omissions {
            reporter.warn(omission);
        }
        warn_about_side_effects(&cluster, &plan, &BTreeSet::new(), reporter);

        let has_omissions = !omissions.is_empty();
        Ok(BalancePlan { cluster, plan, has_omissions, rate: self.execution.rate() })
    }

    /// Executes `plan`. The outcomes of its moves are in the result of [`Self::finish`].
    pub async fn execute(
        &mut self,
        plan: &BalancePlan,
        observer: &mut dyn ExecutionObserver,
    ) -> Result<(), Failure> {
        self.executed_plans += 1;
        self.execution.run(&plan.cluster, &plan.plan, observer).await
    }

    /// Whether to plan again after `last_plan`. Partitions that were already moving could not be planned, so they get
    /// a second plan.
    pub fn needs_another_plan(&self, last_plan: &BalancePlan) -> bool {
        let has_adopted = last_plan.plan.moves.iter().any(|planned| planned.is_running);
        self.executed_plans == 1 && has_adopted && self.execution.may_continue()
    }

    /// Removes the unused throttles, and returns the outcomes of all plans.
    pub async fn finish(self, last_plan: &BalancePlan) -> ExecutionReport {
        self.execution.finish(blocked_failure(&last_plan.cluster, &last_plan.plan)).await
    }
}

impl BalancePlan {
    /// Whether the plan covers every broker and partition.
    pub fn is_complete(&self) -> bool {
        !self.has_omissions && self.plan.blocked.is_empty()
    }

    /// Summarizes the plan; `None` if it starts no moves.
    pub fn summary(&self) -> Option<BalanceSummary> {
        let new_moves =
            Vec::from_iter(self.plan.moves.iter().filter(|planned| !planned.is_running));
        if new_moves.is_empty() {
            return None;
        }

        let planned_loads = self.plan.loads(&self.cluster);
        let mut loads = Vec::new();
        for (broker, before) in Plan::default().loads(&self.cluster) {
            let after = planned_loads.get(&broker).copied().unwrap_or_default();
            loads.push(LoadChange { broker, before, after });
        }

        Some(BalanceSummary {
            loads,
            broker_moves: new_moves.iter().copied().flat_map(Move::added).count(),
            disk_moves: new_moves.iter().copied().flat_map(Move::relocated).count(),
            bytes: new_moves.iter().copied().map(Move::copied_bytes).sum(),
            rate: self.rate,
        })
    }
}

fn find_omissions(cluster: &Cluster, plan: &Plan) -> Vec<String> {
    let mut omissions = Vec::new();
    for (id, broker) in cluster.brokers.iter().filter(|(_, it)| !it.is_draining) {
        let percent = cluster.disk_threshold_percent;
        if !broker.is_balanced() {
            let state = if broker.is_cordoned {
                "cordoned"
            } else if broker.in_maintenance {
                "in maintenance mode"
            } else {
                "unavailable"
            };
            omissions.push(format!("broker {id} is {state}, so it is not balanced"));
        } else if plan.moves.is_empty() && broker.disks.iter().any(|disk| disk.is_above(percent)) {
            omissions.push(format!("broker {id} has a disk that is over {percent}% full"));
        }
    }

    if plan.skipped > 0 {
        let count = pluralize(plan.skipped, "partition");
        let has_cordons =
            !cluster.keeps_cordoned_replicas && cluster.brokers.values().any(|it| it.is_cordoned);
        let cordoned = if has_cordons { " or on a cordoned broker" } else { "" };
        omissions.push(format!("skipping {count} with a replica that is out of sync{cordoned}"));
    }
    omissions
}
