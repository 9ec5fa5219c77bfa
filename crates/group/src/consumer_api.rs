//! Consumer group requests and responses (KIP-848).

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use ottla_types::{PartitionIndex, TopicId};

pub use crate::consumer::RequestRejection;
pub use crate::consumer::assignor::Assignor;
use crate::types::{Epoch, GroupId, InstanceId, MemberId, Topic};

/// The purpose of a heartbeat. On the wire it is encoded in the member epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeartbeatKind {
    /// Join or rejoin the group (epoch 0).
    Join,
    /// Stay in the group; carries the current member epoch.
    Stay(Epoch),
    /// Leave (epoch -1).
    Leave,
    /// Leave temporarily; only for static members (epoch -2).
    LeaveForNow,
}

/// A heartbeat from a consumer group member (API key 68). Fields that are `None` are unchanged.
#[derive(Clone, Debug, PartialEq)]
pub struct ConsumerGroupHeartbeat {
    /// The group.
    pub group: GroupId,
    /// The member id. Never empty: the caller generates the id of a new member.
    pub member: MemberId,
    /// Purpose of the heartbeat.
    pub beat: HeartbeatKind,
    /// The instance id; set only for a static member.
    pub instance: Option<InstanceId>,
    /// The client's rack.
    pub rack: Option<String>,
    /// How long the member may take to revoke partitions.
    pub rebalance_timeout: Option<Duration>,
    /// The subscribed topic names.
    pub topics: Option<Vec<Topic>>,
    /// The subscription regex; empty for none.
    pub regex: Option<String>,
    /// The member's preferred assignor.
    pub assignor: Option<Assignor>,
    /// Partitions that the member owns.
    pub owned: Option<Vec<(TopicId, Vec<PartitionIndex>)>>,
    /// The client id from the request header.
    pub client_id: String,
    /// The client address, in Kafka's format: `/127.0.0.1`.
    pub client_host: String,
}

/// The topics that a member is authorized to see. Regular expressions match only these topics.
#[derive(Clone, Default)]
pub struct TopicView(Option<Arc<TopicPredicate>>);

type TopicPredicate = dyn Fn(&str) -> bool + Send + Sync;

impl TopicView {
    /// Creates a view of the topics for which `sees` returns true. The default view includes all topics.
    pub fn new(sees: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(sees)))
    }

    /// Whether the member may see this topic.
    pub fn is_authorized(&self, topic: &str) -> bool {
        self.0.as_ref().is_none_or(|sees| sees(topic))
    }
}

impl fmt::Debug for TopicView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "TopicView(some)" } else { "TopicView(all)" })
    }
}

/// Two views are equal only if they share the same predicate object, or both include all topics.
impl PartialEq for TopicView {
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Some(one), Some(other)) => Arc::ptr_eq(one, other),
            (None, None) => true,
            _ => false,
        }
    }
}

/// Response to a [`ConsumerGroupHeartbeat`].
#[derive(Clone, Debug, PartialEq)]
pub struct ConsumerGroupHeartbeatResponse {
    /// The member.
    pub member: MemberId,
    /// The new member epoch.
    pub epoch: Epoch,
    /// The heartbeat interval; `None` for a leaving member.
    pub interval: Option<Duration>,
    /// The partitions assigned to the member; `None` if unchanged.
    pub assignment: Option<Vec<(TopicId, Vec<PartitionIndex>)>>,
}

/// The description of a consumer group (API key 69).
#[derive(Clone, Debug, PartialEq)]
pub struct DescribedConsumerGroup {
    /// The group.
    pub group: GroupId,
    /// The state's name in Kafka.
    pub state: &'static str,
    /// The group epoch.
    pub epoch: Epoch,
    /// The epoch of the target assignment.
    pub assignment_epoch: Epoch,
    /// Name of the assignor that most members prefer.
    pub assignor: String,
    /// The group's members.
    pub members: Vec<ConsumerMember>,
}

/// The description of a consumer group member.
#[derive(Clone, Debug, PartialEq)]
pub struct ConsumerMember {
    /// The member id.
    pub member: MemberId,
    /// The instance id of a static member.
    pub instance: Option<InstanceId>,
    /// The client's rack.
    pub rack: Option<String>,
    /// The member epoch.
    pub epoch: Epoch,
    /// The client id from the member's last heartbeat.
    pub client_id: String,
    /// The client address from the member's last heartbeat.
    pub client_host: String,
    /// The subscribed topic names.
    pub topics: Vec<Topic>,
    /// The subscription regex.
    pub regex: Option<String>,
    /// The partitions that the member owns, including those pending revocation.
    pub assignment: Vec<ConsumerAssignment>,
    /// The member's target assignment.
    pub target: Vec<ConsumerAssignment>,
    /// Whether the member uses the classic protocol.
    pub is_classic: bool,
}

/// Partitions of one topic.
#[derive(Clone, Debug, PartialEq)]
pub struct ConsumerAssignment {
    /// The topic id.
    pub topic_id: TopicId,
    /// The topic name.
    pub topic: Topic,
    /// The partitions, in ascending order.
    pub partitions: Vec<PartitionIndex>,
}
