//! Starts and stops tiered storage.

use std::sync::{Arc, mpsc};

use ottla_config::{BrokerConfig, Lookup, RawConfigs, TieringConfig};
use ottla_node_context::Forwarder;
use ottla_objects::{Bucket, load_layout};
use ottla_partitions::ReplicaManager;
use ottla_sys::essential;
use ottla_tier::{Layout, StoreError};
use parking_lot::Mutex;
use tokio::runtime::Runtime;

use crate::context::Context;
use crate::deleted_topics::FindRemovedTopics;
use crate::driver::{Driver, Message};

/// The maximum number of threads for TLS, request signing, decompression and checksums. Copies have their own.
const THREADS_MAX: usize = 8;

/// Why tiered storage cannot start.
#[derive(Debug, thiserror::Error)]
#[error("cannot use the store for tiered storage: {0}")]
pub struct OpenError(String);

/// The validated settings of tiered storage, and its bucket.
#[derive(Debug)]
pub struct RemoteStore {
    pub(crate) config: TieringConfig,
    pub(crate) bucket: Bucket,
    pub(crate) layout: Layout,
}

impl RemoteStore {
    /// Returns `None` unless the node is a broker with tiered storage. Sends no request, so a store that is down does
    /// not keep the broker from starting.
    ///
    /// # Errors
    /// The settings cannot work.
    pub fn open(
        node: &BrokerConfig,
        texts: &RawConfigs,
        lookup: &dyn Lookup,
    ) -> Result<Option<Self>, OpenError> {
        let join = |errors: Vec<_>| {
            OpenError(errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
        };
        let read = node.roles.broker.then(|| TieringConfig::read(texts));
        let Some(config) = read.transpose().map_err(join)?.flatten() else { return Ok(None) };
        let to_error = |error: StoreError| OpenError(error.to_string());
        let bucket = Bucket::open(&config.bucket, &|name| lookup.env(name)).map_err(to_error)?;
        Ok(Some(Self { bucket, layout: load_layout(&config).map_err(to_error)?, config }))
    }
}

/// A broker's running tiered storage.
pub struct TieredStorage {
    context: Arc<Context>,
    driver: mpsc::Sender<Message>,
    running: Mutex<Option<([Runtime; 2], tokio::task::JoinHandle<()>)>>,
}

impl std::fmt::Debug for TieredStorage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TieredStorage").finish_non_exhaustive()
    }
}

impl TieredStorage {
    /// Starts the threads and tasks.
    ///
    /// # Errors
    /// A thread cannot be spawned.
    pub fn start(
        store: RemoteStore,
        replicas: &Arc<ReplicaManager>,
        forwarder: &Forwarder,
        find_removed_topics: FindRemovedTopics,
    ) -> std::io::Result<Self> {
        tracing::info!(store = ?store.bucket, "tiered storage is enabled");

        let threads = std::thread::available_parallelism()
            .map_or(2, |cores| cores.get().clamp(2, THREADS_MAX));
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(2).thread_name("tiering").enable_all().build()?;
        builder.worker_threads(threads).thread_name("tier-transfer");
        let transfers = builder.on_thread_start(lower_priority).build()?;

        let controller = forwarder.with_own_connection("tiering");
        let context = Context::new(
            store,
            replicas,
            controller,
            runtime.handle().clone(),
            transfers.handle().clone(),
        );

        runtime.spawn(essential::task(
            "remote log metadata",
            crate::metadata::consume(context.clone()),
        ));
        runtime.spawn(essential::task("backup", crate::backup::run(context.clone())));
        runtime.spawn(essential::task(
            "topic deletions",
            crate::deleted_topics::record_deletions(context.clone(), find_removed_topics),
        ));

        let (sender, receiver) = mpsc::channel();
        let driver = Driver::new(context.clone(), replicas.clone(), sender.clone());
        let driver =
            runtime.spawn_blocking(move || essential::run("tiering", || driver.run(&receiver)));

        Ok(Self {
            context,
            driver: sender,
            running: Mutex::new(Some(([runtime, transfers], driver))),
        })
    }

    /// The current settings.
    pub fn config(&self) -> Arc<TieringConfig> {
        self.context.config()
    }

    /// Cancels all copies and deletions without waiting for the store. Afterwards, no partition is changed any more.
    pub async fn stop(&self) {
        let Some((runtimes, driver)) = self.running.lock().take() else { return };
        // Sending fails only if the driver has panicked, which the next line reports.
        drop(self.driver.send(Message::Stop));
        if let Err(error) = driver.await {
            tracing::error!(%error, "tiered storage did not stop cleanly");
        }
        self.shut_down(runtimes);
    }

    /// Stops the runtimes after the cancelled copies have ended, without waiting for them: one may be reading a disk.
    fn shut_down(&self, runtimes: [Runtime; 2]) {
        let context = self.context.clone();
        self.context.runtime.spawn_blocking(move || {
            let _stopped = context.copy_threads.write();
            runtimes.into_iter().for_each(Runtime::shutdown_background);
        });
    }
}

/// Lets requests run before transfers when the cores are busy. A transfer still gets a tenth of a request thread's share.
fn lower_priority() {
    if let Err(error) = ottla_sys::lower_thread_priority(10) {
        tracing::warn!(%error, "failed to lower the priority of a transfer thread; copies and remote reads may delay requests");
    }
}

impl Drop for TieredStorage {
    fn drop(&mut self) {
        if let Some((runtimes, _)) = self.running.get_mut().take() {
            drop(self.driver.send(Message::Stop));
            self.shut_down(runtimes);
        }
    }
}
