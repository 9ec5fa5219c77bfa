//! SingleActiveTaskOwner: at most one member of a streams group owns a task as active. The coordinator assigns it to
//! the next member only after the previous one has revoked it or is removed from the group.
//!
//! `task_owners.rs` defines ownership.
//!
//! Source: KIP-1071, reconciliation; `CurrentAssignmentBuilder` of Kafka's streams groups.

use ottla_group::TaskRole;

use super::Invariant;
use super::task_owners::TaskOwners;
use crate::event::Event;
use crate::group_event::TaskOwner;

/// Checks that at most one member owns each active task.
#[derive(Debug, Default)]
pub struct SingleActiveTaskOwner {
    owners: TaskOwners,
}

impl Invariant for SingleActiveTaskOwner {
    fn name(&self) -> &'static str {
        "SingleActiveTaskOwner"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Some(TaskOwner { member, tasks, .. }) = self.owners.apply(event) else { return Ok(()) };
        for (_, task) in tasks.iter().filter(|(role, _)| *role == TaskRole::Active) {
            if let Some(other) = self.owners.other_active_owner(task, &member) {
                return Err(format!("{task:?} is assigned to {member} while {other} owns it"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ottla_group::TaskRole::{Active, Standby};
    use ottla_types::LeaderEpoch;

    use super::super::group_fixtures::{assignment_events, task_owner};
    use super::super::testing::first_violation;
    use super::*;
    use crate::group_event::StreamsEvent;

    /// Assigns task 0 to member `a` as active, applies the event `between`, then assigns the task to `b` in `role`.
    fn check(between: Option<StreamsEvent>, role: TaskRole) -> Option<String> {
        let between = Vec::from_iter(between.map(Event::Streams));
        let events = [
            assignment_events("a", 0, &[(Active, 0)]),
            between,
            assignment_events("b", 1, &[(role, 0)]),
        ];
        first_violation(SingleActiveTaskOwner::default(), &events.concat())
    }

    #[test]
    fn detects_task_that_is_assigned_before_it_is_revoked() {
        let heartbeat =
            |owned| StreamsEvent::HeartbeatSent { owner: task_owner("a", 0, owned), request: 2 };
        assert!(check(None, Active).is_some());
        assert!(check(Some(heartbeat(&[(Active, 0)])), Active).is_some());
        assert_eq!(check(Some(heartbeat(&[])), Active), None);
        assert_eq!(check(Some(StreamsEvent::Removed("a".into())), Active), None);
        assert_eq!(check(None, Standby), None);
    }

    #[test]
    fn ignores_assignment_by_deposed_coordinator() {
        assert_eq!(check(Some(StreamsEvent::CoordinatorElected(LeaderEpoch(2))), Active), None);
        assert!(check(Some(StreamsEvent::CoordinatorElected(LeaderEpoch(1))), Active).is_some());
    }
}
