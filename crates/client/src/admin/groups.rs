//! Admin calls for groups: list, describe, delete, and manage offsets.

use std::collections::{BTreeMap, HashMap};

use ottla_auth::Operation;
use ottla_codec::{Message, Reader, Str};
use ottla_protocol::{
    ApiKey, ConsumerGroupDescribeRequest, ConsumerProtocolAssignment, DeleteGroupsRequest,
    DeleteGroupsResponse, DescribeGroupsRequest, ListGroupsRequest, OffsetCommitRequest,
    OffsetCommitResponse, OffsetDeleteRequest, OffsetFetchRequest, OffsetFetchResponse,
    consumer_group_describe_response, describe_groups_response, offset_commit_request,
    offset_delete_request, offset_fetch_request,
};
use ottla_types::{ErrorCode, LeaderEpoch, Offset, PartitionIndex};

use super::topics::missing_from_response;
use super::{Admin, Node, pick_error};
use crate::client::CoordinatorType;
use crate::connect::ConnectionMode;
use crate::connection::Connection;
use crate::error::{BrokerError, ClientError};
use crate::permission::{GROUP_TOPICS, Requires as _, Resource};
use crate::retry::MissingTopic;

/// An entry in the list of groups.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupListing {
    /// The group id.
    pub id: String,
    /// The protocol type, such as `consumer` or `connect`; empty if the group only has committed offsets.
    pub protocol_type: String,
    /// The group state as Kafka names it, such as `Stable`.
    pub state: String,
    /// The group type: `classic`, `consumer`, `share` or `streams`; empty if the broker is too old to report it.
    pub kind: String,
}

/// The result of describing a group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupDescription {
    /// The group id.
    pub id: String,
    /// The group state as Kafka names it; `Dead` if the group does not exist.
    pub state: String,
    /// The protocol type; see [`GroupListing::protocol_type`].
    pub protocol_type: String,
    /// The partition assignor in use.
    pub assignor: String,
    /// The group coordinator.
    pub coordinator: Node,
    /// The group epoch and the target assignment epoch; `None` for a classic group.
    pub epochs: Option<(i32, i32)>,
    /// The group members.
    pub members: Vec<GroupMember>,
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupMember {
    /// The member id, assigned by the coordinator.
    pub id: String,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The member's `client.id`.
    pub client_id: String,
    /// The client host.
    pub host: String,
    /// The assigned partitions; empty if the member is not a consumer.
    pub assigned: BTreeMap<String, Vec<PartitionIndex>>,
    /// The member epoch and target assignment; set only in consumer-protocol groups and share groups.
    pub consumer: Option<ConsumerMember>,
}

/// Member details that only the consumer protocol provides.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerMember {
    /// The member epoch.
    pub epoch: i32,
    /// The member's target assignment.
    pub target: BTreeMap<String, Vec<PartitionIndex>>,
    /// Whether the member uses the consumer protocol rather than the classic one; `None` if not reported.
    pub upgraded: Option<bool>,
}

/// A committed offset.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupOffset {
    /// Offset of the next record to read.
    pub offset: Offset,
    /// Leader epoch of the last record consumed.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Free-form metadata set by the client.
    pub metadata: String,
}

impl Admin {
    /// Lists the groups of all brokers, in broker order.
    ///
    /// # Errors
    /// Fails if a broker does not respond or rejects the request.
    pub async fn list_groups(&self) -> Result<Vec<GroupListing>, ClientError> {
        let brokers = self.client.metadata(Some(&[]), false).await?.brokers;

        let mut groups = Vec::<GroupListing>::new();
        let mut index_by_id = HashMap::<String, usize>::new();
        for broker in brokers {
            let request = ListGroupsRequest::default();
            let attempt =
                || async { self.client.connect_to_broker(broker.id).await?.send(&request).await };
            let (response, _) = self
                .retry_idempotent("listing groups", attempt, |response| response.error_code)
                .await?;
            BrokerError::check(response.error_code, None, || {
                format!("groups on broker {}", broker.id)
            })?;

            for group in response.groups {
                let listing = GroupListing {
                    id: group.group_id.as_str().to_owned(),
                    protocol_type: group.protocol_type.as_str().to_owned(),
                    state: group.group_state.as_str().to_owned(),
                    kind: group.group_type.as_str().to_owned(),
                };
                // If the coordinator changes during the listing, two brokers list the group; the later result wins.
                if let Some(earlier) =
                    index_by_id.get(&listing.id).and_then(|&index| groups.get_mut(index))
                {
                    *earlier = listing;
                } else {
                    index_by_id.insert(listing.id.clone(), groups.len());
                    groups.push(listing);
                }
            }
        }

        Ok(groups)
    }

    /// Describes a group with ConsumerGroupDescribe (KIP-848), falling back to DescribeGroups for a classic group.
    ///
    /// # Errors
    /// Fails if the coordinator does not respond or rejects the request, or the group does not exist.
    pub async fn describe_group(&self, id: &str) -> Result<GroupDescription, ClientError> {
        let attempt = || async {
            let (node, connection) = self
                .client
                .find_and_connect_to_coordinator(CoordinatorType::Group, id, ConnectionMode::Shared)
                .await?;
            let coordinator =
                Node { id: node, address: connection.address().clone(), rack: None, fenced: false };

            if let Some(group) = describe_consumer_group(&connection, id).await? {
                return Ok(consumer_group_from_wire(&group, coordinator));
            }

            let request =
                DescribeGroupsRequest { groups: vec![Str::from(id)], ..Default::default() };
            let response = connection.send(&request).await?;
            let what = || format!("group {id}");
            let group =
                response.groups.into_iter().next().ok_or_else(|| missing_from_response(what()))?;
            BrokerError::check(group.error_code, group.error_message.as_deref(), what)
                .requires(Operation::Describe, Resource::Group(id))
                .requires(Operation::Describe, GROUP_TOPICS)?;

            Ok(GroupDescription {
                id: id.to_owned(),
                state: group.group_state.as_str().to_owned(),
                protocol_type: group.protocol_type.as_str().to_owned(),
                assignor: group.protocol_data.as_str().to_owned(),
                coordinator,
                epochs: None,
                members: group.members.iter().map(classic_member_from_wire).collect(),
            })
        };

        self.client.retry(&format!("describing group {id}"), MissingTopic::Retry, attempt).await
    }

    /// Fetches the committed offsets of a group, by topic and partition.
    ///
    /// # Errors
    /// Fails if the coordinator does not respond or rejects the request.
    pub async fn group_offsets(
        &self,
        id: &str,
    ) -> Result<BTreeMap<(String, PartitionIndex), GroupOffset>, ClientError> {
        self.fetch_group_offsets(id, None).await
    }

    /// Like [`Self::group_offsets`], but waits while a transaction has pending offsets, if the broker supports that.
    ///
    /// # Errors
    /// Fails like [`Self::group_offsets`], or if the transaction stays open until the timeout.
    pub async fn stable_group_offsets(
        &self,
        id: &str,
    ) -> Result<BTreeMap<(String, PartitionIndex), GroupOffset>, ClientError> {
        self.request_group_offsets(id, None, true).await
    }

    /// Fetches the committed offsets of all partitions, or only of those in `assigned`. With `assigned`, the request
    /// sets `require_stable`, so it is retried while an open transaction has pending offsets for them (KIP-447).
    pub(crate) async fn fetch_group_offsets(
        &self,
        id: &str,
        assigned: Option<&BTreeMap<String, Vec<PartitionIndex>>>,
    ) -> Result<BTreeMap<(String, PartitionIndex), GroupOffset>, ClientError> {
        self.request_group_offsets(id, assigned, assigned.is_some()).await
    }

    async fn request_group_offsets(
        &self,
        id: &str,
        assigned: Option<&BTreeMap<String, Vec<PartitionIndex>>>,
        requires_stable: bool,
    ) -> Result<BTreeMap<(String, PartitionIndex), GroupOffset>, ClientError> {
        let attempt = || async {
            let connection = self.client.connect_to_coordinator(id).await?;
            let version =
                connection.version_of::<OffsetFetchRequest>(MAX_OFFSET_VERSION_WITH_TOPIC_NAMES)?;

            let mut request = build_offset_fetch_request(id, assigned, version);
            // The field exists since version 7 (KIP-447).
            request.require_stable = requires_stable && version >= 7;

            let timeout = self.client.options().connection.request_timeout;
            let response = connection
                .send_capped(&request, MAX_OFFSET_VERSION_WITH_TOPIC_NAMES, timeout)
                .await?;
            committed_offsets(&response, id)
        };

        self.client
            .retry(&format!("fetching the offsets of group {id}"), MissingTopic::Retry, attempt)
            .await
    }

    /// Commits offsets for an empty group; its next members start from them.
    ///
    /// # Errors
    /// Fails if the coordinator does not respond or rejects any offset.
    pub async fn alter_group_offsets(
        &self,
        id: &str,
        offsets: &BTreeMap<(String, PartitionIndex), Offset>,
    ) -> Result<(), ClientError> {
        let offsets = offsets.iter().map(|(key, offset)| (key.clone(), (*offset, String::new())));
        self.commit_offsets(id, &offsets.collect(), None).await
    }

    /// Like [`Self::alter_group_offsets`], with a metadata string for each offset. With a `retention`, the request has
    /// version 4, the last that can carry one.
    ///
    /// # Errors
    /// Fails if the coordinator does not respond or rejects any offset.
    pub async fn commit_offsets(
        &self,
        id: &str,
        offsets: &BTreeMap<(String, PartitionIndex), (Offset, String)>,
        retention: Option<std::time::Duration>,
    ) -> Result<(), ClientError> {
        let mut topics: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for ((topic, index), (offset, metadata)) in offsets {
            topics.entry(topic).or_default().push(
                offset_commit_request::OffsetCommitRequestPartition {
                    partition_index: index.to_wire(),
                    committed_offset: offset.to_wire(),
                    committed_metadata: Some(Str::from(metadata.as_str())),
                    ..Default::default()
                },
            );
        }

        let topics = topics.into_iter().map(|(name, partitions)| {
            offset_commit_request::OffsetCommitRequestTopic {
                name: Str::from(name),
                partitions,
                ..Default::default()
            }
        });
        let request = OffsetCommitRequest {
            group_id: Str::from(id),
            retention_time_ms: retention
                .map_or(-1, |it| i64::try_from(it.as_millis()).unwrap_or(i64::MAX)),
            topics: topics.collect(),
            ..OffsetCommitRequest::default()
        };
        let version = if retention.is_some() { 4 } else { MAX_OFFSET_VERSION_WITH_TOPIC_NAMES };

        let timeout = self.client.options().connection.request_timeout;
        let attempt = || async {
            let connection = self.client.connect_to_coordinator(id).await?;
            connection.send_capped(&request, version, timeout).await
        };
        let code = |response: &OffsetCommitResponse| {
            let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            pick_error(partitions.map(|partition| partition.error_code))
        };
        let (response, _) = self.retry_idempotent("committing offsets", attempt, code).await?;

        for topic in &response.topics {
            for partition in &topic.partitions {
                let what = || {
                    format!("offset of group {id} in {}-{}", topic.name, partition.partition_index)
                };
                BrokerError::check(partition.error_code, None, what)
                    .requires(Operation::Read, Resource::Group(id))
                    .requires(Operation::Read, Resource::Topic(&topic.name))?;
            }
        }

        Ok(())
    }

    /// Deletes a group's committed offsets for one topic.
    ///
    /// # Errors
    /// Fails if the coordinator does not respond or rejects any partition.
    pub async fn delete_group_offsets(
        &self,
        id: &str,
        topic: &str,
        partitions: &[PartitionIndex],
    ) -> Result<(), ClientError> {
        let partition = |index: &PartitionIndex| {
            let partition_index = index.to_wire();
            offset_delete_request::OffsetDeleteRequestPartition { partition_index }
        };
        let request = OffsetDeleteRequest {
            group_id: Str::from(id),
            topics: vec![offset_delete_request::OffsetDeleteRequestTopic {
                name: Str::from(topic),
                partitions: partitions.iter().map(partition).collect(),
            }],
        };

        let attempt =
            || async { self.client.connect_to_coordinator(id).await?.send(&request).await };
        let (response, _) = self
            .retry_idempotent("deleting offsets", attempt, |response| response.error_code)
            .await?;
        BrokerError::check(response.error_code, None, || format!("offsets of group {id}"))
            .requires(Operation::Delete, Resource::Group(id))?;

        for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
            let index = partition.partition_index;
            let what = || format!("offset of group {id} in {topic}-{index}");
            BrokerError::check(partition.error_code, None, what)
                .requires(Operation::Read, Resource::Topic(topic))?;
        }

        Ok(())
    }

    /// Deletes an empty group and its offsets.
    ///
    /// # Errors
    /// Fails if the coordinator does not respond or rejects the request.
    pub async fn delete_group(&self, id: &str) -> Result<(), ClientError> {
        let request = DeleteGroupsRequest { groups_names: vec![Str::from(id)] };
        let attempt =
            || async { self.client.connect_to_coordinator(id).await?.send(&request).await };
        let code = |response: &DeleteGroupsResponse| {
            pick_error(response.results.iter().map(|result| result.error_code))
        };
        let (response, maybe_applied) =
            self.retry_idempotent(&format!("deleting group {id}"), attempt, code).await?;
        let what = || format!("group {id}");
        let result = response.results.first().ok_or_else(|| missing_from_response(what()))?;
        // An earlier attempt deleted the group, but its response was lost.
        if maybe_applied && result.error_code == ErrorCode::GroupIdNotFound.code() {
            return Ok(());
        }
        Ok(BrokerError::check(result.error_code, result.error_message.as_deref(), what)
            .requires(Operation::Delete, Resource::Group(id))?)
    }
}

/// Sends ConsumerGroupDescribe. Returns `None` if the broker does not support it, or has no consumer group `id`.
async fn describe_consumer_group(
    connection: &Connection,
    id: &str,
) -> Result<Option<consumer_group_describe_response::DescribedGroup>, ClientError> {
    if connection.supported_version_range(ApiKey::ConsumerGroupDescribe).is_none() {
        return Ok(None);
    }

    let group_ids = vec![Str::from(id)];
    let request = ConsumerGroupDescribeRequest { group_ids, ..Default::default() };
    let response = connection.send(&request).await?;

    let what = || format!("group {id}");
    let group = response.groups.into_iter().next().ok_or_else(|| missing_from_response(what()))?;
    let fallback_codes = [ErrorCode::GroupIdNotFound, ErrorCode::UnsupportedVersion];
    if fallback_codes.iter().any(|code| code.code() == group.error_code) {
        return Ok(None);
    }

    BrokerError::check(group.error_code, group.error_message.as_deref(), what)
        .requires(Operation::Describe, Resource::Group(id))
        .requires(Operation::Describe, GROUP_TOPICS)?;
    Ok(Some(group))
}

fn build_offset_fetch_request(
    id: &str,
    assigned: Option<&BTreeMap<String, Vec<PartitionIndex>>>,
    version: i16,
) -> OffsetFetchRequest {
    let mut request = OffsetFetchRequest::default();

    // From version 8 on, a request can contain several groups (KIP-709).
    if version >= 8 {
        request.groups = vec![offset_fetch_request::OffsetFetchRequestGroup {
            group_id: Str::from(id),
            topics: assigned.map(|assigned| {
                let topics = assigned.iter().map(|(topic, indexes)| {
                    offset_fetch_request::OffsetFetchRequestTopics {
                        name: Str::from(topic.as_str()),
                        partition_indexes: indexes.iter().map(|i| i.to_wire()).collect(),
                        ..Default::default()
                    }
                });
                topics.collect()
            }),
            ..Default::default()
        }];
    } else {
        request.group_id = Str::from(id);
        request.topics = assigned.map(|assigned| {
            let topics = assigned.iter().map(|(topic, indexes)| {
                offset_fetch_request::OffsetFetchRequestTopic {
                    name: Str::from(topic.as_str()),
                    partition_indexes: indexes.iter().map(|i| i.to_wire()).collect(),
                }
            });
            topics.collect()
        });
    }

    request
}

fn consumer_group_from_wire(
    group: &consumer_group_describe_response::DescribedGroup,
    coordinator: Node,
) -> GroupDescription {
    let text = |text: &Str| text.as_str().to_owned();
    let partitions = |assignment: &consumer_group_describe_response::Assignment| {
        let topics = assignment.topic_partitions.iter().map(|topic| {
            let indexes = topic.partitions.iter().filter_map(|raw| PartitionIndex::from_wire(*raw));
            (text(&topic.topic_name), indexes.collect())
        });
        topics.collect()
    };

    let member = |member: &consumer_group_describe_response::Member| GroupMember {
        id: text(&member.member_id),
        instance_id: member.instance_id.as_ref().map(text),
        client_id: text(&member.client_id),
        host: text(&member.client_host),
        assigned: partitions(&member.assignment),
        consumer: Some(ConsumerMember {
            epoch: member.member_epoch,
            target: partitions(&member.target_assignment),
            // The member type is -1 if unknown, 0 for the classic protocol and 1 for the consumer protocol.
            upgraded: (member.member_type >= 0).then_some(member.member_type == 1),
        }),
    };

    GroupDescription {
        id: text(&group.group_id),
        state: text(&group.group_state),
        protocol_type: "consumer".to_owned(),
        assignor: text(&group.assignor_name),
        coordinator,
        epochs: Some((group.group_epoch, group.assignment_epoch)),
        members: group.members.iter().map(member).collect(),
    }
}

fn classic_member_from_wire(
    member: &describe_groups_response::DescribedGroupMember,
) -> GroupMember {
    let text = |text: &Str| text.as_str().to_owned();
    GroupMember {
        id: text(&member.member_id),
        instance_id: member.group_instance_id.as_ref().map(text),
        client_id: text(&member.client_id),
        host: text(&member.client_host),
        assigned: decode_assignment(&member.member_assignment).unwrap_or_default(),
        consumer: None,
    }
}

/// Decodes a classic consumer's assignment: a 16-bit version followed by a `ConsumerProtocolAssignment`.
pub(crate) fn decode_assignment(
    blob: &bytes::Bytes,
) -> Option<BTreeMap<String, Vec<PartitionIndex>>> {
    let mut reader = Reader::new(blob.clone());
    let version = reader.i16("version").ok()?;
    let highest = ConsumerProtocolAssignment::VERSIONS.1;
    let assignment = ConsumerProtocolAssignment::decode(&mut reader, version.min(highest)).ok()?;
    let topics = assignment.assigned_partitions.iter().map(|topic| {
        let partitions = topic.partitions.iter().copied().filter_map(PartitionIndex::from_wire);
        (topic.topic.as_str().to_owned(), partitions.collect())
    });
    Some(topics.collect())
}

/// Extracts the offsets from an OffsetFetch response: from `groups` since version 8, from `topics` before that.
fn committed_offsets(
    response: &OffsetFetchResponse,
    id: &str,
) -> Result<BTreeMap<(String, PartitionIndex), GroupOffset>, ClientError> {
    let what = || format!("offsets of group {id}");
    BrokerError::check(response.error_code, None, what)
        .requires(Operation::Describe, Resource::Group(id))?;

    let mut offsets = BTreeMap::new();
    for group in &response.groups {
        BrokerError::check(group.error_code, None, what)
            .requires(Operation::Describe, Resource::Group(id))?;
        for topic in &group.topics {
            for partition in &topic.partitions {
                BrokerError::check(partition.error_code, None, what)
                    .requires(Operation::Describe, Resource::Topic(&topic.name))?;
                let committed = group_offset_from_wire(
                    partition.committed_offset,
                    partition.committed_leader_epoch,
                    partition.metadata.as_deref(),
                );
                if let Some(index) = PartitionIndex::from_wire(partition.partition_index)
                    && let Some(committed) = committed
                {
                    offsets.insert((topic.name.as_str().to_owned(), index), committed);
                }
            }
        }
    }

    for topic in &response.topics {
        for partition in &topic.partitions {
            BrokerError::check(partition.error_code, None, what)
                .requires(Operation::Describe, Resource::Group(id))
                .requires(Operation::Describe, Resource::Topic(&topic.name))?;
            let committed = group_offset_from_wire(
                partition.committed_offset,
                partition.committed_leader_epoch,
                partition.metadata.as_deref(),
            );
            if let Some(index) = PartitionIndex::from_wire(partition.partition_index)
                && let Some(committed) = committed
            {
                offsets.insert((topic.name.as_str().to_owned(), index), committed);
            }
        }
    }

    Ok(offsets)
}

/// Returns `None` if the group has committed no offset for the partition.
fn group_offset_from_wire(
    offset: i64,
    leader_epoch: i32,
    metadata: Option<&str>,
) -> Option<GroupOffset> {
    Some(GroupOffset {
        offset: Offset::from_wire(offset)?,
        leader_epoch: LeaderEpoch::from_wire(leader_epoch),
        metadata: metadata.unwrap_or_default().to_owned(),
    })
}

/// Highest versions of OffsetCommit and OffsetFetch that use topic names instead of ids.
pub(crate) const MAX_OFFSET_VERSION_WITH_TOPIC_NAMES: i16 = 9;
