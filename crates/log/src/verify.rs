//! Verifies all files of a partition without modifying them, for operators and for periodic scrubs.
//!
//! Every batch's checksum is verified, and the data derived from the batches (indexes, producer snapshots, leader
//! epochs) is compared with them. Corruption is classified as a torn write by the same rule as in recovery.
//!
//! The partition may be in use, but there must be no appends: a batch that is being written looks like a torn one.

use std::collections::BTreeMap;
use std::io;
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};

use ottla_record::{BatchError, BatchHeader};
use ottla_types::{LeaderEpoch, Offset, Timestamp};

use crate::batch_scanner::{VerifyingScanner, end_without_trailing_zeros, find_batch_after};
use crate::checkpoint::{Offsets, parse_offsets};
use crate::compact::ThrottleFn;
use crate::directory::LogSize;
use crate::epochs::LeaderEpochs;
use crate::format::{
    CLEAN_SHUTDOWN_FILE, EPOCHS_FILE, INDEX_SUFFIX, LOG_SUFFIX, RECOVERY_POINTS_FILE,
    SNAPSHOT_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX, file_name, offset_in_name,
};
use crate::index::{IndexEntry, OffsetEntry, TimeEntry};
use crate::journal::to_kafka_format;
use crate::producer::decode;
use crate::storage::{DirEntry, Storage};
use crate::txn_index::AbortedTransaction;
use crate::verify_transactions::{AbortMarker, TransactionTracker};

/// Result of [`verify`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerificationReport {
    /// Number of segments that were read.
    pub segments: u64,
    /// Number of intact batches.
    pub batches: u64,
    /// Size of the intact batches in bytes.
    pub bytes: u64,
    /// Size of the preallocated zeros after the batches, in bytes.
    pub reserved: u64,
    /// The problems found, in file order; at most [`VerificationReport::MOST_FINDINGS`].
    pub findings: Vec<Finding>,
    /// Whether the caller stopped the verification early.
    pub stopped: bool,
    /// The offset at which the first corrupt or torn batch starts.
    pub first_corrupt_offset: Option<Offset>,
    /// The offsets between consecutive segments, in order. They are no findings, because compaction leaves gaps too.
    pub gaps: Vec<Range<Offset>>,
    /// The offset after the last intact batch, or the last segment's base offset if that is higher. Zero in a scrub.
    pub end_offset: Offset,
    /// The size of the segment files; `None` if there are none, and in a scrub.
    pub size: Option<LogSize>,
}

impl VerificationReport {
    /// Whether the checkpointed leader epochs differ from the batches' epochs.
    pub fn has_wrong_epochs(&self) -> bool {
        self.findings.iter().any(|finding| finding.path.ends_with(EPOCHS_FILE))
    }

    /// Maximum number of findings for one partition.
    pub const MOST_FINDINGS: usize = 100;

    fn add_finding(&mut self, path: PathBuf, position: u64, problem: Problem) {
        if self.findings.len() < Self::MOST_FINDINGS {
            self.findings.push(Finding { path, position, problem });
        }
    }
}

/// A problem and its location.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}, at byte {position}: {problem}", path.display())]
pub struct Finding {
    /// The file.
    pub path: PathBuf,
    /// Position in the file, in bytes.
    pub position: u64,
    /// The problem.
    pub problem: Problem,
}

/// Kinds of problems.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Problem {
    /// The last batch is incomplete, and nothing follows it: the result of a crash.
    #[error("a torn tail of {bytes} bytes")]
    TornTail {
        /// Number of bytes from the position to the end of the file.
        bytes: u64,
        /// The log end offset without the torn batch.
        end: Offset,
    },
    /// A corrupt batch that cannot be a torn write, because it was synced or intact records follow it.
    #[error("corrupt batch: {0}")]
    Batch(BatchError),
    /// The segment's offsets overlap those of the previous segment.
    #[error("the segment overlaps the previous segment, which ends at offset {end}")]
    Overlap {
        /// The end offset of the previous segment.
        end: Offset,
    },
    /// The leader epoch is lower than that of the previous batch.
    #[error("leader epoch decreases from {before} to {found}")]
    EpochFalls {
        /// Epoch of the batch.
        found: LeaderEpoch,
        /// Epoch of the previous batch.
        before: LeaderEpoch,
    },
    /// The log ends before its recovery point.
    #[error("the log ends at offset {end}, but it was synced up to offset {recovery_point}")]
    MissingTail {
        /// The log end offset.
        end: Offset,
        /// The checkpointed recovery point.
        recovery_point: Offset,
    },
    /// An index, snapshot or checkpoint is inconsistent with the batches.
    #[error("{0}")]
    Derived(&'static str),
}

impl VerificationReport {
    /// Base offset of the first segment with lost records, which only another replica can restore.
    pub fn lost_from(&self) -> Option<Offset> {
        let lost =
            self.findings.iter().filter(|finding| finding.problem.remedy() == Remedy::Replica);
        let base = |finding: &Finding| {
            offset_in_name(&finding.path.file_name()?.to_string_lossy(), LOG_SUFFIX)
        };
        lost.filter_map(base).min()
    }
}

/// How a problem can be repaired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// Recovery truncates the bytes at the next startup, and saves them in a `.quarantine` file.
    CutOff,
    /// The file is rebuilt from the batches.
    Rebuild,
    /// The records are lost on this broker, but another replica may have them.
    Replica,
}

impl Problem {
    /// How the problem can be repaired.
    pub fn remedy(&self) -> Remedy {
        match self {
            Self::TornTail { .. } => Remedy::CutOff,
            Self::Derived(_) => Remedy::Rebuild,
            Self::Batch(_)
            | Self::Overlap { .. }
            | Self::EpochFalls { .. }
            | Self::MissingTail { .. } => Remedy::Replica,
        }
    }
}

/// Verifies a partition directory. `pace` is called with the number of bytes read, and may block or stop the
/// verification.
///
/// # Errors
/// The disk failed. Corrupt files are findings, not errors.
pub fn verify<S: Storage>(
    storage: &S,
    dir: &Path,
    pace: ThrottleFn<'_>,
) -> io::Result<VerificationReport> {
    verify_unflushed(storage, dir, None, pace)
}

/// The recovery points of a log directory whose node is running or has crashed; `None` after a clean shutdown. A
/// missing or invalid checkpoint has no entries.
///
/// # Errors
/// The disk failed.
pub fn unclean_recovery_points<S: Storage>(
    storage: &S,
    log_dir: &Path,
) -> io::Result<Option<Offsets>> {
    if storage.read_small(&log_dir.join(CLEAN_SHUTDOWN_FILE))?.is_some() {
        return Ok(None);
    }
    let text = storage.read_small(&log_dir.join(RECOVERY_POINTS_FILE))?.unwrap_or_default();
    Ok(Some(parse_offsets(&to_kafka_format(&String::from_utf8_lossy(&text))).unwrap_or_default()))
}

/// Like [`verify`], for a log that may not have been closed. The records before `recovery_point` must all be present.
/// Leader epochs that start in its segment or later need not be checkpointed yet: recovery reads them from the batches.
///
/// # Errors
/// As for [`verify`].
pub fn verify_unflushed<S: Storage>(
    storage: &S,
    dir: &Path,
    recovery_point: Option<Offset>,
    pace: ThrottleFn<'_>,
) -> io::Result<VerificationReport> {
    let entries = storage.list(dir)?;
    let files_with_suffix = |suffix: &str| -> BTreeMap<Offset, &DirEntry> {
        let files = entries.iter().filter(|entry| !entry.is_dir);
        files.filter_map(|e| Some((offset_in_name(&e.name, suffix)?, e))).collect()
    };
    let logs: Vec<_> =
        files_with_suffix(LOG_SUFFIX).into_iter().map(|(base, entry)| (base, entry.len)).collect();

    let bytes = logs.iter().map(|(_, len)| len).sum();
    let size = logs.first().map(|(first, _)| LogSize { first: *first, bytes });

    let mut verified = VerificationReport { size, ..VerificationReport::default() };
    let epochs = read_epochs(storage, dir, &mut verified)?;
    let all =
        SegmentList { files: &logs, next_base: None, epochs: epochs.as_ref(), recovery_point };
    let end = verify_segments(storage, dir, &all, &mut verified, pace)?;
    verified.end_offset = end;
    if verified.stopped {
        return Ok(verified);
    }

    if let Some((recovery_point, (base, len))) = recovery_point.zip(logs.last())
        && end < recovery_point
        && verified.lost_from().is_none()
    {
        let problem = Problem::MissingTail { end, recovery_point };
        verified.add_finding(dir.join(file_name(*base, LOG_SUFFIX)), *len, problem);
    }

    for (at, entry) in files_with_suffix(SNAPSHOT_SUFFIX) {
        // A running node may have deleted the file since the directory was listed.
        let Some(content) = storage.read_small(&entry.path)? else { continue };
        if decode(content.into()).is_err() {
            verified.add_finding(
                entry.path.clone(),
                0,
                Problem::Derived("invalid producer snapshot"),
            );
        } else if end < at {
            verified.add_finding(
                entry.path.clone(),
                0,
                Problem::Derived("producer snapshot is beyond the log end offset"),
            );
        }
    }

    Ok(verified)
}

/// The segments to verify, in order.
pub(crate) struct SegmentList<'a> {
    /// The base offset and size in bytes of each segment.
    pub(crate) files: &'a [(Offset, u64)],
    /// Base offset of the active segment, if `files` are the closed and synced segments of a live log.
    pub(crate) next_base: Option<Offset>,
    pub(crate) epochs: Option<&'a LeaderEpochs>,
    /// Leader epochs are not checked in segments that end at or after this offset.
    pub(crate) recovery_point: Option<Offset>,
}

/// Verifies segments in order; returns the end offset of the last one. Segments that were deleted in the meantime are
/// skipped.
pub(crate) fn verify_segments<S: Storage>(
    storage: &S,
    dir: &Path,
    segments: &SegmentList<'_>,
    verified: &mut VerificationReport,
    pace: ThrottleFn<'_>,
) -> io::Result<Offset> {
    let mut state = ScanState::default();
    for (at, (base, len)) in segments.files.iter().enumerate() {
        let later = segments.files.get(at + 1..).unwrap_or_default();
        let next = later.first().map(|(base, _)| *base).or(segments.next_base);
        let SegmentList { epochs, recovery_point, .. } = *segments;
        let segment = SegmentVerifier {
            storage,
            dir,
            base: *base,
            len: *len,
            later,
            next,
            is_closed: segments.next_base.is_some(),
            epochs,
            recovery_point,
        };

        match segment.verify(&mut state, verified, pace) {
            Ok(ControlFlow::Continue(())) => verified.segments += 1,
            Ok(ControlFlow::Break(())) => {
                verified.stopped = true;
                break;
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                state.transactions = TransactionTracker::default();
            }
            Err(error) => return Err(error),
        }
    }

    Ok(state.end)
}

fn read_epochs<S: Storage>(
    storage: &S,
    dir: &Path,
    verified: &mut VerificationReport,
) -> io::Result<Option<LeaderEpochs>> {
    let path = dir.join(EPOCHS_FILE);
    let Some(text) = storage.read_small(&path)? else { return Ok(None) };
    match LeaderEpochs::parse(&String::from_utf8_lossy(&text)) {
        Ok(epochs) => Ok(Some(epochs)),
        Err(_) => {
            verified.add_finding(path, 0, Problem::Derived("invalid leader epoch checkpoint"));
            Ok(None)
        }
    }
}

/// The log's state before the current segment.
#[derive(Default)]
struct ScanState {
    end: Offset,
    epoch: Option<LeaderEpoch>,
    transactions: TransactionTracker,
}

struct SegmentVerifier<'a, S> {
    storage: &'a S,
    dir: &'a Path,
    base: Offset,
    len: u64,
    /// Base offsets and lengths of the later segments.
    later: &'a [(Offset, u64)],
    /// Base offset of the next segment.
    next: Option<Offset>,
    /// Whether the segment is known to be closed and synced, so that no crash can have torn it.
    is_closed: bool,
    epochs: Option<&'a LeaderEpochs>,
    recovery_point: Option<Offset>,
}

impl<S: Storage> SegmentVerifier<'_, S> {
    fn verify(
        &self,
        state: &mut ScanState,
        verified: &mut VerificationReport,
        pace: ThrottleFn<'_>,
    ) -> io::Result<ControlFlow<()>> {
        let path = self.path(LOG_SUFFIX);
        if self.base < state.end {
            verified.add_finding(path.clone(), 0, Problem::Overlap { end: state.end });
        }

        let mut indexes = IndexVerifier::read(self)?;
        let file = self.storage.open(&path)?;
        let mut walk = VerifyingScanner::new(&file, self.base, self.len);
        let mut max_timestamp = Timestamp(-1);
        let mut end = self.base;

        let is_intact = loop {
            let position = walk.position();
            let header = match walk.next()? {
                None => break true,
                Some(Ok(header)) => header,
                Some(Err(error)) => {
                    let next_offset = walk.next_offset();
                    if self.is_preallocated_tail(&file, position, next_offset)? {
                        verified.reserved += self.len - position;
                        break true;
                    }

                    let problem = self.classify_corruption(&file, position, next_offset, error)?;
                    verified.add_finding(path, position, problem);
                    break false;
                }
            };

            // The base offset is not covered by the checksum, so it can only be compared with the adjacent segments.
            if self.next.is_some_and(|next| next < header.next_offset()) {
                let error = BatchError::BaseOffset(header.base_offset.to_wire());
                verified.add_finding(path, position, Problem::Batch(error));
                break false;
            }

            end = header.next_offset();
            max_timestamp =
                max_timestamp.max(walk.with_corrected_max_timestamp(header).max_timestamp);
            self.check_epoch(&header, position, state, verified);
            indexes.check_batch(&header, position, max_timestamp);
            let abort = state.transactions.observe(&header, walk.batch());
            indexes.check_abort(&header, abort, self.next, self.has_complete_indexes());

            verified.batches += 1;
            verified.bytes += header.total_len() as u64;
            if pace(header.total_len()).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        };

        if !is_intact {
            verified.first_corrupt_offset.get_or_insert(end);
            state.transactions = TransactionTracker::default();
        }
        if let Some(next) = self.next.filter(|next| end < *next) {
            verified.gaps.push(end..next);
        }

        state.end = state.end.max(end);
        indexes.finish(verified, is_intact);
        Ok(ControlFlow::Continue(()))
    }

    fn check_epoch(
        &self,
        header: &BatchHeader,
        position: u64,
        before: &mut ScanState,
        verified: &mut VerificationReport,
    ) {
        let Some(found) = header.leader_epoch else { return };
        if let Some(before) = before.epoch.filter(|before| found < *before) {
            let problem = Problem::EpochFalls { found, before };
            verified.add_finding(self.path(LOG_SUFFIX), position, problem);
        }
        if before.epoch.is_none_or(|before| before < found) {
            // The leader epoch cache has no entry for offsets below the log start offset.
            let checkpointed = self.epochs.and_then(|epochs| epochs.epoch_at(header.base_offset));
            let is_pending =
                self.recovery_point.is_some_and(|point| self.next.is_none_or(|next| point <= next));
            if !is_pending && checkpointed.is_some_and(|checkpointed| checkpointed != found) {
                let problem =
                    Problem::Derived("the leader epoch checkpoint does not match the batches");
                verified.add_finding(self.dir.join(EPOCHS_FILE), 0, problem);
            }
            before.epoch = Some(found);
        }
    }

    /// Whether the index files were completed, which happens when a closed segment is flushed. A segment that ends at
    /// the recovery point may have been rolled after its last flush.
    fn has_complete_indexes(&self) -> bool {
        self.next.is_some_and(|next| self.recovery_point.is_none_or(|point| next < point))
    }

    /// Whether only preallocated zeros follow `position`, and the next segment, if any, starts at offset `next`.
    fn is_preallocated_tail(
        &self,
        file: &S::File,
        position: u64,
        next: Offset,
    ) -> io::Result<bool> {
        let follows = self.next.is_none_or(|base| base == next);
        Ok(follows && end_without_trailing_zeros(file, position, self.len)? == position)
    }

    /// Classifies corruption: it is a torn tail if it was never synced and no intact batch follows it in any segment.
    fn classify_corruption(
        &self,
        file: &S::File,
        position: u64,
        next: Offset,
        error: BatchError,
    ) -> io::Result<Problem> {
        let was_synced = self.is_closed || self.recovery_point.is_some_and(|point| next < point);
        if was_synced || find_batch_after(file, position + 1, self.len, next)?.is_some() {
            return Ok(Problem::Batch(error));
        }
        for (base, len) in self.later {
            let later = self.storage.open(&self.dir.join(file_name(*base, LOG_SUFFIX)))?;
            if find_batch_after(&later, 0, *len, next)?.is_some() {
                return Ok(Problem::Batch(error));
            }
        }
        Ok(Problem::TornTail { bytes: self.len - position, end: next })
    }

    fn path(&self, suffix: &str) -> PathBuf {
        self.dir.join(file_name(self.base, suffix))
    }
}

/// A segment's index entries that have not been compared with a batch yet.
struct IndexVerifier {
    offsets: IndexEntries<OffsetEntry>,
    times: IndexEntries<TimeEntry>,
    aborted: IndexEntries<AbortedTransaction>,
}

struct IndexEntries<E> {
    path: PathBuf,
    /// `None` for entries that cannot be read or are out of order.
    entries: Vec<Option<E>>,
    next: usize,
    first_error: Option<(usize, &'static str)>,
}

impl IndexVerifier {
    fn read<S: Storage>(segment: &SegmentVerifier<'_, S>) -> io::Result<Self> {
        Ok(Self {
            offsets: IndexEntries::read(segment, INDEX_SUFFIX)?,
            times: IndexEntries::read(segment, TIME_INDEX_SUFFIX)?,
            aborted: IndexEntries::read(segment, TXN_INDEX_SUFFIX)?,
        })
    }

    fn check_batch(&mut self, header: &BatchHeader, position: u64, max_timestamp: Timestamp) {
        let first = header.base_offset;
        let last = header.last_offset();
        self.offsets.check_entries(|entry| {
            let at = u64::from(entry.position);
            let points_at_batch = at == position && (first..=last).contains(&entry.offset);
            (at <= position).then_some(points_at_batch)
        });
        // A time index entry's timestamp must be at least the largest timestamp up to the batch with its offset.
        self.times.check_entries(|entry| {
            (entry.offset <= last).then_some(max_timestamp <= entry.timestamp)
        });
    }

    /// Checks the transaction index entries up to this batch; `abort` is set if it is an abort marker.
    fn check_abort(
        &mut self,
        header: &BatchHeader,
        abort: Option<AbortMarker>,
        next_base: Option<Offset>,
        is_complete: bool,
    ) {
        let last = header.last_offset();
        let first_unchecked = self.aborted.next;

        // Another producer's transactional batch must not start below the last stable offset of the preceding abort.
        let is_data = header.attributes.is_transactional() && !header.attributes.is_control();
        if is_data
            && let Some(at) = first_unchecked.checked_sub(1)
            && let Some(Some(previous)) = self.aborted.entries.get(at)
            && header.base_offset < previous.last_stable_offset
            && header.producer_id != Some(previous.producer_id)
        {
            self.aborted.first_error.get_or_insert((at, "last stable offset is too high"));
        }

        self.aborted.check_entries(|txn| {
            if last < txn.last_offset {
                return None;
            }

            // A Kafka follower computes the last stable offset after the whole fetch, so it may be beyond the marker.
            let is_valid = txn.last_offset == last
                && next_base.is_none_or(|base| txn.last_stable_offset <= base)
                && abort.as_ref().is_some_and(|abort| abort.matches(txn));
            Some(is_valid)
        });

        let has_entry = self.aborted.next != first_unchecked;
        let needs_entry = is_complete && abort.is_some_and(|abort| abort.has_records());
        if needs_entry && !has_entry {
            self.aborted
                .first_error
                .get_or_insert((first_unchecked, "no entry for an aborted transaction"));
        }
    }

    fn finish(mut self, verified: &mut VerificationReport, is_intact: bool) {
        if is_intact {
            // The remaining entries are wrong, because there are no more batches.
            self.offsets.check_entries(|_| Some(false));
            self.times.check_entries(|_| Some(false));
            self.aborted.check_entries(|_| Some(false));
        }
        let Self { offsets, times, aborted, .. } = self;
        let errors = [offsets.first_error(), times.first_error(), aborted.first_error()];
        for (path, position, problem) in errors.into_iter().flatten() {
            verified.add_finding(path, position, problem);
        }
    }
}

impl<E: IndexEntry> IndexEntries<E> {
    fn read<S: Storage>(segment: &SegmentVerifier<'_, S>, suffix: &str) -> io::Result<Self> {
        let path = segment.path(suffix);
        let content = segment.storage.read_small(&path)?;
        let bytes = content.as_deref().unwrap_or_default();

        let mut entries: Vec<Option<E>> = Vec::with_capacity(bytes.len() / E::LEN);
        for raw in bytes.chunks_exact(E::LEN) {
            // Kafka preallocates index files; the unused part is zeros.
            let may_be_padding = !entries.is_empty() || bytes.len() > E::LEN;
            if may_be_padding && raw.iter().all(|byte| *byte == 0) {
                break;
            }
            let entry = E::decode(segment.base, raw);
            let last = entries.last().and_then(Option::as_ref);
            let follows = |entry: &E| last.is_none_or(|last| entry.can_follow(last));
            entries.push(entry.filter(follows));
        }

        let mut read = Self { path, entries, next: 0, first_error: None };
        if content.is_none() && E::REQUIRED && segment.len > 0 && !segment.later.is_empty() {
            read.first_error = Some((0, "the index is missing"));
        } else if bytes.len() % E::LEN != 0 {
            read.first_error = Some((read.entries.len(), "partial entry at the end of the index"));
        }
        Ok(read)
    }

    /// Consumes entries while `check` returns `Some(is_valid)`. `None` means that the entry belongs to a later batch.
    fn check_entries(&mut self, check: impl Fn(&E) -> Option<bool>) {
        while let Some(entry) = self.entries.get(self.next) {
            let verdict = match entry {
                Some(entry) => check(entry),
                None => Some(false),
            };
            let Some(is_valid) = verdict else { return };
            if !is_valid {
                self.first_error
                    .get_or_insert((self.next, "index entry does not match the batches"));
            }
            self.next += 1;
        }
    }

    fn first_error(self) -> Option<(PathBuf, u64, Problem)> {
        let (entry, message) = self.first_error?;
        Some((self.path, (entry * E::LEN) as u64, Problem::Derived(message)))
    }
}
