//! The target assignment, which is recomputed when the group epoch is ahead of the assignment epoch.

use std::collections::{BTreeMap, BTreeSet};

use ottla_types::{PartitionIndex, TopicId, java_string_hash};

use super::assignor::{Assignor, GroupSpec, MemberSpec};
use super::member::{Partitions, Subscription};
use super::partitions::PartitionSet;
use super::{Change, ConsumerGroup};
use crate::editor::GroupEditor;
use crate::topics::TopicMetadata;
use crate::types::MemberId;

impl ConsumerGroup {
    /// The ids of the subscribed topics that exist.
    pub(super) fn subscribed_topic_ids(
        &self,
        subscription: &Subscription,
        topics: &TopicMetadata,
    ) -> BTreeSet<TopicId> {
        let resolved = subscription.regex().and_then(|regex| self.resolved.get(regex));
        let by_regex = resolved.into_iter().flat_map(|resolved| &resolved.topics);
        let names = subscription.topics.iter().chain(by_regex);
        names.filter_map(|name| topics.image.find(name)).map(|info| info.id).collect()
    }

    /// Whether all members subscribe to the same topics.
    fn is_homogeneous(&self) -> bool {
        let members = self.members.len();
        match self.regexes.values().next() {
            None => self.subscribed_topics.values().all(|counts| counts.by_name == members),
            // With a regex, all members must use that same regex and none may subscribe by topic name.
            Some(count) if *count == members => self
                .subscribed_topics
                .values()
                .all(|counts| counts.by_regex == 1 && counts.by_name == 0),
            Some(_) => false,
        }
    }

    /// The assignor that most members prefer. To match Kafka, ties are broken by the iteration order of a Java
    /// `HashMap` with 16 buckets.
    pub(super) fn preferred_assignor(&self) -> Option<&str> {
        let bucket = |name: &str| {
            let hash = java_string_hash(name).cast_unsigned();
            (hash ^ (hash >> 16)) & 15
        };
        let mut names: Vec<(&String, &usize)> = self.assignors.iter().collect();
        names.sort_by_key(|(name, _)| bucket(name));
        let mut best: Option<(&String, &usize)> = None;
        for (name, count) in names {
            if best.is_none_or(|(_, max_count)| max_count < count) {
                best = Some((name, count));
            }
        }
        best.map(|(name, _)| name.as_str())
    }

    fn assignor_spec(&self, topics: &TopicMetadata) -> GroupSpec {
        let mut partitions = BTreeMap::new();
        for name in self.subscribed_topics.keys() {
            if let Some(info) = topics.image.find(name) {
                partitions.insert(info.id, info.partitions);
            }
        }

        // A corrupt log may assign a partition twice, or assign a nonexistent partition. Drop such entries, because the
        // assignors assume that there are none.
        let mut free: BTreeMap<TopicId, Vec<bool>> = BTreeMap::new();
        for (topic, count) in &partitions {
            free.insert(*topic, vec![true; usize::try_from(*count).unwrap_or(0)]);
        }

        let mut members = BTreeMap::new();
        for (id, member) in &self.members {
            let previous_target = match self.targets.get(id) {
                Some(target) => Self::take_free_partitions(target, &mut free),
                None => Partitions::new(),
            };

            let topics = self.subscribed_topic_ids(&member.subscription, topics);
            let instance = member.subscription.instance.clone();
            members.insert(id.clone(), MemberSpec { instance, topics, previous_target });
        }

        GroupSpec { members, partitions, homogeneous: self.is_homogeneous() }
    }

    /// Returns the partitions of `target` that exist and are still `free`, and marks them as taken.
    fn take_free_partitions(
        target: &Partitions,
        free: &mut BTreeMap<TopicId, Vec<bool>>,
    ) -> Partitions {
        let mut claimed = Partitions::new();
        for (topic, partitions) in target {
            let Some(free) = free.get_mut(topic) else { continue };
            let claim = |index: &PartitionIndex| {
                let is_free = usize::try_from(index.0).ok().and_then(|at| free.get_mut(at));
                is_free.is_some_and(|is_free| std::mem::replace(is_free, false))
            };

            let partitions: PartitionSet = partitions.iter().filter(claim).collect();
            if !partitions.is_empty() {
                claimed.insert(*topic, partitions);
            }
        }
        claimed
    }
}

impl GroupEditor<'_, ConsumerGroup> {
    pub(super) fn effective_assignor(&self) -> Assignor {
        let preferred = self.group.preferred_assignor().and_then(Assignor::named);
        preferred.unwrap_or(self.fx.config.consumer_assignor)
    }

    /// Computes a new target assignment if the current one is stale and the assignment interval has passed.
    pub(super) fn update_target_assignment(&mut self) {
        let group = &*self.group;
        if group.epoch <= group.target_epoch {
            return;
        }

        let interval = self.fx.config.consumer_assignment_interval(&group.id).as_millis();
        let due =
            group.target_timestamp.saturating_add(i64::try_from(interval).unwrap_or(i64::MAX));
        if group.target_timestamp != 0 && interval != 0 && self.now.wall.as_millis() < due {
            return;
        }

        let mut assigned = self.effective_assignor().assign(&group.assignor_spec(self.topics));
        let mut changes: Vec<(MemberId, Partitions)> = Vec::new();
        for id in group.members.keys() {
            let target = assigned.remove(id).unwrap_or_default();
            if group.targets.get(id).map(|before| &**before) != Some(&target) {
                changes.push((id.clone(), target));
            }
        }

        let epoch = group.epoch;
        for (id, target) in changes {
            self.apply(Change::Target(id, Some(target)));
        }
        self.apply(Change::TargetEpoch(Some((epoch, self.now.wall.as_millis()))));
    }
}
