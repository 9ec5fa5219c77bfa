//! Copies partitions from one of the source's brokers, on one connection and with one request at a time.

mod append;
mod lookups;
mod wire;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_client::Connection;
use ottla_config::MirrorConfig;
use ottla_mirror::{FetchSession, SourceRequest};
use ottla_types::{HostPort, LeaderEpoch, MonoTime, Offset, Timestamp, Uuid};
use tokio::sync::{OwnedSemaphorePermit, watch};

use crate::context::{Context, Error, error_text};
use crate::credentials::source_options;
use crate::led_partition::LedPartition;
use crate::mirror::Mirror;

/// The size of a fetch with a backlog. It allows 160 MB/s over a round trip of 100 ms.
const LARGE_FETCH_BYTES: usize = 16 << 20;
const SMALL_FETCH_BYTES: usize = 1 << 20;
const FETCH_BYTES_MIN: usize = 1 << 10;
/// A response has at least one batch, which may have this size on a connection for large batches.
const BATCH_BYTES_MAX: usize = 128 << 20;
/// How long such a connection is used. There are few of them, so the fetchers take turns.
const LARGE_BATCH_TIME: Duration = Duration::from_secs(30);
/// What a response has beside the records.
const RESPONSE_OVERHEAD_BYTES: usize = 4 << 20;
/// A partition with more than this above its high watermark waits for its replicas.
const UNCOMMITTED_BYTES_MAX: usize = 2 * LARGE_FETCH_BYTES;

const WAIT_MAX: Duration = Duration::from_millis(500);
const COMMIT_WAIT: Duration = Duration::from_millis(10);
const OBSTACLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RECONNECT_BACKOFF: Duration = Duration::from_millis(500);

/// A partition, and what the source's metadata says about it.
#[derive(Clone)]
pub(crate) struct Assigned {
    pub(crate) partition: Arc<LedPartition>,
    /// Zero if the source has no topic ids.
    pub(crate) source_topic: Uuid,
    pub(crate) source_epoch: Option<LeaderEpoch>,
}

impl PartialEq for Assigned {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.partition, &other.partition)
            && self.source_topic == other.source_topic
            && self.source_epoch == other.source_epoch
    }
}

/// An assigned partition. Its position in [`Fetcher::slots`] identifies it until the assignment changes.
struct Slot {
    assigned: Assigned,
    /// The end offsets and sizes of the appends above the high watermark.
    uncommitted: VecDeque<(Offset, usize)>,
    is_blocked: bool,
}

/// What a fetch session holds for a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FetchPosition {
    offset: Offset,
    max_bytes: usize,
}

/// The requests that the partitions need next, by slot.
#[derive(Default)]
struct Requests {
    ranges: Vec<(usize, Option<Timestamp>)>,
    epochs: Vec<(usize, LeaderEpoch)>,
    fetches: BTreeMap<usize, FetchPosition>,
    has_backlog: bool,
    is_throttled: bool,
    /// When a partition that was left out may be fetched.
    wait: Duration,
}

/// A connection, and its id for the copiers.
#[derive(Clone)]
struct SourceConnection {
    connection: Connection,
    id: u64,
}

pub(crate) struct Fetcher {
    context: Arc<Context>,
    mirror: Arc<Mirror>,
    config: Arc<MirrorConfig>,
    address: HostPort,
    connection: Option<SourceConnection>,
    /// Whether the last connection has failed, perhaps at a response that was too large.
    has_failed: bool,
    /// Set while the connection accepts large batches, with the time at which it is closed.
    large_batch_turn: Option<(OwnedSemaphorePermit, MonoTime)>,
    slots: Vec<Slot>,
    index: wire::SlotIndex,
    session: FetchSession<usize, FetchPosition>,
    next_obstacle_check: MonoTime,
}

impl Fetcher {
    pub(crate) fn new(
        context: Arc<Context>,
        mirror: Arc<Mirror>,
        config: Arc<MirrorConfig>,
        address: HostPort,
    ) -> Self {
        Self {
            context,
            mirror,
            config,
            address,
            connection: None,
            has_failed: false,
            large_batch_turn: None,
            slots: Vec::new(),
            index: wire::SlotIndex::default(),
            session: FetchSession::default(),
            next_obstacle_check: MonoTime::ZERO,
        }
    }

    pub(crate) async fn run(mut self, mut assignment: watch::Receiver<Vec<Assigned>>) {
        assignment.mark_changed();

        while let Ok(has_changed) = assignment.has_changed() {
            if has_changed {
                self.assign(assignment.borrow_and_update().clone());
            }

            if let Err(error) = self.copy_once().await {
                self.fail_all(&error_text(&error));
                tokio::time::sleep(RECONNECT_BACKOFF).await;
            }
        }
    }

    fn assign(&mut self, assigned: Vec<Assigned>) {
        self.index = wire::SlotIndex::new(&assigned);
        self.slots = Vec::from_iter(assigned.into_iter().map(|assigned| Slot {
            assigned,
            uncommitted: VecDeque::new(),
            is_blocked: false,
        }));
        self.next_obstacle_check = MonoTime::ZERO;
        self.session.restart();
    }

    fn fail_all(&mut self, error: &str) {
        self.connection = None;
        self.large_batch_turn = None;
        self.has_failed = true;
        (0..self.slots.len())
            .for_each(|slot| self.fail(slot, format!("{}: {error}", self.address)));
    }

    /// Makes a partition back off, and asks whether the source's leader has changed.
    fn fail(&self, slot: usize, error: String) {
        let now = self.context.node.clock.now();
        self.partition(slot).update(|copier| copier.on_error(error, now));
        self.mirror.metadata_outdated.notify_one();
    }

    fn assigned(&self, slot: usize) -> &Assigned {
        &self.slots.get(slot).expect("slots change only between requests").assigned
    }

    fn partition(&self, slot: usize) -> &Arc<LedPartition> {
        &self.assigned(slot).partition
    }

    async fn copy_once(&mut self) -> Result<(), Error> {
        let source = self.connect().await?;
        self.check_obstacles();

        let mut requests = self.collect_requests(source.id);
        if !requests.ranges.is_empty() || !requests.epochs.is_empty() {
            self.look_up_ranges(&source, &requests.ranges).await?;
            self.look_up_epochs(&source, &requests.epochs).await?;
            requests = self.collect_requests(source.id);
        }
        if !requests.ranges.is_empty() || !requests.epochs.is_empty() {
            requests.wait = COMMIT_WAIT;
        }

        let started = self.context.node.clock.now();
        let is_throttled = requests.is_throttled;
        if requests.fetches.is_empty() {
            tokio::time::sleep(requests.wait.min(WAIT_MAX / 5)).await;
        } else {
            self.fetch(&source, requests).await?;
        }

        if is_throttled {
            let waited = self.context.node.clock.now().since(started).as_millis();
            self.mirror
                .throttled_ms
                .fetch_add(u64::try_from(waited).unwrap_or(0), Ordering::Relaxed);
        }
        Ok(())
    }

    async fn connect(&mut self) -> Result<SourceConnection, Error> {
        let now = self.context.node.clock.now();
        if self.large_batch_turn.take_if(|(_, end)| *end <= now).is_some() {
            self.connection = None;
        }
        if let Some(open) = self.connection.as_ref().filter(|it| !it.connection.is_closed()) {
            return Ok(open.clone());
        }

        if std::mem::take(&mut self.has_failed) {
            let permit = self.mirror.large_batch_connections.clone().try_acquire_owned().ok();
            self.large_batch_turn = permit.map(|it| (it, now.after(LARGE_BATCH_TIME)));
        }
        let records_bytes_max =
            if self.large_batch_turn.is_some() { BATCH_BYTES_MAX } else { LARGE_FETCH_BYTES };

        let mut options = source_options(&self.context, &self.config).await?.connection;
        options.outbound.response_size_max = records_bytes_max + RESPONSE_OVERHEAD_BYTES;
        let connection = Connection::open(self.address.clone(), &options).await?;

        self.session = FetchSession::default();
        let opened = SourceConnection { connection, id: self.context.next_connection_id() };
        Ok(self.connection.insert(opened).clone())
    }

    /// Finds the partitions that cannot append for now. This takes their locks, so it is not done for each fetch.
    fn check_obstacles(&mut self) {
        let now = self.context.node.clock.now();
        if now < self.next_obstacle_check {
            return;
        }
        self.next_obstacle_check = now.after(OBSTACLE_CHECK_INTERVAL);

        for slot in &mut self.slots {
            let partition = &slot.assigned.partition;
            let log = partition.replica.mirror_log_state(partition.epoch);
            slot.is_blocked = !log.is_ok_and(|log| log.obstacle.is_none());

            // Meanwhile the source may change in ways that no response will show.
            if slot.is_blocked && partition.replica.is_mirror() {
                partition.copier.lock().reset();
            }
        }
    }

    fn collect_requests(&mut self, connection: u64) -> Requests {
        let now = self.context.node.clock.now();
        let rate = self.mirror.config().and_then(|it| it.bytes_per_second);
        let throttle = *self.mirror.throttle.lock();
        let max_bytes = fetch_bytes_max(rate);

        let mut requests = Requests { wait: WAIT_MAX, ..Requests::default() };
        for (at, slot) in self.slots.iter_mut().enumerate().filter(|(_, slot)| !slot.is_blocked) {
            let Assigned { partition, source_epoch, .. } = &slot.assigned;
            let high_watermark = partition.replica.high_watermark();
            slot.uncommitted.retain(|(end, _)| high_watermark < *end);

            let mut copier = partition.copier.lock();
            let delay = if rate.is_some() {
                throttle.delay(copier.is_caught_up(), now)
            } else {
                Duration::ZERO
            };

            match copier.next_request(connection, *source_epoch, now) {
                Some(SourceRequest::Range(timestamp)) => requests.ranges.push((at, timestamp)),
                Some(SourceRequest::EpochEnd(epoch)) => requests.epochs.push((at, epoch)),
                Some(SourceRequest::Fetch(_)) if !delay.is_zero() => {
                    requests.is_throttled = true;
                    requests.wait = requests.wait.min(delay.max(COMMIT_WAIT));
                }
                Some(SourceRequest::Fetch(_))
                    if slot.uncommitted.iter().map(|it| it.1).sum::<usize>()
                        > UNCOMMITTED_BYTES_MAX =>
                {
                    requests.wait = COMMIT_WAIT;
                }
                Some(SourceRequest::Fetch(offset)) => {
                    let max_bytes = max_bytes.max(copier.required_bytes().min(BATCH_BYTES_MAX));
                    requests.has_backlog |= !copier.is_caught_up() || copier.is_verifying();
                    requests.fetches.insert(at, FetchPosition { offset, max_bytes });
                }
                _ => {}
            }
        }
        requests
    }

    async fn fetch(&mut self, source: &SourceConnection, requests: Requests) -> Result<(), Error> {
        let mirror = self.mirror.clone();
        let permit =
            if requests.has_backlog { mirror.large_fetches.try_acquire().ok() } else { None };
        let largest =
            requests.fetches.values().map(|it| it.max_bytes).max().unwrap_or(SMALL_FETCH_BYTES);
        let max_bytes = if permit.is_some() { largest } else { largest.min(SMALL_FETCH_BYTES) };

        let requested = Vec::from_iter(requests.fetches.keys().copied());
        let session = self.session.next_request(requests.fetches);
        let sent = self.context.now();
        let Some(response) = self.send_fetch(source, &session, max_bytes, requests.wait).await?
        else {
            return Ok(());
        };

        let bytes = response.bytes();
        mirror.fetched_bytes.fetch_add(bytes, Ordering::Relaxed);
        if let Some(rate) = mirror.config().and_then(|it| it.bytes_per_second) {
            mirror.throttle.lock().record(bytes, rate, self.context.node.clock.now());
        }

        let mut partitions = response.partitions;
        partitions.retain(|slot, _| requested.binary_search(slot).is_ok());
        if response.omits_only_unchanged {
            for slot in requested.into_iter().filter(|slot| !partitions.contains_key(slot)) {
                let mut copier = self.partition(slot).copier.lock();
                if copier.is_on(source.id) {
                    copier.on_unchanged(sent);
                }
            }
        }
        self.append_all(partitions, source.id, sent).await
    }
}

/// With a throttle, one fetch takes about a quarter of a second of it.
fn fetch_bytes_max(bytes_per_second: Option<u64>) -> usize {
    let share = bytes_per_second.and_then(|rate| usize::try_from(rate / 4).ok());
    share.unwrap_or(LARGE_FETCH_BYTES).clamp(FETCH_BYTES_MIN, LARGE_FETCH_BYTES)
}
