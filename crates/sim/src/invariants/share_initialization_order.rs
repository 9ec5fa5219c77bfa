//! ShareInitializationOrder: the group coordinator assigns a share-partition only after the share coordinator has
//! initialized it, and from then on it is not initialized with a higher state epoch.
//!
//! Such an initialization discards the start offset and all delivery state. Only an administrator may cause it, by
//! altering or deleting the offsets of an empty group, which the simulation does not do.
//!
//! Source: KIP-932, initialization of share-partition state.

use std::collections::{BTreeMap, BTreeSet};

use ottla_share::{ShareKey, StateEpoch};

use super::Invariant;
use crate::event::Event;
use crate::group_event::ShareEvent;

/// Checks that a share-partition is initialized before it is assigned, and not reset afterwards.
#[derive(Debug, Default)]
pub struct ShareInitializationOrder {
    state_epochs: BTreeMap<ShareKey, StateEpoch>,
    assigned: BTreeSet<ShareKey>,
}

impl Invariant for ShareInitializationOrder {
    fn name(&self) -> &'static str {
        "ShareInitializationOrder"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Event::Share { key, event, .. } = event else { return Ok(()) };
        match event {
            ShareEvent::Assigned if !self.state_epochs.contains_key(key) => {
                return Err(format!("{key} is assigned but not initialized"));
            }
            ShareEvent::Assigned => drop(self.assigned.insert(key.clone())),
            ShareEvent::Initialized(epoch) => {
                let current = self.state_epochs.entry(key.clone()).or_insert(*epoch);
                if *current < *epoch && self.assigned.contains(key) {
                    return Err(format!(
                        "{key} was reinitialized with {epoch:?} after it was assigned with {current:?}"
                    ));
                }
                *current = (*current).max(*epoch);
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::group_fixtures::share_event;
    use super::super::testing::first_violation;
    use super::*;

    #[test]
    fn detects_assignment_without_state_and_reset_after_assignment() {
        let check = |events: &[Event]| first_violation(ShareInitializationOrder::default(), events);
        let initialized = |epoch| share_event(ShareEvent::Initialized(StateEpoch(epoch)));
        let assigned = || share_event(ShareEvent::Assigned);
        assert_eq!(check(&[initialized(2), initialized(3), assigned(), initialized(3)]), None);
        assert!(check(&[assigned()]).is_some());
        assert!(check(&[initialized(2), assigned(), initialized(3)]).is_some());
    }
}
