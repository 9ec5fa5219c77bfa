//! Sends the queued replica-to-directory assignments (AssignReplicasToDirs).

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_node_context::{ForwardError, Forwarder, NodeContext};
use ottla_partitions::{Assignment, ReplicaManager};
use ottla_protocol::AssignReplicasToDirsResponse;
use ottla_protocol::assign_replicas_to_dirs_request::{
    AssignReplicasToDirsRequest, DirectoryData, PartitionData, TopicData,
};
use ottla_types::{DirectoryId, ErrorCode, PartitionIndex, TopicId};

use super::{BACKOFF_MAX, supports_directories};

/// Reports assignments until the task is aborted. It has its own connection, so that it never delays a heartbeat.
pub(super) async fn run(replicas: Arc<ReplicaManager>, forwarder: Forwarder) {
    let node = &replicas.node;
    let directories = &replicas.directories;
    let mut is_failing = false;
    loop {
        directories.wait_for_assignments().await;
        let epoch = wait_until_accepted(node).await;
        let assignments = directories.take_assignments();
        if assignments.is_empty() {
            continue;
        }

        let request = AssignReplicasToDirsRequest {
            broker_id: node.id().to_wire(),
            broker_epoch: epoch,
            directories: group_by_directory(&assignments),
        };
        let retries = match send(&forwarder, &request).await {
            Ok(codes) => {
                is_failing = false;
                let code =
                    |assignment: &Assignment| codes.get(assignment).copied().unwrap_or_default();
                let (accepted, rejected): (Vec<_>, Vec<_>) = assignments
                    .into_iter()
                    .partition(|assignment| code(assignment) == ErrorCode::None.code());
                directories.on_assignments_accepted(&accepted);
                // Do not retry for a replica that the controller does not know: it is deleted or about to be.
                rejected.into_iter().filter(|assignment| is_retriable(code(assignment))).collect()
            }
            Err(error) => {
                if !is_failing {
                    tracing::warn!(%error, "failed to assign replicas to directories; retrying");
                }
                is_failing = true;
                assignments
            }
        };

        if !retries.is_empty() {
            tokio::time::sleep(BACKOFF_MAX).await;
            directories.requeue_assignments(retries);
        }
    }
}

/// Waits until the controller accepts assignments from this broker, and returns the broker epoch. It would take a
/// directory that is missing from the registration for an offline one.
async fn wait_until_accepted(node: &NodeContext) -> i64 {
    let mut published = node.published.subscribe();
    loop {
        let image = node.image.load_full();
        let registration = image.broker(node.id()).filter(|broker| {
            broker.incarnation == node.identity.incarnation && !broker.directories.is_empty()
        });
        if let Some(registration) = registration
            && supports_directories(node)
        {
            return registration.epoch.to_wire();
        }
        published.changed().await.expect("the node owns the sender");
    }
}

async fn send(
    forwarder: &Forwarder,
    request: &AssignReplicasToDirsRequest,
) -> Result<BTreeMap<Assignment, i16>, ForwardError> {
    let response = forwarder.send(request).await?;
    match ErrorCode::from_code(response.error_code) {
        Some(ErrorCode::None) => Ok(assignment_error_codes(&response)),
        other => Err(ForwardError::Rejected(other.unwrap_or(ErrorCode::UnknownServerError))),
    }
}

/// Error codes by replica and directory.
fn assignment_error_codes(response: &AssignReplicasToDirsResponse) -> BTreeMap<Assignment, i16> {
    let mut codes = BTreeMap::new();
    for directory in &response.directories {
        for topic in &directory.topics {
            for partition in &topic.partitions {
                let Some(index) = PartitionIndex::from_wire(partition.partition_index) else {
                    continue;
                };
                let assignment = Assignment {
                    directory: DirectoryId(directory.id),
                    topic: TopicId(topic.topic_id),
                    partition: index,
                };
                codes.insert(assignment, partition.error_code);
            }
        }
    }
    codes
}

fn is_retriable(code: i16) -> bool {
    let permanent = [
        ErrorCode::UnknownTopicId,
        ErrorCode::UnknownTopicOrPartition,
        ErrorCode::NotLeaderOrFollower,
    ];
    !permanent.iter().any(|permanent| permanent.code() == code)
}

fn group_by_directory(assignments: &[Assignment]) -> Vec<DirectoryData> {
    let mut directories: Vec<DirectoryData> = Vec::new();
    for assignment in assignments {
        let id = assignment.directory.0;
        let index = directories.iter().position(|directory| directory.id == id);
        let index = index.unwrap_or_else(|| {
            directories.push(DirectoryData { id, topics: Vec::new() });
            directories.len() - 1
        });
        let Some(directory) = directories.get_mut(index) else { continue };
        let partition = PartitionData { partition_index: assignment.partition.to_wire() };
        let topic_id = assignment.topic.0;
        match directory.topics.iter_mut().find(|topic| topic.topic_id == topic_id) {
            Some(topic) => topic.partitions.push(partition),
            None => {
                directory.topics.push(TopicData { topic_id, partitions: vec![partition] });
            }
        }
    }
    directories
}
