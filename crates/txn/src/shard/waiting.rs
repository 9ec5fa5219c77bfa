//! AddPartitionsToTxn requests from partition leaders that wait for the producer's previous transaction to complete. In
//! transaction version 2, a producer can start its next transaction before the previous one's markers are written.
//! Holding the request here is usually faster than rejecting it and letting the leader back off and retry.

use std::collections::BTreeMap;

use ottla_types::MonoTime;

use super::TxnShard;
use crate::api::{AddPartitionsToTxn, ProducerIdAndEpoch, Request};
use crate::types::{Now, Token, TransactionalId};

/// The waiting requests of each transactional id, with their deadlines, in order of arrival.
#[derive(Debug, Default)]
pub(super) struct WaitingRequests(BTreeMap<TransactionalId, Vec<(MonoTime, Token, Request)>>);

/// Whether a blocked request should wait instead of being rejected. Only version 2 AddPartitions waits: partition
/// leaders send it, whereas other requests come from clients, which have their own retry backoff.
pub(super) fn should_wait(request: &Request, now: Now, deadline: MonoTime) -> bool {
    let is_from_leader =
        matches!(request, Request::AddPartitions(add) if add.version.bumps_epochs());
    is_from_leader && now.mono < deadline
}

impl WaitingRequests {
    pub(super) fn push(&mut self, deadline: MonoTime, token: Token, request: Request) {
        let id = request.id().cloned().unwrap_or_default();
        self.0.entry(id).or_default().push((deadline, token, request));
    }

    /// Removes and returns the first waiting request for a transactional id, if it belongs to this producer.
    pub(super) fn take_first(
        &mut self,
        id: &TransactionalId,
        producer: ProducerIdAndEpoch,
    ) -> Option<(Token, AddPartitionsToTxn)> {
        let all = self.0.get_mut(id)?;
        let (_, token, Request::AddPartitions(add)) = all.first()? else { return None };
        let first = (add.producer == producer).then(|| (*token, add.clone()))?;
        all.remove(0);
        Some(first)
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = (Token, Request)> + use<> {
        let all = std::mem::take(&mut self.0).into_values().flatten();
        all.map(|(_, token, request)| (token, request))
    }

    /// The earliest deadline of any waiting request.
    pub(super) fn next_deadline(&self) -> Option<MonoTime> {
        self.0.values().flatten().map(|(at, ..)| *at).min()
    }

    fn take_expired(&mut self, now: MonoTime) -> Vec<(Token, Request)> {
        let mut expired = Vec::new();
        self.0.retain(|_, waiting| {
            let due = waiting.extract_if(.., |(at, ..)| *at <= now);
            expired.extend(due.map(|(_, token, request)| (token, request)));
            !waiting.is_empty()
        });
        expired
    }
}

impl TxnShard {
    /// Retries the waiting requests after a change to the transactional id has completed.
    pub(super) fn resume_waiting(&mut self, now: Now, id: &TransactionalId) {
        for (deadline, token, request) in self.waiting.0.remove(id).unwrap_or_default() {
            self.handle_with_deadline(now, request, token, deadline);
        }
    }

    /// Rejects the requests that have waited too long.
    pub(super) fn reject_expired(&mut self, now: Now) {
        for (token, request) in self.waiting.take_expired(now.mono) {
            let response = request.refuse(self.busy_error(now, request.id()));
            self.replies.push_back((token, response));
        }
    }
}
