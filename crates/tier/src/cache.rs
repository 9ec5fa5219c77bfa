//! The one cache of remote data, and the downloads that fill it.
//!
//! An entry is active until a reader has passed it, or has not used it for a while. Read-ahead may fill only a part of
//! the cache with active entries and the others are evicted first, so that data is not evicted before it is read.

use std::collections::{BTreeMap, BTreeSet};
use std::task::Poll;
use std::time::Duration;

use ottla_types::MonoTime;

use crate::download::{CacheKey, Cached, Download, Downloaded};
use crate::reader::ReadError;
use crate::segment::PartitionId;

/// How long an entry stays active without being used.
pub(crate) const ACTIVE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long an unused entry stays in memory.
const RETENTION: Duration = Duration::from_secs(600);

/// How long a failed download is reported before it is retried.
const RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// The bounds of a cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheLimits {
    /// The memory for entries and running downloads.
    pub bytes: usize,
    /// The number of concurrent downloads.
    pub downloads: usize,
    /// The read-ahead for one reader, in bytes.
    pub read_ahead_bytes: usize,
}

impl Default for CacheLimits {
    fn default() -> Self {
        Self { bytes: 256 << 20, downloads: 128, read_ahead_bytes: 32 << 20 }
    }
}

/// The state of a cache, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheStats {
    /// The memory for entries and running downloads.
    pub bytes: usize,
    /// The number of running downloads.
    pub downloads: usize,
}

/// The time of an entry's last use, and a number that makes it unique.
type Stamp = (MonoTime, u64);

#[derive(Debug)]
struct Entry {
    value: Cached,
    bytes: usize,
    stamp: Stamp,
}

#[derive(Debug, Default)]
pub(crate) struct Cache {
    pub(crate) limits: CacheLimits,
    entries: BTreeMap<CacheKey, Entry>,
    active: BTreeMap<Stamp, CacheKey>,
    passed: BTreeMap<Stamp, CacheKey>,
    /// The reserved memory of each running download, and its partition if a read is waiting for it.
    running: BTreeMap<CacheKey, (usize, Option<PartitionId>)>,
    failed: BTreeMap<CacheKey, (ReadError, MonoTime)>,
    /// Partitions whose download could not start yet.
    starved: BTreeSet<PartitionId>,
    to_start: Vec<Download>,
    entry_bytes: usize,
    active_bytes: usize,
    running_bytes: usize,
    uses: u64,
}

impl Cache {
    pub(crate) fn new(limits: CacheLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Returns an entry that a read needs, or starts its download.
    pub(crate) fn get(
        &mut self,
        partition: PartitionId,
        key: CacheKey,
        now: MonoTime,
        download: impl FnOnce() -> Download,
    ) -> Poll<Result<Cached, ReadError>> {
        if let Some(value) = self.touch(key, now) {
            return Poll::Ready(Ok(value));
        }
        if let Some((error, _)) = self.failed.get(&key).filter(|(_, until)| now < *until) {
            return Poll::Ready(Err(error.clone()));
        }

        if !self.running.contains_key(&key) {
            let download = download();
            let fits = self.running_bytes + download.expected_bytes() <= self.limits.bytes / 2;
            if !self.running.is_empty() && (!fits || self.limits.downloads <= self.running.len()) {
                self.starved.insert(partition);
                return Poll::Pending;
            }
            self.start(download);
        }
        self.running.entry(key).and_modify(|(_, waiter)| *waiter = Some(partition));
        Poll::Pending
    }

    /// Starts a download that a read will probably need, if there is space. Returns the entry if it is cached, and an
    /// error if read-ahead must stop.
    pub(crate) fn prefetch(
        &mut self,
        key: CacheKey,
        now: MonoTime,
        download: impl FnOnce() -> Download,
    ) -> Result<Option<Cached>, ()> {
        let cached = self.touch(key, now);
        if cached.is_some() || self.running.contains_key(&key) {
            return Ok(cached);
        }
        let download = download();
        let fits = self.active_bytes + self.running_bytes + download.expected_bytes()
            <= self.read_ahead_budget();
        let has_slot =
            self.running.len() < self.limits.downloads * 3 / 4 && self.starved.is_empty();
        if !fits || !has_slot || self.failed.contains_key(&key) {
            return Err(());
        }
        self.start(download);
        Ok(None)
    }

    /// The memory that all readers' current blocks and read-ahead may use.
    pub(crate) fn read_ahead_budget(&self) -> usize {
        self.limits.bytes / 8 * 7
    }

    pub(crate) fn contains(&self, key: CacheKey) -> bool {
        self.entries.contains_key(&key) || self.running.contains_key(&key)
    }

    fn start(&mut self, download: Download) {
        let bytes = download.expected_bytes();
        self.failed.remove(&download.key);
        self.running.insert(download.key, (bytes, None));
        self.running_bytes += bytes;
        self.to_start.push(download);
        self.evict();
    }

    pub(crate) fn take_downloads(&mut self) -> Vec<Download> {
        std::mem::take(&mut self.to_start)
    }

    /// Returns the partitions whose reads can continue.
    pub(crate) fn complete(&mut self, downloaded: Downloaded, now: MonoTime) -> Vec<PartitionId> {
        let Downloaded { key, result, .. } = downloaded;
        let Some((reserved, waiter)) = self.running.remove(&key) else { return Vec::new() };
        self.running_bytes -= reserved;

        match result {
            // It would evict everything, including itself, and be downloaded again.
            Ok(value) if self.limits.bytes < value.memory_bytes() => {
                let error = ReadError::CacheTooSmall(value.memory_bytes() as u64);
                self.failed.insert(key, (error, now.after(RETRY_BACKOFF)));
            }
            Ok(value) => {
                let bytes = value.memory_bytes();
                let stamp = self.next_stamp(now);
                self.entry_bytes += bytes;
                self.active_bytes += bytes;
                self.entries.insert(key, Entry { value, bytes, stamp });
                self.active.insert(stamp, key);
                self.evict();
            }
            Err(error) => _ = self.failed.insert(key, (error, now.after(RETRY_BACKOFF))),
        }

        let starved = match self.running.is_empty() {
            true => std::mem::take(&mut self.starved),
            // One download has freed space for about one other.
            false => self.starved.pop_first().into_iter().collect(),
        };
        waiter.into_iter().chain(starved).collect()
    }

    /// Drops a block in which a read has found a corrupt batch, so that it is downloaded again after a backoff.
    pub(crate) fn reject(&mut self, key: CacheKey, error: ReadError, now: MonoTime) {
        self.remove(key);
        self.failed.insert(key, (error, now.after(RETRY_BACKOFF)));
    }

    /// Records that a reader has no more use for an entry.
    pub(crate) fn mark_passed(&mut self, key: CacheKey) {
        if let Some(entry) = self.entries.get(&key)
            && self.active.remove(&entry.stamp).is_some()
        {
            self.active_bytes -= entry.bytes;
            self.passed.insert(entry.stamp, key);
        }
    }

    fn touch(&mut self, key: CacheKey, now: MonoTime) -> Option<Cached> {
        let stamp = self.next_stamp(now);
        let entry = self.entries.get_mut(&key)?;
        let old = std::mem::replace(&mut entry.stamp, stamp);
        if self.active.remove(&old).is_none() {
            self.passed.remove(&old);
            self.active_bytes += entry.bytes;
        }
        self.active.insert(stamp, key);
        Some(entry.value.clone())
    }

    fn next_stamp(&mut self, now: MonoTime) -> Stamp {
        self.uses += 1;
        (now, self.uses)
    }

    fn remove(&mut self, key: CacheKey) {
        self.mark_passed(key);
        if let Some(entry) = self.entries.remove(&key) {
            self.passed.remove(&entry.stamp);
            self.entry_bytes -= entry.bytes;
        }
    }

    fn evict(&mut self) {
        while self.limits.bytes < self.entry_bytes + self.running_bytes
            && let Some(key) = self.passed.values().chain(self.active.values()).next()
        {
            self.remove(*key);
        }
    }

    pub(crate) fn expire(&mut self, now: MonoTime) {
        while let Some((stamp, key)) = self.active.first_key_value()
            && now.since(stamp.0) >= ACTIVE_TIMEOUT
        {
            self.mark_passed(*key);
        }
        while let Some((stamp, key)) = self.passed.first_key_value()
            && now.since(stamp.0) >= RETENTION
        {
            self.remove(*key);
        }
        self.failed.retain(|_, (_, until)| now < *until);
    }

    pub(crate) fn stats(&self) -> CacheStats {
        CacheStats { bytes: self.entry_bytes + self.running_bytes, downloads: self.running.len() }
    }
}
