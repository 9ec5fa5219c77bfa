//! OffsetCommit, TxnOffsetCommit and OffsetDelete.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_types::{Timestamp, TopicId};

use super::mirror::stored_retention;
use super::{GroupShard, Phase};
use crate::api::{
    EndTransaction, GroupError, OffsetCommit, OffsetCommitPartition, OffsetCommitTopicResult,
    OffsetDelete, OffsetDeleteTopicResult, OffsetValue, Record, Response, TransactionProducer,
    Writer,
};
use crate::classic::ClassicGroup;
use crate::effects::Effects;
use crate::journal::{Completion, JournalOp};
use crate::offsets::{OffsetKey, ReadIsolation};
use crate::records;
use crate::registry::Group;
use crate::state::State;
use crate::types::{GroupId, Now, Token, Topic};

/// A deleted topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedTopic {
    /// The topic name. A newer topic may have the same name, but has a different id.
    pub topic: Topic,
    /// The topic id.
    pub topic_id: TopicId,
}

impl GroupShard {
    /// Commits offsets. Transactional offsets take effect when the transaction commits.
    pub(super) fn commit_offsets(
        &mut self,
        now: Now,
        request: OffsetCommit,
        producer: Option<TransactionProducer>,
        token: Token,
    ) {
        let checked = self.check_mirror_commit(&request);
        let checked = checked.and_then(|()| self.check_commit(now, &request, producer.is_some()));
        let creates_group = match checked {
            Ok(creates_group) => creates_group,
            Err(error) => {
                let request = crate::api::Request::OffsetCommit(request);
                self.fx.reply(token, crate::error_response::reject(request, error));
                return;
            }
        };

        let mut records = Vec::new();
        let mut ops = Vec::new();
        if creates_group {
            let group = ClassicGroup::new(request.group.clone(), now.wall);
            self.groups.create(request.group.clone(), Group::Classic(Box::new(group)));
            ops.push(JournalOp::GroupCreated(request.group.clone()));
        }

        let mut results = Vec::with_capacity(request.topics.len());
        for topic in request.topics {
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for partition in topic.partitions {
                let index = partition.partition;
                // Kafka counts UTF-16 code units, the `char`s of a Java string.
                let length = partition.metadata.encode_utf16().count();
                if self.fx.config.offset_metadata_max < length {
                    partitions.push((index, Err(GroupError::OffsetMetadataTooLarge)));
                    continue;
                }
                let value = offset_value(partition, topic.topic_id, now, request.retention);
                let group = request.group.clone();
                let topic = topic.topic.clone();
                records.push(records::offset_commit(&group, &topic, index, &value));
                ops.push(self.store_offset(producer, (group, topic, index), value));
                partitions.push((index, Ok(())));
            }
            results.push(OffsetCommitTopicResult {
                topic: topic.topic,
                topic_id: topic.topic_id,
                partitions,
            });
        }

        let response = Response::OffsetCommit(results);
        if records.is_empty() {
            // No offset was stored, so undo the group's creation: without a record, it would not survive a restart.
            if creates_group {
                self.groups.undo_create(&request.group);
            }
            self.fx.reply(token, response);
            return;
        }

        self.fx.counters.offset_commits += u64::try_from(records.len()).unwrap_or(u64::MAX);
        let writer = producer.map_or(Writer::Coordinator, Writer::Transaction);
        self.fx.append_as(writer, records, ops, vec![Completion::Reply { token, response }]);
    }

    fn store_offset(
        &mut self,
        producer: Option<TransactionProducer>,
        key: OffsetKey,
        value: OffsetValue,
    ) -> JournalOp {
        match producer {
            Some(TransactionProducer { id, .. }) => {
                let before = self.offsets.write_pending(id, key.clone(), value);
                JournalOp::PendingOffset { producer: id, key, before }
            }
            None => {
                let (group, topic, partition) = key;
                self.offsets.write(&group, &topic, partition, Some(value));
                JournalOp::Offset { group, topic, partition }
            }
        }
    }

    /// Writes a transaction marker. Once the marker is committed, the transaction's offsets are applied or discarded.
    pub(super) fn end_transaction(&mut self, end: EndTransaction, token: Token) {
        let marked_at = self.offsets.next_marker_position();
        let ended = JournalOp::TransactionEnded {
            producer: end.producer.id,
            committed: end.committed,
            marked_at,
        };
        let done = Completion::Reply { token, response: Response::EndTransaction(Ok(())) };
        self.fx.append_as(Writer::Marker(end), Vec::new(), vec![ended], vec![done]);
    }

    /// Validates a commit. Returns `Ok(true)` if the group must be created: administrators and consumers without group
    /// management may commit to a nonexistent group.
    fn check_commit(
        &mut self,
        now: Now,
        request: &OffsetCommit,
        transactional: bool,
    ) -> Result<bool, GroupError> {
        let OffsetCommit { group, generation, .. } = request;
        let unmanaged = is_unmanaged(request);
        let Self { groups, fx, .. } = self;

        match groups.get_mut(group) {
            None if generation.is_none() => {
                let within_limit = self.is_within_group_limit(group);
                if within_limit { Ok(true) } else { Err(GroupError::CoordinatorNotAvailable) }
            }
            None if request.knows_group_id_not_found => Err(GroupError::GroupIdNotFound),
            None => Err(GroupError::IllegalGeneration),
            // Transactional clients may omit the member id and epoch (the fields did not exist before KIP-447).
            Some(Group::Consumer(_) | Group::Streams(_)) if transactional && unmanaged => Ok(false),
            Some(Group::Consumer(group)) => {
                group.check_commit(request, transactional).map(|()| false)
            }
            Some(Group::Share(_)) => Err(GroupError::GroupIdNotFound),
            Some(Group::Streams(group)) => {
                group.check_commit(request, transactional).map(|()| false)
            }
            Some(Group::Classic(group)) => {
                check_classic_commit(group, fx, now, request, transactional).map(|()| false)
            }
        }
    }

    pub(super) fn delete_offsets(&mut self, request: OffsetDelete, token: Token) {
        if let Err(error) = self.check_delete_offsets(&request.group) {
            self.fx.reply(token, Response::OffsetDelete(Err(error)));
            return;
        }

        let mut records = Vec::new();
        let mut ops = Vec::new();
        let mut results = Vec::with_capacity(request.topics.len());
        for (topic, partitions) in request.topics {
            let subscribed = self.is_subscribed(&request.group, &topic);
            let mut result = Vec::with_capacity(partitions.len());
            for partition in partitions {
                if subscribed {
                    result.push((partition, Err(GroupError::GroupSubscribedToTopic)));
                    continue;
                }
                let group = &request.group;
                self.remove_offset(group, &topic, partition, &mut records, &mut ops);
                result.push((partition, Ok(())));
            }
            results.push(OffsetDeleteTopicResult { topic, partitions: result });
        }

        self.fx.counters.offset_deletions += u64::try_from(records.len()).unwrap_or(u64::MAX);
        let response = Response::OffsetDelete(Ok(results));
        if records.is_empty() {
            // The tombstones of an earlier attempt may be uncommitted.
            self.fx.reply_when_committed(token, response);
        } else {
            self.fx.append(records, ops, vec![Completion::Reply { token, response }]);
        }
    }

    fn check_delete_offsets(&self, id: &GroupId) -> Result<(), GroupError> {
        if id.is_empty() {
            return Err(GroupError::InvalidGroupId);
        }
        match self.groups.get(id) {
            None => Err(GroupError::GroupIdNotFound),
            Some(Group::Share(_)) => Err(GroupError::GroupIdNotFound),
            Some(Group::Consumer(_) | Group::Streams(_)) => Ok(()),
            Some(Group::Classic(group)) => match group.state() {
                State::Dead => Err(GroupError::GroupIdNotFound),
                State::Empty => Ok(()),
                _ if group.uses_consumer_protocol_type() => Ok(()),
                _ => Err(GroupError::NonEmptyGroup),
            },
        }
    }

    fn is_subscribed(&self, id: &GroupId, topic: &Topic) -> bool {
        match self.groups.get(id) {
            None => false,
            Some(Group::Classic(group)) => group.is_subscribed_to(topic),
            Some(Group::Consumer(group)) => group.is_subscribed_to(topic),
            Some(Group::Share(_)) => false,
            Some(Group::Streams(group)) => group.is_subscribed_to(topic),
        }
    }

    /// Writes a tombstone for an offset if it is stored or pending in a transaction.
    pub(super) fn remove_offset(
        &mut self,
        group: &GroupId,
        topic: &Topic,
        partition: ottla_types::PartitionIndex,
        records: &mut Vec<Record>,
        ops: &mut Vec<JournalOp>,
    ) {
        let stored = self.offsets.get(ReadIsolation::Newest, group, topic, partition).is_some();
        if stored || self.offsets.is_pending(group, topic, partition) {
            records.push(records::offset_tombstone(group, topic, partition));
            self.offsets.write(group, topic, partition, None);
            ops.push(JournalOp::Offset { group: group.clone(), topic: topic.clone(), partition });
        }
    }

    /// Removes the offsets of deleted topics, including pending transactional offsets. Offsets committed for a
    /// different topic with the same name are kept. While the shard is loading, the removal is deferred until loading
    /// completes.
    pub fn topics_deleted(&mut self, topics: &[DeletedTopic]) {
        match self.phase {
            Phase::Loading => return self.deleted_topics.extend_from_slice(topics),
            Phase::Closed => return,
            Phase::Active => {}
        }

        let mut deleted: BTreeMap<&Topic, BTreeSet<TopicId>> = BTreeMap::new();
        for topic in topics {
            deleted.entry(&topic.topic).or_default().insert(topic.topic_id);
        }
        let is_for_deleted_topic = |topic: &Topic, value: &OffsetValue| {
            let ids = deleted.get(topic);
            ids.is_some_and(|ids| value.topic_id.0.is_zero() || ids.contains(&value.topic_id))
        };

        let mut obsolete = BTreeSet::new();
        for topic in deleted.keys().copied() {
            let stored = self.offsets.of_topic(topic);
            let stored = stored.filter(|(_, _, value)| is_for_deleted_topic(topic, value));
            obsolete.extend(stored.map(|(group, index, _)| (group.clone(), topic.clone(), index)));
        }

        // A tombstone also removes the stored offset, so write none if that belongs to another topic of this name.
        for (key, value) in self.offsets.pending() {
            let (group, topic, partition) = key;
            let stored = self.offsets.get(ReadIsolation::Newest, group, topic, *partition);
            if is_for_deleted_topic(topic, value)
                && stored.is_none_or(|stored| is_for_deleted_topic(topic, stored))
            {
                obsolete.insert(key.clone());
            }
        }

        for (group, topic, partition) in obsolete {
            let mut records = Vec::new();
            let mut ops = Vec::new();
            self.remove_offset(&group, &topic, partition, &mut records, &mut ops);
            if !records.is_empty() {
                self.fx.append(records, ops, Vec::new());
            }
        }
    }
}

/// Whether the commit is from an administrator, or from a consumer without group management.
fn is_unmanaged(request: &OffsetCommit) -> bool {
    request.generation.is_none() && request.member.is_empty() && request.instance.is_none()
}

/// Validates a commit to a classic group. A non-transactional commit restarts the session, as a heartbeat does.
fn check_classic_commit(
    group: &ClassicGroup,
    fx: &mut Effects,
    now: Now,
    request: &OffsetCommit,
    transactional: bool,
) -> Result<(), GroupError> {
    let OffsetCommit { generation, member, instance, .. } = request;
    match group.state() {
        State::Dead => return Err(GroupError::CoordinatorNotAvailable),
        State::Empty if generation.is_none() => return Ok(()),
        _ => {}
    }
    if is_unmanaged(request) {
        return if transactional { Ok(()) } else { Err(GroupError::UnknownMemberId) };
    }

    group.check_generation(member, instance.as_ref(), *generation)?;
    if transactional {
        return Ok(());
    }
    if matches!(group.state(), State::CompletingRebalance) {
        // The member is in this generation but has no assignment yet.
        return Err(GroupError::RebalanceInProgress);
    }

    group.restart_session(fx, now, member);
    Ok(())
}

fn offset_value(
    partition: OffsetCommitPartition,
    topic_id: TopicId,
    now: Now,
    retention: Option<Duration>,
) -> OffsetValue {
    OffsetValue {
        offset: partition.offset,
        leader_epoch: partition.leader_epoch,
        metadata: partition.metadata.into(),
        committed_at: now.wall.timestamp(),
        expires_at: retention
            .map(|duration| Timestamp(now.wall.plus(stored_retention(duration)).as_millis())),
        topic_id,
    }
}
