//! Error responses for each request type, matching Kafka's.

use crate::api::{
    DescribedGroup, GroupError, JoinGroupResponse, LeaveGroupResponse, OffsetCommitTopicResult,
    Request, Response, SyncGroupResponse,
};
use crate::types::{GroupId, ProtocolName, ProtocolType};

impl Request {
    /// Builds the response that rejects the entire request. For callers that have no shard to handle the request.
    pub fn into_rejection_response(self, error: GroupError) -> Response {
        reject(self, error)
    }
}

/// Builds the response that rejects the entire request.
pub(crate) fn reject(request: Request, error: GroupError) -> Response {
    match request {
        Request::JoinGroup(_) => Response::JoinGroup(join_error(error)),
        Request::SyncGroup(_) => Response::SyncGroup(sync_error(error)),
        // As in Kafka, a heartbeat succeeds while the groups are loading, since the member cannot be validated yet.
        Request::Heartbeat(_) if error == GroupError::CoordinatorLoadInProgress => {
            Response::Heartbeat(Ok(()))
        }
        Request::Heartbeat(_) => Response::Heartbeat(Err(error)),
        Request::LeaveGroup(_) => Response::LeaveGroup(leave_error(error)),
        Request::OffsetCommit(request) => {
            let topic = |topic: crate::api::OffsetCommitTopic| OffsetCommitTopicResult {
                topic: topic.topic,
                topic_id: topic.topic_id,
                partitions: topic.partitions.iter().map(|p| (p.partition, Err(error))).collect(),
            };
            Response::OffsetCommit(request.topics.into_iter().map(topic).collect())
        }
        Request::TxnOffsetCommit(request) => reject(Request::OffsetCommit(request.commit), error),
        Request::EndTransaction(_) => Response::EndTransaction(Err(error)),
        Request::OffsetFetch(_) => Response::OffsetFetch(Err(error)),
        Request::OffsetDelete(_) => Response::OffsetDelete(Err(error)),
        Request::DescribeGroups(groups) => Response::DescribeGroups(
            groups.into_iter().map(|group| describe_error(group, error)).collect(),
        ),
        Request::ListGroups(_) => Response::ListGroups(Err(error)),
        Request::ConsumerGroupHeartbeat(_) | Request::LimitedConsumerGroupHeartbeat(..) => {
            Response::ConsumerGroupHeartbeat(Err(error.into()))
        }
        Request::ConsumerGroupDescribe(groups) => Response::ConsumerGroupDescribe(
            groups.into_iter().map(|group| (group, Err(error.into()))).collect(),
        ),
        Request::Share(..) => Response::Share(Err(error.into())),
        Request::Streams(..) => Response::Streams(Err(error.into())),
        Request::DeleteGroups(groups) => {
            Response::DeleteGroups(groups.into_iter().map(|group| (group, Err(error))).collect())
        }
    }
}

/// Turns a response into an error response, because its records were not committed.
pub(crate) fn into_error_response(response: Response, error: GroupError) -> Response {
    match response {
        Response::JoinGroup(_) => Response::JoinGroup(join_error(error)),
        Response::SyncGroup(_) => Response::SyncGroup(sync_error(error)),
        Response::Heartbeat(_) => Response::Heartbeat(Err(error)),
        Response::LeaveGroup(_) => Response::LeaveGroup(leave_error(error)),
        Response::OffsetCommit(mut topics) => {
            for (_, result) in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
                *result = Err(error);
            }
            Response::OffsetCommit(topics)
        }
        Response::EndTransaction(_) => Response::EndTransaction(Err(error)),
        Response::OffsetFetch(_) => {
            // Consumers before Kafka 3.9 do not handle COORDINATOR_NOT_AVAILABLE in OffsetFetch. Send NOT_COORDINATOR
            // instead, which makes them rediscover the coordinator.
            let unavailable = error == GroupError::CoordinatorNotAvailable;
            let error = if unavailable { GroupError::NotCoordinator } else { error };
            Response::OffsetFetch(Err(error))
        }
        Response::OffsetDelete(_) => Response::OffsetDelete(Err(error)),
        Response::DescribeGroups(groups) => {
            let groups = groups.into_iter().map(|group| describe_error(group.group, error));
            Response::DescribeGroups(groups.collect())
        }
        Response::ListGroups(_) => Response::ListGroups(Err(error)),
        Response::ConsumerGroupHeartbeat(_) => Response::ConsumerGroupHeartbeat(Err(error.into())),
        Response::ConsumerGroupDescribe(groups) => Response::ConsumerGroupDescribe(
            groups.into_iter().map(|(group, _)| (group, Err(error.into()))).collect(),
        ),
        Response::Share(_) => Response::Share(Err(error.into())),
        Response::Streams(_) => Response::Streams(Err(error.into())),
        Response::DeleteGroups(groups) => Response::DeleteGroups(
            groups.into_iter().map(|(group, _)| (group, Err(error))).collect(),
        ),
    }
}

fn join_error(error: GroupError) -> JoinGroupResponse {
    JoinGroupResponse { error: Some(error), ..JoinGroupResponse::default() }
}

fn sync_error(error: GroupError) -> SyncGroupResponse {
    SyncGroupResponse { error: Some(error), ..SyncGroupResponse::default() }
}

fn leave_error(error: GroupError) -> LeaveGroupResponse {
    LeaveGroupResponse { error: Some(error), ..LeaveGroupResponse::default() }
}

fn describe_error(group: GroupId, error: GroupError) -> DescribedGroup {
    DescribedGroup {
        group,
        error: Some(error),
        error_message: None,
        state: "",
        protocol_type: ProtocolType::default(),
        protocol_name: ProtocolName::default(),
        members: Vec::new(),
    }
}
