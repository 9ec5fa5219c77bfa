//! Sends the queued replica-to-directory assignments (AssignReplicasToDirs).

use std::collections::BTreeMap;

use ottla_partitions::Assignment;
use ottla_protocol::AssignReplicasToDirsResponse;
use ottla_protocol::assign_replicas_to_dirs_request::{
    AssignReplicasToDirsRequest, DirectoryData, PartitionData, TopicData,
};
use ottla_types::{DirectoryId, ErrorCode, PartitionIndex, TopicId};

use super::{BACKOFF_MAX, LifecycleTask};

impl LifecycleTask {
    /// Reports replica-to-directory assignments to the controller.
    pub(super) async fn send_assignments(&self, epoch: i64) {
        let node = &self.node;
        let assignments = self.args.replicas.directories.take_assignments();
        if assignments.is_empty() {
            return;
        }
        let request = AssignReplicasToDirsRequest {
            broker_id: node.id().to_wire(),
            broker_epoch: epoch,
            directories: group_by_directory(&assignments),
        };
        let rejected = match self.args.forwarder.send(&request).await {
            Ok(response) if response.error_code == 0 => {
                let codes = assignment_error_codes(&response);
                let code =
                    |assignment: &Assignment| codes.get(assignment).copied().unwrap_or_default();
                let (accepted, rejected): (Vec<_>, Vec<_>) =
                    assignments.into_iter().partition(|assignment| code(assignment) == 0);
                self.args.replicas.directories.on_assignments_accepted(&accepted);
                // Do not retry for a replica that the controller does not know: it is deleted or about to be.
                rejected.into_iter().filter(|assignment| is_retriable(code(assignment))).collect()
            }
            Ok(response) => {
                let code = ErrorCode::from_code(response.error_code);
                let code = code.unwrap_or(ErrorCode::UnknownServerError);
                tracing::warn!(%code, "failed to assign replicas to directories; retrying");
                assignments
            }
            Err(error) => {
                tracing::warn!(%error, "failed to assign replicas to directories; retrying");
                assignments
            }
        };
        if !rejected.is_empty() {
            tokio::time::sleep(BACKOFF_MAX).await;
            self.args.replicas.directories.requeue_assignments(rejected);
        }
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
