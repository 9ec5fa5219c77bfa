//! Share groups (KIP-932) on a broker: its share coordinator, its share-partition leaders and its share sessions.
//!
//! The state machines are the real ones from the `share` crate. The code around them mirrors
//! `ottla_coordinator_service::share` and the ShareFetch handler, with messages and deadlines instead of tasks. Fetches
//! do not wait for records.

mod consumer;
mod coordinator;
mod dead_letters;
mod fetch;
mod initializer;
mod leader;
mod membership;
mod state_call;

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_group::{GroupId, GroupShard, ShareStatePartitions};
use ottla_log::{Admission, AppendOrigin};
use ottla_metadata::{ClusterImage, ImageDelta};
use ottla_share::{Group, Member, PersistedState, ShareError, ShareKey, ShareShard, StateRequest};
use ottla_types::{ErrorCode, MonoTime, NodeId, Now};

use super::broker::Broker;
use super::coordinator::Coordinator;
use super::replica::{NewBatch, Replica};
use super::{ClusterSettings, GroupSettings, Message, Step, StepOutput};
use crate::event::{Event, Partition};
use crate::group_event::ShareEvent;
pub(super) use consumer::{GroupLifetime, ShareConsumer};
pub(super) use coordinator::SHARE_STATE_TOPIC;
pub(super) use dead_letters::DEAD_LETTER_TOPIC;
use fetch::{DelayedResponse, FetchRequest, FetchResponse, Session};
use initializer::Initializer;
pub(super) use initializer::observe_heartbeat;
use leader::Leader;

#[derive(Clone, Debug)]
pub(crate) enum ShareMessage {
    /// A member's ShareFetch.
    Fetch(Box<FetchRequest>),
    /// The connection with this id is closed.
    Disconnected(u64),
    /// A request to the share coordinator.
    StateRequest { from: usize, request_id: u64, key: ShareKey, state_request: StateRequest },
    /// The share coordinator's response.
    StateResponse { request_id: u64, result: Result<PersistedState, ShareError> },
    /// A produce request to the dead-letter topic, with acks=all.
    DeadLetters { from: usize, request_id: u64, partition: Partition, records: Bytes },
}

/// The response to a ShareFetch, with its request id.
pub(super) type ShareFetchResponse = (u64, FetchResponse);

/// The share group state of a running broker.
pub(super) struct ShareBroker {
    settings: GroupSettings,
    coordinator: Option<Coordinator<ShareShard>>,
    leaders: BTreeMap<ShareKey, Leader>,
    sessions: BTreeMap<(Group, Member), Session>,
    delayed: Vec<DelayedResponse>,
    initializers: Vec<Initializer>,
    /// When the next scheduled `Step::PollCoordinators` runs, so that no redundant one is scheduled.
    scheduled_deadline: Option<MonoTime>,
}

/// The parts of a broker that the share group code uses during one step.
struct Context<'a> {
    node_index: usize,
    now: Now,
    settings: GroupSettings,
    image: &'a ClusterImage,
    replicas: &'a mut BTreeMap<Partition, Replica>,
    groups: Option<&'a mut Coordinator<GroupShard>>,
    last_request_id: &'a mut u64,
    out: &'a mut StepOutput,
}

impl Context<'_> {
    /// Returns a request id that this broker has never used.
    fn next_request_id(&mut self) -> u64 {
        *self.last_request_id += 1;
        *self.last_request_id
    }

    fn send(&mut self, to: usize, message: ShareMessage) {
        self.out.send(self.node_index, to, Message::Share(message));
    }

    fn emit(&mut self, key: &ShareKey, event: ShareEvent) {
        self.out.events.push(Event::Share { key: key.clone(), time: self.now.mono, event });
    }

    /// The replica of a share-partition's topic partition, if this broker leads it.
    fn led_replica(&mut self, key: &ShareKey) -> Option<&mut Replica> {
        let replica = self.replicas.get_mut(&Partition(key.topic, key.partition));
        replica.filter(|replica| replica.leader().is_some())
    }
}

impl ShareBroker {
    pub(super) fn new(settings: GroupSettings) -> Self {
        Self {
            settings,
            coordinator: None,
            leaders: BTreeMap::new(),
            sessions: BTreeMap::new(),
            delayed: Vec::new(),
            initializers: Vec::new(),
            scheduled_deadline: None,
        }
    }

    fn drop_deposed_leaders(&mut self, node: NodeId, image: &ClusterImage) {
        self.leaders.retain(|key, leader| {
            let topic = image.topic_by_id(key.topic);
            let state = topic.and_then(|topic| topic.partitions.get(&key.partition));
            // If the epoch has advanced by two or more, another broker may have led in between.
            state.is_some_and(|state| {
                state.leader == Some(node) && state.leader_epoch <= leader.epoch().next()
            })
        });
    }

    fn handle(&mut self, message: ShareMessage, cx: &mut Context<'_>) {
        match message {
            ShareMessage::Fetch(request) => self.handle_fetch(&request, cx),
            ShareMessage::Disconnected(connection) => self.close_connection(connection, cx),
            ShareMessage::StateRequest { from, request_id, key, state_request } => {
                self.handle_state_request((from, request_id), key, state_request, cx);
            }
            ShareMessage::StateResponse { request_id, result } => {
                self.leaders
                    .retain(|_, leader| leader.handle_response(request_id, &result, cx).is_ok());
                for initializer in &mut self.initializers {
                    initializer.handle_response(request_id, &result, cx.now.mono);
                }
            }
            ShareMessage::DeadLetters { .. } => {
                unreachable!("the broker appends dead letters before it dispatches share messages")
            }
        }
    }

    /// Does all work that is due; returns the next deadline.
    fn poll(&mut self, cx: &mut Context<'_>) -> Option<MonoTime> {
        let Self { leaders, sessions, .. } = self;
        leaders.retain(|key, leader| {
            leader.poll(cx);
            !leader.is_idle() || sessions.keys().any(|(group, _)| *group == key.group)
        });
        self.initializers.retain_mut(|initializer| initializer.poll(cx).is_continue());
        self.complete_delayed_responses(cx);
        let leaders = self.leaders.values().filter_map(Leader::deadline);
        let initializers = self.initializers.iter().map(Initializer::deadline);
        leaders.chain(initializers).chain(self.delayed.iter().map(DelayedResponse::deadline)).min()
    }
}

impl Broker {
    /// Runs `action` if this broker is running and has share groups.
    fn with_share_broker(
        &mut self,
        now: Now,
        out: &mut StepOutput,
        action: impl FnOnce(&mut ShareBroker, &mut Context<'_>),
    ) {
        let Some(process) = &mut self.process else { return };
        let Some(shares) = &mut process.shares else { return };
        let mut cx = Context {
            node_index: self.node_index,
            now,
            settings: shares.settings,
            image: &process.image,
            replicas: &mut process.replicas,
            groups: process.groups.as_mut(),
            last_request_id: &mut self.last_request_id,
            out,
        };
        action(shares, &mut cx);
    }

    /// Loads or unloads the share coordinator and drops share-partitions, as new metadata requires.
    pub(super) fn apply_share_metadata(
        &mut self,
        delta: &ImageDelta,
        cluster_settings: ClusterSettings,
        now: Now,
        out: &mut StepOutput,
    ) {
        let (Some(process), Some(settings)) = (&mut self.process, cluster_settings.groups) else {
            return;
        };
        let shares = process.shares.get_or_insert_with(|| ShareBroker::new(settings));
        let (slot, replicas) = (&mut shares.coordinator, &mut process.replicas);
        Coordinator::apply_metadata(slot, (self.node, cluster_settings), delta, replicas, now, out);
        shares.drop_deposed_leaders(self.node, &process.image);
    }

    pub(super) fn handle_share_message(
        &mut self,
        message: ShareMessage,
        now: Now,
        out: &mut StepOutput,
    ) {
        let is_request =
            !matches!(message, ShareMessage::StateResponse { .. } | ShareMessage::Disconnected(_));
        // A fenced broker does not respond; its clients retry.
        if self.process.as_ref().is_none_or(|process| process.fenced && is_request) {
            return;
        }
        match message {
            ShareMessage::DeadLetters { from, request_id, partition, records } => {
                let (origin, admission) = (AppendOrigin::Client, Admission::default());
                let batch = NewBatch { records, origin, admission };
                self.append_and_respond((from, request_id), partition, batch, now, out);
            }
            message => self.with_share_broker(now, out, |shares, cx| shares.handle(message, cx)),
        }
        self.process_outputs(now, out);
    }

    /// Completes the dead-letter write with this request id, if there is one.
    pub(super) fn handle_dead_letter_response(
        &mut self,
        request_id: u64,
        result: Result<(), ErrorCode>,
        now: Now,
        out: &mut StepOutput,
    ) {
        // After an error, the write is retried when it times out.
        if result.is_ok() {
            self.with_share_broker(now, out, |shares, cx| {
                shares.leaders.values_mut().for_each(|it| it.complete_dead_letters(request_id, cx));
            });
        }
    }

    /// Starts initializing the share-partitions that a heartbeat response requests.
    pub(super) fn initialize_share_state(
        &mut self,
        group: GroupId,
        work: ShareStatePartitions,
        now: Now,
        out: &mut StepOutput,
    ) {
        self.with_share_broker(now, out, |shares, _| {
            shares.initializers.push(Initializer::new(group, work, now.mono));
        });
        self.process_outputs(now, out);
    }

    /// Does all share group work that is due, and schedules a step for the next deadline.
    pub(super) fn drive_share_groups(&mut self, now: Now, out: &mut StepOutput) {
        let (node_index, generation) = (self.node_index, self.generation);
        self.with_share_broker(now, out, |shares, cx| {
            let coordinator_deadline = shares.drive_coordinator(cx);
            shares.scheduled_deadline.take_if(|scheduled_deadline| *scheduled_deadline <= now.mono);
            let next = shares
                .poll(cx)
                .filter(|next| shares.scheduled_deadline.is_none_or(|it| *next < it));
            // Scheduling a step for a deadline that is already due would loop forever at the same simulated time.
            assert!(
                next.is_none_or(|next| now.mono < next),
                "a deadline that is already due was not handled"
            );
            shares.scheduled_deadline = next.or(shares.scheduled_deadline);
            for due in next.into_iter().chain(coordinator_deadline) {
                cx.out.schedule(
                    due.since(now.mono),
                    Step::PollCoordinators { node_index, generation },
                );
            }
        });
    }
}
