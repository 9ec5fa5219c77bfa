//! Share group requests, timers and records. The group logic is in [`crate::share`].

use super::GroupShard;
use crate::api::{GroupError, Refused, Response, ShareRequest, ShareResponse, StateWork};
use crate::history::GroupChange;
use crate::journal::Op;
use crate::names::{Epoch, GroupId, MemberId, Now, Token};
use crate::registry::Group;
use crate::share::{Change, GroupEditor, ShareGroup, check_heartbeat};

impl GroupShard {
    /// Whether `id` is a share group, whose share-partition state must be deleted before the group itself.
    pub fn is_share_group(&self, id: &GroupId) -> bool {
        matches!(self.groups.get(id), Some(Group::Share(_)))
    }

    pub(super) fn handle_share_request(
        &mut self,
        now: Now,
        id: &GroupId,
        request: ShareRequest,
        token: Token,
    ) {
        let mut ops = Vec::new();
        match self.admit_share(id, &request) {
            Err(rejected) => {
                return self.reply_when_committed(token, Response::Share(Err(rejected)));
            }
            Ok(Some(new)) => {
                self.groups.create(id.clone(), Group::Share(Box::new(new)));
                ops.push(Op::GroupCreated(id.clone()));
            }
            Ok(None) => {}
        }
        let Self { groups, fx, topics, .. } = self;
        let group = groups.share_mut(id).expect("the admitted group must exist");
        let mut edit = GroupEditor { group, records: Vec::new(), ops };
        let response = match request {
            ShareRequest::Heartbeat(heartbeat) => {
                let member = heartbeat.member.clone();
                if heartbeat.epoch == Epoch::LEFT {
                    fx.history.record(now, id, GroupChange::Left(member, None));
                } else if !edit.group.members.contains_key(&member) {
                    let (client_id, client_host) =
                        (heartbeat.client_id.clone(), heartbeat.client_host.clone());
                    fx.history.record(
                        now,
                        id,
                        GroupChange::Joined { member, client_id, client_host },
                    );
                }
                let (response, work) = edit.handle_heartbeat(fx, topics, now, &heartbeat);
                ShareResponse::Heartbeat(response, work)
            }
            ShareRequest::Describe => {
                ShareResponse::Described(Box::new(edit.group.describe(&*topics.image)))
            }
            ShareRequest::Partitions => ShareResponse::Work(StateWork {
                epoch: edit.group.epoch(),
                partitions: edit.group.initialized(),
            }),
            ShareRequest::Reset(partitions) => {
                ShareResponse::Work(edit.reset(&fx.config, &*topics.image, now, partitions))
            }
            ShareRequest::Initialized { asked: requested, done } => {
                edit.mark_initialized(&*topics.image, &requested, &done);
                ShareResponse::Work(StateWork::default())
            }
            ShareRequest::CompleteInitialization { work, done } => {
                let partitions = edit.complete_initialization(&*topics.image, work, done);
                ShareResponse::Work(StateWork { epoch: edit.group.epoch(), partitions })
            }
            ShareRequest::Delete(topic_ids) => ShareResponse::Work(edit.begin_deleting(
                &fx.config,
                &*topics.image,
                now,
                topic_ids.as_deref(),
            )),
            ShareRequest::Deleted(deleted_topics) => {
                edit.mark_deleted(&*topics.image, &deleted_topics);
                ShareResponse::Work(StateWork::default())
            }
        };
        let GroupEditor { records, ops, .. } = edit;
        self.append_then_reply(records, ops, token, Response::Share(Ok(response)));
    }

    /// Validates a request. Returns a new group if the request must create one.
    fn admit_share(
        &self,
        id: &GroupId,
        request: &ShareRequest,
    ) -> Result<Option<ShareGroup>, Refused> {
        let not_found = |text: String| Err(Refused::new(GroupError::GroupIdNotFound, text));
        let creates = match request {
            ShareRequest::Heartbeat(heartbeat) => heartbeat.epoch == Epoch(0),
            other => matches!(other, ShareRequest::Reset(_)),
        };
        let new = ShareGroup::new(id.clone());
        let (group, is_new) = match self.groups.get(id) {
            _ if id.is_empty() => return Err(GroupError::InvalidGroupId.into()),
            Some(Group::Share(group)) => (&**group, false),
            Some(_) => return not_found(format!("Group {id} is not a share group.")),
            None if !creates => return not_found(format!("Group {id} not found.")),
            None if !self.is_within_group_limit(id) => {
                return Err(GroupError::CoordinatorNotAvailable.into());
            }
            None => (&new, true),
        };
        match request {
            ShareRequest::Heartbeat(heartbeat) => {
                check_heartbeat(group, &self.fx.config, heartbeat)?
            }
            ShareRequest::Reset(_) | ShareRequest::Delete(_) if !group.is_empty() => {
                return Err(GroupError::NonEmptyGroup.into());
            }
            _ => {}
        }
        Ok(is_new.then_some(new))
    }

    /// Removes a member whose session has expired.
    pub(super) fn expire_share_member(&mut self, id: &GroupId, member: &MemberId) {
        let Self { groups, fx, topics, .. } = self;
        let Some(group) = groups.share_mut(id).filter(|it| it.members.contains_key(member)) else {
            return;
        };
        let mut edit = GroupEditor { group, records: Vec::new(), ops: Vec::new() };
        edit.remove(fx, topics, member);
        fx.append(edit.records, edit.ops, Vec::new());
    }

    pub(super) fn undo_share(&mut self, now: Now, id: &GroupId, undo: Change) {
        if let Change::Member(member, Some(_)) = &undo {
            self.fx.start_session(now, id, member, self.fx.config.share_times(id).session_timeout);
        }
        let group = self.groups.share_mut(id).expect("the changed group must exist");
        group.apply(undo);
        group.allow_work_retry();
    }

    /// Applies a record from the log.
    pub(super) fn replay_share_change(&mut self, id: &GroupId, change: Change, is_tombstone: bool) {
        match self.groups.get_mut(id) {
            Some(Group::Share(_)) if change == Change::Metadata(None) => {
                self.groups.replay_remove(id)
            }
            Some(Group::Share(group)) => drop(group.apply(change)),
            _ if is_tombstone => {}
            // A compacted log may still contain offsets of an earlier group with this id.
            Some(Group::Classic(group)) if !group.is_simple() => {
                self.fx.counters.skipped_records += 1
            }
            Some(Group::Consumer(_) | Group::Streams(_)) => self.fx.counters.skipped_records += 1,
            Some(Group::Classic(_)) | None => {
                let mut group = ShareGroup::new(id.clone());
                group.apply(change);
                self.groups.replay_set(id.clone(), Group::Share(Box::new(group)));
            }
        }
    }

    pub(super) fn finish_loading_share_groups(&mut self, now: Now) {
        let mut members = Vec::new();
        for group in self.groups.share_groups() {
            group.finish_loading();
            members.extend(group.members.keys().map(|member| (group.id.clone(), member.clone())));
        }
        // Sort for determinism.
        members.sort();
        for (id, member) in members {
            self.fx.start_session(
                now,
                &id,
                &member,
                self.fx.config.share_times(&id).session_timeout,
            );
        }
    }
}
