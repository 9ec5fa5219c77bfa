//! Requests of partition leaders that wait for the end of a producer's last transaction. In version
//! 2 the next transaction begins before the markers of the last one are written. Waiting here is
//! usually shorter than the leader's pause before a retry.

use std::collections::BTreeMap;

use ottla_types::MonoTime;

use super::TxnShard;
use crate::api::{Credentials, Partitions, Request};
use crate::names::{Now, Token, TransactionalId};

/// Waiting requests, in order of arrival.
#[derive(Debug, Default)]
pub(super) struct WaitingRequests(BTreeMap<TransactionalId, Vec<(MonoTime, Token, Request)>>);

/// Whether a request waits instead of being refused. Clients' own requests do not: they have their
/// own retry backoff.
pub(super) fn waits(request: &Request, now: Now, give_up_at: MonoTime) -> bool {
    let leader = matches!(request, Request::AddPartitions(add) if add.version.bumps_epochs());
    leader && now.mono < give_up_at
}

impl WaitingRequests {
    pub(super) fn push(&mut self, give_up_at: MonoTime, token: Token, request: Request) {
        let id = request.id().cloned().unwrap_or_default();
        self.0.entry(id).or_default().push((give_up_at, token, request));
    }

    /// The first request of a transactional id, if it is of this producer.
    pub(super) fn take_first(
        &mut self,
        id: &TransactionalId,
        producer: Credentials,
    ) -> Option<(Token, Partitions)> {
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

    /// When the first request has waited too long.
    pub(super) fn give_up_at(&self) -> Option<MonoTime> {
        self.0.values().flatten().map(|(at, ..)| *at).min()
    }

    fn take_late(&mut self, now: MonoTime) -> Vec<(Token, Request)> {
        let mut late = Vec::new();
        self.0.retain(|_, waiting| {
            let due = waiting.extract_if(.., |(at, ..)| *at <= now);
            late.extend(due.map(|(_, token, request)| (token, request)));
            !waiting.is_empty()
        });
        late
    }
}

impl TxnShard {
    /// Handles the waiting requests again after a change of the transactional id is complete.
    pub(super) fn resume(&mut self, now: Now, id: &TransactionalId) {
        for (give_up_at, token, request) in self.waiting.0.remove(id).unwrap_or_default() {
            self.handle_until(now, request, token, give_up_at);
        }
    }

    /// Refuses the requests that have waited too long.
    pub(super) fn refuse_late(&mut self, now: Now) {
        for (token, request) in self.waiting.take_late(now.mono) {
            let response = request.refuse(self.busy(now, request.id()));
            self.replies.push_back((token, response));
        }
    }
}
