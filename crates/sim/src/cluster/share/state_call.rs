//! A request to the share coordinator, which is retried with backoff until it succeeds or fails with a fatal error.

use std::time::Duration;

use ottla_share::{PersistedState, ShareError, ShareKey, StateRequest};
use ottla_types::MonoTime;

use super::{Context, SHARE_STATE_TOPIC, ShareMessage};
use crate::cluster::broker_index;
use crate::cluster::groups::leader_of;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const BACKOFF_MIN: Duration = Duration::from_millis(10);
pub(super) const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// A pending request to the share coordinator.
pub(super) struct StateCall {
    pub(super) key: ShareKey,
    request: StateRequest,
    /// The request id of the attempt in flight.
    attempt: Option<u64>,
    /// When the attempt in flight times out or, if there is none, when the next one is sent.
    deadline: MonoTime,
    backoff: Duration,
}

impl StateCall {
    pub(super) fn new(key: ShareKey, request: StateRequest, now: MonoTime) -> Self {
        Self { key, request, attempt: None, deadline: now, backoff: BACKOFF_MIN }
    }

    pub(super) fn deadline(&self) -> MonoTime {
        self.deadline
    }

    pub(super) fn is_in_flight(&self) -> bool {
        self.attempt.is_some()
    }

    /// Sends the next attempt if it is due.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) {
        let now = cx.now.mono;
        if now < self.deadline {
            return;
        }
        let coordinator = leader_of(cx.image, SHARE_STATE_TOPIC).filter(|_| !self.is_in_flight());
        let Some(coordinator) = coordinator else { return self.back_off(now) };
        let (from, request_id) = (cx.node_index, cx.next_request_id());
        (self.attempt, self.deadline) = (Some(request_id), now.after(REQUEST_TIMEOUT));
        let (key, request) = (self.key.clone(), self.request.clone());
        cx.send(
            broker_index(coordinator),
            ShareMessage::StateRequest { from, request_id, key, state_request: request },
        );
    }

    /// Returns the call's result, unless the response is for another request or the error is retriable.
    pub(super) fn handle_response(
        &mut self,
        request_id: u64,
        result: &Result<PersistedState, ShareError>,
        now: MonoTime,
    ) -> Option<Result<PersistedState, ShareError>> {
        self.attempt.take_if(|attempt| *attempt == request_id)?;
        if let Err(ShareError::Loading | ShareError::NotCoordinator | ShareError::Unavailable) =
            result
        {
            self.back_off(now);
            return None;
        }
        Some(result.clone())
    }

    fn back_off(&mut self, now: MonoTime) {
        (self.attempt, self.deadline) = (None, now.after(self.backoff));
        self.backoff = BACKOFF_MAX.min(self.backoff * 2);
    }
}
