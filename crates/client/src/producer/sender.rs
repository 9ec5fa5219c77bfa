//! The producer's sender task: combines the due batches into one request per leader, and delivers the results.
//!
//! Every other slow operation runs in a separate task, so that an unavailable broker delays only its own partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use ottla_codec::Str;
use ottla_protocol::ProduceRequest;
use ottla_types::{ErrorCode, NodeId};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::batch::Identity;
use super::lane::{Finished, Lane, passes};
use super::link::{Link, add_batch};
use super::{Acknowledged, Acks, Shared, State};
use crate::admin::millis;
use crate::connection::Connection;
use crate::error::{ClientError, Refusal};
use crate::metadata::TopicMetadata;
use crate::waits::Wait;

struct Sender {
    shared: Arc<Shared>,
    links: BTreeMap<NodeId, Link>,
    chores: JoinSet<Done>,
    /// Topics whose metadata is being fetched.
    asked: BTreeSet<Arc<str>>,
    /// Whether a producer id is being fetched, or partitions are being added to the transaction.
    is_registering: bool,
    /// The wait that is reported while a queue has an error.
    hindered: Option<Wait>,
}

/// The result of a background task.
enum Done {
    Connected(NodeId, Result<Connection, ClientError>),
    Topic(Arc<str>, Result<TopicMetadata, ClientError>),
    Identified(Result<Identity, ClientError>),
    Enlisted(Identity, Vec<usize>, Result<(), ClientError>),
}

pub(super) async fn run(shared: Arc<Shared>) {
    let mut sender = Sender {
        shared: Arc::clone(&shared),
        links: BTreeMap::new(),
        chores: JoinSet::new(),
        asked: BTreeSet::new(),
        is_registering: false,
        hindered: None,
    };
    let mut timer = pin!(tokio::time::sleep_until(Instant::now()));
    let mut done = None;
    loop {
        let (wake, results) = sender.step(&mut shared.state(), done.take(), Instant::now());
        hand_out(&shared, results);
        // A timer that fires early costs one loop iteration; resetting it may cost a system call.
        if let Some(wake) = wake.filter(|wake| timer.is_elapsed() || *wake < timer.deadline()) {
            timer.as_mut().reset(wake);
        }
        let landed = std::future::poll_fn(|context| {
            let any = sender.links.values_mut().fold(false, |any, link| link.poll(context) | any);
            if any { Poll::Ready(()) } else { Poll::Pending }
        });
        tokio::select! {
            biased;
            Some(ended) = sender.chores.join_next() => done = ended.ok(),
            () = landed => {}
            () = shared.work.notified() => {}
            () = &mut timer, if wake.is_some() => {}
        }
    }
}

/// Buffer space is released last, so that a flush returns only after all results are delivered.
fn hand_out(shared: &Shared, results: Vec<Finished>) {
    if results.is_empty() {
        return;
    }
    let mut released = 0;
    for Finished { receipt, waiters, weight } in results {
        (shared.receipts)(&receipt);
        for (at, waiter) in waiters {
            let offset = receipt.result.clone().map(|base| base.map(|base| base.plus(at as u64)));
            // The caller may have dropped the future for the result.
            let _ = waiter
                .send(offset.map(|offset| Acknowledged { partition: receipt.partition, offset }));
        }
        released += weight;
    }
    let mut state = shared.state();
    state.ledger.stats.buffered_bytes -= released;
    let left = state.ledger.stats.buffered_bytes;
    if state.awaited.take_if(|awaited| left <= *awaited).is_some() {
        shared.progress.notify_one();
    }
}

impl Sender {
    /// Does all work that is possible now; returns the next wake-up time and the new results.
    fn step(
        &mut self,
        state: &mut State,
        done: Option<Done>,
        now: Instant,
    ) -> (Option<Instant>, Vec<Finished>) {
        if let Some(done) = done {
            self.settle(state, done, now);
        }
        self.take_answers(state, now);
        loop {
            let wake = self.survey(state, now);
            let before = (state.ledger.stats, state.ledger.identity);
            self.launch(state);
            if before == (state.ledger.stats, state.ledger.identity) {
                return (wake, std::mem::take(&mut state.ledger.results));
            }
        }
    }

    fn take_answers(&mut self, state: &mut State, now: Instant) {
        for flight in self.links.values_mut().flat_map(|link| std::iter::from_fn(|| link.landed()))
        {
            for number in &flight.lanes {
                let Some(lane) = state.lanes.get_mut(*number) else { continue };
                let (answer, named) = flight.answer(lane);
                lane.answered(flight.number, answer, now, &mut state.ledger);
                // Follow the hint only once, since two brokers may name each other as leader.
                if named.is_some() && lane.has_failed_once() {
                    (lane.leader, lane.resume) = (named, now);
                }
            }
        }
    }

    /// Finds the queues that can send, and starts the tasks that the other queues wait for. Returns the next deadline.
    fn survey(&mut self, state: &mut State, now: Instant) -> Option<Instant> {
        let mut wake = None;
        let mut wake_at = |time: Instant| wake = Some(time.min(wake.unwrap_or(time)));
        state.each_active(|_, lane, ledger| {
            lane.expire(now, ledger).into_iter().for_each(&mut wake_at)
        });
        if let Some(failure) = state.ledger.failure.clone() {
            state.each_active(|_, lane, ledger| lane.fail(&failure, ledger));
        }
        let (hurries, enlists) = (state.awaited.is_some(), state.enlists);
        let lacks_id = self.shared.options.idempotent && state.ledger.identity.is_none();
        let (mut unregistered, mut hindered) = (Vec::new(), None);
        state.each_active(|number, lane, _| {
            hindered = hindered.or_else(|| lane.last_error.as_ref().map(|_| number));
            let Some(due) = lane.due(hurries) else { return };
            match lane.leader {
                _ if now < lane.resume => wake_at(lane.resume),
                None => self.ask_for(&lane.topic, true),
                Some(_) if lacks_id || (enlists && !lane.is_enlisted) => unregistered.push(number),
                Some(leader) => {
                    let link = self.links.entry(leader).or_default();
                    link.candidates.push(number);
                    link.is_due |= due <= now;
                    if now < due {
                        wake_at(due);
                    }
                }
            }
        });
        state.outdated.drain(..).for_each(|topic| self.ask_for(&topic, false));
        self.show(hindered.map(|number| &*state.lane(number)), now);
        if !unregistered.is_empty() && !self.is_registering {
            self.register(state, unregistered);
        }
        wake
    }

    fn show(&mut self, hindered: Option<&Lane>, now: Instant) {
        let Some(lane) = hindered else { return self.hindered = None };
        let wait = self
            .hindered
            .get_or_insert_with(|| self.shared.client.board().begin(lane.doing(), now));
        lane.last_error.iter().for_each(|error| wait.because(error));
    }

    fn ask_for(&mut self, topic: &Arc<str>, after_error: bool) {
        if !self.asked.insert(Arc::clone(topic)) {
            return;
        }
        let (client, topic) = (self.shared.client.clone(), Arc::clone(topic));
        let create = self.shared.options.create_topics;
        self.chores.spawn(async move {
            if after_error {
                client.ask_another();
            }
            let known = client.refreshed_topic(&topic, create).await;
            Done::Topic(topic, known)
        });
    }

    fn register(&mut self, state: &mut State, lanes: Vec<usize>) {
        self.is_registering = true;
        let shared = Arc::clone(&self.shared);
        let Some(identity) = state.ledger.identity else {
            self.chores.spawn(async move { Done::Identified(shared.new_identity(None).await) });
            return;
        };
        let mut topics: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for lane in lanes.iter().filter_map(|number| state.lanes.get(*number)) {
            topics.entry(Arc::clone(&lane.topic)).or_default().push(lane.partition.to_wire());
        }
        self.chores.spawn(async move {
            Done::Enlisted(identity, lanes, shared.enlist(identity, topics).await)
        });
    }

    /// Sends at most one request to each leader. Batches that are still lingering are sent along with a due batch.
    fn launch(&mut self, state: &mut State) {
        let Shared { client, options, .. } = &*self.shared;
        for (node, link) in &mut self.links {
            if std::mem::take(&mut link.is_due)
                && !link.is_connecting
                && link.in_flight() < options.in_flight_max
            {
                let is_usable =
                    |open: &Connection| !open.is_closed() && open.silent_until().is_none();
                if link.connection.as_ref().is_some_and(is_usable) {
                    fill(link, state, &self.shared);
                } else if link.in_flight() == 0 {
                    // Reconnect only now, since requests on a new connection could overtake those on the old one.
                    link.is_connecting = true;
                    if link.connection.is_some() && options.acks == Acks::None {
                        // With acks=0, a broker signals that it is no longer the leader by closing the connection.
                        client.state().topics.clear();
                    }
                    let (client, node) = (client.clone(), *node);
                    self.chores.spawn(async move {
                        let connection = client.node(node).await;
                        if let Ok(connection) = &connection {
                            connection.keep_silent().await;
                        }
                        Done::Connected(node, connection)
                    });
                }
            }
            link.candidates.clear();
        }
    }

    fn settle(&mut self, state: &mut State, done: Done, now: Instant) {
        match done {
            Done::Connected(node, result) => {
                let link = self.links.entry(node).or_default();
                link.is_connecting = false;
                match result {
                    Ok(connection) => link.connection = Some(connection),
                    Err(error) => set_back(state, error, now, |lane| lane.leader == Some(node)),
                }
            }
            Done::Topic(name, result) => {
                self.asked.remove(&name);
                match result {
                    Ok(known) => lead(state, &known, now),
                    Err(error) => set_back(state, error, now, |lane| {
                        lane.topic == name && lane.leader.is_none()
                    }),
                }
            }
            Done::Identified(result) => {
                self.is_registering = false;
                match result {
                    Ok(identity) => state.ledger.identity = Some(identity),
                    Err(error) => set_back(state, error, now, |_| true),
                }
            }
            Done::Enlisted(identity, lanes, result) => {
                self.is_registering = false;
                match result {
                    // That transaction failed and was aborted in the meantime.
                    _ if state.ledger.identity != Some(identity) => {}
                    Ok(()) => {
                        lanes.into_iter().for_each(|number| state.lane(number).is_enlisted = true)
                    }
                    Err(error) => set_back(state, error, now, |lane| !lane.is_enlisted),
                }
            }
        }
    }
}

fn fill(link: &mut Link, state: &mut State, shared: &Shared) {
    let options = &shared.options;
    let mut request = ProduceRequest {
        transactional_id: options.transactional_id.as_deref().map(Str::from),
        acks: options.acks.to_wire(),
        timeout_ms: millis(shared.client.options().connection.request_timeout),
        ..ProduceRequest::default()
    };
    let (flight, mut lanes, mut bytes) = (state.ledger.stats.requests, Vec::new(), 0);
    let served = link.candidates.partition_point(|number| *number <= link.last_lane);
    link.candidates.rotate_left(served);
    for number in &link.candidates {
        let Some(lane) = state.lanes.get_mut(*number) else { continue };
        let Some(batch) = lane.take(flight, &mut state.ledger) else { continue };
        bytes += batch.len();
        add_batch(&mut request, lane, batch);
        lanes.push(*number);
        if options.request_bytes <= bytes {
            break;
        }
    }
    let Some(last) = lanes.last() else { return };
    link.last_lane = *last;
    state.ledger.stats.requests += 1;
    link.launch(flight, lanes, request, if state.enlists { ENLISTING_MAX } else { NAMES_MAX });
}

/// Sets the leader of a topic's leaderless queues from its metadata.
fn lead(state: &mut State, known: &TopicMetadata, now: Instant) {
    state.each_active(|_, lane, _| {
        if lane.leader.is_some() || *lane.topic != known.name {
            return;
        }
        lane.leader = known.partitions.get(lane.partition.0 as usize).and_then(|one| one.leader);
        if lane.leader.is_none() && lane.resume <= now {
            let what = format!("{}-{}", lane.topic, lane.partition);
            lane.hinder(
                Arc::new(
                    Refusal { what, code: ErrorCode::LeaderNotAvailable, message: None }.into(),
                ),
                now,
            );
        }
    });
}

/// Backs off the queues that waited for a failed task, or fails their batches if the error is permanent.
fn set_back(state: &mut State, error: ClientError, now: Instant, waited: impl Fn(&Lane) -> bool) {
    let error = Arc::new(error);
    state.each_active(|_, lane, ledger| match waited(lane) {
        true if passes(&error) => lane.hinder(Arc::clone(&error), now),
        true => lane.fail(&error, ledger),
        false => {}
    });
}

/// Highest version of Produce that uses topic names instead of ids.
const NAMES_MAX: i16 = 12;
/// Highest Produce version with which the leader does not add the partition to the transaction.
const ENLISTING_MAX: i16 = 11;
