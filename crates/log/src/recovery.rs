//! Opens and recovers an existing log.
//!
//! After a clean shutdown, only the headers after the last index entry are read. Otherwise every batch from the
//! recovery point on is checked, and the state derived from the batches (indexes, leader epochs, producer state) is
//! rebuilt.
//!
//! Recovery has two phases: the first only reads, and returns all changes as a [`Plan`]; the second applies the plan.
//!
//! Corruption is treated as a torn write only if it is after the recovery point and no intact batch follows, in its
//! file or a later one. The torn tail is truncated, and its bytes are saved in a `.quarantine` file. Any other
//! corruption means that records that had been on disk were lost: the log is not opened, and no file is changed,
//! created or removed, unless [`OpenInfo::accept_damage`] is set.

mod check;
mod files;
mod plan;
mod producers;
mod swap;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_record::BatchError;
use ottla_types::{Offset, TopicId, TopicPartition, WallTime};

use crate::checkpoint::{parse_topic_id, render_topic_id};
use crate::config::LogConfig;
use crate::epochs::LeaderEpochs;
use crate::error::{CorruptDetail, LogError, OpenError, ReadError};
use crate::format::{EPOCHS_FILE, LOG_SUFFIX, PARTITION_METADATA_FILE, SNAPSHOT_SUFFIX, file_name};
use crate::partition::{PartitionLog, Parts, has_history};
use crate::segment::{Home, Segment};
use crate::storage::Storage;
use crate::walk::{HeaderWalk, find_batch_after};
use crate::window::Window;

use check::Checked;
pub use check::SegmentCheck;
pub(crate) use files::remove_segment;
use files::{Found, sort_files};
pub(crate) use plan::quarantine_path;
use plan::{Plan, Step};
pub(crate) use producers::{Replay, rebuild_producers};

/// The inputs for opening a log that are stored outside its directory.
#[derive(Clone, Debug)]
pub struct OpenInfo {
    /// The partition.
    pub partition: TopicPartition,
    /// The expected topic id; `None` accepts the one in the directory.
    pub topic_id: Option<TopicId>,
    /// Whether the log directory was shut down cleanly.
    pub clean: bool,
    /// Offset up to which the records are known to be on disk.
    pub recovery_point: Offset,
    /// The checkpointed log start offset.
    pub log_start: Offset,
    /// Settings.
    pub config: Arc<LogConfig>,
    /// Whether the operator accepts that corrupt records, and all records after them, are truncated; their bytes are
    /// saved in `.quarantine` files.
    pub accept_damage: bool,
    /// The current time.
    pub now: WallTime,
}

/// Results of a recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveryReport {
    /// Bytes of batches that were checked.
    pub checked_bytes: u64,
    /// Bytes that were truncated.
    pub truncated_bytes: u64,
    /// Files with the truncated bytes.
    pub quarantined: Vec<PathBuf>,
    /// Number of segments whose indexes were rebuilt.
    pub rebuilt_segments: usize,
    /// Number of leftover files that were removed.
    pub removed_files: usize,
    /// The recovery point, if after an unclean shutdown the log ends below it, on a batch boundary. Flushed records are
    /// then missing, which a power failure cannot cause. If the log ended within a batch, it would not be opened.
    pub ends_before: Option<Offset>,
}

/// A log whose end has not been checked since the last shutdown; it must be recovered before use.
#[derive(Debug)]
pub struct UnrecoveredLog<S: Storage> {
    home: Home<S>,
    info: OpenInfo,
    topic_id: Option<TopicId>,
    after_power_loss: bool,
    discards_torn_tail: bool,
}

/// Whether a crash left only a prefix of `partition.metadata`. Such a file is ignored, because it is only synced
/// together with the first records.
fn is_unfinished(text: &[u8]) -> bool {
    let written = text.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let whole = render_topic_id(TopicId::default());
    // The id may belong to any topic that has had this name.
    let fixed = whole.len() - TopicId::default().to_string().len();
    written < whole.len()
        && text.iter().zip(whole.bytes()).take(written.min(fixed)).all(|(a, b)| *a == b)
}

impl<S: Storage> UnrecoveredLog<S> {
    /// Reads a partition's directory; changes nothing.
    ///
    /// # Errors
    /// The directory belongs to another topic, or the disk failed.
    pub fn open(storage: Arc<S>, dir: PathBuf, info: OpenInfo) -> Result<Self, OpenError> {
        let path = dir.join(PARTITION_METADATA_FILE);
        let text = storage.read_small(&path).map_err(|e| disk(&path, e))?;
        let text = text.filter(|text| !is_unfinished(text));
        let found = text.map(|text| parse_topic_id(&String::from_utf8_lossy(&text))).transpose();
        let found = found.map_err(|reason| OpenError::Malformed { path, reason })?;
        match (found, info.topic_id) {
            (Some(found), Some(expected)) if found != expected => {
                Err(OpenError::WrongTopic { found, expected })
            }
            _ => Ok(Self {
                home: Home { storage, dir },
                topic_id: found,
                info,
                after_power_loss: false,
                discards_torn_tail: false,
            }),
        }
    }

    /// Makes recovery treat every gap between segments after the recovery point as a lost write, even in a compacted
    /// topic. Before each compaction, the caller must have checkpointed a recovery point at or after
    /// [`Cleanable::until`](crate::Cleanable).
    #[must_use]
    pub fn after_power_loss(self) -> Self {
        Self { after_power_loss: true, ..self }
    }

    /// Makes recovery truncate a torn tail without saving a copy, for a disk that has no space for one. Has no effect
    /// with [`OpenInfo::accept_damage`], which may truncate intact batches.
    #[must_use]
    pub fn discarding_torn_tail(self) -> Self {
        Self { discards_torn_tail: !self.info.accept_damage, ..self }
    }

    /// Id of the topic that the directory belongs to.
    pub fn topic_id(&self) -> Option<TopicId> {
        self.topic_id
    }

    /// Whether the directory has never held a record. Only then is it safe to assign it a topic id: records in a
    /// directory without one could belong to a deleted topic with the same name.
    ///
    /// # Errors
    /// The disk failed.
    pub fn is_blank(&self) -> Result<bool, OpenError> {
        let entries =
            self.home.storage.list(&self.home.dir).map_err(|e| disk(&self.home.dir, e))?;
        Ok(!entries.iter().any(|entry| has_history(entry, Offset::ZERO)))
    }

    /// Recovers the log so that it can be used. If its log directory has a journal, that must already have been
    /// replayed by [`LogDirectory::open`](crate::LogDirectory::open).
    ///
    /// Records after the recovery point may exist only in the page cache, so they are not considered durable until the
    /// next flush. A log that starts after its recovery point is flushed immediately.
    ///
    /// # Errors
    /// Records are corrupt and must not be truncated, or the disk failed.
    pub fn recover(self) -> Result<(PartitionLog<S>, RecoveryReport), OpenError> {
        self.recover_with(|checks| checks.iter_mut().for_each(SegmentCheck::run))
    }

    /// Like [`UnrecoveredLog::recover`], but `run` receives the segments to check, a few at a time and in order, and
    /// may check them on several threads.
    ///
    /// # Errors
    /// See [`UnrecoveredLog::recover`].
    pub fn recover_with(
        self,
        run: impl FnMut(&mut [SegmentCheck<S>]),
    ) -> Result<(PartitionLog<S>, RecoveryReport), OpenError> {
        let discards = self.discards_torn_tail;
        let (clean, recovery_point) = (self.info.clean, self.info.recovery_point);
        let mut plan = self.plan(run)?;
        plan.steps.retain(|step| !(discards && matches!(step, Step::Quarantine { .. })));
        let (parts, report) = plan.carry_out()?;
        let mut log = PartitionLog::assemble(parts);
        // A log is considered durable up to its start offset. A killed process may not have synced the directory
        // entries that determine that offset, nor the deleted records in the first segment.
        if !clean && recovery_point < log.log_start_offset() {
            log.flush().map_err(|error| match error {
                LogError::Disk(source) => disk(log.dir(), source),
                other => disk(log.dir(), io::Error::other(other)),
            })?;
        }
        Ok((log, report))
    }

    /// Reads the log and decides what must change; changes nothing.
    fn plan(self, run: impl FnMut(&mut [SegmentCheck<S>])) -> Result<Plan<S>, OpenError> {
        let Self { home, info, topic_id, after_power_loss, .. } = self;
        let found = sort_files(&home)?;
        let missing = info.topic_id.filter(|_| topic_id.is_none());
        let topic_id = topic_id.or(info.topic_id);
        let mut work = Recovery::new(home, info, found)?;
        work.may_have_gaps &= !after_power_loss;
        work.steps.extend(missing.map(Step::WriteTopicId));
        work.check_segments(run)?;
        work.finish(topic_id)
    }
}

/// Maximum number of segments to check at once, with their files open. All rebuilt indexes stay in memory until the
/// plan is applied: about 8 MB per GiB of records.
const CHECKED_AT_ONCE: usize = 16;

/// The state of the planning phase: the segments as they will be after recovery, and the steps to get there.
struct Recovery<S: Storage> {
    home: Home<S>,
    info: OpenInfo,
    // Whether compaction may have left gaps between segments after the recovery point.
    may_have_gaps: bool,
    segments: Vec<Segment<S::File>>,
    // Segments with missing indexes, or indexes of an invalid length.
    unindexed: Vec<Offset>,
    snapshots: Vec<Offset>,
    epochs: LeaderEpochs,
    epochs_known: bool,
    // The first segment whose transaction index must be rebuilt; so must those of all later segments.
    untold: Option<Offset>,
    // Checked segments that have no batches with a producer id.
    plain: Vec<Offset>,
    names_unsynced: bool,
    steps: Vec<Step>,
    report: RecoveryReport,
}

impl<S: Storage> Recovery<S> {
    fn new(home: Home<S>, info: OpenInfo, found: Found<S::File>) -> Result<Self, OpenError> {
        let path = home.dir.join(EPOCHS_FILE);
        let text = home.storage.read_small(&path).map_err(|e| disk(&path, e))?;
        let epochs =
            text.and_then(|text| LeaderEpochs::parse(&String::from_utf8_lossy(&text)).ok());
        let report = RecoveryReport { removed_files: found.left_over, ..RecoveryReport::default() };
        Ok(Self {
            home,
            may_have_gaps: info.config.compact,
            info,
            segments: found.segments,
            unindexed: found.unindexed,
            snapshots: found.snapshots,
            epochs_known: epochs.is_some(),
            untold: found.untold,
            plain: Vec::new(),
            epochs: epochs.unwrap_or_default(),
            names_unsynced: !found.steps.is_empty(),
            steps: found.steps,
            report,
        })
    }

    // Checks the segments that may have lost records, and those without an index.
    fn check_segments(
        &mut self,
        mut run: impl FnMut(&mut [SegmentCheck<S>]),
    ) -> Result<(), OpenError> {
        // The segment that ends at the recovery point may have been rolled since, with its indexes written but not
        // synced. Empty segments after it do not show where it ends.
        let after = self.segments.partition_point(|s| s.base() < self.info.recovery_point);
        let filled = self.segments.iter().rposition(|s| !s.is_empty()).unwrap_or(0);
        let unsafe_from =
            if self.info.clean { self.segments.len() } else { after.saturating_sub(1).min(filled) };
        if unsafe_from < self.segments.len() {
            // The epochs after this point are taken from the batches.
            let from = self.segments[unsafe_from].base();
            self.epochs.truncate_from_end(from);
            self.epochs_known |= unsafe_from == 0;
            let filled = self.segments.iter().skip(unsafe_from).find(|s| !s.is_empty());
            self.untold = self.untold.into_iter().chain(filled.map(Segment::base)).min();
        }
        let mut index = 0;
        while index < self.segments.len() {
            index = self.check_some(index, unsafe_from, &mut run)?;
        }
        Ok(())
    }

    // Checks the next group of segments that need it; returns the index at which to continue.
    fn check_some(
        &mut self,
        from: usize,
        unsafe_from: usize,
        run: &mut impl FnMut(&mut [SegmentCheck<S>]),
    ) -> Result<usize, OpenError> {
        let needs_check = |index: &usize| {
            let segment = &self.segments[*index];
            // An empty last segment needs no check; on a large broker, most partitions have nothing else.
            let nothing = index + 1 == self.segments.len() && segment.is_empty();
            (unsafe_from <= *index && !nothing) || self.unindexed.contains(&segment.base())
        };
        let Some(first) = (from..self.segments.len()).find(needs_check) else {
            return Ok(self.segments.len());
        };
        let end =
            (first..self.segments.len()).take(CHECKED_AT_ONCE).take_while(needs_check).count()
                + first;
        let interval = self.info.config.index_interval_bytes;
        let mut checks: Vec<_> = self
            .segments
            .splice(first..end, [])
            .map(|segment| SegmentCheck::new(&self.home, segment, interval))
            .collect();
        run(&mut checks);
        let (segments, checked): (Vec<_>, Vec<_>) =
            checks.into_iter().map(SegmentCheck::finish).unzip();
        self.segments.splice(first..first, segments);
        for (index, checked) in (first..).zip(checked) {
            self.take_over(index, unsafe_from <= index, checked?)?;
            // Corruption was truncated, along with all later segments.
            if self.segments.len() < end {
                return Ok(self.segments.len());
            }
        }
        Ok(end)
    }

    fn take_over(
        &mut self,
        index: usize,
        unsynced: bool,
        checked: Checked,
    ) -> Result<(), OpenError> {
        let Self { home, segments, report, epochs, steps, .. } = self;
        let segment = &mut segments[index];
        let path = home.dir.join(file_name(segment.base(), LOG_SUFFIX));
        // For a segment that only lacks an index, the checkpointed epochs are valid, including newer ones.
        for (epoch, offset) in checked.epochs.into_iter().filter(|_| unsynced) {
            epochs.assign(epoch, offset);
        }
        report.checked_bytes += checked.position;
        report.rebuilt_segments += 1;
        if !checked.producers {
            self.plain.push(segment.base());
        }
        // Startup after the next clean shutdown will trust the indexes.
        segment.set_unsynced(true);
        self.names_unsynced = true;
        segment.complete_times(home).map_err(|source| disk(&path, source))?;
        steps.push(Step::WriteIndexes(segment.base()));
        let Checked { position, next, len, written, .. } = checked;
        let follows = self.segments.get(index + 1).map(Segment::base);
        let synced_to =
            follows.map_or(self.info.recovery_point, |base| base.min(self.info.recovery_point));
        match checked.damage {
            // The rest of the file is preallocated zeros that were never trimmed.
            Some(_) if written == position && next >= synced_to => {
                self.cut_off(index, position);
                self.check_gap(index, next, unsynced)
            }
            Some(error) => self.damaged(index, position, next, error, (len, written)),
            None => self.check_gap(index, next, unsynced),
        }
    }

    // Checks that the next segment begins where this one ends. Only compaction leaves gaps, and segments never overlap.
    // Compaction may have been disabled since, but it never touches offsets after the recovery point.
    fn check_gap(&mut self, index: usize, next: Offset, unsynced: bool) -> Result<(), OpenError> {
        let Some(base) = self.segments.get(index + 1).map(Segment::base) else { return Ok(()) };
        let compacted = self.may_have_gaps || base <= self.info.recovery_point;
        let fits = if compacted { next <= base } else { next == base };
        // An interrupted deletion may have left some segments behind.
        let deleted = base <= self.info.log_start;
        if !unsynced || fits || deleted {
            return Ok(());
        }
        let size = self.segments[index].size();
        let error = BatchError::Truncated { needed: 1, remaining: 0 };
        self.damaged(index, size, next, error, (size, size))
    }

    // Decides whether the corruption is a torn write, and plans to truncate it if so.
    fn damaged(
        &mut self,
        index: usize,
        position: u64,
        next: Offset,
        source: BatchError,
        (len, written): (u64, u64),
    ) -> Result<(), OpenError> {
        if !self.info.accept_damage
            && let Some(detail) = self.no_torn_tail(index, position, next, len)?
        {
            let segment = self.segments[index].base();
            return Err(OpenError::Corrupt { segment, position, detail, source });
        }
        let base = self.segments[index].base();
        for later in self.segments.split_off(index + 1).iter().rev() {
            self.steps.push(Step::SetAside(later.base()));
        }
        // The last batch may itself end in zeros, so quarantine some of them too.
        let kept = len.min(written + 4096);
        self.quarantine(base, position, kept);
        self.cut_off(index, position);
        Ok(())
    }

    fn cut_off(&mut self, index: usize, position: u64) {
        let segment = &mut self.segments[index];
        segment.set_unsynced(true);
        self.names_unsynced = true;
        self.steps.push(Step::Truncate { segment: segment.base(), to: position });
    }

    fn no_torn_tail(
        &mut self,
        index: usize,
        position: u64,
        next: Offset,
        len: u64,
    ) -> Result<Option<CorruptDetail>, OpenError> {
        if next < self.info.recovery_point {
            return Ok(Some(CorruptDetail::BeforeRecoveryPoint));
        }
        let dir = self.home.dir.clone();
        let fail = |source| disk(&dir, source);
        let file = self.segments[index].file(&self.home).map_err(fail)?;
        if find_batch_after(&*file, position + 1, len, next).map_err(fail)?.is_some() {
            return Ok(Some(CorruptDetail::BatchesFollow));
        }
        for later in self.segments.iter_mut().skip(index + 1) {
            let file = later.file(&self.home).map_err(fail)?;
            if find_batch_after(&*file, 0, later.size(), next).map_err(fail)?.is_some() {
                return Ok(Some(CorruptDetail::SegmentsFollow));
            }
        }
        Ok(None)
    }

    fn quarantine(&mut self, segment: Offset, from: u64, to: u64) {
        if from < to {
            self.steps.push(Step::Quarantine { segment, from, to });
        }
    }

    fn finish(mut self, topic_id: Option<TopicId>) -> Result<Plan<S>, OpenError> {
        let dir = self.home.dir.clone();
        let fail = |error| read_failed(&dir, error);
        let first = self.segments.first().map(Segment::base);
        let log_start = first.map_or(self.info.log_start, |first| first.max(self.info.log_start));
        let stopped_at = self.stopped_at();
        let mut end = match stopped_at {
            Some(end) => end,
            None => self.end().map_err(fail)?,
        };
        self.check_nothing_is_missing(end)?;
        self.report.ends_before = Some(self.info.recovery_point).filter(|point| end < *point);
        if self.segments.is_empty() || end < log_start {
            // All records are below the log start offset, so the log is fully truncated, as in Kafka. The records are
            // quarantined, because the checkpoint may belong to an earlier log with the same name.
            let gone = std::mem::take(&mut self.segments);
            self.steps.retain(|step| !matches!(step, Step::WriteIndexes(_)));
            self.steps.extend(gone.iter().map(|gone| Step::SetAside(gone.base())));
            self.steps.push(Step::CreateSegment(log_start));
            self.segments.push(Segment::new(log_start, self.info.now));
            (end, self.names_unsynced) = (log_start, true);
        }
        if !self.epochs_known {
            self.epochs = read_epochs(&self.home, &mut self.segments).map_err(fail)?;
        }
        self.epochs.truncate_from_end(end);
        self.epochs.truncate_from_start(log_start);
        let Self { home, info, mut segments, mut snapshots, epochs, mut steps, report, .. } = self;
        let stray = snapshots.iter().filter(|&&at| at > end);
        steps.extend(stray.map(|&at| Step::Remove(dir.join(file_name(at, SNAPSHOT_SUFFIX)))));
        snapshots.retain(|&at| at <= end);
        let limits = &info.config.decompress_limits;
        let replay = Replay { untold: self.untold, plain: &self.plain, end, limits };
        let producers =
            rebuild_producers(&home, &mut segments, &mut snapshots, replay).map_err(fail)?;
        if let Some(untold) = self.untold {
            let rebuilt = segments.iter().map(Segment::base).filter(|base| untold <= *base);
            steps.extend(rebuilt.map(Step::WriteIndexes));
        }
        let flushed = if info.clean { end } else { info.recovery_point.max(log_start).min(end) };
        segments.shrink_to_fit();
        // A clean shutdown does not write a log that was never used, so it may never have been
        // synced.
        let unsynced = !info.clean || (end == Offset::ZERO && segments.len() == 1);
        let parts = Parts {
            home,
            partition: info.partition,
            topic_id,
            config: info.config,
            segments,
            log_start,
            requested_start: info.log_start,
            end,
            flushed,
            epochs,
            producers,
            snapshots,
            names_unsynced: self.names_unsynced || unsynced,
            // The crash may have happened before the first flush.
            new: unsynced,
            closed_at: info.clean.then_some(end),
            end_unproven: stopped_at.is_some(),
        };
        Ok(Plan { steps, parts, report })
    }

    // After a clean shutdown everything up to the recovery point was synced. Otherwise the checks
    // have verified it.
    fn check_nothing_is_missing(&self, end: Offset) -> Result<(), OpenError> {
        let Some(active) = self.segments.last().filter(|_| self.info.clean) else { return Ok(()) };
        if self.info.accept_damage || self.info.recovery_point <= end {
            return Ok(());
        }
        let (segment, position) = (active.base(), active.size());
        let source = BatchError::Truncated { needed: 1, remaining: 0 };
        let detail = CorruptDetail::BeforeRecoveryPoint;
        Err(OpenError::Corrupt { segment, position, detail, source })
    }

    // The log end offset recorded by a clean shutdown, if the snapshot and the recovery point agree on it. No segment
    // is read in that case.
    fn stopped_at(&self) -> Option<Offset> {
        let end = self.info.recovery_point;
        let active = self.segments.last()?;
        let fits = if active.size() == 0 { active.base() == end } else { active.base() < end };
        (self.info.clean && fits && self.snapshots.last() == Some(&end)).then_some(end)
    }

    fn end(&mut self) -> Result<Offset, ReadError> {
        let Some(active) = self.segments.last_mut() else { return Ok(self.info.log_start) };
        let (segment, last) = (active.base(), active.last_batch(&self.home)?);
        match last {
            None => Ok(segment),
            Some(last) if last.header.base_offset < segment => {
                let source = BatchError::BaseOffset(last.header.base_offset.to_wire());
                Err(ReadError::Corrupt { segment, position: last.position, source })
            }
            Some(last) => Ok(last.header.next_offset()),
        }
    }
}

/// Reads the leader epochs from the headers of all batches.
pub(crate) fn read_epochs<S: Storage>(
    home: &Home<S>,
    segments: &mut [Segment<S::File>],
) -> Result<LeaderEpochs, ReadError> {
    let mut epochs = LeaderEpochs::default();
    for segment in segments.iter_mut().filter(|segment| segment.size() > 0) {
        let file = segment.file(home)?;
        let mut window = Window::default();
        let mut walk = HeaderWalk::new(file, segment.base(), 0, segment.size(), &mut window);
        while let Some(placed) = walk.next()? {
            if let Some(epoch) = placed.header.leader_epoch {
                epochs.assign(epoch, placed.header.base_offset);
            }
        }
    }
    Ok(epochs)
}

pub(crate) fn disk(path: &Path, source: io::Error) -> OpenError {
    OpenError::Disk { path: path.to_path_buf(), source }
}

fn read_failed(dir: &Path, error: ReadError) -> OpenError {
    match error {
        ReadError::Corrupt { segment, position, source } => OpenError::Corrupt {
            segment,
            position,
            // Segments that were not checked are before the recovery point.
            detail: CorruptDetail::BeforeRecoveryPoint,
            source,
        },
        ReadError::Disk(source) => disk(dir, source),
        other => disk(dir, io::Error::other(other)),
    }
}
