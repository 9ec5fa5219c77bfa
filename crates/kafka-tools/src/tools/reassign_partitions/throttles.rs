//! Replication throttles for reassignments: set when they start, and removed when they end.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::{Admin, Reassignment, TopicPartition};
use ottla_console::throttle;

use super::comma;
use super::plan::Plan;
use crate::early_exit::{EarlyExit, ToolResult};
use crate::java::{hash_order, hash_order_by};
use crate::output::print_line;

/// Throttles inter-broker replication to `rate` bytes per second.
pub(super) async fn limit_brokers(
    admin: &Admin,
    plan: &Plan,
    current: &[Reassignment],
    replicas: &BTreeMap<TopicPartition, Vec<i32>>,
    rate: i64,
) -> ToolResult<()> {
    let moves = throttle::moves(current, &plan.partitions, replicas);
    throttle::limit(admin, &moves, rate.unsigned_abs()).await.map_err(EarlyExit::of_future)?;
    print_line(&format!("The inter-broker throttle limit was set to {rate} B/s"));
    Ok(())
}

/// Throttles moves between a broker's log directories to `rate` bytes per second.
pub(super) async fn limit_directories(admin: &Admin, plan: &Plan, rate: i64) -> ToolResult<()> {
    let brokers: BTreeSet<i32> = plan.dirs.keys().map(|replica| replica.broker).collect();
    throttle::limit_directories(admin, brokers, rate).await.map_err(EarlyExit::of_future)?;
    print_line(&format!("The replica-alter-dir throttle limit was set to {rate} B/s"));
    Ok(())
}

/// Removes all throttles that may have been set for the plan.
pub(super) async fn clear(admin: &Admin, plan: &Plan) -> ToolResult<()> {
    let live = admin.describe_cluster().await.map_err(EarlyExit::of_future)?.brokers;
    let live = live.iter().filter(|node| !node.fenced).map(|node| node.id.to_wire());
    let of_plan = plan.partitions.iter().flat_map(|(_, replicas)| replicas).copied();
    let brokers: BTreeSet<i32> = live.chain(of_plan).collect();
    let mut brokers: Vec<i32> = brokers.into_iter().collect();
    hash_order_by(&mut brokers, 16, |id| id.cast_unsigned());
    let plural = |count: usize| if count == 1 { "" } else { "s" };
    let list = comma(brokers.iter().copied());
    print_line(&format!(
        "Clearing broker-level throttles on broker{} {list}",
        plural(brokers.len())
    ));
    throttle::clear_brokers(admin, brokers).await.map_err(EarlyExit::of_future)?;
    let mut topics: Vec<&str> = plan.topics().into_iter().collect();
    hash_order(&mut topics, 16, |topic| topic);
    let list = topics.join(",");
    print_line(&format!("Clearing topic-level throttles on topic{} {list}", plural(topics.len())));
    throttle::clear_topics(admin, topics).await.map_err(EarlyExit::of_future)
}
