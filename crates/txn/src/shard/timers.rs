//! Timers for timed-out transactions, expired transactional ids, responses that have waited too long, and retries of
//! failed appends.

use ottla_types::MonoTime;

use super::{TxnEntry, TxnShard};
use crate::api::TxnError;
use crate::transaction::TransactionMetadata;
use crate::types::{Now, TransactionalId};

impl TxnShard {
    /// Handles all timers that are due.
    pub fn handle_timeout(&mut self, now: Now) {
        let due = |timer: &mut Option<MonoTime>| timer.take_if(|at| *at <= now.mono).is_some();
        if due(&mut self.timers.timeout_check) {
            self.abort_timed_out(now);
        }
        if due(&mut self.timers.expiration_check) {
            self.expire_unused_ids(now);
        }
        if due(&mut self.timers.retry) {
            for id in std::mem::take(&mut self.completion_retries) {
                self.write_completion(now, &id);
            }
        }
        for (token, response) in self.journal.take_timed_out(now.mono) {
            let response = response.with_error(TxnError::CoordinatorNotAvailable);
            self.replies.push_back((token, response));
        }
        self.reject_expired(now);
        self.arm_timers(now);
    }

    /// When [`Self::handle_timeout`] must be called next.
    pub fn poll_timeout(&self) -> Option<MonoTime> {
        let timers = [self.timers.timeout_check, self.timers.expiration_check, self.timers.retry];
        let deadlines =
            self.journal.next_deadline().into_iter().chain(self.waiting.next_deadline());
        timers.into_iter().flatten().chain(deadlines).min()
    }

    /// Schedules the timeout check if a transaction is open, and the expiration check if any transactional id exists.
    pub(super) fn arm_timers(&mut self, now: Now) {
        let config = &self.config;
        if !self.open.is_empty() {
            let at = now.mono.after(config.timeout_check_interval);
            self.timers.timeout_check.get_or_insert(at);
        }
        if !self.ids.is_empty() {
            let at = now.mono.after(config.expiration_check_interval);
            self.timers.expiration_check.get_or_insert(at);
        }
    }

    /// Aborts transactions that have timed out, and fences their clients.
    fn abort_timed_out(&mut self, now: Now) {
        let mut timed_out = Vec::new();
        for id in &self.open {
            let Some(TxnEntry {
                stage: Some(TransactionMetadata::Open(open)),
                has_pending_change: false,
            }) = self.ids.get(id)
            else {
                continue;
            };
            if !open.has_timed_out(now.wall) {
                continue;
            }
            let new_id = if open.producer.is_exhausted() {
                // If no spare producer id is available, postpone the abort until the next check.
                let Some(new_id) = self.spare.take() else { continue };
                Some(new_id)
            } else {
                None
            };
            timed_out.push((id.clone(), open.fence(self.config.version, new_id, now.wall)));
        }
        for (id, ending) in timed_out {
            self.write_change(&id, Some(TransactionMetadata::Ending(ending)), None);
        }
    }

    /// Expires transactional ids that have been unused for too long.
    fn expire_unused_ids(&mut self, now: Now) {
        let cutoff = now.wall.minus(self.config.id_expiration);
        let unused = |(id, entry): (&TransactionalId, &TxnEntry)| match &entry.stage {
            Some(TransactionMetadata::Idle(idle))
                if !entry.has_pending_change && idle.updated <= cutoff =>
            {
                Some(id.clone())
            }
            _ => None,
        };
        let unused: Vec<_> = self.ids.iter().filter_map(unused).collect();
        for id in unused {
            self.write_change(&id, None, None);
        }
    }
}
