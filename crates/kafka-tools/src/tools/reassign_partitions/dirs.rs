//! Looks up replicas' log directories, and moves replicas between log directories.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use ottla_client::{Admin, TopicPartition};
use ottla_types::{ErrorCode, NodeId};
use tokio::time::Instant;

use super::plan::Replica;
use super::{comma_separated, command_failed, unprefixed_error};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::output::print_line;

/// Backoff before retrying a log directory move for a replica that the broker does not host yet.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// A replica's current log directory, and the directory it is moving to.
#[derive(Clone, Debug, Default)]
struct ReplicaLocation {
    current: Option<String>,
    future: Option<String>,
}

async fn describe_replica_locations(
    admin: &Admin,
    replicas: &BTreeSet<Replica>,
) -> ToolResult<BTreeMap<Replica, ReplicaLocation>> {
    let mut locations: BTreeMap<Replica, ReplicaLocation> =
        replicas.iter().map(|replica| (replica.clone(), ReplicaLocation::default())).collect();
    let brokers: BTreeSet<i32> = replicas.iter().map(|replica| replica.broker).collect();
    for broker in brokers {
        let Some(node) = NodeId::from_wire(broker) else { continue };
        for dir in admin.describe_log_dirs(node).await.map_err(EarlyExit::execution_exception)? {
            for entry in dir.replicas {
                let partition = TopicPartition::new(entry.topic, entry.partition);
                let Some(location) = locations.get_mut(&Replica { broker, partition }) else {
                    continue;
                };
                let slot =
                    if entry.is_future { &mut location.future } else { &mut location.current };
                *slot = Some(dir.path.clone());
            }
        }
    }
    Ok(locations)
}

/// The current log directory of each of these replicas that exists.
pub(super) async fn current_dirs(
    admin: &Admin,
    replicas: &BTreeSet<Replica>,
) -> ToolResult<BTreeMap<Replica, String>> {
    let locations = describe_replica_locations(admin, replicas).await?;
    Ok(locations
        .into_iter()
        .filter_map(|(replica, location)| Some((replica, location.current?)))
        .collect())
}

/// Prints the status of the moves to these directories; returns whether any is in progress.
pub(super) async fn print_move_statuses(
    admin: &Admin,
    targets: &BTreeMap<Replica, String>,
) -> ToolResult<bool> {
    let locations = describe_replica_locations(admin, &targets.keys().cloned().collect()).await?;
    let mut any_moving = false;
    let lines = targets.iter().map(|(replica, target)| {
        let location = locations.get(replica).cloned().unwrap_or_default();
        any_moving |= location.current.is_some() && location.future.is_some();
        move_status(replica, target, &location)
    });
    let lines: Vec<String> = lines.collect();
    print_line(&lines.join("\n"));
    Ok(any_moving)
}

fn move_status(replica: &Replica, target: &str, location: &ReplicaLocation) -> String {
    let partition = &replica.partition;
    let broker = replica.broker;
    match (&location.current, &location.future) {
        (None, _) => format!(
            "Partition {partition} is not found in any live log dir on broker {broker}. There is likely \
             an offline log directory on the broker."
        ),
        (Some(current), None) if Path::new(current) == Path::new(target) => {
            format!("Reassignment of replica {replica} completed successfully.")
        }
        (Some(current), None) => format!(
            "Partition {partition} on broker {broker} is not being moved from log dir {current} to \
             {target}."
        ),
        (Some(_), Some(future)) if Path::new(future) == Path::new(target) => {
            format!("Reassignment of replica {replica} is still in progress.")
        }
        (Some(_), Some(future)) => format!(
            "Partition {partition} on broker {broker} is being moved to log dir {future} instead of \
             {target}."
        ),
    }
}

/// For each replica in `targets` with a move in progress, the log directory that it is moving from.
pub(super) async fn active_move_sources(
    admin: &Admin,
    targets: &BTreeMap<Replica, String>,
) -> ToolResult<BTreeMap<Replica, String>> {
    let locations = describe_replica_locations(admin, &targets.keys().cloned().collect()).await?;
    let sources = locations
        .into_iter()
        .filter_map(|(replica, location)| Some((replica, location.future.and(location.current)?)));
    Ok(sources.collect())
}

/// Starts the log directory moves. If a broker does not host a replica yet, retries that move until `timeout`.
pub(super) async fn start_moves(
    admin: &Admin,
    mut targets: BTreeMap<Replica, String>,
    timeout: Duration,
) -> ToolResult<()> {
    let deadline = Instant::now() + timeout;
    loop {
        let started = request_moves(admin, &targets).await?;
        for replica in &started {
            if let Some(dir) = targets.remove(replica) {
                let partition = &replica.partition;
                let broker = replica.broker;
                print_line(&format!(
                    "Successfully started moving log directory to {dir} for replica {partition} with \
                     broker {broker} "
                ));
            }
        }
        if targets.is_empty() {
            return Ok(());
        }
        if deadline <= Instant::now() {
            let plural = if targets.len() == 1 { "" } else { "s" };
            let list = comma_separated(targets.keys());
            return Err(unprefixed_error(format!(
                "Timed out before log directory move{plural} could be started for: {list}"
            )));
        }
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
}

/// Sends the AlterReplicaLogDirs requests, and returns the replicas whose move has started.
async fn request_moves(
    admin: &Admin,
    targets: &BTreeMap<Replica, String>,
) -> ToolResult<Vec<Replica>> {
    let mut started = Vec::new();
    let brokers: BTreeSet<i32> = targets.keys().map(|replica| replica.broker).collect();
    for broker in brokers {
        let Some(node) = NodeId::from_wire(broker) else { continue };
        let broker_targets = targets.iter().filter(|(replica, _)| replica.broker == broker);
        let moves: Vec<_> =
            broker_targets.map(|(replica, dir)| (replica.partition.clone(), dir.clone())).collect();

        let outcomes = admin
            .move_replicas_to_dirs(node, &moves)
            .await
            .map_err(EarlyExit::execution_exception)?;
        for (partition, result) in outcomes {
            let replica = Replica { broker, partition };
            match result {
                Ok(()) => started.push(replica),
                Err(rejection) if rejection.code == ErrorCode::ReplicaNotAvailable => {}
                Err(_) => return Err(command_failed(format!("Failed to alter dir for {replica}"))),
            }
        }
    }
    Ok(started)
}

#[cfg(test)]
mod tests {
    use ottla_types::PartitionIndex;

    use super::*;

    #[test]
    fn move_status_covers_every_location() {
        let partition = TopicPartition::new("t", PartitionIndex(0));
        let replica = Replica { broker: 1, partition };
        let status = |current: Option<&str>, future: Option<&str>| {
            let path = |text: Option<&str>| text.map(str::to_owned);
            move_status(
                &replica,
                "/b",
                &ReplicaLocation { current: path(current), future: path(future) },
            )
        };
        assert!(status(None, None).contains("likely an offline log directory"));
        let completed = "Reassignment of replica t-0-1 completed successfully.";
        assert_eq!(status(Some("/b"), None), completed);
        assert!(status(Some("/a"), None).ends_with("not being moved from log dir /a to /b."));
        assert!(status(Some("/a"), Some("/b")).ends_with("t-0-1 is still in progress."));
        assert!(status(Some("/a"), Some("/c")).ends_with("to log dir /c instead of /b."));
    }
}
