//! Admin calls for partition offsets: lookup by position or timestamp, and record deletion.

use std::collections::BTreeMap;
use std::future::Future;

use ottla_auth::Operation;
use ottla_codec::Str;
use ottla_protocol::{
    DeleteRecordsRequest, ListOffsetsRequest, delete_records_request, list_offsets_request,
};
use ottla_types::{ErrorCode, NodeId, Offset, PartitionIndex, Timestamp};

use super::topics::missing_from_response;
use super::{Admin, first_transient_error, is_pending, is_transient};
use crate::error::{BrokerError, ClientError};
use crate::permission::{Requires as _, Resource};
use crate::retry::{Retrier, RetryPolicy};

/// The offset to look up; the wire values are the special timestamps of Kafka's `ListOffsetsRequest`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OffsetSpec {
    /// The first available record.
    Earliest,
    /// The offset after the last record that consumers can read.
    Latest,
    /// The record with the largest timestamp (KIP-734).
    MaxTimestamp,
    /// The first record at or after a timestamp.
    At(Timestamp),
}

impl OffsetSpec {
    /// The value of a ListOffsets request's timestamp field.
    pub fn to_wire(self) -> i64 {
        match self {
            Self::Latest => -1,
            Self::Earliest => -2,
            Self::MaxTimestamp => -3,
            Self::At(Timestamp(millis)) => millis,
        }
    }
}

/// The result of an offset lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OffsetAt {
    /// The offset; `None` if there is no record at or after the timestamp.
    pub offset: Option<Offset>,
    /// The record's timestamp, for a lookup by timestamp.
    pub timestamp: Option<Timestamp>,
}

impl Admin {
    /// Looks up offsets at the partition leaders.
    ///
    /// # Errors
    /// Fails if the topic or a leader is not found. The inner results are per partition.
    pub async fn list_offsets(
        &self,
        topic: &str,
        partitions: &[PartitionIndex],
        spec: OffsetSpec,
    ) -> Result<BTreeMap<PartitionIndex, Result<OffsetAt, BrokerError>>, ClientError> {
        let partition = |index: &PartitionIndex| list_offsets_request::ListOffsetsPartition {
            partition_index: index.to_wire(),
            timestamp: spec.to_wire(),
            ..Default::default()
        };

        let send = |leader, partitions: Vec<PartitionIndex>| async move {
            let request = ListOffsetsRequest {
                replica_id: -1,
                topics: vec![list_offsets_request::ListOffsetsTopic {
                    name: Str::from(topic),
                    partitions: partitions.iter().map(partition).collect(),
                }],
                timeout_ms: self.timeout_ms(),
                ..ListOffsetsRequest::default()
            };
            let response = self.client.connect_to_broker(leader).await?.send(&request).await?;

            let results = response.topics.iter().flat_map(|topic| &topic.partitions);
            let results = results.filter_map(|entry| {
                let index = PartitionIndex::from_wire(entry.partition_index)?;
                let what = || format!("offsets of {topic}-{index}");
                let result = BrokerError::check(entry.error_code, None, what)
                    .requires(Operation::Describe, Resource::Topic(topic))
                    .map(|()| OffsetAt {
                        offset: Offset::from_wire(entry.offset),
                        timestamp: (entry.timestamp >= 0).then_some(Timestamp(entry.timestamp)),
                    });
                Some((index, result))
            });
            Ok(results.collect())
        };

        self.send_to_leaders("looking up offsets", topic, partitions, send).await
    }

    /// Deletes the records before the given offset (`None`: the high watermark). Returns the new log start offsets.
    ///
    /// # Errors
    /// See [`Self::list_offsets`].
    pub async fn delete_records(
        &self,
        topic: &str,
        before: &BTreeMap<PartitionIndex, Option<Offset>>,
    ) -> Result<BTreeMap<PartitionIndex, Result<Offset, BrokerError>>, ClientError> {
        let partition = |index: &PartitionIndex| {
            let offset = before.get(index).copied().flatten();
            delete_records_request::DeleteRecordsPartition {
                partition_index: index.to_wire(),
                offset: Offset::option_to_wire(offset),
            }
        };

        let send = |leader, partitions: Vec<PartitionIndex>| async move {
            let request = DeleteRecordsRequest {
                topics: vec![delete_records_request::DeleteRecordsTopic {
                    name: Str::from(topic),
                    partitions: partitions.iter().map(partition).collect(),
                }],
                timeout_ms: self.timeout_ms(),
            };
            let response = self.client.connect_to_broker(leader).await?.send(&request).await?;

            let results = response.topics.iter().flat_map(|topic| &topic.partitions);
            let results = results.filter_map(|entry| {
                let index = PartitionIndex::from_wire(entry.partition_index)?;
                let what = || format!("records of {topic}-{index}");
                let result = BrokerError::check(entry.error_code, None, what)
                    .requires(Operation::Delete, Resource::Topic(topic))
                    .and_then(|()| {
                        Offset::from_wire(entry.low_watermark)
                            .ok_or_else(|| missing_from_response(what()))
                    });
                Some((index, result))
            });
            Ok(results.collect())
        };

        let indexes: Vec<_> = before.keys().copied().collect();
        self.send_to_leaders("deleting records", topic, &indexes, send).await
    }

    /// Calls `send` once per leader with that leader's partitions, and retries those that got a transient error.
    async fn send_to_leaders<T, F, W>(
        &self,
        what: &str,
        topic: &str,
        partitions: &[PartitionIndex],
        send: F,
    ) -> Result<PartitionResults<T>, ClientError>
    where
        F: Fn(NodeId, Vec<PartitionIndex>) -> W,
        W: Future<Output = Result<Vec<(PartitionIndex, Result<T, BrokerError>)>, ClientError>>,
    {
        let what = format!("{what} of {topic}");
        let mut retrier =
            Retrier::new(&self.client, &what, RetryPolicy { missing_topic: false, outage: true });
        let mut results = PartitionResults::new();

        loop {
            let remaining: Vec<_> =
                partitions.iter().copied().filter(|index| is_pending(results.get(index))).collect();

            let round = async {
                let (by_leader, leaderless) = self.group_by_leader(topic, &remaining).await?;
                let mut outcomes = Vec::new();
                for (leader, partitions) in by_leader {
                    outcomes.extend(send(leader, partitions).await?);
                }
                for (index, rejection) in leaderless {
                    outcomes.push((index, Err(rejection)));
                }
                Ok(outcomes)
            };
            match retrier.run(round).await {
                Ok(outcomes) => results.extend(outcomes),
                Err(ClientError::Refused(rejection)) if !is_transient(rejection.code) => {
                    return Err(rejection.into());
                }
                Err(error) => {
                    self.client.forget_topic(topic);
                    retrier.back_off(error).await?;
                    continue;
                }
            }

            // The error of a partition may be due to stale metadata.
            if results.values().any(Result::is_err) {
                self.client.forget_topic(topic);
            }

            let Some(transient) = first_transient_error(results.values()) else {
                return Ok(results);
            };

            // When no more retries are allowed, the transient errors are the results of their partitions.
            if retrier.back_off(transient.into()).await.is_err() {
                return Ok(results);
            }
        }
    }

    /// Groups partitions by leader; also returns those without a leader.
    async fn group_by_leader(
        &self,
        topic: &str,
        partitions: &[PartitionIndex],
    ) -> Result<
        (BTreeMap<NodeId, Vec<PartitionIndex>>, Vec<(PartitionIndex, BrokerError)>),
        ClientError,
    > {
        let mut by_leader = BTreeMap::<_, Vec<_>>::new();
        let mut leaderless = Vec::new();
        for index in partitions {
            match self.client.leader_id(topic, *index).await {
                Ok(leader) => by_leader.entry(leader).or_default().push(*index),
                Err(ClientError::Refused(rejection))
                    if rejection.code == ErrorCode::LeaderNotAvailable =>
                {
                    leaderless.push((*index, rejection));
                }
                Err(error) => return Err(error),
            }
        }
        Ok((by_leader, leaderless))
    }
}

type PartitionResults<T> = BTreeMap<PartitionIndex, Result<T, BrokerError>>;
