//! The permissions that each API requires, and how a denial appears in the response. The rules match Kafka 4.4.
//!
//! Handlers call [`RequestContext::check_topic`](crate::request::RequestContext::check_topic) and related methods,
//! which look up the API's row here.

use Operation::{
    Alter, AlterConfigs, ClusterAction, Create, CreateTokens, Delete, Describe, DescribeConfigs,
    DescribeTokens, IdempotentWrite, Read, Write,
};
use ResourceType::{Cluster, DelegationToken, Group, Topic, TransactionalId, User};
use ottla_auth::{Operation, ResourceType};
use ottla_protocol::ApiKey;
use ottla_types::ErrorCode;

use OnDenial::{FailItem, FailRequest, Omit, TryNext};

/// What happens to a request, or part of it, when a permission is denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnDenial {
    /// The whole request fails.
    FailRequest,
    /// Only the topic, group or other item fails; the rest is processed.
    FailItem,
    /// The item or its details are omitted from the response. This is not logged.
    Omit,
    /// The denial is not final: the next permission in the row is checked instead.
    TryNext,
}

/// One permission that an API requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Requirement {
    pub(crate) operation: Operation,
    pub(crate) kind: ResourceType,
    /// How a denial is reported.
    pub(crate) on_denial: OnDenial,
}

const fn requirement(operation: Operation, kind: ResourceType, on_denial: OnDenial) -> Requirement {
    Requirement { operation, kind, on_denial }
}

/// A table row: the required permissions, in the order they are checked.
macro_rules! needs {
    ($($operation:ident $kind:ident $on_denial:ident),*) => {
        const { &[$(requirement($operation, $kind, $on_denial)),*] }
    };
}

/// The authorization error code for a resource type.
pub(crate) const fn error_code(kind: ResourceType) -> ErrorCode {
    match kind {
        Topic => ErrorCode::TopicAuthorizationFailed,
        Group => ErrorCode::GroupAuthorizationFailed,
        Cluster => ErrorCode::ClusterAuthorizationFailed,
        TransactionalId => ErrorCode::TransactionalIdAuthorizationFailed,
        DelegationToken | User => ErrorCode::DelegationTokenAuthorizationFailed,
    }
}

/// The permissions that an API requires; `None` if it has no row, in which case everything is denied.
///
/// The rows are split across three functions, so the compiler cannot detect a missing one; the test below does.
pub(crate) const fn required_permissions(api: ApiKey) -> Option<&'static [Requirement]> {
    match data_api_permissions(api) {
        Some(needs) => Some(needs),
        None => match coordinator_api_permissions(api) {
            Some(needs) => Some(needs),
            None => admin_api_permissions(api),
        },
    }
}

/// The rows of the APIs that read or write records and topic metadata.
const fn data_api_permissions(api: ApiKey) -> Option<&'static [Requirement]> {
    Some(match api {
        // The transactional id is checked only for transactional records.
        ApiKey::Produce => needs![Write TransactionalId FailRequest, Write Topic FailItem],
        // Followers need ClusterAction (a denial is reported as an error on each topic); consumers need Read.
        ApiKey::Fetch => needs![ClusterAction Cluster FailItem, Read Topic FailItem],
        ApiKey::ListOffsets => needs![Describe Topic FailItem],
        // A request for all topics omits unauthorized ones. Auto-creation requires the same permissions as
        // CreateTopics.
        ApiKey::Metadata => needs![Describe Topic FailItem, Describe Cluster Omit],
        ApiKey::DescribeTopicPartitions => needs![Describe Topic FailItem],
        ApiKey::OffsetForLeaderEpoch => {
            needs![ClusterAction Cluster TryNext, Describe Topic FailItem]
        }
        ApiKey::DeleteRecords => needs![Delete Topic FailItem],
        ApiKey::DescribeProducers => needs![Read Topic FailItem],
        ApiKey::ShareFetch | ApiKey::ShareAcknowledge => {
            needs![Read Group FailRequest, Read Topic FailItem]
        }
        _ => return None,
    })
}

/// The rows of the group and transaction APIs.
const fn coordinator_api_permissions(api: ApiKey) -> Option<&'static [Requirement]> {
    Some(match api {
        ApiKey::FindCoordinator => {
            needs![Describe Group FailItem, Describe TransactionalId FailItem, ClusterAction Cluster FailRequest]
        }
        ApiKey::JoinGroup | ApiKey::SyncGroup | ApiKey::Heartbeat | ApiKey::LeaveGroup => {
            needs![Read Group FailRequest]
        }
        ApiKey::OffsetCommit => needs![Read Group FailRequest, Read Topic FailItem],
        // A request for all topics omits unauthorized ones.
        ApiKey::OffsetFetch => needs![Describe Group FailItem, Describe Topic FailItem],
        ApiKey::OffsetDelete => needs![Delete Group FailRequest, Read Topic FailItem],
        ApiKey::DescribeGroups => needs![Describe Group FailItem],
        ApiKey::ListGroups => needs![Describe Cluster TryNext, Describe Group Omit],
        ApiKey::DeleteGroups => needs![Delete Group FailItem],
        ApiKey::ConsumerGroupHeartbeat
        | ApiKey::ShareGroupHeartbeat
        | ApiKey::StreamsGroupHeartbeat => {
            needs![Read Group FailRequest, Describe Topic FailRequest]
        }
        // The whole group is denied if the client may not describe one of its topics.
        ApiKey::ConsumerGroupDescribe
        | ApiKey::ShareGroupDescribe
        | ApiKey::StreamsGroupDescribe
        | ApiKey::DescribeShareGroupOffsets => {
            needs![Describe Group FailItem, Describe Topic FailItem]
        }
        ApiKey::StreamsGroupTopologyDescriptionUpdate => needs![Read Group FailRequest],
        ApiKey::AlterShareGroupOffsets => needs![Read Group FailRequest, Read Topic FailItem],
        ApiKey::DeleteShareGroupOffsets => needs![Delete Group FailRequest, Read Topic FailItem],
        // Without a transactional id, either IdempotentWrite on the cluster or Write on any topic is sufficient.
        ApiKey::InitProducerId => {
            needs![Write TransactionalId FailRequest, IdempotentWrite Cluster TryNext, Write Topic FailRequest]
        }
        // ClusterAction is for brokers; the Write permissions are for clients.
        ApiKey::AddPartitionsToTxn => {
            needs![ClusterAction Cluster FailRequest, Write TransactionalId FailRequest, Write Topic FailItem]
        }
        ApiKey::AddOffsetsToTxn => {
            needs![Write TransactionalId FailRequest, Read Group FailRequest]
        }
        ApiKey::EndTxn => needs![Write TransactionalId FailRequest],
        ApiKey::TxnOffsetCommit => {
            needs![Write TransactionalId FailRequest, Read Group FailRequest, Read Topic FailItem]
        }
        ApiKey::WriteTxnMarkers => needs![Alter Cluster TryNext, ClusterAction Cluster FailRequest],
        ApiKey::DescribeTransactions => {
            needs![Describe TransactionalId FailItem, Describe Topic Omit]
        }
        ApiKey::ListTransactions => needs![Describe TransactionalId Omit],
        _ => return None,
    })
}

/// The rows of the admin and inter-node APIs, and of those that need no permission.
const fn admin_api_permissions(api: ApiKey) -> Option<&'static [Requirement]> {
    Some(match api {
        // APIs needed before authentication, and client telemetry.
        ApiKey::ApiVersions
        | ApiKey::SaslHandshake
        | ApiKey::SaslAuthenticate
        | ApiKey::GetTelemetrySubscriptions
        | ApiKey::PushTelemetry => needs![],
        ApiKey::CreateTopics => needs![Create Cluster TryNext, Create Topic FailItem],
        ApiKey::DeleteTopics => needs![Delete Cluster TryNext, Delete Topic FailItem],
        ApiKey::CreatePartitions => needs![Alter Topic FailItem],
        ApiKey::DescribeConfigs => {
            needs![DescribeConfigs Cluster FailItem, DescribeConfigs Topic FailItem, DescribeConfigs Group FailItem]
        }
        ApiKey::AlterConfigs | ApiKey::IncrementalAlterConfigs => {
            needs![AlterConfigs Cluster FailItem, AlterConfigs Topic FailItem, AlterConfigs Group FailItem]
        }
        ApiKey::ListConfigResources | ApiKey::DescribeClientQuotas => {
            needs![DescribeConfigs Cluster FailRequest]
        }
        ApiKey::AlterClientQuotas => needs![AlterConfigs Cluster FailRequest],
        // On a broker, any client may list the nodes; without Describe, the authorized operations are omitted.
        // A controller requires Alter.
        ApiKey::DescribeCluster => needs![Describe Cluster Omit],
        ApiKey::DescribeAcls
        | ApiKey::DescribeLogDirs
        | ApiKey::DescribeQuorum
        | ApiKey::DescribeUserScramCredentials
        | ApiKey::ListPartitionReassignments => needs![Describe Cluster FailRequest],
        ApiKey::CreateAcls
        | ApiKey::DeleteAcls
        | ApiKey::AlterReplicaLogDirs
        | ApiKey::AlterUserScramCredentials
        | ApiKey::AlterPartitionReassignments
        | ApiKey::ElectLeaders
        | ApiKey::UpdateFeatures
        | ApiKey::UnregisterBroker
        | ApiKey::UnregisterController
        | ApiKey::AddRaftVoter
        | ApiKey::RemoveRaftVoter => needs![Alter Cluster FailRequest],
        // A token's owner and renewers need no ACL.
        ApiKey::CreateDelegationToken => needs![CreateTokens User FailRequest],
        ApiKey::DescribeDelegationToken => {
            needs![DescribeTokens User TryNext, Describe DelegationToken Omit]
        }
        ApiKey::RenewDelegationToken | ApiKey::ExpireDelegationToken => needs![],
        ApiKey::Vote
        | ApiKey::BeginQuorumEpoch
        | ApiKey::EndQuorumEpoch
        | ApiKey::UpdateRaftVoter
        | ApiKey::FetchSnapshot
        | ApiKey::Envelope
        | ApiKey::AlterPartition
        | ApiKey::AllocateProducerIds
        | ApiKey::AssignReplicasToDirs
        | ApiKey::BrokerRegistration
        | ApiKey::BrokerHeartbeat
        | ApiKey::ControllerRegistration
        | ApiKey::InitializeShareGroupState
        | ApiKey::ReadShareGroupState
        | ApiKey::WriteShareGroupState
        | ApiKey::DeleteShareGroupState
        | ApiKey::ReadShareGroupStateSummary => needs![ClusterAction Cluster FailRequest],
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_api_has_one_row() {
        for api in ApiKey::all() {
            let rows = [
                data_api_permissions(api),
                coordinator_api_permissions(api),
                admin_api_permissions(api),
            ];
            assert_eq!(
                rows.into_iter().flatten().count(),
                1,
                "{api} must have exactly one row in the permission table"
            );
        }
    }

    #[test]
    fn last_requirement_of_an_api_is_never_try_next() {
        for api in ApiKey::all() {
            let last = required_permissions(api).unwrap().last();
            assert!(last.is_none_or(|last| last.on_denial != TryNext), "{api}");
        }
    }
}
