//! Network counters, used only for metrics.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crate::shards::WorkerShards;

/// Counters that all connections of a server share.
#[derive(Debug, Default)]
pub struct NetStats {
    pub(crate) accepted: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) closed: AtomicU64,
    pub(crate) expired: AtomicU64,
    pub(crate) malformed: AtomicU64,
    pub(crate) handshakes: AtomicU64,
    pub(crate) failed_handshakes: AtomicU64,
    pub(crate) dedicated_thread_cpu_nanos: AtomicU64,
    pub(crate) traffic: WorkerShards<Traffic>,
}

/// The counters that every request updates.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) requests: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
    pub(crate) sent_bytes: AtomicU64,
}

/// The values of [`NetStats`] at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StatsSnapshot {
    /// Connections accepted since the start.
    pub accepted: u64,
    /// Connections rejected because their IP address exceeded its connection limit or creation rate.
    pub refused: u64,
    /// Connections currently open.
    pub open: u64,
    /// Connections closed by the idle timeout.
    pub expired: u64,
    /// Connections closed because of a malformed frame, or because the service closed them for any reason.
    pub malformed: u64,
    /// Successful TLS handshakes.
    pub handshakes: u64,
    /// TLS handshakes that were rejected by either side, or timed out.
    pub failed_handshakes: u64,
    /// Frames passed to the service.
    pub requests: u64,
    /// Plaintext bytes read from clients.
    pub received_bytes: u64,
    /// Plaintext bytes written to clients.
    pub sent_bytes: u64,
    /// The CPU time of all [dedicated threads](crate::Service::wants_dedicated_thread), which the runtime's metrics omit.
    pub dedicated_thread_cpu_time: Duration,
}

impl NetStats {
    /// Returns the current values.
    pub fn snapshot(&self) -> StatsSnapshot {
        let closed = self.closed.load(Relaxed);
        let accepted = self.accepted.load(Relaxed);
        StatsSnapshot {
            accepted,
            refused: self.refused.load(Relaxed),
            open: accepted.saturating_sub(closed),
            expired: self.expired.load(Relaxed),
            malformed: self.malformed.load(Relaxed),
            handshakes: self.handshakes.load(Relaxed),
            failed_handshakes: self.failed_handshakes.load(Relaxed),
            requests: self.traffic.iter().map(|it| it.requests.load(Relaxed)).sum(),
            received_bytes: self.traffic.iter().map(|it| it.received_bytes.load(Relaxed)).sum(),
            sent_bytes: self.traffic.iter().map(|it| it.sent_bytes.load(Relaxed)).sum(),
            dedicated_thread_cpu_time: Duration::from_nanos(
                self.dedicated_thread_cpu_nanos.load(Relaxed),
            ),
        }
    }

    pub(crate) fn add(counter: &AtomicU64, amount: usize) {
        counter.fetch_add(amount as u64, Relaxed);
    }
}
