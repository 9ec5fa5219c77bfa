//! ShareFetch handling, in the real handler's order: the share session, then acknowledgements, then acquisition.
//!
//! A ShareAcknowledge is modelled as a fetch without partitions. Every request lists all partitions of its session.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use ottla_share::{AcquireMode, Group, Member, ShareKey};
use ottla_types::{ErrorCode, MonoTime, Offset};

use super::leader::{Acks, Leader};
use super::{Context, ShareBroker};
use crate::cluster::Message;
use crate::event::Partition;

/// The session epoch of the request that opens a session.
pub(super) const INITIAL_EPOCH: i32 = 0;
/// The session epoch of the request that closes a session.
pub(super) const FINAL_EPOCH: i32 = -1;
/// How long a response waits for acknowledgements to be stored: three write timeouts of the share coordinator.
const ACKNOWLEDGE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Debug)]
pub(crate) struct FetchRequest {
    /// The member's address on the network.
    pub(super) client: usize,
    pub(super) request_id: u64,
    pub(super) connection: u64,
    pub(super) session: (Group, Member),
    pub(super) session_epoch: i32,
    pub(super) acks: BTreeMap<Partition, Acks>,
    pub(super) partitions: Vec<Partition>,
    pub(super) mode: AcquireMode,
    pub(super) max_records: u32,
}

impl FetchRequest {
    fn key(&self, Partition(topic, partition): Partition) -> ShareKey {
        ShareKey { group: self.session.0.clone(), topic, partition }
    }
}

/// The acquired records, or a session error. Members ignore per-partition errors.
pub(super) type FetchResponse = Result<Vec<(Partition, Range<Offset>)>, ErrorCode>;

pub(super) struct Session {
    next_epoch: i32,
    connection: u64,
}

/// A response that waits until the acknowledgements of its request are stored.
pub(super) struct DelayedResponse {
    id: u64,
    client: usize,
    message: Message,
    deadline: MonoTime,
}

impl DelayedResponse {
    pub(super) fn deadline(&self) -> MonoTime {
        self.deadline
    }
}

impl ShareBroker {
    pub(super) fn handle_fetch(&mut self, request: &FetchRequest, cx: &mut Context<'_>) {
        let id = cx.next_request_id();
        let result = self.advance_session(request).map(|()| {
            self.load_share_partitions(request, cx);
            for (partition, acks) in &request.acks {
                if let Some(leader) = self.leaders.get_mut(&request.key(*partition)) {
                    leader.acknowledge(&request.session.1, acks, id, cx);
                }
            }
            if request.session_epoch == FINAL_EPOCH {
                self.close_session(&request.session, cx);
            }
            self.acquire(request, cx)
        });
        self.delayed.push(DelayedResponse {
            id,
            client: request.client,
            message: Message::ShareFetchResponse((request.request_id, result)),
            deadline: cx.now.mono.after(ACKNOWLEDGE_TIMEOUT),
        });
    }

    fn advance_session(&mut self, request: &FetchRequest) -> Result<(), ErrorCode> {
        if request.session_epoch == INITIAL_EPOCH {
            let session = Session { next_epoch: 1, connection: request.connection };
            self.sessions.insert(request.session.clone(), session);
            return Ok(());
        }
        let session = self.sessions.get_mut(&request.session);
        let session = session.ok_or(ErrorCode::ShareSessionNotFound)?;
        if ![session.next_epoch, FINAL_EPOCH].contains(&request.session_epoch) {
            return Err(ErrorCode::InvalidShareSessionEpoch);
        }
        session.next_epoch += 1;
        Ok(())
    }

    fn load_share_partitions(&mut self, request: &FetchRequest, cx: &mut Context<'_>) {
        let now = cx.now.mono;
        for key in request.partitions.iter().map(|partition| request.key(*partition)) {
            if let Some(replica) = cx.led_replica(&key) {
                let epoch = replica.role().epoch();
                self.leaders.entry(key.clone()).or_insert_with(|| Leader::new(key, epoch, now));
            }
        }
    }

    fn acquire(
        &mut self,
        request: &FetchRequest,
        cx: &mut Context<'_>,
    ) -> Vec<(Partition, Range<Offset>)> {
        let (mut records, mut remaining) = (Vec::new(), request.max_records);
        for partition in &request.partitions {
            let Some(leader) = self.leaders.get_mut(&request.key(*partition)) else { continue };
            for acquired in leader.acquire(&request.session.1, request.mode, remaining, cx) {
                let count = acquired.offsets.end.since(acquired.offsets.start);
                remaining = remaining.saturating_sub(
                    u32::try_from(count).expect("the record count of one read fits in u32"),
                );
                records.push((*partition, acquired.offsets));
            }
            if remaining == 0 {
                break;
            }
        }
        records
    }

    /// Closes the sessions that a connection has opened.
    pub(super) fn close_connection(&mut self, connection: u64, cx: &mut Context<'_>) {
        let opened = self.sessions.iter().filter(|(_, session)| session.connection == connection);
        for id in Vec::from_iter(opened.map(|(id, _)| id.clone())) {
            self.close_session(&id, cx);
        }
    }

    fn close_session(&mut self, id: &(Group, Member), cx: &mut Context<'_>) {
        self.sessions.remove(id);
        for (_, leader) in self.leaders.iter_mut().filter(|(key, _)| key.group == id.0) {
            leader.release_all(&id.1, cx);
        }
    }

    /// Sends the responses whose acknowledgements are stored, have failed, or have timed out.
    pub(super) fn complete_delayed_responses(&mut self, cx: &mut Context<'_>) {
        let is_complete = |response: &mut DelayedResponse| {
            response.deadline <= cx.now.mono
                || !self.leaders.values().any(|leader| leader.is_delaying_response(response.id))
        };
        for response in self.delayed.extract_if(.., is_complete) {
            cx.out.send(cx.node_index, response.client, response.message);
        }
    }
}
