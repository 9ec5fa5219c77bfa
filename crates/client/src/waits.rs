//! Tracks the operations that a client is waiting for, so that an application can show them to its user.
//!
//! Each potentially slow call has an entry in the client's wait registry, with its last error. [`Waits`] reads the
//! registry. This module prints nothing and cancels no calls.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::time::Instant;

/// An operation that a client is waiting for. Its `Display` output can follow the word "still":
/// `finding the coordinator of group billing: The coordinator is not available (COORDINATOR_NOT_AVAILABLE)`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Waiting {
    /// The operation, such as `finding the coordinator of group billing`.
    pub what: String,
    /// The operation's last error, if any.
    pub why: Option<String>,
    /// Start of the wait.
    pub since: Instant,
}

impl fmt::Display for Waiting {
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
    board: Weak<Mutex<Entries>>,
    told: BTreeSet<String>,
}

impl Waits {
    /// Waits for an unreported operation that has taken longer than `threshold`; `None` if the client was dropped. The
    /// same message is repeated only after a period without slow operations. Cancel safe.
    pub async fn next(&mut self, patience: Duration) -> Option<Waiting> {
        loop {
            if let Some(waiting) = self.look(patience)? {
                return Some(waiting);
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// Like [`Self::next`], without waiting; the outer `None` means that the client was dropped.
    fn look(&mut self, patience: Duration) -> Option<Option<Waiting>> {
        let board = Board(self.board.upgrade()?);
        let now = Instant::now();
        let entries = board.entries();
        let long = |one: &&Waiting| patience <= now.saturating_duration_since(one.since);
        // The latest entry is a step of the earlier ones, so it identifies the slow operation most precisely.
        let Some(latest) = entries.open.values().rev().find(long) else {
            self.told.clear();
            return Some(None);
        };
        Some(self.told.insert(latest.to_string()).then(|| latest.clone()))
    }
}

/// The operations that one client is waiting for.
#[derive(Clone, Debug, Default)]
pub(crate) struct Board(Arc<Mutex<Entries>>);

#[derive(Debug, Default)]
struct Entries {
    begun: u64,
    open: BTreeMap<u64, Waiting>,
}

/// An entry in the registry, which is removed on drop.
#[derive(Debug)]
pub(crate) struct Wait {
    board: Board,
    id: u64,
}

impl Board {
    /// Registers an operation whose wait time is measured from `from`.
    pub(crate) fn begin(&self, what: impl Into<String>, from: Instant) -> Wait {
        let mut entries = self.entries();
        entries.begun += 1;
        let id = entries.begun;
        entries.open.insert(id, Waiting { what: what.into(), why: None, since: from });
        drop(entries);
        Wait { board: self.clone(), id }
    }

    pub(crate) fn waits(&self) -> Waits {
        Waits { board: Arc::downgrade(&self.0), told: BTreeSet::new() }
    }

    fn entries(&self) -> MutexGuard<'_, Entries> {
        // Entries are added and removed in a single operation, so the registry is valid even after a panic.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wait {
    /// Sets the last error.
    pub(crate) fn because(&self, why: &dyn fmt::Display) {
        if let Some(entry) = self.board.entries().open.get_mut(&self.id) {
            entry.why = Some(why.to_string());
        }
    }

    /// Describes the latest operation that started after this one, which is its slow step.
    pub(crate) fn part(&self) -> Option<String> {
        let entries = self.board.entries();
        entries.open.range(self.id + 1..).next_back().map(|(_, part)| part.to_string())
    }

    /// Returns a copy of the entry.
    pub(crate) fn entry(&self) -> Option<Waiting> {
        self.board.entries().open.get(&self.id).cloned()
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        self.board.entries().open.remove(&self.id);
    }
}

/// How often the registry is polled.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(2);

    #[tokio::test(start_paused = true)]
    async fn what_lasts_is_told_once_and_again_after_a_rest() {
        let board = Board::default();
        let mut waits = board.waits();
        let start = Instant::now();
        let outer = board.begin("joining group g", start);
        let quick = board.begin("asking a:1 for Metadata", start);
        drop(quick);
        outer.because(&"nothing there");
        let told = waits.next(PATIENCE).await.unwrap();
        assert_eq!(told.to_string(), "joining group g: nothing there");
        assert_eq!((told.since, start.elapsed()), (start, PATIENCE));

        // A slow step of an operation is reported too, and each only once.
        let inner = board.begin("connecting to a:1", Instant::now());
        assert_eq!(waits.next(PATIENCE).await.unwrap().to_string(), "connecting to a:1");
        drop(inner);
        let more = tokio::time::timeout(PATIENCE * 5, waits.next(PATIENCE)).await;
        assert!(more.is_err(), "{more:?}");

        drop(outer);
        assert_eq!(waits.look(PATIENCE), Some(None));
        let _again = board.begin("connecting to a:1", Instant::now());
        assert_eq!(waits.next(PATIENCE).await.unwrap().to_string(), "connecting to a:1");
    }

    #[tokio::test(start_paused = true)]
    async fn it_ends_with_the_client() {
        let board = Board::default();
        let mut waits = board.waits();
        drop(board);
        assert_eq!(waits.next(PATIENCE).await, None);
    }
}
