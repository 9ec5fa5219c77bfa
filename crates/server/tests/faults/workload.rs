//! Clients that produce and consume during a test's faults, and record what they observe.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ottla_client::{
    Acks, Client, ClientOptions, ConsumedRecord, Consumer, ConsumerOptions, HostPort, OffsetSpec,
    OutgoingRecord, Producer, ProducerOptions,
};
use ottla_history::{ClientId, Deed, Operation, Outcome, Read, Report, Sent, Value, check};
use ottla_testkit::Cluster;
use ottla_types::{MonoTime, PartitionIndex};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

/// Request timeout; a paused broker never responds.
const REQUEST: Duration = Duration::from_secs(4);

/// Delivery timeout: longer than any fault, so that producers keep retrying until it is over.
const DELIVERY: Duration = Duration::from_secs(90);

/// Timeout of the final read.
const READING: Duration = Duration::from_secs(90);

/// Records per send operation.
const GROUP: u64 = 10;

/// The clients of a workload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// Number of producers; each performs one operation at a time.
    pub(crate) producers: u32,
    /// How many of the producers use acks=1.
    pub(crate) of_leader: u32,
    /// Number of consumers that read all records as they arrive.
    pub(crate) consumers: u32,
    /// Number of partitions in the topic.
    pub(crate) partitions: u32,
}

/// Running clients.
pub(crate) struct Workload {
    runtime: Runtime,
    shared: Arc<Shared>,
    producers: Vec<JoinHandle<()>>,
    consumers: Vec<JoinHandle<()>>,
}

struct Shared {
    topic: String,
    bootstrap: String,
    load: Load,
    /// Age at which each client is replaced.
    lifetime: Duration,
    started: Instant,
    next: AtomicU64,
    acked: AtomicU64,
    stop_sending: AtomicBool,
    stop_reading: AtomicBool,
    history: Mutex<Vec<Operation>>,
}

impl Workload {
    /// Starts the clients on an existing topic.
    pub(crate) fn start(cluster: &Cluster, topic: &str, load: Load) -> Result<Self> {
        Self::start_anew_after(Duration::MAX, cluster, topic, load)
    }

    /// As [`Self::start`], with clients that are replaced at this age.
    pub(crate) fn start_anew_after(
        lifetime: Duration,
        cluster: &Cluster,
        topic: &str,
        load: Load,
    ) -> Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let shared = Arc::new(Shared {
            topic: topic.to_owned(),
            bootstrap: cluster.bootstrap().to_owned(),
            load,
            lifetime,
            started: Instant::now(),
            next: AtomicU64::new(1),
            acked: AtomicU64::new(0),
            stop_sending: AtomicBool::new(false),
            stop_reading: AtomicBool::new(false),
            history: Mutex::default(),
        });
        let (first, second) = (load.producers, load.producers + load.consumers);
        let producers =
            (0..first).map(|id| runtime.spawn(send(shared.clone(), ClientId(id)))).collect();
        let consumers =
            (first..second).map(|id| runtime.spawn(read(shared.clone(), ClientId(id)))).collect();
        Ok(Self { runtime, shared, producers, consumers })
    }

    /// The number of records acknowledged so far.
    pub(crate) fn acked(&self) -> u64 {
        self.shared.acked.load(Ordering::Relaxed)
    }

    /// Waits until `more` further records are acknowledged, which shows that the cluster is making progress.
    pub(crate) fn wait_progress(&self, more: u64) -> Result<()> {
        let goal = self.acked() + more;
        ottla_testkit::wait_until("records to be acknowledged", DELIVERY, || self.acked() >= goal)
    }

    /// As [`Self::wait_progress`], but returns after `limit` without an error.
    pub(crate) fn progress_within(&self, more: u64, limit: Duration) {
        let goal = self.acked() + more;
        // A timeout is fine too: the fault has lasted long enough.
        let _ = ottla_testkit::wait_until("records", limit, || self.acked() >= goal);
    }

    /// Longest time so far without an acknowledged record.
    pub(crate) fn longest_pause(&self) -> Duration {
        let history = self.shared.history.lock().unwrap_or_else(PoisonError::into_inner);
        let acked = |it: &&Operation| matches!(it.deed, Deed::Send(_, Outcome::Acked));
        let mut times: Vec<MonoTime> = history.iter().filter(acked).map(|it| it.ended).collect();
        times.push(self.shared.now());
        times.sort_unstable();
        let pauses = times.windows(2).map(|pair| pair[1].since(pair[0]));
        pauses.max().unwrap_or_default()
    }

    /// Clients that, at any point so far, had no successful operation for longer than `longest`.
    pub(crate) fn silent_for(&self, longest: Duration) -> Vec<ClientId> {
        let history = self.shared.history.lock().unwrap_or_else(PoisonError::into_inner);
        let clients = (0..self.shared.load.producers + self.shared.load.consumers).map(ClientId);
        let is_silent = |client: &ClientId| {
            let own = history.iter().filter(|it| it.client == *client && it.deed != Deed::Assign);
            let times = own.map(|it| it.ended).chain([self.shared.now()]);
            let mut last = MonoTime::ZERO;
            times.into_iter().any(|time| longest < time.since(std::mem::replace(&mut last, time)))
        };
        clients.filter(is_silent).collect()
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
            tokio::time::timeout(READING, read_all(&shared, last))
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

impl Shared {
    fn client(&self) -> Result<Client> {
        let mut options = ClientOptions::new(HostPort::parse_list(&self.bootstrap)?);
        options.connection.request_timeout = REQUEST;
        options.connection.outbound.connect_timeout = REQUEST;
        options.api_timeout = DELIVERY;
        Ok(Client::new(options))
    }

    fn now(&self) -> MonoTime {
        MonoTime::ZERO.after(self.started.elapsed())
    }

    fn note(&self, client: ClientId, begun: MonoTime, deed: Deed) {
        let operation = Operation { client, begun, ended: self.now(), deed };
        self.history.lock().unwrap_or_else(PoisonError::into_inner).push(operation);
    }
}

/// Sends groups of records to all partitions, one group at a time.
async fn send(shared: Arc<Shared>, id: ClientId) {
    let mut options = ProducerOptions::default();
    options.delivery_timeout = DELIVERY;
    options.create_topics = false;
    if id.0 < shared.load.of_leader {
        options.acks = Acks::Leader;
    }
    let new = || Producer::new(shared.client().expect("valid bootstrap address"), options.clone());
    let (mut producer, mut born) = (new(), Instant::now());
    while !shared.stop_sending.load(Ordering::Relaxed) {
        if shared.lifetime < born.elapsed() {
            producer.close().await;
            (producer, born) = (new(), Instant::now());
        }
        let begun = shared.now();
        let first = shared.next.fetch_add(GROUP, Ordering::Relaxed);
        let (mut acked, mut unknown) = (Vec::new(), Vec::new());
        let mut waiting = Vec::new();
        for value in first..first + GROUP {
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
                Ok(delivery) => waiting.push((sent, delivery)),
                Err(_) => unknown.push(sent),
            }
        }
        for (mut sent, delivery) in waiting {
            match delivery.await {
                Ok(Ok(done)) => {
                    sent.offset = done.offset;
                    acked.push(sent);
                }
                _ => unknown.push(sent),
            }
        }
        // Records that only the leader has acknowledged may be lost if it fails.
        let is_safe = shared.load.of_leader <= id.0;
        if is_safe {
            shared.acked.fetch_add(acked.len() as u64, Ordering::Relaxed);
        }
        for (records, outcome) in [(acked, Outcome::Acked), (unknown, Outcome::Unknown)] {
            if !records.is_empty() {
                let outcome = if is_safe { outcome } else { Outcome::Unknown };
                shared.note(id, begun, Deed::Send(records, outcome));
            }
        }
    }
    producer.close().await;
}

async fn consumer(shared: &Shared) -> Result<Consumer> {
    let mut options = ConsumerOptions::default();
    // An out-of-range offset is an anomaly, and must not be skipped.
    options.reset = None;
    options.max_wait = Duration::from_millis(100);
    let mut consumer = Consumer::new(shared.client()?, options);
    for partition in 0..shared.load.partitions {
        let partition = PartitionIndex(partition);
        consumer.assign_at(&shared.topic, partition, OffsetSpec::Earliest).await?;
    }
    Ok(consumer)
}

fn to_poll(records: &[ConsumedRecord]) -> Deed {
    let value = |record: &ConsumedRecord| {
        let text = record.value.as_deref().and_then(|bytes| std::str::from_utf8(bytes).ok());
        text.and_then(|text| text.parse().ok()).unwrap_or_default()
    };
    let read = |record: &ConsumedRecord| Read {
        partition: record.partition,
        offset: record.offset,
        value: Value(value(record)),
    };
    Deed::Poll(records.iter().map(read).collect())
}

/// Reads records as they arrive; restarts from the beginning after an error.
async fn read(shared: Arc<Shared>, id: ClientId) {
    while !shared.stop_reading.load(Ordering::Relaxed) {
        let Ok(mut consumer) = consumer(&shared).await else { continue };
        shared.note(id, shared.now(), Deed::Assign);
        let born = Instant::now();
        while !shared.stop_reading.load(Ordering::Relaxed) && born.elapsed() < shared.lifetime {
            let begun = shared.now();
            match consumer.poll(Duration::from_millis(200)).await {
                Ok(records) if records.is_empty() => {}
                Ok(records) => shared.note(id, begun, to_poll(&records)),
                Err(error) => {
                    eprintln!("restarting a consumer: {error}");
                    break;
                }
            }
        }
    }
}

/// Reads all partitions once, from start to end.
async fn read_all(shared: &Shared, id: ClientId) -> Result<()> {
    let mut consumer = consumer(shared).await?;
    let ends = consumer.ends().await?;
    while !consumer.is_past(&ends) {
        let begun = shared.now();
        let records = consumer.poll(Duration::from_millis(200)).await?;
        if !records.is_empty() {
            shared.note(id, begun, to_poll(&records));
        }
    }
    Ok(())
}
