//! ShareGroupHeartbeat: updates the member's subscription, the group epoch, the target assignment and the member's
//! assignment.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_codec::Str;
use ottla_types::WallTime;

use super::{Change, Current, Edit, Member, ShareGroup, Target, TargetEpoch, assignor, wire};
use crate::api::{
    ConsumerGroupHeartbeatResponse, GroupError, PartitionSet, Refused, ShareHeartbeat, StateWork,
};
use crate::config::GroupConfig;
use crate::effects::Effects;
use crate::generated::{
    share_group_current_member_assignment_value as current,
    share_group_target_assignment_member_value as target,
};
use crate::names::{Epoch, MemberId, Now, Topic};
use crate::records::text;
use crate::topics::KnownTopics;

/// Validates a heartbeat against the group.
pub(crate) fn check(
    group: &ShareGroup,
    config: &GroupConfig,
    beat: &ShareHeartbeat,
) -> Result<(), Refused> {
    let (id, member, most) = (&group.id, &beat.member, config.share_group_size_max);
    if !group.members.contains_key(member) {
        if beat.epoch != Epoch(0) {
            let text = format!("Member {member} is not a member of group {id}.");
            return Err(Refused::new(GroupError::UnknownMemberId, text));
        }
        if most <= group.members.len() {
            let text = format!(
                "Share group {id} has reached its maximum of {most} members (group.share.max.size)."
            );
            return Err(Refused::new(GroupError::GroupMaxSizeReached, text));
        }
    }
    // The response that carried the latest epoch may have been lost.
    let known = group.currents.get(member).map(|it| [it.member_epoch, it.previous_member_epoch]);
    if 0 < beat.epoch.0 && !known.is_some_and(|known| known.contains(&beat.epoch.0)) {
        let text = format!(
            "Member {member} sent the invalid member epoch {} and must rejoin.",
            beat.epoch
        );
        return Err(Refused::new(GroupError::FencedMemberEpoch, text));
    }
    Ok(())
}

impl Edit<'_> {
    /// Handles a heartbeat that has passed [`check`].
    pub(crate) fn beat(
        &mut self,
        fx: &mut Effects,
        topics: &mut KnownTopics,
        now: Now,
        beat: &ShareHeartbeat,
    ) -> (ConsumerGroupHeartbeatResponse, StateWork) {
        let (member, times) = (beat.member.clone(), *fx.config.share_times(&self.group.id));
        if beat.epoch == Epoch::LEFT {
            self.remove(fx, topics, &member);
            let left = ConsumerGroupHeartbeatResponse {
                member,
                epoch: Epoch::LEFT,
                interval: None,
                assignment: None,
            };
            return (left, StateWork::default());
        }
        let (before, subscribes) = (self.group.assigned_to(&member), self.subscribe(beat));
        let (version, mut work) = (Some(topics.now.version()), StateWork::default());
        let mut is_settled = self.group.settled_at == version;
        if !is_settled {
            let names = self.group.subscribed();
            let hash = topics.group_hash(names.iter());
            if subscribes || hash != self.group.hash() || self.group.has_unassigned(topics, &names)
            {
                fx.share_rebalances += 1;
                self.bump(hash);
            }
            self.assign(topics, now, &names, times.assignment_interval);
            let missing = self.group.uninitialized(&*topics.now, &names);
            is_settled = missing.is_empty() && self.group.epoch() <= self.group.assignment_epoch();
            if !missing.is_empty() && self.group.busy_until.is_none_or(|until| until <= now.mono) {
                work = self.begin_initializing(&fx.config, &*topics.now, now, missing);
            }
        }
        // A joining member has no epoch yet, and a member that sends its previous epoch has missed a response.
        let is_behind =
            self.group.currents.get(&member).is_none_or(|it| it.member_epoch != beat.epoch.0);
        let (epoch, assigned) = self.reconcile(topics, &member);
        self.group.settled_at = version.filter(|_| is_settled);
        fx.start_session(now, &self.group.id, &member, times.session_timeout);
        let tells = is_behind || beat.topics.is_some() || assigned != before;
        let assignment = assigned.into_iter().map(|(id, all)| (id, Vec::from_iter(all)));
        let interval = times.heartbeat_interval.min(if is_settled { Duration::MAX } else { SOON });
        let (interval, assignment) = (Some(interval), tells.then(|| assignment.collect()));
        (ConsumerGroupHeartbeatResponse { member, epoch, interval, assignment }, work)
    }

    /// Removes a member that has left or whose session has expired.
    pub(crate) fn remove(&mut self, fx: &mut Effects, topics: &mut KnownTopics, member: &MemberId) {
        self.set(Change::Current(member.clone(), None));
        self.set(Change::Target(member.clone(), None));
        self.set(Change::Member(member.clone(), None));
        fx.share_rebalances += 1;
        self.bump(topics.group_hash(self.group.subscribed().iter()));
        fx.end_session(&self.group.id, member);
    }

    /// Stores the member's metadata and returns whether its subscribed topics changed.
    fn subscribe(&mut self, beat: &ShareHeartbeat) -> bool {
        let old = self.group.members.get(&beat.member);
        let old_names = old.map(|old| &old.subscribed_topic_names);
        let names = beat.topics.as_ref().map(|names| {
            Vec::from_iter(BTreeSet::from_iter(names).into_iter().map(|name| text(name)))
        });
        let new = Member {
            rack_id: beat.rack.as_deref().map(text).or_else(|| old?.rack_id.clone()),
            client_id: text(&beat.client_id),
            client_host: text(&beat.client_host),
            subscribed_topic_names: names.or_else(|| old_names.cloned()).unwrap_or_default(),
        };
        let has_changed = old_names != Some(&new.subscribed_topic_names);
        if old != Some(&new) {
            self.set(Change::Member(beat.member.clone(), Some(new)));
        }
        has_changed
    }

    /// Recomputes the target assignment if it is stale and the assignment interval has passed.
    fn assign(&mut self, topics: &KnownTopics, now: Now, names: &BTreeSet<Topic>, pause: Duration) {
        let group = &*self.group;
        let last = WallTime::from_millis(
            group.target_epoch.as_ref().map_or(0, |it| it.assignment_timestamp),
        );
        if group.epoch() <= group.assignment_epoch() || (last..last.plus(pause)).contains(&now.wall)
        {
            return;
        }
        let ready = group.initialized();
        let shared = names.iter().filter_map(|name| {
            let id = topics.now.find(name)?.id;
            let reads = |it: &Member| {
                it.subscribed_topic_names.iter().any(|it| it.as_str() == name.as_str())
            };
            let members = group.members.values().enumerate().filter(|(_, it)| reads(it));
            let partitions = ready.get(&id)?.iter().map(|index| (id, *index));
            Some((partitions.collect(), members.map(|(place, _)| place).collect()))
        });
        let ids = Vec::from_iter(group.members.keys().cloned());
        let before = Vec::from_iter(ids.iter().map(|id| group.target_of(id)));
        let after = assignor::assign(shared, &before);
        for ((id, before), after) in ids.into_iter().zip(before).zip(after) {
            if before != after || !self.group.targets.contains_key(&id) {
                let all = wire(&after)
                    .map(|(topic_id, partitions)| target::TopicPartition { topic_id, partitions });
                self.set(Change::Target(id, Some(Target { topic_partitions: all.collect() })));
            }
        }
        let (assignment_epoch, assignment_timestamp) = (self.group.epoch().0, now.wall.as_millis());
        self.set(Change::TargetEpoch(Some(TargetEpoch { assignment_epoch, assignment_timestamp })));
    }

    /// Assigns the member its target partitions for the topics that it still subscribes to.
    fn reconcile(&mut self, topics: &KnownTopics, member: &MemberId) -> (Epoch, PartitionSet) {
        let (group, epoch) = (&*self.group, self.group.assignment_epoch());
        let names = group.members.get(member).into_iter().flat_map(|it| &it.subscribed_topic_names);
        let ids: BTreeSet<_> =
            names.filter_map(|name: &Str| Some(topics.now.find(name)?.id)).collect();
        let mut assigned = group.target_of(member);
        assigned.retain(|id, _| ids.contains(id));
        let old = group.currents.get(member).map(|it| (it.member_epoch, it.previous_member_epoch));
        let (old, older) = old.unwrap_or((0, -1));
        if old != epoch.0 || assigned != group.assigned_to(member) {
            let all = wire(&assigned)
                .map(|(topic_id, partitions)| current::TopicPartitions { topic_id, partitions });
            let new = Current {
                member_epoch: epoch.0,
                previous_member_epoch: if old == epoch.0 { older } else { old },
                state: STABLE,
                assigned_partitions: all.collect(),
            };
            self.set(Change::Current(member.clone(), Some(new)));
        }
        (epoch, assigned)
    }
}

impl ShareGroup {
    /// Whether a partition was initialized after the current target assignment was computed, and is missing from it.
    fn has_unassigned(&self, topics: &KnownTopics, names: &BTreeSet<Topic>) -> bool {
        if self.assignment_epoch() < self.epoch() {
            return false;
        }
        let mut assigned = PartitionSet::new();
        for (id, all) in self.targets.keys().flat_map(|member| self.target_of(member)) {
            assigned.entry(id).or_default().extend(all);
        }
        let (ready, mut ids) =
            (self.initialized(), names.iter().filter_map(|it| topics.now.find(it)));
        ids.any(|topic| {
            ready.get(&topic.id).filter(|all| !all.is_empty()) != assigned.get(&topic.id)
        })
    }
}

/// The heartbeat interval while a new assignment is imminent.
const SOON: Duration = Duration::from_millis(500);
/// The only state that a share group member can be in.
const STABLE: i8 = 0;
