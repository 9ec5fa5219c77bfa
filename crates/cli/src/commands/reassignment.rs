//! Partition reassignment: planning replica placement, starting reassignments, and waiting for them.
//!
//! The client plans reassignments from the cluster metadata; the controller only validates them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_cli_support::pluralize;
use ottla_cli_support::throttle;
use ottla_client::{Admin, ClientError, ClusterMetadata, TopicPartition};
use ottla_types::NodeId;
use serde::Serialize;
use tokio::time::Instant;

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

/// Chooses brokers for new replicas. Prefers racks that have no replica of the partition yet, and then the broker with
/// the fewest replicas.
#[derive(Debug)]
pub(super) struct PlacementPlanner {
    brokers: BTreeMap<NodeId, BrokerLoad>,
}

#[derive(Debug)]
struct BrokerLoad {
    rack: Option<String>,
    replicas: usize,
}

impl PlacementPlanner {
    /// Counts the replicas on each live broker.
    pub(super) fn new(metadata: &ClusterMetadata) -> Self {
        let load = |rack: &Option<String>| BrokerLoad { rack: rack.clone(), replicas: 0 };
        let mut brokers: BTreeMap<NodeId, BrokerLoad> =
            metadata.brokers.iter().map(|node| (node.id, load(&node.rack))).collect();
        let partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
        for id in partitions.flat_map(|partition| &partition.replicas) {
            if let Some(broker) = brokers.get_mut(id) {
                broker.replicas += 1;
            }
        }
        Self { brokers }
    }

    /// Returns `replicas` with `leaving` replaced by another broker, or `None` if no broker is available.
    pub(super) fn replace_broker(
        &mut self,
        replicas: &[NodeId],
        leaving: NodeId,
    ) -> Option<Vec<NodeId>> {
        let chosen = self.assign_next_broker(replicas, Some(leaving))?;
        let substitute = |id: &NodeId| if *id == leaving { chosen } else { *id };
        Some(replicas.iter().map(substitute).collect())
    }

    /// Grows or shrinks `replicas` to `factor`, keeping the first replica. Returns `None` if there are too few brokers.
    pub(super) fn resize(&mut self, replicas: &[NodeId], factor: usize) -> Option<Vec<NodeId>> {
        let mut replicas = replicas.to_vec();
        while replicas.len() < factor {
            replicas.push(self.assign_next_broker(&replicas, None)?);
        }
        while factor.max(1) < replicas.len() {
            // Remove replicas on brokers that are down first, then the replica on the broker with the most replicas.
            let load = |id: &NodeId| self.brokers.get(id).map_or(usize::MAX, |load| load.replicas);
            let (at, id) =
                replicas.iter().copied().enumerate().skip(1).max_by_key(|(_, id)| load(id))?;
            replicas.remove(at);
            if let Some(load) = self.brokers.get_mut(&id) {
                load.replicas = load.replicas.saturating_sub(1);
            }
        }
        Some(replicas)
    }

    fn assign_next_broker(
        &mut self,
        current: &[NodeId],
        leaving: Option<NodeId>,
    ) -> Option<NodeId> {
        let staying = current.iter().filter(|id| Some(**id) != leaving);
        let racks: BTreeSet<&str> =
            staying.filter_map(|id| self.brokers.get(id)?.rack.as_deref()).collect();
        let candidates = self.brokers.iter().filter(|(id, _)| !current.contains(id));
        let order = |(id, load): &(&NodeId, &BrokerLoad)| {
            let shares_rack = load.rack.as_deref().is_some_and(|rack| racks.contains(rack));
            (shares_rack, load.replicas, **id)
        };
        let chosen = *candidates.min_by_key(order)?.0;
        if let Some(load) = self.brokers.get_mut(&chosen) {
            load.replicas += 1;
        }
        Some(chosen)
    }
}

/// A partition with its current and target replicas.
#[derive(Clone, Debug)]
pub(super) struct PlannedReassignment {
    pub(super) partition: TopicPartition,
    pub(super) from: Vec<NodeId>,
    pub(super) to: Vec<NodeId>,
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

/// Like [`execute`], but first applies `max_rate` (bytes per second per broker) as a replication throttle.
pub(super) async fn execute_throttled(
    max_rate: Option<u64>,
    admin: &Admin,
    plan: &[PlannedReassignment],
    mode: ExecutionMode,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let max_rate = max_rate.filter(|_| mode != ExecutionMode::DryRun && !plan.is_empty());
    let Some(rate) = max_rate else { return execute(admin, plan, mode, terminal).await };
    let raw = |ids: &[NodeId]| ids.iter().map(|id| id.to_wire()).collect::<Vec<_>>();
    let from = plan.iter().map(|entry| (entry.partition.clone(), raw(&entry.from))).collect();
    let to: Vec<_> = plan.iter().map(|entry| (entry.partition.clone(), raw(&entry.to))).collect();
    let current = admin.list_reassignments(None).await?;
    throttle::apply(admin, &throttle::merge_moves(&current, &to, &from), rate).await?;
    if mode != ExecutionMode::Wait {
        terminal
            .info("The throttle remains in place until you run `ottla partition throttle none`.");
        return execute(admin, plan, mode, terminal).await;
    }
    let exit = execute(admin, plan, mode, terminal).await?;
    // Clear these topics' throttled replica lists. Clear the brokers' throttle rates only if no other reassignment is
    // running; a leftover rate is harmless, because it applies only to listed replicas.
    let topics: BTreeSet<&str> = plan.iter().map(|entry| entry.partition.topic.as_str()).collect();
    throttle::clear_topic_throttles(admin, topics).await?;
    if admin.list_reassignments(None).await?.is_empty() {
        let brokers = plan.iter().flat_map(|entry| entry.from.iter().chain(&entry.to));
        let brokers: BTreeSet<i32> = brokers.map(|id| id.to_wire()).collect();
        throttle::clear_broker_throttles(admin, brokers).await?;
    }
    Ok(exit)
}

/// Executes the reassignments according to `mode`, and prints the outcome of each.
async fn execute(
    admin: &Admin,
    plan: &[PlannedReassignment],
    mode: ExecutionMode,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let mut states = BTreeMap::new();
    let mut failures = Vec::new();
    if mode != ExecutionMode::DryRun && !plan.is_empty() {
        terminal.info(format!("Reassigning {}.", pluralize(plan.len(), "partition")));
        for chunk in plan.chunks(MAX_PARTITIONS_PER_REQUEST) {
            let targets: Vec<_> = chunk
                .iter()
                .map(|entry| (entry.partition.clone(), Some(entry.to.clone())))
                .collect();
            for (partition, result) in admin.alter_reassignments(&targets, true).await? {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a planner from brokers written as `id@rack=replicas`.
    fn planner(text: &str) -> PlacementPlanner {
        let broker = |word: &str| {
            let (name, replicas) = word.split_once('=').unwrap();
            let (id, rack) = name.split_once('@').unwrap_or((name, ""));
            let rack = Some(rack.to_owned()).filter(|rack| !rack.is_empty());
            (NodeId(id.parse().unwrap()), BrokerLoad { rack, replicas: replicas.parse().unwrap() })
        };
        PlacementPlanner { brokers: text.split(' ').map(broker).collect() }
    }

    fn ids(ids: &[u32]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn replacement_prefers_least_loaded_broker_in_unused_rack() {
        let mut planner = planner("1@a=5 2@b=5 3@b=0 4@c=3 5@c=4");
        assert_eq!(planner.replace_broker(&ids(&[1, 2]), NodeId(1)), Some(ids(&[4, 2])));
        assert_eq!(
            planner.replace_broker(&ids(&[2, 1]), NodeId(1)),
            Some(ids(&[2, 4])),
            "4 and 5 are tied"
        );
        assert_eq!(planner.replace_broker(&ids(&[2, 1]), NodeId(1)), Some(ids(&[2, 5])));
    }

    #[test]
    fn replacement_without_racks_balances_replica_counts() {
        let mut planner = planner("1=2 2=2 3=1 4=0");
        let placed: Vec<_> = (0..3)
            .map(|_| planner.replace_broker(&ids(&[1, 2]), NodeId(1)).unwrap()[0].0)
            .collect();
        assert_eq!(placed, [4, 3, 4]);
        assert_eq!(planner.replace_broker(&ids(&[1, 2, 3, 4]), NodeId(1)), None);
    }

    #[test]
    fn resize_adds_and_removes_replicas_by_load() {
        let mut planner = planner("1=9 2=5 3=7 4=0");
        assert_eq!(planner.resize(&ids(&[1, 2]), 3), Some(ids(&[1, 2, 4])));
        assert_eq!(planner.resize(&ids(&[1, 2, 3]), 2), Some(ids(&[1, 2])));
        assert_eq!(planner.resize(&ids(&[1, 2, 9]), 2), Some(ids(&[1, 2])), "9 is down");
        assert_eq!(planner.resize(&ids(&[1, 2, 3]), 0), Some(ids(&[1])));
        assert_eq!(planner.resize(&ids(&[1]), 5), None);
    }
}
