//! Streams group requests and timers. The group logic is in [`crate::streams`].

use super::GroupShard;
use crate::api::{
    GroupError, RequestRejection, Response, StreamsHeartbeat, StreamsIdentity, StreamsRequest,
    StreamsResponse,
};
use crate::editor::EditableGroup;
use crate::history::GroupChange;
use crate::registry::Group;
use crate::streams::{HeartbeatRejection, StreamsGroup, check_heartbeat};
use crate::types::{Epoch, GroupId, MemberId, Now, Token};

impl GroupShard {
    pub(super) fn handle_streams_request(
        &mut self,
        now: Now,
        id: &GroupId,
        request: StreamsRequest,
        token: Token,
    ) {
        let response = match request {
            _ if id.is_empty() => Err(GroupError::InvalidGroupId.into()),
            StreamsRequest::Heartbeat(heartbeat) => {
                let request = StreamsRequest::IdentifiedHeartbeat(heartbeat, Default::default());
                return self.handle_streams_request(now, id, request, token);
            }
            StreamsRequest::IdentifiedHeartbeat(heartbeat, identity) => {
                match self.handle_streams_heartbeat(now, id, &heartbeat, &identity, token) {
                    // An accepted heartbeat has sent its own reply.
                    Ok(()) => return,
                    Err(rejection) => rejection.into_response(),
                }
            }
            StreamsRequest::UpdateTopologyDescription { member, topology_epoch, description } => {
                match self.groups.get_as::<StreamsGroup>(id) {
                    Some(group) => group.update_description(&member, topology_epoch, description),
                    None => Err(group_not_found_error(id, self.groups.get(id))),
                }
            }
            StreamsRequest::Describe => match self.groups.get(id) {
                Some(Group::Streams(group)) => {
                    Ok(StreamsResponse::Described(Box::new(group.describe(&*self.topics.image))))
                }
                other => Err(group_not_found_error(id, other)),
            },
        };
        self.fx.reply_when_committed(token, Response::Streams(response));
    }

    fn handle_streams_heartbeat(
        &mut self,
        now: Now,
        id: &GroupId,
        heartbeat: &StreamsHeartbeat,
        identity: &StreamsIdentity,
        token: Token,
    ) -> Result<(), HeartbeatRejection> {
        let is_join = heartbeat.epoch == Epoch(0);
        let existing = match self.groups.get(id) {
            Some(Group::Streams(group)) => Some(&**group),
            // Replace the empty classic group, so that an application that switches protocols keeps its offsets.
            Some(Group::Classic(group)) if is_join && group.is_replaceable() => None,
            None if is_join && self.is_within_group_limit(id) => None,
            None if is_join => {
                return Err(HeartbeatRejection::Group(GroupError::CoordinatorNotAvailable.into()));
            }
            other => return Err(HeartbeatRejection::Group(group_not_found_error(id, other))),
        };

        let empty_group = StreamsGroup::new(id.clone());
        let topology = check_heartbeat(
            existing.unwrap_or(&empty_group),
            &self.fx.config,
            &mut self.topics,
            now,
            heartbeat,
            identity,
        )?;

        let mut edit = self.edit_or_create::<StreamsGroup>(now, id);
        let member = heartbeat.member.clone();
        let old_epoch = edit.group.epoch();

        if heartbeat.epoch == Epoch::LEFT {
            edit.fx.history.record(now, id, GroupChange::Left(member, None));
        } else if heartbeat.epoch == Epoch::AWAY {
            edit.fx.history.record(now, id, GroupChange::Away(member));
        } else if !edit.group.members.contains_key(&member) {
            let client_id = heartbeat.client_id.clone();
            let client_host = heartbeat.client_host.clone();
            edit.fx.history.record(now, id, GroupChange::Joined { member, client_id, client_host });
        }

        let mut assignment =
            edit.handle_heartbeat(heartbeat, identity.instance.as_ref(), topology.clone());
        topology.hide_unauthorized_matches(&mut assignment, &identity.view);
        let response = StreamsResponse::Heartbeat(Box::new(assignment));

        let has_changed = !edit.records.is_empty();
        edit.finish(Some((token, Response::Streams(Ok(response)))));
        if has_changed {
            self.record_rebalance_progress(now, id, old_epoch);
        }
        Ok(())
    }

    /// Removes a member whose session has expired or, if `rebalance_epoch` is set, a member that failed to revoke its
    /// tasks in that epoch.
    pub(super) fn fence_streams_member(
        &mut self,
        now: Now,
        id: &GroupId,
        member: &MemberId,
        rebalance_epoch: Option<Epoch>,
    ) {
        let Some(mut edit) = self.edit::<StreamsGroup>(now, id) else { return };
        if !edit.group.members.contains_key(member) {
            return;
        }
        match rebalance_epoch {
            Some(epoch) if !edit.group.is_revoking(member, epoch) => return,
            Some(_) => edit.fx.history.record(now, id, GroupChange::Late(member.clone())),
            None => {}
        }
        let before = edit.group.epoch();
        edit.remove_member(member);
        edit.finish(None);
        self.record_rebalance_progress(now, id, before);
    }
}

fn group_not_found_error(id: &GroupId, other: Option<&Group>) -> RequestRejection {
    let text = match other {
        Some(_) => format!("Group {id} is not a streams group."),
        None => format!("Group {id} not found."),
    };
    RequestRejection::new(GroupError::GroupIdNotFound, text)
}
