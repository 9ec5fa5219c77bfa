//! Streams group requests and responses (KIP-1071). Topologies and members reuse the generated log record types.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_codec::Str;

use crate::api::TopicView;
use crate::generated::streams_group_member_metadata_value::{Endpoint, KeyValue};
use crate::generated::streams_group_topology_value::TopicInfo;
use crate::generated::{StreamsGroupMemberMetadataValue, StreamsGroupTopologyValue};
use crate::types::{Epoch, MemberId};

/// A task: one partition of all input topics of a subtopology.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Task {
    /// The subtopology's id.
    pub subtopology: Str,
    /// The partition.
    pub partition: i32,
}

/// A member's role for a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskRole {
    /// The member processes the task's records.
    Active,
    /// The member maintains a replica of the task's state.
    Standby,
    /// The member restores the task's state in order to take the task over.
    Warmup,
}

impl TaskRole {
    /// All roles, in the order of the fields in Kafka's messages.
    pub const ALL: [Self; 3] = [Self::Active, Self::Standby, Self::Warmup];

    /// Expands a subtopology and its partitions, as listed in a message, into tasks with this role.
    pub fn expand_to_tasks<'a>(
        self,
        subtopology: &'a Str,
        partitions: &'a [i32],
    ) -> impl Iterator<Item = (Self, Task)> + 'a {
        let task =
            move |at: &i32| (self, Task { subtopology: subtopology.clone(), partition: *at });
        partitions.iter().map(task)
    }

    /// The partitions of the tasks that have this role, by subtopology.
    pub fn partitions_by_subtopology<'a>(
        self,
        tasks: impl IntoIterator<Item = &'a (Self, Task)>,
    ) -> BTreeMap<Str, Vec<i32>> {
        let mut all: BTreeMap<Str, Vec<i32>> = BTreeMap::new();
        for (_, task) in tasks.into_iter().filter(|(role, _)| *role == self) {
            all.entry(task.subtopology.clone()).or_default().push(task.partition);
        }
        all
    }
}

/// The tasks of a member.
pub type Tasks = BTreeSet<(TaskRole, Task)>;

/// A request for one streams group.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum StreamsRequest {
    /// Joins, stays in or leaves the group.
    Heartbeat(Box<StreamsHeartbeat>),
    /// Describes the group.
    Describe,
    /// Like [`Self::Heartbeat`], for a member that may be static or may not see every topic.
    IdentifiedHeartbeat(Box<StreamsHeartbeat>, StreamsIdentity),
    /// Stores the description of the group's topology (KIP-1331).
    UpdateTopologyDescription {
        /// The sender.
        member: MemberId,
        /// The epoch of the described topology.
        topology_epoch: i32,
        /// The description, in an encoding of the caller's choice.
        description: Bytes,
    },
}

/// Who sends a heartbeat. The default is a dynamic member that may see every topic.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct StreamsIdentity {
    /// The `group.instance.id` of a static member.
    pub instance: Option<Str>,
    /// The topics that the topology's regular expressions may match.
    pub view: TopicView,
}

/// A heartbeat from a streams group member. Fields that are `None` are unchanged.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StreamsHeartbeat {
    /// The client-generated member id.
    pub member: MemberId,
    /// The member epoch: 0 to join, [`Epoch::LEFT`] to leave, [`Epoch::AWAY`] for a static member that will return.
    pub epoch: Epoch,
    /// The client's rack.
    pub rack: Option<Str>,
    /// How long the member may take to revoke tasks, in milliseconds.
    pub rebalance_timeout_ms: Option<i32>,
    /// The member's topology; sent when it joins.
    pub topology: Option<StreamsGroupTopologyValue>,
    /// The tasks that the member owns.
    pub owned: Option<Tasks>,
    /// The member's restoration progress; `None` if the client is too old to report it, in which case it gets no
    /// warm-up tasks.
    pub offsets: Option<TaskOffsets>,
    /// The process id of the application instance that runs this thread.
    pub process: Option<Str>,
    /// The instance's endpoint for interactive queries.
    pub endpoint: Option<Endpoint>,
    /// The instance's client tags.
    pub tags: Option<Vec<KeyValue>>,
    /// The epoch of the [`Endpoints`] that the member last received.
    pub endpoints_epoch: i32,
    /// Whether the member requests a shutdown of the entire application.
    pub shuts_down: bool,
    /// The client id.
    pub client_id: String,
    /// The client address.
    pub client_host: String,
}

/// Restoration progress: each task's offsets, summed over its changelogs. Fields that are `None` are unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskOffsets {
    /// The offsets up to which the member has restored its state.
    pub reached: Option<BTreeMap<Task, i64>>,
    /// The end offsets of the changelogs.
    pub ends: Option<BTreeMap<Task, i64>>,
}

/// The response to a [`StreamsRequest`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum StreamsResponse {
    /// Response to an accepted heartbeat.
    Heartbeat(Box<StreamsAssignment>),
    /// Rejects a heartbeat that is inconsistent with the group; contains the error message.
    InvalidRequest(String),
    /// Rejects a heartbeat whose topology cannot run; contains the error message.
    InvalidTopology(String),
    /// The group's description.
    Described(Box<DescribedStreamsGroup>),
    /// The topology description was stored.
    TopologyDescriptionStored,
    /// Rejects a topology description; contains the error message.
    TopologyDescriptionRejected(String),
}

/// The contents of a successful heartbeat response.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct StreamsAssignment {
    /// The member epoch.
    pub epoch: Epoch,
    /// The heartbeat interval.
    pub interval: Duration,
    /// The maximum lag, in records, at which a warm-up task is considered caught up. A member reports its task offsets
    /// as soon as a task catches up.
    pub recovery_lag: i64,
    /// The interval between the member's periodic task offset reports.
    pub offsets_interval: Duration,
    /// The member's tasks; `None` if the member is already up to date.
    pub tasks: Option<Tasks>,
    /// Conditions that prevent the group from running, with human-readable details.
    pub status: Vec<(StreamsStatus, String)>,
    /// The epoch of the group's endpoints. It is a hash of the endpoints, so it survives a coordinator change.
    pub endpoints_epoch: i32,
    /// The endpoints; `None` if the member is already up to date.
    pub endpoints: Option<Arc<Endpoints>>,
    /// Internal topics that the caller should create.
    pub missing_topics: Vec<TopicInfo>,
    /// Whether the member should send the description of its topology.
    pub needs_topology_description: bool,
}

/// The reason a group is not running yet. The discriminants are Kafka's status codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StreamsStatus {
    /// The member's topology is older than the group's.
    StaleTopology = 0,
    /// An input topic is missing.
    MissingSourceTopics = 1,
    /// Co-partitioned topics have different partition counts.
    IncorrectlyPartitionedTopics = 2,
    /// A repartition or changelog topic is missing.
    MissingInternalTopics = 3,
    /// A member has requested an application shutdown.
    ShutdownApplication = 4,
    /// The next assignment is not due yet.
    AssignmentDelayed = 5,
}

/// The endpoints of the members that serve interactive queries.
pub type Endpoints = Vec<EndpointPartitions>;

/// The input partitions of one member's tasks, by topic.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EndpointPartitions {
    /// The endpoint's host.
    pub host: Str,
    /// The endpoint's port.
    pub port: u16,
    /// The input partitions of active tasks.
    pub active: Vec<(Str, Vec<i32>)>,
    /// The input partitions of standby tasks.
    pub standby: Vec<(Str, Vec<i32>)>,
}

/// The description of a streams group.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct DescribedStreamsGroup {
    /// The state's name in Kafka.
    pub state: &'static str,
    /// The group epoch.
    pub epoch: Epoch,
    /// The epoch of the target assignment.
    pub assignment_epoch: Epoch,
    /// The group's topology. The partition counts of internal topics are filled in once all of them exist.
    pub topology: StreamsGroupTopologyValue,
    /// The group's members.
    pub members: Vec<StreamsMember>,
    /// The topology description, if a member has sent one to this coordinator.
    pub topology_description: Option<Bytes>,
}

/// A member of a streams group.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct StreamsMember {
    /// The member id.
    pub member: MemberId,
    /// The member epoch.
    pub epoch: Epoch,
    /// The metadata that the member has sent.
    pub metadata: StreamsGroupMemberMetadataValue,
    /// The member's current tasks.
    pub tasks: Tasks,
    /// The member's target tasks.
    pub target: Tasks,
    /// The task offsets that the member last reported to this coordinator.
    pub offsets: TaskOffsets,
}
