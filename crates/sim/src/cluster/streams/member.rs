//! A stream thread: it sends heartbeats, starts assigned tasks immediately, revokes tasks after a delay, restores
//! state, and commits offsets for its active tasks.
//!
//! During the fault phase it also shuts down, crashes, stalls past its session timeout, and takes longer than its
//! rebalance timeout to revoke tasks.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_group::{
    CommittedOffset, Epoch, GroupError, MemberId, OffsetCommit, OffsetCommitPartition,
    OffsetCommitTopic, Request, Response, StreamsHeartbeat, StreamsRequest, StreamsResponse, Task,
    TaskOffsets, TaskRole, Tasks,
};
use ottla_types::{Generation, MonoTime, PartitionIndex, TopicId};

use super::{GROUP, input_topic, topology};
use crate::cluster::connection::CoordinatorConnection;
use crate::cluster::group_clients::ClientContext;
use crate::event::Event;
use crate::group_event::{StreamsEvent, TaskOwner};

const REBALANCE_TIMEOUT_MS: i32 = 8_000;
/// The end offset of every changelog: several times `streams.acceptable.recovery.lag`.
const CHANGELOG_END: i64 = 50_000;
/// How many changelog records a thread restores in one step.
const RESTORED_PER_STEP: i64 = 8_000;

/// A stream thread. It gets a new member id at each restart, and keeps its process id.
#[derive(Debug)]
pub(crate) struct StreamsMember {
    address: usize,
    process: usize,
    pub(in crate::cluster) coordinator: CoordinatorConnection,
    restarts: u64,
    state: MemberState,
}

/// The state that a thread loses when it restarts or is fenced.
#[derive(Debug, Default)]
struct MemberState {
    epoch: Epoch,
    /// The last assignment from the coordinator.
    assigned: Tasks,
    /// The assigned tasks, plus any that have not been revoked yet.
    owned: Tasks,
    revoke_at: Option<MonoTime>,
    /// The tasks last reported. As in the Java client, they are resent only after a change or a failed heartbeat.
    last_reported: Option<Tasks>,
    /// The changelog offset up to which each task's state is restored.
    restored: BTreeMap<Task, i64>,
    next_heartbeat: MonoTime,
}

impl StreamsMember {
    pub(crate) fn new(address: usize, process: usize) -> Self {
        let coordinator = CoordinatorConnection::new(address);
        Self { address, process, coordinator, restarts: 0, state: MemberState::default() }
    }

    fn id(&self) -> MemberId {
        format!("t{}-{}", self.address, self.restarts).into()
    }

    pub(crate) fn task_owner(&self) -> TaskOwner {
        TaskOwner { member: self.id(), process: self.process, tasks: self.state.owned.clone() }
    }

    /// Runs one step; returns the delay until the next one, in milliseconds.
    pub(crate) fn step(&mut self, cx: &mut ClientContext<'_>) -> u64 {
        if cx.should_inject_fault(150) {
            self.restart(cx);
            return 100 + cx.random.below(20_000);
        }
        self.state.run_tasks(cx);
        if self.coordinator.cancel_if_timed_out(cx.now) {
            self.state.last_reported = None;
        }
        if self.coordinator.is_idle() {
            // After a stall, a fenced thread may send a commit before a heartbeat reveals that it is fenced.
            let commit = cx.random.once_in(4).then(|| self.offset_commit_request()).flatten();
            if let Some(commit) = commit {
                self.coordinator.send(commit, cx.image, cx.now, cx.out);
            } else if self.state.is_heartbeat_due(cx.now) {
                self.send_heartbeat(cx);
            }
        }
        if cx.should_inject_fault(150) {
            5_000 + cx.random.below(20_000)
        } else {
            300 + cx.random.below(900)
        }
    }

    /// Crashes, or shuts down and leaves the group.
    fn restart(&mut self, cx: &mut ClientContext<'_>) {
        self.coordinator.close();
        if cx.random.once_in(2) {
            self.state = MemberState { epoch: Epoch::LEFT, ..MemberState::default() };
            self.send_heartbeat(cx);
        }
        (self.restarts, self.state) = (self.restarts + 1, MemberState::default());
    }

    fn send_heartbeat(&mut self, cx: &mut ClientContext<'_>) {
        let (owner, state) = (self.task_owner(), &mut self.state);
        let joins = state.epoch == Epoch(0);
        let has_changed = state.last_reported.as_ref() != Some(&state.owned);
        state.last_reported = Some(state.owned.clone());
        let offsets = match has_changed || cx.random.once_in(2) {
            true => state.task_offsets(),
            false => TaskOffsets::default(),
        };
        let heartbeat = StreamsHeartbeat {
            member: owner.member.clone(),
            epoch: state.epoch,
            rebalance_timeout_ms: joins.then_some(REBALANCE_TIMEOUT_MS),
            topology: joins.then(topology),
            process: joins.then(|| format!("p{}", self.process).into()),
            owned: (joins || has_changed).then(|| state.owned.clone()),
            // The first process runs a version of Kafka Streams that does not report task offsets.
            offsets: (0 < self.process).then_some(offsets),
            ..Default::default()
        };
        let request =
            Request::Streams(GROUP.into(), StreamsRequest::Heartbeat(Box::new(heartbeat)));
        let request = self.coordinator.send(request, cx.image, cx.now, cx.out);
        cx.out.events.push(Event::Streams(StreamsEvent::HeartbeatSent { owner, request }));
    }

    /// A commit for the input partitions of the active tasks, if there are any.
    fn offset_commit_request(&self) -> Option<Request> {
        let mut by_topic = BTreeMap::<_, Vec<_>>::new();
        for (_, task) in self.state.owned.iter().filter(|(role, _)| *role == TaskRole::Active) {
            by_topic.entry(input_topic(task)).or_default().push(OffsetCommitPartition {
                partition: PartitionIndex::from_wire(task.partition)?,
                offset: CommittedOffset(0),
                leader_epoch: None,
                metadata: String::new(),
            });
        }
        let topics = Vec::from_iter(by_topic.into_iter().map(|(topic, partitions)| {
            OffsetCommitTopic { topic: topic.into(), topic_id: TopicId::default(), partitions }
        }));
        (!topics.is_empty()).then(|| {
            Request::OffsetCommit(OffsetCommit {
                group: GROUP.into(),
                generation: Generation::from_wire(self.state.epoch.0),
                member: self.id(),
                instance: None,
                retention: None,
                knows_group_id_not_found: true,
                topics,
            })
        })
    }

    pub(crate) fn handle_response(&mut self, response: Response, now: MonoTime) {
        let state = &mut self.state;
        match response {
            // Commit errors are ignored: if the member is fenced, its next heartbeat fails too.
            Response::OffsetCommit(_) => {}
            // Ignore the response to the leave heartbeat of the thread's previous member id.
            Response::Streams(Ok(StreamsResponse::Heartbeat(it))) if it.epoch == Epoch::LEFT => {}
            Response::Streams(Ok(StreamsResponse::Heartbeat(response))) => {
                (state.epoch, state.next_heartbeat) =
                    (response.epoch, now.after(response.interval));
                if let Some(tasks) = response.tasks {
                    // The client converts a promoted standby or warm-up task in one step.
                    state.owned.retain(|(_, it)| !tasks.contains(&(TaskRole::Active, it.clone())));
                    state.owned.extend(tasks.iter().cloned());
                    state.assigned = tasks;
                }
            }
            Response::Streams(Err(rejected)) => match rejected.error {
                GroupError::FencedMemberEpoch | GroupError::UnknownMemberId => {
                    *state = MemberState::default();
                }
                _ => state.last_reported = None,
            },
            other => panic!("unexpected response to a streams group heartbeat: {other:?}"),
        }
    }
}

impl MemberState {
    /// Revokes tasks when their delay is over, and restores state.
    fn run_tasks(&mut self, cx: &mut ClientContext<'_>) {
        if self.owned != self.assigned && self.revoke_at.is_none() {
            let millis = if cx.should_inject_fault(15) { 12_000 } else { cx.random.below(2_500) };
            self.revoke_at = Some(cx.now.after(Duration::from_millis(millis)));
        }
        if self.revoke_at.take_if(|at| *at <= cx.now).is_some() {
            self.owned.clone_from(&self.assigned);
        }
        let advanced = self.owned.iter().map(|(_, task)| {
            let offset = self.restored.get(task).copied().unwrap_or_default();
            (task.clone(), CHANGELOG_END.min(offset + RESTORED_PER_STEP))
        });
        self.restored = advanced.collect();
    }

    fn is_heartbeat_due(&self, now: MonoTime) -> bool {
        self.next_heartbeat <= now || self.last_reported.as_ref() != Some(&self.owned)
    }

    fn task_offsets(&self) -> TaskOffsets {
        let ends = self.restored.keys().map(|task| (task.clone(), CHANGELOG_END));
        TaskOffsets { reached: Some(self.restored.clone()), ends: Some(ends.collect()) }
    }
}
