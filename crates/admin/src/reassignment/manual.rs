//! Reassigns chosen partitions of a topic, and cancels their reassignments.

use std::collections::BTreeSet;

use ottla_cli_support::pluralize;
use ottla_client::{Admin, ClientError, ClusterMetadata, TopicPartition};
use ottla_planner::{Cluster, Goal, Move, Obstacle, Plan};
use ottla_types::NodeId;

use super::execution::{Execution, ExecutionOptions};
use super::executor::ExecutionObserver;
use super::plan_checks::{blocked_failure, factor_too_large, warn_about_side_effects};
use super::report::ExecutionReport;
use super::{snapshot, throttles};
use crate::partitions::{fetch_reassignments, find_topic};
use crate::{Exit, Failure, Reporter};

/// Some or all partitions of a topic.
#[derive(Clone, Copy, Debug)]
pub struct PartitionSelection<'a> {
    /// The topic name.
    pub topic: &'a str,
    /// The partition indexes; empty for all.
    pub partitions: &'a [u32],
}

/// Where to reassign partitions to.
#[derive(Clone, Debug)]
pub enum MoveTarget {
    /// These brokers. The list is rotated for each partition, to spread the preferred leaders.
    Brokers(Vec<NodeId>),
    /// This many brokers. Replicas are added and removed by rack and replica count.
    ReplicationFactor(u16),
}

/// Reassigns the selected partitions.
pub async fn move_partitions(
    admin: &Admin,
    selection: PartitionSelection<'_>,
    target: &MoveTarget,
    options: ExecutionOptions,
    reporter: &dyn Reporter,
    observer: &mut dyn ExecutionObserver,
) -> Result<ExecutionReport, Failure> {
    let cluster = match target {
        MoveTarget::Brokers(_) => fetch_with_leader_sizes(admin, selection.topic).await?,
        MoveTarget::ReplicationFactor(_) => snapshot::fetch_for_planning(admin, reporter).await?,
    };

    let metadata = admin.client().metadata(None, false).await?;
    let partitions = selection.resolve(&metadata)?;
    let plan = ottla_planner::plan(&cluster, &target.goal(&partitions));

    match target {
        MoveTarget::Brokers(brokers) => {
            warn_about_factor_change(&cluster, &plan, brokers.len(), reporter);
        }
        MoveTarget::ReplicationFactor(factor) => {
            ensure_resize_is_possible(&cluster, &plan, *factor)?;
            warn_about_side_effects(&cluster, &plan, &BTreeSet::new(), reporter);
        }
    }

    let mut execution = Execution::new(admin, options, reporter);
    execution.allow_factor_change = true;
    execution.run(&cluster, &plan, observer).await?;
    Ok(execution.finish(None).await)
}

/// For sizes that are only displayed: asks as few brokers as possible, and ignores those that fail.
async fn fetch_with_leader_sizes(admin: &Admin, topic: &str) -> Result<Cluster, ClientError> {
    let mut cluster = snapshot::fetch_settled(admin).await?;
    let partitions = cluster.partitions.iter().filter(|(name, _)| name.topic.as_str() == topic);
    let leaders = partitions.filter_map(|(_, partition)| partition.leader).collect();
    snapshot::add_disks(admin, &mut cluster, leaders).await;
    Ok(cluster)
}

fn warn_about_factor_change(
    cluster: &Cluster,
    plan: &Plan,
    factor: usize,
    reporter: &dyn Reporter,
) {
    let is_resized = |planned: &&Move| {
        let old = cluster.partitions.get(&planned.partition);
        old.is_some_and(|old| old.target().count() != planned.to.len())
    };

    let resized = plan.moves.iter().filter(is_resized).count();
    if resized > 0 {
        let partitions = pluralize(resized, "partition");
        reporter.warn(&format!("--to changes the replication factor of {partitions} to {factor}"));
    }
}

fn ensure_resize_is_possible(cluster: &Cluster, plan: &Plan, factor: u16) -> Result<(), Failure> {
    if plan.blocked.iter().any(|(_, obstacle)| *obstacle == Obstacle::TooFewBrokers) {
        return Err(factor_too_large(cluster, factor));
    }
    match blocked_failure(cluster, plan) {
        Some(failure) => Err(failure),
        None => Ok(()),
    }
}

/// The selected partitions that are being reassigned.
pub async fn find_reassignments(
    admin: &Admin,
    selection: PartitionSelection<'_>,
) -> Result<Vec<TopicPartition>, Failure> {
    let metadata = admin.client().metadata(None, false).await?;
    let moving = fetch_reassignments(admin).await?;

    let mut partitions = selection.resolve(&metadata)?;
    partitions.retain(|partition| moving.contains_key(partition));
    Ok(partitions)
}

/// Cancels reassignments and removes the unused throttles. Returns a failure for each rejected cancellation.
pub async fn cancel_reassignments(
    admin: &Admin,
    partitions: &[TopicPartition],
    reporter: &dyn Reporter,
) -> Result<Vec<Failure>, Failure> {
    let cancellations =
        Vec::from_iter(partitions.iter().map(|partition| (partition.clone(), None)));
    let mut failures = Vec::new();
    for (_, result) in admin.alter_reassignments(&cancellations, true).await? {
        failures.extend(result.err().map(Failure::from));
    }

    throttles::clean_up(admin, false, reporter).await;
    Ok(failures)
}

impl PartitionSelection<'_> {
    /// Fails if the topic or one of the partitions does not exist.
    fn resolve(self, metadata: &ClusterMetadata) -> Result<Vec<TopicPartition>, Failure> {
        let all = &find_topic(metadata, self.topic)?.partitions;
        let exists = |index: u32| all.iter().any(|partition| partition.index.0 == index);
        if let Some(missing) = self.partitions.iter().find(|index| !exists(**index)) {
            let message = format!("topic {} has no partition {missing}", self.topic);
            return Err(Failure::new(Exit::NotFound, message));
        }

        let selected = all.iter().filter(|partition| {
            self.partitions.is_empty() || self.partitions.contains(&partition.index.0)
        });
        Ok(selected.map(|partition| TopicPartition::new(self.topic, partition.index)).collect())
    }
}

impl MoveTarget {
    fn goal(&self, partitions: &[TopicPartition]) -> Goal {
        let names = partitions.iter().filter_map(snapshot::from_client);
        match self {
            Self::Brokers(brokers) => {
                let assignments = names.enumerate().map(|(rotation, name)| {
                    let mut replicas = brokers.clone();
                    replicas.rotate_left(rotation % brokers.len().max(1));
                    (name, replicas)
                });
                Goal::Assign(assignments.collect())
            }
            Self::ReplicationFactor(factor) => Goal::Resize(names.collect(), (*factor).into()),
        }
    }
}
