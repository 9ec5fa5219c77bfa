//! Share group requests and timers. The group logic is in [`crate::share`].

use super::GroupShard;
use crate::api::{
    GroupError, RequestRejection, Response, ShareRequest, ShareResponse, ShareStatePartitions,
};
use crate::editor::EditableGroup;
use crate::history::GroupChange;
use crate::registry::Group;
use crate::share::{ShareGroup, check_heartbeat};
use crate::types::{Epoch, GroupId, MemberId, Now, Token};

impl GroupShard {
    /// Whether `id` is a share group. If so, the caller must delete its share-partition state before deleting the
    /// group.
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
        if let Err(rejected) = self.check_share_request(id, &request) {
            return self.fx.reply_when_committed(token, Response::Share(Err(rejected)));
        }

        let mut edit = self.edit_or_create::<ShareGroup>(now, id);
        let response = match request {
            ShareRequest::Heartbeat(heartbeat) => {
                let member = heartbeat.member.clone();
                if heartbeat.epoch == Epoch::LEFT {
                    edit.fx.history.record(now, id, GroupChange::Left(member, None));
                } else if !edit.group.members.contains_key(&member) {
                    let client_id = heartbeat.client_id.clone();
                    let client_host = heartbeat.client_host.clone();
                    edit.fx.history.record(
                        now,
                        id,
                        GroupChange::Joined { member, client_id, client_host },
                    );
                }
                let (response, work) = edit.handle_heartbeat(&heartbeat);
                ShareResponse::Heartbeat(response, work)
            }
            ShareRequest::Describe => {
                ShareResponse::Described(Box::new(edit.group.describe(&*edit.topics.image)))
            }
            ShareRequest::Partitions => ShareResponse::Work(ShareStatePartitions {
                epoch: edit.group.epoch(),
                partitions: edit.group.initialized_partitions(),
            }),
            ShareRequest::Reset(partitions) => {
                ShareResponse::Work(edit.reinitialize_partitions(partitions))
            }
            ShareRequest::Initialized { asked: requested, done } => {
                edit.mark_initialized(&requested, &done);
                ShareResponse::Work(ShareStatePartitions::default())
            }
            ShareRequest::CompleteInitialization { work, done } => {
                let partitions = edit.complete_initialization(work, done);
                ShareResponse::Work(ShareStatePartitions { epoch: edit.group.epoch(), partitions })
            }
            ShareRequest::Delete(topic_ids) => {
                ShareResponse::Work(edit.begin_deleting(topic_ids.as_deref()))
            }
            ShareRequest::Deleted(deleted_topics) => {
                edit.mark_deleted(&deleted_topics);
                ShareResponse::Work(ShareStatePartitions::default())
            }
        };

        edit.finish(Some((token, Response::Share(Ok(response)))));
    }

    /// Validates a request. Only a joining heartbeat or a reset may target a group that does not exist yet.
    fn check_share_request(
        &self,
        id: &GroupId,
        request: &ShareRequest,
    ) -> Result<(), RequestRejection> {
        if id.is_empty() {
            return Err(GroupError::InvalidGroupId.into());
        }

        let not_found =
            |text: String| Err(RequestRejection::new(GroupError::GroupIdNotFound, text));
        let may_create = match request {
            ShareRequest::Heartbeat(heartbeat) => heartbeat.epoch == Epoch(0),
            ShareRequest::Reset(_) => true,
            _ => false,
        };

        let empty_group = ShareGroup::new(id.clone());
        let group = match self.groups.get(id) {
            Some(Group::Share(group)) => &**group,
            Some(_) => return not_found(format!("Group {id} is not a share group.")),
            None if !may_create => return not_found(format!("Group {id} not found.")),
            None if !self.is_within_group_limit(id) => {
                return Err(GroupError::CoordinatorNotAvailable.into());
            }
            None => &empty_group,
        };

        match request {
            ShareRequest::Heartbeat(heartbeat) => {
                check_heartbeat(group, &self.fx.config, heartbeat)
            }
            ShareRequest::Reset(_) | ShareRequest::Delete(_) if !group.is_empty() => {
                Err(GroupError::NonEmptyGroup.into())
            }
            _ => Ok(()),
        }
    }

    pub(super) fn expire_share_member(&mut self, now: Now, id: &GroupId, member: &MemberId) {
        if let Some(mut edit) = self.edit::<ShareGroup>(now, id)
            && edit.group.members.contains_key(member)
        {
            edit.remove_member(member);
            edit.finish(None);
        }
    }
}
