//! The tasks that a member has, and its steps towards its target.
//!
//! A member first gives up what is not in its target, and says so; only then it reaches the target's epoch. It gets a task
//! once no other member has it as active, and no other thread of its process has it at all: they share a state directory.

use std::collections::BTreeMap;

use ottla_codec::Str;

use super::StreamsGroup;
use crate::api::{Task, TaskRole, Tasks};
use crate::names::{Epoch, MemberId};

/// Tasks, each with the epoch since which the member has had it. Only those of active tasks are stored.
pub(super) type Held = BTreeMap<(TaskRole, Task), Epoch>;

/// The values are those of Kafka's records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Progress {
    #[default]
    Stable = 1,
    /// It must give up tasks.
    Unrevoked = 2,
    /// It waits for tasks that others must give up.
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
    /// The member's next step, if it can make one. `owned` is what it says that it has.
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
            // After one revocation the next has its own epoch, so that the timeout of the first cannot end it.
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
