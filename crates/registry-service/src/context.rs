//! What the parts of a running registry share.

use std::sync::Arc;

use ottla_node_context::NodeContext;
use ottla_registry::SchemaCache;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::topic::SchemasTopic;

/// Two, so that one expensive request does not delay all others.
const API_THREADS: usize = 2;

const DETACHED_BYTES_MAX: usize = 64 << 20;
/// About the memory of a waiting task.
const TASK_BYTES: usize = 2 << 10;

pub(crate) struct Context {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) topic: SchemasTopic,
    pub(crate) cache: SchemaCache,
    pub(crate) runtime: Handle,
    /// For requests that may parse or compare schemas.
    pub(crate) parsers: WorkerPool,
    /// For other requests, which may list many subjects.
    pub(crate) readers: WorkerPool,
    /// For produced batches.
    pub(crate) validators: WorkerPool,
    /// The memory for batches that are validated while no connection accounts for them.
    detached_bytes: Arc<Semaphore>,
    /// The threads for the batches of topics that only count, together.
    pub(crate) counting_threads: Arc<Semaphore>,
}

impl Context {
    pub(crate) fn new(node: Arc<NodeContext>, topic: SchemasTopic, runtime: Handle) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);

        Self {
            node,
            topic,
            cache: SchemaCache::default(),
            parsers: WorkerPool::new(&runtime, API_THREADS),
            readers: WorkerPool::new(&runtime, API_THREADS),
            validators: WorkerPool::new(&runtime, cores),
            detached_bytes: Arc::new(Semaphore::new(DETACHED_BYTES_MAX)),
            counting_threads: Arc::new(Semaphore::new(cores.div_ceil(2))),
            runtime,
        }
    }

    /// Returns `None` if too many bytes are detached already.
    pub(crate) fn reserve_detached(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let permits = u32::try_from(bytes.saturating_add(TASK_BYTES)).ok()?;
        self.detached_bytes.clone().try_acquire_many_owned(permits).ok()
    }
}

/// A share of the runtime's blocking threads, which have the stack that schemas need.
pub(crate) struct WorkerPool {
    runtime: Handle,
    threads: Arc<Semaphore>,
}

impl WorkerPool {
    fn new(runtime: &Handle, threads: usize) -> Self {
        Self { runtime: runtime.clone(), threads: Arc::new(Semaphore::new(threads)) }
    }

    /// Runs `work` when a thread is free, in the order of the calls. Returns `None` if it panics or the registry stops.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let permit = self.threads.clone().acquire_owned().await.ok()?;

        // The thread keeps the permit, because the work continues if the caller is cancelled.
        let task = self.runtime.spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        task.await.ok()
    }
}
