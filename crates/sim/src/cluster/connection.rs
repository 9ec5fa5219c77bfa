//! The connection from a share or streams group member to its coordinator, with at most one request in flight.
//!
//! Requests and responses may be lost or delayed. As over TCP, a request is never handled twice or after a later one.
//! The protocols rely on this, because heartbeats carry only the fields that have changed.

use std::time::Duration;

use ottla_group::Request;
use ottla_metadata::ClusterImage;
use ottla_types::MonoTime;

use super::groups::{OFFSETS_TOPIC, leader_of};
use super::{Message, StepOutput, broker_index};

/// `request.timeout.ms`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// A member's connection to the group coordinator.
#[derive(Debug)]
pub(super) struct CoordinatorConnection {
    /// The member's address on the network.
    address: usize,
    last_request_id: u64,
    /// When the request in flight times out; `None` if there is none.
    deadline: Option<MonoTime>,
    delivered: bool,
}

impl CoordinatorConnection {
    pub(super) fn new(address: usize) -> Self {
        Self { address, last_request_id: 0, deadline: None, delivered: false }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.deadline.is_none()
    }

    /// Cancels the request in flight if it has timed out, and returns whether it did.
    pub(super) fn cancel_if_timed_out(&mut self, now: MonoTime) -> bool {
        self.deadline.take_if(|deadline| *deadline <= now).is_some()
    }

    /// Cancels the request in flight.
    pub(super) fn close(&mut self) {
        self.deadline = None;
    }

    /// Sends a request to the broker that `image` names as the coordinator; returns the request id.
    pub(super) fn send(
        &mut self,
        request: Request,
        image: &ClusterImage,
        now: MonoTime,
        out: &mut StepOutput,
    ) -> u64 {
        self.last_request_id += 1;
        (self.deadline, self.delivered) = (Some(now.after(REQUEST_TIMEOUT)), false);
        let (client, request_id, request) = (self.address, self.last_request_id, Box::new(request));
        if let Some(coordinator) = leader_of(image, OFFSETS_TOPIC) {
            let message = Message::GroupRequest { client, request_id, sent_at: now, request };
            out.send(client, broker_index(coordinator), message);
        }
        request_id
    }

    /// Marks the request in flight as delivered; returns false if `request_id` is a duplicate or is no longer awaited.
    pub(super) fn admit_request(&mut self, request_id: u64) -> bool {
        self.is_awaiting(request_id) && !std::mem::replace(&mut self.delivered, true)
    }

    /// Completes the request in flight; returns false if the response is a duplicate or arrives too late.
    pub(super) fn admit_response(&mut self, request_id: u64) -> bool {
        self.is_awaiting(request_id) && self.deadline.take().is_some()
    }

    fn is_awaiting(&self, request_id: u64) -> bool {
        self.deadline.is_some() && request_id == self.last_request_id
    }
}
