//! One mirror on this broker: what its tasks share.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ottla_config::MirrorConfig;
use ottla_mirror::{MirrorStatus, Throttle};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};

use crate::context::Context;
use crate::led_partition::LedPartition;
use crate::sync::SyncReport;

/// How many fetches of one mirror may ask for a large response at a time.
const LARGE_FETCHES_MAX: usize = 8;
/// How many of its connections may accept a batch that exceeds such a response.
const LARGE_BATCH_CONNECTIONS_MAX: usize = 4;

pub(crate) struct Mirror {
    pub(crate) name: String,
    /// `None` if the mirror has been deleted, and only its promoted topics are left.
    pub(crate) config: watch::Sender<Option<Arc<MirrorConfig>>>,
    /// The partitions that this broker leads, in order.
    pub(crate) partitions: watch::Sender<Vec<Arc<LedPartition>>>,
    /// Notified when a fetcher has found the source's metadata outdated.
    pub(crate) metadata_outdated: Notify,
    pub(crate) error: Mutex<Option<String>>,
    pub(crate) throttle: Mutex<Throttle>,
    pub(crate) large_fetches: Semaphore,
    pub(crate) large_batch_connections: Arc<Semaphore>,
    pub(crate) fetched_bytes: AtomicU64,
    pub(crate) throttled_ms: AtomicU64,
    /// Set while this broker syncs the mirror.
    pub(crate) sync: Mutex<Option<SyncReport>>,
}

impl Mirror {
    pub(crate) fn new(name: &str) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_owned(),
            config: watch::Sender::default(),
            partitions: watch::Sender::default(),
            metadata_outdated: Notify::new(),
            error: Mutex::default(),
            throttle: Mutex::default(),
            large_fetches: Semaphore::new(LARGE_FETCHES_MAX),
            large_batch_connections: Arc::new(Semaphore::new(LARGE_BATCH_CONNECTIONS_MAX)),
            fetched_bytes: AtomicU64::new(0),
            throttled_ms: AtomicU64::new(0),
            sync: Mutex::default(),
        })
    }

    pub(crate) fn config(&self) -> Option<Arc<MirrorConfig>> {
        self.config.borrow().clone()
    }

    pub(crate) fn led_partitions(&self) -> Vec<Arc<LedPartition>> {
        self.partitions.borrow().clone()
    }

    /// Records the result of a request for the source's metadata, and logs a change.
    pub(crate) fn set_error(&self, error: Option<String>) {
        let mirror = &self.name;

        match (std::mem::replace(&mut *self.error.lock(), error.clone()), error) {
            (None, Some(error)) => {
                tracing::warn!(%mirror, error, "cannot use the mirror's source; will retry")
            }
            (Some(_), None) => tracing::info!(%mirror, "the mirror's source is available again"),
            _ => {}
        }
    }

    pub(crate) fn status(&self, context: &Context) -> MirrorStatus {
        let is_paused = self.config().is_some_and(|it| it.is_paused);
        let now = context.now();

        let mut status = MirrorStatus::default();
        status.error.clone_from(&self.error.lock());
        status.fetched_bytes = self.fetched_bytes.load(Ordering::Relaxed);
        status.throttled_ms = self.throttled_ms.load(Ordering::Relaxed);
        status.sync = self.sync.lock().as_ref().map(|report| report.status(now));

        let partitions = self.led_partitions();
        let error = status.error.as_deref();
        status.partitions =
            partitions.iter().filter_map(|it| it.status(context, is_paused, error)).collect();
        status
    }
}
