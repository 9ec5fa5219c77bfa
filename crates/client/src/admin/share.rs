//! Admin calls for share groups (KIP-932). Listing and deleting work as for other groups.

use std::collections::BTreeMap;

use ottla_auth::Operation;
use ottla_codec::Str;
use ottla_protocol::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use ottla_protocol::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use ottla_protocol::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use ottla_protocol::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use ottla_protocol::share_fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::{
    AlterShareGroupOffsetsRequest, ApiKey, DeleteShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequest, ShareAcknowledgeRequest, ShareFetchRequest,
    ShareGroupDescribeRequest, share_group_describe_response,
};
use ottla_types::{ErrorCode, LeaderEpoch, Offset, PartitionIndex};

use super::topics::missing_from_response;
use super::{Admin, ConsumerMember, GroupDescription, GroupMember, Node};
use crate::client::CoordinatorType;
use crate::connect::ConnectionMode;
use crate::error::{BrokerError, ClientError};
use crate::group::new_member_id;
use crate::permission::{GROUP_TOPICS, Requires as _, Resource};
use crate::retry::MissingTopic;
use crate::share::Acknowledgement;

/// A share group's progress in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShareOffset {
    /// The share-partition start offset; all records before it are acknowledged or archived.
    pub start: Offset,
    /// The number of unprocessed records from the start offset on; `None` if the broker does not report it.
    pub lag: Option<u64>,
    /// The epoch of the leader that last read the share-partition state.
    pub leader_epoch: Option<LeaderEpoch>,
}

/// The in-flight records of a share-partition: delivered, but not yet acknowledged or archived.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct InFlight {
    /// The number of in-flight records.
    pub records: u64,
    /// The oldest in-flight offset, which keeps the start offset from advancing.
    pub oldest: Offset,
    /// The delivery count of the oldest record.
    pub deliveries: u16,
    /// The member that has acquired the oldest record, if any.
    pub holder: Option<String>,
}

/// An Ottla extension: ShareFetch and ShareAcknowledge with this session epoch are admin requests, outside any session.
const ADMIN_SESSION_EPOCH: i32 = -2;

impl Admin {
    /// Describes a share group; `None` if no share group has this id or the cluster does not support share groups.
    ///
    /// # Errors
    /// Fails if the coordinator does not respond or rejects the request.
    pub async fn describe_share_group(
        &self,
        id: &str,
    ) -> Result<Option<GroupDescription>, ClientError> {
        let request =
            ShareGroupDescribeRequest { group_ids: vec![Str::from(id)], ..Default::default() };
        let what = || format!("group {id}");

        let attempt = || async {
            let (node, connection) = self
                .client
                .find_and_connect_to_coordinator(CoordinatorType::Group, id, ConnectionMode::Shared)
                .await?;
            if connection.supported_version_range(ApiKey::ShareGroupDescribe).is_none() {
                return Ok(None);
            }

            let response = connection.send(&request).await?;
            let group = response.groups.first().ok_or_else(|| missing_from_response(what()))?;
            if [ErrorCode::GroupIdNotFound, ErrorCode::UnsupportedVersion]
                .iter()
                .any(|code| code.code() == group.error_code)
            {
                return Ok(None);
            }
            BrokerError::check(group.error_code, group.error_message.as_deref(), what)
                .requires(Operation::Describe, Resource::Group(id))
                .requires(Operation::Describe, GROUP_TOPICS)?;

            Ok(Some(GroupDescription {
                id: id.to_owned(),
                state: group.group_state.as_str().to_owned(),
                protocol_type: "share".to_owned(),
                assignor: group.assignor_name.as_str().to_owned(),
                coordinator: Node {
                    id: node,
                    address: connection.address().clone(),
                    rack: None,
                    fenced: false,
                },
                epochs: Some((group.group_epoch, group.assignment_epoch)),
                members: group.members.iter().map(member_from_wire).collect(),
            }))
        };

        self.client.retry(&format!("describing group {id}"), MissingTopic::Retry, attempt).await
    }

    /// Returns a share group's offsets in the partitions that it has started to consume.
    ///
    /// # Errors
    /// Fails if the coordinator does not respond or rejects the request.
    pub async fn share_group_offsets(
        &self,
        id: &str,
    ) -> Result<BTreeMap<(String, PartitionIndex), ShareOffset>, ClientError> {
        let group = DescribeShareGroupOffsetsRequestGroup { group_id: Str::from(id), topics: None };
        let request = DescribeShareGroupOffsetsRequest { groups: vec![group] };
        let what = || format!("fetching the offsets of group {id}");

        let attempt = || async {
            let response = self.client.connect_to_coordinator(id).await?.send(&request).await?;
            let group = response.groups.first().ok_or_else(|| missing_from_response(what()))?;
            BrokerError::check(group.error_code, group.error_message.as_deref(), what)
                .requires(Operation::Describe, Resource::Group(id))?;

            let mut offsets = BTreeMap::new();
            for topic in &group.topics {
                for partition in &topic.partitions {
                    BrokerError::check(
                        partition.error_code,
                        partition.error_message.as_deref(),
                        what,
                    )
                    .requires(Operation::Describe, Resource::Topic(&topic.topic_name))?;

                    let index = PartitionIndex::from_wire(partition.partition_index);
                    let start = Offset::from_wire(partition.start_offset);
                    let (Some(index), Some(start)) = (index, start) else { continue };
                    let offset = ShareOffset {
                        start,
                        lag: partition.lag.try_into().ok(),
                        leader_epoch: LeaderEpoch::from_wire(partition.leader_epoch),
                    };
                    offsets.insert((topic.topic_name.as_str().to_owned(), index), offset);
                }
            }
            Ok(offsets)
        };

        self.client.retry(&what(), MissingTopic::Retry, attempt).await
    }

    /// Returns the in-flight records of the given partitions, omitting partitions without any. Only Ottla brokers
    /// support this.
    ///
    /// # Errors
    /// Fails if a leader does not respond or rejects the request. Kafka brokers reject it with
    /// `SHARE_SESSION_NOT_FOUND`.
    pub async fn records_in_flight(
        &self,
        id: &str,
        topic: &str,
        indexes: &[PartitionIndex],
    ) -> Result<BTreeMap<PartitionIndex, InFlight>, ClientError> {
        let mut leaders = BTreeMap::<_, Vec<_>>::new();
        let mut by_partition = BTreeMap::new();
        let topic_id = self.client.refreshed_topic(topic, false).await?.id;

        for index in indexes {
            let partition =
                FetchPartition { partition_index: index.to_wire(), ..Default::default() };
            leaders.entry(self.client.leader_id(topic, *index).await?).or_default().push(partition);
        }

        for (leader, partitions) in leaders {
            let request = ShareFetchRequest {
                group_id: Some(Str::from(id)),
                member_id: Some(new_member_id()),
                share_session_epoch: ADMIN_SESSION_EPOCH,
                topics: vec![FetchTopic { topic_id, partitions }],
                ..Default::default()
            };

            let response = self.client.connect_to_broker(leader).await?.send(&request).await?;
            let what = || format!("in-flight records of group {id} in {topic}");
            BrokerError::check(response.error_code, response.error_message.as_deref(), what)
                .requires(Operation::Read, Resource::Group(id))?;

            for partition in response.responses.into_iter().flat_map(|topic| topic.partitions) {
                BrokerError::check(partition.error_code, partition.error_message.as_deref(), what)
                    .requires(Operation::Read, Resource::Topic(topic))?;
                if let Some(index) = PartitionIndex::from_wire(partition.partition_index)
                    && let Some(in_flight) = in_flight_from_wire(&partition)
                {
                    by_partition.insert(index, in_flight);
                }
            }
        }

        Ok(by_partition)
    }

    /// Releases an in-flight record for redelivery, even if a member has acquired it. If `archive` is set, archives the
    /// record instead, as a Reject acknowledgement does. Only Ottla brokers support this.
    ///
    /// # Errors
    /// See [`Self::records_in_flight`]. Also fails if the record is not in flight.
    pub async fn release_or_archive_record(
        &self,
        id: &str,
        (topic, index, offset): (&str, PartitionIndex, Offset),
        archive: bool,
    ) -> Result<(), ClientError> {
        let acknowledgement =
            if archive { Acknowledgement::Reject } else { Acknowledgement::Release };
        let batch = AcknowledgementBatch {
            first_offset: offset.to_wire(),
            last_offset: offset.to_wire(),
            acknowledge_types: vec![acknowledgement as i8],
        };
        let partitions = vec![AcknowledgePartition {
            partition_index: index.to_wire(),
            acknowledgement_batches: vec![batch],
        }];

        let topic_id = self.client.refreshed_topic(topic, false).await?.id;
        let request = ShareAcknowledgeRequest {
            group_id: Some(Str::from(id)),
            member_id: Some(new_member_id()),
            share_session_epoch: ADMIN_SESSION_EPOCH,
            topics: vec![AcknowledgeTopic { topic_id, partitions }],
            ..Default::default()
        };

        let response = self.client.connect_to_leader(topic, index).await?.send(&request).await?;
        let what = || format!("offset {offset} of {topic}-{index} in group {id}");
        BrokerError::check(response.error_code, response.error_message.as_deref(), what)
            .requires(Operation::Read, Resource::Group(id))?;

        for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
            BrokerError::check(partition.error_code, partition.error_message.as_deref(), what)
                .requires(Operation::Read, Resource::Topic(topic))?;
        }
        Ok(())
    }

    /// Sets the start offsets of an empty share group, and discards its delivery state for those partitions.
    ///
    /// # Errors
    /// Fails if the coordinator does not respond or rejects any offset.
    pub async fn alter_share_group_offsets(
        &self,
        id: &str,
        offsets: &BTreeMap<(String, PartitionIndex), Offset>,
    ) -> Result<(), ClientError> {
        let mut topics: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for ((topic, index), offset) in offsets {
            topics.entry(topic).or_default().push(AlterShareGroupOffsetsRequestPartition {
                partition_index: index.to_wire(),
                start_offset: offset.to_wire(),
            });
        }

        let topics = topics.into_iter().map(|(name, partitions)| {
            AlterShareGroupOffsetsRequestTopic { topic_name: Str::from(name), partitions }
        });
        let request =
            AlterShareGroupOffsetsRequest { group_id: Str::from(id), topics: topics.collect() };

        let what = || format!("altering the offsets of group {id}");
        let attempt = || async {
            let response = self.client.connect_to_coordinator(id).await?.send(&request).await?;
            BrokerError::check(response.error_code, response.error_message.as_deref(), what)
                .requires(Operation::Read, Resource::Group(id))?;

            for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
                BrokerError::check(partition.error_code, partition.error_message.as_deref(), what)
                    .requires(Operation::Read, GROUP_TOPICS)?;
            }
            Ok(())
        };

        self.client.retry(&what(), MissingTopic::Retry, attempt).await
    }

    /// Deletes an empty share group's state for a topic.
    ///
    /// # Errors
    /// Fails if the coordinator does not respond or rejects the request.
    pub async fn delete_share_group_offsets(
        &self,
        id: &str,
        topic: &str,
    ) -> Result<(), ClientError> {
        let topics = vec![DeleteShareGroupOffsetsRequestTopic { topic_name: Str::from(topic) }];
        let request = DeleteShareGroupOffsetsRequest { group_id: Str::from(id), topics };
        let what = || format!("deleting the offsets of group {id} in {topic}");
        let attempt = || async {
            let response = self.client.connect_to_coordinator(id).await?.send(&request).await?;
            BrokerError::check(response.error_code, response.error_message.as_deref(), what)
                .requires(Operation::Delete, Resource::Group(id))?;
            Ok(response.responses.iter().try_for_each(|it| {
                BrokerError::check(it.error_code, it.error_message.as_deref(), what)
                    .requires(Operation::Read, Resource::Topic(topic))
            })?)
        };
        self.client.retry(&what(), MissingTopic::Retry, attempt).await
    }
}

fn in_flight_from_wire(
    data: &ottla_protocol::share_fetch_response::PartitionData,
) -> Option<InFlight> {
    let ranges = data.acquired_records.iter();
    let oldest = data.acquired_records.first()?;
    Some(InFlight {
        records: ranges.map(|it| it.last_offset.abs_diff(it.first_offset) + 1).sum(),
        oldest: Offset::from_wire(oldest.first_offset)?,
        deliveries: oldest.delivery_count.unsigned_abs(),
        holder: data.error_message.as_deref().map(str::to_owned),
    })
}

fn member_from_wire(member: &share_group_describe_response::Member) -> GroupMember {
    let assigned = member.assignment.topic_partitions.iter().map(|topic| {
        let indexes = topic.partitions.iter().copied().filter_map(PartitionIndex::from_wire);
        (topic.topic_name.as_str().to_owned(), indexes.collect())
    });
    GroupMember {
        id: member.member_id.as_str().to_owned(),
        instance_id: None,
        client_id: member.client_id.as_str().to_owned(),
        host: member.client_host.as_str().to_owned(),
        assigned: assigned.collect(),
        consumer: Some(ConsumerMember {
            epoch: member.member_epoch,
            target: BTreeMap::new(),
            upgraded: None,
        }),
    }
}
