//! The backlog test of the OpenMessaging Benchmark: pause the consumers, let them catch up, then keep running.

use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub(crate) struct BacklogCycle {
    /// When the consumers pause.
    pub(super) start: Duration,
    /// The backlog at which they resume, in records over all subscriptions.
    pub(super) full: u64,
    /// The backlog that counts as drained.
    pub(super) drained: u64,
    /// How long the scenario continues after that.
    pub(crate) tail: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum BacklogPhase {
    #[default]
    Waiting,
    Building,
    Draining,
    Drained,
}

impl BacklogCycle {
    pub(crate) fn next_phase(
        &self,
        phase: BacklogPhase,
        now: Duration,
        backlog: u64,
    ) -> BacklogPhase {
        match phase {
            BacklogPhase::Waiting if self.start <= now => BacklogPhase::Building,
            BacklogPhase::Building if self.full <= backlog => BacklogPhase::Draining,
            BacklogPhase::Draining if backlog <= self.drained => BacklogPhase::Drained,
            _ => phase,
        }
    }
}
