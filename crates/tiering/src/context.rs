//! What all parts of tiered storage share.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ottla_config::{Layers, TieringConfig};
use ottla_metrics::Definition;
use ottla_node_context::{Forwarder, NodeContext};
use ottla_partitions::{Partitions, ReplicaManager};
use ottla_tier::scheduler::SchedulerConfig;
use ottla_tier::{CacheLimits, Layout, RemoteReader, TopicIdPartition};
use ottla_types::{MonoTime, format_with_causes};
use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;

use crate::metadata::MetadataTopic;
use crate::rollback::RollbackCheck;
use crate::service::RemoteStore;
use crate::store::{MeteredStore, Throttle};
use crate::store_check::StoreCheck;

/// A dead store fails the same way for every partition, so each kind of problem is logged at most this often.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct Context {
    pub(crate) node: Arc<NodeContext>,
    /// Weak, because the partitions refer to this context.
    pub(crate) partitions: Weak<Partitions>,
    pub(crate) controller: Forwarder,
    pub(crate) started: MonoTime,
    pub(crate) runtime: Handle,
    /// Runs copies and downloads at a lower priority, so nothing there may lock a partition or the cache. A copy locks
    /// the catalog only for a lookup.
    pub(crate) transfers: Handle,
    pub(crate) layout: Layout,
    pub(crate) store: MeteredStore,
    pub(crate) store_check: StoreCheck,
    pub(crate) rollback_check: RollbackCheck,
    pub(crate) metadata: MetadataTopic,
    pub(crate) reader: RemoteReader,
    pub(crate) fetch_throttle: Arc<Throttle>,
    /// Each copy's thread holds a read lock. A copy would panic if the runtime's timers stopped before it did.
    pub(crate) copy_threads: RwLock<()>,
    /// A job changes a log only while it holds a read lock and this is false.
    pub(crate) is_stopped: RwLock<bool>,
    /// The settings, and the configs that they were parsed from.
    config: Mutex<(Arc<TieringConfig>, Weak<Layers>)>,
    /// For each kind of warning: when it may be logged again, and how many were suppressed.
    warnings: Mutex<BTreeMap<&'static str, (MonoTime, u64)>>,
}

impl std::fmt::Debug for Context {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Context").finish_non_exhaustive()
    }
}

impl Context {
    pub(crate) fn new(
        RemoteStore { config, bucket, layout }: RemoteStore,
        replicas: &ReplicaManager,
        controller: Forwarder,
        runtime: Handle,
        transfers: Handle,
    ) -> Arc<Self> {
        let node = replicas.node.clone();
        let mut limits = CacheLimits::default();
        let to_usize = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
        limits.bytes = to_usize(config.cache_bytes);
        limits.read_ahead_bytes = to_usize(config.read_ahead_bytes);
        Arc::new(Self {
            partitions: Arc::downgrade(&replicas.partitions),
            store: MeteredStore::new(bucket, node.clone()),
            metadata: MetadataTopic::new(node.clone()),
            reader: RemoteReader::new(layout.clone(), limits),
            fetch_throttle: Arc::new(Throttle::new(node.clock)),
            config: Mutex::new((Arc::new(config), Weak::new())),
            warnings: Mutex::default(),
            store_check: StoreCheck::default(),
            rollback_check: RollbackCheck::default(),
            copy_threads: RwLock::default(),
            is_stopped: RwLock::default(),
            started: node.clock.now(),
            node,
            controller,
            runtime,
            transfers,
            layout,
        })
    }

    pub(crate) fn config(&self) -> Arc<TieringConfig> {
        self.config.lock().0.clone()
    }

    pub(crate) fn scheduler_config(&self) -> SchedulerConfig {
        let config = self.config();
        let (retry_backoff, retry_backoff_max) = config.retry_backoff;

        let mut scheduler = SchedulerConfig::default();
        scheduler.copies_max = config.copies_max;
        scheduler.deletions_max = config.deletions_max;
        scheduler.task_interval = config.task_interval;
        scheduler.upload_timeout = config.upload_timeout;
        scheduler.retry_backoff = retry_backoff;
        scheduler.retry_backoff_max = retry_backoff_max;
        scheduler
    }

    /// Applies the dynamic configs, if they have changed.
    pub(crate) fn reload_config(&self) {
        let layers = self.node.layers.load_full();
        if self.config.lock().1.as_ptr() == Arc::as_ptr(&layers) {
            return;
        }
        let config = match TieringConfig::read(layers.texts()) {
            Ok(Some(config)) => Arc::new(config),
            other => {
                tracing::warn!(errors = ?other.err(), "ignoring invalid dynamic configs of tiered storage");
                self.config()
            }
        };
        self.store.copy_throttle.set_quota(config.copy_quota);
        self.fetch_throttle.set_quota(config.fetch_quota);
        *self.config.lock() = (config, Arc::downgrade(&layers));
    }

    /// Counts events in one of Kafka's per-topic meters, and in the broker's total.
    pub(crate) fn mark(
        &self,
        meter: &'static Definition,
        partition: &TopicIdPartition,
        count: u64,
    ) {
        self.node.metrics.meter(meter, &[]).mark(count);
        // A deleted topic's metrics were removed, and must not come back.
        if self.node.image.load().topic_by_id(partition.topic_id).is_some() {
            self.node.metrics.meter(meter, &[("topic", partition.name.topic.as_str())]).mark(count);
        }
    }

    /// Logs a problem, unless one of the same kind was logged recently.
    pub(crate) fn warn(
        &self,
        problem: &'static str,
        subject: &dyn std::fmt::Display,
        error: &(dyn std::error::Error + 'static),
    ) {
        let now = self.node.clock.now();
        let mut warnings = self.warnings.lock();
        let (next, count) = warnings.entry(problem).or_default();
        if now < *next {
            *count += 1;
            return;
        }
        *next = now.after(WARNING_INTERVAL);
        let suppressed = Some(std::mem::take(count)).filter(|count| *count > 0);
        drop(warnings);

        let mut error = format_with_causes(error);
        let prefix = &self.layout.key_prefix;
        if self.config().masks_key_prefix && !prefix.is_empty() {
            // A URL for GCS escapes everything but letters and digits.
            let escape = |byte: u8| {
                if byte.is_ascii_alphanumeric() {
                    char::from(byte).to_string()
                } else {
                    format!("%{byte:02X}")
                }
            };
            error = error
                .replace(prefix, "<prefix>/")
                .replace(&prefix.bytes().map(escape).collect::<String>(), "<prefix>/");
        }

        tracing::warn!(partition = %subject, %error, suppressed, "{problem}");
    }
}
