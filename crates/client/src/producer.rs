//! A producer, which accumulates each partition's records in batches and sends them in order.
//!
//! The caller's task appends a record directly to its batch; a background task ([`sender`]) sends the batches.
//! Producers are idempotent by default: a batch that is retried after a lost response is written only once (KIP-98).

mod batch;
mod lane;
mod link;
mod sender;
mod transaction;
mod values;

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use ottla_record::NewRecord;
use ottla_types::{ErrorCode, PartitionIndex, Timestamp};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::client::{Client, Keeps, partitions_there_are};
use crate::coordinator::Coordinator;
use crate::error::{ClientError, Refusal};
use crate::metadata::TopicMetadata;
use crate::partitioner::partition_for_key;
use crate::tries::{Passing, Tries};
use batch::Waiter;
use lane::{Lane, Ledger};
use transaction::Transaction;
pub use values::{
    Acknowledged, Acks, Delivery, OutgoingRecord, ProducerOptions, ProducerStats, Receipt,
};

/// Sends records. Dropping the producer discards unsent records; see [`Producer::close`].
#[derive(Debug)]
pub struct Producer {
    shared: Arc<Shared>,
    routes: Vec<Route>,
    route_of: HashMap<Arc<str>, usize>,
    last_route: usize,
    /// Bytes appended since the caller's task last yielded to the sender.
    unyielded: usize,
    /// Whether the last record filled the buffer.
    is_full: bool,
    transaction: Transaction,
    sender: JoinSet<()>,
}

/// Maps a topic's partitions to their queues.
#[derive(Debug)]
struct Route {
    name: Arc<str>,
    known: Arc<TopicMetadata>,
    /// The queue index of each partition that has received a record.
    lanes: Vec<Option<usize>>,
    /// Records without a key go to this partition until its batch is full or sent (KIP-480).
    sticky: usize,
}

struct Shared {
    client: Client,
    options: Arc<ProducerOptions>,
    coordinator: Option<Coordinator>,
    receipts: Box<dyn Fn(&Receipt) + Send + Sync>,
    state: Mutex<State>,
    /// Wakes the sender.
    work: Notify,
    /// Wakes the application's task when batches complete.
    progress: Notify,
}

#[derive(Debug, Default)]
struct State {
    lanes: Vec<Lane>,
    /// The indexes of the queues that contain batches.
    active: BTreeSet<usize>,
    ledger: Ledger,
    /// Set while the application waits for the buffer to drain to this many bytes; batches then do not linger.
    awaited: Option<usize>,
    /// Topics whose metadata must be refreshed.
    outdated: Vec<Arc<str>>,
    /// Whether the producer itself adds partitions to the transaction (AddPartitionsToTxn), as before KIP-890.
    enlists: bool,
}

impl Producer {
    /// Creates a producer. The `idempotent` option is ignored without [`Acks::All`].
    pub fn new(client: Client, options: ProducerOptions) -> Self {
        Self::with_receipts(client, options, |_| {})
    }

    /// Like [`Self::new`], with a callback that receives the result of each batch. No batch is sent while `receipts`
    /// runs.
    pub fn with_receipts(
        client: Client,
        mut options: ProducerOptions,
        receipts: impl Fn(&Receipt) + Send + Sync + 'static,
    ) -> Self {
        let id = options.transactional_id.as_deref();
        let coordinator = id.map(|id| Coordinator::new(client.clone(), Keeps::Transactions, id));
        if coordinator.is_some() {
            (options.idempotent, options.acks) = (true, Acks::All);
        }
        options.idempotent &= options.acks == Acks::All;
        let most = if options.idempotent { REMEMBERED_BATCHES } else { usize::MAX };
        options.in_flight_max = options.in_flight_max.clamp(1, most);
        let shared = Shared {
            client,
            options: Arc::new(options),
            coordinator,
            receipts: Box::new(receipts),
            state: Mutex::default(),
            work: Notify::new(),
            progress: Notify::new(),
        };
        Self {
            shared: Arc::new(shared),
            routes: Vec::new(),
            route_of: HashMap::new(),
            last_route: 0,
            unyielded: 0,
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
            Box::pin(self.get_ready(topic)).await?;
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

    /// Like [`Self::send`], without a per-record allocation. `tag` is an arbitrary number that is returned in the
    /// [`Receipt`] of the record's batch ([`Self::with_receipts`]).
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
            Box::pin(self.get_ready(topic)).await?;
        }
        self.append(partition, record, tag, None)
    }

    /// Obtains in advance what a topic's first record would otherwise wait for: metadata, connections and the producer
    /// id.
    ///
    /// # Errors
    /// Fails if the topic does not exist or no broker assigns a producer id.
    pub async fn prepare(&mut self, topic: &str) -> Result<(), ClientError> {
        self.choose_route(topic).await?;
        let known = self.shared.client.shared_topic(topic, false).await?;
        for leader in known.partitions.iter().filter_map(|one| one.leader).collect::<BTreeSet<_>>()
        {
            // Ignore an unreachable leader here; the sender retries once there are records for it.
            let _ = self.shared.client.node(leader).await;
        }
        self.identify().await
    }

    /// Sends the queued records immediately, and waits until all of them have completed.
    pub async fn flush(&mut self) {
        self.drain_to(0).await;
    }

    /// Flushes the queued records and closes the producer. An open transaction stays open.
    pub async fn close(mut self) {
        self.flush().await;
    }

    /// Returns the producer's statistics.
    pub fn stats(&self) -> ProducerStats {
        self.shared.state().ledger.stats
    }

    /// Whether a record can be appended without waiting.
    fn is_ready(&self, topic: &str) -> bool {
        !self.is_full
            && self.unyielded < YIELD_BYTES
            && (self.shared.coordinator.is_none() || self.transaction.is_open())
            && self.routes.get(self.last_route).is_some_and(|route| *route.name == *topic)
    }

    async fn get_ready(&mut self, topic: &str) -> Result<(), ClientError> {
        if YIELD_BYTES <= self.unyielded {
            // Tokio schedules a woken task on the waker's thread, so the sender runs only if this task yields.
            tokio::task::yield_now().await;
            self.unyielded = 0;
        }
        if self.is_full {
            // Wait for 1/16 of the buffer: waking up for each batch would cost more than filling it.
            self.drain_to(self.shared.options.buffer_bytes / 16 * 15).await;
            self.is_full = false;
        }
        self.choose_route(topic).await?;
        self.open_transaction().await
    }

    /// Waits until the buffer holds at most `bytes`. The delivery timeout bounds the wait.
    async fn drain_to(&mut self, bytes: usize) {
        while !self.sender.is_empty() {
            {
                let mut state = self.shared.state();
                state.awaited = (bytes < state.ledger.stats.buffered_bytes).then_some(bytes);
                if state.awaited.is_none() {
                    return;
                }
            }
            self.shared.work.notify_one();
            tokio::select! {
                () = self.shared.progress.notified() => {}
                Some(Err(ended)) = self.sender.join_next() => {
                    if let Ok(panic) = ended.try_into_panic() {
                        std::panic::resume_unwind(panic);
                    }
                }
            }
        }
    }

    async fn choose_route(&mut self, topic: &str) -> Result<(), ClientError> {
        if let Some(known) = self.route_of.get(topic) {
            self.last_route = *known;
            return Ok(());
        }
        let Shared { client, options, .. } = &*self.shared;
        let passing = Passing { missing: false, outage: !self.routes.is_empty() };
        let mut tries = Tries::new(client, &format!("waiting for topic {topic}"), passing);
        let known = loop {
            match client.shared_topic(topic, options.create_topics).await {
                Ok(known) => break known,
                Err(error) => tries.again(error).await?,
            }
        };
        if self.routes.is_empty() {
            self.sender.spawn(sender::run(Arc::clone(&self.shared)));
        }
        let name: Arc<str> = Arc::from(topic);
        self.last_route = self.routes.len();
        self.route_of.insert(Arc::clone(&name), self.last_route);
        let sticky = usize::from(u16::from_be_bytes(ottla_sys::random_bytes()));
        self.routes.push(Route { name, lanes: vec![None; known.partitions.len()], known, sticky });
        Ok(())
    }

    fn append(
        &mut self,
        partition: Option<PartitionIndex>,
        record: &NewRecord<'_>,
        tag: u64,
        waiter: Option<Waiter>,
    ) -> Result<(), ClientError> {
        let shared = &*self.shared;
        let route = self.routes.get_mut(self.last_route).expect("a route was selected");
        let bytes = record.encoded_len(0, 0) + DELTAS_MAX;
        let mut state = shared.state();
        let chosen = route.chosen(partition, record);
        let last = route.lanes.get(chosen.unwrap_or(route.sticky)).copied().flatten();
        let open = last.filter(|lane| state.lane(*lane).has_room(bytes));
        let lane = match open {
            Some(lane) => lane,
            None => {
                last.into_iter().for_each(|last| state.lane(last).close_batch());
                route.refresh(&shared.client, &mut state);
                let place = route.chosen(partition, record).unwrap_or_else(|| route.move_on());
                route.lane_with_room(place, bytes, &mut state, &shared.options)?
            }
        };
        state.ledger.stats.buffered_bytes += state.lane(lane).push(record, tag, waiter);
        self.is_full = shared.options.buffer_bytes <= state.ledger.stats.buffered_bytes;
        drop(state);
        self.unyielded += bytes;
        self.transaction.note_part();
        if open.is_none() {
            shared.work.notify_one();
        }
        Ok(())
    }
}

impl Route {
    /// The record's explicit partition, or the partition for its key.
    fn chosen(&self, partition: Option<PartitionIndex>, record: &NewRecord<'_>) -> Option<usize> {
        let count = u32::try_from(self.known.partitions.len()).unwrap_or(u32::MAX);
        let index = partition.or_else(|| record.key.map(|key| partition_for_key(key, count)));
        index.map(|index| index.0 as usize)
    }

    /// Updates the route from the client's cached metadata. Called once per batch; never waits.
    fn refresh(&mut self, client: &Client, state: &mut State) {
        match client.known_topic(&self.name) {
            Some((known, is_old)) => {
                self.lanes.resize(self.lanes.len().max(known.partitions.len()), None);
                self.known = known;
                state.outdated.extend(is_old.then(|| Arc::clone(&self.name)));
            }
            None => state.outdated.push(Arc::clone(&self.name)),
        }
    }

    /// Advances the sticky partition to the next partition that has a leader.
    fn move_on(&mut self) -> usize {
        let all = &self.known.partitions;
        let mut places = (1..=all.len()).map(|step| (self.sticky + step) % all.len());
        let led =
            places.clone().find(|place| all.get(*place).is_some_and(|one| one.leader.is_some()));
        self.sticky = led.or_else(|| places.next()).unwrap_or_default();
        self.sticky
    }

    fn lane_with_room(
        &mut self,
        place: usize,
        bytes: usize,
        state: &mut State,
        options: &Arc<ProducerOptions>,
    ) -> Result<usize, Refusal> {
        let (Some(partition), Some(slot)) =
            (self.known.partitions.get(place), self.lanes.get_mut(place))
        else {
            return Err(Refusal {
                what: format!("{}-{place}", self.name),
                code: ErrorCode::UnknownTopicOrPartition,
                message: Some(partitions_there_are(&self.name, self.known.partitions.len())),
            });
        };
        let now = Instant::now();
        let number = *slot.get_or_insert_with(|| {
            let mut lane =
                Lane::new(Arc::clone(&self.name), partition.index, Arc::clone(options), now);
            lane.leader = partition.leader;
            state.lanes.push(lane);
            state.lanes.len() - 1
        });
        state.active.insert(number);
        let lane = state.lane(number);
        if options.acks == Acks::None {
            // With acks=0, no response reports a leader change.
            lane.leader = partition.leader;
        }
        if !lane.has_room(bytes) {
            lane.open_batch(now);
        }
        Ok(number)
    }
}

impl State {
    fn lane(&mut self, number: usize) -> &mut Lane {
        self.lanes.get_mut(number).expect("partition queues are never removed")
    }

    /// Visits the queues that contain batches.
    fn each_active(&mut self, mut visit: impl FnMut(usize, &mut Lane, &mut Ledger)) {
        self.active.retain(|number| {
            let Some(lane) = self.lanes.get_mut(*number).filter(|lane| !lane.is_empty()) else {
                return false;
            };
            visit(*number, lane, &mut self.ledger);
            true
        });
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        // A panic in the sender is propagated when the application next waits for the sender.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("options", &self.options).finish_non_exhaustive()
    }
}

fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

/// The number of recent batches per producer that a leader keeps for duplicate detection.
const REMEMBERED_BATCHES: usize = 5;
/// The usual upper bound on the bytes that the offset and timestamp deltas add to a record in a batch.
const DELTAS_MAX: usize = 4;
/// A caller that never has to wait yields to other tasks after this many bytes.
const YIELD_BYTES: usize = 128 << 10;
