//! Partition reassignment: planning replica placement, starting reassignments, and waiting for them.
//!
//! The client plans reassignments from the cluster metadata; the controller only validates them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_client::{Admin, ClientError, ClusterMetadata, TopicPartition};
use ottla_console::counted;
use ottla_console::throttle;
use ottla_types::NodeId;
use serde::Serialize;
use tokio::time::Instant;

use super::partly;
use crate::exit::{Exit, Failure};
use crate::output::{TableRow, list};
use crate::terminal::Terminal;

/// Maximum number of partitions in one reassignment request.
const REQUEST_MAX: usize = 1_000;
/// Interval at which ongoing reassignments are polled.
const PAUSE: Duration = Duration::from_millis(500);
/// How long a broker's metadata may lag behind the controller's after a reassignment completes.
const LAG: Duration = Duration::from_secs(5);

/// Chooses brokers for replicas, preferring a rack without another replica, then the broker with the fewest replicas.
#[derive(Debug)]
pub(super) struct Planner {
    brokers: BTreeMap<NodeId, Load>,
}

#[derive(Debug)]
struct Load {
    rack: Option<String>,
    replicas: usize,
}

impl Planner {
    /// Counts the replicas on each live broker.
    pub(super) fn new(metadata: &ClusterMetadata) -> Self {
        let load = |rack: &Option<String>| Load { rack: rack.clone(), replicas: 0 };
        let mut brokers: BTreeMap<NodeId, Load> =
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
    pub(super) fn without(&mut self, replicas: &[NodeId], leaving: NodeId) -> Option<Vec<NodeId>> {
        let chosen = self.choose(replicas, Some(leaving))?;
        let place = |id: &NodeId| if *id == leaving { chosen } else { *id };
        Some(replicas.iter().map(place).collect())
    }

    /// Grows or shrinks `replicas` to `factor`, keeping the first replica. Returns `None` if there are too few brokers.
    pub(super) fn resized(&mut self, replicas: &[NodeId], factor: usize) -> Option<Vec<NodeId>> {
        let mut replicas = replicas.to_vec();
        while replicas.len() < factor {
            replicas.push(self.choose(&replicas, None)?);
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

    fn choose(&mut self, taken: &[NodeId], leaving: Option<NodeId>) -> Option<NodeId> {
        let staying = taken.iter().filter(|id| Some(**id) != leaving);
        let racks: BTreeSet<&str> =
            staying.filter_map(|id| self.brokers.get(id)?.rack.as_deref()).collect();
        let free = self.brokers.iter().filter(|(id, _)| !taken.contains(id));
        let order = |(id, load): &(&NodeId, &Load)| {
            let again = load.rack.as_deref().is_some_and(|rack| racks.contains(rack));
            (again, load.replicas, **id)
        };
        let chosen = *free.min_by_key(order)?.0;
        if let Some(load) = self.brokers.get_mut(&chosen) {
            load.replicas += 1;
        }
        Some(chosen)
    }
}

/// A partition with its current and target replicas.
#[derive(Clone, Debug)]
pub(super) struct Move {
    pub(super) partition: TopicPartition,
    pub(super) from: Vec<NodeId>,
    pub(super) to: Vec<NodeId>,
}

/// How far to execute the reassignments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    /// Only print the plan: `--dry-run`.
    Planned,
    /// Start without waiting: `--no-wait`.
    Begun,
    /// Start and wait for completion.
    Done,
}

#[derive(Serialize)]
struct Row {
    topic: String,
    partition: u32,
    from: Vec<u32>,
    to: Vec<u32>,
    state: &'static str,
}

impl TableRow for Row {
    const HEADER: &'static [&'static str] = &["topic", "partition", "from", "to", "state"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.topic.clone(),
            self.partition.to_string(),
            list(&self.from),
            list(&self.to),
            self.state.to_owned(),
        ]
    }
}

/// Like [`carry_out`], with an optional replication throttle in bytes per second per broker.
pub(super) async fn carry_out_within(
    limit: Option<u64>,
    admin: &Admin,
    moves: &[Move],
    extent: Extent,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let limit = limit.filter(|_| extent != Extent::Planned && !moves.is_empty());
    let Some(rate) = limit else { return carry_out(admin, moves, extent, terminal).await };
    let raw = |ids: &[NodeId]| ids.iter().map(|id| id.to_wire()).collect::<Vec<_>>();
    let from = moves.iter().map(|one| (one.partition.clone(), raw(&one.from))).collect();
    let to: Vec<_> = moves.iter().map(|one| (one.partition.clone(), raw(&one.to))).collect();
    let current = admin.list_reassignments(None).await?;
    throttle::limit(admin, &throttle::moves(&current, &to, &from), rate).await?;
    if extent != Extent::Done {
        terminal
            .say("The throttle remains in place until you run `ottla partition throttle none`.");
        return carry_out(admin, moves, extent, terminal).await;
    }
    let exit = carry_out(admin, moves, extent, terminal).await?;
    // Keep the broker throttles while other reassignments are ongoing; they only affect replicas that a topic lists as
    // throttled.
    let topics: BTreeSet<&str> = moves.iter().map(|one| one.partition.topic.as_str()).collect();
    throttle::clear_topics(admin, topics).await?;
    if admin.list_reassignments(None).await?.is_empty() {
        let brokers = moves.iter().flat_map(|one| one.from.iter().chain(&one.to));
        let brokers: BTreeSet<i32> = brokers.map(|id| id.to_wire()).collect();
        throttle::clear_brokers(admin, brokers).await?;
    }
    Ok(exit)
}

/// Executes the reassignments as far as `extent` specifies, and prints the outcome of each.
async fn carry_out(
    admin: &Admin,
    moves: &[Move],
    extent: Extent,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let mut states = BTreeMap::new();
    let mut failures = Vec::new();
    if extent != Extent::Planned {
        for part in moves.chunks(REQUEST_MAX) {
            let targets: Vec<_> =
                part.iter().map(|one| (one.partition.clone(), Some(one.to.clone()))).collect();
            for (partition, result) in admin.alter_reassignments(&targets, true).await? {
                match result {
                    Ok(()) => drop(states.insert(partition, "begun")),
                    Err(refusal) => {
                        states.insert(partition, "refused");
                        failures.push(Failure::from(refusal));
                    }
                }
            }
        }
    }
    if extent == Extent::Done {
        let begun = states.iter().filter(|(_, state)| **state == "begun");
        let begun: BTreeSet<TopicPartition> = begun.map(|(one, _)| one.clone()).collect();
        wait(admin, &begun, terminal).await?;
        failures.extend(settle(admin, moves, &mut states).await?);
    }
    let rows = moves.iter().map(|one| Row {
        topic: one.partition.topic.clone(),
        partition: one.partition.partition.0,
        from: one.from.iter().map(|id| id.0).collect(),
        to: one.to.iter().map(|id| id.0).collect(),
        state: states.get(&one.partition).copied().unwrap_or("planned"),
    });
    terminal.print(&rows.collect::<Vec<_>>())?;
    Ok(partly(terminal, moves.len(), failures))
}

/// Waits until none of these partitions is being reassigned.
async fn wait(
    admin: &Admin,
    partitions: &BTreeSet<TopicPartition>,
    terminal: Terminal,
) -> Result<(), Failure> {
    let bar = terminal.progress(
        partitions.len() as u64,
        "{wide_bar} {pos} of {len} partitions reassigned, {elapsed}; Ctrl-C only stops waiting",
    );
    let patience = admin.client().options().api_timeout;
    let mut heard = Instant::now();
    loop {
        match admin.list_reassignments(None).await {
            Ok(moving) => {
                heard = Instant::now();
                let left = moving.iter().filter(|one| partitions.contains(&one.partition)).count();
                bar.set_position((partitions.len() - left) as u64);
                if left == 0 {
                    bar.finish_and_clear();
                    return Ok(());
                }
            }
            // Keep waiting through a broker or controller restart; the reassignments continue.
            Err(error) if is_passing(&error) && heard.elapsed() < patience => {}
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn is_passing(error: &ClientError) -> bool {
    error.is_retriable() || error.is_connection()
}

/// Determines the outcome of each reassignment: it is done if the partition has the target replicas; otherwise another
/// client cancelled or changed it. Retries briefly, because the broker's metadata may lag behind the controller.
async fn settle(
    admin: &Admin,
    moves: &[Move],
    states: &mut BTreeMap<TopicPartition, &'static str>,
) -> Result<Vec<Failure>, Failure> {
    let begun = moves.iter().filter(|one| states.get(&one.partition) == Some(&"begun"));
    let mut left: Vec<&Move> = begun.collect();
    states.extend(left.iter().map(|one| (one.partition.clone(), "done")));
    let ended = Instant::now();
    loop {
        let metadata = admin.client().metadata(None, false).await?;
        left.retain(|one| {
            let topic = metadata.topic(&one.partition.topic);
            let mut partitions = topic.iter().flat_map(|topic| &topic.partitions);
            let found = partitions.find(|it| it.index == one.partition.partition);
            found.is_none_or(|found| found.replicas != one.to)
        });
        if left.is_empty() || LAG < ended.elapsed() {
            break;
        }
        tokio::time::sleep(PAUSE).await;
    }
    let mut failures = Vec::new();
    for one in left {
        states.insert(one.partition.clone(), "given up");
        let message = format!(
            "{} was not reassigned: another client cancelled or changed the reassignment",
            one.partition
        );
        failures.push(Failure::new(Exit::Failed, message));
    }
    Ok(failures)
}

/// Prints the number of reassignments before they start.
pub(super) fn announce(terminal: Terminal, moves: &[Move]) {
    match moves.len() {
        0 => terminal.say("Nothing to reassign."),
        count => terminal.say(format!("Reassigning {}.", counted(count, "partition"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a planner from brokers written as `id@rack=replicas`.
    fn planner(text: &str) -> Planner {
        let broker = |word: &str| {
            let (name, replicas) = word.split_once('=').unwrap();
            let (id, rack) = name.split_once('@').unwrap_or((name, ""));
            let rack = Some(rack.to_owned()).filter(|rack| !rack.is_empty());
            (NodeId(id.parse().unwrap()), Load { rack, replicas: replicas.parse().unwrap() })
        };
        Planner { brokers: text.split(' ').map(broker).collect() }
    }

    fn ids(ids: &[u32]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn a_replica_goes_to_the_emptiest_broker_of_a_new_rack() {
        let mut planner = planner("1@a=5 2@b=5 3@b=0 4@c=3 5@c=4");
        assert_eq!(planner.without(&ids(&[1, 2]), NodeId(1)), Some(ids(&[4, 2])));
        assert_eq!(
            planner.without(&ids(&[2, 1]), NodeId(1)),
            Some(ids(&[2, 4])),
            "4 and 5 are tied"
        );
        assert_eq!(planner.without(&ids(&[2, 1]), NodeId(1)), Some(ids(&[2, 5])));
    }

    #[test]
    fn without_racks_only_the_number_counts() {
        let mut planner = planner("1=2 2=2 3=1 4=0");
        let placed: Vec<_> =
            (0..3).map(|_| planner.without(&ids(&[1, 2]), NodeId(1)).unwrap()[0].0).collect();
        assert_eq!(placed, [4, 3, 4]);
        assert_eq!(planner.without(&ids(&[1, 2, 3, 4]), NodeId(1)), None);
    }

    #[test]
    fn more_and_fewer_replicas() {
        let mut planner = planner("1=9 2=5 3=7 4=0");
        assert_eq!(planner.resized(&ids(&[1, 2]), 3), Some(ids(&[1, 2, 4])));
        assert_eq!(planner.resized(&ids(&[1, 2, 3]), 2), Some(ids(&[1, 2])));
        assert_eq!(planner.resized(&ids(&[1, 2, 9]), 2), Some(ids(&[1, 2])), "9 is down");
        assert_eq!(planner.resized(&ids(&[1, 2, 3]), 0), Some(ids(&[1])));
        assert_eq!(planner.resized(&ids(&[1]), 5), None);
    }
}
