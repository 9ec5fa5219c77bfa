//! Limits the number of connections, and closes those that send no requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ottla_node_context::Clock;
use ottla_types::MonoTime;
use tokio::task::AbortHandle;

const CONNECTIONS_MAX: usize = 1024;
/// The limit while the broker is running out of file descriptors.
const CONNECTIONS_MAX_IN_SHORTAGE: usize = 64;
/// Longer than any request takes, so it also ends a client that stalls while sending or receiving.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Connections {
    clock: Clock,
    open: Vec<(Arc<Activity>, AbortHandle)>,
}

/// When a connection was opened, or has last started a request.
pub(super) struct Activity {
    clock: Clock,
    last_nanos: AtomicU64,
}

impl Connections {
    pub(super) fn new(clock: Clock) -> Self {
        Self { clock, open: Vec::new() }
    }

    /// Serves a new connection. At the limit, it replaces the one whose last request is the oldest, so that idle
    /// connections cannot lock out clients.
    pub(super) fn spawn<F>(&mut self, serve: impl FnOnce(Arc<Activity>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.open.retain(|(_, task)| !task.is_finished());
        let is_shortage = ottla_net::is_near_open_files_max();
        let limit = if is_shortage { CONNECTIONS_MAX_IN_SHORTAGE } else { CONNECTIONS_MAX };
        if self.open.len() >= limit {
            self.close_longest_idle();
        }

        let activity = Arc::new(Activity { clock: self.clock, last_nanos: AtomicU64::new(0) });
        activity.record();

        let serving = serve(activity.clone());
        let watched = activity.clone();
        let task = tokio::spawn(async move {
            tokio::select! {
                () = serving => {}
                () = watched.wait_until_idle() => {}
            }
        });
        self.open.push((activity, task.abort_handle()));
    }

    fn close_longest_idle(&mut self) {
        let oldest = self.open.iter().enumerate().min_by_key(|(_, (activity, _))| activity.last());
        if let Some((index, _)) = oldest {
            self.open.swap_remove(index).1.abort();
        }
    }
}

impl Activity {
    pub(super) fn record(&self) {
        self.last_nanos.store(self.clock.now().as_nanos(), Ordering::Relaxed);
    }

    fn last(&self) -> MonoTime {
        MonoTime::from_nanos(self.last_nanos.load(Ordering::Relaxed))
    }

    async fn wait_until_idle(&self) {
        loop {
            let time_left = self.clock.time_until(self.last().after(IDLE_TIMEOUT));
            if time_left.is_zero() {
                return;
            }
            tokio::time::sleep(time_left).await;
        }
    }
}
