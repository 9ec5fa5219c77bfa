//! The producer's sender task: combines the due batches into one request per leader, and delivers the results.
//!
//! Connects, metadata refreshes and coordinator requests run in separate tasks, so they block no other partition.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use ottla_codec::Str;
use ottla_protocol::ProduceRequest;
use ottla_types::{ErrorCode, NodeId};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::batch::ProducerIdentity;
use super::broker_channel::{BrokerChannel, add_batch};
use super::partition_queue::{CompletedBatch, PartitionQueue, is_transient};
use super::{AccumulatorState, Acknowledged, Acks, SharedProducer};
use crate::admin::duration_to_wire_ms;
use crate::connection::Connection;
use crate::error::{BrokerError, ClientError};
use crate::metadata::TopicMetadata;
use crate::waits::WaitGuard;

struct Sender {
    shared: Arc<SharedProducer>,
    channels: BTreeMap<NodeId, BrokerChannel>,
    tasks: JoinSet<TaskResult>,
    /// Topics whose metadata is being fetched.
    refreshing_topics: BTreeSet<Arc<str>>,
    /// Whether a producer id is being fetched, or partitions are being added to the transaction.
    is_registering: bool,
    /// The wait registry entry that reports a queue's error to the application.
    error_wait: Option<WaitGuard>,
}

enum TaskResult {
    Connected(NodeId, Result<Connection, ClientError>),
    MetadataRefreshed(Arc<str>, Result<TopicMetadata, ClientError>),
    ProducerIdReceived(Result<ProducerIdentity, ClientError>),
    PartitionsAdded(ProducerIdentity, Vec<usize>, Result<(), ClientError>),
}

/// What [`Sender::scan_queues`] found. Queues are given by their position in the accumulator.
struct QueueScan {
    /// When the next backoff or linger time ends.
    next_due: Option<Instant>,
    /// The queues that wait for a producer id, or to be added to the transaction.
    unregistered: Vec<usize>,
    first_failing: Option<usize>,
}

pub(super) async fn run(shared: Arc<SharedProducer>) {
    let mut sender = Sender {
        shared: Arc::clone(&shared),
        channels: BTreeMap::new(),
        tasks: JoinSet::new(),
        refreshing_topics: BTreeSet::new(),
        is_registering: false,
        error_wait: None,
    };
    let mut timer = pin!(tokio::time::sleep_until(Instant::now()));
    let mut finished = None;

    loop {
        let (next_wake, results) =
            sender.step(&mut shared.state(), finished.take(), Instant::now());
        deliver_results(&shared, results);

        // Do not postpone a running timer: a reset costs a system call, while waking up too early costs only one loop
        // iteration.
        if let Some(next_wake) = next_wake
            && (timer.is_elapsed() || next_wake < timer.deadline())
        {
            timer.as_mut().reset(next_wake);
        }

        let request_completed = std::future::poll_fn(|context| {
            let mut any_completed = false;
            for channel in sender.channels.values_mut() {
                any_completed |= channel.poll(context);
            }
            if any_completed { Poll::Ready(()) } else { Poll::Pending }
        });
        tokio::select! {
            biased;
            Some(ended) = sender.tasks.join_next() => finished = ended.ok(),
            () = request_completed => {}
            () = shared.wake_sender.notified() => {}
            () = &mut timer, if next_wake.is_some() => {}
        }
    }
}

/// Delivers batch results to the application, then frees their buffer space, so that `flush` returns after delivery.
fn deliver_results(shared: &SharedProducer, results: Vec<CompletedBatch>) {
    if results.is_empty() {
        return;
    }
    let mut released = 0;
    for CompletedBatch { receipt, waiters, mut record_errors, buffered_bytes } in results {
        (shared.on_receipt)(&receipt);
        for (at, waiter) in waiters {
            let offset = receipt.result.clone().map(|base| base.map(|base| base.plus(at as u64)));
            let offset = record_errors.remove(&at).map_or(offset, Err);

            // The caller may have dropped the future for the result.
            let _ = waiter
                .send(offset.map(|offset| Acknowledged { partition: receipt.partition, offset }));
        }
        released += buffered_bytes;
    }
    let mut state = shared.state();
    state.send_state.stats.buffered_bytes -= released;
    let remaining = state.send_state.stats.buffered_bytes;
    if state.drain_target.take_if(|target| remaining <= *target).is_some() {
        shared.progress.notify_one();
    }
}

impl Sender {
    /// Does all work that is possible now; returns the next wake-up time and the new results.
    fn step(
        &mut self,
        state: &mut AccumulatorState,
        finished: Option<TaskResult>,
        now: Instant,
    ) -> (Option<Instant>, Vec<CompletedBatch>) {
        if let Some(finished) = finished {
            self.handle_task_result(state, finished, now);
        }
        self.handle_responses(state, now);
        loop {
            let next_wake = self.find_ready_queues(state, now);
            let before = (state.send_state.stats, state.send_state.identity);
            self.send_requests(state);
            if before == (state.send_state.stats, state.send_state.identity) {
                return (next_wake, std::mem::take(&mut state.send_state.results));
            }
        }
    }

    fn handle_responses(&mut self, state: &mut AccumulatorState, now: Instant) {
        for request in self
            .channels
            .values_mut()
            .flat_map(|channel| std::iter::from_fn(|| channel.pop_completed()))
        {
            for queue_index in &request.queues {
                let Some(queue) = state.queues.get_mut(*queue_index) else { continue };
                let (result, new_leader) = request.batch_result(queue);
                let error = result.as_ref().err().cloned();
                queue.handle_response(request.id, result, now, &mut state.send_state);

                // A batch that will be retried has no result yet.
                if let Some((error, completed)) = error.zip(state.send_state.results.last_mut())
                    && completed.receipt.result.as_ref().is_err_and(|it| Arc::ptr_eq(it, &error))
                {
                    completed.record_errors = request.record_errors(queue, &error);
                }

                // Follow the leader hint (KIP-951) only after the first failure, because two brokers may name each
                // other as leader.
                if new_leader.is_some() && queue.has_failed_once() {
                    queue.leader = new_leader;
                    queue.retry_at = now;
                }
            }
        }
    }

    /// Finds the queues that can send, and starts the tasks that the other queues wait for. Returns the next deadline.
    fn find_ready_queues(&mut self, state: &mut AccumulatorState, now: Instant) -> Option<Instant> {
        let next_expiry = fail_undeliverable_batches(state, now);
        let scan = self.scan_queues(state, now);

        for topic in state.stale_topics.drain(..) {
            let after_error = false;
            self.spawn_metadata_refresh(&topic, after_error);
        }

        let failing = scan.first_failing.map(|queue_index| &*state.queue(queue_index));
        self.publish_blocking_error(failing, now);

        if !scan.unregistered.is_empty() && !self.is_registering {
            self.spawn_producer_id_or_add_partitions(state, scan.unregistered);
        }

        next_expiry.into_iter().chain(scan.next_due).min()
    }

    /// Makes each queue that can send a candidate for its leader's next request, and starts a metadata refresh for each
    /// that lacks a leader.
    fn scan_queues(&mut self, state: &mut AccumulatorState, now: Instant) -> QueueScan {
        let skip_linger = state.drain_target.is_some();
        let adds_partitions = state.adds_partitions;
        let needs_producer_id =
            self.shared.options.idempotent && state.send_state.identity.is_none();

        let mut scan = QueueScan { next_due: None, unregistered: Vec::new(), first_failing: None };
        state.for_each_active(|queue_index, queue, _| {
            if queue.last_error.is_some() {
                scan.first_failing.get_or_insert(queue_index);
            }

            let Some(due) = queue.due_at(skip_linger) else { return };
            if now < queue.retry_at {
                keep_earliest(&mut scan.next_due, queue.retry_at);
                return;
            }

            let Some(leader) = queue.leader else {
                let after_error = true;
                self.spawn_metadata_refresh(&queue.topic, after_error);
                return;
            };
            if needs_producer_id || (adds_partitions && !queue.is_in_transaction) {
                scan.unregistered.push(queue_index);
                return;
            }

            // A lingering batch causes no request, but joins one that another batch causes.
            let channel = self.channels.entry(leader).or_default();
            channel.candidates.push(queue_index);
            if due <= now {
                channel.is_due = true;
            } else {
                keep_earliest(&mut scan.next_due, due);
            }
        });
        scan
    }

    fn publish_blocking_error(&mut self, failing: Option<&PartitionQueue>, now: Instant) {
        let Some(queue) = failing else { return self.error_wait = None };
        let wait = self.error_wait.get_or_insert_with(|| {
            self.shared.client.wait_registry().register(queue.operation_description(), now)
        });
        queue.last_error.iter().for_each(|error| wait.set_error(error));
    }

    fn spawn_metadata_refresh(&mut self, topic: &Arc<str>, after_error: bool) {
        if !self.refreshing_topics.insert(Arc::clone(topic)) {
            return;
        }
        let client = self.shared.client.clone();
        let topic = Arc::clone(topic);
        let create = self.shared.options.create_topics;
        self.tasks.spawn(async move {
            if after_error {
                client.switch_broker();
            }
            let metadata = client.refreshed_topic(&topic, create).await;
            TaskResult::MetadataRefreshed(topic, metadata)
        });
    }

    fn spawn_producer_id_or_add_partitions(
        &mut self,
        state: &mut AccumulatorState,
        queues: Vec<usize>,
    ) {
        self.is_registering = true;
        let shared = Arc::clone(&self.shared);
        let Some(identity) = state.send_state.identity else {
            self.tasks.spawn(async move {
                TaskResult::ProducerIdReceived(shared.request_producer_id(None).await)
            });
            return;
        };
        let mut topics: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for queue in queues.iter().filter_map(|queue_index| state.queues.get(*queue_index)) {
            topics.entry(Arc::clone(&queue.topic)).or_default().push(queue.partition.to_wire());
        }
        self.tasks.spawn(async move {
            TaskResult::PartitionsAdded(
                identity,
                queues,
                shared.add_partitions(identity, topics).await,
            )
        });
    }

    /// Sends at most one request to each leader that has a due batch. The request also includes lingering batches.
    fn send_requests(&mut self, state: &mut AccumulatorState) {
        let is_usable = |open: &Connection| !open.is_closed() && open.throttled_until().is_none();

        for (node, channel) in &mut self.channels {
            let is_due = std::mem::take(&mut channel.is_due);
            if is_due
                && !channel.is_connecting
                && channel.in_flight() < self.shared.options.in_flight_max
            {
                if channel.connection.as_ref().is_some_and(is_usable) {
                    send_produce_request(channel, state, &self.shared);
                } else if channel.in_flight() == 0 {
                    // Reconnect only with no request in flight, or new requests could overtake the old ones.
                    spawn_connect(&mut self.tasks, *node, channel, &self.shared);
                }
            }

            channel.candidates.clear();
        }
    }

    fn handle_task_result(
        &mut self,
        state: &mut AccumulatorState,
        finished: TaskResult,
        now: Instant,
    ) {
        match finished {
            TaskResult::Connected(node, result) => {
                let channel = self.channels.entry(node).or_default();
                channel.is_connecting = false;
                match result {
                    Ok(connection) => channel.connection = Some(connection),
                    Err(error) => {
                        back_off_or_fail(state, error, now, |queue| queue.leader == Some(node))
                    }
                }
            }
            TaskResult::MetadataRefreshed(name, result) => {
                self.refreshing_topics.remove(&name);
                match result {
                    Ok(metadata) => update_leaders(state, &metadata, now),
                    Err(error) => back_off_or_fail(state, error, now, |queue| {
                        queue.topic == name && queue.leader.is_none()
                    }),
                }
            }
            TaskResult::ProducerIdReceived(result) => {
                self.is_registering = false;
                match result {
                    Ok(identity) => state.send_state.identity = Some(identity),
                    Err(error) => back_off_or_fail(state, error, now, |_| true),
                }
            }
            TaskResult::PartitionsAdded(identity, queues, result) => {
                self.is_registering = false;
                // Ignore a stale result: the transaction was aborted after a failure while the request was in flight.
                if state.send_state.identity != Some(identity) {
                    return;
                }
                match result {
                    Ok(()) => {
                        for queue_index in queues {
                            state.queue(queue_index).is_in_transaction = true;
                        }
                    }
                    Err(error) => {
                        back_off_or_fail(state, error, now, |queue| !queue.is_in_transaction)
                    }
                }
            }
        }
    }
}

/// Fails the batches that have expired, and all unsent ones if the transaction has failed. Returns the next expiry.
fn fail_undeliverable_batches(state: &mut AccumulatorState, now: Instant) -> Option<Instant> {
    let mut next_expiry = None;
    state.for_each_active(|_, queue, send_state| {
        if let Some(deadline) = queue.expire(now, send_state) {
            keep_earliest(&mut next_expiry, deadline);
        }
    });

    if let Some(failure) = state.send_state.failure.clone() {
        state.for_each_active(|_, queue, send_state| queue.fail_unsent(&failure, send_state));
    }
    next_expiry
}

fn keep_earliest(earliest: &mut Option<Instant>, time: Instant) {
    if earliest.is_none_or(|earliest| time < earliest) {
        *earliest = Some(time);
    }
}

/// Starts a task that obtains a connection to `node`, and waits until that is no longer throttled.
fn spawn_connect(
    tasks: &mut JoinSet<TaskResult>,
    node: NodeId,
    channel: &mut BrokerChannel,
    shared: &SharedProducer,
) {
    channel.is_connecting = true;
    if channel.connection.is_some() && shared.options.acks == Acks::None {
        // With acks=0, a broker signals that it is no longer the leader by closing the connection.
        shared.client.state().topics.clear();
    }

    let client = shared.client.clone();
    tasks.spawn(async move {
        let connection = client.connect_to_broker(node).await;
        if let Ok(connection) = &connection {
            connection.wait_out_throttle().await;
        }
        TaskResult::Connected(node, connection)
    });
}

fn send_produce_request(
    channel: &mut BrokerChannel,
    state: &mut AccumulatorState,
    shared: &SharedProducer,
) {
    let options = &shared.options;
    let mut request = ProduceRequest {
        transactional_id: options.transactional_id.as_deref().map(Str::from),
        acks: options.acks.to_wire(),
        timeout_ms: duration_to_wire_ms(shared.client.options().connection.request_timeout),
        ..ProduceRequest::default()
    };

    // Start after the last queue of the previous request, so that no partition starves.
    let served =
        channel.candidates.partition_point(|queue_index| *queue_index <= channel.last_queue);
    channel.candidates.rotate_left(served);

    let request_id = state.send_state.stats.requests;
    let mut queues = Vec::new();
    let mut bytes = 0;
    for queue_index in &channel.candidates {
        let Some(queue) = state.queues.get_mut(*queue_index) else { continue };
        let Some(batch) = queue.take_batch(request_id, &mut state.send_state) else { continue };
        bytes += batch.len();
        add_batch(&mut request, queue, batch);
        queues.push(*queue_index);
        if bytes >= options.request_bytes {
            break;
        }
    }

    let Some(last) = queues.last() else { return };
    channel.last_queue = *last;
    state.send_state.stats.requests += 1;

    let max_version = if state.adds_partitions {
        MAX_PRODUCE_VERSION_TV1
    } else {
        MAX_PRODUCE_VERSION_WITH_TOPIC_NAMES
    };
    channel.send(request_id, queues, request, max_version);
}

/// Sets the leader of a topic's leaderless queues from its metadata.
fn update_leaders(state: &mut AccumulatorState, metadata: &TopicMetadata, now: Instant) {
    state.for_each_active(|_, queue, _| {
        if queue.leader.is_some() || *queue.topic != metadata.name {
            return;
        }
        queue.leader =
            metadata.partitions.get(queue.partition.0 as usize).and_then(|one| one.leader);
        if queue.leader.is_none() && queue.retry_at <= now {
            let what = format!("{}-{}", queue.topic, queue.partition);
            queue.back_off(
                Arc::new(
                    BrokerError { what, code: ErrorCode::LeaderNotAvailable, message: None }.into(),
                ),
                now,
            );
        }
    });
}

/// Backs off the queues that waited for a failed task, or fails their batches if the error is permanent.
fn back_off_or_fail(
    state: &mut AccumulatorState,
    error: ClientError,
    now: Instant,
    is_affected: impl Fn(&PartitionQueue) -> bool,
) {
    let error = Arc::new(error);
    state.for_each_active(|_, queue, send_state| match is_affected(queue) {
        true if is_transient(&error) => queue.back_off(Arc::clone(&error), now),
        true => queue.fail_unsent(&error, send_state),
        false => {}
    });
}

/// Highest version of Produce that uses topic names instead of ids.
const MAX_PRODUCE_VERSION_WITH_TOPIC_NAMES: i16 = 12;
/// The highest Produce version for `transaction.version` 1. With v12 the leader adds the partition to the transaction.
const MAX_PRODUCE_VERSION_TV1: i16 = 11;
