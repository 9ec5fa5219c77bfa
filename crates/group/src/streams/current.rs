//! A member's current task assignment, and its reconciliation towards the target assignment.
//!
//! A member first revokes the tasks that are not in its target and acknowledges the revocation; only then does it
//! advance to the assignment epoch. It is assigned a task once no other member has that task as active, and no other
//! thread in its process has it in any role, because those threads share a state directory.

use std::collections::BTreeMap;

use ottla_codec::Str;

use super::StreamsGroup;
use crate::api::{Task, TaskRole, Tasks};
use crate::names::{Epoch, MemberId};

/// Tasks, each with the epoch in which it was assigned to the member. Only the epochs of active tasks are persisted.
pub(super) type Held = BTreeMap<(TaskRole, Task), Epoch>;

/// A member's reconciliation state. The discriminants match Kafka's records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Progress {
    #[default]
    Stable = 1,
    /// The member must revoke tasks.
    Unrevoked = 2,
    /// The member is waiting for other members to release tasks.
    Unreleased = 3,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Current {
    pub(super) epoch: Epoch,
    pub(super) previous: Epoch,
    pub(super) progress: Progress,
    pub(super) assigned: Held,
    pub(super) revoking: Held,
}

impl Current {
    pub(super) fn held(&self) -> impl Iterator<Item = &(TaskRole, Task)> {
        self.assigned.keys().chain(self.revoking.keys())
    }

    pub(super) fn tasks(&self) -> Tasks {
        self.assigned.keys().cloned().collect()
    }

    pub(super) fn is_at(&self, epoch: Epoch) -> bool {
        (self.progress, self.epoch) == (Progress::Stable, epoch)
    }
}

impl StreamsGroup {
    /// Computes the member's next assignment, or `None` if it cannot advance. `owned` contains the tasks that it
    /// reports as owned.
    pub(super) fn step(&self, id: &MemberId, owned: Option<&Tasks>) -> Option<Current> {
        let (first, nothing) = (Current::default(), Tasks::new());
        let (old, goal) = (self.currents.get(id).unwrap_or(&first), self.assignment_epoch());
        let may_have =
            |tasks: &Held| tasks.keys().any(|task| owned.is_none_or(|owned| owned.contains(task)));
        let is_new = !self.currents.contains_key(id);
        if (old.is_at(goal) && !is_new) || may_have(&old.revoking) {
            return None;
        }
        let target = self.targets.get(id).unwrap_or(&nothing);
        let (mut assigned, revoking): (Held, Held) =
            old.assigned.clone().into_iter().partition(|(task, _)| target.contains(task));
        if may_have(&revoking) {
            // A revocation that follows another gets a new epoch, so that the first one's timeout does not apply to it.
            let epoch =
                if old.revoking.is_empty() { old.epoch } else { old.epoch.next().min(goal) };
            let progress = Progress::Unrevoked;
            return Some(Current { epoch, previous: old.epoch, progress, assigned, revoking });
        }
        for task in target {
            if !assigned.contains_key(task) && self.is_free_for(id, task) {
                assigned.insert(task.clone(), goal);
            }
        }
        let progress =
            if assigned.len() < target.len() { Progress::Unreleased } else { Progress::Stable };
        let previous = if old.epoch == goal { old.previous } else { old.epoch };
        let new = Current { epoch: goal, previous, progress, assigned, revoking: Held::new() };
        (is_new || new != *old).then_some(new)
    }

    pub(super) fn process_of(&self, id: &MemberId) -> Option<&Str> {
        self.members.get(id).map(|it| &it.process_id)
    }

    fn is_free_for(&self, id: &MemberId, (role, task): &(TaskRole, Task)) -> bool {
        let process = |id| self.process_of(id);
        let mut others = self.holders.get(task).into_iter().flatten().filter(|it| it.1 != *id);
        !others.any(|(held_as, other)| {
            (*role, *held_as) == (TaskRole::Active, TaskRole::Active)
                || process(other) == process(id)
        })
    }
}
