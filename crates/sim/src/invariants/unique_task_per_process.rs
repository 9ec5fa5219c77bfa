//! UniqueTaskPerProcess: a process owns a task in at most one role (active, standby or warm-up) and on at most one of
//! its threads, because its threads share a state directory. A promotion replaces the thread's standby or warm-up task
//! in one step.
//!
//! `task_owners.rs` defines ownership.
//!
//! Source: KIP-1071, reconciliation; `CurrentAssignmentBuilder` of Kafka's streams groups.

use ottla_group::TaskRole;

use super::Invariant;
use super::task_owners::TaskOwners;
use crate::event::Event;
use crate::group_event::{StreamsEvent, TaskOwner};

/// Checks that a process owns each task at most once.
#[derive(Debug, Default)]
pub struct UniqueTaskPerProcess {
    owners: TaskOwners,
}

impl Invariant for UniqueTaskPerProcess {
    fn name(&self) -> &'static str {
        "UniqueTaskPerProcess"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Some(TaskOwner { member, process, tasks }) = self.owners.apply(event) else {
            return Ok(());
        };
        let Event::Streams(StreamsEvent::Assigned { tasks: assigned, .. }) = event else {
            return Ok(());
        };
        for (_, task) in &tasks {
            let is_assigned = |role| assigned.contains(&(role, task.clone()));
            let is_promoted = |role| is_assigned(TaskRole::Active) && !is_assigned(role);
            let local = self.owners.owners_of(task).filter(|(_, owner)| owner.process == process);
            let local = local.filter(|(role, owner)| owner.member != member || !is_promoted(*role));
            let local = Vec::from_iter(local.map(|(role, owner)| (role, &owner.member)));
            if 1 < local.len() {
                return Err(format!("process {process} owns {task:?} twice: {local:?}"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ottla_group::TaskRole::{Active, Standby, Warmup};

    use super::super::group_fixtures::assignment_events;
    use super::super::testing::first_violation;
    use super::*;

    #[test]
    fn detects_task_in_two_roles_or_threads_of_a_process() {
        let check = |events: &[Vec<Event>]| {
            first_violation(UniqueTaskPerProcess::default(), &events.concat())
        };
        let first = || assignment_events("a", 0, &[(Active, 0), (Standby, 1)]);
        assert_eq!(
            check(&[first(), assignment_events("b", 1, &[(Standby, 0), (Standby, 1)])]),
            None
        );
        assert!(check(&[first(), assignment_events("b", 0, &[(Standby, 0)])]).is_some());
        assert!(check(&[first(), assignment_events("b", 0, &[(Standby, 1)])]).is_some());
        assert!(check(&[assignment_events("a", 0, &[(Active, 0), (Warmup, 0)])]).is_some());
    }
}
