//! Share-partition initialization, which the group coordinator's broker performs when a heartbeat response requests it.
//! Mirrors `ShareHandle::initialize_group_state`.

use std::ops::ControlFlow;
use std::time::Duration;

use ottla_group::{
    GroupId, PartitionSet, Request, ShareRequest, ShareResponse, ShareStatePartitions,
};
use ottla_share::{PersistedState, ShareError, ShareKey, StateEpoch, StateRequest};
use ottla_types::MonoTime;

use super::Context;
use super::state_call::StateCall;
use crate::cluster::group_settings::INITIALIZE_RETRY_INTERVAL;
use crate::cluster::{Step, StepOutput};
use crate::event::Event;
use crate::group_event::ShareEvent;

/// Emits events for the assignment in a heartbeat response, and schedules any initialization that it requests.
pub(crate) fn observe_heartbeat(
    group: &GroupId,
    response: &ShareResponse,
    (node_index, time): (usize, MonoTime),
    out: &mut StepOutput,
) {
    let ShareResponse::Heartbeat(heartbeat, work) = response else { return };
    for (topic, partitions) in heartbeat.assignment.iter().flatten() {
        for partition in partitions {
            let key = ShareKey { group: (**group).into(), topic: *topic, partition: *partition };
            out.events.push(Event::Share { key, time, event: ShareEvent::Assigned });
        }
    }
    if !work.partitions.is_empty() {
        let (group, work) = (group.clone(), work.clone());
        out.schedule(Duration::ZERO, Step::InitializeShareState { node_index, group, work });
    }
}

pub(super) struct Initializer {
    group: GroupId,
    work: ShareStatePartitions,
    calls: Vec<StateCall>,
    initialized: PartitionSet,
    deadline: MonoTime,
}

impl Initializer {
    pub(super) fn new(group: GroupId, work: ShareStatePartitions, now: MonoTime) -> Self {
        let (request, mut calls) =
            (StateRequest::Initialize(Some(StateEpoch(work.epoch.0)), None), Vec::new());
        for (topic, partitions) in &work.partitions {
            for partition in partitions {
                let key = ShareKey { group: (*group).into(), topic: *topic, partition: *partition };
                calls.push(StateCall::new(key, request.clone(), now));
            }
        }
        let deadline = now.after(INITIALIZE_RETRY_INTERVAL * 2 / 3);
        Self { group, work, calls, initialized: PartitionSet::new(), deadline }
    }

    pub(super) fn deadline(&self) -> MonoTime {
        self.calls.iter().map(StateCall::deadline).fold(self.deadline, MonoTime::min)
    }

    pub(super) fn handle_response(
        &mut self,
        request_id: u64,
        result: &Result<PersistedState, ShareError>,
        now: MonoTime,
    ) {
        self.calls.retain_mut(|call| {
            let Some(result) = call.handle_response(request_id, result, now) else { return true };
            if result.is_ok() {
                self.initialized.entry(call.key.topic).or_default().insert(call.key.partition);
            }
            false
        });
    }

    /// Sends the requests that are due. Once all have completed or the deadline has passed, reports the initialized
    /// partitions to this broker's group coordinator, if there is one, and returns `Break`.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> ControlFlow<()> {
        if !self.calls.is_empty() && cx.now.mono < self.deadline {
            self.calls.iter_mut().for_each(|call| call.poll(cx));
            return ControlFlow::Continue(());
        }
        let (work, initialized) = (self.work.clone(), self.initialized.clone());
        let request = Request::Share(
            self.group.clone(),
            ShareRequest::CompleteInitialization { work, done: initialized },
        );
        let request_id = cx.next_request_id();
        if let Some(groups) = &mut cx.groups {
            groups.handle_request(cx.node_index, request_id, request, cx.now);
        }
        ControlFlow::Break(())
    }
}
