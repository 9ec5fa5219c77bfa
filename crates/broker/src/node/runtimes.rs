//! Keeps a node responsive when its request threads are saturated or a disk hangs.
//!
//! The control plane has a runtime of its own: the controller listeners, Raft messages, metadata fetches, heartbeats and
//! ISR changes. On the caller's runtime, which serves the clients, one worker is kept free of disk calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use ottla_partitions::{HANG_CHECK_INTERVAL, HangMonitor, ReplicaManager};
use ottla_sys::blocking::BlockingCall;
use tokio::runtime::{Builder, EnterGuard, Handle, Runtime, RuntimeFlavor};
use tokio::task::JoinHandle;

/// Two, so that heartbeats proceed while one thread handles a large admin request or reads the metadata log.
const CONTROL_THREADS: usize = 2;

/// The control plane's runtime. Dropping it cancels its tasks.
pub(super) struct ControlPlane {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl ControlPlane {
    pub(super) fn start() -> std::io::Result<Self> {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(CONTROL_THREADS).thread_name("control-plane").enable_all();
        let runtime = builder.build()?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    /// Tasks and sockets that are created while the guard exists belong to the control plane.
    pub(super) fn enter(&self) -> EnterGuard<'_> {
        self.handle.enter()
    }

    /// Starts watching for hung disks. Must be called inside the runtime that serves the clients.
    pub(super) fn spawn_hang_monitor(&self, replicas: Arc<ReplicaManager>) -> JoinHandle<()> {
        // With a single log directory, a free worker would have no healthy partitions to serve.
        let workers = (1 < replicas.directories.paths().count()).then(Handle::current);
        if workers.is_some() {
            ottla_sys::blocking::set_hook(keep_a_worker_free);
        }
        let mut monitor = HangMonitor::new(replicas);
        self.handle.spawn(async move {
            loop {
                tokio::time::sleep(HANG_CHECK_INTERVAL).await;
                monitor.check();
                // If the worker that polled the sockets is blocked, an idle one takes over only once it is woken.
                drop(workers.as_ref().map(|workers| workers.spawn(async {})));
            }
        })
    }
}

impl Drop for ControlPlane {
    fn drop(&mut self) {
        // A plain drop would block, which is not allowed inside another runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// The number of tasks that are in a disk call and would block their worker if it hung.
static INLINE_DISK_CALLS: AtomicUsize = AtomicUsize::new(0);

/// Runs a call that may block. Handing a worker's tasks to another thread costs more than a typical write, so it is
/// done only if this is the last free worker, or if the call is known to be slow.
fn keep_a_worker_free(kind: BlockingCall, call: &mut dyn FnMut()) {
    let runtime = tokio::task::try_id().and_then(|_| Handle::try_current().ok());
    let Some(runtime) = runtime.filter(|it| it.runtime_flavor() == RuntimeFlavor::MultiThread)
    else {
        return call();
    };
    let workers = runtime.metrics().num_workers();
    let reserve = |calls: usize| Some(calls + 1).filter(|calls| *calls < workers);
    if kind != BlockingCall::Disk
        || INLINE_DISK_CALLS.fetch_update(Relaxed, Relaxed, reserve).is_err()
    {
        return tokio::task::block_in_place(call);
    }
    // Other workers cannot steal the task that this one has woken last. An empty task takes its place.
    drop(runtime.spawn(async {}));
    call();
    INLINE_DISK_CALLS.fetch_sub(1, Relaxed);
}
