//! Looks up replicas' log directories, and moves replicas between log directories.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_client::{Admin, TopicPartition};
use ottla_types::{ErrorCode, NodeId};
use tokio::time::Instant;

use super::plan::Replica;
use super::{ended, failed, list};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::output::print_line;

/// Interval between attempts to move replicas that do not exist yet.
const PAUSE: Duration = Duration::from_millis(100);

/// A replica's current log directory, and the directory it is moving to.
#[derive(Clone, Debug, Default)]
struct Place {
    current: Option<String>,
    future: Option<String>,
}

async fn places(
    admin: &Admin,
    replicas: &BTreeSet<Replica>,
) -> ToolResult<BTreeMap<Replica, Place>> {
    let mut places: BTreeMap<Replica, Place> =
        replicas.iter().map(|replica| (replica.clone(), Place::default())).collect();
    let brokers: BTreeSet<i32> = replicas.iter().map(|replica| replica.broker).collect();
    for broker in brokers {
        let Some(node) = NodeId::from_wire(broker) else { continue };
        for dir in admin.describe_log_dirs(node).await.map_err(EarlyExit::of_future)? {
            for found in dir.replicas {
                let of = TopicPartition::new(found.topic, found.partition);
                let Some(place) = places.get_mut(&Replica { broker, of }) else { continue };
                let end = if found.is_future { &mut place.future } else { &mut place.current };
                *end = Some(dir.path.clone());
            }
        }
    }
    Ok(places)
}

/// The current log directory of each of these replicas that exists.
pub(super) async fn current(
    admin: &Admin,
    replicas: &BTreeSet<Replica>,
) -> ToolResult<BTreeMap<Replica, String>> {
    let places = places(admin, replicas).await?;
    Ok(places.into_iter().filter_map(|(replica, place)| Some((replica, place.current?))).collect())
}

/// Prints the status of the moves to these directories; returns whether any is in progress.
pub(super) async fn verify(admin: &Admin, targets: &BTreeMap<Replica, String>) -> ToolResult<bool> {
    let places = places(admin, &targets.keys().cloned().collect()).await?;
    let mut moving = false;
    let lines = targets.iter().map(|(replica, target)| {
        let place = places.get(replica).cloned().unwrap_or_default();
        moving |= place.current.is_some() && place.future.is_some();
        state(replica, target, &place)
    });
    let lines: Vec<String> = lines.collect();
    print_line(&lines.join("\n"));
    Ok(moving)
}

fn state(replica: &Replica, target: &str, place: &Place) -> String {
    let (of, broker) = (&replica.of, replica.broker);
    match (&place.current, &place.future) {
        (None, _) => format!(
            "Partition {of} is not found in any live log dir on broker {broker}. There is likely \
             an offline log directory on the broker."
        ),
        (Some(current), None) if current == target => {
            format!("Reassignment of replica {replica} completed successfully.")
        }
        (Some(current), None) => format!(
            "Partition {of} on broker {broker} is not being moved from log dir {current} to \
             {target}."
        ),
        (Some(_), Some(future)) if future == target => {
            format!("Reassignment of replica {replica} is still in progress.")
        }
        (Some(_), Some(future)) => format!(
            "Partition {of} on broker {broker} is being moved to log dir {future} instead of \
             {target}."
        ),
    }
}

/// The source directory of each of these replicas that is being moved to another directory.
pub(super) async fn moving(
    admin: &Admin,
    targets: &BTreeMap<Replica, String>,
) -> ToolResult<BTreeMap<Replica, String>> {
    let places = places(admin, &targets.keys().cloned().collect()).await?;
    let under_way = places
        .into_iter()
        .filter_map(|(replica, place)| Some((replica, place.future.and(place.current)?)));
    Ok(under_way.collect())
}

/// Starts the log directory moves. Retries until the timeout for replicas that the broker does not host yet.
pub(super) async fn begin(
    admin: &Admin,
    mut targets: BTreeMap<Replica, String>,
    patience: Duration,
) -> ToolResult<()> {
    let deadline = Instant::now() + patience;
    loop {
        let begun = ask(admin, &targets).await?;
        for replica in &begun {
            if let Some(dir) = targets.remove(replica) {
                let (of, broker) = (&replica.of, replica.broker);
                print_line(&format!(
                    "Successfully started moving log directory to {dir} for replica {of} with \
                     broker {broker} "
                ));
            }
        }
        if targets.is_empty() {
            return Ok(());
        }
        if deadline <= Instant::now() {
            let plural = if targets.len() == 1 { "" } else { "s" };
            let list = list(targets.keys());
            return Err(ended(format!(
                "Timed out before log directory move{plural} could be started for: {list}"
            )));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Sends the AlterReplicaLogDirs requests, and returns the replicas whose move has started.
async fn ask(admin: &Admin, targets: &BTreeMap<Replica, String>) -> ToolResult<Vec<Replica>> {
    let mut begun = Vec::new();
    let brokers: BTreeSet<i32> = targets.keys().map(|replica| replica.broker).collect();
    for broker in brokers {
        let Some(node) = NodeId::from_wire(broker) else { continue };
        let of_broker = targets.iter().filter(|(replica, _)| replica.broker == broker);
        let moves: Vec<_> =
            of_broker.map(|(replica, dir)| (replica.of.clone(), dir.clone())).collect();
        let outcomes =
            admin.move_replicas_to_dirs(node, &moves).await.map_err(EarlyExit::of_future)?;
        for (of, result) in outcomes {
            let replica = Replica { broker, of };
            match result {
                Ok(()) => begun.push(replica),
                Err(refusal) if refusal.code == ErrorCode::ReplicaNotAvailable => {}
                Err(_) => return Err(failed(format!("Failed to alter dir for {replica}"))),
            }
        }
    }
    Ok(begun)
}

#[cfg(test)]
mod tests {
    use ottla_types::PartitionIndex;

    use super::*;

    #[test]
    fn states_of_moves() {
        let of = TopicPartition::new("t", PartitionIndex(0));
        let replica = Replica { broker: 1, of };
        let said = |current: Option<&str>, future: Option<&str>| {
            let path = |text: Option<&str>| text.map(str::to_owned);
            state(&replica, "/b", &Place { current: path(current), future: path(future) })
        };
        assert!(said(None, None).contains("likely an offline log directory"));
        let done = "Reassignment of replica t-0-1 completed successfully.";
        assert_eq!(said(Some("/b"), None), done);
        assert!(said(Some("/a"), None).ends_with("not being moved from log dir /a to /b."));
        assert!(said(Some("/a"), Some("/b")).ends_with("t-0-1 is still in progress."));
        assert!(said(Some("/a"), Some("/c")).ends_with("to log dir /c instead of /b."));
    }
}
