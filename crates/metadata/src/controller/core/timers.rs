//! The controller's timers: session expiry, broker probes and the periodic tasks.

use std::time::Duration;

use ottla_types::{MonoTime, NodeId};

use super::Controller;
use crate::controller::crash_detector::CrashDetector;
use crate::generated::NoOpRecord;

/// Delay between two rounds of a periodic task that is too large for one operation.
const MORE_WORK_DELAY: Duration = Duration::from_millis(10);

impl Controller {
    /// When [`Self::handle_timeout`] must be called next, if ever.
    pub fn poll_timeout(&self) -> Option<MonoTime> {
        let next_probe = self.crashes.as_ref().and_then(CrashDetector::poll_timeout);
        let Some(active) = &self.active else { return next_probe };
        let others = [
            next_probe,
            active.next_idle_record,
            active.next_balance,
            active.next_token_check,
            active.sessions.next_expiry(),
            active.hints.next_deadline(),
        ];
        others.into_iter().flatten().chain([active.next_unclean_election]).min()
    }

    /// Runs expired timers: fences brokers whose session expired, elects preferred leaders, removes expired tokens and
    /// writes no-op records.
    pub fn handle_timeout(&mut self, now: MonoTime) {
        if let Some(crashes) = &mut self.crashes {
            crashes.start_due_probes(now);
        }

        self.fence_expired_brokers(now);
        self.run_due_unclean_elections(now);
        self.run_due_leader_balancing(now);
        self.run_due_token_expiry(now);
        self.write_due_idle_record(now);
    }

    fn fence_expired_brokers(&mut self, now: MonoTime) {
        while let Some(active) = &mut self.active {
            let Some((node, epoch)) = active.sessions.take_expired(now) else { break };
            let registered = active.image.broker(node);
            if registered.is_some_and(|broker| broker.epoch == epoch && !broker.fenced) {
                self.expired_sessions += 1;
                self.newly_expired.insert(node);
                self.run_internal_operation(now, |op| op.fence(node));
                self.require_catch_up(node);
            }
        }
    }

    fn run_due_unclean_elections(&mut self, now: MonoTime) {
        let Some(active) = &mut self.active else { return };
        if active.next_unclean_election <= now
            || active.hints.next_deadline().is_some_and(|at| at <= now)
        {
            active.hints.prune(&active.image, now);
            active.recoveries.prune(&active.image);
            let more = self.run_internal_operation(now, |op| op.elect_unclean_leaders());
            let wait = if more { MORE_WORK_DELAY } else { self.config.unclean_interval };
            if let Some(active) = &mut self.active {
                active.next_unclean_election = now.after(wait);
            }
        }
    }

    fn run_due_leader_balancing(&mut self, now: MonoTime) {
        let Some(active) = &mut self.active else { return };
        if active.next_balance.is_some_and(|at| at <= now) {
            let more = self.run_internal_operation(now, |op| op.balance_leaders());
            let wait = if more { Some(MORE_WORK_DELAY) } else { self.config.balance_interval };
            if let Some(active) = &mut self.active {
                active.next_balance = wait.map(|wait| now.after(wait));
            }
        }
    }

    fn run_due_token_expiry(&mut self, now: MonoTime) {
        let Some(active) = &mut self.active else { return };
        if active.next_token_check.is_some_and(|at| at <= now) {
            let more = self.run_internal_operation(now, |op| op.remove_expired_tokens());
            let wait =
                if more { Some(MORE_WORK_DELAY) } else { self.config.token_check_interval() };
            if let Some(active) = &mut self.active {
                active.next_token_check = wait.map(|wait| now.after(wait));
            }
        }
    }

    /// Returns the next broker that was fenced because its session expired.
    pub fn poll_expired_session(&mut self) -> Option<NodeId> {
        self.newly_expired.pop_first()
    }

    pub(super) fn write_due_idle_record(&mut self, now: MonoTime) {
        let Some(active) = &mut self.active else { return };
        match active.next_idle_record.is_some_and(|at| at <= now) {
            true if self.idle_records_paused => {
                active.next_idle_record = self.config.idle_interval.map(|wait| now.after(wait));
            }
            true => self.run_internal_operation(now, |op| op.push_v0(NoOpRecord {})),
            false => {}
        }
    }
}
