//! Share-partition metrics. They are looked up once, so a request costs only a few atomic additions.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ottla_metrics::{Counter, Definition, Histogram, Meter, Registry, label, table};
use ottla_share::{Ack, AcquiredRange, ShareKey};
use ottla_types::Offset;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Broker-wide share-partition metrics. They are registered at startup so that dashboards show zeros.
pub struct ShareMeters {
    /// Counts the share fetches that waited for their whole `max_wait_ms`.
    pub expired_fetches: Arc<Meter>,
    /// Each waiting share fetch holds a clone, so that a cancelled fetch stops counting too.
    waiting_fetches: Arc<()>,
    pub(super) evicted_sessions: Arc<Meter>,
    pub(super) load_time: Arc<Histogram>,
    pub(super) lost_dead_letters: Arc<Counter>,
}

impl ShareMeters {
    pub(super) fn new(registry: &Registry) -> Self {
        SharePartitionMeters::new(registry, None);
        registry.meter(&table::FAILED_SHARE_FETCHES, &[]);
        registry.meter(&table::FAILED_SHARE_ACKNOWLEDGES, &[]);
        Self {
            expired_fetches: registry.meter(&table::SHARE_FETCHES_EXPIRED, &[]),
            waiting_fetches: Arc::default(),
            evicted_sessions: registry.meter(&table::SHARE_SESSION_EVICTIONS, &[]),
            load_time: registry.histogram(&table::SHARE_LOAD_TIME, &[]),
            lost_dead_letters: registry.counter(&table::DEAD_LETTERS_LOST, &[]),
        }
    }

    /// Counts a share fetch as waiting until the result is dropped.
    pub fn track_waiting_fetch(&self) -> impl Send + use<> {
        self.waiting_fetches.clone()
    }

    /// The number of share fetches that are waiting for records.
    pub fn waiting_fetches(&self) -> usize {
        Arc::strong_count(&self.waiting_fetches) - 1
    }
}

/// The series of one share-partition and of its group.
pub struct ShareGroupMeters {
    pub(super) expired_locks: Arc<Meter>,
    batch_records: Arc<Histogram>,
    lock_time: Arc<Histogram>,
    lock_ratio: Arc<Histogram>,
    unlocked_at: Mutex<Instant>,
    fetch_ratio: Arc<Histogram>,
    acquire_time: Arc<Histogram>,
}

impl ShareGroupMeters {
    pub(super) fn new(registry: &Registry, key: &ShareKey, topic: &str) -> Self {
        let group = &*key.group;
        let partition = key.partition.to_string();
        let partition = label::SharePartition { group, topic, partition: &*partition }.pairs();
        let group = label::ShareGroup { group }.pairs();
        Self {
            expired_locks: registry.meter(&table::SHARE_LOCKS_EXPIRED, &partition),
            batch_records: registry.histogram(&table::SHARE_BATCH_RECORDS, &partition),
            lock_time: registry.histogram(&table::SHARE_FETCH_LOCK_TIME, &partition),
            lock_ratio: registry.histogram(&table::SHARE_FETCH_LOCK_RATIO, &partition),
            unlocked_at: Mutex::new(Instant::now()),
            fetch_ratio: registry.histogram(&table::SHARE_FETCH_RATIO, &group),
            acquire_time: registry.histogram(&table::SHARE_ACQUIRE_TIME, &group),
        }
    }

    /// Records a share fetch that, after `waited`, could acquire from `acquirable` of its `total` partitions.
    pub fn record_fetch(&self, acquirable: usize, total: usize, waited: Duration) {
        self.fetch_ratio.record((100 * acquirable / total.max(1)) as u64);
        self.acquire_time.record(saturate(waited.as_millis()));
    }

    pub(super) fn record_delivery(&self, locked_at: Instant, acquired: &[AcquiredRange]) {
        let now = Instant::now();
        let held = now - locked_at;
        let last_unlocked_at = std::mem::replace(&mut *self.unlocked_at.lock(), now);
        let cycle = now - last_unlocked_at;

        self.lock_time.record(saturate(held.as_millis()));
        self.lock_ratio.record(saturate(100 * held.as_nanos() / cycle.as_nanos().max(1)));
        for range in acquired.iter().filter(|it| it.deliveries == 1) {
            self.batch_records.record(range.offsets.end.since(range.offsets.start));
        }
    }
}

fn saturate(value: u128) -> u64 {
    u64::try_from(value).unwrap_or(u64::MAX)
}

/// The meters that one share-partition updates: per topic and broker-wide.
pub(super) struct SharePartitionMeters {
    fetches: Vec<Arc<Meter>>,
    acknowledges: Vec<Arc<Meter>>,
    records: [(Ack, Arc<Meter>); 4],
}

impl SharePartitionMeters {
    pub(super) fn new(registry: &Registry, topic: Option<&str>) -> Self {
        let topic_and_broker = |definition: &'static Definition| {
            let per_topic =
                topic.map(|topic| registry.meter(definition, &label::Topic { topic }.pairs()));
            per_topic.into_iter().chain([registry.meter(definition, &[])]).collect()
        };
        let kinds = [
            (Ack::Accept, "Accept"),
            (Ack::Release, "Release"),
            (Ack::Reject, "Reject"),
            (Ack::Renew, "Renew"),
        ];
        Self {
            fetches: topic_and_broker(&table::SHARE_FETCHES),
            acknowledges: topic_and_broker(&table::SHARE_ACKNOWLEDGES),
            records: kinds.map(|(ack, kind)| {
                (ack, registry.meter(&table::SHARE_RECORDS, &label::AckType { kind }.pairs()))
            }),
        }
    }

    pub(super) fn record_fetch(&self) {
        self.fetches.iter().for_each(|meter| meter.mark(1));
    }

    /// Counts one acknowledge request, and counts the `accepted` records per acknowledgement type.
    pub(super) fn record_acknowledge(&self, accepted: &[(Range<Offset>, Ack)]) {
        self.acknowledges.iter().for_each(|meter| meter.mark(1));
        for (offsets, ack) in accepted {
            let meters = self.records.iter().filter(|(kind, _)| kind == ack);
            meters.for_each(|(_, meter)| meter.mark(offsets.end.since(offsets.start)));
        }
    }
}
