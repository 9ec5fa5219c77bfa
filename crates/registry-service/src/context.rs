//! What the parts of a running registry share.

use std::sync::Arc;

use ottla_node_context::NodeContext;
use ottla_registry::SchemaCache;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::topic::SchemasTopic;

/// Two, so that one expensive request does not delay all others.
const API_THREADS: usize = 2;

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
            runtime,
        }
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
