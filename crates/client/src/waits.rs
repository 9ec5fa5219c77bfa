//! Tracks the operations that a client is waiting for, so that an application can show them to its user.
//!
//! Each potentially slow call has an entry in the client's wait registry, with its last error. [`Waits`] reads the
//! registry. This module prints nothing and cancels no calls.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::time::Instant;

/// An operation that a client is waiting for. Its `Display` output is phrased for a "still ..." progress message:
/// `finding the coordinator of group billing: The coordinator is not available (COORDINATOR_NOT_AVAILABLE)`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PendingOperation {
    /// The operation, such as `finding the coordinator of group billing`.
    pub what: String,
    /// The operation's last error, if any.
    pub why: Option<String>,
    /// Start of the wait.
    pub since: Instant,
}

impl fmt::Display for PendingOperation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.why {
            Some(why) => write!(f, "{}: {why}", self.what),
            None => f.write_str(&self.what),
        }
    }
}

/// Reports a client's slow operations; created by [`Client::waits`](crate::Client::waits).
#[derive(Debug)]
pub struct Waits {
    registry: Weak<Mutex<WaitEntries>>,
    reported: BTreeSet<String>,
}

impl Waits {
    /// Waits until an operation has been pending for `threshold`, and returns it; `None` if the client was dropped.
    /// Each distinct message is returned only once for as long as any operation stays slow. Cancel safe.
    pub async fn next(&mut self, threshold: Duration) -> Option<PendingOperation> {
        loop {
            if let Some(waiting) = self.try_next(threshold)? {
                return Some(waiting);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Like [`Self::next`], without waiting; the outer `None` means that the client was dropped.
    fn try_next(&mut self, threshold: Duration) -> Option<Option<PendingOperation>> {
        let registry = WaitRegistry(self.registry.upgrade()?);
        let now = Instant::now();
        let entries = registry.entries();
        let is_slow = |it: &&PendingOperation| threshold <= now.saturating_duration_since(it.since);
        // Report the newest slow entry: it is usually a step of the older ones, and so the most specific.
        let Some(latest) = entries.open.values().rev().find(is_slow) else {
            self.reported.clear();
            return Some(None);
        };
        Some(self.reported.insert(latest.to_string()).then(|| latest.clone()))
    }
}

/// The operations that one client is waiting for.
#[derive(Clone, Debug, Default)]
pub(crate) struct WaitRegistry(Arc<Mutex<WaitEntries>>);

#[derive(Debug, Default)]
struct WaitEntries {
    last_id: u64,
    open: BTreeMap<u64, PendingOperation>,
}

/// An entry in the registry, which is removed on drop.
#[derive(Debug)]
pub(crate) struct WaitGuard {
    registry: WaitRegistry,
    id: u64,
}

impl WaitRegistry {
    /// Registers an operation whose wait time is measured from `from`.
    pub(crate) fn register(&self, what: impl Into<String>, from: Instant) -> WaitGuard {
        let mut entries = self.entries();
        entries.last_id += 1;
        let id = entries.last_id;
        entries.open.insert(id, PendingOperation { what: what.into(), why: None, since: from });
        drop(entries);
        WaitGuard { registry: self.clone(), id }
    }

    pub(crate) fn waits(&self) -> Waits {
        Waits { registry: Arc::downgrade(&self.0), reported: BTreeSet::new() }
    }

    fn entries(&self) -> MutexGuard<'_, WaitEntries> {
        // Entries are added and removed in a single operation, so the registry is valid even after a panic.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WaitGuard {
    pub(crate) fn set_error(&self, error: &dyn fmt::Display) {
        if let Some(entry) = self.registry.entries().open.get_mut(&self.id) {
            entry.why = Some(error.to_string());
        }
    }

    /// Describes the step that this operation is probably waiting for: the newest pending operation that started later.
    pub(crate) fn innermost_operation(&self) -> Option<String> {
        let entries = self.registry.entries();
        entries.open.range(self.id + 1..).next_back().map(|(_, part)| part.to_string())
    }

    pub(crate) fn entry(&self) -> Option<PendingOperation> {
        self.registry.entries().open.get(&self.id).cloned()
    }
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        self.registry.entries().open.remove(&self.id);
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use super::*;

    const THRESHOLD: Duration = Duration::from_millis(20);

    #[tokio::test]
    async fn slow_operation_is_reported_once_until_the_client_is_idle() {
        let registry = WaitRegistry::default();
        let mut waits = registry.waits();
        let start = Instant::now();
        let outer = registry.register("joining group g", start);
        let quick = registry.register("asking a:1 for Metadata", start);
        drop(quick);
        outer.set_error(&"nothing there");
        let reported = waits.next(THRESHOLD).await.unwrap();
        assert_eq!(reported.to_string(), "joining group g: nothing there");
        assert_eq!(reported.since, start);
        assert!(start.elapsed() >= THRESHOLD);

        // A slow step of an operation is reported too, and each only once.
        let inner = registry.register("connecting to a:1", Instant::now());
        assert_eq!(waits.next(THRESHOLD).await.unwrap().to_string(), "connecting to a:1");
        drop(inner);
        assert_eq!(waits.try_next(THRESHOLD), Some(None));

        drop(outer);
        assert_eq!(waits.try_next(THRESHOLD), Some(None));
        let _again = registry.register("connecting to a:1", Instant::now());
        assert_eq!(waits.next(THRESHOLD).await.unwrap().to_string(), "connecting to a:1");
    }

    #[tokio::test]
    async fn next_returns_none_after_the_client_is_dropped() {
        let registry = WaitRegistry::default();
        let mut waits = registry.waits();
        drop(registry);
        assert_eq!(waits.next(THRESHOLD).await, None);
    }
}
