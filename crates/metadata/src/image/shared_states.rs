//! Lets partitions with equal states share one allocation.
//!
//! A state takes over 300 bytes, but a cluster has few distinct ones: partitions are created and elected in bulk, with
//! a few replica orders and the same epochs.

use std::collections::VecDeque;
use std::sync::Arc;

use super::topic::PartitionState;

/// The most recent distinct states, newest first.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedStates(Arc<VecDeque<Arc<PartitionState>>>);

impl SharedStates {
    /// Returns a recent state that equals `state`, or else `state` itself.
    pub(super) fn intern(&mut self, state: PartitionState) -> Arc<PartitionState> {
        if let Some(equal) = self.0.iter().find(|recent| ***recent == state) {
            return Arc::clone(equal);
        }
        let state = Arc::new(state);
        let recent = Arc::make_mut(&mut self.0);
        recent.truncate(STATES_MAX - 1);
        recent.push_front(Arc::clone(&state));
        state
    }
}

/// Covers the 60 orders of three replicas on five brokers. Every partition record searches this many states.
const STATES_MAX: usize = 64;
