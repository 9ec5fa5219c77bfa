//! Confirms that this broker is still a coordinator, for responses that no commit protects.
//!
//! A broker that has been fenced without knowing it has stale offsets and transaction state. An exactly-once
//! application that read them would process records twice. Kafka has no such check.

use std::time::Duration;

use ottla_types::{MonoTime, PartitionIndex};
use tokio::task::JoinSet;

use crate::parts::NodeParts;

/// Enough for a controller election, and far below a group's session timeout, because the client's heartbeats wait
/// behind the request.
const TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// Whether the controller or the followers confirm that no other broker had taken over these partitions of an internal
/// topic at `received`. Read the coordinator's state only afterwards: the broker may first have to learn that it was fenced.
pub(crate) async fn confirm(
    parts: &NodeParts,
    topic: &str,
    partitions: &[PartitionIndex],
    received: MonoTime,
) -> bool {
    let node = &parts.node;
    let by_followers = async {
        let hosted = parts.replicas.partitions.find(None, topic);
        let mut checks = JoinSet::new();
        for index in partitions {
            let Some(partition) = hosted.as_ref().and_then(|it| it.partition(*index)) else {
                return false;
            };
            let clock = node.clock;
            checks.spawn(async move { partition.confirm_leadership(clock).await });
        }

        checks.join_all().await.into_iter().all(|is_confirmed| is_confirmed)
    };

    // An idle follower needs up to two long polls.
    let timeout = TIMEOUT_MIN.max(node.config.load().replication.fetch_wait_max * 3);
    tokio::select! {
        () = node.registration.wait_for_lease(received) => true,
        true = by_followers => true,
        () = tokio::time::sleep(timeout) => false,
    }
}
