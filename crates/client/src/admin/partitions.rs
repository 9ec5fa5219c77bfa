//! Admin calls for partitions: reassignments, leader elections, and moves between log directories.

use std::collections::BTreeMap;

use ottla_auth::Operation;
use ottla_codec::Str;
use ottla_protocol::{
    AlterPartitionReassignmentsRequest, AlterReplicaLogDirsRequest, DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse, ElectLeadersRequest, ListPartitionReassignmentsRequest,
    alter_partition_reassignments_request as alter, alter_replica_log_dirs_request as dirs,
    describe_topic_partitions_request as describe, elect_leaders_request as elect,
    list_partition_reassignments_request as list,
};
use ottla_types::{NodeId, PartitionIndex};

use super::topics::missing_from_response;
use super::{Admin, pick_error};
use crate::connection::Connection;
use crate::error::{BrokerError, ClientError, via_controller};
use crate::metadata::node_ids;
use crate::permission::{Requires as _, Resource};

/// A topic name and a partition index.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPartition {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: PartitionIndex,
}

impl TopicPartition {
    /// Creates a topic partition.
    pub fn new(topic: impl Into<String>, partition: PartitionIndex) -> Self {
        Self { topic: topic.into(), partition }
    }
}

impl std::fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

/// A reassignment in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reassignment {
    /// The partition.
    pub partition: TopicPartition,
    /// All replicas, both original and target.
    pub replicas: Vec<NodeId>,
    /// Replicas being added.
    pub adding: Vec<NodeId>,
    /// Replicas being removed.
    pub removing: Vec<NodeId>,
}

/// The type of a leader election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Election {
    /// Elects the first replica, if it is in sync.
    Preferred,
    /// Elects any live replica if there is no leader; records that exist only on other replicas are lost.
    Unclean,
}

/// A partition, and whether the requested operation succeeded for it.
pub type PartitionOutcome = (TopicPartition, Result<(), BrokerError>);

impl Admin {
    /// Lists the reassignments in progress for the given partitions, or for all, sorted by partition.
    ///
    /// # Errors
    /// Fails if no broker responds or the request is rejected.
    pub async fn list_reassignments(
        &self,
        partitions: Option<&[TopicPartition]>,
    ) -> Result<Vec<Reassignment>, ClientError> {
        let topics = partitions.map(|partitions| {
            let grouped = group_by_topic(partitions.iter().map(|it| (it, it.partition.to_wire())));
            let requested = grouped.into_iter().map(|(name, partition_indexes)| {
                list::ListPartitionReassignmentsTopics { name: Str::from(name), partition_indexes }
            });
            requested.collect()
        });
        let request = ListPartitionReassignmentsRequest { timeout_ms: self.timeout_ms(), topics };

        let attempt = || async { self.controller_connection().await?.send(&request).await };
        let (response, _) = self
            .retry_idempotent(&via_controller("listing reassignments"), attempt, |response| {
                response.error_code
            })
            .await?;
        let message = response.error_message.as_deref();
        BrokerError::check(response.error_code, message, || "reassignments".to_owned())
            .requires(Operation::Describe, Resource::Cluster)?;

        let reassignments = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().filter_map(|partition| {
                let index = PartitionIndex::from_wire(partition.partition_index)?;
                Some(Reassignment {
                    partition: TopicPartition::new(topic.name.as_str(), index),
                    replicas: node_ids(&partition.replicas),
                    adding: node_ids(&partition.adding_replicas),
                    removing: node_ids(&partition.removing_replicas),
                })
            })
        });
        let mut reassignments: Vec<_> = reassignments.collect();
        reassignments.sort_by(|a, b| a.partition.cmp(&b.partition));
        Ok(reassignments)
    }

    /// Assigns new replicas to partitions; `None` cancels the current reassignment. Returns once the reassignments have
    /// started. `allow_factor_change` allows the replication factor to change (KIP-860).
    ///
    /// # Errors
    /// Fails if no broker responds or the request is rejected. The inner results are per partition.
    pub async fn alter_reassignments(
        &self,
        targets: &[(TopicPartition, Option<Vec<NodeId>>)],
        allow_factor_change: bool,
    ) -> Result<Vec<PartitionOutcome>, ClientError> {
        let partitions = targets.iter().map(|(partition, target)| {
            let replicas = target.as_ref().map(|ids| ids.iter().map(|id| id.to_wire()).collect());
            let partition_index = partition.partition.to_wire();
            (partition, alter::ReassignablePartition { partition_index, replicas })
        });
        let topics = group_by_topic(partitions).into_iter().map(|(name, partitions)| {
            alter::ReassignableTopic { name: Str::from(name), partitions }
        });
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: self.timeout_ms(),
            allow_replication_factor_change: allow_factor_change,
            topics: topics.collect(),
        };

        let attempt = || async { self.controller_connection().await?.send(&request).await };
        let (response, _) = self
            .retry_idempotent(&via_controller("altering reassignments"), attempt, |response| {
                response.error_code
            })
            .await?;
        let message = response.error_message.as_deref();
        BrokerError::check(response.error_code, message, || "reassignments".to_owned())
            .requires(Operation::Alter, Resource::Cluster)?;

        let errors: PartitionErrors<'_> = response
            .responses
            .iter()
            .flat_map(|topic| {
                topic.partitions.iter().map(|it| {
                    let message = it.error_message.as_deref();
                    ((topic.name.as_str(), it.partition_index), (it.error_code, message))
                })
            })
            .collect();
        Ok(targets.iter().map(|(partition, _)| partition_outcome(partition, &errors)).collect())
    }

    /// Elects leaders for the given partitions, or for all that need an election.
    ///
    /// # Errors
    /// Fails if no broker responds or the request is rejected. The inner results are per partition.
    pub async fn elect_leaders(
        &self,
        election: Election,
        partitions: Option<&[TopicPartition]>,
    ) -> Result<Vec<PartitionOutcome>, ClientError> {
        let topic_partitions = partitions.map(|partitions| {
            let grouped = group_by_topic(partitions.iter().map(|it| (it, it.partition.to_wire())));
            let requested = grouped.into_iter().map(|(name, partitions)| elect::TopicPartitions {
                topic: Str::from(name),
                partitions,
            });
            requested.collect()
        });

        let request = ElectLeadersRequest {
            election_type: match election {
                Election::Preferred => 0,
                Election::Unclean => 1,
            },
            topic_partitions,
            timeout_ms: self.timeout_ms(),
        };

        let (response, _) = self
            .send_to_any_broker(&via_controller("electing leaders"), &request, |response| {
                response.error_code
            })
            .await?;
        BrokerError::check(response.error_code, None, || "elections".to_owned())
            .requires(Operation::Alter, Resource::Cluster)?;

        let outcomes = response.replica_election_results.iter().flat_map(|topic| {
            topic.partition_result.iter().filter_map(|election| {
                let index = PartitionIndex::from_wire(election.partition_id)?;
                let partition = TopicPartition::new(topic.topic.as_str(), index);
                let message = election.error_message.as_deref();
                let what = || format!("partition {partition}");
                let result = BrokerError::check(election.error_code, message, what)
                    .requires(Operation::Alter, Resource::Cluster);
                Some((partition, result))
            })
        });
        Ok(outcomes.collect())
    }

    /// Returns the eligible leader replicas (KIP-966) of a topic's partitions.
    ///
    /// # Errors
    /// Fails if no broker responds or the request is rejected.
    pub async fn eligible_leaders(
        &self,
        topic: &str,
    ) -> Result<Vec<(PartitionIndex, Vec<NodeId>)>, ClientError> {
        let mut request = DescribeTopicPartitionsRequest {
            topics: vec![describe::TopicRequest { name: Str::from(topic) }],
            response_partition_limit: 2_000,
            cursor: None,
        };

        let mut replicas = Vec::new();
        loop {
            let code = |response: &DescribeTopicPartitionsResponse| {
                pick_error(response.topics.iter().map(|topic| topic.error_code))
            };
            let (response, _) =
                self.send_to_any_broker("describing partitions", &request, code).await?;

            for described in &response.topics {
                BrokerError::check(described.error_code, None, || format!("topic {topic}"))
                    .requires(Operation::Describe, Resource::Topic(topic))?;
                replicas.extend(described.partitions.iter().filter_map(|it| {
                    let index = PartitionIndex::from_wire(it.partition_index)?;
                    Some((index, node_ids(it.eligible_leader_replicas.as_deref()?)))
                }));
            }

            let Some(next) = response.next_cursor else { return Ok(replicas) };
            request.cursor = Some(describe::Cursor {
                topic_name: next.topic_name,
                partition_index: next.partition_index,
            });
        }
    }

    /// Moves a broker's replicas to the given log directories.
    ///
    /// # Errors
    /// Fails if the broker does not respond. The inner results are per replica.
    pub async fn move_replicas_to_dirs(
        &self,
        broker: NodeId,
        moves: &[(TopicPartition, String)],
    ) -> Result<Vec<PartitionOutcome>, ClientError> {
        let mut paths: BTreeMap<&str, Vec<&TopicPartition>> = BTreeMap::new();
        for (partition, path) in moves {
            paths.entry(path).or_default().push(partition);
        }

        let dirs = paths.into_iter().map(|(path, moved)| {
            let grouped = group_by_topic(moved.into_iter().map(|it| (it, it.partition.to_wire())));
            let topics = grouped.into_iter().map(|(name, partitions)| {
                dirs::AlterReplicaLogDirTopic { name: Str::from(name), partitions }
            });
            dirs::AlterReplicaLogDir { path: Str::from(path), topics: topics.collect() }
        });
        let request = AlterReplicaLogDirsRequest { dirs: dirs.collect() };

        let attempt =
            || async { self.client.connect_to_broker(broker).await?.send(&request).await };
        // The response has no top-level error, and the error of a replica is not retried.
        let no_error = |_: &_| 0;
        let (response, _) = self.retry_idempotent("moving replicas", attempt, no_error).await?;

        let errors: PartitionErrors<'_> = response
            .results
            .iter()
            .flat_map(|topic| {
                topic.partitions.iter().map(|it| {
                    ((topic.topic_name.as_str(), it.partition_index), (it.error_code, None))
                })
            })
            .collect();
        Ok(moves.iter().map(|(partition, _)| partition_outcome(partition, &errors)).collect())
    }
}

impl Admin {
    /// Connects to any broker, which forwards controller requests. When bootstrapping from controllers, connects to the
    /// active controller instead.
    async fn controller_connection(&self) -> Result<Connection, ClientError> {
        let uses_controllers = self.client.options().controllers;
        let active =
            if uses_controllers { self.describe_controllers().await?.controller } else { None };
        match active {
            Some(id) => self.client.connect_to_broker(id).await,
            None => self.client.connect_to_any_broker().await,
        }
    }
}

/// Error code and message by topic and partition.
type PartitionErrors<'a> = BTreeMap<(&'a str, i32), (i16, Option<&'a str>)>;

fn partition_outcome(partition: &TopicPartition, errors: &PartitionErrors<'_>) -> PartitionOutcome {
    let what = || format!("partition {partition}");
    let result = match errors.get(&(partition.topic.as_str(), partition.partition.to_wire())) {
        Some((code, message)) => {
            BrokerError::check(*code, *message, what).requires(Operation::Alter, Resource::Cluster)
        }
        None => Err(missing_from_response(what())),
    };
    (partition.clone(), result)
}

fn group_by_topic<'a, T>(
    items: impl Iterator<Item = (&'a TopicPartition, T)>,
) -> BTreeMap<&'a str, Vec<T>> {
    let mut topics: BTreeMap<&str, Vec<T>> = BTreeMap::new();
    for (partition, item) in items {
        topics.entry(&partition.topic).or_default().push(item);
    }
    topics
}
