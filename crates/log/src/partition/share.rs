//! How a log uses its directory's [`Journal`]: the tail of the active segment is made durable in the journal, together
//! with other partitions' appends, and the segment itself is synced later.

use std::io;
use std::sync::{Arc, OnceLock};

use ottla_types::Offset;

use super::PartitionLog;
use crate::error::LogError;
use crate::journal::{Incarnation, Journal, Share, remove_marker};
use crate::storage::{Storage, if_exists, sync_names};

/// How to make the latest records durable.
#[derive(Debug)]
pub enum Pending<S: Storage> {
    /// The records are already durable.
    Nothing,
    /// Through the journal: pass the share to [`Journal::commit`].
    Share(Share<S::File>),
    /// By syncing the files, with [`PartitionLog::prepare_flush`]: there are changes other than
    /// appends, or too many records.
    Files,
}

/// A log's state in its directory's journal.
#[derive(Debug)]
pub(super) struct Shared {
    /// The incarnations whose markers exist, oldest first. Only the last one gets new entries.
    incarnations: Vec<Arc<Incarnation>>,
    /// A segment's base offset, and the number of its bytes that are durable.
    durable: (Offset, u64),
    /// Whether some records are durable only through the journal.
    pub(super) unsettled: bool,
}

impl Shared {
    pub(super) fn new(durable: (Offset, u64)) -> Self {
        Self { incarnations: Vec::new(), durable, unsettled: false }
    }

    /// Records that a segment is durable up to a position.
    pub(super) fn note_durable(&mut self, (base, position): (Offset, u64)) {
        let known = if self.durable.0 == base { self.durable.1 } else { 0 };
        self.durable = (base, known.max(position));
    }

    /// Resets the durable position after the active segment was truncated or replaced.
    pub(super) fn reset(&mut self, base: Offset) {
        self.durable = (base, 0);
    }
}

impl<S: Storage> PartitionLog<S> {
    /// Chooses how to make all records appended so far durable; the journal is used for at most `max_bytes`.
    ///
    /// When a segment uses the journal for the first time, this syncs the log's directory, unless a flush is due
    /// anyway.
    pub fn prepare_share(&mut self, journal: &Arc<Journal<S>>, most: usize) -> Pending<S> {
        let flush_is_due = self.has_unsynced_names();
        let pending = self.prepare_share_without_sync(journal, most);
        if flush_is_due || !self.names_unsynced {
            return pending;
        }
        match sync_names(&*self.home.storage, &self.home.dir) {
            Ok(()) => self.names_unsynced = false,
            Err(error) => self.condition.fail_unless_shortage(&error),
        }
        // If the sync failed, the flush reports the error.
        match self.names_unsynced {
            true => Pending::Files,
            false => self.prepare_share_without_sync(journal, most),
        }
    }

    /// Like [`PartitionLog::prepare_share`], but returns [`Pending::Files`] instead of syncing the directory, for a
    /// caller that holds a lock.
    pub fn prepare_share_without_sync(
        &mut self,
        journal: &Arc<Journal<S>>,
        most: usize,
    ) -> Pending<S> {
        if !self.condition.is_open() || (self.flushed == self.end && !self.has_unsynced_names()) {
            return Pending::Nothing;
        }
        let (base, size) = (self.active_segment_base(), self.active().size());
        let position = if self.shared.durable.0 == base { self.shared.durable.1 } else { 0 };
        let len = size.checked_sub(position).and_then(|len| usize::try_from(len).ok());
        // Another log directory's journal would not be replayed into this one.
        let Some(len) = len.filter(|len| *len <= most && journal.covers(&self.home.dir)) else {
            return Pending::Files;
        };
        // A new marker is made durable by the flush that a new segment or epoch needs anyway.
        let Some(incarnation) = self.incarnation(journal) else { return Pending::Files };
        if self.has_unsynced_names() || self.flushed < base {
            return Pending::Files;
        }
        let Self { segments, home, .. } = self;
        let active = segments.last_mut().expect("a log has a segment");
        // The flush reports the error.
        let Ok(file) = active.file(home) else { return Pending::Files };
        let (topic, end) = (self.topic_id.unwrap_or_default(), self.end);
        let outcome = OnceLock::new();
        Pending::Share(Share { incarnation, topic, position, len, file, end, outcome })
    }

    /// The active segment's incarnation, created if necessary. `None` if its marker cannot be created, in which case
    /// the log does not use the journal.
    fn incarnation(&mut self, journal: &Journal<S>) -> Option<Arc<Incarnation>> {
        let base = self.active_segment_base();
        let current = |last: &&Arc<Incarnation>| last.segment == base && journal.accepts(last);
        if let Some(current) = self.shared.incarnations.last().filter(current) {
            return Some(Arc::clone(current));
        }
        // A symbolic link's target may be missing when the journal is replayed.
        if !matches!(self.home.storage.link_target(&self.home.dir), Ok(None)) {
            return None;
        }
        let new = Arc::new(journal.incarnate(&self.home.dir, base)?);
        self.home.storage.create(&new.marker(&self.home.dir)).ok()?;
        self.names_unsynced = true;
        self.shared.incarnations.reserve_exact(1);
        self.shared.incarnations.push(Arc::clone(&new));
        Some(new)
    }

    /// Whether no record depends on the journal for durability. Until that is true the files must stay open, because
    /// closing one may lose a pending write error.
    pub fn is_settled(&self) -> bool {
        !self.shared.unsettled
    }

    /// Applies the result of [`Journal::commit`] for a share, and returns the offset up to which the log is durable.
    /// That is below [`Share::end`] if the share was not written to the journal, or if the log was truncated or moved
    /// in the meantime.
    ///
    /// # Errors
    /// The log failed earlier.
    pub fn complete_share(&mut self, share: &Share<S::File>) -> Result<Offset, LogError> {
        self.refuse_if_failed()?;
        let mut own = self.shared.incarnations.iter();
        if share.is_durable() && own.any(|own| Arc::ptr_eq(own, &share.incarnation)) {
            self.flushed = self.flushed.max(share.end);
            if share.incarnation.segment == self.active_segment_base() {
                let durable = share.position + share.len as u64;
                self.shared.note_durable((share.incarnation.segment, durable));
            }
            self.shared.unsettled = true;
        }
        self.check();
        Ok(self.flushed)
    }

    /// Ends the incarnations of the segments before `base`, which must have been synced since their
    /// last append.
    pub(super) fn end_synced_incarnations(&mut self, base: Offset) -> io::Result<()> {
        while let Some(old) = self.shared.incarnations.first().filter(|old| old.segment < base) {
            if_exists(self.home.storage.remove_file(&old.marker(&self.home.dir)))?;
            self.shared.incarnations.remove(0);
        }
        Ok(())
    }

    /// Syncs the segments before `base` that have used the journal, and ends their incarnations. Once the directory is
    /// synced, no journal entry applies to them any more.
    pub(super) fn end_incarnations(&mut self, base: Offset) -> io::Result<()> {
        while let Some(old) = self.shared.incarnations.first().filter(|old| old.segment < base) {
            let ended =
                remove_marker(&*self.home.storage, &old.marker(&self.home.dir), old.segment);
            ended.inspect_err(|error| self.condition.fail_unless_shortage(error))?;
            self.shared.incarnations.remove(0);
        }
        Ok(())
    }
}
