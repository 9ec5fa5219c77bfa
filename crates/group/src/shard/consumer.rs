//! Consumer group requests and timers. The group logic is in [`crate::consumer`].

use std::collections::BTreeSet;
use std::sync::Arc;

use super::GroupShard;
use crate::api::{
    ConsumerGroupHeartbeat, DescribedConsumerGroup, GroupError, HeartbeatKind, RequestRejection,
    Response, TopicView,
};
use crate::consumer::{ConsumerGroup, ConvertedGroup, check_heartbeat, convert_classic_group};
use crate::editor::EditableGroup;
use crate::history::GroupChange;
use crate::registry::Group;
use crate::topics::Topics;
use crate::types::{Epoch, GroupId, MemberId, Now, Token, Topic};

impl GroupShard {
    pub(super) fn handle_consumer_heartbeat(
        &mut self,
        now: Now,
        heartbeat: &ConsumerGroupHeartbeat,
        view: TopicView,
        token: Token,
    ) {
        let converted = match self.check_consumer_heartbeat(heartbeat) {
            Ok(converted) => converted,
            Err(rejected) => {
                return self.fx.reply(token, Response::ConsumerGroupHeartbeat(Err(rejected)));
            }
        };

        let mut edit = self.edit_or_create::<ConsumerGroup>(now, &heartbeat.group);
        let old_epoch = edit.group.epoch;
        let is_new = edit.group.member(&heartbeat.member).is_none();

        // When a classic group is upgraded, the heartbeat must already see its members.
        if let Some(converted) = &converted {
            edit.import_classic_members(converted);
        }
        let response = edit.handle_heartbeat(heartbeat, &view);
        if let Some(converted) = &converted {
            edit.resume_classic_rebalance(converted);
        }
        let response = Response::ConsumerGroupHeartbeat(Ok(response));

        if let Some(change) = Self::membership_change(heartbeat, is_new) {
            edit.fx.history.record(now, &heartbeat.group, change);
        }

        let reply = Some((token, response));
        if heartbeat.beat == HeartbeatKind::Leave {
            self.record_rebalance_progress(now, &heartbeat.group, old_epoch);

            // The member is removed in an edit of its own, which may downgrade the group, and which sends the reply.
            let gone = BTreeSet::from([heartbeat.member.clone()]);
            self.fence_consumers(now, &heartbeat.group, &gone, reply);
        } else {
            edit.finish(reply);
            self.record_rebalance_progress(now, &heartbeat.group, old_epoch);
        }
    }

    /// The entry that a heartbeat adds to the group's history, if any. `is_new` is true if the sender was not a member.
    fn membership_change(heartbeat: &ConsumerGroupHeartbeat, is_new: bool) -> Option<GroupChange> {
        let member = heartbeat.member.clone();
        match heartbeat.beat {
            HeartbeatKind::Join if is_new => Some(GroupChange::Joined {
                member,
                client_id: heartbeat.client_id.clone(),
                client_host: heartbeat.client_host.clone(),
            }),
            HeartbeatKind::Leave => Some(GroupChange::Left(member, None)),
            HeartbeatKind::LeaveForNow => Some(GroupChange::Away(member)),
            HeartbeatKind::Join | HeartbeatKind::Stay(_) => None,
        }
    }

    /// Validates a heartbeat. If it upgrades a classic group, returns that group converted for import.
    fn check_consumer_heartbeat(
        &self,
        heartbeat: &ConsumerGroupHeartbeat,
    ) -> Result<Option<ConvertedGroup>, RequestRejection> {
        let id = &heartbeat.group;
        let not_found = |text: String| RequestRejection::new(GroupError::GroupIdNotFound, text);
        let joining = heartbeat.beat == HeartbeatKind::Join;

        // If the heartbeat creates the consumer group, check it against a preview of that group.
        let (preview, converted) = match self.groups.get(id) {
            Some(Group::Consumer(group)) => {
                return check_heartbeat(group, &self.fx.config, heartbeat).map(|()| None);
            }
            None if joining => (ConsumerGroup::new(id.clone()), None),
            None if matches!(heartbeat.beat, HeartbeatKind::Stay(_)) => {
                return Err(not_found(format!("Consumer group {id} not found.")));
            }
            None => return Err(not_found(format!("Group {id} not found."))),
            Some(Group::Classic(group)) if joining && group.is_replaceable() => {
                (ConsumerGroup::new(id.clone()), None)
            }
            Some(Group::Classic(group)) if joining => {
                let converted = convert_classic_group(group, &self.fx.config, &*self.topics.image)?;
                (converted.preview(id), Some(converted))
            }
            Some(Group::Classic(_) | Group::Share(_) | Group::Streams(_)) => {
                return Err(not_found(format!("Group {id} is not a consumer group.")));
            }
        };

        if !self.is_within_group_limit(id) {
            return Err(GroupError::CoordinatorNotAvailable.into());
        }
        check_heartbeat(&preview, &self.fx.config, heartbeat)?;
        Ok(converted)
    }

    pub(super) fn describe_consumer_groups(&mut self, groups: Vec<GroupId>, token: Token) {
        let describe = |id: GroupId| {
            let described = self.describe_consumer_group(&id);
            (id, described)
        };
        let described = groups.into_iter().map(describe).collect();
        // The description reflects the newest state, so the response waits until that state is committed.
        self.fx.reply_when_committed(token, Response::ConsumerGroupDescribe(described));
    }

    fn describe_consumer_group(
        &self,
        id: &GroupId,
    ) -> Result<DescribedConsumerGroup, RequestRejection> {
        if id.is_empty() {
            return Err(GroupError::InvalidGroupId.into());
        }
        let text = match self.groups.get(id) {
            Some(Group::Consumer(group)) => {
                return Ok(group.describe(self.fx.config.consumer_assignor, &*self.topics.image));
            }
            Some(_) => format!("Group {id} is not a consumer group."),
            None => format!("Group {id} not found."),
        };
        Err(RequestRejection::new(GroupError::GroupIdNotFound, text))
    }

    /// Installs new topic metadata. `changed` lists the topics that were created, deleted or modified; `created` is
    /// true if any of them is new.
    pub fn topics_changed(&mut self, topics: Arc<dyn Topics>, changed: &[Topic], created: bool) {
        self.topics.replace(topics, changed, created);
    }

    /// Fences a member that did not revoke its partitions within the rebalance timeout.
    pub(super) fn on_consumer_rebalance_timeout(
        &mut self,
        now: Now,
        group: &GroupId,
        member: &MemberId,
        epoch: Epoch,
    ) {
        let Some(Group::Consumer(consumer_group)) = self.groups.get(group) else { return };
        if consumer_group.member(member).is_some_and(|member| member.current.epoch == epoch) {
            self.fx.history.record(now, group, GroupChange::Late(member.clone()));
            self.fence_consumers(now, group, &BTreeSet::from([member.clone()]), None);
        }
    }

    pub(super) fn resolve_consumer_regexes(&mut self, now: Now, group: &GroupId) {
        let Some(mut edit) = self.edit::<ConsumerGroup>(now, group) else { return };
        let epoch = edit.group.epoch;
        edit.resolve_regexes();
        edit.finish(None);
        self.record_rebalance_progress(now, group, epoch);
    }

    /// Updates the group's history: records a rebalance start if the group epoch differs from `before`, and a rebalance
    /// end once the group is stable or empty.
    pub(super) fn record_rebalance_progress(&mut self, now: Now, id: &GroupId, before: Epoch) {
        let (epoch, members, group) = match self.groups.get(id) {
            Some(any_group @ Group::Consumer(group)) => {
                (group.epoch, group.members().len(), any_group)
            }
            Some(any_group @ Group::Streams(group)) => {
                (group.epoch(), group.members.len(), any_group)
            }
            Some(Group::Classic(_) | Group::Share(_)) | None => return,
        };

        let history = &mut self.fx.history;
        if epoch != before {
            history.record_rebalance_start(now, id);
        }
        if history.is_rebalancing(id) && matches!(group.state(), "Stable" | "Empty") {
            history.record_rebalance_end(
                now,
                id,
                u32::try_from(epoch.0).unwrap_or_default(),
                members,
            );
        }
    }
}
