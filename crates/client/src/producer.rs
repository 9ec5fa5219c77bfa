//! A producer, which accumulates each partition's records in batches and sends them in order.
//!
//! The caller's task appends a record directly to its batch; a background task ([`sender`]) sends the batches.
//! Producers are idempotent by default: a batch that is retried after a lost response is written only once (KIP-98).

mod batch;
mod broker_channel;
mod partition_queue;
mod sender;
mod transaction;
mod types;

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use ottla_record::NewRecord;
use ottla_types::{BoxFuture, ErrorCode, PartitionIndex, Timestamp};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::client::{Client, CoordinatorType, partition_range_message};
use crate::coordinator::Coordinator;
use crate::error::{BrokerError, ClientError};
use crate::metadata::TopicMetadata;
use crate::partitioner::partition_for_key;
use crate::retry::{Retrier, RetryPolicy};
use batch::ResultSender;
use partition_queue::{PartitionQueue, SendState};
use transaction::Transaction;
pub use types::{
    Acknowledged, Acks, Delivery, OutgoingRecord, ProducerOptions, ProducerStats, Receipt,
};

/// Sends records. Dropping the producer discards unsent records; see [`Producer::close`].
#[derive(Debug)]
pub struct Producer {
    shared: Arc<SharedProducer>,
    routes: Vec<TopicRoute>,
    route_by_topic: HashMap<Arc<str>, usize>,
    last_route: usize,
    /// Bytes appended since the caller's task last yielded to the sender.
    bytes_since_yield: usize,
    /// Whether the last record filled the buffer.
    is_full: bool,
    transaction: Transaction,
    sender: JoinSet<()>,
}

/// Maps a topic's partitions to their queues.
#[derive(Debug)]
struct TopicRoute {
    name: Arc<str>,
    metadata: Arc<TopicMetadata>,
    /// The queue index of each partition that has received a record.
    queues: Vec<Option<usize>>,
    /// Records without a key go to this partition until its batch is full or sent (KIP-480).
    sticky: usize,
}

struct SharedProducer {
    client: Client,
    options: Arc<ProducerOptions>,
    coordinator: Option<Coordinator>,
    on_receipt: Box<dyn Fn(&Receipt) + Send + Sync>,
    state: Mutex<AccumulatorState>,
    wake_sender: Notify,
    /// Wakes the application's task once the buffer has drained to `State::drain_target`.
    progress: Notify,
}

#[derive(Debug, Default)]
struct AccumulatorState {
    queues: Vec<PartitionQueue>,
    /// The indexes of the queues that contain batches.
    active: BTreeSet<usize>,
    send_state: SendState,
    /// The buffer usage, in bytes, that the application is waiting for. While it is set, batches do not linger.
    drain_target: Option<usize>,
    /// Topics whose metadata must be refreshed.
    stale_topics: Vec<Arc<str>>,
    /// Whether the producer itself adds partitions to the transaction (AddPartitionsToTxn), as before KIP-890.
    adds_partitions: bool,
}

impl Producer {
    /// Creates a producer. The `idempotent` option is ignored without [`Acks::All`].
    pub fn new(client: Client, options: ProducerOptions) -> Self {
        Self::with_receipts(client, options, |_| {})
    }

    /// Like [`Self::new`], with a callback that receives the result of each batch. The callback runs on the sender
    /// task, so no batch is sent until it returns.
    pub fn with_receipts(
        client: Client,
        mut options: ProducerOptions,
        on_receipt: impl Fn(&Receipt) + Send + Sync + 'static,
    ) -> Self {
        let id = options.transactional_id.as_deref();
        let coordinator =
            id.map(|id| Coordinator::new(client.clone(), CoordinatorType::Transaction, id));

        // Transactions require idempotence, and idempotence requires acks=all.
        if coordinator.is_some() {
            options.idempotent = true;
            options.acks = Acks::All;
        } else if options.acks != Acks::All {
            options.idempotent = false;
        }

        let in_flight_limit =
            if options.idempotent { MAX_IDEMPOTENT_IN_FLIGHT } else { usize::MAX };
        options.in_flight_max = options.in_flight_max.clamp(1, in_flight_limit);

        let shared = SharedProducer {
            client,
            options: Arc::new(options),
            coordinator,
            on_receipt: Box::new(on_receipt),
            state: Mutex::default(),
            wake_sender: Notify::new(),
            progress: Notify::new(),
        };
        Self {
            shared: Arc::new(shared),
            routes: Vec::new(),
            route_by_topic: HashMap::new(),
            last_route: 0,
            bytes_since_yield: 0,
            is_full: false,
            transaction: Transaction::default(),
            sender: JoinSet::new(),
        }
    }

    /// Queues a record, waiting while the buffer is full. Returns a future for the record's result. A cancelled call
    /// queues nothing.
    ///
    /// # Errors
    /// Fails if the topic or partition does not exist, or a transaction cannot begin.
    pub async fn send(
        &mut self,
        topic: &str,
        record: OutgoingRecord,
    ) -> Result<Delivery, ClientError> {
        if !self.is_ready(topic) {
            self.wait_until_ready(topic).await?;
        }
        let headers: Vec<_> =
            record.headers.iter().map(|(key, value)| (&**key, value.as_deref())).collect();
        let borrowed = NewRecord {
            timestamp: record.timestamp.unwrap_or_else(now),
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &headers,
        };
        let (waiter, delivery) = oneshot::channel();
        self.append(record.partition, &borrowed, 0, Some(waiter))?;
        Ok(delivery)
    }

    /// Like [`Self::send`], but returns no per-record future, which saves an allocation. The result goes to the
    /// [`Self::with_receipts`] callback, whose [`Receipt`] lists the caller-chosen `tag` of each record.
    ///
    /// # Errors
    /// See [`Self::send`].
    pub async fn push(
        &mut self,
        topic: &str,
        partition: Option<PartitionIndex>,
        record: &NewRecord<'_>,
        tag: u64,
    ) -> Result<(), ClientError> {
        if !self.is_ready(topic) {
            self.wait_until_ready(topic).await?;
        }

        // Returning the result itself would copy the size of a `ClientError` for every record.
        self.append(partition, record, tag, None)?;
        Ok(())
    }

    /// Fetches a topic's metadata, connects to its leaders and obtains the producer id, so that the first record does
    /// not wait for them.
    ///
    /// # Errors
    /// Fails if the topic does not exist or no broker assigns a producer id.
    pub async fn prepare(&mut self, topic: &str) -> Result<(), ClientError> {
        self.select_route(topic).await?;
        let metadata = self.shared.client.topic_metadata_arc(topic, false).await?;
        for leader in metadata.partitions.iter().filter_map(|it| it.leader).collect::<BTreeSet<_>>()
        {
            // Ignore an unreachable leader here; the sender retries once there are records for it.
            let _ = self.shared.client.connect_to_broker(leader).await;
        }
        self.init_producer_id().await
    }

    /// Sends the queued records immediately, and waits until all of them have completed.
    pub async fn flush(&mut self) {
        self.wait_until_buffer_drains_to(0).await;
    }

    /// Flushes the queued records and closes the producer. An open transaction stays open.
    pub async fn close(mut self) {
        self.flush().await;
    }

    /// Returns the producer's statistics.
    pub fn stats(&self) -> ProducerStats {
        self.shared.state().send_state.stats
    }

    /// Whether a record can be appended without waiting.
    fn is_ready(&self, topic: &str) -> bool {
        !self.is_full
            && self.bytes_since_yield < YIELD_BYTES
            && (self.shared.coordinator.is_none() || self.transaction.is_open())
            && self.routes.get(self.last_route).is_some_and(|route| *route.name == *topic)
    }

    fn wait_until_ready<'a>(
        &'a mut self,
        topic: &'a str,
    ) -> BoxFuture<'a, Result<(), ClientError>> {
        Box::pin(async move {
            if self.bytes_since_yield >= YIELD_BYTES {
                // Yield so that the sender task can run: Tokio schedules it on this thread when this task wakes it.
                tokio::task::yield_now().await;
                self.bytes_since_yield = 0;
            }
            if self.is_full {
                // Wait until 1/16 of the buffer is free, because waking up after every completed batch is expensive.
                self.wait_until_buffer_drains_to(self.shared.options.buffer_bytes / 16 * 15).await;
                self.is_full = false;
            }
            self.select_route(topic).await?;
            self.ensure_transaction().await
        })
    }

    /// Waits until the buffer holds at most `bytes`. The delivery timeout bounds the wait.
    async fn wait_until_buffer_drains_to(&mut self, bytes: usize) {
        while !self.sender.is_empty() {
            {
                let mut state = self.shared.state();
                state.drain_target =
                    (bytes < state.send_state.stats.buffered_bytes).then_some(bytes);
                if state.drain_target.is_none() {
                    return;
                }
            }
            self.shared.wake_sender.notify_one();
            tokio::select! {
                () = self.shared.progress.notified() => {}
                Some(Err(join_error)) = self.sender.join_next() => {
                    if let Ok(panic) = join_error.try_into_panic() {
                        std::panic::resume_unwind(panic);
                    }
                }
            }
        }
    }

    async fn select_route(&mut self, topic: &str) -> Result<(), ClientError> {
        if let Some(found) = self.route_by_topic.get(topic) {
            self.last_route = *found;
            return Ok(());
        }
        self.add_route(topic).await
    }

    /// Boxed, so that the sender task is compiled once and with this crate's optimization level.
    fn add_route<'a>(&'a mut self, topic: &'a str) -> BoxFuture<'a, Result<(), ClientError>> {
        Box::pin(async move {
            let SharedProducer { client, options, .. } = &*self.shared;
            let policy = RetryPolicy { missing_topic: false, outage: !self.routes.is_empty() };
            let mut retrier = Retrier::new(client, &format!("waiting for topic {topic}"), policy);
            let found = loop {
                match client.topic_metadata_arc(topic, options.create_topics).await {
                    Ok(found) => break found,
                    Err(error) => retrier.back_off(error).await?,
                }
            };

            if self.routes.is_empty() {
                self.sender.spawn(sender::run(Arc::clone(&self.shared)));
            }

            let name: Arc<str> = Arc::from(topic);
            self.last_route = self.routes.len();
            self.route_by_topic.insert(Arc::clone(&name), self.last_route);
            let sticky = usize::from(u16::from_be_bytes(ottla_sys::random_bytes()));
            self.routes.push(TopicRoute {
                name,
                queues: vec![None; found.partitions.len()],
                metadata: found,
                sticky,
            });
            Ok(())
        })
    }

    /// Appends a record to a batch of the topic that `last_route` selects.
    fn append(
        &mut self,
        partition: Option<PartitionIndex>,
        record: &NewRecord<'_>,
        tag: u64,
        waiter: Option<ResultSender>,
    ) -> Result<(), ClientError> {
        let shared = &*self.shared;
        let route = self.routes.get_mut(self.last_route).expect("a route was selected");
        let bytes = record.encoded_len(0, 0) + RECORD_DELTA_BYTES;

        let mut state = shared.state();
        let current_queue = route.current_queue(partition, record);
        let (queue, has_switched_batch) = match current_queue {
            Some(queue) if state.queue(queue).has_room(bytes) => (queue, false),
            _ => {
                if let Some(full) = current_queue {
                    state.queue(full).close_batch();
                }
                route.refresh(&shared.client, &mut state);
                let index = route.partition_for_next_batch(partition, record);
                (route.ensure_queue_with_room(index, bytes, &mut state, &shared.options)?, true)
            }
        };

        state.send_state.stats.buffered_bytes += state.queue(queue).push(record, tag, waiter);
        self.is_full = state.send_state.stats.buffered_bytes >= shared.options.buffer_bytes;
        drop(state);

        self.bytes_since_yield += bytes;
        self.transaction.mark_ongoing();

        // Wake the sender per batch, not per record: a closed batch is due now, and a new one needs a linger timer.
        if has_switched_batch {
            shared.wake_sender.notify_one();
        }

        Ok(())
    }
}

impl TopicRoute {
    /// The queue of the record's fixed partition, or else of the sticky one; `None` if that partition has no queue yet.
    fn current_queue(
        &self,
        partition: Option<PartitionIndex>,
        record: &NewRecord<'_>,
    ) -> Option<usize> {
        let index = self.fixed_partition(partition, record).unwrap_or(self.sticky);
        self.queues.get(index).copied().flatten()
    }

    /// Chooses the partition for a record that fits no current batch. A key is hashed again, because a
    /// [refresh](Self::refresh) may have changed the partition count.
    fn partition_for_next_batch(
        &mut self,
        partition: Option<PartitionIndex>,
        record: &NewRecord<'_>,
    ) -> usize {
        self.fixed_partition(partition, record).unwrap_or_else(|| self.advance_sticky_partition())
    }

    /// The record's explicit partition, or the partition for its key.
    fn fixed_partition(
        &self,
        partition: Option<PartitionIndex>,
        record: &NewRecord<'_>,
    ) -> Option<usize> {
        let count = u32::try_from(self.metadata.partitions.len()).unwrap_or(u32::MAX);
        let index = partition.or_else(|| record.key.map(|key| partition_for_key(key, count)));
        index.map(|index| index.0 as usize)
    }

    /// Updates the route from the client's cached metadata. Called once per batch; never waits.
    fn refresh(&mut self, client: &Client, state: &mut AccumulatorState) {
        match client.cached_topic(&self.name) {
            Some((metadata, is_expired)) => {
                self.queues.resize(self.queues.len().max(metadata.partitions.len()), None);
                self.metadata = metadata;
                state.stale_topics.extend(is_expired.then(|| Arc::clone(&self.name)));
            }
            None => state.stale_topics.push(Arc::clone(&self.name)),
        }
    }

    /// Advances the sticky partition to the next one that has a leader, or simply to the next one if none has.
    fn advance_sticky_partition(&mut self) -> usize {
        let all = &self.metadata.partitions;
        let mut indexes = (1..=all.len()).map(|step| (self.sticky + step) % all.len());
        let with_leader =
            indexes.clone().find(|index| all.get(*index).is_some_and(|it| it.leader.is_some()));
        self.sticky = with_leader.or_else(|| indexes.next()).unwrap_or_default();
        self.sticky
    }

    /// If necessary, creates the queue of partition `index` and opens a batch with room for `bytes`. Returns the
    /// queue's position in `state.queues`.
    fn ensure_queue_with_room(
        &mut self,
        index: usize,
        bytes: usize,
        state: &mut AccumulatorState,
        options: &Arc<ProducerOptions>,
    ) -> Result<usize, BrokerError> {
        let (Some(partition), Some(slot)) =
            (self.metadata.partitions.get(index), self.queues.get_mut(index))
        else {
            return Err(BrokerError {
                what: format!("{}-{index}", self.name),
                code: ErrorCode::UnknownTopicOrPartition,
                message: Some(partition_range_message(&self.name, self.metadata.partitions.len())),
            });
        };

        let now = Instant::now();
        let queue_index = *slot.get_or_insert_with(|| {
            let mut queue = PartitionQueue::new(
                Arc::clone(&self.name),
                partition.index,
                Arc::clone(options),
                now,
            );
            queue.leader = partition.leader;
            state.queues.push(queue);
            state.queues.len() - 1
        });

        state.active.insert(queue_index);
        let queue = state.queue(queue_index);
        if options.acks == Acks::None {
            // With acks=0, no response reports a leader change, so take the leader from the metadata.
            queue.leader = partition.leader;
        }
        if !queue.has_room(bytes) {
            queue.open_batch(now);
        }

        Ok(queue_index)
    }
}

impl AccumulatorState {
    fn queue(&mut self, queue_index: usize) -> &mut PartitionQueue {
        self.queues.get_mut(queue_index).expect("partition queues are never removed")
    }

    /// Visits the queues that contain batches.
    fn for_each_active(
        &mut self,
        mut visit: impl FnMut(usize, &mut PartitionQueue, &mut SendState),
    ) {
        self.active.retain(|queue_index| {
            let Some(queue) = self.queues.get_mut(*queue_index).filter(|queue| !queue.is_empty())
            else {
                return false;
            };
            visit(*queue_index, queue, &mut self.send_state);
            true
        });
    }
}

impl SharedProducer {
    fn state(&self) -> MutexGuard<'_, AccumulatorState> {
        // Ignore poisoning: `wait_until_buffer_drains_to` re-raises the sender's panic in the application's task.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for SharedProducer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedProducer").field("options", &self.options).finish_non_exhaustive()
    }
}

fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

/// The number of recent batches per producer that a leader keeps for duplicate detection.
const MAX_IDEMPOTENT_IN_FLIGHT: usize = 5;
/// An estimate of the extra bytes that a record's offset and timestamp deltas take in a batch.
const RECORD_DELTA_BYTES: usize = 4;
/// The caller's task yields after appending this many bytes, so that the sender task gets to run.
const YIELD_BYTES: usize = 128 << 10;
