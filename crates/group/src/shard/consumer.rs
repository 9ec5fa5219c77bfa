//! Consumer groups in a shard: finds or creates the group of a request, handles its timers, and
//! commits or undoes its records.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::GroupShard;
use crate::api::{
    Beat, ConsumerGroupHeartbeat, DescribedConsumerGroup, GroupError, Record, Refused, Response,
    TopicView,
};
use crate::consumer::member::Progress;
use crate::consumer::{
    Change, ConsumerGroup, Converted, Edit, Undo, check_beat, convert, session_of,
};
use crate::history::GroupChange;
use crate::journal::{Done, Op};
use crate::names::{Epoch, GroupId, MemberId, Now, Token, Topic};
use crate::registry::Group;
use crate::timers::Timer;
use crate::topics::Topics;

impl GroupShard {
    pub(super) fn consumer_beat(
        &mut self,
        now: Now,
        beat: &ConsumerGroupHeartbeat,
        view: TopicView,
        token: Token,
    ) {
        let (mut records, mut ops) = (Vec::new(), Vec::new());
        let mut converted = None;
        match self.admit(beat) {
            Err(refused) => {
                self.fx.reply(token, Response::ConsumerGroupHeartbeat(Err(refused)));
                return;
            }
            Ok(Admitted::Known) => {}
            Ok(Admitted::New(members)) => {
                converted = members;
                // The consumer group replaces a classic group of the same id.
                self.remove_group(&beat.group, &mut records, &mut ops);
                let group = ConsumerGroup::new(beat.group.clone());
                self.groups.create(beat.group.clone(), Group::Consumer(Box::new(group)));
                ops.push(Op::Created(beat.group.clone()));
            }
        }
        let Self { groups, fx, topics, .. } = self;
        let group = groups.consumer_mut(&beat.group).expect("the admitted group must exist");
        let (epoch, is_new) = (group.epoch, group.member(&beat.member).is_none());
        let mut edit = Edit::new(group);
        edit.view = view;
        if let Some(converted) = &converted {
            edit.take_over(fx, topics, now, converted);
        }
        let response = edit.beat(fx, topics, now, beat);
        if let Some(converted) = &converted {
            edit.go_on(fx, topics, now, converted);
        }
        let Edit { records: more, ops: changed, .. } = edit;
        records.extend(more);
        ops.extend(changed);
        let response = Response::ConsumerGroupHeartbeat(Ok(response));
        let member = beat.member.clone();
        let change = match beat.beat {
            Beat::Join if is_new => Some(GroupChange::Joined {
                member,
                client_id: beat.client_id.clone(),
                client_host: beat.client_host.clone(),
            }),
            Beat::Leave => Some(GroupChange::Left(member, None)),
            Beat::LeaveForNow => Some(GroupChange::Away(member)),
            Beat::Join | Beat::Stay(_) => None,
        };
        if let Some(change) = change {
            fx.history.note(now, &beat.group, change);
        }
        self.note_progress(now, &beat.group, epoch);
        if beat.beat == Beat::Leave {
            let gone = BTreeSet::from([beat.member.clone()]);
            self.fence_consumers(now, &beat.group, &gone, Some((token, response)));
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
            self.reply_after_all(token, response);
        } else {
            self.fx.append(records, ops, vec![Done::Reply { token, response }]);
        }
    }

    fn admit(&self, beat: &ConsumerGroupHeartbeat) -> Result<Admitted, Refused> {
        let id = &beat.group;
        let not_found = |text: String| Refused::new(GroupError::GroupIdNotFound, text);
        let joining = beat.beat == Beat::Join;
        let (group, members) = match self.groups.get(id) {
            Some(Group::Consumer(group)) => {
                return check_beat(group, &self.fx.config, beat).map(|()| Admitted::Known);
            }
            None if joining => (ConsumerGroup::new(id.clone()), None),
            None if matches!(beat.beat, Beat::Stay(_)) => {
                return Err(not_found(format!("Consumer group {id} not found.")));
            }
            None => return Err(not_found(format!("Group {id} not found."))),
            Some(Group::Classic(group)) if joining && group.is_vacant() => {
                (ConsumerGroup::new(id.clone()), None)
            }
            Some(Group::Classic(group)) if joining => {
                let converted = convert(group, &self.fx.config, &*self.topics.now)?;
                (converted.rehearsed(id), Some(converted))
            }
            Some(Group::Classic(_) | Group::Share(_) | Group::Streams(_)) => {
                return Err(not_found(format!("Group {id} is not a consumer group.")));
            }
        };
        if !self.has_room_for_group(id) {
            return Err(GroupError::CoordinatorNotAvailable.into());
        }
        check_beat(&group, &self.fx.config, beat).map(|()| Admitted::New(members))
    }

    pub(super) fn describe_consumers(&mut self, groups: Vec<GroupId>, token: Token) {
        let describe = |id: GroupId| {
            let described = self.describe_consumer(&id);
            (id, described)
        };
        let described = groups.into_iter().map(describe).collect();
        // The description reflects the newest state, so the response waits until that state is committed.
        self.reply_after_all(token, Response::ConsumerGroupDescribe(described));
    }

    fn describe_consumer(&self, id: &GroupId) -> Result<DescribedConsumerGroup, Refused> {
        if id.is_empty() {
            return Err(GroupError::InvalidGroupId.into());
        }
        let text = match self.groups.get(id) {
            Some(Group::Consumer(group)) => {
                return Ok(group.describe(self.fx.config.consumer_assignor, &*self.topics.now));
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
                group.topics_changed();
            }
        }
    }

    /// Fences a member that did not revoke its partitions within the rebalance timeout.
    pub(super) fn consumer_late(
        &mut self,
        now: Now,
        group: &GroupId,
        member: &MemberId,
        epoch: Epoch,
    ) {
        let Some(Group::Consumer(known)) = self.groups.get(group) else { return };
        if known.member(member).is_some_and(|member| member.current.epoch == epoch) {
            self.fx.history.note(now, group, GroupChange::Late(member.clone()));
            self.fence_consumers(now, group, &BTreeSet::from([member.clone()]), None);
        }
    }

    pub(super) fn consumer_resolve(&mut self, now: Now, group: &GroupId) {
        let Some(Group::Consumer(known)) = self.groups.get(group) else { return };
        let epoch = known.epoch;
        self.edit_consumer(group, |edit, fx, topics| edit.resolve(fx, topics, now));
        self.note_progress(now, group, epoch);
    }

    /// Records in the history that a rebalance has started since epoch `before`, or has completed.
    pub(super) fn note_progress(&mut self, now: Now, id: &GroupId, before: Epoch) {
        let (epoch, members, group) = match self.groups.get(id) {
            Some(all @ Group::Consumer(group)) => (group.epoch, group.members().len(), all),
            Some(all @ Group::Streams(group)) => (group.epoch(), group.members.len(), all),
            Some(Group::Classic(_) | Group::Share(_)) | None => return,
        };
        let history = &mut self.fx.history;
        if epoch != before {
            history.rebalancing(now, id);
        }
        if history.is_rebalancing(id) && matches!(group.state(), "Stable" | "Empty") {
            history.rebalanced(now, id, u32::try_from(epoch.0).unwrap_or_default(), members);
        }
    }

    pub(super) fn edit_consumer(
        &mut self,
        id: &GroupId,
        change: impl FnOnce(
            &mut Edit<'_>,
            &mut crate::effects::Effects,
            &mut crate::topics::KnownTopics,
        ),
    ) {
        let Self { groups, fx, topics, .. } = self;
        let Some(group) = groups.consumer_mut(id) else { return };
        let mut edit = Edit::new(group);
        change(&mut edit, fx, topics);
        let Edit { records, ops, .. } = edit;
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
        group.forget_resolving();
        group.topics_changed();
        if let Some(member) = member {
            watch(fx, now, group, &member);
        }
    }

    /// Applies a change from the log while loading.
    pub(super) fn apply_consumer(&mut self, id: &GroupId, change: Change) {
        let live = !matches!(
            change,
            Change::End
                | Change::OldMetadata(false)
                | Change::Subscription(_, None)
                | Change::TargetEpoch(None)
                | Change::Target(_, None)
                | Change::Current(_, None)
                | Change::Regex(_, None)
        );
        let ends = change == Change::End;
        match self.groups.get_mut(id) {
            Some(Group::Consumer(group)) if !ends => {
                group.apply(change);
                return;
            }
            Some(Group::Consumer(_)) => {}
            // In a compacted log, offset records may precede the group's records.
            Some(Group::Classic(group)) if group.is_simple() && live => {}
            None if live => {}
            Some(Group::Classic(_)) | None => return,
            Some(Group::Share(_) | Group::Streams(_)) => {
                self.fx.counters.skipped_records += 1;
                return;
            }
        }
        if ends {
            self.groups.replay_remove(id);
            if self.offsets.newest_of(id).is_some() {
                self.ensure_group(id);
            }
            return;
        }
        let mut group = ConsumerGroup::new(id.clone());
        group.apply(change);
        self.groups.replay_set(id.clone(), Group::Consumer(Box::new(group)));
    }

    /// Starts the session timers of all members after loading.
    pub(super) fn consumers_loaded(&mut self, now: Now) {
        let Self { groups, fx, .. } = self;
        for group in groups.consumer_groups() {
            group.loaded();
            let members: Vec<MemberId> = group.members().map(|(id, _)| id.clone()).collect();
            for member in members {
                watch(fx, now, group, &member);
            }
        }
    }
}

/// Whether an accepted heartbeat is for an existing group or a new one.
enum Admitted {
    Known,
    /// The group must be created, with the members of the classic group that it replaces, if any.
    New(Option<Converted>),
}

/// Restarts a member's session timer and rebalance timer.
pub(super) fn watch(
    fx: &mut crate::effects::Effects,
    now: Now,
    group: &ConsumerGroup,
    id: &MemberId,
) {
    let Some(member) = group.member(id) else { return };
    fx.start_session(now, &group.id, id, session_of(fx, group, member));
    if member.subscription.classic.is_some() {
        return;
    }
    if member.current.progress == Progress::Unrevoked {
        let timeout = u64::try_from(member.subscription.rebalance_timeout_ms).unwrap_or(0);
        let at = now.mono.after(std::time::Duration::from_millis(timeout));
        let epoch = member.current.epoch;
        fx.timers.schedule(at, Timer::Rebalance(group.id.clone(), id.clone(), epoch));
    }
}
