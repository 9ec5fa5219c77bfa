//! Keeps a node responsive when its request threads are saturated or a disk hangs.
//!
//! The control plane has a runtime of its own: the controller listeners, Raft messages, metadata fetches, heartbeats and
//! ISR changes. The caller's runtime serves the clients; [`disk_calls`] keeps a slow disk from blocking it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_net::LimitsHandle;
use ottla_partitions::{HANG_CHECK_INTERVAL, HangMonitor, ReplicaManager};
use ottla_sys::essential;
use tokio::runtime::{Builder, EnterGuard, Handle, Runtime};
use tokio::task::JoinHandle;

use super::disk_calls;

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
    pub(super) fn spawn_hang_monitor(
        &self,
        replicas: Arc<ReplicaManager>,
        connections: LimitsHandle,
    ) -> HangMonitorTask {
        let workers = Handle::current();
        let directories = replicas.directories.clone();
        disk_calls::install_hook(directories.paths().count());
        let mut monitor = HangMonitor::new(replicas);

        let is_shutting_down = Arc::new(AtomicBool::new(false));
        let flag = is_shutting_down.clone();
        let task = self.handle.spawn(essential::task("hang monitor", async move {
            loop {
                tokio::time::sleep(HANG_CHECK_INTERVAL).await;
                monitor.check();
                disk_calls::set_all_directories_slow(directories.are_all_slow());

                // Otherwise the retries would wait for the same disk.
                if directories.hung_paths().next().is_some() || flag.load(Ordering::Relaxed) {
                    connections.close_blocked_connections();
                }

                // If the worker that polled the sockets is blocked, an idle one takes over only once it is woken.
                drop(workers.spawn(async {}));
            }
        }));

        HangMonitorTask { task, is_shutting_down }
    }
}

/// The running hang monitor.
pub(super) struct HangMonitorTask {
    task: JoinHandle<()>,
    is_shutting_down: Arc<AtomicBool>,
}

impl HangMonitorTask {
    /// From now on, blocked connections are closed before their directory is hung, because their partitions usually
    /// have new leaders. A request on a disk that is only slow then loses its response.
    pub(super) fn begin_shutdown(&self) {
        self.is_shutting_down.store(true, Ordering::Relaxed);
    }

    pub(super) fn stop(self) {
        self.task.abort();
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
