//! A share consumer: it fetches from the partition leaders, and accepts, releases, rejects or renews each record.
//!
//! During the fault phase it also shuts down, crashes, and stalls past its lock and session timeouts. It acknowledges
//! records no matter how long ago it acquired them, so leaders must reject acknowledgements of records that it no
//! longer holds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_group::{GroupId, Response};
use ottla_share::{Ack, AcquireMode};
use ottla_testkit::Random;
use ottla_types::{MonoTime, Offset};

use super::fetch::{FINAL_EPOCH, FetchRequest, INITIAL_EPOCH};
use super::leader::Acks;
use super::membership::Membership;
use super::{ShareFetchResponse, ShareMessage};
use crate::cluster::connection::CoordinatorConnection;
use crate::cluster::group_clients::ClientContext;
use crate::cluster::{Message, broker_index};
use crate::event::Partition;

/// `request.timeout.ms`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
const TEMPORARY_GROUP_SECONDS: u64 = 40;
/// Offsets that are multiples of this are poison records: every consumer releases them.
const POISON_INTERVAL: u64 = 41;

/// How long a consumer's group is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GroupLifetime {
    /// For the whole run.
    Permanent,
    /// For `TEMPORARY_GROUP_SECONDS`, so that new share-partitions keep being initialized during faults.
    Temporary,
}

impl GroupLifetime {
    pub(crate) fn group_at(self, now: MonoTime) -> GroupId {
        let generation = now.since(MonoTime::ZERO).as_secs() / TEMPORARY_GROUP_SECONDS;
        match self {
            Self::Permanent => "workers".into(),
            Self::Temporary => format!("temporary-{generation}").into(),
        }
    }
}

/// A share consumer. It gets a new member id at each restart.
#[derive(Debug)]
pub(crate) struct ShareConsumer {
    address: usize,
    lifetime: GroupLifetime,
    pub(in crate::cluster) coordinator: CoordinatorConnection,
    membership: Membership,
    /// The share sessions, keyed by broker index.
    sessions: BTreeMap<usize, ClientSession>,
    /// The last id used for a request, connection or restart.
    last_id: u64,
}

/// The consumer's side of a share session.
#[derive(Debug, Default)]
struct ClientSession {
    connection: Option<u64>,
    next_epoch: i32,
    /// The id and deadline of the request in flight.
    in_flight: Option<(u64, MonoTime)>,
    /// Records that have been fetched but not acknowledged.
    records: BTreeSet<(Partition, Offset)>,
}

impl ShareConsumer {
    pub(crate) fn new(address: usize, lifetime: GroupLifetime) -> Self {
        let group = lifetime.group_at(MonoTime::ZERO);
        Self {
            address,
            lifetime,
            coordinator: CoordinatorConnection::new(address),
            membership: Membership::new(group, format!("c{address}-0").into()),
            sessions: BTreeMap::new(),
            last_id: 0,
        }
    }

    /// Runs one step; returns the delay until the next one, in milliseconds.
    pub(crate) fn step(&mut self, cx: &mut ClientContext<'_>) -> u64 {
        let has_group_changed = self.lifetime.group_at(cx.now) != self.membership.group;
        if has_group_changed || cx.should_inject_fault(100) {
            if cx.should_inject_fault(2) {
                self.crash(cx);
            } else {
                self.shut_down(cx);
            }
            let restart = self.next_id();
            let member = format!("c{}-{restart}", self.address).into();
            self.membership = Membership::new(self.lifetime.group_at(cx.now), member);
            return 100 + cx.random.below(if has_group_changed { 3_000 } else { 15_000 });
        }
        self.membership.poll(&mut self.coordinator, cx);
        let mut by_leader: BTreeMap<usize, Vec<Partition>> =
            self.sessions.keys().map(|broker| (*broker, Vec::new())).collect();
        for partition in &self.membership.assignment {
            let topic = cx.image.topic_by_id(partition.0);
            if let Some(leader) = topic.and_then(|it| it.partitions.get(&partition.1)?.leader) {
                by_leader.entry(broker_index(leader)).or_default().push(*partition);
            }
        }
        for (broker, partitions) in by_leader {
            self.poll_session(broker, partitions, cx);
        }
        if cx.should_inject_fault(60) {
            3_000 + cx.random.below(17_000)
        } else {
            200 + cx.random.below(900)
        }
    }

    fn crash(&mut self, cx: &mut ClientContext<'_>) {
        self.coordinator.close();
        for (broker, mut session) in std::mem::take(&mut self.sessions) {
            session.disconnect(self.address, broker, cx);
        }
    }

    fn shut_down(&mut self, cx: &mut ClientContext<'_>) {
        self.membership.leave(&mut self.coordinator, cx);
        for broker in Vec::from_iter(self.sessions.keys().copied()) {
            self.send_fetch(broker, Vec::new(), cx);
        }
    }

    fn poll_session(
        &mut self,
        broker: usize,
        partitions: Vec<Partition>,
        cx: &mut ClientContext<'_>,
    ) {
        let session = self.sessions.entry(broker).or_default();
        match session.in_flight {
            Some((_, deadline)) if cx.now < deadline => return,
            Some(_) => session.disconnect(self.address, broker, cx),
            None => {}
        }
        self.send_fetch(broker, partitions, cx);
    }

    /// Sends the next request of a session. Without partitions it closes the session.
    fn send_fetch(
        &mut self,
        broker: usize,
        mut partitions: Vec<Partition>,
        cx: &mut ClientContext<'_>,
    ) {
        let request_id = self.next_id();
        let session = self.sessions.entry(broker).or_default();
        let unique =
            u64::try_from(self.address).expect("a client address fits in u64") << 32 | request_id;
        let connection = *session.connection.get_or_insert(unique);
        let session_epoch = if partitions.is_empty() { FINAL_EPOCH } else { session.next_epoch };
        let acks = match session.next_epoch {
            INITIAL_EPOCH => BTreeMap::new(),
            _ => session.process_records(cx),
        };
        session.in_flight = Some((request_id, cx.now.after(REQUEST_TIMEOUT)));
        if session_epoch == FINAL_EPOCH {
            self.sessions.remove(&broker);
        }
        // A request that renews locks fetches nothing.
        if acks.values().flatten().any(|(_, ack)| *ack == Ack::Renew) {
            partitions.clear();
        }
        cx.random.shuffle(&mut partitions);
        let request = FetchRequest {
            client: self.address,
            request_id,
            connection,
            session: ((*self.membership.group).into(), (*self.membership.member).into()),
            session_epoch,
            acks,
            partitions,
            mode: *cx.random.choose(&[AcquireMode::BatchOptimized, AcquireMode::RecordLimit]),
            max_records: if cx.should_inject_fault(3) { 5 } else { 100 },
        };
        cx.out.send(self.address, broker, Message::Share(ShareMessage::Fetch(Box::new(request))));
    }

    pub(crate) fn handle_fetch_response(&mut self, (request_id, result): ShareFetchResponse) {
        let awaits =
            |session: &&mut ClientSession| session.in_flight.is_some_and(|it| it.0 == request_id);
        let Some(session) = self.sessions.values_mut().find(awaits) else { return };
        session.in_flight = None;
        session.next_epoch = if result.is_ok() { session.next_epoch + 1 } else { INITIAL_EPOCH };
        for (partition, offsets) in result.unwrap_or_default() {
            let offsets = offsets.start.0..offsets.end.0;
            session.records.extend(offsets.map(|offset| (partition, Offset(offset))));
        }
    }

    pub(crate) fn handle_heartbeat_response(&mut self, response: Response, now: MonoTime) {
        self.membership.handle_response(response, now);
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

impl ClientSession {
    fn disconnect(&mut self, client: usize, broker: usize, cx: &mut ClientContext<'_>) {
        (self.next_epoch, self.in_flight) = (INITIAL_EPOCH, None);
        if let Some(connection) = self.connection.take() {
            cx.out.send(client, broker, Message::Share(ShareMessage::Disconnected(connection)));
        }
    }

    /// Chooses the acknowledgements to send now. Records that are renewed or still being processed are kept.
    fn process_records(&mut self, cx: &mut ClientContext<'_>) -> BTreeMap<Partition, Acks> {
        let (mut all, is_slow) = (BTreeMap::<_, Acks>::new(), cx.should_inject_fault(5));
        self.records.retain(|(partition, offset)| {
            let ack = match cx.has_faults {
                true => choose_ack(*offset, is_slow, cx.random),
                false => Some(Ack::Accept),
            };
            let Some(ack) = ack else { return true };
            let acks = all.entry(*partition).or_default();
            match acks.last_mut() {
                Some((run, last)) if (run.end, *last) == (*offset, ack) => run.end = offset.next(),
                _ => acks.push((*offset..offset.next(), ack)),
            }
            ack == Ack::Renew
        });
        all
    }
}

/// The acknowledgement of a record; `None` if the consumer is still processing it.
fn choose_ack(offset: Offset, is_slow: bool, random: &mut Random) -> Option<Ack> {
    match random.below(20) {
        0..4 if is_slow => Some(Ack::Renew),
        4..10 if is_slow => None,
        _ if offset.0.is_multiple_of(POISON_INTERVAL) => Some(Ack::Release),
        18 => Some(Ack::Release),
        19 => Some(Ack::Reject),
        _ => Some(Ack::Accept),
    }
}
