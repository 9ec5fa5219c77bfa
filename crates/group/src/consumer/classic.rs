//! Classic protocol members in a consumer group, and the upgrade of a classic group to a consumer group (KIP-848,
//! online migration).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ottla_types::{PartitionIndex, TopicId};

use super::heartbeat::{RequestRejection, TargetUpdate, check_group_size, check_instance};
use super::member::{
    AssignedPartitions, ClassicMetadata, CurrentAssignment, Member, MemberState, Partitions,
    Subscription,
};
use super::partitions::PartitionCursor;
use super::{Change, ConsumerGroup};
use crate::api::{GroupError, JoinGroup, SyncGroup};
use crate::classic::ClassicGroup;
use crate::config::GroupConfig;
use crate::consumer_protocol::{self, ConsumerSubscription, TopicPartitions};
use crate::editor::{EditableGroup, GroupEditor};
use crate::effects::Effects;
use crate::state::State;
use crate::subscription::CONSUMER;
use crate::timers::{Timer, TimerKey};
use crate::topics::Topics;
use crate::types::{Epoch, GroupId, InstanceId, MemberId, Now};

/// A validated JoinGroup request from a classic member.
#[derive(Debug)]
pub(crate) struct ClassicJoin {
    pub(crate) member: MemberId,
    pub(crate) subscription: Subscription,
    pub(crate) owned: Vec<(TopicId, Vec<PartitionIndex>)>,
    /// Whether the member replaces an earlier member with the same instance id.
    pub(crate) replaces_static_member: bool,
    /// Whether this join downgrades the group, because it replaces the last member that uses the consumer protocol.
    pub(crate) downgrades: bool,
}

impl ConsumerGroup {
    /// Whether the group can be downgraded to a classic group once the members in `leaving` are removed. All other
    /// members must use the classic protocol.
    pub(crate) fn can_downgrade(&self, config: &GroupConfig, leaving: &BTreeSet<MemberId>) -> bool {
        let leaving = || leaving.iter().filter_map(|id| self.member(id));
        let remaining = self.members.len() - leaving().count();
        let leaving_classic = leaving().filter(|it| it.subscription.classic.is_some()).count();
        config.consumer_migration.allows_downgrade()
            && remaining > 0
            && remaining <= config.group_size_max
            && remaining == self.classic_members - leaving_classic
    }

    /// Checks whether a classic member may join.
    ///
    /// # Errors
    /// Returns the reason for the rejection. The checks run in the same order as in Kafka.
    pub(crate) fn check_classic_join(
        &self,
        config: &GroupConfig,
        topics: &dyn Topics,
        request: &JoinGroup,
        id: &MemberId,
    ) -> Result<ClassicJoin, GroupError> {
        let instance = request.instance.as_ref();
        let instance_holder = instance.and_then(|instance| self.static_member(instance));
        if let Some(instance) = instance
            && !request.member.is_empty()
        {
            check_instance(self, instance, id).map_err(|rejected| rejected.error)?;
        }

        let (_, metadata) =
            request.protocols.first().ok_or(GroupError::InconsistentGroupProtocol)?;
        let consumer_subscription = consumer_protocol::parse_subscription(metadata)
            .ok_or(GroupError::InconsistentGroupProtocol)?;

        let before = instance_holder.map(|(_, member)| member).or_else(|| self.member(id));
        let replaces_last_consumer_member = instance_holder.is_some_and(|(_, member)| {
            member.subscription.classic.is_none() && self.classic_members + 1 == self.members.len()
        });
        let downgrades = replaces_last_consumer_member
            && self.members.len() <= config.group_size_max
            && config.consumer_migration.allows_downgrade();

        Ok(ClassicJoin {
            member: id.clone(),
            subscription: subscription_from_join(
                before.map(|member| &*member.subscription),
                request,
                &consumer_subscription,
            ),
            owned: to_topic_ids(&consumer_subscription.owned, topics),
            replaces_static_member: request.member.is_empty() && instance_holder.is_some(),
            downgrades,
        })
    }

    /// Validates a join before the client is issued a member id.
    ///
    /// # Errors
    /// Fails if the group is full, or if the client has no assignor in common with the classic members.
    pub(crate) fn check_classic_admission(
        &self,
        config: &GroupConfig,
        request: &JoinGroup,
        id: &MemberId,
    ) -> Result<(), GroupError> {
        check_group_size(self, config, id, request.instance.as_ref())
            .map_err(|rejected| rejected.error)?;
        let supporters = |name: &str| self.classic_protocols.get(name).copied().unwrap_or(0);
        let common =
            request.protocols.iter().any(|(name, _)| supporters(name) == self.classic_members);
        if &*request.protocol_type == CONSUMER && common {
            Ok(())
        } else {
            Err(GroupError::InconsistentGroupProtocol)
        }
    }

    /// Finds the classic member that sent a request, and validates its instance id and generation.
    fn find_and_check_classic_member(
        &self,
        id: &MemberId,
        instance: Option<&InstanceId>,
        generation: Option<ottla_types::Generation>,
    ) -> Result<(&Member, &ClassicMetadata), GroupError> {
        if let Some(instance) = instance {
            check_instance(self, instance, id).map_err(|rejected| rejected.error)?;
        }
        let member = self.member(id).ok_or(GroupError::UnknownMemberId)?;
        let classic_metadata =
            member.subscription.classic.as_ref().ok_or(GroupError::UnknownMemberId)?;
        if generation.map(ottla_types::Generation::to_wire) != Some(member.current.epoch.0) {
            return Err(GroupError::IllegalGeneration);
        }
        Ok((member, classic_metadata))
    }

    /// Handles a heartbeat from a classic member.
    ///
    /// # Errors
    /// Fails if the sender is not a classic member of the group, or must rejoin.
    pub(crate) fn handle_classic_heartbeat(
        &self,
        fx: &mut Effects,
        now: Now,
        request: &crate::api::Heartbeat,
    ) -> Result<(), GroupError> {
        let id = &request.member;
        let (member, classic_metadata) =
            self.find_and_check_classic_member(id, request.instance.as_ref(), request.generation)?;
        fx.start_session(now, &self.id, id, from_millis(classic_metadata.session_timeout_ms));
        let current = &member.current;
        // If all members are classic, also request a rejoin when the member epoch is behind the group epoch; Kafka does
        // not. Without the rejoin, nothing would compute a new target assignment, and a departed member's partitions
        // would stay unassigned.
        let rejoin = current.epoch < self.target_epoch
            || current.epoch < self.epoch && self.classic_members == self.members.len()
            || current.state == MemberState::Unrevoked
            || current.state == MemberState::Unreleased
                && !self.has_unreleased_partitions(id, current);
        if rejoin {
            self.schedule_join_timeout(fx, now, id, member);
            return Err(GroupError::RebalanceInProgress);
        }
        Ok(())
    }

    /// Returns the assignment of a classic member.
    ///
    /// # Errors
    /// Fails if the sender is not a classic member of the group, or must rejoin.
    pub(crate) fn handle_classic_sync(
        &self,
        fx: &mut Effects,
        topics: &dyn Topics,
        now: Now,
        request: &SyncGroup,
    ) -> Result<bytes::Bytes, GroupError> {
        let id = &request.member;
        let (member, classic_metadata) =
            self.find_and_check_classic_member(id, request.instance.as_ref(), request.generation)?;

        let chosen = classic_metadata.protocols.first();
        let type_mismatch =
            request.protocol_type.as_ref().is_some_and(|requested| &**requested != CONSUMER);
        let name_mismatch = request
            .protocol_name
            .as_ref()
            .is_some_and(|requested| chosen.is_none_or(|(name, _)| **name != **requested));
        if type_mismatch || name_mismatch {
            return Err(GroupError::InconsistentGroupProtocol);
        }

        let current = &member.current;
        // A member that is behind must rejoin, unless it first needs this assignment to revoke partitions.
        if current.epoch < self.target_epoch && current.state != MemberState::Unrevoked {
            self.schedule_join_timeout(fx, now, id, member);
            return Err(GroupError::RebalanceInProgress);
        }

        fx.timers.cancel(&TimerKey::MemberSync(self.id.clone(), id.clone()));
        fx.start_session(now, &self.id, id, from_millis(classic_metadata.session_timeout_ms));
        let metadata = chosen.map(|(_, metadata)| metadata.clone()).unwrap_or_default();
        let assigned = current.assigned.iter().map(|(topic, held)| (*topic, held.keys()));
        Ok(consumer_protocol::write_assignment(&to_topic_names(assigned, topics), &metadata))
    }

    fn has_unreleased_partitions(&self, id: &MemberId, current: &CurrentAssignment) -> bool {
        let target = self.targets.get(id);
        target.iter().flat_map(|target| target.iter()).any(|(topic, partitions)| {
            let mut assigned = PartitionCursor::new(current.assigned.get(topic));
            let mut held = PartitionCursor::new(self.partition_epochs.get(topic));
            partitions.iter().any(|index| !assigned.seek(index) && held.seek(index))
        })
    }

    /// Sets the member's deadline for rejoining, unless one is already set.
    fn schedule_join_timeout(&self, fx: &mut Effects, now: Now, id: &MemberId, member: &Member) {
        if !fx.timers.is_set(&TimerKey::MemberJoin(self.id.clone(), id.clone())) {
            let at = now.mono.after(from_millis(member.subscription.rebalance_timeout_ms));
            fx.timers.schedule(at, Timer::MemberJoin(self.id.clone(), id.clone()));
        }
    }

    /// A member's target assignment, in the classic protocol's format.
    pub(crate) fn classic_target_assignment(
        &self,
        id: &MemberId,
        topics: &dyn Topics,
    ) -> Vec<TopicPartitions> {
        let target = self.targets.get(id);
        let all = target.iter().flat_map(|target| target.iter());
        to_topic_names(all.map(|(topic, partitions)| (*topic, partitions.iter())), topics)
    }
}

impl GroupEditor<'_, ConsumerGroup> {
    /// Applies a validated JoinGroup request and returns the member epoch.
    pub(crate) fn join_classic(&mut self, join: ClassicJoin) -> Epoch {
        let id = &join.member;
        if let Some(instance) = &join.subscription.instance
            && join.replaces_static_member
        {
            self.replace_static_member(instance, id);
        }

        let rebalance_timeout = from_millis(join.subscription.rebalance_timeout_ms);
        let target_update =
            if join.downgrades { TargetUpdate::Keep } else { TargetUpdate::Recompute };
        let (_, next) =
            self.update_member(id, join.subscription, target_update, Some(&join.owned), None);

        self.fx.timers.cancel(&TimerKey::MemberJoin(self.group.id.clone(), id.clone()));
        let at = self.now.mono.after(rebalance_timeout);
        self.fx.timers.schedule(at, Timer::MemberSync(self.group.id.clone(), id.clone()));
        next.epoch
    }

    /// Imports the members of a classic group, with their assignments.
    pub(crate) fn import_classic_members(&mut self, classic: &ConvertedGroup) {
        let ConvertedGroup { epoch, members, .. } = classic;
        for member in members {
            self.apply(member.subscription_change());
        }

        let hash = self.topics.group_hash(self.group.subscribed_topics.keys());
        self.apply(Change::Epoch(*epoch, hash));

        for member in members {
            self.apply(Change::Target(member.id.clone(), Some(member.assignment.clone())));
        }
        self.apply(Change::TargetEpoch(Some((*epoch, 0))));

        for member in members {
            self.apply(member.current_assignment_change(*epoch));
            let imported = self.group.member(&member.id);
            let timeout =
                imported.map(|member| member_session_timeout(self.fx, self.group, member));
            self.fx.start_session(
                self.now,
                &self.group.id,
                &member.id,
                timeout.unwrap_or_default(),
            );
        }
    }

    /// Bumps the group epoch if the classic group was rebalancing when it was upgraded. The join that triggers the
    /// upgrade usually bumps the epoch itself, unless it comes from a static member with an unchanged subscription. (In
    /// that case, Kafka leaves the partitions of removed members unassigned.)
    pub(crate) fn resume_classic_rebalance(&mut self, classic: &ConvertedGroup) {
        if classic.rebalancing && self.group.epoch == classic.epoch {
            self.refresh_topic_metadata(true);
        }
    }
}

/// The members of a classic group, converted for import into a consumer group.
#[derive(Debug)]
pub(crate) struct ConvertedGroup {
    epoch: Epoch,
    /// Whether a member has joined or left since the assignments were computed.
    rebalancing: bool,
    members: Vec<ConvertedMember>,
}

impl ConvertedGroup {
    /// Builds a preview of the resulting consumer group, to validate the join that triggers the upgrade.
    pub(crate) fn preview(&self, id: &GroupId) -> ConsumerGroup {
        let mut group = ConsumerGroup::new(id.clone());
        for member in &self.members {
            group.apply(member.subscription_change());
            group.apply(member.current_assignment_change(self.epoch));
        }
        group
    }
}

#[derive(Debug)]
struct ConvertedMember {
    id: MemberId,
    subscription: Subscription,
    assignment: Partitions,
}

impl ConvertedMember {
    fn subscription_change(&self) -> Change {
        Change::Subscription(self.id.clone(), Some(self.subscription.clone()))
    }

    fn current_assignment_change(&self, epoch: Epoch) -> Change {
        let mut assigned = AssignedPartitions::new();
        for (topic, partitions) in &self.assignment {
            assigned.insert(*topic, partitions.iter().map(|index| (index, epoch)).collect());
        }
        let progress = MemberState::Stable;
        let revoking = AssignedPartitions::new();
        let current =
            CurrentAssignment { epoch, previous_epoch: epoch, state: progress, assigned, revoking };
        Change::Current(self.id.clone(), Some(current))
    }
}

/// Converts the members of a classic group for an upgrade.
///
/// # Errors
/// Fails if the group cannot be upgraded to a consumer group.
pub(crate) fn convert_classic_group(
    classic: &ClassicGroup,
    config: &GroupConfig,
    topics: &dyn Topics,
) -> Result<ConvertedGroup, RequestRejection> {
    if !config.consumer_migration.allows_upgrade() {
        return Err(upgrade_error(classic, "online upgrade is disabled"));
    }
    if !classic.uses_consumer_protocol_type() {
        return Err(upgrade_error(
            classic,
            "the group does not use the consumer embedded protocol",
        ));
    }
    if config.consumer_group_size_max < classic.members().len() {
        let reason = "the group size exceeds the consumer group maximum size";
        return Err(upgrade_error(classic, reason));
    }

    let mut members = Vec::with_capacity(classic.members().len());
    for member in classic.members() {
        members.push(convert_classic_member(classic, member, topics)?);
    }

    Ok(ConvertedGroup {
        epoch: Epoch(classic.generation.to_wire()),
        rebalancing: !matches!(classic.state(), State::Stable),
        members,
    })
}

fn convert_classic_member(
    classic: &ClassicGroup,
    member: &crate::classic::Member,
    topics: &dyn Topics,
) -> Result<ConvertedMember, RequestRejection> {
    let malformed = || upgrade_error(classic, "the embedded consumer protocol is malformed");

    // A member that has never synced has no assignment.
    let consumer_assignment = if member.assignment.is_empty() {
        consumer_protocol::ConsumerAssignment::default()
    } else {
        consumer_protocol::parse_assignment(&member.assignment).ok_or_else(malformed)?
    };
    if consumer_assignment.has_user_data {
        let reason = "an unsupported custom assignor is in use. Please refer to the documentation \
                      or switch to a default assignor before re-attempting the upgrade";
        return Err(upgrade_error(classic, reason));
    }

    let metadata = match &classic.protocol_name {
        Some(name) => member.metadata(Some(name)),
        // The group is still in its first rebalance, so no protocol has been selected yet.
        None => member.protocols.first().map(|(_, metadata)| metadata.clone()).unwrap_or_default(),
    };
    let consumer_subscription =
        consumer_protocol::parse_subscription(&metadata).ok_or_else(malformed)?;

    let mut assignment = Partitions::new();
    for (topic, partitions) in to_topic_ids(&consumer_assignment.partitions, topics) {
        assignment.entry(topic).or_default().extend(partitions);
    }
    assignment.retain(|_, partitions| !partitions.is_empty());

    let protocols =
        member.protocols.iter().map(|(name, metadata)| (name.to_string(), metadata.clone()));
    let subscription = Subscription {
        instance: member.instance.clone(),
        rack: consumer_subscription.rack,
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        topics: consumer_subscription.topics.into_iter().collect(),
        rebalance_timeout_ms: to_millis(member.rebalance_timeout),
        classic: Some(ClassicMetadata {
            session_timeout_ms: to_millis(member.session_timeout),
            protocols: protocols.collect(),
        }),
        ..Subscription::default()
    };
    Ok(ConvertedMember { id: member.id.clone(), subscription, assignment })
}

fn upgrade_error(classic: &ClassicGroup, reason: &str) -> RequestRejection {
    let text =
        format!("Cannot upgrade classic group {} to consumer group because {reason}.", classic.id);
    RequestRejection::new(GroupError::GroupIdNotFound, text)
}

pub(super) fn member_session_timeout(
    fx: &Effects,
    group: &ConsumerGroup,
    member: &Member,
) -> Duration {
    match &member.subscription.classic {
        Some(classic) => from_millis(classic.session_timeout_ms),
        None => fx.config.consumer_session_timeout(&group.id),
    }
}

fn subscription_from_join(
    before: Option<&Subscription>,
    request: &JoinGroup,
    consumer_subscription: &ConsumerSubscription,
) -> Subscription {
    let before = before.cloned().unwrap_or_default();
    let protocols = request.protocols.iter().map(|(name, m)| (name.to_string(), m.clone()));
    Subscription {
        instance: request.instance.clone().or(before.instance),
        rack: consumer_subscription.rack.clone().or(before.rack),
        client_id: request.client_id.clone(),
        client_host: request.client_host.clone(),
        topics: consumer_subscription.topics.iter().cloned().collect(),
        regex: Some(Arc::from("")),
        rebalance_timeout_ms: to_millis(request.rebalance_timeout),
        assignor: before.assignor,
        classic: Some(ClassicMetadata {
            session_timeout_ms: to_millis(request.session_timeout),
            protocols: protocols.collect(),
        }),
    }
}

fn to_topic_ids(
    all: &[TopicPartitions],
    topics: &dyn Topics,
) -> Vec<(TopicId, Vec<PartitionIndex>)> {
    let resolve = |(topic, partitions): &TopicPartitions| {
        topics.find(topic).map(|info| (info.id, partitions.clone()))
    };
    all.iter().filter_map(resolve).collect()
}

fn to_topic_names<P: Iterator<Item = PartitionIndex>>(
    all: impl Iterator<Item = (TopicId, P)>,
    topics: &dyn Topics,
) -> Vec<TopicPartitions> {
    all.filter_map(|(id, partitions)| Some((topics.name_of(id)?, partitions.collect()))).collect()
}

fn from_millis(raw: i32) -> Duration {
    Duration::from_millis(u64::try_from(raw).unwrap_or(0))
}

fn to_millis(timeout: Duration) -> i32 {
    i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX)
}
