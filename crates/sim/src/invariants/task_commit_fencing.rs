//! TaskCommitFencing: while a member of a streams group owns a task as active, no other member commits an offset of
//! the task's input partition.
//!
//! Simulated members commit for every task that they run, even after stalling past their session timeout.
//! `task_owners.rs` defines ownership.
//!
//! Source: KIP-1071 and KIP-848, fencing of offset commits by member epoch.

use super::Invariant;
use super::task_owners::TaskOwners;
use crate::event::Event;
use crate::group_event::StreamsEvent;

/// Checks that only a task's active owner commits its offsets.
#[derive(Debug, Default)]
pub struct TaskCommitFencing {
    owners: TaskOwners,
}

impl Invariant for TaskCommitFencing {
    fn name(&self) -> &'static str {
        "TaskCommitFencing"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        self.owners.apply(event);
        let Event::Streams(StreamsEvent::OffsetCommitted(member, task)) = event else {
            return Ok(());
        };
        match self.owners.other_active_owner(task, member) {
            Some(owner) => {
                Err(format!("{member} committed an offset for {task:?} while {owner} owns it"))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_group::TaskRole::Active;

    use super::super::group_fixtures::{assignment_events, task};
    use super::super::testing::first_violation;
    use super::*;

    #[test]
    fn detects_commit_by_zombie() {
        let check = |member: &str| {
            let mut events = assignment_events("a", 0, &[(Active, 0)]);
            events.push(Event::Streams(StreamsEvent::OffsetCommitted(member.into(), task(0))));
            first_violation(TaskCommitFencing::default(), &events)
        };
        assert_eq!(check("a"), None);
        assert!(check("b").is_some());
    }
}
