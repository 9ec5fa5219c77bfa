//! The async runtime of a command or a node.

use ottla_cli::{Exit, Failure};

/// Until a hung disk is detected, each connection that writes to it blocks one thread. They are started on demand.
const BLOCKING_THREADS_MAX: usize = 4096;

/// Runs a command to completion. By default there is one worker per core that the CPU affinity and the cgroup's CPU
/// limit allow.
pub(crate) fn block_on<T>(
    workers: Option<usize>,
    command: impl Future<Output = T>,
) -> Result<T, Failure> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if let Some(workers) = workers {
        builder.worker_threads(workers);
    }
    let runtime = builder.max_blocking_threads(BLOCKING_THREADS_MAX).enable_all().build();
    let runtime = runtime.map_err(|error| {
        Failure::new(Exit::Failed, format!("failed to start the async runtime's threads: {error}"))
    })?;
    let result = runtime.block_on(command);
    // A thread may still be reading stdin; the process does not wait for it.
    runtime.shutdown_background();
    Ok(result)
}
