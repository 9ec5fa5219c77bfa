//! Replication throttles for reassignments: set when they start, and removed when they end.

use std::collections::{BTreeMap, BTreeSet};

use ottla_cli_support::throttle;
use ottla_client::{Admin, Reassignment, TopicPartition};

use super::join_ids;
use super::plan::ReassignmentPlan;
use crate::early_exit::{EarlyExit, ToolResult};
use crate::java::{HASH_MAP_CAPACITY, sort_in_hash_map_order, sort_in_hash_map_order_by};
use crate::output::print_line;

/// Throttles inter-broker replication to `rate` bytes per second.
pub(super) async fn throttle_replication(
    admin: &Admin,
    plan: &ReassignmentPlan,
    current: &[Reassignment],
    replicas: &BTreeMap<TopicPartition, Vec<i32>>,
    rate: i64,
) -> ToolResult<()> {
    let moves = throttle::merge_moves(current, &plan.partitions, replicas);
    throttle::apply(admin, &moves, rate.unsigned_abs())
        .await
        .map_err(EarlyExit::execution_exception)?;
    print_line(&format!("The inter-broker throttle limit was set to {rate} B/s"));
    Ok(())
}

/// Throttles moves between a broker's log directories to `rate` bytes per second.
pub(super) async fn throttle_log_dir_moves(
    admin: &Admin,
    plan: &ReassignmentPlan,
    rate: i64,
) -> ToolResult<()> {
    let brokers: BTreeSet<i32> = plan.dirs.keys().map(|replica| replica.broker).collect();
    throttle::apply_to_log_dirs(admin, brokers, rate)
        .await
        .map_err(EarlyExit::execution_exception)?;
    print_line(&format!("The replica-alter-dir throttle limit was set to {rate} B/s"));
    Ok(())
}

/// Removes all throttles that may have been set for the plan.
pub(super) async fn clear(admin: &Admin, plan: &ReassignmentPlan) -> ToolResult<()> {
    let live = admin.describe_cluster().await.map_err(EarlyExit::execution_exception)?.brokers;
    let live = live.iter().filter(|node| !node.fenced).map(|node| node.id.to_wire());
    let plan_brokers = plan.partitions.iter().flat_map(|(_, replicas)| replicas).copied();
    let brokers: BTreeSet<i32> = live.chain(plan_brokers).collect();
    let mut brokers: Vec<i32> = brokers.into_iter().collect();
    sort_in_hash_map_order_by(&mut brokers, HASH_MAP_CAPACITY, |id| id.cast_unsigned());

    let plural = |count: usize| if count == 1 { "" } else { "s" };
    let list = join_ids(brokers.iter().copied());
    print_line(&format!(
        "Clearing broker-level throttles on broker{} {list}",
        plural(brokers.len())
    ));
    throttle::clear_broker_throttles(admin, brokers)
        .await
        .map_err(EarlyExit::execution_exception)?;

    let mut topics: Vec<&str> = plan.topics().into_iter().collect();
    sort_in_hash_map_order(&mut topics, HASH_MAP_CAPACITY, |topic| topic);
    let list = topics.join(",");
    print_line(&format!("Clearing topic-level throttles on topic{} {list}", plural(topics.len())));
    throttle::clear_topic_throttles(admin, topics).await.map_err(EarlyExit::execution_exception)
}
