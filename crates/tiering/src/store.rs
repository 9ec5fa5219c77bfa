//! The bucket, with metrics and the copy quota.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_config::RemoteQuota;
use ottla_metrics::{WindowedStats, table};
use ottla_node_context::{Clock, NodeContext};
use ottla_objects::{Bucket, BucketUpload};
use ottla_partitions::quota_window;
use ottla_quota::{QuotaRules, ReplicationQuota};
use ottla_tier::{ObjectStore, StoreError, Upload};
use ottla_types::MonoTime;
use parking_lot::Mutex;

/// A throttled copy checks its quota at least this often, because the quota is dynamic.
const THROTTLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A limit on the bytes per second of the whole broker.
pub(crate) struct Throttle {
    clock: Clock,
    state: Mutex<(Option<QuotaRules>, ReplicationQuota)>,
    /// In milliseconds.
    delays: WindowedStats,
}

impl Throttle {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { clock, state: Mutex::default(), delays: WindowedStats::default() }
    }

    pub(crate) fn set_quota(&self, quota: Option<RemoteQuota>) {
        let rules = |it: RemoteQuota| QuotaRules {
            bytes_per_second: it.bytes_per_second,
            window: quota_window(&it.window),
        };
        self.state.lock().0 = quota.map(rules);
    }

    pub(crate) fn record(&self, bytes: usize) {
        if let (Some(rules), usage) = &mut *self.state.lock() {
            usage.record(bytes as u64, rules, self.clock.now());
        }
    }

    /// How long the quota stays exceeded, if it is.
    pub(crate) fn delay(&self) -> Option<Duration> {
        let (rules, usage) = &mut *self.state.lock();
        let rules = rules.as_ref()?;
        let now = self.clock.now();
        let delay = usage.exceeded_until(rules, now)?.since(now);
        self.delays.record(now.since(MonoTime::ZERO), delay.as_secs_f64() * 1000.0);
        Some(delay)
    }

    /// The average and the maximum of the recent delays, in milliseconds.
    pub(crate) fn recent_delays(&self) -> Option<(f64, f64)> {
        self.delays.read(self.clock.now().since(MonoTime::ZERO))
    }
}

#[derive(Clone)]
pub(crate) struct MeteredStore {
    bucket: Bucket,
    node: Arc<NodeContext>,
    pub(crate) copy_throttle: Arc<Throttle>,
}

impl MeteredStore {
    pub(crate) fn new(bucket: Bucket, node: Arc<NodeContext>) -> Self {
        Self { bucket, copy_throttle: Arc::new(Throttle::new(node.clock)), node }
    }

    /// The keys of the objects that start with `prefix`.
    pub(crate) async fn list(&self, prefix: &str) -> Result<Vec<String>, StoreError> {
        let mut keys = Vec::new();
        let listed = self.bucket.list(prefix, |key| keys.push(key)).await;
        self.count("list", listed).map(|()| keys)
    }

    /// Writes an object regardless of the copy quota.
    pub(crate) async fn put(&self, key: &str, bytes: Bytes) -> Result<(), StoreError> {
        self.count("upload", self.bucket.put(key, bytes).await)
    }

    fn count<T>(&self, operation: &str, result: Result<T, StoreError>) -> Result<T, StoreError> {
        let outcome = match &result {
            Ok(_) => "ok",
            Err(StoreError::NotFound(_)) => "not_found",
            Err(_) => "error",
        };
        self.node
            .metrics
            .counter(&table::TIER_STORE_REQUESTS, &[("operation", operation), ("result", outcome)])
            .add(1);
        result
    }
}

impl ObjectStore for MeteredStore {
    type Upload = MeteredUpload;

    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        let bytes = self.count("download", self.bucket.get(key, range).await)?;
        self.node.metrics.counter(&table::TIER_DOWNLOADED_BYTES, &[]).add(bytes.len() as u64);
        Ok(bytes)
    }

    fn start_upload(&self, key: &str) -> MeteredUpload {
        MeteredUpload { upload: self.bucket.start_upload(key), store: self.clone() }
    }

    async fn delete(&self, keys: Vec<String>) -> Result<(), StoreError> {
        self.count("delete", self.bucket.delete(keys).await)
    }
}

pub(crate) struct MeteredUpload {
    upload: BucketUpload,
    store: MeteredStore,
}

impl Upload for MeteredUpload {
    async fn write(&mut self, bytes: Bytes) -> Result<(), StoreError> {
        while let Some(delay) = self.store.copy_throttle.delay() {
            tokio::time::sleep(delay.min(THROTTLE_CHECK_INTERVAL)).await;
        }
        self.store.copy_throttle.record(bytes.len());
        self.upload.write(bytes).await.or_else(|error| self.store.count("upload", Err(error)))
    }

    async fn finish(self) -> Result<(), StoreError> {
        self.store.count("upload", self.upload.finish().await)
    }
}
