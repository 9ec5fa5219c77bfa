//! TaskAssignmentLiveness: after the faults have stopped, every task of the streams group is active on exactly one
//! member, and the members' active task counts differ by at most one. A stateful task has the configured number of
//! standby tasks, limited by the number of other processes, and no warm-up task remains.
//!
//! This checks the tasks that the members run, not the coordinator's view of them.
//!
//! Source: KIP-1071, target assignment; docs/streams.md for the balance.

use std::collections::BTreeSet;

use ottla_group::TaskRole;

use super::Invariant;
use crate::event::Event;
use crate::group_event::{StreamsEvent, TaskOwner};

/// Checks that the final task assignment is complete and balanced.
#[derive(Debug)]
pub struct TaskAssignmentLiveness {
    standby_replicas: usize,
}

impl TaskAssignmentLiveness {
    /// Creates the invariant for a group with this `streams.num.standby.replicas`.
    pub fn new(standby_replicas: usize) -> Self {
        Self { standby_replicas }
    }
}

impl Invariant for TaskAssignmentLiveness {
    fn name(&self) -> &'static str {
        "TaskAssignmentLiveness"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Event::Streams(StreamsEvent::RunEnded { tasks, owners }) = event else { return Ok(()) };
        let processes = BTreeSet::from_iter(owners.iter().map(|owner| owner.process)).len();
        let standbys = self.standby_replicas.min(processes.saturating_sub(1));
        for (task, is_stateful) in tasks {
            let count = |role| {
                owners.iter().filter(|owner| owner.tasks.contains(&(role, task.clone()))).count()
            };
            let counts = TaskRole::ALL.map(count);
            if counts != [1, if *is_stateful { standbys } else { 0 }, 0] {
                return Err(format!("{task:?} has [active, standby, warm-up] counts {counts:?}"));
            }
        }
        let active =
            |owner: &TaskOwner| owner.tasks.iter().filter(|it| it.0 == TaskRole::Active).count();
        let loads = Vec::from_iter(owners.iter().map(active));
        if loads.iter().any(|load| loads.iter().any(|other| other + 1 < *load)) {
            return Err(format!("the active task counts per member are not balanced: {loads:?}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ottla_group::TaskRole::{Active, Standby, Warmup};

    use super::super::group_fixtures::{task, task_owner};
    use super::super::testing::first_violation;
    use super::*;

    /// Task 0 is stateful and task 1 is stateless; two members in two processes run these tasks.
    fn check(first: &[(TaskRole, i32)], second: &[(TaskRole, i32)]) -> Option<String> {
        let tasks = vec![(task(0), true), (task(1), false)];
        let owners = vec![task_owner("a", 0, first), task_owner("b", 1, second)];
        first_violation(
            TaskAssignmentLiveness::new(2),
            &[Event::Streams(StreamsEvent::RunEnded { tasks, owners })],
        )
    }

    #[test]
    fn detects_missing_task_leftover_warmup_and_imbalance() {
        assert_eq!(check(&[(Active, 0)], &[(Active, 1), (Standby, 0)]), None);
        assert!(check(&[(Active, 0)], &[(Standby, 0)]).is_some());
        assert!(check(&[(Active, 0)], &[(Active, 1)]).is_some());
        assert!(check(&[(Active, 0), (Warmup, 1)], &[(Active, 1), (Standby, 0)]).is_some());
        assert!(check(&[(Active, 0), (Active, 1)], &[(Standby, 0)]).is_some());
    }
}
