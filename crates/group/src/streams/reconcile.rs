//! A member's current task assignment, and its reconciliation towards the target assignment.
//!
//! A member first revokes the tasks that are not in its target and acknowledges the revocation; only then does it
//! advance to the assignment epoch. A member gets a task once no other member runs it as an active task, and no other
//! thread of the same process has it in any role, because those threads share a state directory.
//!
//! As in Kafka 4.4, a standby or warm-up task that is to become active is not revoked, but promoted once the active task
//! is free. The client would otherwise close the task, and discard its in-memory stores.

use std::collections::BTreeMap;

use ottla_codec::Str;

use super::StreamsGroup;
use crate::api::{Task, TaskRole, Tasks};
use crate::types::{Epoch, MemberId};

/// Tasks, each with the epoch in which it was assigned to the member. Only the epochs of active tasks are persisted.
pub(super) type AssignedTasks = BTreeMap<(TaskRole, Task), Epoch>;

/// A member's reconciliation state. The discriminants match Kafka's records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum MemberState {
    #[default]
    Stable = 1,
    /// The member must revoke tasks.
    Unrevoked = 2,
    /// The member is waiting for other members to release tasks.
    Unreleased = 3,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CurrentAssignment {
    pub(super) epoch: Epoch,
    pub(super) previous_epoch: Epoch,
    pub(super) state: MemberState,
    pub(super) assigned: AssignedTasks,
    pub(super) revoking: AssignedTasks,
}

impl CurrentAssignment {
    pub(super) fn owned_tasks(&self) -> impl Iterator<Item = &(TaskRole, Task)> {
        self.assigned.keys().chain(self.revoking.keys())
    }

    pub(super) fn assigned_tasks(&self) -> Tasks {
        self.assigned.keys().cloned().collect()
    }

    pub(super) fn is_reconciled_to(&self, epoch: Epoch) -> bool {
        (self.state, self.epoch) == (MemberState::Stable, epoch)
    }

    /// Whether the member may still own one of `tasks`: `owned` lists one, or `owned` is unknown.
    fn may_still_own(&self, tasks: &AssignedTasks, owned: Option<&Tasks>) -> bool {
        let Some(owned) = owned else { return !tasks.is_empty() };

        // Check every role, because a member that has missed a promotion still reports the task in its former role.
        for (_, task) in tasks.keys() {
            for role in TaskRole::ALL {
                let key = (role, task.clone());
                if owned.contains(&key)
                    && (tasks.contains_key(&key) || !self.assigned.contains_key(&key))
                {
                    return true;
                }
            }
        }
        false
    }
}

pub(super) fn as_active(task: &Task) -> (TaskRole, Task) {
    (TaskRole::Active, task.clone())
}

impl StreamsGroup {
    /// Computes the member's next assignment; `None` if it is unchanged. `owned` is what the member reports owning.
    pub(super) fn next_assignment(
        &self,
        id: &MemberId,
        owned: Option<&Tasks>,
    ) -> Option<CurrentAssignment> {
        let initial = CurrentAssignment::default();
        let no_tasks = Tasks::new();
        let old = self.current_assignments.get(id).unwrap_or(&initial);
        let target_epoch = self.assignment_epoch();

        let is_new = !self.current_assignments.contains_key(id);
        if !is_new && old.is_reconciled_to(target_epoch) {
            return None;
        }
        // Wait until the member has completed the revocation in progress.
        if old.may_still_own(&old.revoking, owned) {
            return None;
        }

        let target = self.targets.get(id).unwrap_or(&no_tasks);
        let is_in_target = |key: &(TaskRole, Task)| {
            let (_, task) = key;
            target.contains(key) || target.contains(&as_active(task))
        };

        // Tasks that have left the target are revoked before any new task is assigned.
        let (mut assigned, revoking): (AssignedTasks, AssignedTasks) =
            old.assigned.clone().into_iter().partition(|(key, _)| is_in_target(key));
        if old.may_still_own(&revoking, owned) {
            // If this revocation directly follows another, bump the epoch, so that the earlier revocation's timer
            // cannot fence the member.
            let epoch = if old.revoking.is_empty() {
                old.epoch
            } else {
                old.epoch.next().min(target_epoch)
            };
            let state = MemberState::Unrevoked;
            return Some(CurrentAssignment {
                epoch,
                previous_epoch: old.epoch,
                state,
                assigned,
                revoking,
            });
        }

        for key @ (role, task) in target {
            if !assigned.contains_key(key) && self.can_acquire_task(id, *role, task) {
                // The new role replaces a standby or warm-up role for the same task.
                for old_role in [TaskRole::Standby, TaskRole::Warmup] {
                    assigned.remove(&(old_role, task.clone()));
                }
                assigned.insert(key.clone(), target_epoch);
            }
        }
        debug_assert!(
            assigned.keys().all(is_in_target),
            "a member at the target epoch must own only tasks of its target assignment"
        );

        let state = if target.iter().any(|task| !assigned.contains_key(task)) {
            MemberState::Unreleased
        } else {
            MemberState::Stable
        };
        let previous_epoch = if old.epoch == target_epoch { old.previous_epoch } else { old.epoch };
        let new = CurrentAssignment {
            epoch: target_epoch,
            previous_epoch,
            state,
            assigned,
            revoking: AssignedTasks::new(),
        };
        (is_new || new != *old).then_some(new)
    }

    pub(super) fn process_of(&self, id: &MemberId) -> Option<&Str> {
        self.members.get(id).map(|it| &it.process_id)
    }

    fn can_acquire_task(&self, id: &MemberId, role: TaskRole, task: &Task) -> bool {
        let process = |id| self.process_of(id);
        let mut others = self.task_owners.get(task).into_iter().flatten().filter(|it| it.1 != *id);
        !others.any(|(other_role, other)| {
            (role, *other_role) == (TaskRole::Active, TaskRole::Active)
                || process(other) == process(id)
        })
    }
}
