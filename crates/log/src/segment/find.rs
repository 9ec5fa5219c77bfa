//! Finds batches in a segment: an index lookup gives a start position, and headers are scanned from there.

use std::io;
use std::sync::Arc;

use ottla_record::BatchHeader;
use ottla_types::{Offset, Timestamp};

use super::{LogLocation, Segment};
use crate::batch_scanner::{Boundary, HeaderScanner, LocatedBatch};
use crate::error::ReadError;
use crate::index::{OffsetEntry, TimeEntry};
use crate::read_window::ReadWindow;
use crate::storage::{Storage, StorageFile};

impl<F: StorageFile> Segment<F> {
    /// The first batch whose last offset is at least `target`.
    pub(crate) fn locate<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
        target: Offset,
        window: &mut ReadWindow,
    ) -> Result<Option<LocatedBatch>, ReadError> {
        let hint = self.lookup_position(location, |e| e.offset <= target)?;
        self.search(
            location,
            hint,
            |located| target < located.header.base_offset,
            |located| located.header.last_offset() >= target,
            window,
        )
    }

    /// The last batch boundary at or before file position `limit`; `None` if that is not after `start`.
    pub(crate) fn find_last_boundary<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
        start: &LocatedBatch,
        limit: u64,
        window: &mut ReadWindow,
    ) -> Result<Option<Boundary>, ReadError> {
        let hint = self.lookup_position(location, |e| u64::from(e.position) <= limit)?;
        if hint > start.position
            && let Ok(Some(found)) = self.scan_for_last_boundary(location, hint, limit, window)
            && found.next_offset >= start.header.next_offset()
        {
            return Ok(Some(found));
        }
        let found = self.scan_for_last_boundary(location, start.position, limit, window)?;
        Ok(found.filter(|found| found.position > start.position))
    }

    /// The headers of the batches in the last `bytes` of the segment, starting from the preceding index entry.
    pub(crate) fn read_tail_headers<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
        bytes: u64,
    ) -> Result<Vec<BatchHeader>, ReadError> {
        let from = self.size.saturating_sub(bytes);
        let hint = self.lookup_position(location, |e| u64::from(e.position) <= from)?;
        let mut window = ReadWindow::default();
        let mut walk =
            HeaderScanner::new(self.file(location)?, self.base, hint, self.size, &mut window);
        let mut headers = Vec::new();
        while let Some(located) = walk.next()? {
            headers.push(located.header);
        }
        Ok(headers)
    }

    fn scan_for_last_boundary<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
        from: u64,
        limit: u64,
        window: &mut ReadWindow,
    ) -> Result<Option<Boundary>, ReadError> {
        let mut walk = HeaderScanner::new(self.file(location)?, self.base, from, self.size, window);
        let mut before: Option<Boundary> = None;
        while let Some(located) = walk.next()? {
            if located.end() > limit {
                let mut found = Boundary::before(located);
                found.next_offset = before.map_or(found.next_offset, |b| b.next_offset);
                return Ok(Some(found));
            }
            before = Some(Boundary::after(located));
        }
        Ok(before)
    }

    /// The batch at `position`, if one begins there.
    pub(crate) fn batch_at<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
        position: u64,
        window: &mut ReadWindow,
    ) -> Result<Option<LocatedBatch>, ReadError> {
        HeaderScanner::new(self.file(location)?, self.base, position, self.size, window).next()
    }

    /// The first batch that may have a timestamp of at least `target` and ends at or after `from`.
    pub(crate) fn locate_timestamp<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
        target: Timestamp,
        from: Offset,
    ) -> Result<Option<LocatedBatch>, ReadError> {
        let earlier = |e: &TimeEntry| e.timestamp <= target;
        let start_offset = self.time_index.find_last(&*location.storage, &location.dir, earlier)?;
        let start_offset = start_offset.map_or(from, |entry| entry.offset.max(from));
        let hint = self.lookup_position(location, |e| e.offset <= start_offset)?;

        self.search(
            location,
            hint,
            |_| false,
            |located| {
                let header = located.header;
                let may_match = header.max_timestamp >= target || !header.is_time_plausible();
                may_match && header.last_offset() >= from
            },
            &mut ReadWindow::default(),
        )
    }

    /// The position of the last index entry that satisfies `predicate`.
    pub(crate) fn lookup_position<S: Storage>(
        &mut self,
        location: &LogLocation<S>,
        predicate: impl Fn(&OffsetEntry) -> bool,
    ) -> io::Result<u64> {
        let entry = self.index.find_last(&*location.storage, &location.dir, predicate)?;
        Ok(entry.map_or(0, |entry| u64::from(entry.position)).min(self.size))
    }

    // Scans from `hint` for the first batch that `matches`. Restarts at position 0 if no valid batch is at `hint`, or
    // if that batch is already past the target (`overshot`).
    fn search<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
        hint: u64,
        overshot: impl Fn(&LocatedBatch) -> bool,
        matches: impl Fn(&LocatedBatch) -> bool,
        window: &mut ReadWindow,
    ) -> Result<Option<LocatedBatch>, ReadError> {
        let file = self.file(location)?;
        let base = self.base;
        let size = self.size;
        let mut walk = HeaderScanner::new(Arc::clone(&file), base, hint, size, window);

        let mut first = true;
        loop {
            match walk.next() {
                Ok(Some(located)) if first && hint > 0 && overshot(&located) => {}
                Ok(Some(located)) if matches(&located) => return Ok(Some(located)),
                Ok(Some(_)) => {
                    first = false;
                    continue;
                }
                Ok(None) | Err(ReadError::Corrupt { .. }) if first && hint > 0 => {}
                Ok(None) => return Ok(None),
                Err(error) => return Err(error),
            }

            walk = walk.restart_at(0);
            first = false;
        }
    }

    /// The offset after the last batch, or the base offset if there is none.
    pub(crate) fn read_end_offset<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
    ) -> Result<Offset, ReadError> {
        Ok(self.last_batch(location)?.map_or(self.base, |last| last.header.next_offset()))
    }

    /// The last batch; reads the headers from the last index entry on.
    pub(crate) fn last_batch<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
    ) -> Result<Option<LocatedBatch>, ReadError> {
        let hint = self.index.last(&*location.storage, &location.dir)?;
        let hint = hint.map_or(0, |entry| u64::from(entry.position));
        let file = self.file(location)?;

        let walk = |from: u64| {
            let mut window = ReadWindow::default();
            let file = Arc::clone(&file);
            let mut walk = HeaderScanner::new(file, self.base, from, self.size, &mut window);
            let mut last = None;
            while let Some(located) = walk.next()? {
                last = Some(located);
            }
            Ok(last)
        };

        match walk(hint) {
            // If there is no batch at the position, the index is wrong.
            Ok(None) | Err(ReadError::Corrupt { .. }) if hint > 0 => walk(0),
            other => other,
        }
    }
}
