//! The leader side of a broker: serves follower fetches and sends AlterPartition requests to the controller.

use std::time::Duration;

use ottla_metadata::LeaderRecovery;
use ottla_metadata::controller::{AlterPartition, AlteredPartition, IsrChange, Request, Response};
use ottla_quorum::Now;
use ottla_replica::{FollowerFetch, IsrRequest, IsrResponse, Position, UpdatedIsrState};
use ottla_types::{BrokerEpoch, NodeId, Offset};

use super::broker::{Broker, CONTROLLER_TIMEOUT};
use super::replica::PartitionResponse;
use super::{CallPurpose, ControllerCall, Message, Step, StepOutput};
use crate::event::Partition;

/// How long a fetch may wait for records.
const FETCH_WAIT: Duration = Duration::from_millis(2_000);

#[derive(Clone, Debug)]
pub(crate) struct FetchRequest {
    pub(crate) from: usize,
    pub(crate) generation: u64,
    pub(crate) node: NodeId,
    pub(crate) epoch: Option<BrokerEpoch>,
    pub(crate) fetch_id: u64,
    /// For each partition, the position to read from and the fetch offset, which is lower if the follower reads ahead.
    pub(crate) positions: Vec<(Partition, Position, Offset)>,
}

/// A fetch that waits for new records.
#[derive(Clone, Debug)]
pub(crate) struct DelayedFetch(FetchRequest);

impl Broker {
    /// Handles a follower's fetch: responds now if there is new data, and delays the response otherwise.
    pub(super) fn handle_fetch(&mut self, request: FetchRequest, now: Now, out: &mut StepOutput) {
        let (responses, has_data) = self.read_for_follower(&request, true, now);
        let Some(process) = &mut self.process else { return };
        let reads_ahead = request.positions.iter().any(|(_, read, offset)| *offset < read.offset);
        if has_data || reads_ahead {
            self.send_fetch_response(&request, responses, out);
        } else {
            let (from, fetch_id) = (request.from, request.fetch_id);
            process.delayed_fetches.push(DelayedFetch(request));
            let step = Step::CompleteDelayedFetch {
                node_index: self.node_index,
                generation: self.generation,
                from,
                fetch_id,
            };
            out.schedule(FETCH_WAIT, step);
        }
        self.process_outputs(now, out);
    }

    /// Responds to a delayed fetch whose wait time has expired.
    pub(super) fn complete_expired_fetch(
        &mut self,
        from: usize,
        fetch_id: u64,
        now: Now,
        out: &mut StepOutput,
    ) {
        let Some(process) = &mut self.process else { return };
        let is_match =
            |delayed: &DelayedFetch| delayed.0.from == from && delayed.0.fetch_id == fetch_id;
        let Some(index) = process.delayed_fetches.iter().position(is_match) else { return };
        let DelayedFetch(request) = process.delayed_fetches.remove(index);
        let (responses, _) = self.read_for_follower(&request, false, now);
        self.send_fetch_response(&request, responses, out);
    }

    /// Responds to the delayed fetches that have new data.
    pub(super) fn complete_delayed_fetches(&mut self, now: Now, out: &mut StepOutput) {
        let Some(process) = &mut self.process else { return };
        for DelayedFetch(request) in std::mem::take(&mut process.delayed_fetches) {
            let (responses, has_data) = self.read_for_follower(&request, false, now);
            if has_data {
                self.send_fetch_response(&request, responses, out);
            } else if let Some(process) = &mut self.process {
                process.delayed_fetches.push(DelayedFetch(request));
            }
        }
    }

    fn send_fetch_response(
        &self,
        request: &FetchRequest,
        responses: PartitionResponses,
        out: &mut StepOutput,
    ) {
        let FetchRequest { from, generation, fetch_id, .. } = *request;
        let message = Message::FetchResponse { generation, leader: self.node, fetch_id, responses };
        out.send(self.node_index, from, message);
    }

    /// Reads the partitions of a follower's fetch; also returns whether the response has records or an error.
    fn read_for_follower(
        &mut self,
        request: &FetchRequest,
        is_first_read: bool,
        now: Now,
    ) -> (PartitionResponses, bool) {
        let Some(process) = &mut self.process else { return (Vec::new(), false) };
        let registration = process.image.broker(request.node);
        let eligible = registration.is_some_and(|broker| {
            broker.is_active() && request.epoch.is_none_or(|epoch| epoch == broker.epoch)
        });
        let mut has_data = false;
        let mut responses = Vec::new();
        for (id, position, fetch_offset) in &request.positions {
            let follower_state = FollowerFetch {
                node: request.node,
                broker_epoch: request.epoch,
                offset: *fetch_offset,
                log_start: position.log_start,
                eligible,
            };
            let response = match process.replicas.get_mut(id) {
                None => PartitionResponse::Rejected,
                Some(replica) => {
                    let (response, needs_isr_change) = replica.serve_follower_fetch(
                        position,
                        is_first_read.then_some(&follower_state),
                        now.mono,
                    );
                    if needs_isr_change {
                        process.pending_isr_changes.insert(*id);
                    }
                    response
                }
            };
            has_data |= match &response {
                PartitionResponse::Records { records, .. } => !records.is_empty(),
                _ => true,
            };
            responses.push((*id, *position, response));
        }
        (responses, has_data)
    }

    /// Sends the next pending ISR change to the controller, unless one is in flight.
    pub(super) fn send_alter_partition(&mut self, out: &mut StepOutput) {
        let Some(process) = &mut self.process else { return };
        let (None, Some(epoch)) = (process.isr_request_in_flight, process.epoch) else { return };
        while let Some(id) = process.pending_isr_changes.pop_first() {
            let isr_request = process.replicas.get(&id).and_then(|replica| replica.isr_request());
            let Some(isr_request) = isr_request else { continue };
            process.last_isr_request_id += 1;
            process.isr_request_in_flight = Some(process.last_isr_request_id);
            let member = |(node, known_epoch): &(NodeId, Option<BrokerEpoch>)| {
                (node.to_wire(), if *node == self.node { Some(epoch) } else { *known_epoch })
            };
            let change = IsrChange {
                partition: id.1.to_wire(),
                leader_epoch: isr_request.leader_epoch.to_wire(),
                partition_epoch: isr_request.partition_epoch.to_wire(),
                isr: isr_request.isr.iter().map(member).collect(),
                recovery: LeaderRecovery::Recovered,
            };
            let partitions = vec![(id.0, change)];
            let request =
                Request::AlterPartition(AlterPartition { broker: self.node, epoch, partitions });
            let purpose = CallPurpose::AlterPartition {
                request_id: process.last_isr_request_id,
                partition: id,
                isr_request,
            };
            out.call_controller(ControllerCall {
                from: self.node_index,
                generation: self.generation,
                purpose,
                request,
            });
            let step = Step::AlterPartitionTimeout {
                node_index: self.node_index,
                generation: self.generation,
                request_id: process.last_isr_request_id,
                partition: id,
            };
            out.schedule(CONTROLLER_TIMEOUT, step);
            return;
        }
    }

    /// Handles an AlterPartition response. An `outcome` of `None` means that the request timed out; it is then retried.
    pub(super) fn handle_alter_partition_response(
        &mut self,
        request_id: u64,
        partition: Partition,
        outcome: Option<(IsrRequest, Response)>,
        now: Now,
        out: &mut StepOutput,
    ) {
        let Some(process) = &mut self.process else { return };
        if process.isr_request_in_flight != Some(request_id) {
            return;
        }
        process.isr_request_in_flight = None;
        let parsed = outcome.and_then(|(isr_request, response)| {
            Some((isr_request, parse_isr_response(&response)?))
        });
        let should_retry = match (parsed, process.replicas.get_mut(&partition)) {
            (Some((isr_request, outcome)), Some(replica)) => {
                replica.handle_isr_response(&isr_request, outcome)
            }
            (None, _) => true,
            (_, None) => false,
        };
        if should_retry {
            process.pending_isr_changes.insert(partition);
        }
        self.process_outputs(now, out);
    }
}

type PartitionResponses = Vec<(Partition, Position, PartitionResponse)>;

fn parse_isr_response(response: &Response) -> Option<IsrResponse> {
    let Response::PartitionsAltered(altered) = response else { return None };
    match &altered.first()?.2 {
        Ok(AlteredPartition { leader_epoch, isr, recovery, partition_epoch, .. }) => {
            Some(IsrResponse::Changed(UpdatedIsrState {
                leader_epoch: *leader_epoch,
                partition_epoch: *partition_epoch,
                isr: isr.clone(),
                recovering: *recovery == LeaderRecovery::Recovering,
            }))
        }
        Err(code) => IsrResponse::of_error(*code),
    }
}
