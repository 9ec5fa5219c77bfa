//! OffsetFetch. It normally reads the committed view. With `require_stable` it reads the newest view, and the response
//! waits until those records are committed.

use super::GroupShard;
use crate::api::{
    GroupError, OffsetFetch, OffsetFetchTopic, OffsetFetchTopicResult, OffsetValue, Response,
};
use crate::offsets::ReadIsolation;
use crate::registry::Group;
use crate::state::State;
use crate::types::{GroupId, Token, Topic};
use ottla_types::{PartitionIndex, TopicId, Uuid};

impl GroupShard {
    pub(super) fn fetch_offsets(&mut self, request: OffsetFetch, token: Token) {
        let view =
            if request.require_stable { ReadIsolation::Newest } else { ReadIsolation::Committed };

        let member = request.member.as_ref();
        let epoch = request.member_epoch;
        let checked = match self.groups.get(&request.group) {
            Some(Group::Consumer(group)) => group.check_fetch(member, epoch),
            Some(Group::Streams(group)) => group.check_fetch(member, epoch),
            Some(Group::Classic(_) | Group::Share(_)) | None => Ok(()),
        };
        if let Err(error) = checked {
            self.fx.reply(token, Response::OffsetFetch(Err(error)));
            return;
        }

        let group_exists = self.group_exists_in(view, &request.group);
        let topics = match request.topics {
            None if group_exists => self.fetch_all(view, &request.group),
            None => Vec::new(),
            Some(topics) => topics
                .into_iter()
                .map(|topic| self.fetch_topic(view, group_exists, &request.group, topic))
                .collect(),
        };

        let response = Response::OffsetFetch(Ok(topics));
        if request.require_stable {
            self.fx.reply_when_committed(token, response);
        } else {
            self.fx.reply(token, response);
        }
    }

    fn group_exists_in(&self, view: ReadIsolation, id: &GroupId) -> bool {
        let group = match view {
            ReadIsolation::Newest => self.groups.get(id),
            ReadIsolation::Committed => self.groups.get_committed(id),
        };
        match group {
            None => false,
            Some(Group::Classic(group)) => !matches!(group.state(), State::Dead),
            Some(Group::Consumer(_) | Group::Share(_) | Group::Streams(_)) => true,
        }
    }

    fn fetch_all(&self, view: ReadIsolation, group: &GroupId) -> Vec<OffsetFetchTopicResult> {
        let all = self.offsets.group_offsets(view, group);
        let topic = |(topic, partitions): (Topic, std::collections::BTreeMap<_, _>)| {
            let partition = |(index, value): (PartitionIndex, &OffsetValue)| {
                let value = self.check_stable(view, group, &topic, index, Some(value));
                (index, value.map(|value| value.cloned()))
            };
            let partitions = partitions.into_iter().map(partition).collect();
            OffsetFetchTopicResult { topic, topic_id: TopicId(Uuid::ZERO), partitions }
        };
        all.into_iter().map(topic).collect()
    }

    fn fetch_topic(
        &self,
        view: ReadIsolation,
        group_exists: bool,
        group: &GroupId,
        requested: OffsetFetchTopic,
    ) -> OffsetFetchTopicResult {
        let OffsetFetchTopic { topic, topic_id, partitions } = requested;
        let mut results = Vec::with_capacity(partitions.len());
        for partition in partitions {
            let stored = self.offsets.get(view, group, &topic, partition);
            let stored =
                stored.filter(|value| group_exists && !topic_ids_differ(value.topic_id, topic_id));
            let value = self.check_stable(view, group, &topic, partition, stored);
            results.push((partition, value.map(|value| value.cloned())));
        }
        OffsetFetchTopicResult { topic, topic_id, partitions: results }
    }

    fn check_stable<'a>(
        &self,
        view: ReadIsolation,
        group: &GroupId,
        topic: &Topic,
        partition: PartitionIndex,
        value: Option<&'a OffsetValue>,
    ) -> Result<Option<&'a OffsetValue>, GroupError> {
        if view == ReadIsolation::Newest && self.offsets.is_pending(group, topic, partition) {
            return Err(GroupError::UnstableOffsetCommit);
        }
        Ok(value)
    }
}

/// Whether both ids are known and differ.
fn topic_ids_differ(stored: TopicId, requested: TopicId) -> bool {
    !stored.0.is_zero() && !requested.0.is_zero() && stored != requested
}
