//! ConsumerGroupHeartbeat: a member joins, stays, or leaves.
//!
//! [`check_heartbeat`] performs all validation up front, so applying the heartbeat cannot fail.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ottla_types::{PartitionIndex, TopicId};

use super::classic::member_session_timeout;
use super::member::{AssignedPartitions, CurrentAssignment, Member, MemberState, Subscription};
use super::reconcile::Reconciliation;
use super::{Change, ConsumerGroup, regex};
use crate::api::{
    ConsumerGroupHeartbeat, ConsumerGroupHeartbeatResponse, GroupError, HeartbeatKind, TopicView,
};
use crate::config::GroupConfig;
use crate::editor::GroupEditor;
use crate::effects::Effects;
use crate::timers::{Timer, TimerKey};
use crate::topics::TopicMetadata;
use crate::types::{Epoch, InstanceId, MemberId, Now};

/// The time between topic metadata refreshes if no topic changes: `i32::MAX` milliseconds, as in Kafka.
const METADATA_REFRESH_INTERVAL: Duration = Duration::from_millis(2_147_483_647);

/// The error code and error message of a rejected request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestRejection {
    /// The error.
    pub error: GroupError,
    /// The error message; `None` where Kafka sends none.
    pub message: Option<String>,
}

impl RequestRejection {
    pub(crate) fn new(error: GroupError, message: impl Into<String>) -> Self {
        Self { error, message: Some(message.into()) }
    }
}

impl From<GroupError> for RequestRejection {
    fn from(error: GroupError) -> Self {
        Self { error, message: None }
    }
}

/// A change of one member's regex subscription.
struct RegexChange {
    old: Option<Arc<str>>,
    new: Option<Arc<str>>,
    /// Whether no other member subscribes to `old`.
    is_last_subscriber: bool,
    /// Whether no member subscribed to `new` before.
    is_new_to_group: bool,
}

/// Validates a heartbeat against the group. A nonexistent group is passed as an empty group.
pub(crate) fn check_heartbeat(
    group: &ConsumerGroup,
    config: &GroupConfig,
    heartbeat: &ConsumerGroupHeartbeat,
) -> Result<(), RequestRejection> {
    match heartbeat.beat {
        HeartbeatKind::Leave | HeartbeatKind::LeaveForNow => return check_leave(group, heartbeat),
        HeartbeatKind::Join | HeartbeatKind::Stay(_) => {}
    }

    check_group_size(group, config, &heartbeat.member, heartbeat.instance.as_ref())?;
    let member = check_member(group, heartbeat)?;

    let is_unknown_state =
        member.is_some_and(|member| member.current.state == MemberState::Unknown);
    if is_unknown_state && heartbeat.owned.as_ref().is_none_or(|owned| !owned.is_empty()) {
        let text = "The consumer group member is in a unknown state. The member must abandon all \
                    its partitions and rejoin.";
        return Err(RequestRejection::new(GroupError::FencedMemberEpoch, text));
    }

    // Compile only a regex that is new to both the member and the group.
    let old_regex = member.and_then(|member| member.subscription.regex.as_deref()).unwrap_or("");
    if let Some(new) = heartbeat.regex.as_deref()
        && new != old_regex
        && !new.is_empty()
        && !group.regexes.contains_key(new)
        && let Err(reason) = regex::compile(new)
    {
        let text =
            format!("SubscribedTopicRegex `{new}` is not a valid regular expression: {reason}.");
        return Err(RequestRejection::new(GroupError::InvalidRegularExpression, text));
    }
    Ok(())
}

pub(super) fn check_group_size(
    group: &ConsumerGroup,
    config: &GroupConfig,
    id: &MemberId,
    instance: Option<&InstanceId>,
) -> Result<(), RequestRejection> {
    let known_instance = instance.is_some_and(|instance| group.static_member(instance).is_some());
    let is_full = config.consumer_group_size_max <= group.members().len();
    if is_full && !known_instance && group.member(id).is_none() {
        let text = format!(
            "The consumer group has reached its maximum capacity of {} members.",
            config.consumer_group_size_max
        );
        return Err(RequestRejection::new(GroupError::GroupMaxSizeReached, text));
    }
    Ok(())
}

/// Validates the heartbeat's member id, instance id and epoch. Returns the member, or `None` if it is new.
fn check_member<'a>(
    group: &'a ConsumerGroup,
    heartbeat: &ConsumerGroupHeartbeat,
) -> Result<Option<&'a Member>, RequestRejection> {
    let id = &heartbeat.member;
    match (&heartbeat.instance, heartbeat.beat) {
        (None, HeartbeatKind::Join) => Ok(group.member(id)),
        (None, HeartbeatKind::Stay(epoch)) => {
            let member = group.member(id).ok_or_else(|| unknown_member_error(group, id))?;
            check_epoch(&member.current, epoch, heartbeat)?;
            Ok(Some(member))
        }
        (Some(instance), HeartbeatKind::Join) => match group.static_member(instance) {
            None => Ok(group.member(id)),
            Some((holder, member)) => {
                let classic = member.subscription.classic.is_some();
                if member.current.epoch != Epoch::AWAY && !classic {
                    let text = format!(
                        "Static member {id} with instance id {instance} cannot join the group \
                         because the instance id is owned by {holder} member."
                    );
                    return Err(RequestRejection::new(GroupError::UnreleasedInstanceId, text));
                }
                Ok(Some(member))
            }
        },
        (Some(instance), HeartbeatKind::Stay(epoch)) => {
            let member = check_instance(group, instance, id)?;
            check_epoch(&member.current, epoch, heartbeat)?;
            Ok(Some(member))
        }
        (_, HeartbeatKind::Leave | HeartbeatKind::LeaveForNow) => Ok(group.member(id)),
    }
}

fn check_leave(
    group: &ConsumerGroup,
    heartbeat: &ConsumerGroupHeartbeat,
) -> Result<(), RequestRejection> {
    match &heartbeat.instance {
        Some(instance) => check_instance(group, instance, &heartbeat.member).map(drop),
        None if group.member(&heartbeat.member).is_some() => Ok(()),
        None => Err(unknown_member_error(group, &heartbeat.member)),
    }
}

pub(super) fn check_instance<'a>(
    group: &'a ConsumerGroup,
    instance: &InstanceId,
    id: &MemberId,
) -> Result<&'a Member, RequestRejection> {
    let Some((holder, member)) = group.static_member(instance) else {
        let text = format!("Instance id {instance} is unknown.");
        return Err(RequestRejection::new(GroupError::UnknownMemberId, text));
    };
    if holder != id {
        let text = format!(
            "Static member {id} with instance id {instance} was fenced by member {holder}."
        );
        return Err(RequestRejection::new(GroupError::FencedInstanceId, text));
    }
    Ok(member)
}

fn unknown_member_error(group: &ConsumerGroup, id: &MemberId) -> RequestRejection {
    let text = format!("Member {id} is not a member of group {}.", group.id);
    RequestRejection::new(GroupError::UnknownMemberId, text)
}

/// Validates the member epoch. The previous epoch is accepted, since the last response may have been lost, but only if
/// the member owns a subset of its assigned partitions.
fn check_epoch(
    current: &CurrentAssignment,
    epoch: Epoch,
    heartbeat: &ConsumerGroupHeartbeat,
) -> Result<(), RequestRejection> {
    let current_epoch = current.epoch;
    let comparison = match epoch.cmp(&current_epoch) {
        std::cmp::Ordering::Equal => return Ok(()),
        std::cmp::Ordering::Greater => "greater",
        std::cmp::Ordering::Less => {
            let owned = heartbeat.owned.as_ref();
            let subset = owned.is_some_and(|owned| is_subset(owned, &current.assigned));
            if epoch == current.previous_epoch && subset {
                return Ok(());
            }
            "smaller"
        }
    };
    let text = format!(
        "The consumer group member has a {comparison} member epoch ({epoch}) than the one known by the \
         group coordinator ({current_epoch}). The member must abandon all its partitions and rejoin."
    );
    Err(RequestRejection::new(GroupError::FencedMemberEpoch, text))
}

fn is_subset(owned: &[(TopicId, Vec<PartitionIndex>)], held: &AssignedPartitions) -> bool {
    owned.iter().all(|(topic, partitions)| {
        let held = held.get(topic);
        held.is_some_and(|held| partitions.iter().all(|index| held.contains(*index)))
    })
}

/// Whether a heartbeat may change the target assignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TargetUpdate {
    /// Compute a new target assignment if needed.
    Recompute,
    /// Keep the target assignment, because the group is about to be downgraded.
    Keep,
}

impl GroupEditor<'_, ConsumerGroup> {
    /// Applies a heartbeat that [`check_heartbeat`] has accepted. `view` holds the topics visible to the member.
    pub(crate) fn handle_heartbeat(
        &mut self,
        heartbeat: &ConsumerGroupHeartbeat,
        view: &TopicView,
    ) -> ConsumerGroupHeartbeatResponse {
        let leave_response = |epoch| ConsumerGroupHeartbeatResponse {
            member: heartbeat.member.clone(),
            epoch,
            interval: None,
            assignment: None,
        };
        match heartbeat.beat {
            // Only build the response. The shard removes the member, because the removal may downgrade the group.
            HeartbeatKind::Leave => leave_response(Epoch::LEFT),
            HeartbeatKind::LeaveForNow => {
                if let Some(member) = self.group.member(&heartbeat.member) {
                    let away = member.current.after_temporary_leave();
                    self.apply(Change::Current(heartbeat.member.clone(), Some(away)));
                }
                leave_response(Epoch::AWAY)
            }
            HeartbeatKind::Join | HeartbeatKind::Stay(_) => {
                self.handle_join_or_regular_heartbeat(heartbeat, view)
            }
        }
    }

    fn handle_join_or_regular_heartbeat(
        &mut self,
        heartbeat: &ConsumerGroupHeartbeat,
        view: &TopicView,
    ) -> ConsumerGroupHeartbeatResponse {
        let id = &heartbeat.member;
        let joining = heartbeat.beat == HeartbeatKind::Join;
        if joining && let Some(instance) = &heartbeat.instance {
            self.replace_static_member(instance, id);
        }

        let stored = self.group.member(id).cloned().unwrap_or_default();
        let subscription = updated_subscription(&stored.subscription, heartbeat);
        let (before, next) = self.update_member(
            id,
            subscription,
            TargetUpdate::Recompute,
            heartbeat.owned.as_deref(),
            Some(view),
        );

        // A client sends all fields after an error or a timeout, when it may have missed an assignment.
        let is_full_request = heartbeat.rebalance_timeout.is_some()
            && (heartbeat.topics.is_some() || heartbeat.regex.is_some())
            && heartbeat.owned.is_some();
        let send_assignment =
            joining || is_full_request || next.assigned != before.current.assigned;
        ConsumerGroupHeartbeatResponse {
            member: id.clone(),
            epoch: next.epoch,
            interval: Some(self.fx.config.consumer_heartbeat_interval(&self.group.id)),
            assignment: send_assignment.then(|| to_response_assignment(&next.assigned)),
        }
    }

    /// Stores a member's new subscription and moves the member one step towards its target assignment. Returns the
    /// member's previous state and its new current assignment.
    pub(super) fn update_member(
        &mut self,
        id: &MemberId,
        subscription: Subscription,
        target_update: TargetUpdate,
        owned: Option<&[(TopicId, Vec<PartitionIndex>)]>,
        view: Option<&TopicView>,
    ) -> (Member, Arc<CurrentAssignment>) {
        let before = self.group.member(id).cloned().unwrap_or_default();
        let names_changed = subscription.topics != before.subscription.topics;
        let regex_changed = subscription.regex.as_deref().unwrap_or("")
            != before.subscription.regex.as_deref().unwrap_or("");

        // This counts the subscribers, so it must come before the new subscription is stored.
        let regex_change =
            regex_changed.then(|| self.plan_regex_change(&before.subscription, &subscription));
        let assignor_changed = self.store_subscription(id, &before.subscription, subscription);
        let regex_takes_effect = match &regex_change {
            Some(change) => self.apply_regex_change(change),
            None => false,
        };

        // Resolving a regex needs the topics that the client may describe (`view`). Only ConsumerGroupHeartbeat
        // requests provide them, so a classic member's request never starts a resolution.
        if let Some(view) = view {
            let has_new_regex = regex_change.is_some_and(|change| change.is_new_to_group);
            self.schedule_regex_resolution(has_new_regex, view);
        }

        let bump_epoch = names_changed || regex_takes_effect || assignor_changed;
        if bump_epoch || self.group.needs_metadata_refresh(self.now, self.topics) {
            self.refresh_topic_metadata(bump_epoch);
        }
        if target_update == TargetUpdate::Recompute {
            self.update_target_assignment();
        }

        let subscription_changed = names_changed || regex_changed;
        let next = self.reconcile(id, subscription_changed, owned);
        let timeout =
            self.group.member(id).map(|member| member_session_timeout(self.fx, self.group, member));
        self.fx.start_session(self.now, &self.group.id, id, timeout.unwrap_or_default());
        (before, next)
    }

    /// Stores a subscription if it has changed or the member is new. Returns whether the group's assignor has changed.
    fn store_subscription(&mut self, id: &MemberId, old: &Subscription, new: Subscription) -> bool {
        if new == *old && self.group.member(id).is_some() {
            return false;
        }

        let old_assignor = self.effective_assignor();
        self.apply(Change::Subscription(id.clone(), Some(new)));
        self.effective_assignor() != old_assignor
    }

    fn plan_regex_change(&self, old: &Subscription, new: &Subscription) -> RegexChange {
        let subscriber_count =
            |regex: &Arc<str>| self.group.regexes.get(regex).copied().unwrap_or(0);
        RegexChange {
            old: old.regex().cloned(),
            new: new.regex().cloned(),
            is_last_subscriber: old.regex().is_some_and(|regex| subscriber_count(regex) == 1),
            is_new_to_group: new.regex().is_some_and(|regex| subscriber_count(regex) == 0),
        }
    }

    /// Removes the old regex if it has no subscriber left. Returns whether the change takes effect at once; a regex
    /// that is not resolved yet matches no topics, so it does not.
    fn apply_regex_change(&mut self, change: &RegexChange) -> bool {
        if let Some(old) = &change.old
            && change.is_last_subscriber
        {
            self.apply(Change::Regex(old.clone(), None));
        }

        match &change.new {
            Some(new) => !change.is_new_to_group && self.group.resolved.contains_key(new),
            None => change.old.is_some(),
        }
    }

    /// Replaces a static member's id; the member keeps its assignment.
    pub(super) fn replace_static_member(&mut self, instance: &InstanceId, id: &MemberId) {
        let Some((holder, member)) = self.group.static_member(instance) else { return };
        let holder = holder.clone();
        let member = member.clone();
        let target = self.group.targets.get(&holder).cloned().unwrap_or_default();
        self.remove_member(&holder);
        cancel_member_timers(self.fx, self.group, &holder);
        let current = CurrentAssignment {
            epoch: Epoch(0),
            previous_epoch: Epoch(0),
            ..(*member.current).clone()
        };
        self.apply(Change::Subscription(id.clone(), Some((*member.subscription).clone())));
        self.apply(Change::Target(id.clone(), Some((*target).clone())));
        self.apply(Change::Current(id.clone(), Some(current)));
    }

    fn remove_member(&mut self, id: &MemberId) {
        self.apply(Change::Current(id.clone(), None));
        self.apply(Change::Target(id.clone(), None));
        self.apply(Change::Subscription(id.clone(), None));
    }

    /// Removes members, releasing their target partitions to the remaining members.
    pub(crate) fn fence_members(&mut self, ids: &BTreeSet<MemberId>) {
        let mut regexes = BTreeSet::new();
        for id in ids {
            let Some(member) = self.group.member(id) else { continue };
            regexes.extend(member.subscription.regex().cloned());
            self.remove_member(id);
            cancel_member_timers(self.fx, self.group, id);
        }

        for regex in regexes {
            if !self.group.regexes.contains_key(&regex) {
                self.apply(Change::Regex(regex, None));
            }
        }

        if !self.records.is_empty() {
            let hash = self.topics.group_hash(self.group.subscribed_topics.keys());
            self.apply(Change::Epoch(self.group.epoch.next(), hash));
            // As in Kafka 4.4, the next member of an empty group does not wait for the assignment interval.
            if self.group.is_empty() {
                self.apply(Change::TargetEpoch(Some((self.group.epoch, 0))));
            }
        }
    }

    /// Bumps the group epoch if `bump` is set or the topic metadata hash differs from the stored hash.
    pub(super) fn refresh_topic_metadata(&mut self, bump: bool) {
        let hash = self.topics.group_hash(self.group.subscribed_topics.keys());
        if bump || hash != self.group.metadata_hash {
            self.bump_epoch(hash);
        }
        self.group.mark_metadata_refreshed(self.now, self.topics);
        if self.group.has_legacy_metadata {
            self.apply(Change::LegacyMetadata(false));
        }
    }

    pub(super) fn bump_epoch(&mut self, hash: i64) {
        self.apply(Change::Epoch(self.group.epoch.next(), hash));
        self.fx.counters.consumer_rebalances += 1;
    }

    /// Moves the member one step towards its target assignment, and returns its current assignment.
    fn reconcile(
        &mut self,
        id: &MemberId,
        subscription_changed: bool,
        owned: Option<&[(TopicId, Vec<PartitionIndex>)]>,
    ) -> Arc<CurrentAssignment> {
        let group = &*self.group;
        let Some(member) = group.member(id) else { return Arc::default() };
        let current = member.current.clone();
        if !subscription_changed && current.is_reconciled_to(group.target_epoch) {
            return current;
        }

        let empty_target = Arc::default();
        let step = Reconciliation {
            current: &current,
            target_epoch: group.target_epoch,
            target: group.targets.get(id).unwrap_or(&empty_target),
            subscription_changed,
            subscribed: group.subscribed_topic_ids(&member.subscription, self.topics),
            partition_epochs: &group.partition_epochs,
            owned,
        };
        let next = step.next_assignment();
        debug_assert!(
            next.state != MemberState::Unknown,
            "reconciliation must end in a known state"
        );
        debug_assert!(
            next.epoch == group.target_epoch || next.state == MemberState::Unrevoked,
            "a member must reach the target epoch unless it is revoking partitions"
        );
        if next == *current {
            return current;
        }

        // Classic members have join and sync timeouts instead of a revocation timeout.
        if member.subscription.classic.is_none() {
            if next.state == MemberState::Unrevoked {
                let timeout_ms =
                    u64::try_from(member.subscription.rebalance_timeout_ms).unwrap_or(0);
                let deadline = self.now.mono.after(Duration::from_millis(timeout_ms));
                let timer = Timer::Rebalance(group.id.clone(), id.clone(), next.epoch);
                self.fx.timers.schedule(deadline, timer);
            } else {
                self.fx.timers.cancel(&TimerKey::Rebalance(group.id.clone(), id.clone()));
            }
        }

        self.apply(Change::Current(id.clone(), Some(next.clone())));
        Arc::new(next)
    }
}

impl ConsumerGroup {
    pub(crate) fn restart_all_timers(&self, fx: &mut Effects, now: Now) {
        for id in self.members.keys() {
            self.restart_member_timers(fx, now, id);
        }
    }

    /// Restarts a member's session timer and, if it is revoking partitions, its rebalance timer.
    pub(super) fn restart_member_timers(&self, fx: &mut Effects, now: Now, id: &MemberId) {
        let Some(member) = self.member(id) else { return };
        fx.start_session(now, &self.id, id, member_session_timeout(fx, self, member));
        if member.subscription.classic.is_none() && member.current.state == MemberState::Unrevoked {
            let timeout = u64::try_from(member.subscription.rebalance_timeout_ms).unwrap_or(0);
            let timer = Timer::Rebalance(self.id.clone(), id.clone(), member.current.epoch);
            fx.timers.schedule(now.mono.after(Duration::from_millis(timeout)), timer);
        }
    }

    pub(super) fn mark_metadata_refreshed(&mut self, now: Now, topics: &TopicMetadata) {
        self.refreshed_change_count = topics.change_count;
        self.metadata_refresh_deadline =
            Some((now.mono.after(METADATA_REFRESH_INTERVAL), self.epoch));
    }

    fn needs_metadata_refresh(&self, now: Now, topics: &TopicMetadata) -> bool {
        self.refreshed_change_count != topics.change_count
            || self
                .metadata_refresh_deadline
                .is_none_or(|(until, epoch)| until <= now.mono || self.epoch < epoch)
    }
}

pub(crate) fn cancel_member_timers(fx: &mut Effects, group: &ConsumerGroup, member: &MemberId) {
    fx.end_session(&group.id, member);
    fx.timers.cancel(&TimerKey::Rebalance(group.id.clone(), member.clone()));
    fx.timers.cancel(&TimerKey::MemberJoin(group.id.clone(), member.clone()));
    fx.timers.cancel(&TimerKey::MemberSync(group.id.clone(), member.clone()));
}

/// Merges a heartbeat, which may omit unchanged fields, into the member's subscription.
fn updated_subscription(before: &Subscription, heartbeat: &ConsumerGroupHeartbeat) -> Subscription {
    let mut subscription = before.clone();
    let millis = |timeout: Duration| i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);

    if let Some(instance) = &heartbeat.instance {
        subscription.instance = Some(instance.clone());
    }
    if let Some(rack) = &heartbeat.rack {
        subscription.rack = Some(rack.clone());
    }
    if let Some(timeout) = heartbeat.rebalance_timeout {
        subscription.rebalance_timeout_ms = millis(timeout);
    }
    if let Some(assignor) = heartbeat.assignor {
        subscription.assignor = Some(assignor.name().to_owned());
    }
    if let Some(topics) = &heartbeat.topics {
        subscription.topics = topics.iter().cloned().collect();
    }
    if let Some(regex) = &heartbeat.regex {
        subscription.regex = Some(regex.as_str().into());
    }

    subscription.client_id.clone_from(&heartbeat.client_id);
    subscription.client_host.clone_from(&heartbeat.client_host);
    subscription.classic = None;
    subscription
}

fn to_response_assignment(held: &AssignedPartitions) -> Vec<(TopicId, Vec<PartitionIndex>)> {
    held.iter().map(|(topic, partitions)| (*topic, partitions.keys().collect())).collect()
}
