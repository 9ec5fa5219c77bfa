//! Log truncation detection (KIP-320). After a leader change, the consumer asks the new leader where the epoch of its
//! last consumed batch ends. If that is before its position, it has read records that the log no longer contains.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_auth::Operation;
use ottla_codec::Str;
use ottla_protocol::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use ottla_protocol::offset_for_leader_epoch_response::EpochEndOffset;
use ottla_protocol::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
use ottla_types::{ErrorCode, LeaderEpoch, NodeId, Offset, PartitionIndex, Uuid};

use super::tasks::{TaskResult, partition_name};
use super::{Consumer, FetchPosition, FetchState, PartitionKey, ResetCause};
use crate::error::{BrokerError, ClientError};
use crate::metadata::TopicMetadata;
use crate::permission::{Requires as _, Resource};

/// How often the metadata is refreshed while its leader epoch is below a committed offset's. The number is limited
/// because the offset may have been committed for an earlier topic with the same name.
const MAX_STALE_REFRESHES: u8 = 20;

/// The outcome of one OffsetForLeaderEpoch request.
#[derive(Debug)]
pub(super) struct Validation {
    topic: Arc<str>,
    requested: Vec<OffsetForLeaderPartition>,
    result: Result<OffsetForLeaderEpochResponse, ClientError>,
}

impl Consumer {
    /// Starts validating the positions in `topic` whose leader epoch has changed, with one request per leader.
    pub(super) fn validate_positions(&mut self, topic: &Arc<str>, metadata: &TopicMetadata) {
        // Without topic ids (before Kafka 2.8), stale metadata looks like a recreated topic. Brokers before 2.4 also
        // report wrong epochs during a reassignment, and before 2.3 they refuse OffsetForLeaderEpoch to consumers.
        if metadata.id == Uuid::ZERO {
            return;
        }

        let mut by_leader: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
        let mut stale = Vec::new();
        let all =
            (Arc::clone(topic), PartitionIndex(0))..=(Arc::clone(topic), PartitionIndex(u32::MAX));
        for ((_, index), position) in self.positions.range_mut(all) {
            let Some(partition) = metadata.partition(*index) else { continue };
            let (FetchState::Ready, Some(leader)) = (position.state, partition.leader) else {
                continue;
            };

            if position.validated_topic_id != metadata.id {
                position.validated_topic_id = metadata.id;
                position.validated_epoch = None;
            }

            // Never go back to an earlier epoch: its deposed leader would accept the fetch, find the position out of
            // range, and so cause an offset reset.
            if partition.leader_epoch.is_some()
                && partition.leader_epoch <= position.validated_epoch
            {
                continue;
            }

            match position.last_epoch.zip(partition.leader_epoch) {
                // The leader has changed since the last consumed batch.
                Some((last, current)) if last < current => {
                    position.state = FetchState::Validating;
                    position.preferred_replica = None;
                    by_leader.entry(leader).or_default().push(OffsetForLeaderPartition {
                        partition: index.to_wire(),
                        current_leader_epoch: current.to_wire(),
                        leader_epoch: last.to_wire(),
                    });
                }
                // The metadata is older than that batch, so refresh it.
                Some((last, current))
                    if current < last && position.stale_refreshes < MAX_STALE_REFRESHES =>
                {
                    position.stale_refreshes += 1;
                    stale.push((Arc::clone(topic), *index));
                }
                // No later leader is known. If the metadata is stale, the broker rejects the fetch for its epoch.
                _ => position.validated_epoch = partition.leader_epoch,
            }
        }

        if let Some(first) = stale.first() {
            let what = partition_name(first);
            let code = ErrorCode::UnknownLeaderEpoch;
            self.block_partitions(&stale, &BrokerError { what, code, message: None }.into());
        }

        for (leader, requested) in by_leader {
            self.spawn_validation(leader, Arc::clone(topic), requested);
        }
    }

    fn spawn_validation(
        &mut self,
        leader: NodeId,
        topic: Arc<str>,
        requested: Vec<OffsetForLeaderPartition>,
    ) {
        let client = self.client.clone();
        let topics =
            vec![OffsetForLeaderTopic { topic: Str::from(&*topic), partitions: requested.clone() }];
        let request = OffsetForLeaderEpochRequest { replica_id: -1, topics };
        self.tasks.spawn(async move {
            let send = async { client.connect_to_broker(leader).await?.send(&request).await };
            TaskResult::Validated(Validation { topic, requested, result: Box::pin(send).await })
        });
    }

    /// Applies a response. A position that it does not validate keeps its old epoch, and so is validated again.
    pub(super) fn handle_validation(
        &mut self,
        Validation { topic, requested, result }: Validation,
    ) -> Result<(), ClientError> {
        // Only the positions that still wait for this response take part.
        let mut epochs = BTreeMap::new();
        for partition in requested {
            let Some(index) = PartitionIndex::from_wire(partition.partition) else { continue };
            let key = (Arc::clone(&topic), index);
            if let Some(position) = self.positions.get_mut(&key)
                && position.state == FetchState::Validating
            {
                position.state = FetchState::Ready;
                epochs.insert(key, LeaderEpoch::from_wire(partition.current_leader_epoch));
            }
        }

        match result {
            Ok(response) => self.apply_epoch_ends(epochs, response),
            // This leader cannot validate positions, so accept them as they are.
            Err(ClientError::Unsupported { .. }) => {
                for (key, epoch) in epochs {
                    if let Some(position) = self.positions.get_mut(&key) {
                        position.validated_epoch = epoch;
                    }
                }
                Ok(())
            }
            Err(error) => self.handle_validation_error(&Vec::from_iter(epochs.into_keys()), error),
        }
    }

    /// Applies the response to every partition in `epochs`, even if some fail. Returns the first error.
    fn apply_epoch_ends(
        &mut self,
        epochs: BTreeMap<PartitionKey, Option<LeaderEpoch>>,
        response: OffsetForLeaderEpochResponse,
    ) -> Result<(), ClientError> {
        let ends = response.topics.into_iter().flat_map(|topic| topic.partitions);
        let mut ends: BTreeMap<_, _> = ends.map(|end| (end.partition, end)).collect();
        let missing = || EpochEndOffset {
            error_code: ErrorCode::UnknownTopicOrPartition.code(),
            ..Default::default()
        };

        let mut result = Ok(());
        for (key, epoch) in epochs {
            let (topic, index) = &key;
            let end = ends.remove(&index.to_wire()).unwrap_or_else(missing);
            let checked = BrokerError::check(end.error_code, None, || partition_name(&key))
                .requires(Operation::Describe, Resource::Topic(topic));
            let outcome = match checked {
                Ok(()) => self.apply_epoch_end(&key, epoch, &end),
                Err(rejection) => self.handle_validation_error(&[key], rejection.into()),
            };
            result = result.and(outcome);
        }
        result
    }

    fn handle_validation_error(
        &mut self,
        partitions: &[PartitionKey],
        error: ClientError,
    ) -> Result<(), ClientError> {
        self.block_partitions(partitions, &error);
        if error.is_retriable_at_leader() { Ok(()) } else { Err(error) }
    }

    /// Validates a position against `end`, where its last epoch ends in the leader's log. A position after that offset
    /// moves back to it. If the leader reports no such offset, the position is reset. Without a reset policy, both are
    /// errors.
    fn apply_epoch_end(
        &mut self,
        key: &PartitionKey,
        validated_epoch: Option<LeaderEpoch>,
        end: &EpochEndOffset,
    ) -> Result<(), ClientError> {
        let Some(position) = self.positions.get_mut(key) else { return Ok(()) };
        let last_epoch = LeaderEpoch::from_wire(end.leader_epoch);
        let end_offset =
            if last_epoch.is_some() { Offset::from_wire(end.end_offset) } else { None };
        if end_offset.is_some_and(|end| position.next <= end) {
            position.validated_epoch = validated_epoch;
            return Ok(());
        }

        let Some(reset) = self.options.reset else {
            return Err(ClientError::LogTruncation {
                topic: key.0.to_string(),
                partition: key.1,
                position: position.next,
                divergent_offset: end_offset,
            });
        };

        self.stats.truncations += 1;
        let from = position.next;
        match end_offset {
            Some(to) => {
                *position = FetchPosition {
                    last_epoch,
                    validated_epoch,
                    validated_topic_id: position.validated_topic_id,
                    ..FetchPosition::new(to, FetchState::Ready)
                };
                self.record_reset(key, ResetCause::Truncated, from, to);
            }
            None => {
                *position = FetchPosition {
                    reset_from: Some((ResetCause::Truncated, from)),
                    ..FetchPosition::new(from, FetchState::AwaitingReset(reset))
                };
            }
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Client, ClientOptions, ConsumerOptions, PartitionMetadata};

    const NO_FETCH: i32 = -2;

    /// Returns the epoch that fetches carry after each `(topic id, leader epoch)` in the metadata, or [`NO_FETCH`].
    fn fetch_epochs(last_epoch: Option<i32>, updates: &[(u64, i32)]) -> Vec<i32> {
        let client = Client::new(ClientOptions::new(Vec::new()));
        let mut consumer = Consumer::new(client, ConsumerOptions::default());
        let key: PartitionKey = ("t".into(), PartitionIndex(0));
        consumer.assign_with_epoch(
            "t",
            key.1,
            Offset(5),
            last_epoch.and_then(LeaderEpoch::from_wire),
        );
        let apply = |&(id, epoch): &(u64, i32)| {
            let partition = PartitionMetadata {
                leader: Some(NodeId::default()),
                leader_epoch: LeaderEpoch::from_wire(epoch),
                ..Default::default()
            };
            let (id, partitions) = (Uuid::from_parts(0, id), vec![partition]);
            consumer.validate_positions(
                &key.0,
                &TopicMetadata { id, partitions, ..Default::default() },
            );
            let position = consumer.positions.get_mut(&key).unwrap();
            match std::mem::replace(&mut position.state, FetchState::Ready) {
                FetchState::Ready => LeaderEpoch::option_to_wire(position.validated_epoch),
                FetchState::AwaitingMetadata => NO_FETCH,
                other => panic!("{other:?}"),
            }
        };
        updates.iter().map(apply).collect()
    }

    #[test]
    fn stale_metadata_does_not_lower_the_fetch_epoch() {
        assert_eq!(fetch_epochs(Some(3), &[(7, 3), (7, 2), (7, 3)]), [3, 3, 3]);
    }

    #[test]
    fn metadata_older_than_a_committed_offset_is_refreshed_a_limited_number_of_times() {
        assert_eq!(fetch_epochs(Some(3), &[(7, 2), (7, 3)]), [NO_FETCH, 3]);
        assert_eq!(fetch_epochs(Some(3), &[(7, 0); 21])[19..], [NO_FETCH, 0]);
    }

    #[test]
    fn epochs_start_over_in_a_recreated_topic() {
        assert_eq!(fetch_epochs(None, &[(7, 3), (8, 0), (8, 1)]), [3, 0, 1]);
    }

    #[test]
    fn epochs_from_brokers_without_topic_ids_are_not_used() {
        assert_eq!(fetch_epochs(Some(1), &[(0, 1), (0, 2)]), [-1, -1]);
    }
}
