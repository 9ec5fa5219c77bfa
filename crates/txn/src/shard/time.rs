//! Timers for timed-out transactions, expired transactional ids, responses that have waited too long, and retries of
//! failed appends.

use ottla_types::MonoTime;

use super::{Entry, TxnShard};
use crate::api::TxnError;
use crate::names::{Now, TransactionalId};
use crate::transaction::Stage;

impl TxnShard {
    /// Handles all timers that are due.
    pub fn handle_timeout(&mut self, now: Now) {
        let due = |alarm: &mut Option<MonoTime>| alarm.take_if(|at| *at <= now.mono).is_some();
        if due(&mut self.alarms.late) {
            self.abort_late(now);
        }
        if due(&mut self.alarms.unused) {
            self.forget_unused(now);
        }
        if due(&mut self.alarms.retry) {
            for id in std::mem::take(&mut self.unfinished) {
                self.complete(now, &id);
            }
        }
        for (token, response) in self.journal.give_up(now.mono) {
            let response = response.fail(TxnError::CoordinatorNotAvailable);
            self.replies.push_back((token, response));
        }
        self.refuse_late(now);
        self.set_alarms(now);
    }

    /// When [`Self::handle_timeout`] must be called next.
    pub fn poll_timeout(&self) -> Option<MonoTime> {
        let alarms = [self.alarms.late, self.alarms.unused, self.alarms.retry];
        let waits = self.journal.give_up_at().into_iter().chain(self.waiting.give_up_at());
        alarms.into_iter().flatten().chain(waits).min()
    }

    /// Arms the timers of those periodic checks that have something to check.
    pub(super) fn set_alarms(&mut self, now: Now) {
        let config = &self.config;
        if !self.open.is_empty() {
            let at = now.mono.after(config.timeout_check_interval);
            self.alarms.late.get_or_insert(at);
        }
        if !self.ids.is_empty() {
            let at = now.mono.after(config.expiration_check_interval);
            self.alarms.unused.get_or_insert(at);
        }
    }

    /// Aborts transactions that have timed out, and fences their clients.
    fn abort_late(&mut self, now: Now) {
        let mut late = Vec::new();
        for id in &self.open {
            let Some(Entry { stage: Some(Stage::Open(open)), changing: false }) = self.ids.get(id)
            else {
                continue;
            };
            if !open.is_late(now.wall) {
                continue;
            }
            let fresh = if open.producer.is_exhausted() {
                // Without a spare producer id, the transaction is aborted at the next check.
                let Some(fresh) = self.spare.take() else { continue };
                Some(fresh)
            } else {
                None
            };
            late.push((id.clone(), open.fence(self.config.version, fresh, now.wall)));
        }
        for (id, ending) in late {
            self.change(&id, Some(Stage::Ending(ending)), None);
        }
    }

    /// Expires transactional ids that have been unused for too long.
    fn forget_unused(&mut self, now: Now) {
        let oldest = now.wall.minus(self.config.id_expiration);
        let unused = |(id, entry): (&TransactionalId, &Entry)| match &entry.stage {
            Some(Stage::Idle(idle)) if !entry.changing && idle.updated <= oldest => {
                Some(id.clone())
            }
            _ => None,
        };
        let unused: Vec<_> = self.ids.iter().filter_map(unused).collect();
        for id in unused {
            self.change(&id, None, None);
        }
    }
}
