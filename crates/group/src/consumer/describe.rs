//! Describes a consumer group, and validates its members' offset commits and fetches.

use std::collections::BTreeMap;

use ottla_types::{PartitionIndex, TopicId};

use super::ConsumerGroup;
use super::assignor::Assignor;
use super::member::{Member, Partitions};
use crate::api::{
    ConsumerAssignment, ConsumerMember, DescribedConsumerGroup, GroupError, OffsetCommit,
};
use crate::topics::Topics;
use crate::types::{Epoch, MemberId};

impl ConsumerGroup {
    pub(crate) fn describe(
        &self,
        default: Assignor,
        topics: &dyn Topics,
    ) -> DescribedConsumerGroup {
        let assignor = self.preferred_assignor().unwrap_or_else(|| default.name()).to_owned();
        DescribedConsumerGroup {
            group: self.id.clone(),
            state: self.state(),
            epoch: self.epoch,
            assignment_epoch: self.target_epoch,
            assignor,
            members: self
                .members()
                .map(|(id, member)| self.describe_member(id, member, topics))
                .collect(),
        }
    }

    fn describe_member(
        &self,
        id: &MemberId,
        member: &Member,
        topics: &dyn Topics,
    ) -> ConsumerMember {
        // The member still owns partitions that are pending revocation.
        let mut owned = Partitions::new();
        for (topic, held) in member.current.assigned.iter().chain(&member.current.revoking) {
            owned.entry(*topic).or_default().extend(held.keys());
        }
        let subscription = &member.subscription;
        ConsumerMember {
            member: id.clone(),
            instance: subscription.instance.clone(),
            rack: subscription.rack.clone(),
            epoch: member.current.epoch,
            client_id: subscription.client_id.clone(),
            client_host: subscription.client_host.clone(),
            topics: subscription.topics.iter().cloned().collect(),
            regex: subscription.regex.as_deref().map(str::to_owned),
            assignment: to_named_assignment(&owned, topics),
            target: self
                .targets
                .get(id)
                .map(|target| to_named_assignment(target, topics))
                .unwrap_or_default(),
            is_classic: subscription.classic.is_some(),
        }
    }

    /// Validates an offset commit. If one partition is rejected, the entire commit is.
    pub(crate) fn check_commit(
        &self,
        commit: &OffsetCommit,
        transactional: bool,
    ) -> Result<(), GroupError> {
        let epoch = commit.generation.map_or(Epoch(-1), |epoch| Epoch(epoch.to_wire()));
        // A client without group management has no epoch, and may commit only to an empty group.
        if epoch < Epoch(0) && self.is_empty() {
            return Ok(());
        }

        let member = self.member(&commit.member).ok_or(GroupError::UnknownMemberId)?;
        let is_classic = member.subscription.classic.is_some();
        if !is_classic && !commit.knows_group_id_not_found && !transactional {
            return Err(GroupError::UnsupportedVersion);
        }

        // An older epoch is accepted if the member has owned every partition in the commit since that epoch.
        let current = &member.current;
        if epoch == current.epoch
            || (epoch < current.epoch && Self::has_owned_since(member, commit, epoch))
        {
            return Ok(());
        }

        // Before TxnOffsetCommit v6, Java's producer treats `STALE_MEMBER_EPOCH` as fatal.
        if is_classic || !commit.knows_group_id_not_found {
            Err(GroupError::IllegalGeneration)
        } else {
            Err(GroupError::StaleMemberEpoch)
        }
    }

    /// Whether every partition in the commit was assigned to the member at or before `epoch`.
    fn has_owned_since(member: &Member, commit: &OffsetCommit, epoch: Epoch) -> bool {
        let is_owned = |topic: TopicId, index: PartitionIndex| {
            member.current.assignment_epoch(topic, index).is_some_and(|since| since <= epoch)
        };
        commit
            .topics
            .iter()
            .all(|topic| topic.partitions.iter().all(|it| is_owned(topic.topic_id, it.partition)))
    }

    /// Validates an offset fetch. Requests without a member id and epoch are always allowed.
    pub(crate) fn check_fetch(
        &self,
        member: Option<&MemberId>,
        epoch: Option<Epoch>,
    ) -> Result<(), GroupError> {
        let Some(id) = member else {
            return if epoch.is_none() { Ok(()) } else { Err(GroupError::UnknownMemberId) };
        };
        let member = self.member(id).ok_or(GroupError::UnknownMemberId)?;
        match epoch == Some(member.current.epoch) {
            true => Ok(()),
            false if member.subscription.classic.is_some() => Err(GroupError::IllegalGeneration),
            false => Err(GroupError::StaleMemberEpoch),
        }
    }
}

fn to_named_assignment(partitions: &Partitions, topics: &dyn Topics) -> Vec<ConsumerAssignment> {
    let mut all = BTreeMap::new();
    for (id, partitions) in partitions {
        if let Some(topic) = topics.name_of(*id) {
            all.insert(*id, (topic, partitions.iter().collect()));
        }
    }
    all.into_iter()
        .map(|(topic_id, (topic, partitions))| ConsumerAssignment { topic_id, topic, partitions })
        .collect()
}
