//! Maps the requests of this crate to their responses.

use ottla_codec::Message;
use ottla_protocol::*;

/// A request with its API key and the type of its response.
pub trait Request: Message {
    /// The broker's response.
    type Response: Message;
    /// Key of the API.
    const API: ApiKey;

    /// The response's `throttle_time_ms`: for how long the client must send no requests, because it exceeded a quota.
    fn throttle_ms(response: &Self::Response) -> i32 {
        let _ = response;
        0
    }
}

macro_rules! requests {
    ($throttle:ident; $($api:ident: $request:ident => $response:ident;)*) => {
        $(impl Request for $request {
            type Response = $response;
            const API: ApiKey = ApiKey::$api;

            fn throttle_ms(response: &Self::Response) -> i32 {
                $throttle!(response)
            }
        })*
    };
}

macro_rules! with_throttle_time {
    ($response:ident) => {
        $response.throttle_time_ms
    };
}

macro_rules! without_throttle_time {
    ($response:ident) => {{
        let _ = $response;
        0
    }};
}

requests! {
    with_throttle_time;
    Produce: ProduceRequest => ProduceResponse;
    Fetch: FetchRequest => FetchResponse;
    ListOffsets: ListOffsetsRequest => ListOffsetsResponse;
    Metadata: MetadataRequest => MetadataResponse;
    OffsetCommit: OffsetCommitRequest => OffsetCommitResponse;
    OffsetFetch: OffsetFetchRequest => OffsetFetchResponse;
    FindCoordinator: FindCoordinatorRequest => FindCoordinatorResponse;
    JoinGroup: JoinGroupRequest => JoinGroupResponse;
    Heartbeat: HeartbeatRequest => HeartbeatResponse;
    LeaveGroup: LeaveGroupRequest => LeaveGroupResponse;
    SyncGroup: SyncGroupRequest => SyncGroupResponse;
    DescribeGroups: DescribeGroupsRequest => DescribeGroupsResponse;
    ListGroups: ListGroupsRequest => ListGroupsResponse;
    ApiVersions: ApiVersionsRequest => ApiVersionsResponse;
    CreateTopics: CreateTopicsRequest => CreateTopicsResponse;
    DeleteTopics: DeleteTopicsRequest => DeleteTopicsResponse;
    DeleteRecords: DeleteRecordsRequest => DeleteRecordsResponse;
    DescribeAcls: DescribeAclsRequest => DescribeAclsResponse;
    CreateAcls: CreateAclsRequest => CreateAclsResponse;
    DeleteAcls: DeleteAclsRequest => DeleteAclsResponse;
    CreateDelegationToken: CreateDelegationTokenRequest => CreateDelegationTokenResponse;
    RenewDelegationToken: RenewDelegationTokenRequest => RenewDelegationTokenResponse;
    ExpireDelegationToken: ExpireDelegationTokenRequest => ExpireDelegationTokenResponse;
    DescribeDelegationToken: DescribeDelegationTokenRequest => DescribeDelegationTokenResponse;
    InitProducerId: InitProducerIdRequest => InitProducerIdResponse;
    AddPartitionsToTxn: AddPartitionsToTxnRequest => AddPartitionsToTxnResponse;
    AddOffsetsToTxn: AddOffsetsToTxnRequest => AddOffsetsToTxnResponse;
    TxnOffsetCommit: TxnOffsetCommitRequest => TxnOffsetCommitResponse;
    EndTxn: EndTxnRequest => EndTxnResponse;
    ConsumerGroupHeartbeat: ConsumerGroupHeartbeatRequest => ConsumerGroupHeartbeatResponse;
    ShareGroupDescribe: ShareGroupDescribeRequest => ShareGroupDescribeResponse;
    ShareGroupHeartbeat: ShareGroupHeartbeatRequest => ShareGroupHeartbeatResponse;
    ShareFetch: ShareFetchRequest => ShareFetchResponse;
    ShareAcknowledge: ShareAcknowledgeRequest => ShareAcknowledgeResponse;
    StreamsGroupHeartbeat: StreamsGroupHeartbeatRequest => StreamsGroupHeartbeatResponse;
    StreamsGroupDescribe: StreamsGroupDescribeRequest => StreamsGroupDescribeResponse;
    DescribeShareGroupOffsets: DescribeShareGroupOffsetsRequest => DescribeShareGroupOffsetsResponse;
    AlterShareGroupOffsets: AlterShareGroupOffsetsRequest => AlterShareGroupOffsetsResponse;
    DeleteShareGroupOffsets: DeleteShareGroupOffsetsRequest => DeleteShareGroupOffsetsResponse;
    DescribeTransactions: DescribeTransactionsRequest => DescribeTransactionsResponse;
    ListTransactions: ListTransactionsRequest => ListTransactionsResponse;
    OffsetForLeaderEpoch: OffsetForLeaderEpochRequest => OffsetForLeaderEpochResponse;
    DescribeConfigs: DescribeConfigsRequest => DescribeConfigsResponse;
    AlterReplicaLogDirs: AlterReplicaLogDirsRequest => AlterReplicaLogDirsResponse;
    DescribeLogDirs: DescribeLogDirsRequest => DescribeLogDirsResponse;
    CreatePartitions: CreatePartitionsRequest => CreatePartitionsResponse;
    DeleteGroups: DeleteGroupsRequest => DeleteGroupsResponse;
    ElectLeaders: ElectLeadersRequest => ElectLeadersResponse;
    IncrementalAlterConfigs: IncrementalAlterConfigsRequest => IncrementalAlterConfigsResponse;
    AlterPartitionReassignments: AlterPartitionReassignmentsRequest => AlterPartitionReassignmentsResponse;
    ListPartitionReassignments: ListPartitionReassignmentsRequest => ListPartitionReassignmentsResponse;
    OffsetDelete: OffsetDeleteRequest => OffsetDeleteResponse;
    DescribeClientQuotas: DescribeClientQuotasRequest => DescribeClientQuotasResponse;
    AlterClientQuotas: AlterClientQuotasRequest => AlterClientQuotasResponse;
    DescribeUserScramCredentials: DescribeUserScramCredentialsRequest => DescribeUserScramCredentialsResponse;
    AlterUserScramCredentials: AlterUserScramCredentialsRequest => AlterUserScramCredentialsResponse;
    AlterPartition: AlterPartitionRequest => AlterPartitionResponse;
    UpdateFeatures: UpdateFeaturesRequest => UpdateFeaturesResponse;
    FetchSnapshot: FetchSnapshotRequest => FetchSnapshotResponse;
    DescribeCluster: DescribeClusterRequest => DescribeClusterResponse;
    DescribeProducers: DescribeProducersRequest => DescribeProducersResponse;
    BrokerRegistration: BrokerRegistrationRequest => BrokerRegistrationResponse;
    BrokerHeartbeat: BrokerHeartbeatRequest => BrokerHeartbeatResponse;
    UnregisterBroker: UnregisterBrokerRequest => UnregisterBrokerResponse;
    UnregisterController: UnregisterControllerRequest => UnregisterControllerResponse;
    AllocateProducerIds: AllocateProducerIdsRequest => AllocateProducerIdsResponse;
    ControllerRegistration: ControllerRegistrationRequest => ControllerRegistrationResponse;
    AssignReplicasToDirs: AssignReplicasToDirsRequest => AssignReplicasToDirsResponse;
    AddRaftVoter: AddRaftVoterRequest => AddRaftVoterResponse;
    RemoveRaftVoter: RemoveRaftVoterRequest => RemoveRaftVoterResponse;
    UpdateRaftVoter: UpdateRaftVoterRequest => UpdateRaftVoterResponse;
    ConsumerGroupDescribe: ConsumerGroupDescribeRequest => ConsumerGroupDescribeResponse;
    ListConfigResources: ListConfigResourcesRequest => ListConfigResourcesResponse;
    DescribeTopicPartitions: DescribeTopicPartitionsRequest => DescribeTopicPartitionsResponse;
}

requests! {
    without_throttle_time;
    WriteTxnMarkers: WriteTxnMarkersRequest => WriteTxnMarkersResponse;
    InitializeShareGroupState: InitializeShareGroupStateRequest => InitializeShareGroupStateResponse;
    ReadShareGroupState: ReadShareGroupStateRequest => ReadShareGroupStateResponse;
    WriteShareGroupState: WriteShareGroupStateRequest => WriteShareGroupStateResponse;
    DeleteShareGroupState: DeleteShareGroupStateRequest => DeleteShareGroupStateResponse;
    ReadShareGroupStateSummary: ReadShareGroupStateSummaryRequest => ReadShareGroupStateSummaryResponse;
    DescribeQuorum: DescribeQuorumRequest => DescribeQuorumResponse;
    BeginQuorumEpoch: BeginQuorumEpochRequest => BeginQuorumEpochResponse;
    Envelope: EnvelopeRequest => EnvelopeResponse;
    SaslHandshake: SaslHandshakeRequest => SaslHandshakeResponse;
    SaslAuthenticate: SaslAuthenticateRequest => SaslAuthenticateResponse;
}
