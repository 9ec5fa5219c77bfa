//! Admin calls for streams groups (KIP-1071). Listing, deleting and offsets work as for other groups.

use std::collections::BTreeMap;

use ottla_auth::Operation;
use ottla_codec::Str;
use ottla_protocol::{
    ApiKey, StreamsGroupDescribeRequest, streams_group_describe_response as wire,
};
use ottla_types::{ErrorCode, PartitionIndex};

use super::topics::missing_from_response;
use super::{Admin, GroupDescription, GroupMember, Node};
use crate::client::CoordinatorType;
use crate::connect::ConnectionMode;
use crate::error::{BrokerError, ClientError};
use crate::permission::{GROUP_TOPICS, Requires as _, Resource};
use crate::retry::MissingTopic;

/// A streams group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamsGroup {
    /// The generic group description; a member's partitions are the inputs of its active tasks.
    pub group: GroupDescription,
    /// The subtopologies, by id.
    pub subtopologies: BTreeMap<String, Subtopology>,
    /// Streams-specific member details, in the same order as `group.members`.
    pub members: Vec<StreamsMember>,
}

/// The topics of a subtopology.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Subtopology {
    /// The external source topics.
    pub sources: Vec<String>,
    /// The repartition source topics.
    pub repartitions: Vec<String>,
    /// The state changelog topics.
    pub changelogs: Vec<String>,
}

/// A member of a streams group, which is one stream thread of the application.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamsMember {
    /// The member epoch.
    pub epoch: i32,
    /// The member's topology epoch.
    pub topology_epoch: i32,
    /// The process id of the application instance.
    pub process: String,
    /// The current task assignment.
    pub tasks: StreamsTasks,
    /// The target task assignment.
    pub target: StreamsTasks,
}

/// A member's tasks. Each map has the subtopology id as key and the tasks' partitions as value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamsTasks {
    /// Active tasks, which process records.
    pub active: BTreeMap<String, Vec<PartitionIndex>>,
    /// Standby tasks, which keep a copy of the state.
    pub standby: BTreeMap<String, Vec<PartitionIndex>>,
    /// Warm-up tasks, which are restoring state.
    pub warmup: BTreeMap<String, Vec<PartitionIndex>>,
}

impl Admin {
    /// Describes a streams group; `None` if no streams group has this id or the cluster does not support streams
    /// groups.
    ///
    /// # Errors
    /// Fails if the coordinator does not respond or rejects the request.
    pub async fn describe_streams_group(
        &self,
        id: &str,
    ) -> Result<Option<StreamsGroup>, ClientError> {
        let request =
            StreamsGroupDescribeRequest { group_ids: vec![Str::from(id)], ..Default::default() };
        let what = || format!("group {id}");

        let attempt = || async {
            let (node, connection) = self
                .client
                .find_and_connect_to_coordinator(CoordinatorType::Group, id, ConnectionMode::Shared)
                .await?;
            if connection.supported_version_range(ApiKey::StreamsGroupDescribe).is_none() {
                return Ok(None);
            }

            let response = connection.send(&request).await?;
            let group = response.groups.first().ok_or_else(|| missing_from_response(what()))?;
            let code = ErrorCode::from_code(group.error_code);
            if matches!(code, Some(ErrorCode::GroupIdNotFound | ErrorCode::UnsupportedVersion)) {
                return Ok(None);
            }
            BrokerError::check(group.error_code, group.error_message.as_deref(), what)
                .requires(Operation::Describe, Resource::Group(id))
                .requires(Operation::Describe, GROUP_TOPICS)?;

            let coordinator =
                Node { id: node, address: connection.address().clone(), rack: None, fenced: false };
            Ok(Some(streams_group_from_wire(group, coordinator)))
        };

        self.client.retry(&format!("describing group {id}"), MissingTopic::Retry, attempt).await
    }
}

fn streams_group_from_wire(group: &wire::DescribedGroup, coordinator: Node) -> StreamsGroup {
    let subtopologies = subtopologies_from_wire(group);

    // Each member is described twice: as in any group, and with the details of a streams group.
    let mut group_members = Vec::new();
    let mut streams_members = Vec::new();
    for described in &group.members {
        let tasks = tasks_from_wire(&described.assignment);
        // The member consumes the input topics of its active tasks.
        let assigned = tasks.active.iter().flat_map(|(id, indexes)| {
            let inputs = subtopologies
                .get(id)
                .into_iter()
                .flat_map(|it| it.sources.iter().chain(&it.repartitions));
            inputs.map(|topic| (topic.clone(), indexes.clone()))
        });

        group_members.push(GroupMember {
            id: described.member_id.to_string(),
            instance_id: described.instance_id.as_ref().map(Str::to_string),
            client_id: described.client_id.to_string(),
            host: described.client_host.to_string(),
            assigned: assigned.collect(),
            consumer: None,
        });
        streams_members.push(StreamsMember {
            epoch: described.member_epoch,
            topology_epoch: described.topology_epoch,
            process: described.process_id.to_string(),
            tasks,
            target: tasks_from_wire(&described.target_assignment),
        });
    }

    let group = GroupDescription {
        id: group.group_id.to_string(),
        state: group.group_state.to_string(),
        protocol_type: "streams".to_owned(),
        assignor: group.assignor_name.as_deref().unwrap_or_default().to_owned(),
        coordinator,
        epochs: Some((group.group_epoch, group.assignment_epoch)),
        members: group_members,
    };
    StreamsGroup { group, subtopologies, members: streams_members }
}

fn subtopologies_from_wire(group: &wire::DescribedGroup) -> BTreeMap<String, Subtopology> {
    let names = |topics: &[wire::TopicInfo]| topics.iter().map(|it| it.name.to_string()).collect();

    let mut subtopologies = BTreeMap::new();
    for described in group.topology.iter().flat_map(|it| it.subtopologies.iter().flatten()) {
        let subtopology = Subtopology {
            sources: described.source_topics.iter().map(Str::to_string).collect(),
            repartitions: names(&described.repartition_source_topics),
            changelogs: names(&described.state_changelog_topics),
        };
        subtopologies.insert(described.subtopology_id.to_string(), subtopology);
    }
    subtopologies
}

fn tasks_from_wire(assignment: &wire::Assignment) -> StreamsTasks {
    let entry = |ids: &wire::TaskIds| {
        (
            ids.subtopology_id.to_string(),
            ids.partitions.iter().copied().filter_map(PartitionIndex::from_wire).collect(),
        )
    };
    let [active, standby, warmup] =
        [&assignment.active_tasks, &assignment.standby_tasks, &assignment.warmup_tasks]
            .map(|all| all.iter().map(entry).collect());
    StreamsTasks { active, standby, warmup }
}
