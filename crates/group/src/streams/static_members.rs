//! Static members: a member with an instance id keeps its tasks while it restarts within the session timeout.

use ottla_codec::Str;

use super::reconcile::{AssignedTasks, CurrentAssignment, MemberState};
use super::{Change, HeartbeatRejection, Member, StreamsGroup};
use crate::api::{GroupError, RequestRejection, StreamsHeartbeat};
use crate::editor::GroupEditor;
use crate::types::{Epoch, MemberId};

impl StreamsGroup {
    /// Checks that the sender may use the instance id.
    pub(super) fn check_instance(
        &self,
        heartbeat: &StreamsHeartbeat,
        instance: Option<&Str>,
    ) -> Result<(), HeartbeatRejection> {
        let invalid = |text| Err(HeartbeatRejection::InvalidRequest(text));
        let reject = |error, text: String| {
            Err(HeartbeatRejection::Group(RequestRejection::new(error, text)))
        };
        let id = &heartbeat.member;
        let is_join = heartbeat.epoch == Epoch(0);

        let Some(instance) = instance else {
            return match heartbeat.epoch {
                Epoch::AWAY => invalid("InstanceId can't be null.".to_owned()),
                _ => Ok(()),
            };
        };

        match self.static_members.get(instance) {
            Some(holder) if holder == id => Ok(()),
            None if is_join => Ok(()),
            None => {
                reject(GroupError::UnknownMemberId, format!("Instance id {instance} is unknown."))
            }
            Some(holder) if !is_join => reject(
                GroupError::FencedInstanceId,
                format!("Member {holder} has taken over instance id {instance}."),
            ),
            Some(holder) if !self.is_away(holder) => reject(
                GroupError::UnreleasedInstanceId,
                format!("Instance id {instance} is still in use by member {holder}."),
            ),
            Some(_) if self.members.contains_key(id) => {
                invalid(format!("Member {id} has already joined without instance id {instance}."))
            }
            Some(_) => Ok(()),
        }
    }

    pub(super) fn is_away(&self, id: &MemberId) -> bool {
        self.current_assignments.get(id).is_some_and(|it| it.epoch == Epoch::AWAY)
    }

    pub(super) fn update_static_members(&mut self, id: &MemberId, old: Option<&Member>) {
        if let Some(instance) = old.and_then(|it| it.instance_id.as_ref())
            && self.static_members.get(instance) == Some(id)
        {
            self.static_members.remove(instance);
        }
        if let Some(instance) = self.members.get(id).and_then(|it| it.instance_id.clone()) {
            self.static_members.insert(instance, id.clone());
        }
    }
}

impl GroupEditor<'_, StreamsGroup> {
    /// Reserves the member's tasks for its successor, and releases those that it was revoking.
    pub(super) fn mark_away(&mut self, id: &MemberId) {
        let old = self.group.current_assignments.get(id).cloned().unwrap_or_default();
        let away = CurrentAssignment {
            epoch: Epoch::AWAY,
            previous_epoch: old.previous_epoch,
            state: MemberState::Stable,
            // The successor starts at epoch 0, and owns these tasks from then on.
            assigned: old.assigned.into_keys().map(|task| (task, Epoch(0))).collect(),
            revoking: AssignedTasks::new(),
        };
        self.apply(Change::Current(id.clone(), Some(away)));
        self.group.restart_member_timers(self.fx, self.now, id);
    }

    /// If the holder of the instance id is away, moves its records to the joining member.
    pub(super) fn take_over_instance(&mut self, heartbeat: &StreamsHeartbeat, instance: &Str) {
        let group = &*self.group;
        let id = &heartbeat.member;
        let Some(old) = group.static_members.get(instance).filter(|it| group.is_away(it)).cloned()
        else {
            return;
        };

        let member = group.members.get(&old).cloned();
        let target = group.targets.get(&old).cloned();
        let mut assigned =
            group.current_assignments.get(&old).map(|it| it.assigned.clone()).unwrap_or_default();
        // The instance may return in another process, whose threads must not share a task.
        assigned.retain(|(_, task), _| {
            let mut owners = group.task_owners.get(task).into_iter().flatten();
            owners.all(|(_, owner)| {
                *owner == old || group.process_of(owner) != heartbeat.process.as_ref()
            })
        });

        self.remove_member_records(&old);
        self.apply(Change::Member(id.clone(), member));
        self.apply(Change::Target(id.clone(), Some(target.unwrap_or_default())));
        self.apply(Change::Current(
            id.clone(),
            Some(CurrentAssignment { assigned, ..Default::default() }),
        ));
    }
}
