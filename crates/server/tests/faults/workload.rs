//! Clients that produce and consume during a test's faults, and record what they observe.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ottla_client::{
    Acks, Client, ClientOptions, ConsumedRecord, Consumer, ConsumerOptions, HostPort, OffsetSpec,
    OutgoingRecord, Producer, ProducerOptions,
};
use ottla_history::{
    ClientId, Operation, OperationKind, Outcome, Read, Report, Sent, Value, check,
};
use ottla_testkit::Cluster;
use ottla_types::{MonoTime, PartitionIndex};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;

/// Request timeout; a paused broker never responds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// Delivery timeout: longer than any fault, so that producers keep retrying until it is over.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(90);

const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(90);

const RECORDS_PER_SEND: u64 = 10;

/// Code takes no time in a simulation, so unpaced producers would make each simulated second expensive.
const SIMULATED_SEND_INTERVAL: Duration = Duration::from_millis(100);

/// The clients of a workload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WorkloadSpec {
    /// Number of producers; each performs one operation at a time.
    pub(crate) producers: u32,
    /// How many of the producers use acks=1.
    pub(crate) acks_one_producers: u32,
    /// Number of consumers that read all records as they arrive.
    pub(crate) consumers: u32,
    pub(crate) partitions: u32,
}

pub(crate) struct Workload {
    runtime: Runtime,
    shared: Arc<SharedState>,
    producers: Vec<JoinHandle<()>>,
    consumers: Vec<JoinHandle<()>>,
}

struct SharedState {
    topic: String,
    bootstrap: String,
    load: WorkloadSpec,
    /// Age at which each client is replaced.
    lifetime: Duration,
    started: Instant,
    next_value: AtomicU64,
    acked: AtomicU64,
    stop_sending: AtomicBool,
    stop_reading: AtomicBool,
    history: Mutex<Vec<Operation>>,
}

impl Workload {
    /// Starts the clients on an existing topic.
    pub(crate) fn start(cluster: &Cluster, topic: &str, load: WorkloadSpec) -> Result<Self> {
        Self::start_with_client_lifetime(Duration::MAX, cluster, topic, load)
    }

    /// As [`Self::start`], but each client is replaced by a new one after `lifetime`.
    pub(crate) fn start_with_client_lifetime(
        lifetime: Duration,
        cluster: &Cluster,
        topic: &str,
        load: WorkloadSpec,
    ) -> Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let shared = Arc::new(SharedState {
            topic: topic.to_owned(),
            bootstrap: cluster.bootstrap().to_owned(),
            load,
            lifetime,
            started: Instant::now(),
            next_value: AtomicU64::new(1),
            acked: AtomicU64::new(0),
            stop_sending: AtomicBool::new(false),
            stop_reading: AtomicBool::new(false),
            history: Mutex::default(),
        });
        let (first, second) = (load.producers, load.producers + load.consumers);
        let producers = (0..first)
            .map(|id| runtime.spawn(run_producer(shared.clone(), ClientId(id))))
            .collect();
        let consumers = (first..second)
            .map(|id| runtime.spawn(run_consumer(shared.clone(), ClientId(id))))
            .collect();
        Ok(Self { runtime, shared, producers, consumers })
    }

    pub(crate) fn acked_count(&self) -> u64 {
        self.shared.acked.load(Ordering::Relaxed)
    }

    /// Waits until `count` further records are acknowledged, which shows that the cluster is making progress.
    pub(crate) fn wait_progress(&self, count: u64) -> Result<()> {
        let goal = self.acked_count() + count;
        ottla_testkit::wait_until("records to be acknowledged", DELIVERY_TIMEOUT, || {
            self.acked_count() >= goal
        })
    }

    /// As [`Self::wait_progress`], but returns after `timeout` without an error.
    pub(crate) fn wait_progress_or_timeout(&self, count: u64, timeout: Duration) {
        let goal = self.acked_count() + count;
        // A timeout is fine too: the fault has lasted long enough.
        let _ = ottla_testkit::wait_until("records", timeout, || self.acked_count() >= goal);
    }

    /// Longest time so far without an acknowledged record.
    pub(crate) fn longest_pause(&self) -> Duration {
        let history = self.shared.history.lock().unwrap_or_else(PoisonError::into_inner);
        let acked = |it: &&Operation| matches!(it.deed, OperationKind::Send(_, Outcome::Acked));
        let mut times: Vec<MonoTime> = history.iter().filter(acked).map(|it| it.ended).collect();
        times.push(self.shared.now());
        times.sort_unstable();
        let pauses = times.windows(2).map(|pair| pair[1].since(pair[0]));
        pauses.max().unwrap_or_default()
    }

    /// Clients that, at any point so far, had no successful operation for longer than `threshold`.
    pub(crate) fn stalled_clients(&self, threshold: Duration) -> Vec<ClientId> {
        let history = self.shared.history.lock().unwrap_or_else(PoisonError::into_inner);
        let clients = (0..self.shared.load.producers + self.shared.load.consumers).map(ClientId);
        let is_stalled = |client: &ClientId| {
            let operations = history
                .iter()
                .filter(|it| it.client == *client && it.deed != OperationKind::Assign);
            let times = operations.map(|it| it.ended).chain([self.shared.now()]);
            let mut last = MonoTime::ZERO;
            times.into_iter().any(|time| threshold < time.since(std::mem::replace(&mut last, time)))
        };
        clients.filter(is_stalled).collect()
    }

    /// Stops the clients, reads all records from the beginning, and checks the history.
    pub(crate) fn finish(self) -> Result<Report> {
        let Self { runtime, shared, producers, consumers } = self;
        runtime.block_on(async {
            shared.stop_sending.store(true, Ordering::Relaxed);
            for task in producers {
                task.await.context("a producer panicked")?;
            }
            eprintln!("producers finished after {:?}", shared.started.elapsed());
            let last = ClientId(shared.load.producers + shared.load.consumers);
            tokio::time::timeout(FINAL_READ_TIMEOUT, read_all(&shared, last))
                .await
                .context("the final read timed out")??;
            eprintln!("final read finished after {:?}", shared.started.elapsed());
            shared.stop_reading.store(true, Ordering::Relaxed);
            for task in consumers {
                task.await.context("a consumer panicked")?;
            }
            anyhow::Ok(())
        })?;
        eprintln!("consumers finished after {:?}", shared.started.elapsed());
        let history = shared.history.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(path) = std::env::var_os("OTTLA_HISTORY") {
            let lines: String =
                history.iter().map(|operation| operation.to_line() + "\n").collect();
            std::fs::write(path, lines)?;
        }
        let report = check(&history);
        ensure!(0 < report.acked, "nothing was acknowledged");
        Ok(report)
    }
}

impl SharedState {
    fn client(&self) -> Result<Client> {
        let mut options = ClientOptions::new(HostPort::parse_list(&self.bootstrap)?);
        options.connection.request_timeout = REQUEST_TIMEOUT;
        options.connection.outbound.connect_timeout = REQUEST_TIMEOUT;
        options.api_timeout = DELIVERY_TIMEOUT;
        Ok(Client::new(options))
    }

    fn now(&self) -> MonoTime {
        MonoTime::ZERO.after(self.started.elapsed())
    }

    fn record_operation(&self, client: ClientId, started_at: MonoTime, action: OperationKind) {
        let operation = Operation { client, begun: started_at, ended: self.now(), deed: action };
        self.history.lock().unwrap_or_else(PoisonError::into_inner).push(operation);
    }
}

/// Sends groups of records to all partitions, one group at a time.
async fn run_producer(shared: Arc<SharedState>, id: ClientId) {
    let mut options = ProducerOptions::default();
    options.delivery_timeout = DELIVERY_TIMEOUT;
    options.create_topics = false;
    if id.0 < shared.load.acks_one_producers {
        options.acks = Acks::Leader;
    }
    let new_producer =
        || Producer::new(shared.client().expect("valid bootstrap address"), options.clone());
    let (mut producer, mut created_at) = (new_producer(), Instant::now());

    let is_paced = ottla_sim_os::is_simulated();
    let mut pace = tokio::time::interval(SIMULATED_SEND_INTERVAL);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);

    while !shared.stop_sending.load(Ordering::Relaxed) {
        if is_paced {
            pace.tick().await;
        }
        if shared.lifetime < created_at.elapsed() {
            producer.close().await;
            (producer, created_at) = (new_producer(), Instant::now());
        }
        let started_at = shared.now();
        let first = shared.next_value.fetch_add(RECORDS_PER_SEND, Ordering::Relaxed);
        let (mut acked, mut unknown) = (Vec::new(), Vec::new());
        let mut pending = Vec::new();
        for value in first..first + RECORDS_PER_SEND {
            let partition = PartitionIndex(
                u32::try_from(value % u64::from(shared.load.partitions)).unwrap_or_default(),
            );
            let record = OutgoingRecord {
                value: Some(value.to_string().into()),
                partition: Some(partition),
                ..OutgoingRecord::default()
            };
            let sent = Sent { partition, value: Value(value), offset: None };
            match producer.send(&shared.topic, record).await {
                Ok(delivery) => pending.push((sent, delivery)),
                Err(_) => unknown.push(sent),
            }
        }
        for (mut sent, delivery) in pending {
            match delivery.await {
                Ok(Ok(metadata)) => {
                    sent.offset = metadata.offset;
                    acked.push(sent);
                }
                _ => unknown.push(sent),
            }
        }
        // A record acknowledged with acks=1 may be lost if the leader fails, so its outcome is recorded as unknown.
        let uses_acks_all = shared.load.acks_one_producers <= id.0;
        if uses_acks_all {
            shared.acked.fetch_add(acked.len() as u64, Ordering::Relaxed);
        }
        for (records, outcome) in [(acked, Outcome::Acked), (unknown, Outcome::Unknown)] {
            if !records.is_empty() {
                let outcome = if uses_acks_all { outcome } else { Outcome::Unknown };
                shared.record_operation(id, started_at, OperationKind::Send(records, outcome));
            }
        }
    }
    producer.close().await;
}

async fn new_consumer(shared: &SharedState) -> Result<Consumer> {
    let mut options = ConsumerOptions::default();
    // Disable the automatic offset reset, which would hide an out-of-range offset.
    options.reset = None;
    options.max_wait = Duration::from_millis(100);
    let mut new_consumer = Consumer::new(shared.client()?, options);
    for partition in 0..shared.load.partitions {
        let partition = PartitionIndex(partition);
        new_consumer.assign_at(&shared.topic, partition, OffsetSpec::Earliest).await?;
    }
    Ok(new_consumer)
}

fn to_poll_operation(records: &[ConsumedRecord]) -> OperationKind {
    let value = |record: &ConsumedRecord| {
        let text = record.value.as_deref().and_then(|bytes| std::str::from_utf8(bytes).ok());
        text.and_then(|text| text.parse().ok()).unwrap_or_default()
    };
    let read = |record: &ConsumedRecord| Read {
        partition: record.partition,
        offset: record.offset,
        value: Value(value(record)),
    };
    OperationKind::Poll(records.iter().map(read).collect())
}

/// Reads records as they arrive; restarts from the beginning after an error.
async fn run_consumer(shared: Arc<SharedState>, id: ClientId) {
    while !shared.stop_reading.load(Ordering::Relaxed) {
        let Ok(mut consumer) = new_consumer(&shared).await else { continue };
        shared.record_operation(id, shared.now(), OperationKind::Assign);
        let created_at = Instant::now();
        while !shared.stop_reading.load(Ordering::Relaxed) && created_at.elapsed() < shared.lifetime
        {
            let started_at = shared.now();
            match consumer.poll(Duration::from_millis(200)).await {
                Ok(records) if records.is_empty() => {}
                Ok(records) => shared.record_operation(id, started_at, to_poll_operation(&records)),
                Err(error) => {
                    eprintln!("restarting a consumer: {error}");
                    break;
                }
            }
        }
    }
}

/// Reads all partitions once, from start to end.
async fn read_all(shared: &SharedState, id: ClientId) -> Result<()> {
    let mut consumer = new_consumer(shared).await?;
    let ends = consumer.fetch_end_offsets().await?;
    while !consumer.has_read_up_to(&ends) {
        let started_at = shared.now();
        let records = consumer.poll(Duration::from_millis(200)).await?;
        if !records.is_empty() {
            shared.record_operation(id, started_at, to_poll_operation(&records));
        }
    }
    Ok(())
}
