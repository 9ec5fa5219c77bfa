//! Partition reassignment: reading the current assignments, starting reassignments, and waiting for them.
//!
//! The client plans reassignments from the cluster metadata; the controller only validates them.

pub(super) mod cordon;
pub(super) mod placement;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_cli_support::pluralize;
use ottla_cli_support::throttle;
use ottla_client::{Admin, ClientError, ClusterMetadata, PartitionOutcome, TopicPartition};
use ottla_net::CallError;
use ottla_types::NodeId;
use serde::Serialize;
use tokio::time::Instant;

use self::placement::{Assignment, PlannedReassignment};
use super::partition::fetch_reassignments;
use super::report_failures;
use crate::exit::{Exit, Failure};
use crate::output::{TableRow, format_list};
use crate::terminal::Terminal;

/// Maximum number of partitions in one reassignment request.
const MAX_PARTITIONS_PER_REQUEST: usize = 1_000;
/// Interval at which ongoing reassignments are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a broker's metadata may lag behind the controller's after a reassignment completes.
const MAX_METADATA_LAG: Duration = Duration::from_secs(5);

/// How to execute a plan.
#[derive(Clone, Copy, Debug)]
pub(super) struct ExecutionOptions {
    pub(super) mode: ExecutionMode,
    /// Replication throttle, in bytes per second per broker.
    pub(super) max_rate: Option<u64>,
    /// If false, the controller rejects a target that changes the replication factor (KIP-860). That protects against a
    /// plan made from stale metadata.
    pub(super) allow_factor_change: bool,
}

/// Whether to start the reassignments, and whether to wait for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExecutionMode {
    /// Only print the plan: `--dry-run`.
    DryRun,
    /// Start without waiting: `--no-wait`.
    NoWait,
    /// Start and wait for completion.
    Wait,
}

#[derive(Serialize)]
struct ReassignmentRow {
    topic: String,
    partition: u32,
    from: Vec<u32>,
    to: Vec<u32>,
    state: &'static str,
}

impl TableRow for ReassignmentRow {
    const HEADER: &'static [&'static str] = &["topic", "partition", "from", "to", "state"];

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
        ]
    }
}

/// Fetches the cluster metadata, and the assignments of all its partitions.
pub(super) async fn fetch_assignments(
    admin: &Admin,
) -> Result<(ClusterMetadata, Vec<Assignment>), Failure> {
    // During a reassignment, the metadata lists both the old and the new replicas. List the reassignments first, to
    // recognize one that completes between the two requests.
    let running = fetch_reassignments(admin).await?;
    let metadata = admin.client().metadata(None, false).await?;
    let without = |replicas: &[NodeId], excluded: &[NodeId]| -> Vec<NodeId> {
        replicas.iter().copied().filter(|id| !excluded.contains(id)).collect()
    };
    let mut assignments = Vec::new();
    for topic in &metadata.topics {
        for state in &topic.partitions {
            let partition = TopicPartition::new(topic.name.as_str(), state.index);
            let (original, target) = match running.get(&partition) {
                Some(moving) => (
                    without(&moving.replicas, &moving.adding),
                    without(&moving.replicas, &moving.removing),
                ),
                None => (state.replicas.clone(), state.replicas.clone()),
            };
            assignments.push(Assignment { partition, original, target });
        }
    }
    Ok((metadata, assignments))
}

/// Like [`execute`], but first applies the replication throttle, if there is one.
pub(super) async fn execute_throttled(
    admin: &Admin,
    plan: &[PlannedReassignment],
    options: ExecutionOptions,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let mode = options.mode;
    let max_rate = options.max_rate.filter(|_| mode != ExecutionMode::DryRun && !plan.is_empty());
    let Some(rate) = max_rate else { return execute(admin, plan, options, terminal).await };
    let raw = |ids: &[NodeId]| ids.iter().map(|id| id.to_wire()).collect::<Vec<_>>();
    let from = plan.iter().map(|entry| (entry.partition.clone(), raw(&entry.from))).collect();
    let to: Vec<_> = plan.iter().map(|entry| (entry.partition.clone(), raw(&entry.to))).collect();
    let current = admin.list_reassignments(None).await?;
    apply_throttle(admin, &throttle::merge_moves(&current, &to, &from), rate, terminal).await?;
    if mode != ExecutionMode::Wait {
        terminal
            .info("The throttle remains in place until you run `ottla partition throttle none`.");
        return execute(admin, plan, options, terminal).await;
    }
    let exit = execute(admin, plan, options, terminal).await?;
    // Clear these topics' throttled replica lists. Clear the brokers' throttle rates only if no other reassignment is
    // running; a leftover rate is harmless, because it applies only to listed replicas.
    let topics: BTreeSet<&str> = plan.iter().map(|entry| entry.partition.topic.as_str()).collect();
    throttle::clear_topic_throttles(admin, topics).await?;
    if admin.list_reassignments(None).await?.is_empty() {
        let brokers = plan.iter().flat_map(|entry| entry.from.iter().chain(&entry.to));
        let brokers: BTreeSet<i32> = brokers.map(|id| id.to_wire()).collect();
        let brokers = retain_live_brokers(admin, brokers, terminal).await?;
        throttle::clear_broker_throttles(admin, brokers).await?;
    }
    Ok(exit)
}

/// Throttles these reassignments on the brokers that are live.
pub(super) async fn apply_throttle(
    admin: &Admin,
    moves: &throttle::MoveMap,
    rate: u64,
    terminal: Terminal,
) -> Result<(), Failure> {
    let brokers = retain_live_brokers(admin, throttle::involved_brokers(moves), terminal).await?;
    Ok(throttle::apply_to_brokers(admin, moves, rate, brokers).await?)
}

/// Leaves out the brokers that are down, with a warning: a broker's throttle rates can only be altered through it.
pub(super) async fn retain_live_brokers(
    admin: &Admin,
    brokers: BTreeSet<i32>,
    terminal: Terminal,
) -> Result<BTreeSet<i32>, Failure> {
    let nodes = admin.describe_cluster().await?.brokers;
    let live: BTreeSet<i32> =
        nodes.iter().filter(|node| !node.fenced).map(|node| node.id.to_wire()).collect();
    for id in brokers.difference(&live) {
        terminal.warn(format!("broker {id} is down, so its throttle rates are unchanged"));
    }
    Ok(brokers.intersection(&live).copied().collect())
}

/// Executes the reassignments according to `options`, and prints the outcome of each.
async fn execute(
    admin: &Admin,
    plan: &[PlannedReassignment],
    options: ExecutionOptions,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let mode = options.mode;
    let (running, new): (Vec<&PlannedReassignment>, Vec<&PlannedReassignment>) =
        plan.iter().partition(|entry| entry.is_running);
    let mut states: BTreeMap<TopicPartition, &'static str> =
        running.iter().map(|entry| (entry.partition.clone(), "begun")).collect();
    let mut failures = Vec::new();
    if !running.is_empty() {
        terminal.info(format!("{} already in progress.", pluralize(running.len(), "reassignment")));
    }
    if mode != ExecutionMode::DryRun && !new.is_empty() {
        terminal.info(format!("Reassigning {}.", pluralize(new.len(), "partition")));
        for chunk in new.chunks(MAX_PARTITIONS_PER_REQUEST) {
            let targets: Vec<_> = chunk
                .iter()
                .map(|entry| (entry.partition.clone(), Some(entry.to.clone())))
                .collect();
            for (partition, result) in submit(admin, &targets, options.allow_factor_change).await? {
                match result {
                    Ok(()) => drop(states.insert(partition, "begun")),
                    Err(rejection) => {
                        states.insert(partition, "refused");
                        failures.push(Failure::from(rejection));
                    }
                }
            }
        }
    }
    if mode == ExecutionMode::Wait {
        let started = states.iter().filter(|(_, state)| **state == "begun");
        let started: BTreeSet<TopicPartition> = started.map(|(entry, _)| entry.clone()).collect();
        wait_for_completion(admin, &started, terminal).await?;
        failures.extend(verify_outcomes(admin, plan, &mut states).await?);
    }
    let rows = plan.iter().map(|entry| ReassignmentRow {
        topic: entry.partition.topic.clone(),
        partition: entry.partition.partition.0,
        from: entry.from.iter().map(|id| id.0).collect(),
        to: entry.to.iter().map(|id| id.0).collect(),
        state: states.get(&entry.partition).copied().unwrap_or("planned"),
    });
    terminal.print_rows(rows.collect::<Vec<_>>(), "Nothing to reassign.")?;
    Ok(report_failures(terminal, plan.len(), failures))
}

async fn submit(
    admin: &Admin,
    targets: &[(TopicPartition, Option<Vec<NodeId>>)],
    allow_factor_change: bool,
) -> Result<Vec<PartitionOutcome>, ClientError> {
    match admin.alter_reassignments(targets, allow_factor_change).await {
        // Version 0 of the request cannot forbid a change of the replication factor. Nothing was sent.
        Err(ClientError::Call(CallError::Encode(_))) if !allow_factor_change => {
            admin.alter_reassignments(targets, true).await
        }
        other => other,
    }
}

/// Waits until none of these partitions is being reassigned.
async fn wait_for_completion(
    admin: &Admin,
    partitions: &BTreeSet<TopicPartition>,
    terminal: Terminal,
) -> Result<(), Failure> {
    let bar = terminal.progress_bar(
        partitions.len() as u64,
        "{wide_bar} {pos} of {len} partitions reassigned, {elapsed}; Ctrl-C only stops waiting",
    );
    let timeout = admin.client().options().api_timeout;
    let mut last_response = Instant::now();
    loop {
        match admin.list_reassignments(None).await {
            Ok(ongoing) => {
                last_response = Instant::now();
                let remaining =
                    ongoing.iter().filter(|entry| partitions.contains(&entry.partition)).count();
                bar.set_position((partitions.len() - remaining) as u64);
                if remaining == 0 {
                    bar.finish_and_clear();
                    return Ok(());
                }
            }
            // Keep waiting through a broker or controller restart; the reassignments continue.
            Err(error) if is_transient(&error) && last_response.elapsed() < timeout => {}
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn is_transient(error: &ClientError) -> bool {
    error.is_retriable() || error.is_connection_failure()
}

/// Determines the outcome of each reassignment: it is done if the partition has the target replicas; otherwise another
/// client cancelled or changed it. Retries briefly, because the broker's metadata may lag behind the controller.
async fn verify_outcomes(
    admin: &Admin,
    plan: &[PlannedReassignment],
    states: &mut BTreeMap<TopicPartition, &'static str>,
) -> Result<Vec<Failure>, Failure> {
    let started = plan.iter().filter(|entry| states.get(&entry.partition) == Some(&"begun"));
    let mut remaining: Vec<&PlannedReassignment> = started.collect();
    states.extend(remaining.iter().map(|entry| (entry.partition.clone(), "done")));
    let completed_at = Instant::now();
    loop {
        let metadata = admin.client().metadata(None, false).await?;
        remaining.retain(|entry| {
            let topic = metadata.topic(&entry.partition.topic);
            let found = topic.and_then(|topic| topic.partition(entry.partition.partition));
            found.is_none_or(|found| found.replicas != entry.to)
        });
        if remaining.is_empty() || MAX_METADATA_LAG < completed_at.elapsed() {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let mut failures = Vec::new();
    for entry in remaining {
        states.insert(entry.partition.clone(), "given up");
        let message = format!(
            "{} was not reassigned: another client cancelled or changed the reassignment",
            entry.partition
        );
        failures.push(Failure::new(Exit::Failed, message));
    }
    Ok(failures)
}
