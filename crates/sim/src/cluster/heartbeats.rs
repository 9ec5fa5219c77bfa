//! A simulated broker's registration and heartbeats, and the lease that they grant.

use std::time::Duration;

use ottla_metadata::controller::{HEARTBEAT_LEASE, Heartbeat, Request, Response};
use ottla_quorum::Now;
use ottla_types::{ErrorCode, MonoTime};

use super::broker::Broker;
use super::{CallPurpose, ControllerCall, Step, StepOutput};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(1_500);
const RETRY_INTERVAL: Duration = Duration::from_millis(400);
const LEASE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Lease {
    end: MonoTime,
    /// The OffsetFetch requests that wait for a renewal, with their arrival times, clients and request ids.
    waiting: Vec<(MonoTime, (usize, u64), ottla_group::Request)>,
}

impl Broker {
    /// Sends a registration request or a heartbeat to the controller, and schedules the next one.
    pub(super) fn send_heartbeat(&mut self, now: MonoTime, out: &mut StepOutput) {
        let Some(process) = &self.process else { return };
        self.call_controller(now, out);
        let pause = if process.fenced { RETRY_INTERVAL } else { HEARTBEAT_INTERVAL };
        out.schedule(
            pause,
            Step::Heartbeat { node_index: self.node_index, generation: self.generation },
        );
    }

    fn call_controller(&self, now: MonoTime, out: &mut StepOutput) {
        let Some(process) = &self.process else { return };
        let request = match process.epoch {
            None => process.registration_request(self.node),
            Some(epoch) => Request::Heartbeat(Heartbeat {
                node: self.node,
                epoch,
                metadata_offset: Some(process.image.end()),
                want_fence: false,
                want_shut_down: false,
                offline_dirs: Vec::new(),
                cordoned_dirs: None,
            }),
        };
        out.call_controller(ControllerCall {
            from: self.node_index,
            generation: self.generation,
            purpose: CallPurpose::Lifecycle(now),
            request,
        });
    }

    /// Handles the controller's response to [`Self::send_heartbeat`].
    pub(super) fn handle_heartbeat_response(
        &mut self,
        response: &Response,
        sent_at: MonoTime,
        out: &mut StepOutput,
    ) {
        let Some(process) = &mut self.process else { return };
        match response {
            Response::BrokerRegistered(epoch) if process.epoch.is_none() => {
                process.epoch = Some(*epoch);
                out.log(self.node_index, format!("is registered with broker epoch {epoch}"));
            }
            Response::Heartbeat(reply) => {
                process.fenced = reply.fenced;
                process.last_heartbeat = process.last_heartbeat.max(sent_at);
                if !reply.fenced {
                    process.lease.end = process.lease.end.max(sent_at.after(HEARTBEAT_LEASE));
                }
            }
            Response::Refused(error)
                if matches!(
                    error.code,
                    ErrorCode::StaleBrokerEpoch | ErrorCode::BrokerIdNotRegistered
                ) =>
            {
                process.epoch = None;
            }
            _ => {}
        }
    }

    /// Handles an OffsetFetch once the broker is known not to have been fenced when it arrived.
    pub(super) fn await_lease(
        &mut self,
        caller: (usize, u64),
        request: ottla_group::Request,
        now: Now,
        out: &mut StepOutput,
    ) {
        let Some(process) = &mut self.process else { return };
        process.lease.waiting.push((now.mono, caller, request));
        if process.lease.end <= now.mono {
            self.call_controller(now.mono, out);
        }
        self.serve_offset_fetches(now, out);
    }

    pub(super) fn serve_offset_fetches(&mut self, now: Now, out: &mut StepOutput) {
        let Some(Lease { end, waiting }) = self.process.as_mut().map(|it| &mut it.lease) else {
            return;
        };
        waiting.retain(|(arrived, ..)| now.mono.since(*arrived) < LEASE_TIMEOUT);
        for (_, caller, request) in Vec::from_iter(waiting.extract_if(.., |it| it.0 < *end)) {
            self.handle_group_request(caller, request, now, out);
        }
    }
}
