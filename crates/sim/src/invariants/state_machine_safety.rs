//! StateMachineSafety: all state machines have the same state at any given offset.
//!
//! This holds whether the state was reached batch by batch, by installing a snapshot, or by replaying the disk after a
//! crash: the controller's image is a function of the log alone.
//!
//! Source: Ongaro, dissertation, section 3.6.3 (state machine safety); KIP-630 (a snapshot is equivalent to the log
//! before it).

use std::collections::BTreeMap;

use super::Invariant;
use crate::event::Event;

/// Checks that all state machines have the same digest at each offset.
#[derive(Debug, Default)]
pub struct StateMachineSafety {
    states: BTreeMap<u64, u64>,
}

impl Invariant for StateMachineSafety {
    fn name(&self) -> &'static str {
        "StateMachineSafety"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let (end, state) = match event {
            Event::Appended { batch, state, .. } => (batch.end, *state),
            Event::Installed { end, state, .. } | Event::Replayed { end, state, .. } => {
                (*end, *state)
            }
            _ => return Ok(()),
        };
        let expected = *self.states.entry(end).or_insert(state);
        if expected != state {
            return Err(format!(
                "state digests differ at offset {end}: {expected:x} and {state:x}"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{appended_event, batch, disk, first_violation};
    use super::*;

    #[test]
    fn detects_diverging_states() {
        let check = |event| {
            first_violation(
                StateMachineSafety::default(),
                &[appended_event(1, batch(0, 2, 1)), event],
            )
        };
        let installed = |state| Event::Installed { disk: disk(3), end: 2, state };
        let replayed = |state| Event::Replayed { disk: disk(1), end: 2, state };
        assert!(check(installed(9)).is_some() && check(replayed(9)).is_some());
        assert_eq!((check(installed(2)), check(replayed(2))), (None, None));
    }
}
