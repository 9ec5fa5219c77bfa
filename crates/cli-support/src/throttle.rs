//! Replication throttles for reassignments (KIP-73): each topic's throttled replicas, and the rate at which each broker
//! may send and fetch data for them.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::{
    Admin, AlterOp, ClientError, ConfigAlteration, ConfigResource, Reassignment, ResourceType,
    TopicPartition,
};

const TOPIC_THROTTLE_KEYS: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];
const BROKER_THROTTLE_KEYS: [&str; 2] =
    ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];
/// The config that throttles moves between a broker's log directories.
const LOG_DIR_THROTTLE_KEY: &str = "replica.alter.log.dirs.io.max.bytes.per.second";

/// The source and destination brokers of one partition's reassignment.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PartitionMove {
    sources: BTreeSet<i32>,
    destinations: BTreeSet<i32>,
}

/// The source and destination brokers of each partition being reassigned.
pub type MoveMap = BTreeMap<TopicPartition, PartitionMove>;

/// Combines the ongoing reassignments (`current`) with the `proposed` ones; `replicas` is the present assignment.
pub fn merge_moves(
    current: &[Reassignment],
    proposed: &[(TopicPartition, Vec<i32>)],
    replicas: &BTreeMap<TopicPartition, Vec<i32>>,
) -> MoveMap {
    let mut moves: MoveMap = current
        .iter()
        .map(|moving| {
            let destinations: BTreeSet<i32> = moving.adding.iter().map(|id| id.to_wire()).collect();
            let all = moving.replicas.iter().map(|id| id.to_wire());
            let sources = all.filter(|id| !destinations.contains(id)).collect();
            (moving.partition.clone(), PartitionMove { sources, destinations })
        })
        .collect();
    for (partition, target) in proposed {
        let sources = match moves.remove(partition) {
            Some(moving) => moving.sources,
            None => replicas.get(partition).into_iter().flatten().copied().collect(),
        };
        let destinations = target.iter().copied().filter(|id| !sources.contains(id)).collect();
        moves.insert(partition.clone(), PartitionMove { sources, destinations });
    }
    moves
}

/// Each topic's throttled replicas as `partition:broker,...`; `side` selects the source or the destination brokers.
fn throttled_replicas(
    moves: &MoveMap,
    side: fn(&PartitionMove) -> &BTreeSet<i32>,
) -> BTreeMap<&str, String> {
    let mut topics: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for (partition, moving) in moves {
        let entries = side(moving).iter().map(|broker| format!("{}:{broker}", partition.partition));
        topics.entry(&partition.topic).or_default().extend(entries);
    }
    let join = |entries: BTreeSet<String>| entries.into_iter().collect::<Vec<_>>().join(",");
    topics.into_iter().map(|(topic, entries)| (topic, join(entries))).collect()
}

/// Throttles these reassignments to `rate` bytes per second per broker.
///
/// # Errors
/// Fails if a topic or broker config cannot be altered.
pub async fn apply(admin: &Admin, moves: &MoveMap, rate: u64) -> Result<(), ClientError> {
    let leaders = throttled_replicas(moves, |moving| &moving.sources);
    let followers = throttled_replicas(moves, |moving| &moving.destinations);
    for (topic, leader_replicas) in leaders {
        let follower_replicas = followers.get(topic).cloned().unwrap_or_default();
        let values = TOPIC_THROTTLE_KEYS.into_iter().zip([leader_replicas, follower_replicas]);
        let changes: Vec<_> = values.map(|(name, value)| set(name, value)).collect();
        alter(admin, ResourceType::Topic, topic, &changes).await?;
    }
    let changes = BROKER_THROTTLE_KEYS.map(|name| set(name, rate.to_string()));
    let involved =
        moves.values().flat_map(|moving| moving.sources.iter().chain(&moving.destinations));
    for broker in BTreeSet::from_iter(involved) {
        alter(admin, ResourceType::Broker, &broker.to_string(), &changes).await?;
    }
    Ok(())
}

/// Throttles moves between the log directories of these brokers to `rate` bytes per second.
///
/// # Errors
/// Fails if a broker config cannot be altered.
pub async fn apply_to_log_dirs(
    admin: &Admin,
    brokers: impl IntoIterator<Item = i32>,
    rate: i64,
) -> Result<(), ClientError> {
    let changes = [set(LOG_DIR_THROTTLE_KEY, rate.to_string())];
    for broker in brokers {
        alter(admin, ResourceType::Broker, &broker.to_string(), &changes).await?;
    }
    Ok(())
}

/// Removes all throttles from these brokers, including the log directory throttle.
///
/// # Errors
/// Fails if a broker config cannot be altered.
pub async fn clear_broker_throttles(
    admin: &Admin,
    brokers: impl IntoIterator<Item = i32>,
) -> Result<(), ClientError> {
    let changes: Vec<_> =
        BROKER_THROTTLE_KEYS.into_iter().chain([LOG_DIR_THROTTLE_KEY]).map(unset).collect();
    for broker in brokers {
        alter(admin, ResourceType::Broker, &broker.to_string(), &changes).await?;
    }
    Ok(())
}

/// Clears the throttled replica lists of these topics.
///
/// # Errors
/// Fails if a topic config cannot be altered.
pub async fn clear_topic_throttles(
    admin: &Admin,
    topics: impl IntoIterator<Item = &str>,
) -> Result<(), ClientError> {
    let changes = TOPIC_THROTTLE_KEYS.map(unset);
    for topic in topics {
        alter(admin, ResourceType::Topic, topic, &changes).await?;
    }
    Ok(())
}

fn set(name: &str, value: String) -> ConfigAlteration {
    ConfigAlteration { name: name.to_owned(), op: AlterOp::Set, value: Some(value) }
}

fn unset(name: &str) -> ConfigAlteration {
    ConfigAlteration { name: name.to_owned(), op: AlterOp::Delete, value: None }
}

async fn alter(
    admin: &Admin,
    kind: ResourceType,
    name: &str,
    changes: &[ConfigAlteration],
) -> Result<(), ClientError> {
    admin.alter_configs(&ConfigResource::new(kind, name), changes, false).await
}

#[cfg(test)]
mod tests {
    use ottla_types::PartitionIndex;

    use super::*;

    #[test]
    fn sources_get_leader_throttle_and_destinations_follower_throttle() {
        let at = |index| TopicPartition::new("t", PartitionIndex(index));
        let replicas = BTreeMap::from([(at(0), vec![1, 2]), (at(1), vec![2, 3])]);
        let proposed = [(at(0), vec![1, 4]), (at(1), vec![3, 2])];
        let moves = merge_moves(&[], &proposed, &replicas);
        let entries = |ends| throttled_replicas(&moves, ends).remove("t").unwrap();
        assert_eq!(entries(|moving| &moving.sources), "0:1,0:2,1:2,1:3");
        assert_eq!(entries(|moving| &moving.destinations), "0:4");
    }
}
