//! A segment's timestamps: the largest one, and that of the first batch.
//!
//! They come from the time index, which is built from batch headers. Earlier versions trusted the maximum timestamp
//! that the client put in the header, but some clients leave it at 0 or `-1`, which makes recent records look old. An
//! index written by an earlier process is therefore verified before it is used for a decision that is inconsistent with
//! the file's modification time.

use std::io;
use std::sync::Arc;

use ottla_types::Timestamp;

use super::{Home, Segment};
use crate::error::ReadError;
use crate::index::TimeEntry;
use crate::storage::{Storage, StorageFile};
use crate::walk::{HeaderWalk, with_true_time};
use crate::window::Window;

/// Records are usually written soon after their timestamp. Smaller differences do not justify
/// reading a large segment.
const WRITTEN_WITHIN_MS: i64 = 60_000;
/// Records may have timestamps in the future, but rarely by more than this.
const AHEAD_MAX_MS: i64 = 24 * 3600 * 1000;
/// Segments up to this size are always verified, because that is quick.
const SMALL: u64 = 4 << 20;

impl<F: StorageFile> Segment<F> {
    /// Largest timestamp in the segment and the last offset of its batch, according to the time
    /// index.
    pub(crate) fn max_timestamp<S: Storage<File = F>>(
        &mut self,
        home: &Home<S>,
    ) -> io::Result<Option<TimeEntry>> {
        if let Some(known) = self.max_timestamp {
            return Ok(known);
        }
        let last = self.time_index.last(&*home.storage, &home.dir)?;
        self.max_timestamp = Some(last);
        Ok(last)
    }

    /// Marks the time index as correct.
    pub(crate) fn with_proven_times(self) -> Self {
        Self { times_proven: true, ..self }
    }

    /// The largest timestamp in the segment and the last offset of its batch. The time index is verified if needed, so
    /// that comparing the result with `since` is reliable (to within a minute for large segments).
    pub(crate) fn newest<S: Storage<File = F>>(
        &mut self,
        home: &Home<S>,
        since: Timestamp,
        index_interval: u32,
    ) -> io::Result<Option<TimeEntry>> {
        let known = self.max_timestamp(home)?;
        if self.times_proven || self.size == 0 {
            return Ok(known);
        }
        let (known, written) = (known.unwrap_or_default().timestamp.0, self.modified.as_millis());
        let close = if self.size <= SMALL { 0 } else { WRITTEN_WITHIN_MS };
        // Some `Storage` implementations have no modification time.
        let later = since.0 <= written || written <= 0;
        let missing = known.saturating_add(close) < since.0 && later;
        if missing || written.saturating_add(AHEAD_MAX_MS) < known {
            self.prove_times(home, index_interval)?;
        }
        self.max_timestamp(home)
    }

    /// Like [`Segment::newest`], for a timestamp search: also verifies the time index of a small segment.
    pub(crate) fn newest_to_search<S: Storage<File = F>>(
        &mut self,
        home: &Home<S>,
        since: Timestamp,
        index_interval: u32,
    ) -> io::Result<Option<TimeEntry>> {
        let newest = self.newest(home, since, index_interval)?;
        let searched = newest.is_some_and(|newest| since <= newest.timestamp);
        if searched && !self.times_proven && self.size <= SMALL {
            self.prove_times(home, index_interval)?;
        }
        self.max_timestamp(home)
    }

    /// The timestamp for retention: the largest one, or the modification time if no record has a timestamp (Kafka's
    /// `largestTimestamp`). For `since`, see [`Segment::newest`].
    pub(crate) fn age_mark<S: Storage<File = F>>(
        &mut self,
        home: &Home<S>,
        since: i64,
        index_interval: u32,
    ) -> io::Result<i64> {
        let newest = self.newest(home, Timestamp(since), index_interval)?;
        let newest = newest.map(|entry| entry.timestamp.0).filter(|&millis| millis >= 0);
        Ok(newest.unwrap_or(self.modified.as_millis()))
    }

    /// Largest timestamp of the first batch.
    pub(crate) fn first_timestamp<S: Storage<File = F>>(
        &mut self,
        home: &Home<S>,
    ) -> Result<Option<Timestamp>, ReadError> {
        if let Some(known) = self.first_timestamp {
            return Ok(known);
        }
        let (file, base) = (self.file(home)?, self.base);
        let mut window = Window::default();
        let first = HeaderWalk::new(Arc::clone(&file), base, 0, self.size, &mut window).next()?;
        let first = first.map(|placed| with_true_time(&*file, base, &placed)).transpose()?;
        let first = first.map(|header| header.max_timestamp);
        self.first_timestamp = Some(first);
        Ok(first)
    }

    /// Updates the largest timestamp after a truncation: batches after the last time index entry
    /// may be newer.
    pub(super) fn refresh_max_timestamp<S: Storage<File = F>>(
        &mut self,
        home: &Home<S>,
    ) -> Result<(), ReadError> {
        let mut max = self.time_index.last(&*home.storage, &home.dir)?;
        let hint = self.index.last(&*home.storage, &home.dir)?;
        let hint = hint.map_or(0, |entry| u64::from(entry.position)).min(self.size);
        let (file, base) = (self.file(home)?, self.base);
        let mut window = Window::default();
        let mut walk = HeaderWalk::new(Arc::clone(&file), base, hint, self.size, &mut window);
        while let Some(placed) = walk.next()? {
            let header = with_true_time(&*file, base, &placed)?;
            TimeEntry::grow(&mut max, &header);
        }
        self.max_timestamp = Some(max);
        Ok(())
    }

    /// Verifies the time index: reads all batch headers, and the records of batches with an implausible header
    /// timestamp. Rebuilds the index if any header was wrong.
    fn prove_times<S: Storage<File = F>>(
        &mut self,
        home: &Home<S>,
        index_interval: u32,
    ) -> io::Result<()> {
        let (file, base) = (self.file(home)?, self.base);
        let mut window = Window::default();
        let mut walk = HeaderWalk::new(Arc::clone(&file), base, 0, self.size, &mut window);
        let (mut entries, mut max, mut since_index) = (Vec::new(), None, 0);
        let mut wrong = false;
        loop {
            let placed = match walk.next() {
                Ok(Some(placed)) => placed,
                Err(ReadError::Disk(error)) => return Err(error),
                // Corruption is reported elsewhere.
                Ok(None) | Err(_) => break,
            };
            let header = with_true_time(&*file, base, &placed)?;
            wrong |= header.max_timestamp != placed.header.max_timestamp;
            TimeEntry::grow(&mut max, &header);
            if since_index > u64::from(index_interval) {
                entries.extend(max.filter(|max| entries.last() != Some(max)));
                since_index = 0;
            }
            since_index += header.total_len() as u64;
        }
        self.times_proven = true;
        if wrong {
            self.time_index.reset();
            entries.into_iter().chain(max).for_each(|entry| self.time_index.push(entry));
            self.max_timestamp = Some(max);
            self.time_index.unload(&*home.storage, &home.dir)?;
            self.unsynced = true;
        }
        Ok(())
    }
}
