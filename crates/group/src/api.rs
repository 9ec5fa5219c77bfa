//! Shard requests and responses: Kafka's messages, independent of their wire format.
//!
//! The caller handles authorization, checks that topics exist, and deals with API version differences that affect only
//! the encoding. A top-level error is reported in the response's `error` field.

use std::time::Duration;

use bytes::Bytes;
pub use ottla_coordinator::{EndTransaction, Record, TransactionProducer, Writer};
pub use ottla_types::AppendFailure;
use ottla_types::{Generation, LeaderEpoch, PartitionIndex, Timestamp, TopicId, Uuid};

pub use crate::consumer_api::*;
pub use crate::share_api::*;
pub use crate::streams_api::*;
use crate::types::{
    AppendId, Epoch, GroupId, InstanceId, MemberId, ProtocolName, ProtocolType, Token, Topic,
};

/// The reason a request, or part of one, was rejected. Each variant is the Kafka error of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// The records could not be appended to the log. As in Kafka, the cause is not reported to the client.
    #[error("unexpected coordinator error")]
    UnknownServerError,
    /// The partition is being loaded.
    #[error("the coordinator is loading")]
    CoordinatorLoadInProgress,
    /// The records were not committed in time, or an Ottla-specific limit was reached.
    #[error("the coordinator is not available")]
    CoordinatorNotAvailable,
    /// Another broker leads the partition.
    #[error("not the coordinator of this group")]
    NotCoordinator,
    /// The commit's metadata is longer than `offset.metadata.max.bytes`.
    #[error("offset metadata is too large")]
    OffsetMetadataTooLarge,
    /// The request's generation is not the group's current one.
    #[error("the generation does not match the group's current generation")]
    IllegalGeneration,
    /// The protocol type or the protocol names do not match those of the group.
    #[error("the member's protocols are incompatible with the group's")]
    InconsistentGroupProtocol,
    /// The group id is empty, and the request requires one.
    #[error("invalid group id")]
    InvalidGroupId,
    /// The group has no such member.
    #[error("unknown member")]
    UnknownMemberId,
    /// The session timeout is outside the range from `group.min.session.timeout.ms` to `group.max.session.timeout.ms`.
    #[error("session timeout out of range")]
    InvalidSessionTimeout,
    /// The member must rejoin.
    #[error("the group is rebalancing")]
    RebalanceInProgress,
    /// The operation requires an empty group.
    #[error("the group is not empty")]
    NonEmptyGroup,
    /// The group does not exist, or has the wrong type for the request.
    #[error("group not found")]
    GroupIdNotFound,
    /// The client must rejoin with the member id in the response (KIP-394).
    #[error("rejoin with the assigned member id")]
    MemberIdRequired,
    /// The group is full.
    #[error("the group is full")]
    GroupMaxSizeReached,
    /// Another member has taken over the instance id (KIP-345).
    #[error("fenced by another member with the same instance id")]
    FencedInstanceId,
    /// A topic's offsets cannot be deleted while members consume it.
    #[error("the group is subscribed to the topic")]
    GroupSubscribedToTopic,
    /// A producer with the same transactional id and a newer epoch has written to the partition.
    #[error("fenced by a newer producer epoch")]
    InvalidProducerEpoch,
    /// A newer transaction coordinator has ended a transaction of this producer.
    #[error("fenced by a newer transaction coordinator")]
    TransactionCoordinatorFenced,
    /// The producer has no open transaction in this partition.
    #[error("the producer has no open transaction in this partition")]
    InvalidTxnState,
    /// An open transaction has a pending commit for this offset.
    #[error("an open transaction has a pending commit for this offset")]
    UnstableOffsetCommit,
    /// The member epoch is not the current one: the member must abandon all its partitions and rejoin.
    #[error("the member epoch is fenced")]
    FencedMemberEpoch,
    /// The member's epoch is not valid for the offsets it commits or fetches.
    #[error("the member epoch is stale")]
    StaleMemberEpoch,
    /// The instance id belongs to another member that has not left the group.
    #[error("the instance id is in use")]
    UnreleasedInstanceId,
    /// The subscription's regular expression does not compile.
    #[error("invalid regular expression")]
    InvalidRegularExpression,
    /// The request's version lacks a field that this group needs.
    #[error("the request version is too old for this group")]
    UnsupportedVersion,
}

impl From<AppendFailure> for GroupError {
    /// Maps an append failure to the error code that Kafka returns to group clients.
    fn from(failure: AppendFailure) -> Self {
        match failure {
            AppendFailure::Unavailable => Self::CoordinatorNotAvailable,
            AppendFailure::NotLeader => Self::NotCoordinator,
            AppendFailure::TooLarge | AppendFailure::Other => Self::UnknownServerError,
            AppendFailure::ProducerFenced => Self::InvalidProducerEpoch,
            AppendFailure::CoordinatorFenced => Self::TransactionCoordinatorFenced,
            AppendFailure::NoTransaction => Self::InvalidTxnState,
        }
    }
}

/// The group type, as reported by ListGroups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum GroupKind {
    /// The classic protocol: the group leader computes the assignment.
    Classic,
    /// The consumer rebalance protocol (KIP-848).
    Consumer,
    /// A share group (KIP-932).
    Share,
    /// A streams group (KIP-1071).
    Streams,
}

impl GroupKind {
    /// The type's name in Kafka.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Consumer => "consumer",
            Self::Share => "share",
            Self::Streams => "streams",
        }
    }
}

/// A request to a shard. The variants are named after Kafka's APIs.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Request {
    /// Join or rejoin a group.
    JoinGroup(JoinGroup),
    /// Send the group assignment (leader only) and fetch the member's assignment.
    SyncGroup(SyncGroup),
    /// Keep the session alive.
    Heartbeat(Heartbeat),
    /// Leave the group, or remove members from it.
    LeaveGroup(LeaveGroup),
    /// Commit offsets.
    OffsetCommit(OffsetCommit),
    /// Commit offsets in a transaction.
    TxnOffsetCommit(TxnOffsetCommit),
    /// Apply or discard the pending offsets of a completed transaction.
    EndTransaction(EndTransaction),
    /// Fetch the committed offsets of one group.
    OffsetFetch(OffsetFetch),
    /// Delete offsets.
    OffsetDelete(OffsetDelete),
    /// Describe classic groups.
    DescribeGroups(Vec<GroupId>),
    /// List the groups of this shard.
    ListGroups(ListGroups),
    /// Delete empty groups and their offsets.
    DeleteGroups(Vec<GroupId>),
    /// Join, stay in or leave a consumer group.
    ConsumerGroupHeartbeat(Box<ConsumerGroupHeartbeat>),
    /// A consumer group heartbeat whose regex may match only the topics that the member is authorized to see.
    LimitedConsumerGroupHeartbeat(Box<ConsumerGroupHeartbeat>, TopicView),
    /// Describe consumer groups.
    ConsumerGroupDescribe(Vec<GroupId>),
    /// A share group request.
    Share(GroupId, ShareRequest),
    /// A streams group request.
    Streams(GroupId, StreamsRequest),
}

/// A shard's response. The variant matches that of the request.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Response {
    /// Response to [`Request::JoinGroup`].
    JoinGroup(JoinGroupResponse),
    /// Response to [`Request::SyncGroup`].
    SyncGroup(SyncGroupResponse),
    /// Response to [`Request::Heartbeat`].
    Heartbeat(Result<(), GroupError>),
    /// Response to [`Request::LeaveGroup`].
    LeaveGroup(LeaveGroupResponse),
    /// Response to [`Request::OffsetCommit`] and [`Request::TxnOffsetCommit`].
    OffsetCommit(Vec<OffsetCommitTopicResult>),
    /// Response to [`Request::EndTransaction`].
    EndTransaction(Result<(), GroupError>),
    /// Response to [`Request::OffsetFetch`].
    OffsetFetch(Result<Vec<OffsetFetchTopicResult>, GroupError>),
    /// Response to [`Request::OffsetDelete`].
    OffsetDelete(Result<Vec<OffsetDeleteTopicResult>, GroupError>),
    /// Response to [`Request::DescribeGroups`], in request order.
    DescribeGroups(Vec<DescribedGroup>),
    /// Response to [`Request::ListGroups`].
    ListGroups(Result<Vec<ListedGroup>, GroupError>),
    /// Response to [`Request::DeleteGroups`], in request order.
    DeleteGroups(Vec<(GroupId, Result<(), GroupError>)>),
    /// Response to [`Request::ConsumerGroupHeartbeat`].
    ConsumerGroupHeartbeat(Result<ConsumerGroupHeartbeatResponse, RequestRejection>),
    /// Response to [`Request::ConsumerGroupDescribe`], in request order.
    ConsumerGroupDescribe(Vec<(GroupId, Result<DescribedConsumerGroup, RequestRejection>)>),
    /// Response to [`Request::Share`].
    Share(Result<ShareResponse, RequestRejection>),
    /// Response to [`Request::Streams`].
    Streams(Result<StreamsResponse, RequestRejection>),
}

/// An action that the caller must perform.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Send a response. Every token gets exactly one response.
    Reply {
        /// Identifies the request.
        token: Token,
        /// The response.
        response: Response,
    },
    /// Append this batch to the partition, then call [`crate::GroupShard::on_appended`] or
    /// [`crate::GroupShard::append_failed`] before any other method.
    Append {
        /// Identifies the append.
        id: AppendId,
        /// The writer of the batch: the coordinator, a transaction, or its marker.
        writer: Writer,
        /// Empty only if the batch is a transaction marker.
        records: Vec<Record>,
    },
}

/// Joins or rejoins a group (API key 11).
#[derive(Clone, Debug, PartialEq)]
pub struct JoinGroup {
    /// The group.
    pub group: GroupId,
    /// Empty if the client has no member id yet.
    pub member: MemberId,
    /// The instance id; set only for a static member.
    pub instance: Option<InstanceId>,
    /// The client id from the request header; used as the prefix of a dynamic member's id.
    pub client_id: String,
    /// The client address, in Kafka's format: `/127.0.0.1`.
    pub client_host: String,
    /// Session timeout: the longest time between two heartbeats.
    pub session_timeout: Duration,
    /// How long the member may take to join a rebalance. In version 0 this is the session timeout.
    pub rebalance_timeout: Duration,
    /// Protocol type, for example `consumer` or `connect`.
    pub protocol_type: ProtocolType,
    /// Protocols with their metadata, in order of preference.
    pub protocols: Vec<(ProtocolName, Bytes)>,
    /// Random bytes used to generate a new member's id.
    pub random: Uuid,
    /// Whether a new member must rejoin with its assigned member id (version 4 and up, KIP-394).
    pub member_id_required: bool,
    /// Whether the client supports `SkipAssignment` in the response (version 9, KIP-814).
    pub skip_assignment: bool,
    /// The client's reason for joining (version 8, KIP-800).
    pub reason: Option<String>,
}

/// Response to a [`JoinGroup`].
#[derive(Clone, Debug, PartialEq, Default)]
pub struct JoinGroupResponse {
    /// The error, if the join was rejected.
    pub error: Option<GroupError>,
    /// The group's generation; `None` on error.
    pub generation: Option<Generation>,
    /// The group's protocol type (version 7).
    pub protocol_type: Option<ProtocolType>,
    /// The selected protocol.
    pub protocol_name: Option<ProtocolName>,
    /// Member id of the leader; empty if there is none.
    pub leader: MemberId,
    /// Whether the leader should skip computing an assignment.
    pub skip_assignment: bool,
    /// The id of the joining member.
    pub member: MemberId,
    /// All members, in the leader's response; empty for followers.
    pub members: Vec<JoinedMember>,
}

/// An entry in the member list from which the group leader computes the assignment.
#[derive(Clone, Debug, PartialEq)]
pub struct JoinedMember {
    /// The member id.
    pub member: MemberId,
    /// The instance id of a static member.
    pub instance: Option<InstanceId>,
    /// The member's metadata for the selected protocol.
    pub metadata: Bytes,
}

/// Sends the group assignment (leader only) and fetches the member's assignment (API key 14).
#[derive(Clone, Debug, PartialEq)]
pub struct SyncGroup {
    /// The group.
    pub group: GroupId,
    /// The generation from the JoinGroup response; `None` if negative.
    pub generation: Option<Generation>,
    /// The member.
    pub member: MemberId,
    /// The instance id of a static member.
    pub instance: Option<InstanceId>,
    /// The protocol type; validated if present (version 5).
    pub protocol_type: Option<ProtocolType>,
    /// The protocol name; validated if present (version 5).
    pub protocol_name: Option<ProtocolName>,
    /// Assignments of all members; only the leader sends them.
    pub assignments: Vec<(MemberId, Bytes)>,
}

/// Response to a [`SyncGroup`].
#[derive(Clone, Debug, PartialEq, Default)]
pub struct SyncGroupResponse {
    /// The error, if the sync failed.
    pub error: Option<GroupError>,
    /// The group's protocol type (version 5).
    pub protocol_type: Option<ProtocolType>,
    /// The selected protocol (version 5).
    pub protocol_name: Option<ProtocolName>,
    /// The member's assignment.
    pub assignment: Bytes,
}

/// Keeps a member's session alive (API key 12).
#[derive(Clone, Debug, PartialEq)]
pub struct Heartbeat {
    /// The group.
    pub group: GroupId,
    /// The generation from the JoinGroup response; `None` if negative.
    pub generation: Option<Generation>,
    /// The member.
    pub member: MemberId,
    /// The instance id of a static member.
    pub instance: Option<InstanceId>,
}

/// Removes members from a group (API key 13). Versions 0 to 2 carry a single member.
#[derive(Clone, Debug, PartialEq)]
pub struct LeaveGroup {
    /// The group.
    pub group: GroupId,
    /// The members to remove.
    pub members: Vec<LeavingMember>,
}

/// A member to remove.
#[derive(Clone, Debug, PartialEq)]
pub struct LeavingMember {
    /// The member id; may be empty if the instance id is set.
    pub member: MemberId,
    /// The instance id of a static member.
    pub instance: Option<InstanceId>,
    /// The client's reason for leaving, for logging (KIP-800).
    pub reason: Option<String>,
}

/// Response to a [`LeaveGroup`].
#[derive(Clone, Debug, PartialEq, Default)]
pub struct LeaveGroupResponse {
    /// The top-level error.
    pub error: Option<GroupError>,
    /// One result per member, in request order.
    pub members: Vec<LeftMember>,
}

/// Result for one member of a [`LeaveGroup`].
#[derive(Clone, Debug, PartialEq)]
pub struct LeftMember {
    /// The member id from the request.
    pub member: MemberId,
    /// The instance id from the request.
    pub instance: Option<InstanceId>,
    /// The error, if the member was not removed.
    pub error: Option<GroupError>,
}

/// Commits offsets (API key 8).
#[derive(Clone, Debug, PartialEq)]
pub struct OffsetCommit {
    /// The group.
    pub group: GroupId,
    /// The generation; `None` if negative, meaning that the client does not use group management.
    pub generation: Option<Generation>,
    /// The member id; empty if the client does not use group management.
    pub member: MemberId,
    /// The instance id of a static member.
    pub instance: Option<InstanceId>,
    /// How long to retain the offsets, overriding the broker's setting (versions 2 to 4).
    pub retention: Option<Duration>,
    /// Whether the client understands `GROUP_ID_NOT_FOUND` and `STALE_MEMBER_EPOCH` in the response: from
    /// OffsetCommit v9 and TxnOffsetCommit v6.
    pub knows_group_id_not_found: bool,
    /// The offsets to commit.
    pub topics: Vec<OffsetCommitTopic>,
}

/// Commits offsets in a transaction (API key 28).
#[derive(Clone, Debug, PartialEq)]
pub struct TxnOffsetCommit {
    /// The offsets to commit. Clients from before KIP-447 send no member id or generation.
    pub commit: OffsetCommit,
    /// The producer. Its transaction must already include this `__consumer_offsets` partition.
    pub producer: TransactionProducer,
}

/// The offsets to commit for one topic.
#[derive(Clone, Debug, PartialEq)]
pub struct OffsetCommitTopic {
    /// The topic name.
    pub topic: Topic,
    /// The topic id; zero if unknown.
    pub topic_id: TopicId,
    /// The offset of each partition.
    pub partitions: Vec<OffsetCommitPartition>,
}

/// The offset to commit for one partition.
#[derive(Clone, Debug, PartialEq)]
pub struct OffsetCommitPartition {
    /// The partition.
    pub partition: PartitionIndex,
    /// The offset.
    pub offset: CommittedOffset,
    /// Leader epoch of the last record consumed.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Arbitrary client-supplied metadata.
    pub metadata: String,
}

/// An offset as the client sent it. Kafka does not check it, so it may even be negative.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommittedOffset(pub i64);

/// Results for the offsets of one topic.
#[derive(Clone, Debug, PartialEq)]
pub struct OffsetCommitTopicResult {
    /// The topic name from the request.
    pub topic: Topic,
    /// The topic id from the request.
    pub topic_id: TopicId,
    /// One result per partition, in request order.
    pub partitions: Vec<(PartitionIndex, Result<(), GroupError>)>,
}

/// Fetches the committed offsets of one group (API key 9).
#[derive(Clone, Debug, PartialEq)]
pub struct OffsetFetch {
    /// The group.
    pub group: GroupId,
    /// The sender's member id, if given (version 9). Only consumer and streams groups validate it.
    pub member: Option<MemberId>,
    /// The member epoch; `None` if negative.
    pub member_epoch: Option<Epoch>,
    /// The partitions to fetch offsets for; `None` fetches all offsets of the group.
    pub topics: Option<Vec<OffsetFetchTopic>>,
    /// Whether to wait for in-flight commits and reject partitions with a pending transactional commit (KIP-447).
    pub require_stable: bool,
}

/// Partitions of one topic whose offsets are fetched.
#[derive(Clone, Debug, PartialEq)]
pub struct OffsetFetchTopic {
    /// The topic name.
    pub topic: Topic,
    /// The topic id; zero if unknown. An offset committed for a different topic id is not returned.
    pub topic_id: TopicId,
    /// The requested partitions.
    pub partitions: Vec<PartitionIndex>,
}

/// Offsets of one topic.
#[derive(Clone, Debug, PartialEq)]
pub struct OffsetFetchTopicResult {
    /// The topic name.
    pub topic: Topic,
    /// The topic id from the request; zero if all topics were requested.
    pub topic_id: TopicId,
    /// One result per partition, in request order; `Ok(None)` if there is no committed offset.
    pub partitions: Vec<(PartitionIndex, Result<Option<OffsetValue>, GroupError>)>,
}

/// A stored offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetValue {
    /// The offset.
    pub offset: CommittedOffset,
    /// Leader epoch of the last record consumed.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Arbitrary client-supplied metadata.
    pub metadata: std::sync::Arc<str>,
    /// The commit timestamp.
    pub committed_at: Timestamp,
    /// The expiration timestamp, if the client set a retention time.
    pub expires_at: Option<Timestamp>,
    /// The id of the topic that the offset was committed for; zero in old records.
    pub topic_id: TopicId,
}

/// Deletes offsets (API key 47).
#[derive(Clone, Debug, PartialEq)]
pub struct OffsetDelete {
    /// The group.
    pub group: GroupId,
    /// The partitions whose offsets are to be deleted.
    pub topics: Vec<(Topic, Vec<PartitionIndex>)>,
}

/// Results for the offsets of one topic.
#[derive(Clone, Debug, PartialEq)]
pub struct OffsetDeleteTopicResult {
    /// The topic name.
    pub topic: Topic,
    /// One result per partition, in request order.
    pub partitions: Vec<(PartitionIndex, Result<(), GroupError>)>,
}

/// The description of a classic group (API key 15).
#[derive(Clone, Debug, PartialEq)]
pub struct DescribedGroup {
    /// The group.
    pub group: GroupId,
    /// The error, if the group could not be described. Versions before 6 report a missing group as state `Dead` instead
    /// of `GroupIdNotFound`.
    pub error: Option<GroupError>,
    /// The error message if the group was not found (version 6).
    pub error_message: Option<String>,
    /// The state's name in Kafka. On error it is `Dead` if the group was not found, and empty otherwise.
    pub state: &'static str,
    /// The protocol type; empty if the group has none.
    pub protocol_type: ProtocolType,
    /// The selected protocol; empty unless the group is stable.
    pub protocol_name: ProtocolName,
    /// The group's members.
    pub members: Vec<DescribedMember>,
}

/// The description of a classic group member.
#[derive(Clone, Debug, PartialEq)]
pub struct DescribedMember {
    /// The member id.
    pub member: MemberId,
    /// The instance id of a static member.
    pub instance: Option<InstanceId>,
    /// The client id from the member's JoinGroup request.
    pub client_id: String,
    /// The client address from the member's JoinGroup request.
    pub client_host: String,
    /// The member's metadata for the selected protocol; empty unless the group is stable.
    pub metadata: Bytes,
    /// The member's assignment.
    pub assignment: Bytes,
}

/// Filters for listing groups (API key 16). Both are case-insensitive; an empty filter matches all groups.
#[derive(Clone, Debug, PartialEq, Default)]
pub struct ListGroups {
    /// The group states to match.
    pub states: Vec<String>,
    /// The group types to match.
    pub kinds: Vec<String>,
}

/// An entry in a ListGroups response.
#[derive(Clone, Debug, PartialEq)]
pub struct ListedGroup {
    /// The group.
    pub group: GroupId,
    /// The protocol type; empty if the group has none.
    pub protocol_type: ProtocolType,
    /// The state's name in Kafka.
    pub state: &'static str,
    /// The group type.
    pub kind: GroupKind,
}
