//! A segment's timestamps: the largest one, and that of the first batch.
//!
//! They come from the time index, which is built from batch headers. Earlier versions trusted the maximum timestamp
//! that the client put in the header, but some clients leave it at 0 or `-1`, which makes recent records look old. An
//! index written by an earlier process is therefore verified against the batches when its largest timestamp is
//! implausible given the file's modification time.

use std::io;
use std::sync::Arc;

use ottla_types::Timestamp;

use super::{LogLocation, Segment};
use crate::batch_scanner::{HeaderScanner, read_corrected_header};
use crate::error::ReadError;
use crate::index::TimeEntry;
use crate::partition::sync_if_exists;
use crate::read_window::ReadWindow;
use crate::storage::{Storage, StorageFile, ignore_shortage};

/// How far the largest indexed timestamp of a large segment may be below the cutoff `since` before the time index is
/// checked against the batches.
const WRITE_DELAY_TOLERANCE_MS: i64 = 60_000;
/// How far the largest indexed timestamp may exceed the modification time before the time index is checked against the
/// batches.
const FUTURE_TOLERANCE_MS: i64 = 24 * 3600 * 1000;
/// Segments up to this size are quick to verify, so [`WRITE_DELAY_TOLERANCE_MS`] does not apply to them.
const SMALL_SEGMENT_BYTES: u64 = 4 << 20;

impl<F: StorageFile> Segment<F> {
    /// Largest timestamp in the segment and the last offset of its batch, according to the time index.
    pub(crate) fn max_timestamp<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
    ) -> io::Result<Option<TimeEntry>> {
        if let Some(cached) = self.max_timestamp {
            return Ok(cached);
        }
        let last = self.time_index.last(&*location.storage, &location.dir)?;
        self.max_timestamp = Some(last);
        Ok(last)
    }

    pub(crate) fn with_trusted_time_index(self) -> Self {
        Self { times_verified: true, ..self }
    }

    /// Like [`Segment::max_timestamp`], for comparison with the cutoff `since`. First checks the time index against the
    /// batches if its largest timestamp is implausible: either before `since` although the file was modified at or
    /// after `since`, or far beyond the modification time.
    pub(crate) fn verified_max_timestamp<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
        since: Timestamp,
        index_interval: u32,
    ) -> io::Result<Option<TimeEntry>> {
        let cached = self.max_timestamp(location)?;
        if self.times_verified || self.size == 0 {
            return Ok(cached);
        }

        let cached = cached.unwrap_or_default().timestamp.0;
        let written = self.modified.as_millis();
        let tolerance = if self.size <= SMALL_SEGMENT_BYTES { 0 } else { WRITE_DELAY_TOLERANCE_MS };
        // Some `Storage` implementations have no modification time.
        let written_since = since.0 <= written || written <= 0;
        let looks_too_old = cached.saturating_add(tolerance) < since.0 && written_since;
        if looks_too_old || written.saturating_add(FUTURE_TOLERANCE_MS) < cached {
            self.verify_time_index(location, index_interval)?;
        }

        self.max_timestamp(location)
    }

    /// Like [`Segment::verified_max_timestamp`], for a timestamp search. Also checks the time index of a small segment
    /// against its batches if the search will read that segment.
    pub(crate) fn max_timestamp_for_search<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
        since: Timestamp,
        index_interval: u32,
    ) -> io::Result<Option<TimeEntry>> {
        let newest = self.verified_max_timestamp(location, since, index_interval)?;
        let will_be_searched = newest.is_some_and(|newest| since <= newest.timestamp);
        if will_be_searched && !self.times_verified && self.size <= SMALL_SEGMENT_BYTES {
            self.verify_time_index(location, index_interval)?;
        }
        self.max_timestamp(location)
    }

    /// A search for any later timestamp skips the segment. `None` if that is not known without reading it.
    pub(crate) fn timestamp_bound(&self) -> Option<Timestamp> {
        let indexed = self.max_timestamp?.map_or(Timestamp::NONE, |entry| entry.timestamp);
        let written = Timestamp(self.modified.as_millis());
        match self.times_verified {
            true => Some(indexed),
            false => (written.0 > 0).then(|| indexed.max(written)),
        }
    }

    /// The timestamp for retention: the largest one, or the modification time if no record has a timestamp (Kafka's
    /// `largestTimestamp`). For `since`, see [`Segment::verified_max_timestamp`].
    pub(crate) fn largest_timestamp<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
        since: i64,
        index_interval: u32,
    ) -> io::Result<i64> {
        let newest = self.verified_max_timestamp(location, Timestamp(since), index_interval)?;
        let newest = newest.map(|entry| entry.timestamp.0).filter(|&millis| millis >= 0);
        Ok(newest.unwrap_or(self.modified.as_millis()))
    }

    /// Largest timestamp of the first batch.
    pub(crate) fn first_timestamp<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
    ) -> Result<Option<Timestamp>, ReadError> {
        if let Some(cached) = self.first_timestamp {
            return Ok(cached);
        }
        let file = self.file(location)?;
        let base = self.base;
        let mut window = ReadWindow::default();
        let first =
            HeaderScanner::new(Arc::clone(&file), base, 0, self.size, &mut window).next()?;
        let first =
            first.map(|located| read_corrected_header(&*file, base, &located)).transpose()?;
        let first = first.map(|header| header.max_timestamp);
        self.first_timestamp = Some(first);
        Ok(first)
    }

    /// Updates the largest timestamp after a truncation: batches after the last time index entry may be newer.
    pub(super) fn refresh_max_timestamp<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
    ) -> Result<(), ReadError> {
        let mut max = self.time_index.last(&*location.storage, &location.dir)?;
        let hint = self.index.last(&*location.storage, &location.dir)?;
        let hint = hint.map_or(0, |entry| u64::from(entry.position)).min(self.size);
        let file = self.file(location)?;
        let base = self.base;
        let mut window = ReadWindow::default();
        let mut walk = HeaderScanner::new(Arc::clone(&file), base, hint, self.size, &mut window);
        while let Some(located) = walk.next()? {
            let header = read_corrected_header(&*file, base, &located)?;
            TimeEntry::update_max(&mut max, &header);
        }
        self.max_timestamp = Some(max);
        Ok(())
    }

    /// Verifies the time index: reads all batch headers, and the records of batches with an implausible header
    /// timestamp. Rebuilds the index if any header was wrong, or if the index lacks the largest timestamp.
    fn verify_time_index<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
        index_interval: u32,
    ) -> io::Result<()> {
        let file = self.file(location)?;
        let base = self.base;
        let mut window = ReadWindow::default();
        let mut walk = HeaderScanner::new(Arc::clone(&file), base, 0, self.size, &mut window);

        let mut entries = Vec::new();
        let mut max = None;
        let mut since_index = 0;
        let mut has_wrong_header = false;
        loop {
            let located = match walk.next() {
                Ok(Some(located)) => located,
                Err(ReadError::Disk(error)) => return Err(error),
                // Corruption is reported elsewhere.
                Ok(None) | Err(_) => break,
            };

            let header = read_corrected_header(&*file, base, &located)?;
            has_wrong_header |= header.max_timestamp != located.header.max_timestamp;
            TimeEntry::update_max(&mut max, &header);
            if since_index > u64::from(index_interval) {
                if let Some(max) = max
                    && entries.last() != Some(&max)
                {
                    entries.push(max);
                }
                since_index = 0;
            }
            since_index += header.total_len() as u64;
        }

        // A zeroed index must not make recent records look old: retention would delete them.
        let indexed = self.max_timestamp(location)?.map_or(-1, |entry| entry.timestamp.0);
        let is_outdated = max.is_some_and(|max| indexed < max.timestamp.0);
        self.times_verified = true;

        if has_wrong_header || is_outdated {
            self.time_index.reset();
            entries.into_iter().chain(max).for_each(|entry| self.time_index.push(entry));
            self.max_timestamp = Some(max);

            // Without space for a second copy, unloading writes the index in place.
            ignore_shortage(self.time_index.replace_file(&*location.storage, &location.dir))?;
            self.time_index.unload(&*location.storage, &location.dir)?;
            // A flush does not visit old segments.
            sync_if_exists(&*location.storage, &self.time_index.path(&location.dir))?;
        }

        Ok(())
    }
}
