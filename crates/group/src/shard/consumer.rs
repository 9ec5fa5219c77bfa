//! Consumer groups in a shard: finds or creates the group of a request, handles its timers, and
//! commits or undoes its records.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::GroupShard;
use crate::api::{
    ConsumerGroupHeartbeat, DescribedConsumerGroup, GroupError, HeartbeatKind, Record, Refused,
    Response, TopicView,
};
use crate::consumer::member::MemberState;
use crate::consumer::{
    Change, ConsumerGroup, ConvertedGroup, GroupEditor, Undo, check_heartbeat, convert,
    member_session_timeout,
};
use crate::history::GroupChange;
use crate::journal::{Completion, Op};
use crate::names::{Epoch, GroupId, MemberId, Now, Token, Topic};
use crate::registry::Group;
use crate::timers::Timer;
use crate::topics::Topics;

impl GroupShard {
    pub(super) fn handle_consumer_heartbeat(
        &mut self,
        now: Now,
        heartbeat: &ConsumerGroupHeartbeat,
        view: TopicView,
        token: Token,
    ) {
        let (mut records, mut ops) = (Vec::new(), Vec::new());
        let mut converted = None;
        match self.admit_consumer_heartbeat(heartbeat) {
            Err(rejected) => {
                self.fx.reply(token, Response::ConsumerGroupHeartbeat(Err(rejected)));
                return;
            }
            Ok(HeartbeatAdmission::ExistingGroup) => {}
            Ok(HeartbeatAdmission::NewGroup(members)) => {
                converted = members;
                // The consumer group replaces a classic group of the same id.
                self.remove_group(&heartbeat.group, &mut records, &mut ops);
                let group = ConsumerGroup::new(heartbeat.group.clone());
                self.groups.create(heartbeat.group.clone(), Group::Consumer(Box::new(group)));
                ops.push(Op::GroupCreated(heartbeat.group.clone()));
            }
        }
        let Self { groups, fx, topics, .. } = self;
        let group = groups.consumer_mut(&heartbeat.group).expect("the admitted group must exist");
        let (epoch, is_new) = (group.epoch, group.member(&heartbeat.member).is_none());
        let mut edit = GroupEditor::new(group);
        edit.view = view;
        if let Some(converted) = &converted {
            edit.import_classic_members(fx, topics, now, converted);
        }
        let response = edit.handle_heartbeat(fx, topics, now, heartbeat);
        if let Some(converted) = &converted {
            edit.resume_classic_rebalance(fx, topics, now, converted);
        }
        let GroupEditor { records: edit_records, ops: edit_ops, .. } = edit;
        records.extend(edit_records);
        ops.extend(edit_ops);
        let response = Response::ConsumerGroupHeartbeat(Ok(response));
        let member = heartbeat.member.clone();
        let change = match heartbeat.beat {
            HeartbeatKind::Join if is_new => Some(GroupChange::Joined {
                member,
                client_id: heartbeat.client_id.clone(),
                client_host: heartbeat.client_host.clone(),
            }),
            HeartbeatKind::Leave => Some(GroupChange::Left(member, None)),
            HeartbeatKind::LeaveForNow => Some(GroupChange::Away(member)),
            HeartbeatKind::Join | HeartbeatKind::Stay(_) => None,
        };
        if let Some(change) = change {
            fx.history.record(now, &heartbeat.group, change);
        }
        self.record_rebalance_progress(now, &heartbeat.group, epoch);
        if heartbeat.beat == HeartbeatKind::Leave {
            let gone = BTreeSet::from([heartbeat.member.clone()]);
            self.fence_consumers(now, &heartbeat.group, &gone, Some((token, response)));
        } else {
            self.append_then_reply(records, ops, token, response);
        }
    }

    /// Appends the records and responds once they are committed. If there are none, waits for earlier records, because
    /// a response must reflect only committed state.
    pub(super) fn append_then_reply(
        &mut self,
        records: Vec<Record>,
        ops: Vec<Op>,
        token: Token,
        response: Response,
    ) {
        if records.is_empty() {
            self.reply_when_committed(token, response);
        } else {
            self.fx.append(records, ops, vec![Completion::Reply { token, response }]);
        }
    }

    fn admit_consumer_heartbeat(
        &self,
        heartbeat: &ConsumerGroupHeartbeat,
    ) -> Result<HeartbeatAdmission, Refused> {
        let id = &heartbeat.group;
        let not_found = |text: String| Refused::new(GroupError::GroupIdNotFound, text);
        let joining = heartbeat.beat == HeartbeatKind::Join;
        let (group, members) = match self.groups.get(id) {
            Some(Group::Consumer(group)) => {
                return check_heartbeat(group, &self.fx.config, heartbeat)
                    .map(|()| HeartbeatAdmission::ExistingGroup);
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
                let converted = convert(group, &self.fx.config, &*self.topics.image)?;
                (converted.preview(id), Some(converted))
            }
            Some(Group::Classic(_) | Group::Share(_) | Group::Streams(_)) => {
                return Err(not_found(format!("Group {id} is not a consumer group.")));
            }
        };
        if !self.is_within_group_limit(id) {
            return Err(GroupError::CoordinatorNotAvailable.into());
        }
        check_heartbeat(&group, &self.fx.config, heartbeat)
            .map(|()| HeartbeatAdmission::NewGroup(members))
    }

    pub(super) fn describe_consumer_groups(&mut self, groups: Vec<GroupId>, token: Token) {
        let describe = |id: GroupId| {
            let described = self.describe_consumer_group(&id);
            (id, described)
        };
        let described = groups.into_iter().map(describe).collect();
        // The description reflects the newest state, so the response waits until that state is committed.
        self.reply_when_committed(token, Response::ConsumerGroupDescribe(described));
    }

    fn describe_consumer_group(&self, id: &GroupId) -> Result<DescribedConsumerGroup, Refused> {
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
        Err(Refused::new(GroupError::GroupIdNotFound, text))
    }

    /// Installs new topic metadata. `changed` lists the topics that were created, deleted or modified; `created` is
    /// true if any of them is new.
    pub fn topics_changed(&mut self, topics: Arc<dyn Topics>, changed: &[Topic], created: bool) {
        self.topics.replace(topics, changed, created);
        for group in self.groups.consumer_groups() {
            if changed.iter().any(|topic| group.is_subscribed_to(topic)) {
                group.request_metadata_refresh();
            }
        }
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
        let Some(Group::Consumer(consumer_group)) = self.groups.get(group) else { return };
        let epoch = consumer_group.epoch;
        self.edit_consumer(group, |edit, fx, topics| edit.resolve(fx, topics, now));
        self.record_rebalance_progress(now, group, epoch);
    }

    /// Records in the history that a rebalance has started since epoch `before`, or has completed.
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

    pub(super) fn edit_consumer(
        &mut self,
        id: &GroupId,
        change: impl FnOnce(
            &mut GroupEditor<'_>,
            &mut crate::effects::Effects,
            &mut crate::topics::TopicMetadata,
        ),
    ) {
        let Self { groups, fx, topics, .. } = self;
        let Some(group) = groups.consumer_mut(id) else { return };
        let mut edit = GroupEditor::new(group);
        change(&mut edit, fx, topics);
        let GroupEditor { records, ops, .. } = edit;
        if !records.is_empty() {
            fx.append(records, ops, Vec::new());
        }
    }

    /// Undoes a change that failed to be written to the log.
    pub(super) fn undo_consumer(&mut self, now: Now, id: &GroupId, undo: Undo) {
        let Self { groups, fx, .. } = self;
        // If the group's creation is undone too, that happens after this change.
        let group = groups.consumer_mut(id).expect("the changed group must exist");
        let member = match &undo {
            Undo::Member(member, Some(_)) => Some(member.clone()),
            _ => None,
        };
        group.undo(undo);
        group.clear_resolving();
        group.request_metadata_refresh();
        if let Some(member) = member {
            restart_member_timers(fx, now, group, &member);
        }
    }

    /// Applies a change from the log while loading.
    pub(super) fn replay_consumer_change(&mut self, id: &GroupId, change: Change) {
        let has_value = !matches!(
            change,
            Change::GroupTombstone
                | Change::LegacyMetadata(false)
                | Change::Subscription(_, None)
                | Change::TargetEpoch(None)
                | Change::Target(_, None)
                | Change::Current(_, None)
                | Change::Regex(_, None)
        );
        let removes_group = change == Change::GroupTombstone;
        match self.groups.get_mut(id) {
            Some(Group::Consumer(group)) if !removes_group => {
                group.apply(change);
                return;
            }
            Some(Group::Consumer(_)) => {}
            // In a compacted log, offset records may precede the group's records.
            Some(Group::Classic(group)) if group.is_simple() && has_value => {}
            None if has_value => {}
            Some(Group::Classic(_)) | None => return,
            Some(Group::Share(_) | Group::Streams(_)) => {
                self.fx.counters.skipped_records += 1;
                return;
            }
        }
        if removes_group {
            self.groups.replay_remove(id);
            if self.offsets.newest_group_offsets(id).is_some() {
                self.ensure_group(id);
            }
            return;
        }
        let mut group = ConsumerGroup::new(id.clone());
        group.apply(change);
        self.groups.replay_set(id.clone(), Group::Consumer(Box::new(group)));
    }

    /// Starts the session timers of all members after loading.
    pub(super) fn finish_loading_consumer_groups(&mut self, now: Now) {
        let Self { groups, fx, .. } = self;
        for group in groups.consumer_groups() {
            group.finish_loading();
            let members: Vec<MemberId> = group.members().map(|(id, _)| id.clone()).collect();
            for member in members {
                restart_member_timers(fx, now, group, &member);
            }
        }
    }
}

/// Whether an accepted heartbeat is for an existing group or a new one.
enum HeartbeatAdmission {
    ExistingGroup,
    /// The group must be created, with the members of the classic group that it replaces, if any.
    NewGroup(Option<ConvertedGroup>),
}

/// Restarts a member's session timer and rebalance timer.
pub(super) fn restart_member_timers(
    fx: &mut crate::effects::Effects,
    now: Now,
    group: &ConsumerGroup,
    id: &MemberId,
) {
    let Some(member) = group.member(id) else { return };
    fx.start_session(now, &group.id, id, member_session_timeout(fx, group, member));
    if member.subscription.classic.is_some() {
        return;
    }
    if member.current.state == MemberState::Unrevoked {
        let timeout = u64::try_from(member.subscription.rebalance_timeout_ms).unwrap_or(0);
        let at = now.mono.after(std::time::Duration::from_millis(timeout));
        let epoch = member.current.epoch;
        fx.timers.schedule(at, Timer::Rebalance(group.id.clone(), id.clone(), epoch));
    }
}
