//! Verifies the closed segments of a live log, without holding its lock.
//!
//! [`PartitionLog::prepare_scrub`] selects the segments, [`ScrubJob::run`] reads them, and
//! [`PartitionLog::complete_scrub`] drops the results for segments that were deleted or changed in the meantime.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_types::Offset;

use super::PartitionLog;
use crate::compact::ThrottleFn;
use crate::epochs::LeaderEpochs;
use crate::error::{LogError, OpenError};
use crate::format::{INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX, file_name, offset_in_name};
use crate::index::IndexEntry as _;
use crate::partition::sync_if_exists;
use crate::recovery::{ProducerRebuildArgs, SegmentCheck, read_epochs, rebuild_producers};
use crate::segment::Segment;
use crate::storage::{Storage, ignore_shortage};
use crate::verify::{Remedy, SegmentList, VerificationReport, verify_segments};

/// A job that verifies a log's closed and synced segments.
#[derive(Debug)]
pub struct ScrubJob<S: Storage> {
    storage: Arc<S>,
    dir: PathBuf,
    /// The base offset and size in bytes of each segment to verify.
    segments: Vec<(Offset, u64)>,
    /// Base offset of the active segment.
    next_base: Offset,
    epochs: LeaderEpochs,
    bases: Vec<Offset>,
    truncations: u32,
}

impl<S: Storage> ScrubJob<S> {
    /// Reads the segments. `pace` is called with the number of bytes read, and may block or abort the job. Segments
    /// that retention has deleted in the meantime are skipped.
    ///
    /// # Errors
    /// The disk failed.
    pub fn run(&self, pace: ThrottleFn<'_>) -> io::Result<VerificationReport> {
        let mut verified = VerificationReport::default();
        let next_base = Some(self.next_base);
        let epochs = Some(&self.epochs);
        let all = SegmentList { files: &self.segments, next_base, epochs, recovery_point: None };
        verify_segments(&*self.storage, &self.dir, &all, &mut verified, pace)?;
        Ok(verified)
    }
}

impl<S: Storage> PartitionLog<S> {
    /// Selects the segments to verify; `None` if no segment is closed and synced, or if the log has failed.
    pub fn prepare_scrub(&self) -> Option<ScrubJob<S>> {
        let segments: Vec<_> = self.scrubbable_segments().into_iter().collect();
        if !self.health.is_writable() || segments.is_empty() {
            return None;
        }

        let storage = Arc::clone(&self.location.storage);
        let dir = self.location.dir.clone();
        let next_base = self.active_segment_base();
        let epochs = self.epochs.clone();
        let truncations = self.truncations;
        Some(ScrubJob {
            storage,
            dir,
            segments,
            next_base,
            epochs,
            bases: self.segment_bases(),
            truncations,
        })
    }

    /// Returns those of a job's findings that are still valid.
    pub fn complete_scrub(
        &self,
        job: ScrubJob<S>,
        mut verified: VerificationReport,
    ) -> VerificationReport {
        let current = self.scrubbable_segments();
        let bases = self.segment_bases();
        let next =
            |bases: &[Offset], base| bases.get(bases.partition_point(|it| *it <= base)).copied();
        let is_unchanged = |base: Offset| {
            let index_in_job = job.segments.binary_search_by_key(&base, |(base, _)| *base).ok();
            index_in_job.and_then(|at| job.segments.get(at)).map(|(_, len)| len) == current.get(&base)
                // Also compare the next base offset: compaction may have merged several segments into one of the same
                // size.
                && next(&job.bases, base) == next(&bases, base)
                && job.truncations == self.truncations
        };
        let base_in_name = |name: &str| {
            let suffix = name.find('.').and_then(|at| name.get(at..))?;
            offset_in_name(name, suffix)
        };

        verified.findings.retain(|finding| {
            let name = finding.path.file_name().unwrap_or_default().to_string_lossy();
            // A transaction index finding also depends on all earlier segments, where the transaction may have begun.
            if let Some(base) = offset_in_name(&name, TXN_INDEX_SUFFIX) {
                return is_unchanged(base)
                    && current.range(..base).all(|(earlier, _)| is_unchanged(*earlier));
            }
            // Always keep findings for files without an offset in their name, such as the leader epoch checkpoint: the
            // job compared the batches with its own copy of the epochs.
            base_in_name(&name).is_none_or(is_unchanged)
        });

        verified
    }

    /// Rebuilds the leader epoch cache from the headers of all batches, to repair a wrong cache. An epoch without
    /// batches must be started again with [`PartitionLog::start_epoch`].
    ///
    /// # Errors
    /// The disk failed, or a header is corrupt.
    pub fn rebuild_leader_epochs(&mut self) -> Result<(), LogError> {
        self.reject_if_failed()?;
        let rebuilt = read_epochs(&self.location, &mut self.segments)?;
        let mut remote = std::mem::replace(&mut self.epochs, rebuilt);
        if self.log_start_offset() < self.log_start {
            remote.truncate_from_end(self.log_start);
            self.epochs.prepend(remote.entries());
        }
        self.epochs.truncate_from_start(self.log_start_offset());
        self.epochs.set_checkpoint_stale(true);
        Ok(())
    }

    /// Rebuilds the indexes of the closed segments in which a scrub found wrong entries, and returns the number of such
    /// segments. Reads them in full while the log is locked.
    ///
    /// # Errors
    /// The disk failed.
    pub fn rebuild_indexes(&mut self, verified: &VerificationReport) -> Result<usize, LogError> {
        self.reject_if_failed()?;
        let bases = segments_to_reindex(verified);

        // The bounds may be based on a wrong time index.
        self.timestamp_bounds = None;

        let mut rebuilt = 0;
        for base in bases {
            let Ok(at) = self.segments.binary_search_by_key(&base, Segment::base) else { continue };
            // Skip a segment that a truncation has made the active one since the scrub.
            if at + 1 == self.segments.len() {
                continue;
            }

            if !self.rebuild_offset_and_time_index(at)? {
                continue;
            }

            let txn_index = self.location.dir.join(file_name(base, TXN_INDEX_SUFFIX));
            if verified.findings.iter().any(|finding| finding.path == txn_index) {
                self.rebuild_txn_index(at)?;
            }
            rebuilt += 1;
        }

        Ok(rebuilt)
    }

    /// Rebuilds two indexes of the closed segment `segments[at]`; returns false if a corrupt batch prevents that.
    fn rebuild_offset_and_time_index(&mut self, at: usize) -> Result<bool, LogError> {
        // The check consumes the segment, so every path below must put one back.
        let old = self.segments.remove(at);
        let unchanged =
            Segment::from_existing_files(old.base(), old.size(), old.index_bytes(), old.modified());

        let interval = self.config.index_interval_bytes;
        let (mut rebuilt, checked) = SegmentCheck::new(&self.location, old, interval).finish();
        let is_intact = checked.as_ref().is_ok_and(|checked| checked.corruption.is_none());
        if !is_intact {
            // Keep the old segment: the rebuilt one would hide everything after the corruption or the read error from
            // reads and scrubs.
            self.segments.insert(at, unchanged);
            checked.map_err(OpenError::into_io).inspect_err(|_| self.health.fail())?;
            return Ok(false);
        }

        let stored = self.store_scrubbed_indexes(&mut rebuilt);
        self.segments.insert(at, rebuilt);
        stored.inspect_err(|_| self.health.fail())?;
        Ok(true)
    }

    fn store_scrubbed_indexes(&self, segment: &mut Segment<S::File>) -> io::Result<()> {
        segment.complete_time_index(&self.location)?;
        if ignore_shortage(segment.replace_indexes(&self.location))?.is_some() {
            return Ok(());
        }

        // Without space for a second copy, write the indexes in place. A flush does not visit old segments.
        segment.close_files(&self.location)?;
        for path in segment.index_paths(&self.location) {
            sync_if_exists(&*self.location.storage, &path)?;
        }
        Ok(())
    }

    /// Rebuilds the transaction index of the closed segment `segments[at]`, replaying from the last snapshot before it.
    fn rebuild_txn_index(&mut self, at: usize) -> Result<(), LogError> {
        // Abort any running compaction pass, because it has a copy of the wrong index entries.
        self.abort_compaction();
        let initial = self.replace_lost_start_snapshot()?;

        let Self { segments, location, snapshots, config, .. } = self;
        let old = &segments[at];
        let end = segments[at + 1].base();
        let base = old.base();
        let index_bytes = old.index_bytes();

        // The replay works on a copy, so that a failure leaves the segment unchanged.
        let size = old.size();
        let modified = old.modified();
        let original = std::mem::replace(
            &mut segments[at],
            Segment::from_existing_files(base, size, index_bytes, modified),
        );

        let rebuild = ProducerRebuildArgs {
            initial: initial.as_ref(),
            rebuild_txn_index_from: Some(base),
            without_producers: &[],
            end,
            limits: &config.decompress_limits,
            first_own_epoch: self.first_own_epoch,
        };
        let replayed =
            rebuild_producers(location, &mut segments[..=at], &mut snapshots.clone(), rebuild);
        let mut rebuilt = std::mem::replace(&mut segments[at], original);
        replayed?;

        let mut content = Vec::new();
        for txn in rebuilt.aborted_transactions(location)? {
            txn.encode(base, &mut content);
        }

        // Replace the file atomically, because recovery would trust a partly written index.
        let path = location.dir.join(file_name(base, TXN_INDEX_SUFFIX));
        let replaced = location.storage.replace_small(&path, &content);
        // After an error, the file may have the old or the new content, so fail the log.
        replaced.inspect_err(|_| self.health.fail())?;

        let [offset_index_bytes, time_index_bytes, _] = index_bytes;
        let new_index_bytes = [offset_index_bytes, time_index_bytes, content.len() as u64];
        self.segments[at] = Segment::from_existing_files(base, size, new_index_bytes, modified);
        Ok(())
    }

    fn segment_bases(&self) -> Vec<Offset> {
        self.segments.iter().map(Segment::base).collect()
    }

    fn scrubbable_segments(&self) -> BTreeMap<Offset, u64> {
        let active = self.active_segment_base();
        let closed = self.segments.iter().filter(|s| s.base() != active && !s.is_unsynced());
        closed.map(|segment| (segment.base(), segment.size())).collect()
    }
}

/// The base offsets of the segments with a wrong index that can be rebuilt.
fn segments_to_reindex(verified: &VerificationReport) -> BTreeSet<Offset> {
    let lost = verified.lost_from();
    verified
        .findings
        .iter()
        .filter(|finding| finding.problem.remedy() == Remedy::Rebuild)
        .filter_map(|finding| base_offset_of_index(&finding.path))
        // Skip the first corrupt segment and all later ones: an index cannot be rebuilt from a corrupt segment.
        .filter(|base| lost.is_none_or(|lost| *base < lost))
        .collect()
}

fn base_offset_of_index(path: &Path) -> Option<Offset> {
    let name = path.file_name()?.to_string_lossy();
    [INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX]
        .into_iter()
        .find_map(|suffix| offset_in_name(&name, suffix))
}
