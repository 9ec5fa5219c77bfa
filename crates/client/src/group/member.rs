//! A member's identity, and the requests that both group protocols share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use ottla_codec::Str;
use ottla_pattern::Dialect;
use ottla_protocol::OffsetCommitRequest;
use ottla_protocol::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_types::{BoxFuture, ErrorCode, LeaderEpoch, PartitionIndex};
use regex::Regex;

use super::GroupOptions;
use crate::consumer::OffsetAndEpoch;
use crate::coordinator::Coordinator;
use crate::error::ClientError;

/// Next offsets by topic and partition.
pub(crate) type Offsets = BTreeMap<(String, PartitionIndex), OffsetAndEpoch>;
pub(super) type Partitions = BTreeSet<(String, PartitionIndex)>;

/// The member's configuration and group membership, shared between a group consumer and its tasks.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) coordinator: Coordinator,
    pub(super) topics: Vec<String>,
    pub(super) options: GroupOptions,
    pub(super) rack: Option<Str>,
    membership: Mutex<Membership>,
    /// With the `sticky` assignor: the last assignment, encoded as the next subscription's user data.
    sticky_user_data: Mutex<Option<Bytes>>,
    last_poll: Mutex<tokio::time::Instant>,
    /// Held during a heartbeat of the consumer protocol, because its response may change the epoch for the next one.
    pub(super) heartbeat_lock: tokio::sync::Mutex<()>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Membership {
    /// Empty before the first join.
    pub(super) id: Str,
    /// The generation of a classic group, or the member epoch; 0 while not in the group.
    pub(super) generation: i32,
}

impl Member {
    pub(super) fn new(
        coordinator: Coordinator,
        topics: Vec<String>,
        options: GroupOptions,
        rack: Option<&str>,
    ) -> Arc<Self> {
        Arc::new(Self {
            coordinator,
            topics,
            options,
            rack: rack.map(Str::from),
            membership: Mutex::default(),
            sticky_user_data: Mutex::default(),
            last_poll: Mutex::new(tokio::time::Instant::now()),
            heartbeat_lock: tokio::sync::Mutex::default(),
        })
    }

    pub(super) fn group_id(&self) -> Str {
        Str::from(&*self.coordinator.key)
    }

    pub(super) fn instance_id(&self) -> Option<Str> {
        self.options.instance_id.as_deref().map(Str::from)
    }

    pub(super) fn membership(&self) -> MutexGuard<'_, Membership> {
        // Each field is replaced in a single assignment, so both are valid even after a panic.
        self.membership.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn last_poll(&self) -> MutexGuard<'_, tokio::time::Instant> {
        self.last_poll.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn sticky_user_data(&self) -> MutexGuard<'_, Option<Bytes>> {
        self.sticky_user_data.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The explicitly subscribed topics, plus those that currently match the pattern.
    pub(super) async fn subscribed_topics(&self) -> Result<BTreeSet<String>, ClientError> {
        let mut topics: BTreeSet<String> = self.topics.iter().cloned().collect();
        if let Some(pattern) = &self.options.pattern {
            // Release 0.1.2 read the `regex` crate's syntax, which RE2 rejects in part.
            let regex = Dialect::Re2
                .compile_anchored(pattern)
                .or_else(|error| Regex::new(&format!("^(?:{pattern})$")).map_err(|_| error));
            let regex = regex.map_err(|error| {
                ClientError::Invalid(format!("invalid pattern {pattern}: {error}"))
            })?;
            let all = self.coordinator.client.metadata(None, false).await?.topics.into_iter();
            topics.extend(
                all.filter(|it| !it.internal && regex.is_match(&it.name)).map(|it| it.name),
            );
        }
        Ok(topics)
    }

    pub(super) fn commit<'a>(
        &'a self,
        offsets: &'a Offsets,
    ) -> BoxFuture<'a, Result<(), ClientError>> {
        Box::pin(async move {
            let topics = group_offsets_by_topic(
                offsets,
                |partition_index, committed_offset, committed_leader_epoch| {
                    OffsetCommitRequestPartition {
                        partition_index,
                        committed_offset,
                        committed_leader_epoch,
                        committed_metadata: Some(Str::default()),
                    }
                },
            );
            let topics = topics.map(|(name, partitions)| OffsetCommitRequestTopic {
                name,
                partitions,
                ..Default::default()
            });

            let membership = self.membership().clone();
            let request = OffsetCommitRequest {
                group_id: self.group_id(),
                generation_id_or_member_epoch: membership.generation,
                member_id: membership.id,
                group_instance_id: self.instance_id(),
                topics: topics.collect(),
                ..OffsetCommitRequest::default()
            };

            let response = self
                .coordinator
                .send(&request, crate::admin::MAX_OFFSET_VERSION_WITH_TOPIC_NAMES)
                .await?;

            let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            // Ignore errors for topics that were deleted in the meantime: their offsets no longer matter.
            let unknown_topic = ErrorCode::UnknownTopicOrPartition.code();
            for partition in partitions.filter(|it| it.error_code != unknown_topic) {
                self.coordinator.check_error_code(partition.error_code, None)?;
            }
            Ok(())
        })
    }

    /// Commits the offsets of revoked partitions. Transient errors are ignored: the next owner re-reads some records.
    pub(super) async fn commit_revoked(&self, offsets: &Offsets) -> Result<(), ClientError> {
        if offsets.is_empty() {
            return Ok(());
        }
        self.commit(offsets)
            .await
            .or_else(|error| if is_transient(&error) { Ok(()) } else { Err(error) })
    }
}

/// Groups offsets by topic for a commit request; `partition` builds each entry from a partition index, an offset and
/// a leader epoch.
pub(crate) fn group_offsets_by_topic<P>(
    offsets: &Offsets,
    partition: impl Fn(i32, i64, i32) -> P,
) -> impl Iterator<Item = (Str, Vec<P>)> {
    let mut topics: BTreeMap<&str, Vec<P>> = BTreeMap::new();
    for ((topic, index), (next, epoch)) in offsets {
        topics.entry(topic).or_default().push(partition(
            index.to_wire(),
            next.to_wire(),
            LeaderEpoch::option_to_wire(*epoch),
        ));
    }
    topics.into_iter().map(|(name, partitions)| (Str::from(name), partitions))
}

/// Whether this member was removed from the group, so that other members may own its partitions.
pub(super) fn is_fenced(error: &ClientError) -> bool {
    matches!(
        error.code(),
        Some(
            ErrorCode::IllegalGeneration
                | ErrorCode::UnknownMemberId
                | ErrorCode::FencedMemberEpoch
        )
    )
}

/// Whether the member can recover: the group is rebalancing, the member was fenced, or the coordinator is unavailable.
pub(super) fn is_transient(error: &ClientError) -> bool {
    let is_rebalancing =
        matches!(error.code(), Some(ErrorCode::RebalanceInProgress | ErrorCode::StaleMemberEpoch));
    is_rebalancing || is_fenced(error) || error.is_retriable_at_leader()
}
