//! Tracks which member of the streams group owns which task, for the invariants that need it.
//!
//! Ownership begins with the heartbeat response that assigns the task. It ends with the member's first heartbeat after
//! it has revoked the task, or when a coordinator removes the member. A removed member may keep running its tasks, but
//! its commits are rejected.
//!
//! Assignments by a deposed coordinator are ignored. Until it learns of its successor, it can still respond from its
//! stale state to heartbeats that require no write.

use std::collections::BTreeMap;

use ottla_group::{MemberId, Task, TaskRole};
use ottla_types::LeaderEpoch;

use crate::event::Event;
use crate::group_event::{StreamsEvent, TaskOwner};

#[derive(Debug, Default)]
pub(super) struct TaskOwners {
    /// Each member, with the request id of its last heartbeat.
    members: BTreeMap<MemberId, (TaskOwner, u64)>,
    coordinator_epoch: LeaderEpoch,
}

impl TaskOwners {
    /// Applies an event; returns the member that the event assigns tasks to, if any.
    pub(super) fn apply(&mut self, event: &Event) -> Option<TaskOwner> {
        let Event::Streams(event) = event else { return None };
        match event {
            StreamsEvent::CoordinatorElected(epoch) => self.coordinator_epoch = *epoch,
            StreamsEvent::HeartbeatSent { owner, request } => {
                let previous =
                    self.members.remove(&owner.member).map(|(previous, _)| previous.tasks);
                let tasks = &previous.unwrap_or_default() & &owner.tasks;
                let owner = TaskOwner { tasks, ..owner.clone() };
                self.members.insert(owner.member.clone(), (owner, *request));
            }
            StreamsEvent::Assigned { member, request, tasks, coordinator_epoch } => {
                let (owner, last_request) = self.members.get_mut(member)?;
                // The member ignores responses to earlier heartbeats.
                if request == last_request && self.coordinator_epoch <= *coordinator_epoch {
                    owner.tasks.extend(tasks.iter().cloned());
                    return Some(owner.clone());
                }
            }
            StreamsEvent::Removed(member) => drop(self.members.remove(member)),
            StreamsEvent::OffsetCommitted(..) | StreamsEvent::RunEnded { .. } => {}
        }
        None
    }

    /// The owners of a task, each with its role.
    pub(super) fn owners_of<'a>(
        &'a self,
        task: &'a Task,
    ) -> impl Iterator<Item = (TaskRole, &'a TaskOwner)> {
        self.members.values().flat_map(move |(owner, _)| {
            let roles = owner.tasks.iter().filter(move |(_, owned)| owned == task);
            roles.map(move |(role, _)| (*role, owner))
        })
    }

    /// A member other than `member` that owns a task as active.
    pub(super) fn other_active_owner<'a>(
        &'a self,
        task: &'a Task,
        member: &MemberId,
    ) -> Option<&'a MemberId> {
        let active = self.owners_of(task).filter(|(role, _)| *role == TaskRole::Active);
        active.map(|(_, owner)| &owner.member).find(|owner| *owner != member)
    }
}
