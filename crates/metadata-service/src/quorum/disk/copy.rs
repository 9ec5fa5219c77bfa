//! Reads a node's copy of the metadata without locking, repairing or changing any file.

use std::path::Path;

use ottla_log::FsStorage;
use ottla_metadata::ClusterImage;
use ottla_quorum::{DiskContents, LogEnds, OpenError, QuorumState, SnapshotId};
use ottla_record::Batch;
use ottla_types::{Offset, Timestamp};

use super::bootstrap::BootstrapImage;
use super::{
    MetadataDiskError, REPLAY_BYTES, apply_batch, log_path, parse_batch, read_quorum_files,
    snapshot,
};

/// The contents of a metadata log directory.
#[derive(Debug)]
pub struct MetadataCopy {
    /// What the quorum would start from.
    pub contents: DiskContents,
    /// The metadata.
    pub image: ClusterImage,
    /// Append time of the newest record in `image`.
    pub last_timestamp: Timestamp,
    /// Whether the log continues with a torn or corrupt batch, or after a gap.
    pub has_unreadable_tail: bool,
    /// The end and the checksum of each batch after the snapshot.
    batches: Vec<(SnapshotId, u32)>,
    bootstrap: BootstrapImage,
}

impl MetadataCopy {
    /// Reads the newest snapshot in the metadata log directory `root`, and the intact batches after it.
    ///
    /// # Errors
    /// Fails on an I/O error, a corrupt snapshot, an invalid record or an unsupported feature level.
    pub fn read(root: &Path) -> Result<Self, MetadataDiskError> {
        let storage = FsStorage::default();
        let directory = log_path(root);
        let mut copy = Self {
            contents: DiskContents::default(),
            image: ClusterImage::new(),
            last_timestamp: Timestamp::NONE,
            has_unreadable_tail: false,
            batches: Vec::new(),
            bootstrap: BootstrapImage::default(),
        };

        if let Some((id, _)) = snapshot::list(&storage, &directory)?.pop() {
            let loaded = snapshot::load(&storage, &directory, id)?;
            copy.image = loaded.image;
            copy.last_timestamp = loaded.last_timestamp;
            copy.contents.snapshot = Some(id);
            copy.contents.control = loaded.control;
            copy.bootstrap = loaded.bootstrap;
        }

        copy.replay_segments(&storage, &directory)?;
        copy.bootstrap.check_features(&copy.image)?;

        let end = copy.image.end();
        let log = LogEnds { end, last_epoch: (end > Offset::ZERO).then(|| copy.image.epoch()) };
        // Read last: on a running node, the write-ahead log must not be older than the metadata log.
        let DiskContents { state, wal, quorum_state, .. } = read_quorum_files(&storage, root)?;
        copy.contents = DiskContents { state, wal, quorum_state, log, ..copy.contents };
        Ok(copy)
    }

    /// Applies the entries that are only in the write-ahead log, which the other voters may have committed. The inner
    /// error means that the write-ahead log is unusable, and leaves the image unchanged.
    ///
    /// # Errors
    /// Fails on an invalid record.
    pub fn apply_write_ahead_log(&mut self) -> Result<Result<(), OpenError>, MetadataDiskError> {
        let entries = match self.contents.entries_after_log() {
            Ok(entries) => entries,
            Err(error) => return Ok(Err(error)),
        };
        for entry in entries {
            self.apply(&parse_batch(entry.batch, entry.base)?)?;
        }
        Ok(Ok(()))
    }

    /// The end offset and last epoch of the image.
    pub fn end(&self) -> SnapshotId {
        SnapshotId { end: self.image.end(), epoch: self.image.epoch() }
    }

    /// Whether this copy evidently lacks a batch of `other`'s metadata log. A batch that this copy's snapshot covers is
    /// assumed to be included, unless its epoch contradicts that.
    pub fn lacks_log_of(&self, other: &Self) -> bool {
        let LogEnds { end, last_epoch: Some(epoch) } = other.contents.log else { return false };
        let last = SnapshotId { end, epoch };
        match self.contents.snapshot {
            Some(snapshot) if end < snapshot.end => snapshot.epoch < epoch,
            Some(snapshot) if end == snapshot.end => snapshot != last,
            // Controllers that have lost metadata reuse epochs and offsets, so the checksums must match too.
            _ => self
                .checksum(last)
                .is_none_or(|own| other.checksum(last).is_some_and(|it| it != own)),
        }
    }

    fn checksum(&self, end: SnapshotId) -> Option<u32> {
        self.batches.iter().find(|(id, _)| *id == end).map(|(_, checksum)| *checksum)
    }

    /// If a forced recovery wrote this copy and no node has started on it, the end of the log that it came from.
    pub fn recovered_from(&self) -> Option<SnapshotId> {
        let election = QuorumState::parse(self.contents.quorum_state.as_ref()?).ok()?;
        let is_unused = election.leader.is_none() && self.contents.state.is_none();
        self.contents.snapshot.filter(|id| is_unused && *id == self.end())?.before_recovery()
    }

    fn replay_segments(
        &mut self,
        storage: &FsStorage,
        directory: &Path,
    ) -> Result<(), MetadataDiskError> {
        let mut segments = Vec::new();
        for entry in snapshot::list_directory(storage, directory)? {
            if let Some(stem) = entry.name.strip_suffix(".log")
                && let Ok(base) = stem.parse()
            {
                segments.push((Offset(base), entry.path));
            }
        }
        segments.sort_unstable();

        let start = self.image.end();
        let first = segments.iter().rposition(|(base, _)| *base <= start).unwrap_or(0);
        for (_, path) in segments.iter().skip(first) {
            let is_torn = snapshot::for_each_batch(storage, path, REPLAY_BYTES, |batch| {
                // Skip the batches that the snapshot already contains.
                let is_before_start =
                    batch.as_ref().is_ok_and(|batch| batch.header().base_offset < start);
                if is_before_start && self.image.end() == start {
                    return Ok(true);
                }

                match batch.and_then(|batch| Batch::parse_checked(batch.into_bytes())) {
                    Ok(batch) if batch.header().base_offset == self.image.end() => {
                        self.apply(&batch)?
                    }
                    _ => self.has_unreadable_tail = true,
                }
                let should_continue = !self.has_unreadable_tail;
                Ok(should_continue)
            })?;

            self.has_unreadable_tail |= is_torn;
            if self.has_unreadable_tail {
                break;
            }
        }
        Ok(())
    }

    fn apply(&mut self, batch: &Batch) -> Result<(), MetadataDiskError> {
        self.contents.control.observe(batch)?;
        self.last_timestamp = batch.header().max_timestamp;
        apply_batch(&mut self.image, &mut self.bootstrap, batch)?;
        self.batches.push((self.end(), batch.header().crc));
        Ok(())
    }
}
