//! Requests about streams groups (KIP-1071), and their responses. Topologies and members have the form of their records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_codec::Str;

use crate::generated::streams_group_member_metadata_value::{Endpoint, KeyValue};
use crate::generated::streams_group_topology_value::TopicInfo;
use crate::generated::{StreamsGroupMemberMetadataValue, StreamsGroupTopologyValue};
use crate::names::{Epoch, MemberId};

/// One partition of all inputs of a subtopology.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Task {
    /// The subtopology's id.
    pub subtopology: Str,
    /// The partition.
    pub partition: i32,
}

/// What a member does with a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskRole {
    /// It processes the task's records.
    Active,
    /// It keeps a copy of the task's state.
    Standby,
    /// It builds up the state of a task that it is to take over.
    Warmup,
}

impl TaskRole {
    /// In the order of Kafka's fields.
    pub const ALL: [Self; 3] = [Self::Active, Self::Standby, Self::Warmup];

    /// The tasks of one subtopology, as a message lists them.
    pub fn of<'a>(
        self,
        subtopology: &'a Str,
        partitions: &'a [i32],
    ) -> impl Iterator<Item = (Self, Task)> + 'a {
        let task =
            move |at: &i32| (self, Task { subtopology: subtopology.clone(), partition: *at });
        partitions.iter().map(task)
    }

    /// The partitions in this role, by subtopology.
    pub fn among<'a>(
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

/// A request about one streams group.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum StreamsRequest {
    /// Joins, stays or leaves.
    Heartbeat(Box<StreamsHeartbeat>),
    /// Describes the group.
    Describe,
}

/// A heartbeat; what is `None` has not changed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StreamsHeartbeat {
    /// The id that the member has chosen.
    pub member: MemberId,
    /// 0 joins, and [`Epoch::LEFT`] leaves.
    pub epoch: Epoch,
    /// Its rack.
    pub rack: Option<Str>,
    /// How long it may take to give up tasks, in milliseconds.
    pub rebalance_timeout_ms: Option<i32>,
    /// Its topology, when it joins.
    pub topology: Option<StreamsGroupTopologyValue>,
    /// The tasks that it has.
    pub owned: Option<Tasks>,
    /// How far its copies of state are; `None` if it is too old to tell, and so gets no warm-up tasks.
    pub offsets: Option<TaskOffsets>,
    /// The instance of the application whose thread it is.
    pub process: Option<Str>,
    /// Where that instance answers interactive queries.
    pub endpoint: Option<Endpoint>,
    /// The tags of that instance.
    pub tags: Option<Vec<KeyValue>>,
    /// Epoch of the [`Endpoints`] that it knows.
    pub endpoints_epoch: i32,
    /// Whether all members should stop.
    pub shuts_down: bool,
    /// Its client id.
    pub client_id: String,
    /// Its address.
    pub client_host: String,
}

/// For each task the sum of offsets in its changelogs; what is `None` has not changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskOffsets {
    /// Up to which the member has restored its state.
    pub reached: Option<BTreeMap<Task, i64>>,
    /// Where the changelogs end.
    pub ends: Option<BTreeMap<Task, i64>>,
}

/// The response to a [`StreamsRequest`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum StreamsResponse {
    /// To a heartbeat.
    Heartbeat(Box<StreamsAssignment>),
    /// To a heartbeat that does not fit the group, with the reason.
    InvalidRequest(String),
    /// To a heartbeat whose topology cannot run, with the reason.
    InvalidTopology(String),
    /// The group.
    Described(Box<DescribedStreamsGroup>),
}

/// What a member learns from its heartbeat.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct StreamsAssignment {
    /// Its epoch.
    pub epoch: Epoch,
    /// Time until its next heartbeat.
    pub interval: Duration,
    /// A warm-up task has caught up when it lacks at most so many records; the member then tells its offsets at once.
    pub recovery_lag: i64,
    /// Otherwise it tells them at this interval.
    pub offsets_interval: Duration,
    /// Its tasks, unless it knows them.
    pub tasks: Option<Tasks>,
    /// What keeps the group from working, with details for people.
    pub status: Vec<(StreamsStatus, String)>,
    /// Epoch of the group's endpoints. It is a hash of them, and so survives a change of the coordinator.
    pub endpoints_epoch: i32,
    /// The endpoints, unless the member knows them.
    pub endpoints: Option<Arc<Endpoints>>,
    /// Internal topics that the caller should create.
    pub missing_topics: Vec<TopicInfo>,
}

/// Why a group does not work yet; the values are Kafka's codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StreamsStatus {
    /// The member's topology is older than the group's.
    StaleTopology = 0,
    /// An input topic is missing.
    MissingSourceTopics = 1,
    /// Topics that are joined have different numbers of partitions.
    IncorrectlyPartitionedTopics = 2,
    /// A repartition or changelog topic is missing.
    MissingInternalTopics = 3,
    /// A member has asked all members to stop.
    ShutdownApplication = 4,
    /// The next assignment is not due yet.
    AssignmentDelayed = 5,
}

/// The members that answer interactive queries.
pub type Endpoints = Vec<EndpointPartitions>;

/// The input partitions of one member's tasks, by topic.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EndpointPartitions {
    /// The endpoint's host.
    pub host: Str,
    /// Its port.
    pub port: u16,
    /// Of active tasks.
    pub active: Vec<(Str, Vec<i32>)>,
    /// Of standby tasks.
    pub standby: Vec<(Str, Vec<i32>)>,
}

/// A streams group.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct DescribedStreamsGroup {
    /// Kafka's name of its state.
    pub state: &'static str,
    /// Its epoch.
    pub epoch: Epoch,
    /// Epoch of its target assignment.
    pub assignment_epoch: Epoch,
    /// Its topology; internal topics have their numbers of partitions once all of them exist.
    pub topology: StreamsGroupTopologyValue,
    /// Its members.
    pub members: Vec<StreamsMember>,
}

/// A member of a streams group.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct StreamsMember {
    /// Its id.
    pub member: MemberId,
    /// Its epoch.
    pub epoch: Epoch,
    /// What it has told about itself.
    pub metadata: StreamsGroupMemberMetadataValue,
    /// The tasks that it has.
    pub tasks: Tasks,
    /// Those that it should have.
    pub target: Tasks,
}
