//! ShareGroupHeartbeat: updates the member's subscription, the group epoch, the target assignment and the member's
//! assignment.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_codec::Str;
use ottla_types::WallTime;

use super::{
    Change, Current, Member, Metadata, ShareGroup, Target, TargetEpoch, assignor, to_wire,
};
use crate::api::{
    ConsumerGroupHeartbeatResponse, GroupError, PartitionSet, RequestRejection, ShareHeartbeat,
    ShareStatePartitions,
};
use crate::config::GroupConfig;
use crate::editor::GroupEditor;
use crate::generated::{
    share_group_current_member_assignment_value as current,
    share_group_target_assignment_member_value as target,
};
use crate::records::to_wire_str;
use crate::topics::TopicMetadata;
use crate::types::{Epoch, MemberId, Topic};

pub(crate) fn check_heartbeat(
    group: &ShareGroup,
    config: &GroupConfig,
    heartbeat: &ShareHeartbeat,
) -> Result<(), RequestRejection> {
    let id = &group.id;
    let member = &heartbeat.member;
    let max_size = config.share_group_size_max;

    if !group.members.contains_key(member) {
        if heartbeat.epoch != Epoch(0) {
            let text = format!("Member {member} is not a member of group {id}.");
            return Err(RequestRejection::new(GroupError::UnknownMemberId, text));
        }
        if max_size <= group.members.len() {
            let text = format!(
                "Share group {id} has reached its maximum of {max_size} members (group.share.max.size)."
            );
            return Err(RequestRejection::new(GroupError::GroupMaxSizeReached, text));
        }
    }

    // The previous epoch is accepted too, because the response with the current epoch may have been lost.
    let valid_epochs = group
        .current_assignments
        .get(member)
        .map(|current| [current.member_epoch, current.previous_member_epoch]);
    if heartbeat.epoch.0 > 0
        && !valid_epochs.is_some_and(|valid_epochs| valid_epochs.contains(&heartbeat.epoch.0))
    {
        let text = format!(
            "Member {member} sent the invalid member epoch {} and must rejoin.",
            heartbeat.epoch
        );
        return Err(RequestRejection::new(GroupError::FencedMemberEpoch, text));
    }
    Ok(())
}

impl GroupEditor<'_, ShareGroup> {
    /// Handles a heartbeat that has passed [`check_heartbeat`].
    pub(crate) fn handle_heartbeat(
        &mut self,
        heartbeat: &ShareHeartbeat,
    ) -> (ConsumerGroupHeartbeatResponse, ShareStatePartitions) {
        let member = heartbeat.member.clone();
        let times = *self.fx.config.share_timeouts(&self.group.id);
        if heartbeat.epoch == Epoch::LEFT {
            self.remove_member(&member);
            let response = ConsumerGroupHeartbeatResponse {
                member,
                epoch: Epoch::LEFT,
                interval: None,
                assignment: None,
            };
            return (response, ShareStatePartitions::default());
        }

        let before = self.group.assigned_to(&member);
        let subscription_changed = self.update_subscription(heartbeat);
        let version = Some(self.topics.image.version());
        let (is_up_to_date, work) = if self.group.up_to_date_version == version {
            (true, ShareStatePartitions::default())
        } else {
            self.update_group(subscription_changed, times.assignment_interval)
        };

        // Resend the assignment to a joining member, and to one whose old epoch shows that it missed a response.
        let has_stale_epoch = self
            .group
            .current_assignments
            .get(&member)
            .is_none_or(|current| current.member_epoch != heartbeat.epoch.0);
        let (epoch, assigned) = self.reconcile(&member);
        // Every change to the group resets this field, so set it after the last one.
        self.group.up_to_date_version = if is_up_to_date { version } else { None };
        self.fx.start_session(self.now, &self.group.id, &member, times.session_timeout);

        let send_assignment = has_stale_epoch || heartbeat.topics.is_some() || assigned != before;
        let assignment = send_assignment.then(|| {
            assigned.into_iter().map(|(topic, indexes)| (topic, Vec::from_iter(indexes))).collect()
        });
        let interval = if is_up_to_date {
            times.heartbeat_interval
        } else {
            times.heartbeat_interval.min(FAST_HEARTBEAT_INTERVAL)
        };
        let response =
            ConsumerGroupHeartbeatResponse { member, epoch, interval: Some(interval), assignment };
        (response, work)
    }

    /// Brings the group epoch and the target assignment up to date with the topic metadata. Returns whether nothing is
    /// left to assign or initialize, and the partitions to initialize now.
    fn update_group(
        &mut self,
        subscription_changed: bool,
        assignment_interval: Duration,
    ) -> (bool, ShareStatePartitions) {
        let names = self.group.subscribed_topics();
        let hash = self.topics.group_hash(names.iter());
        if subscription_changed
            || hash != self.group.metadata_hash()
            || self.group.has_unassigned_partitions(self.topics, &names)
        {
            self.fx.share_rebalances += 1;
            self.bump_epoch(hash);
        }
        self.update_target_assignment(&names, assignment_interval);

        let missing = self.group.uninitialized_partitions(&*self.topics.image, &names);
        if missing.is_empty() {
            let is_target_current = self.group.epoch() <= self.group.assignment_epoch();
            return (is_target_current, ShareStatePartitions::default());
        }

        let may_retry = self.group.work_retry_deadline.is_none_or(|until| until <= self.now.mono);
        let work = if may_retry {
            self.begin_initializing(missing)
        } else {
            ShareStatePartitions::default()
        };
        (false, work)
    }

    /// Removes a member that has left or whose session has expired.
    pub(crate) fn remove_member(&mut self, member: &MemberId) {
        self.apply(Change::Current(member.clone(), None));
        self.apply(Change::Target(member.clone(), None));
        self.apply(Change::Member(member.clone(), None));
        self.fx.share_rebalances += 1;
        let hash = self.topics.group_hash(self.group.subscribed_topics().iter());
        self.bump_epoch(hash);
        // As in Kafka 4.4, the next member of an empty group does not wait for the assignment interval.
        if self.group.is_empty() {
            self.apply(Change::TargetEpoch(Some(TargetEpoch {
                assignment_epoch: self.group.epoch().0,
                assignment_timestamp: 0,
            })));
        }
        self.fx.end_session(&self.group.id, member);
    }

    pub(super) fn bump_epoch(&mut self, metadata_hash: i64) {
        let epoch = self.group.epoch().next().0;
        self.apply(Change::Metadata(Some(Metadata { epoch, metadata_hash })));
    }

    /// Stores the member's metadata and returns whether its subscribed topics changed.
    fn update_subscription(&mut self, heartbeat: &ShareHeartbeat) -> bool {
        let old = self.group.members.get(&heartbeat.member);
        let old_names = old.map(|old| &old.subscribed_topic_names);
        let names = heartbeat.topics.as_ref().map(|names| {
            Vec::from_iter(BTreeSet::from_iter(names).into_iter().map(|name| to_wire_str(name)))
        });
        let new = Member {
            rack_id: heartbeat.rack.as_deref().map(to_wire_str).or_else(|| old?.rack_id.clone()),
            client_id: to_wire_str(&heartbeat.client_id),
            client_host: to_wire_str(&heartbeat.client_host),
            subscribed_topic_names: names.or_else(|| old_names.cloned()).unwrap_or_default(),
        };
        let has_changed = old_names != Some(&new.subscribed_topic_names);
        if old != Some(&new) {
            self.apply(Change::Member(heartbeat.member.clone(), Some(new)));
        }
        has_changed
    }

    /// Recomputes the target assignment if it is stale and the assignment interval has passed.
    fn update_target_assignment(&mut self, names: &BTreeSet<Topic>, min_interval: Duration) {
        let group = &*self.group;
        let last = WallTime::from_millis(
            group.target_epoch.as_ref().map_or(0, |it| it.assignment_timestamp),
        );
        let is_too_soon = (last..last.plus(min_interval)).contains(&self.now.wall);
        if group.epoch() <= group.assignment_epoch() || is_too_soon {
            return;
        }

        let initialized = group.initialized_partitions();
        // For each topic, its initialized partitions and the indexes of its subscribers in `group.members`.
        let topics = names.iter().filter_map(|name| {
            let id = self.topics.image.find(name)?.id;
            let is_subscriber = |member: &Member| {
                member.subscribed_topic_names.iter().any(|topic| topic.as_str() == name.as_str())
            };
            let members =
                group.members.values().enumerate().filter(|(_, member)| is_subscriber(member));
            let partitions = initialized.get(&id)?.iter().map(|index| (id, *index));
            Some((partitions.collect(), members.map(|(member_index, _)| member_index).collect()))
        });

        let ids = Vec::from_iter(group.members.keys().cloned());
        let before = Vec::from_iter(ids.iter().map(|id| group.target_assignment_of(id)));
        let after = assignor::assign(topics, &before);

        for ((id, before), after) in ids.into_iter().zip(before).zip(after) {
            if before != after || !self.group.targets.contains_key(&id) {
                let all = to_wire(&after)
                    .map(|(topic_id, partitions)| target::TopicPartition { topic_id, partitions });
                self.apply(Change::Target(id, Some(Target { topic_partitions: all.collect() })));
            }
        }

        let assignment_epoch = self.group.epoch().0;
        let assignment_timestamp = self.now.wall.as_millis();
        self.apply(Change::TargetEpoch(Some(TargetEpoch {
            assignment_epoch,
            assignment_timestamp,
        })));
    }

    /// Assigns the member its target partitions for the topics that it still subscribes to.
    fn reconcile(&mut self, member: &MemberId) -> (Epoch, PartitionSet) {
        let group = &*self.group;
        let epoch = self.group.assignment_epoch();
        let names = group.members.get(member).into_iter().flat_map(|it| &it.subscribed_topic_names);
        let ids: BTreeSet<_> =
            names.filter_map(|name: &Str| Some(self.topics.image.find(name)?.id)).collect();
        let mut assigned = group.target_assignment_of(member);
        assigned.retain(|id, _| ids.contains(id));

        let old = group
            .current_assignments
            .get(member)
            .map(|it| (it.member_epoch, it.previous_member_epoch));
        let (old, previous_epoch) = old.unwrap_or((0, -1));
        if old != epoch.0 || assigned != group.assigned_to(member) {
            let all = to_wire(&assigned)
                .map(|(topic_id, partitions)| current::TopicPartitions { topic_id, partitions });
            let new = Current {
                member_epoch: epoch.0,
                previous_member_epoch: if old == epoch.0 { previous_epoch } else { old },
                state: STABLE,
                assigned_partitions: all.collect(),
            };
            self.apply(Change::Current(member.clone(), Some(new)));
        }

        (epoch, assigned)
    }
}

impl ShareGroup {
    /// Whether a partition was initialized after the current target assignment was computed, and is missing from it.
    fn has_unassigned_partitions(&self, topics: &TopicMetadata, names: &BTreeSet<Topic>) -> bool {
        if self.assignment_epoch() < self.epoch() {
            return false;
        }
        let mut assigned = PartitionSet::new();
        for (id, all) in self.targets.keys().flat_map(|member| self.target_assignment_of(member)) {
            assigned.entry(id).or_default().extend(all);
        }
        let initialized = self.initialized_partitions();
        let mut ids = names.iter().filter_map(|it| topics.image.find(it));
        ids.any(|topic| {
            initialized.get(&topic.id).filter(|all| !all.is_empty()) != assigned.get(&topic.id)
        })
    }
}

/// The shortened heartbeat interval while partitions are being initialized or the target assignment is stale.
const FAST_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// The only state that a share group member can be in.
const STABLE: i8 = 0;
