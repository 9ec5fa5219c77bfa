//! Moves replicas between log directories in the background (KIP-113).
//!
//! A single thread advances all moves round-robin, in small steps, throttled to
//! `replica.alter.log.dirs.io.max.bytes.per.second`. It sleeps while there are no moves. [`LogDirectories`] executes
//! the steps.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ottla_log::{FsStorage, Storage};
use ottla_node_context::NodeContext;
use ottla_sys::essential;
use ottla_sys::threads::Thread;
use ottla_types::MonoTime;

use crate::directories::{LogDirectories, MoveProgress};

/// Maximum bytes copied per step, which also bounds memory use.
const MAX_STEP_BYTES: usize = 1 << 20;
/// Interval at which a stalled move is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Limits the bytes copied per second, with a burst of at most one second's worth.
#[derive(Debug)]
struct Throttle {
    allowance: u64,
    last_refill: MonoTime,
}

impl Throttle {
    fn new(now: MonoTime) -> Self {
        Self { allowance: 0, last_refill: now }
    }

    /// Bytes that may be copied now.
    fn allowed_bytes(&mut self, now: MonoTime, per_second: u64) -> u64 {
        let nanos = u128::from(per_second) * now.since(self.last_refill).as_nanos();
        let refill = u64::try_from(nanos / 1_000_000_000).unwrap_or(u64::MAX);
        // If the elapsed time is too short to add a whole byte, keep `last_refill`, so that the time accumulates.
        if refill > 0 || per_second == 0 {
            self.last_refill = now;
        }
        self.allowance = self.allowance.saturating_add(refill).min(per_second);
        self.allowance
    }

    /// Charges the bytes copied. They may exceed the allowance, because a batch is never split; later steps then wait.
    fn charge(&mut self, bytes: usize, now: MonoTime, per_second: u64) {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        if let Some(rest) = self.allowance.checked_sub(bytes) {
            self.allowance = rest;
            return;
        }
        let debt = u128::from(bytes - self.allowance) * 1_000_000_000;
        let nanos = u64::try_from(debt / u128::from(per_second.max(1))).unwrap_or(u64::MAX);
        self.allowance = 0;
        self.last_refill = now.after(Duration::from_nanos(nanos));
    }
}

/// Handle to the replica mover thread.
pub struct MoverThread<S: Storage = FsStorage> {
    directories: Arc<LogDirectories<S>>,
    stopped: Arc<AtomicBool>,
    thread: Thread,
}

impl<S: Storage> MoverThread<S> {
    /// Starts the thread.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub fn start(
        node: Arc<NodeContext>,
        directories: Arc<LogDirectories<S>>,
    ) -> std::io::Result<Self> {
        let stopped = Arc::new(AtomicBool::new(false));
        let thread_dirs = directories.clone();
        let stop = stopped.clone();
        let thread = Thread::spawn("mover".to_owned(), move || {
            essential::run("mover", || run(&node, &thread_dirs, &stop))
        })?;
        Ok(Self { directories, stopped, thread })
    }

    /// Stops the thread after its current step.
    pub fn stop(self) {
        self.stopped.store(true, Ordering::Release);
        self.directories.mover_signal().wake();
        if !self.thread.join() {
            tracing::error!("the replica mover thread panicked");
        }
    }
}

fn run<S: Storage>(node: &NodeContext, directories: &LogDirectories<S>, stopped: &AtomicBool) {
    let mut throttle = Throttle::new(node.clock.now());
    while !stopped.load(Ordering::Acquire) {
        let moves = directories.active_moves();
        let idle = moves.is_empty();
        let mut copied = false;
        for entry in moves {
            if stopped.load(Ordering::Acquire) {
                return;
            }

            let per_second = node.config.load().replication.alter_dirs_bytes_per_second;
            let allowed = throttle.allowed_bytes(node.clock.now(), per_second);
            let bytes = usize::try_from(allowed).unwrap_or(MAX_STEP_BYTES).min(MAX_STEP_BYTES);
            if bytes == 0 {
                break;
            }

            if let MoveProgress::Copied(bytes) = directories.step_move(&entry, bytes) {
                throttle.charge(bytes, node.clock.now(), per_second);
                copied = true;
            }
        }

        if !copied {
            directories.mover_signal().wait((!idle).then_some(RETRY_INTERVAL));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttle_limits_bytes_per_second() {
        let at = MonoTime::from_millis;
        let mut throttle = Throttle::new(at(0));
        assert_eq!(throttle.allowed_bytes(at(100), 1_000), 100);
        throttle.charge(100, at(100), 1_000);
        assert_eq!(throttle.allowed_bytes(at(100), 1_000), 0);
        assert_eq!(throttle.allowed_bytes(at(150), 1_000), 50);
        // A batch that is larger than the allowance delays the next ones.
        throttle.charge(1_050, at(150), 1_000);
        assert_eq!(throttle.allowed_bytes(at(1_150), 1_000), 0);
        assert_eq!(throttle.allowed_bytes(at(1_250), 1_000), 100);
        // At most one second's worth accumulates.
        assert_eq!(throttle.allowed_bytes(at(9_000), 1_000), 1_000);
        // A changed limit takes effect immediately.
        assert_eq!(throttle.allowed_bytes(at(9_000), 10), 10);
        assert_eq!(throttle.allowed_bytes(at(10_000), 0), 0);
        assert_eq!(
            throttle.allowed_bytes(at(10_001), i64::MAX.unsigned_abs()),
            9_223_372_036_854_775
        );
        // The maximum limit is effectively unlimited.
        assert!(throttle.allowed_bytes(at(11_001), i64::MAX.unsigned_abs()) > 1 << 60);
    }
}
