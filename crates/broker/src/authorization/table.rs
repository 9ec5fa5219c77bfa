//! The permissions that each API requires, and how a denial appears in the response. The rules match Kafka 4.3.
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

use Refused::{Answer, Item, Nothing, Otherwise};

/// What happens to a request, or part of it, when a permission is denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    /// The whole request fails.
    Answer,
    /// Only the topic, group or other item fails; the rest is processed.
    Item,
    /// The item or its details are omitted from the response. This is not logged.
    Nothing,
    /// The next permission in the list is accepted instead.
    Otherwise,
}

/// One permission that an API requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Need {
    /// The required operation.
    pub(crate) operation: Operation,
    /// The resource type.
    pub(crate) kind: ResourceType,
    /// How a denial is reported.
    pub(crate) refused: Refused,
}

const fn need(operation: Operation, kind: ResourceType, refused: Refused) -> Need {
    Need { operation, kind, refused }
}

/// A table row: the required permissions, in the order they are checked.
macro_rules! needs {
    ($($operation:ident $kind:ident $refused:ident),*) => {
        const { &[$(need($operation, $kind, $refused)),*] }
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
pub(crate) const fn needs(api: ApiKey) -> Option<&'static [Need]> {
    match data(api) {
        Some(needs) => Some(needs),
        None => match coordination(api) {
            Some(needs) => Some(needs),
            None => administration(api),
        },
    }
}

/// Records and their metadata.
const fn data(api: ApiKey) -> Option<&'static [Need]> {
    Some(match api {
        // The transactional id is checked only for transactional records.
        ApiKey::Produce => needs![Write TransactionalId Answer, Write Topic Item],
        // The first is for followers, which get a topic error for each topic; the second is for consumers.
        ApiKey::Fetch => needs![ClusterAction Cluster Item, Read Topic Item],
        ApiKey::ListOffsets => needs![Describe Topic Item],
        // A request for all topics omits unauthorized ones. Auto-creation requires the same permissions as
        // CreateTopics.
        ApiKey::Metadata => needs![Describe Topic Item, Describe Cluster Nothing],
        ApiKey::DescribeTopicPartitions => needs![Describe Topic Item],
        ApiKey::OffsetForLeaderEpoch => {
            needs![ClusterAction Cluster Otherwise, Describe Topic Item]
        }
        ApiKey::DeleteRecords => needs![Delete Topic Item],
        ApiKey::DescribeProducers => needs![Read Topic Item],
        ApiKey::ShareFetch | ApiKey::ShareAcknowledge => needs![Read Group Answer, Read Topic Item],
        _ => return None,
    })
}

/// Groups and transactions.
const fn coordination(api: ApiKey) -> Option<&'static [Need]> {
    Some(match api {
        ApiKey::FindCoordinator => {
            needs![Describe Group Item, Describe TransactionalId Item, ClusterAction Cluster Answer]
        }
        ApiKey::JoinGroup | ApiKey::SyncGroup | ApiKey::Heartbeat | ApiKey::LeaveGroup => {
            needs![Read Group Answer]
        }
        ApiKey::OffsetCommit => needs![Read Group Answer, Read Topic Item],
        // A request for all topics omits unauthorized ones.
        ApiKey::OffsetFetch => needs![Describe Group Item, Describe Topic Item],
        ApiKey::OffsetDelete => needs![Delete Group Answer, Read Topic Item],
        ApiKey::DescribeGroups => needs![Describe Group Item],
        ApiKey::ListGroups => needs![Describe Cluster Otherwise, Describe Group Nothing],
        ApiKey::DeleteGroups => needs![Delete Group Item],
        ApiKey::ConsumerGroupHeartbeat
        | ApiKey::ShareGroupHeartbeat
        | ApiKey::StreamsGroupHeartbeat => needs![Read Group Answer, Describe Topic Answer],
        // The whole group is denied if the client may not describe one of its topics.
        ApiKey::ConsumerGroupDescribe
        | ApiKey::ShareGroupDescribe
        | ApiKey::StreamsGroupDescribe
        | ApiKey::DescribeShareGroupOffsets => needs![Describe Group Item, Describe Topic Item],
        ApiKey::AlterShareGroupOffsets => needs![Read Group Answer, Read Topic Item],
        ApiKey::DeleteShareGroupOffsets => needs![Delete Group Answer, Read Topic Item],
        // Without a transactional id, either of the last two is sufficient, and Write on any topic qualifies.
        ApiKey::InitProducerId => {
            needs![Write TransactionalId Answer, IdempotentWrite Cluster Otherwise, Write Topic Answer]
        }
        // The first is for brokers, the others are for clients.
        ApiKey::AddPartitionsToTxn => {
            needs![ClusterAction Cluster Answer, Write TransactionalId Answer, Write Topic Item]
        }
        ApiKey::AddOffsetsToTxn => needs![Write TransactionalId Answer, Read Group Answer],
        ApiKey::EndTxn => needs![Write TransactionalId Answer],
        ApiKey::TxnOffsetCommit => {
            needs![Write TransactionalId Answer, Read Group Answer, Read Topic Item]
        }
        ApiKey::WriteTxnMarkers => needs![Alter Cluster Otherwise, ClusterAction Cluster Answer],
        ApiKey::DescribeTransactions => {
            needs![Describe TransactionalId Item, Describe Topic Nothing]
        }
        ApiKey::ListTransactions => needs![Describe TransactionalId Nothing],
        _ => return None,
    })
}

/// The cluster, its nodes and their configs.
const fn administration(api: ApiKey) -> Option<&'static [Need]> {
    Some(match api {
        // APIs needed before authentication, and client telemetry.
        ApiKey::ApiVersions
        | ApiKey::SaslHandshake
        | ApiKey::SaslAuthenticate
        | ApiKey::GetTelemetrySubscriptions
        | ApiKey::PushTelemetry => needs![],
        ApiKey::CreateTopics => needs![Create Cluster Otherwise, Create Topic Item],
        ApiKey::DeleteTopics => needs![Delete Cluster Otherwise, Delete Topic Item],
        ApiKey::CreatePartitions => needs![Alter Topic Item],
        ApiKey::DescribeConfigs => {
            needs![DescribeConfigs Cluster Item, DescribeConfigs Topic Item, DescribeConfigs Group Item]
        }
        ApiKey::AlterConfigs | ApiKey::IncrementalAlterConfigs => {
            needs![AlterConfigs Cluster Item, AlterConfigs Topic Item, AlterConfigs Group Item]
        }
        ApiKey::ListConfigResources | ApiKey::DescribeClientQuotas => {
            needs![DescribeConfigs Cluster Answer]
        }
        ApiKey::AlterClientQuotas => needs![AlterConfigs Cluster Answer],
        // A broker lists the nodes for anyone, but not the authorized operations; a controller requires Alter.
        ApiKey::DescribeCluster => needs![Describe Cluster Nothing],
        ApiKey::DescribeAcls
        | ApiKey::DescribeLogDirs
        | ApiKey::DescribeQuorum
        | ApiKey::DescribeUserScramCredentials
        | ApiKey::ListPartitionReassignments => needs![Describe Cluster Answer],
        ApiKey::CreateAcls
        | ApiKey::DeleteAcls
        | ApiKey::AlterReplicaLogDirs
        | ApiKey::AlterUserScramCredentials
        | ApiKey::AlterPartitionReassignments
        | ApiKey::ElectLeaders
        | ApiKey::UpdateFeatures
        | ApiKey::UnregisterBroker
        | ApiKey::AddRaftVoter
        | ApiKey::RemoveRaftVoter => needs![Alter Cluster Answer],
        // A token's owner and renewers need no ACL.
        ApiKey::CreateDelegationToken => needs![CreateTokens User Answer],
        ApiKey::DescribeDelegationToken => {
            needs![DescribeTokens User Otherwise, Describe DelegationToken Nothing]
        }
        ApiKey::RenewDelegationToken | ApiKey::ExpireDelegationToken => needs![],
        // Kafka 4.3 has no handlers for these. Checking a permission outside an API's row always denies.
        ApiKey::StreamsGroupTopologyDescriptionUpdate | ApiKey::UnregisterController => needs![],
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
        | ApiKey::ReadShareGroupStateSummary => needs![ClusterAction Cluster Answer],
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_api_has_one_row() {
        for api in ApiKey::all() {
            let rows = [data(api), coordination(api), administration(api)];
            assert_eq!(
                rows.into_iter().flatten().count(),
                1,
                "{api} must have exactly one row in the permission table"
            );
        }
    }

    #[test]
    fn after_an_alternative_comes_another_right() {
        for api in ApiKey::all() {
            let last = needs(api).unwrap().last();
            assert!(last.is_none_or(|last| last.refused != Otherwise), "{api}");
        }
    }
}
