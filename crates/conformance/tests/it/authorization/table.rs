//! The requests sent for each API, and the permissions that they need. An API without a row fails to compile.
//!
//! A request is a script line without the API name (see `ottla_conformance::script`). `{who}` is the sending client's
//! name, which gives each client its own copy of a resource to delete. `{t}` is the id of topic `t`. The permissions in
//! brackets are granted for that request. None is granted on topic `u`, group `h` or transactional id `y`.

use ottla_protocol::ApiKey;

/// An ACL operation with its wire code.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation {
    Read = 3,
    Write = 4,
    Create = 5,
    Delete = 6,
    Alter = 7,
    Describe = 8,
    ClusterAction = 9,
    DescribeConfigs = 10,
    AlterConfigs = 11,
    IdempotentWrite = 12,
    CreateTokens = 13,
    DescribeTokens = 14,
}

/// An ACL resource type with its wire code.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ResourceKind {
    Topic = 2,
    Group = 3,
    Cluster = 4,
    TransactionalId = 5,
    DelegationToken = 6,
    User = 7,
}

/// One permission: an operation on a resource.
pub(crate) type Permission = (Operation, ResourceKind, &'static str);

/// A request, and the permissions that it needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    pub(crate) permissions: &'static [Permission],
    pub(crate) line: &'static str,
}

macro_rules! table {
    ($($api:ident { $([$($operation:ident $kind:ident $name:literal),*] $line:literal)* })*) => {
        /// Returns the requests for an API.
        pub(crate) const fn requests(api: ApiKey) -> &'static [Request] {
            match api {
                $(ApiKey::$api => &[$(Request {
                    permissions: &[$((Operation::$operation, ResourceKind::$kind, $name)),*],
                    line: $line,
                }),*],)*
            }
        }
    };
}

table! {
    Produce {
        [Write Topic "t"] r#"12 {"acks": -1, "timeoutMs": 20000, "topicData": [{"name": "t", "partitionData": [{"index": 0, "records": "batch:"}]}, {"name": "u", "partitionData": [{"index": 0, "records": "batch:"}]}, {"name": "missing", "partitionData": [{"index": 0, "records": "batch:"}]}]}"#
        [Write Topic "t"] r#"13 {"acks": -1, "timeoutMs": 20000, "topicData": [{"topicId": "{t}", "partitionData": [{"index": 0, "records": "batch:"}]}, {"topicId": "{u}", "partitionData": [{"index": 0, "records": "batch:"}]}]}"#
        [Write TransactionalId "x", Write Topic "t"] r#"12 {"transactionalId": "x", "acks": -1, "timeoutMs": 20000, "topicData": [{"name": "t", "partitionData": [{"index": 0, "records": "batch:producer=77:0:0,transactional"}]}]}"#
    }
    Fetch {
        [Read Topic "t"] r#"12 {"maxWaitMs": 0, "minBytes": 1, "maxBytes": 1000, "topics": [{"topic": "t", "partitions": [{"partition": 0, "fetchOffset": 0, "partitionMaxBytes": 1000}]}, {"topic": "u", "partitions": [{"partition": 0, "fetchOffset": 0, "partitionMaxBytes": 1000}]}, {"topic": "missing", "partitions": [{"partition": 0, "fetchOffset": 0, "partitionMaxBytes": 1000}]}]}"#
        [Read Topic "t"] r#"17 {"maxWaitMs": 0, "minBytes": 1, "maxBytes": 1000, "topics": [{"topicId": "{t}", "partitions": [{"partition": 0, "fetchOffset": 0, "partitionMaxBytes": 1000}]}, {"topicId": "{u}", "partitions": [{"partition": 0, "fetchOffset": 0, "partitionMaxBytes": 1000}]}]}"#
        [ClusterAction Cluster "kafka-cluster"] r#"12 {"replicaId": 7, "maxWaitMs": 0, "minBytes": 1, "maxBytes": 1000, "topics": [{"topic": "t", "partitions": [{"partition": 0, "fetchOffset": 0, "partitionMaxBytes": 1000}]}]}"#
        [ClusterAction Cluster "kafka-cluster"] r#"@17 {"clusterId": "nonsense", "replicaState": {"replicaId": 70, "replicaEpoch": -1}, "maxWaitMs": 0, "minBytes": 0, "maxBytes": 1000, "topics": [{"topicId": "AAAAAAAAAAAAAAAAAAAAAQ", "partitions": [{"partition": 0, "fetchOffset": 0, "lastFetchedEpoch": 0, "partitionMaxBytes": 1000}]}]}"#
    }
    ListOffsets {
        [Describe Topic "t"] r#"10 {"replicaId": -1, "topics": [{"name": "t", "partitions": [{"partitionIndex": 0, "timestamp": -1}]}, {"name": "u", "partitions": [{"partitionIndex": 0, "timestamp": -1}]}, {"name": "missing", "partitions": [{"partitionIndex": 0, "timestamp": -1}]}]}"#
    }
    Metadata {
        [Describe Topic "t"] r#"13 {"topics": [{"name": "t"}, {"name": "u"}, {"name": "missing"}], "allowAutoTopicCreation": false, "includeTopicAuthorizedOperations": true}"#
        [Describe Topic "t"] r#"13 {"topics": [{"name": null, "topicId": "{t}"}, {"name": null, "topicId": "{u}"}]}"#
        [Describe Topic "t"] r#"13 {"topics": null, "includeTopicAuthorizedOperations": true}"#
        [Describe Cluster "kafka-cluster"] r#"10 {"topics": [], "includeClusterAuthorizedOperations": true}"#
        [Describe Topic "asked-{who}"] r#"13 {"topics": [{"name": "asked-{who}"}], "allowAutoTopicCreation": true}"#
        [Describe Topic "made-{who}", Create Topic "made-{who}"] r#"13 {"topics": [{"name": "made-{who}"}], "allowAutoTopicCreation": true}"#
    }
    OffsetCommit {
        [Read Group "g", Read Topic "t"] r#"9 {"groupId": "g", "generationIdOrMemberEpoch": -1, "memberId": "", "topics": [{"name": "t", "partitions": [{"partitionIndex": 0, "committedOffset": 1, "committedMetadata": ""}]}, {"name": "u", "partitions": [{"partitionIndex": 0, "committedOffset": 1, "committedMetadata": ""}]}]}"#
        [Read Group "g", Read Topic "t"] r#"10 {"groupId": "g", "generationIdOrMemberEpoch": -1, "memberId": "", "topics": [{"topicId": "{t}", "partitions": [{"partitionIndex": 0, "committedOffset": 1, "committedMetadata": ""}]}, {"topicId": "{u}", "partitions": [{"partitionIndex": 0, "committedOffset": 1, "committedMetadata": ""}]}]}"#
    }
    OffsetFetch {
        [Describe Group "g", Describe Topic "t"] r#"7 {"groupId": "g", "topics": [{"name": "t", "partitionIndexes": [0]}, {"name": "u", "partitionIndexes": [0]}]}"#
        [Describe Group "g", Describe Topic "t"] r#"9 {"groups": [{"groupId": "g", "topics": [{"name": "t", "partitionIndexes": [0]}, {"name": "u", "partitionIndexes": [0]}]}, {"groupId": "h", "topics": null}]}"#
        [Describe Group "g", Describe Topic "t"] r#"9 {"groups": [{"groupId": "g", "topics": null}]}"#
        [Describe Group "g", Describe Topic "t"] r#"10 {"groups": [{"groupId": "g", "topics": [{"topicId": "{t}", "partitionIndexes": [0]}, {"topicId": "{u}", "partitionIndexes": [0]}]}]}"#
    }
    FindCoordinator {
        [Describe Group "g"] r#"3 {"key": "g", "keyType": 0}"#
        [Describe Group "g"] r#"4 {"keyType": 0, "coordinatorKeys": ["g", "h"]}"#
        [Describe TransactionalId "x"] r#"4 {"keyType": 1, "coordinatorKeys": ["x", "y"]}"#
    }
    JoinGroup {
        [Read Group "join-{who}"] r#"9 {"groupId": "join-{who}", "sessionTimeoutMs": 30000, "rebalanceTimeoutMs": 30000, "memberId": "", "protocolType": "consumer", "protocols": [{"name": "range", "metadata": "0001"}]}"#
    }
    Heartbeat { [Read Group "g"] r#"4 {"groupId": "g", "generationId": 1, "memberId": "stranger"}"# }
    LeaveGroup { [Read Group "g"] r#"5 {"groupId": "g", "members": [{"memberId": "stranger"}]}"# }
    SyncGroup { [Read Group "g"] r#"5 {"groupId": "g", "generationId": 1, "memberId": "stranger", "protocolType": "consumer", "protocolName": "range", "assignments": []}"# }
    DescribeGroups { [Describe Group "g"] r#"6 {"groups": ["g", "h"], "includeAuthorizedOperations": true}"# }
    ListGroups {
        [Describe Group "g"] "5"
        [Describe Cluster "kafka-cluster"] "5"
    }
    SaslHandshake { [] r#"1 {"mechanism": "PLAIN"}"# }
    ApiVersions { [] r#"4 {"clientSoftwareName": "raw", "clientSoftwareVersion": "1"}"# }
    CreateTopics {
        [Create Topic "new-{who}"] r#"7 {"topics": [{"name": "new-{who}", "numPartitions": 1, "replicationFactor": 1}, {"name": "v", "numPartitions": 1, "replicationFactor": 1}, {"name": "u", "numPartitions": 1, "replicationFactor": 1}], "timeoutMs": 20000, "validateOnly": true}"#
        [Create Topic "new-{who}", DescribeConfigs Topic "new-{who}"] r#"7 {"topics": [{"name": "new-{who}", "numPartitions": 1, "replicationFactor": 1}], "timeoutMs": 20000, "validateOnly": true}"#
        [Create Cluster "kafka-cluster"] r#"7 {"topics": [{"name": "v", "numPartitions": 1, "replicationFactor": 1}], "timeoutMs": 20000, "validateOnly": true}"#
        [Create Topic "new-{who}"] r#"@7 {"topics": [{"name": "new-{who}", "numPartitions": 1, "replicationFactor": 1}, {"name": "v", "numPartitions": 1, "replicationFactor": 1}], "timeoutMs": 20000, "validateOnly": true}"#
    }
    DeleteTopics {
        [Delete Topic "a-{who}"] r#"5 {"topicNames": ["a-{who}", "b-{who}", "missing"], "timeoutMs": 20000}"#
        [Delete Topic "c-{who}"] r#"6 {"topics": [{"name": null, "topicId": "{c-{who}}"}, {"name": null, "topicId": "{d-{who}}"}, {"name": null, "topicId": "AAAAAAAAAAAAAAAAAAAABg"}], "timeoutMs": 20000}"#
        [Describe Topic "e-{who}"] r#"6 {"topics": [{"name": null, "topicId": "{e-{who}}"}], "timeoutMs": 20000}"#
        [Delete Topic "f-{who}"] r#"@6 {"topics": [{"name": "f-{who}"}, {"name": "missing"}], "timeoutMs": 20000}"#
    }
    DeleteRecords { [Delete Topic "t"] r#"2 {"topics": [{"name": "t", "partitions": [{"partitionIndex": 0, "offset": 0}]}, {"name": "u", "partitions": [{"partitionIndex": 0, "offset": 0}]}, {"name": "missing", "partitions": [{"partitionIndex": 0, "offset": 0}]}], "timeoutMs": 20000}"# }
    InitProducerId {
        [IdempotentWrite Cluster "kafka-cluster"] r#"5 {"transactionalId": null, "transactionTimeoutMs": 60000}"#
        [Write Topic "t"] r#"5 {"transactionalId": null, "transactionTimeoutMs": 60000}"#
        [Write TransactionalId "x"] r#"5 {"transactionalId": "x", "transactionTimeoutMs": 60000}"#
    }
    OffsetForLeaderEpoch {
        [Describe Topic "t"] r#"4 {"replicaId": -1, "topics": [{"topic": "t", "partitions": [{"partition": 0, "leaderEpoch": 0}]}, {"topic": "u", "partitions": [{"partition": 0, "leaderEpoch": 0}]}]}"#
        [ClusterAction Cluster "kafka-cluster"] r#"4 {"replicaId": 7, "topics": [{"topic": "t", "partitions": [{"partition": 0, "leaderEpoch": 0}]}]}"#
    }
    AddPartitionsToTxn {
        [Write TransactionalId "x", Write Topic "t"] r#"3 {"v3AndBelowTransactionalId": "x", "v3AndBelowProducerId": 77, "v3AndBelowProducerEpoch": 0, "v3AndBelowTopics": [{"name": "t", "partitions": [0]}]}"#
        [Write TransactionalId "x", Write Topic "t"] r#"3 {"v3AndBelowTransactionalId": "x", "v3AndBelowProducerId": 77, "v3AndBelowProducerEpoch": 0, "v3AndBelowTopics": [{"name": "t", "partitions": [0]}, {"name": "u", "partitions": [0]}]}"#
        [ClusterAction Cluster "kafka-cluster"] r#"5 {"transactions": [{"transactionalId": "x", "producerId": 77, "producerEpoch": 0, "verifyOnly": true, "topics": [{"name": "t", "partitions": [0]}]}]}"#
    }
    AddOffsetsToTxn { [Write TransactionalId "x", Read Group "g"] r#"4 {"transactionalId": "x", "producerId": 77, "producerEpoch": 0, "groupId": "g"}"# }
    EndTxn { [Write TransactionalId "x"] r#"5 {"transactionalId": "x", "producerId": 77, "producerEpoch": 0, "committed": true}"# }
    WriteTxnMarkers {
        [ClusterAction Cluster "kafka-cluster"] r#"1 {"markers": [{"producerId": 77, "producerEpoch": 0, "transactionResult": false, "topics": [{"name": "missing", "partitionIndexes": [0]}], "coordinatorEpoch": 0}]}"#
        [Alter Cluster "kafka-cluster"] r#"1 {"markers": [{"producerId": 77, "producerEpoch": 0, "transactionResult": false, "topics": [{"name": "missing", "partitionIndexes": [0]}], "coordinatorEpoch": 0}]}"#
    }
    TxnOffsetCommit { [Write TransactionalId "x", Read Group "g", Read Topic "t"] r#"4 {"transactionalId": "x", "groupId": "g", "producerId": 77, "producerEpoch": 0, "topics": [{"name": "t", "partitions": [{"partitionIndex": 0, "committedOffset": 5, "committedMetadata": ""}]}, {"name": "u", "partitions": [{"partitionIndex": 0, "committedOffset": 5, "committedMetadata": ""}]}]}"# }
    DescribeAcls {
        [Describe Cluster "kafka-cluster"] r#"3 {"resourceTypeFilter": 2, "resourceNameFilter": "t", "patternTypeFilter": 3, "principalFilter": null, "hostFilter": null, "operation": 1, "permissionType": 1}"#
        [Describe Cluster "kafka-cluster"] r#"@3 {"resourceTypeFilter": 2, "resourceNameFilter": "t", "patternTypeFilter": 3, "principalFilter": null, "hostFilter": null, "operation": 1, "permissionType": 1}"#
    }
    CreateAcls { [Alter Cluster "kafka-cluster"] r#"3 {"creations": [{"resourceType": 2, "resourceName": "acl-{who}", "resourcePatternType": 3, "principal": "User:other", "host": "*", "operation": 3, "permissionType": 3}]}"# }
    DeleteAcls {
        [Alter Cluster "kafka-cluster"] r#"3 {"filters": [{"resourceTypeFilter": 2, "resourceNameFilter": "acl-{who}", "patternTypeFilter": 3, "principalFilter": null, "hostFilter": null, "operation": 1, "permissionType": 1}]}"#
        [Alter Cluster "kafka-cluster"] r#"@3 {"filters": [{"resourceTypeFilter": 2, "resourceNameFilter": "missing", "patternTypeFilter": 3, "principalFilter": null, "hostFilter": null, "operation": 1, "permissionType": 1}]}"#
    }
    DescribeConfigs {
        [DescribeConfigs Topic "t"] r#"4 {"resources": [{"resourceType": 2, "resourceName": "t", "configurationKeys": null}, {"resourceType": 2, "resourceName": "u", "configurationKeys": null}]}"#
        [DescribeConfigs Group "g"] r#"4 {"resources": [{"resourceType": 32, "resourceName": "g", "configurationKeys": null}, {"resourceType": 32, "resourceName": "h", "configurationKeys": null}]}"#
        [DescribeConfigs Cluster "kafka-cluster"] r#"4 {"resources": [{"resourceType": 4, "resourceName": "1", "configurationKeys": null}, {"resourceType": 8, "resourceName": "1", "configurationKeys": null}, {"resourceType": 16, "resourceName": "m", "configurationKeys": null}, {"resourceType": 2, "resourceName": "t", "configurationKeys": null}]}"#
    }
    AlterConfigs {
        [AlterConfigs Topic "t"] r#"2 {"resources": [{"resourceType": 2, "resourceName": "t", "configs": []}, {"resourceType": 2, "resourceName": "u", "configs": []}], "validateOnly": true}"#
        [AlterConfigs Cluster "kafka-cluster"] r#"2 {"resources": [{"resourceType": 4, "resourceName": "1", "configs": []}, {"resourceType": 2, "resourceName": "t", "configs": []}], "validateOnly": true}"#
    }
    AlterReplicaLogDirs { [Alter Cluster "kafka-cluster"] r#"2 {"dirs": [{"path": "/nowhere", "topics": [{"name": "t", "partitions": [0]}]}]}"# }
    DescribeLogDirs { [Describe Cluster "kafka-cluster"] r#"4 {"topics": [{"topic": "t", "partitions": [0]}]}"# }
    SaslAuthenticate { [] r#"2 {"authBytes": ""}"# }
    CreatePartitions {
        [Alter Topic "t"] r#"3 {"topics": [{"name": "t", "count": 2, "assignments": null}, {"name": "u", "count": 2, "assignments": null}, {"name": "missing", "count": 2, "assignments": null}], "timeoutMs": 20000, "validateOnly": true}"#
        [Alter Topic "t"] r#"@3 {"topics": [{"name": "t", "count": 2, "assignments": null}, {"name": "u", "count": 2, "assignments": null}], "timeoutMs": 20000, "validateOnly": true}"#
    }
    CreateDelegationToken {
        [] r#"3 {"ownerPrincipalType": null, "ownerPrincipalName": null, "renewers": [], "maxLifetimeMs": 600000}"#
        [CreateTokens User "User:other"] r#"3 {"ownerPrincipalType": "User", "ownerPrincipalName": "other", "renewers": [], "maxLifetimeMs": 600000}"#
    }
    RenewDelegationToken { [] r#"2 {"hmac": "{hmac}", "renewPeriodMs": 600000}"# }
    ExpireDelegationToken { [] r#"2 {"hmac": "{hmac}", "expiryTimePeriodMs": 600000}"# }
    DescribeDelegationToken {
        [Describe DelegationToken "{token}"] r#"@3 {"owners": [{"principalType": "User", "principalName": "keeper"}]}"#
        [Describe DelegationToken "{token}"] r#"3 {"owners": [{"principalType": "User", "principalName": "keeper"}]}"#
        [DescribeTokens User "User:keeper"] r#"3 {"owners": [{"principalType": "User", "principalName": "keeper"}]}"#
    }
    DeleteGroups { [Delete Group "old-{who}"] r#"2 {"groupsNames": ["old-{who}", "young-{who}", "missing"]}"# }
    ElectLeaders { [Alter Cluster "kafka-cluster"] r#"2 {"electionType": 0, "topicPartitions": [{"topic": "t", "partitions": [0]}], "timeoutMs": 20000}"# }
    IncrementalAlterConfigs {
        [AlterConfigs Topic "t"] r#"1 {"resources": [{"resourceType": 2, "resourceName": "t", "configs": []}, {"resourceType": 2, "resourceName": "u", "configs": []}], "validateOnly": true}"#
        [AlterConfigs Group "g"] r#"1 {"resources": [{"resourceType": 32, "resourceName": "g", "configs": []}, {"resourceType": 32, "resourceName": "h", "configs": []}], "validateOnly": true}"#
        [AlterConfigs Cluster "kafka-cluster"] r#"1 {"resources": [{"resourceType": 4, "resourceName": "1", "configs": []}, {"resourceType": 8, "resourceName": "1", "configs": []}, {"resourceType": 16, "resourceName": "m", "configs": []}], "validateOnly": true}"#
        [AlterConfigs Topic "t"] r#"@1 {"resources": [{"resourceType": 2, "resourceName": "t", "configs": []}, {"resourceType": 2, "resourceName": "u", "configs": []}], "validateOnly": true}"#
    }
    AlterPartitionReassignments { [Alter Cluster "kafka-cluster"] r#"0 {"topics": [{"name": "t", "partitions": [{"partitionIndex": 0, "replicas": null}]}], "timeoutMs": 20000}"# }
    ListPartitionReassignments { [Describe Cluster "kafka-cluster"] r#"0 {"topics": null, "timeoutMs": 20000}"# }
    OffsetDelete { [Delete Group "g", Read Topic "t"] r#"0 {"groupId": "g", "topics": [{"name": "t", "partitions": [{"partitionIndex": 0}]}, {"name": "u", "partitions": [{"partitionIndex": 0}]}]}"# }
    DescribeClientQuotas { [DescribeConfigs Cluster "kafka-cluster"] r#"1 {"components": [{"entityType": "user", "matchType": 1, "match": null}], "strict": true}"# }
    AlterClientQuotas { [AlterConfigs Cluster "kafka-cluster"] r#"1 {"entries": [{"entity": [{"entityType": "client-id", "entityName": "c"}], "ops": [{"key": "producer_byte_rate", "value": 1024.0, "remove": false}]}], "validateOnly": true}"# }
    DescribeUserScramCredentials {
        [Describe Cluster "kafka-cluster"] r#"0 {"users": [{"name": "missing"}]}"#
        [Describe Cluster "kafka-cluster"] r#"@0 {"users": [{"name": "missing"}]}"#
    }
    AlterUserScramCredentials { [Alter Cluster "kafka-cluster"] r#"0 {"deletions": [{"name": "missing", "mechanism": 1}], "upsertions": []}"# }
    Vote { [ClusterAction Cluster "kafka-cluster"] r#"@2 {"clusterId": "nonsense", "voterId": 1, "topics": [{"topicName": "__cluster_metadata", "partitions": [{"partitionIndex": 0, "replicaEpoch": 0, "replicaId": 7}]}]}"# }
    BeginQuorumEpoch { [ClusterAction Cluster "kafka-cluster"] r#"@1 {"clusterId": "nonsense", "voterId": 1, "topics": [{"topicName": "__cluster_metadata", "partitions": [{"partitionIndex": 0, "leaderId": 7, "leaderEpoch": 0}]}]}"# }
    EndQuorumEpoch { [ClusterAction Cluster "kafka-cluster"] r#"@1 {"clusterId": "nonsense", "topics": [{"topicName": "__cluster_metadata", "partitions": [{"partitionIndex": 0, "leaderId": 7, "leaderEpoch": 0}]}]}"# }
    DescribeQuorum {
        [Describe Cluster "kafka-cluster"] r#"2 {"topics": [{"topicName": "__cluster_metadata", "partitions": [{"partitionIndex": 0}]}]}"#
        [Describe Cluster "kafka-cluster"] r#"@2 {"topics": [{"topicName": "__cluster_metadata", "partitions": [{"partitionIndex": 0}]}]}"#
    }
    AlterPartition { [ClusterAction Cluster "kafka-cluster"] r#"@3 {"brokerId": 1, "brokerEpoch": 99999999, "topics": []}"# }
    UpdateFeatures { [Alter Cluster "kafka-cluster"] r#"2 {"featureUpdates": [{"feature": "nonsense", "maxVersionLevel": 1, "upgradeType": 1}], "validateOnly": true}"# }
    Envelope { [ClusterAction Cluster "kafka-cluster"] r#"@0 {"requestData": "0003000c00000005000172000100000000", "requestPrincipal": "000005557365720a414e4f4e594d4f55530000", "clientHostAddress": "7f000001"}"# }
    FetchSnapshot { [ClusterAction Cluster "kafka-cluster"] r#"@1 {"clusterId": "nonsense", "replicaId": 70, "maxBytes": 1000, "topics": []}"# }
    DescribeCluster {
        [Describe Cluster "kafka-cluster"] r#"2 {"endpointType": 1, "includeClusterAuthorizedOperations": true}"#
        [Alter Cluster "kafka-cluster"] r#"@1 {"endpointType": 2, "includeClusterAuthorizedOperations": true}"#
    }
    DescribeProducers { [Read Topic "t"] r#"0 {"topics": [{"name": "t", "partitionIndexes": [0]}, {"name": "u", "partitionIndexes": [0]}, {"name": "missing", "partitionIndexes": [0]}]}"# }
    BrokerRegistration { [ClusterAction Cluster "kafka-cluster"] r#"@4 {"brokerId": 7, "clusterId": "nonsense", "incarnationId": "AAAAAAAAAAAAAAAAAAAABw", "listeners": [{"name": "PLAINTEXT", "host": "127.0.0.1", "port": 1, "securityProtocol": 0}], "features": [], "rack": null, "logDirs": ["AAAAAAAAAAAAAAAAAAABBw"]}"# }
    BrokerHeartbeat { [ClusterAction Cluster "kafka-cluster"] r#"@1 {"brokerId": 55, "brokerEpoch": 1, "currentMetadataOffset": 0, "wantFence": true, "wantShutDown": false}"# }
    UnregisterBroker {
        [Alter Cluster "kafka-cluster"] r#"0 {"brokerId": 55}"#
        [Alter Cluster "kafka-cluster"] r#"@0 {"brokerId": 55}"#
    }
    DescribeTransactions { [Describe TransactionalId "x"] r#"0 {"transactionalIds": ["x", "y"]}"# }
    ListTransactions { [Describe TransactionalId "x"] r#"1 {"stateFilters": [], "producerIdFilters": []}"# }
    AllocateProducerIds { [ClusterAction Cluster "kafka-cluster"] r#"@0 {"brokerId": 55, "brokerEpoch": 1}"# }
    ConsumerGroupHeartbeat {
        [Read Group "one-{who}", Describe Topic "t"] r#"1 {"groupId": "one-{who}", "memberId": "AAAAAAAAAAAAAAAAAAAACQ", "memberEpoch": 0, "rebalanceTimeoutMs": 60000, "subscribedTopicNames": ["t"], "topicPartitions": []}"#
        [Read Group "two-{who}", Describe Topic "t"] r#"1 {"groupId": "two-{who}", "memberId": "AAAAAAAAAAAAAAAAAAAACQ", "memberEpoch": 0, "rebalanceTimeoutMs": 60000, "subscribedTopicNames": ["t", "u"], "topicPartitions": []}"#
    }
    ConsumerGroupDescribe {
        [Describe Group "new", Describe Topic "t"] r#"1 {"groupIds": ["new", "h"], "includeAuthorizedOperations": true}"#
        [Describe Group "new"] r#"1 {"groupIds": ["new"]}"#
    }
    ControllerRegistration { [ClusterAction Cluster "kafka-cluster"] r#"@0 {"controllerId": 9, "incarnationId": "AAAAAAAAAAAAAAAAAAAACQ", "zkMigrationReady": false, "listeners": [{"name": "CONTROLLER", "host": "127.0.0.1", "port": 1, "securityProtocol": 0}], "features": [{"name": "metadata.version", "minSupportedVersion": 7, "maxSupportedVersion": 20}]}"# }
    GetTelemetrySubscriptions { [] "0" }
    PushTelemetry { [] r#"0 {"clientInstanceId": "AAAAAAAAAAAAAAAAAAAAAA", "metrics": ""}"# }
    AssignReplicasToDirs { [ClusterAction Cluster "kafka-cluster"] r#"@0 {"brokerId": 55, "brokerEpoch": 1, "directories": []}"# }
    ListConfigResources { [DescribeConfigs Cluster "kafka-cluster"] r#"1 {"resourceTypes": [4]}"# }
    DescribeTopicPartitions {
        [Describe Topic "t"] r#"0 {"topics": [{"name": "t"}, {"name": "u"}, {"name": "missing"}], "responsePartitionLimit": 100}"#
        [Describe Topic "t"] r#"0 {"topics": [], "responsePartitionLimit": 100}"#
    }
    ShareGroupHeartbeat { [Read Group "share", Describe Topic "t"] r#"1 {"groupId": "share", "memberId": "AAAAAAAAAAAAAAAAAAAACQ", "memberEpoch": 0, "subscribedTopicNames": ["t"]}"# }
    ShareGroupDescribe { [Describe Group "share"] r#"1 {"groupIds": ["share"]}"# }
    ShareFetch { [Read Group "share"] r#"1 {"groupId": "share", "memberId": "AAAAAAAAAAAAAAAAAAAACQ", "maxRecords": 1, "topics": []}"# }
    ShareAcknowledge { [Read Group "share"] r#"1 {"groupId": "share", "memberId": "AAAAAAAAAAAAAAAAAAAACQ", "shareSessionEpoch": 1, "topics": []}"# }
    AddRaftVoter {
        [Alter Cluster "kafka-cluster"] r#"0 {"clusterId": "nonsense", "timeoutMs": 1000, "voterId": 7, "listeners": [{"name": "CONTROLLER", "host": "127.0.0.1", "port": 1}]}"#
        [Alter Cluster "kafka-cluster"] r#"@0 {"clusterId": "nonsense", "timeoutMs": 1000, "voterId": 7, "listeners": [{"name": "CONTROLLER", "host": "127.0.0.1", "port": 1}]}"#
    }
    RemoveRaftVoter { [Alter Cluster "kafka-cluster"] r#"0 {"clusterId": "nonsense", "voterId": 7}"# }
    UpdateRaftVoter { [ClusterAction Cluster "kafka-cluster"] r#"@0 {"clusterId": "nonsense", "currentLeaderEpoch": 0, "voterId": 7, "listeners": [], "kRaftVersionFeature": {"minSupportedVersion": 0, "maxSupportedVersion": 1}}"# }
    InitializeShareGroupState { [ClusterAction Cluster "kafka-cluster"] r#"0 {"groupId": "share", "topics": [{"topicId": "{t}", "partitions": [{"partition": 0}]}]}"# }
    ReadShareGroupState { [ClusterAction Cluster "kafka-cluster"] r#"0 {"groupId": "share", "topics": [{"topicId": "{t}", "partitions": [{"partition": 0}]}]}"# }
    WriteShareGroupState { [ClusterAction Cluster "kafka-cluster"] r#"0 {"groupId": "share", "topics": [{"topicId": "{t}", "partitions": [{"partition": 0}]}]}"# }
    DeleteShareGroupState { [ClusterAction Cluster "kafka-cluster"] r#"0 {"groupId": "share", "topics": [{"topicId": "{t}", "partitions": [{"partition": 0}]}]}"# }
    ReadShareGroupStateSummary { [ClusterAction Cluster "kafka-cluster"] r#"0 {"groupId": "share", "topics": [{"topicId": "{t}", "partitions": [{"partition": 0}]}]}"# }
    StreamsGroupHeartbeat { [Read Group "streams"] r#"0 {"groupId": "streams", "memberId": "AAAAAAAAAAAAAAAAAAAACQ", "memberEpoch": 1}"# }
    StreamsGroupDescribe { [Describe Group "streams"] r#"1 {"groupIds": ["streams"], "includeTopologyDescription": true}"# }
    DescribeShareGroupOffsets { [Describe Group "share"] r#"0 {"groups": [{"groupId": "share", "topics": null}]}"# }
    AlterShareGroupOffsets { [Read Group "share"] r#"0 {"groupId": "share", "topics": []}"# }
    DeleteShareGroupOffsets { [Delete Group "share"] r#"0 {"groupId": "share", "topics": []}"# }
    StreamsGroupTopologyDescriptionUpdate { [Read Group "streams"] r#"0 {"groupId": "streams", "memberId": "m"}"# }
    UnregisterController {
        [Alter Cluster "kafka-cluster"] r#"0 {"controllerId": 55}"#
        [Alter Cluster "kafka-cluster"] r#"@0 {"controllerId": 55}"#
    }
}
