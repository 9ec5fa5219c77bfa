//! Decides what one replica copies and deletes, and where its log starts.
//!
//! Kafka's records carry no leader epoch of their writer, so nothing stops a deposed leader from writing them. Every
//! deletion is therefore one that stays right under any later leader, and a stale catalog only causes a duplicate copy.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use ottla_log::{ClosedSegment, ExportJob, LogError, Storage};
use ottla_replica::Replica;
use ottla_types::{LeaderEpoch, MonoTime, Now, Offset, Uuid, WallTime};

use crate::segment::{RemoteSegment, SegmentState};
use crate::segments::{Extent, PartitionSegments};
use crate::view::{LeaderView, LogView, ReplicaView};

/// The maximum number of segments in one deletion. Their objects fit in one request of S3.
const DELETIONS_MAX: usize = 300;

type EpochStart = (LeaderEpoch, Offset);

/// How a topic uses remote storage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mode {
    /// `remote.storage.enable=true`.
    Enabled,
    /// `remote.log.copy.disable=true`: existing remote segments are read and expire.
    CopyDisabled,
    /// `ottla.tier.source` is set: the topic imports another cluster's segments, and accepts no records.
    ReadOnly,
    /// `remote.storage.enable=false`: any remaining remote segments are deleted.
    #[default]
    Disabled,
}

/// The settings that a [`Planner`] applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Policy {
    /// How the topic uses remote storage.
    pub mode: Mode,
    /// `retention.ms`; `None` for no limit.
    pub retention: Option<Duration>,
    /// `retention.bytes`; `None` for no limit.
    pub retention_bytes: Option<u64>,
    /// A segment is copied once its last write is this old, or `copy_lag_bytes` follow it. With neither limit, it is
    /// copied immediately.
    pub copy_lag: Option<Duration>,
    /// See `copy_lag`.
    pub copy_lag_bytes: Option<u64>,
    /// How long an unneeded segment is kept for reads that are in progress.
    pub delete_delay: Duration,
    /// How long an unneeded, unfinished copy is kept, because a request of its upload may still complete.
    pub upload_timeout: Duration,
    /// How long a segment is kept whose records an unclean election has discarded. The election may be undone, for
    /// example if the only replica was started with an empty disk.
    pub discard_delay: Duration,
    /// Whether no further deletion may start, because nothing shows that an operator wants it.
    pub holds_segments: bool,
    /// Local retention stops at this offset, because this broker has not found the later copies in its store. With `None`,
    /// it relies on the catalog.
    pub copies_found_to: Option<Offset>,
}

/// A replica's state, for metrics and tools.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierStats {
    /// The number of remote segments in any state.
    pub segments: u64,
    /// The size of the finished remote segments, including their overlaps.
    pub bytes: u64,
    /// The size of the local segments.
    pub local_bytes: u64,
    /// The size of the local segments without a copy, including the active one.
    pub only_local_bytes: u64,
    /// The number of closed local segments without a copy.
    pub copy_lag_segments: u64,
    /// Their size.
    pub copy_lag_bytes: u64,
    /// The time of the last write to the oldest of them.
    pub oldest_uncopied: Option<WallTime>,
    /// The number of remote segments that are waiting for their deletion.
    pub delete_lag_segments: u64,
    /// Their size.
    pub delete_lag_bytes: u64,
    /// The number of offsets in the log that are neither local nor in a remote segment.
    pub missing_offsets: u64,
}

/// What to do next. Each part is repeated in later plans until it is done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Plan {
    /// The new log start offset.
    pub log_start: Option<Offset>,
    /// The base offset of the local segment to [copy](crate::copy_segment).
    pub copy: Option<Offset>,
    /// If that copy fills a gap: the finished segment with the log's next records, which it may
    /// [displace](RemoteSegment::displaces).
    pub after_copy: Option<RemoteSegment>,
    /// The segments to [delete](crate::delete_segments).
    pub delete: Vec<RemoteSegment>,
    /// When the plan changes even if the replica and the catalog do not, apart from retention by time.
    pub next_change: Option<MonoTime>,
    /// The replica's state.
    pub stats: TierStats,
    /// The first copy of local records from [`Policy::copies_found_to`] on.
    pub next_copy: Option<RemoteSegment>,
    /// The offset up to which the catalog has copies of the local log, if that is known.
    pub copied_to: Option<Offset>,
    /// Where the finished segments start, if that is below the log start offset.
    earlier_start: Option<Offset>,
    /// Whether those segments were held while tiering was off, and reach the log start offset without a gap.
    has_held_records: bool,
    leader_epoch: Option<LeaderEpoch>,
    /// The local offsets that have a copy, and the leader epoch of the last one.
    copied: (Range<Offset>, Option<LeaderEpoch>),
    /// Leader epochs that the log has lost, and the first one that it had when they were derived.
    lost_epochs: (Vec<EpochStart>, Option<EpochStart>),
}

impl Plan {
    /// Applies the parts that change the replica, as far as they still hold, and returns whether the log start offset
    /// has changed.
    ///
    /// # Errors
    /// The log has failed.
    pub fn apply<S: Storage>(&self, replica: &mut Replica<S>) -> Result<bool, LogError> {
        let log = replica.log_mut();
        if !log.is_tiered() {
            return Ok(false);
        }

        if self
            .earlier_start
            .is_some_and(|start| log.restore_start_before_tiering(start, self.has_held_records))
        {
            return Ok(true);
        }

        if log.leader_epochs().first() == self.lost_epochs.1.as_ref() {
            log.prepend_leader_epochs(&self.lost_epochs.0);
        }
        log.set_copied(self.copied.0.clone(), self.copied.1);

        let before = log.log_start_offset();
        let epoch = replica.leader().map(|leader| leader.epoch());
        match self.log_start {
            Some(start) if epoch == self.leader_epoch => {
                Ok(before < replica.delete_records(start.min(replica.high_watermark()))?)
            }
            _ => Ok(false),
        }
    }

    /// Prepares the planned copy; `None` if the replica has changed so that it is no longer allowed.
    ///
    /// # Errors
    /// The disk failed.
    pub fn prepare_copy<S: Storage>(
        &self,
        replica: &mut Replica<S>,
    ) -> Result<Option<ExportJob<S>>, LogError> {
        let stable_to = replica.last_stable_offset();
        let epoch = replica.leader().map(|it| it.epoch());
        let log = replica.log_mut();
        let planned = log.closed_segments().find(|it| Some(it.offsets.start) == self.copy);
        match planned.filter(|it| {
            it.offsets.end <= stable_to && epoch == self.leader_epoch && log.is_tiered()
        }) {
            Some(segment) => log.prepare_export(segment.offsets.start),
            None => Ok(None),
        }
    }
}

/// Plans for one partition. Use it only with a catalog that has caught up with the metadata topic.
#[derive(Clone, Debug, Default)]
pub struct Planner {
    leader_epoch: Option<LeaderEpoch>,
    /// When each segment was first found to be unneeded, in this leader epoch.
    unneeded_since: BTreeMap<Uuid, MonoTime>,
    /// Whether the last plan was made with [`Mode::Disabled`].
    was_disabled: bool,
    /// Whether the last plan with [`Mode::Disabled`] held the segments.
    was_held: bool,
    /// Until then, a deletion that started while tiering was disabled may still be committed, so no copy is relied on.
    settled_at: MonoTime,
}

impl Planner {
    /// Plans for a replica, whether it is the leader or not.
    pub fn plan(
        &mut self,
        view: &ReplicaView,
        segments: &PartitionSegments,
        policy: &Policy,
        now: Now,
    ) -> Plan {
        let log = &view.log;
        self.track_epoch_and_mode(view.leader_epoch(), policy, now.mono);
        if policy.mode == Mode::Disabled {
            return self.plan_while_disabled(segments, policy, now.mono);
        }

        let lost_epochs = lost_epochs(log, segments);
        if !lost_epochs.is_empty() {
            return Plan { lost_epochs: (lost_epochs, log.lineage.first()), ..Plan::default() };
        }

        let delay = |segment: &RemoteSegment| deletion_delay(segment, view, segments, policy);
        let mut plan = self.plan_deletions(segments, delay, policy, now.mono);
        self.plan_earlier_start(&mut plan, log, segments);

        let copied_to = segments.covered_to(log.local_start, &log.lineage, Offset(u64::MAX));
        plan.copied_to = Some(copied_to);
        self.plan_local_retention(&mut plan, log, segments, copied_to, policy, now.mono);

        let extents = segments.extents(log.log_start, &log.lineage);
        let extents: Vec<_> = extents.take_while(|it| it.offsets.start < copied_to).collect();
        let gaps = gaps(log, &extents);
        let copied = view.closed.iter().filter(|it| it.offsets.end <= copied_to);
        plan.stats.missing_offsets = gaps.iter().map(|gap| gap.end.since(gap.start)).sum();
        plan.stats.only_local_bytes = view.local_bytes - copied.map(|it| it.bytes).sum::<u64>();
        plan.stats.local_bytes = view.local_bytes;

        let Some(leader) = view.leader else { return plan };
        plan.leader_epoch = view.leader_epoch();

        let mut log_start = start_after_gaps(log, &gaps, segments);
        // A read-only topic follows the retention of its source, which may have been raised.
        if policy.mode != Mode::ReadOnly {
            log_start = log_start.max(start_by_age(&extents, policy, now.wall));
            log_start = log_start.max(start_by_size(view, &extents, copied_to, policy));
        }
        plan.log_start = log_start.filter(|start| log.log_start < *start);

        if policy.mode == Mode::Enabled {
            plan_copy(&mut plan, view, copied_to, &leader, policy, now);
        }

        // The planned copy must not displace the remote segment that follows it.
        let planned = view.closed.iter().find(|it| Some(it.offsets.start) == plan.copy);
        let next = planned.and_then(|it| segments.locate(it.offsets.end, &log.lineage));
        plan.after_copy = next.filter(Extent::is_complete).map(|it| it.segment.clone());

        plan
    }

    /// Restarts the delays that depend on the leader epoch, or on when tiering was last disabled.
    fn track_epoch_and_mode(
        &mut self,
        leader_epoch: Option<LeaderEpoch>,
        policy: &Policy,
        now: MonoTime,
    ) {
        if self.leader_epoch != leader_epoch {
            self.leader_epoch = leader_epoch;
            self.unneeded_since.clear();
        }

        if self.was_disabled {
            self.settled_at = now.after(policy.upload_timeout);
        }
        self.was_disabled = policy.mode == Mode::Disabled;
    }

    /// The leader deletes all segments, except those that a later leader has copied. While [`Policy::holds_segments`]
    /// is set, it only completes the deletions that have already started.
    fn plan_while_disabled(
        &mut self,
        segments: &PartitionSegments,
        policy: &Policy,
        now: MonoTime,
    ) -> Plan {
        self.was_held = policy.holds_segments;

        let leader_epoch = self.leader_epoch;
        let delay = |segment: &RemoteSegment| {
            let is_own = leader_epoch.is_some() && segment.last_epoch() <= leader_epoch;
            is_own.then_some(policy.delete_delay)
        };
        self.plan_deletions(segments, delay, policy, now)
    }

    /// Sets [`Plan::earlier_start`] and [`Plan::has_held_records`].
    fn plan_earlier_start(&mut self, plan: &mut Plan, log: &LogView, segments: &PartitionSegments) {
        let first = segments.iter().find(|it| it.is_finished()).map(|it| it.offsets.start);
        plan.earlier_start = first.filter(|first| *first < log.log_start);

        if std::mem::take(&mut self.was_held)
            && let Some(first) = first
        {
            plan.has_held_records = log.log_start <= contiguous_end(segments, first);
        }
    }

    /// Sets the copies that local retention may rely on, and the next one for this broker to look for in its store.
    fn plan_local_retention(
        &self,
        plan: &mut Plan,
        log: &LogView,
        segments: &PartitionSegments,
        copied_to: Offset,
        policy: &Policy,
        now: MonoTime,
    ) {
        let found_to = policy.copies_found_to.map(|it| it.max(log.local_start).min(copied_to));
        if self.settled_at <= now {
            let usable_to = found_to.unwrap_or(copied_to);
            let last_offset = usable_to.0.checked_sub(1).map(Offset);
            let last_epoch = last_offset.and_then(|last| log.lineage.epoch_at(last));
            plan.copied = (log.local_start..usable_to, last_epoch);
        }

        let next_copy = segments.locate(found_to.unwrap_or(log.local_start), &log.lineage);
        plan.next_copy = next_copy.filter(Extent::is_complete).map(|it| it.segment.clone());
    }

    /// Plans the deletion of all segments of a deleted topic's partition.
    pub fn plan_for_deleted_topic(
        &mut self,
        segments: &PartitionSegments,
        policy: &Policy,
        now: MonoTime,
    ) -> Plan {
        self.plan_deletions(segments, |_| Some(policy.delete_delay), policy, now)
    }

    /// `delay` returns how long an unneeded segment is kept, and `None` for one that is needed.
    fn plan_deletions(
        &mut self,
        segments: &PartitionSegments,
        delay: impl Fn(&RemoteSegment) -> Option<Duration>,
        policy: &Policy,
        now: MonoTime,
    ) -> Plan {
        let mut plan = Plan::default();
        // The map is refilled below, so that a segment that is gone, held or needed again loses its time.
        let previously_unneeded = std::mem::take(&mut self.unneeded_since);
        for segment in segments.iter() {
            plan.stats.segments += 1;
            plan.stats.bytes += if segment.is_finished() { segment.bytes.into() } else { 0 };

            let Some(delay) = delay(segment) else { continue };
            let is_held = policy.holds_segments && segment.state < SegmentState::DeleteStarted;
            if is_held {
                continue;
            }

            plan.stats.delete_lag_segments += 1;
            plan.stats.delete_lag_bytes += u64::from(segment.bytes);
            let since = previously_unneeded.get(&segment.id).copied().unwrap_or(now);
            self.unneeded_since.insert(segment.id, since);

            let due = since.after(match segment.state {
                SegmentState::CopyStarted => delay.max(policy.upload_timeout),
                SegmentState::CopyFinished => delay,
                SegmentState::DeleteStarted | SegmentState::DeleteFinished => Duration::ZERO,
            });
            if now < due {
                plan.next_change = Some(plan.next_change.map_or(due, |other| other.min(due)));
            } else if plan.delete.len() < DELETIONS_MAX {
                plan.delete.push(segment.clone());
            }
        }
        plan
    }
}

/// How long an unneeded segment is kept. `None` if it is needed, or if this replica is not the leader.
fn deletion_delay(
    segment: &RemoteSegment,
    view: &ReplicaView,
    segments: &PartitionSegments,
    policy: &Policy,
) -> Option<Duration> {
    let leader = view.leader?;
    if !is_unneeded(segment, &view.log, &leader, segments) {
        return None;
    }

    let is_discarded = segment.is_finished() && leader.isr_log_start < segment.offsets.end;
    if is_discarded {
        Some(policy.delete_delay.max(policy.discard_delay))
    } else {
        Some(policy.delete_delay)
    }
}

/// Where the finished segments from `start` on have their first gap, in any lineage.
pub(crate) fn contiguous_end(segments: &PartitionSegments, start: Offset) -> Offset {
    let finished = segments.iter().filter(|it| it.is_finished());
    finished.fold(start, |end, it| if it.offsets.contains(&end) { it.offsets.end } else { end })
}

/// The leader epochs that the log lacks, because its checkpoint file was lost or its first offsets have no records.
fn lost_epochs(log: &LogView, segments: &PartitionSegments) -> Vec<(LeaderEpoch, Offset)> {
    let found = segments.epochs_before(&log.lineage, log.log_start);
    match log.lineage.first() {
        Some((epoch, start)) if found.is_empty() && log.local_start < start => {
            vec![(epoch, log.local_start)]
        }
        _ => found,
    }
}

/// Whether no replica needs the segment, now or under any later leader.
fn is_unneeded(
    segment: &RemoteSegment,
    log: &LogView,
    leader: &LeaderView,
    segments: &PartitionSegments,
) -> bool {
    if segment.state == SegmentState::DeleteStarted {
        return true;
    }

    // Only a later leader can have copied such a segment, and this one does not know its log.
    if Some(leader.epoch) < segment.last_epoch() {
        return false;
    }
    if segment.offsets.end <= leader.isr_log_start {
        return true;
    }

    let common = log.lineage.common_offsets(segment);
    // In Kafka's catalog, a finished segment replaces the earlier ones with its start offset, even after its deletion.
    if segment.is_finished() && !common.is_empty() {
        return false;
    }

    // A replica outside the ISR may still have discarded records, and win another unclean election.
    let is_discarded = || leader.is_fully_replicated && log.lineage.contradicts(segment);
    let is_unused = common.end == segment.offsets.end && !common.is_empty() || is_discarded();

    // An unfinished copy may still finish just before its deletion starts, and other replicas would rely on it at once.
    // So other segments must hold everything that it shares with this log.
    let from = segment.offsets.start.max(leader.isr_log_start);
    let is_replaced = || common.end <= segments.covered_to(from, &log.lineage, common.end);
    is_unused && (is_replaced() || common.is_empty() && log.lineage.start() <= from)
}

/// The offsets in the log that are neither local nor in a remote segment.
fn gaps(log: &LogView, extents: &[Extent<'_>]) -> Vec<Range<Offset>> {
    let ends = [log.log_start].into_iter().chain(extents.iter().map(|it| it.offsets.end));
    let starts = extents.iter().map(|it| it.offsets.start).chain([log.local_start]);
    ends.zip(starts)
        .map(|(from, to)| from..to.min(log.local_start))
        .filter(|gap| !gap.is_empty())
        .collect()
}

/// Moves the log start offset past a gap only on evidence that its records were deleted on purpose. Otherwise the
/// metadata may be missing, and the gap stays an error.
fn start_after_gaps(
    log: &LogView,
    gaps: &[Range<Offset>],
    segments: &PartitionSegments,
) -> Option<Offset> {
    // An earlier leader has applied retention while this replica was out of sync.
    let deleted = gaps.iter().map(|gap| gap.end).filter(|end| *end <= segments.deleted_to()).max();
    if log.has_lost_epochs {
        return deleted;
    }

    // A log keeps its epochs back to its start, and the catalog has no earlier ones. So the start was raised, and its
    // checkpoint is outdated: after a crash, or because tiering was enabled while the broker was down.
    let known_from = log.lineage.start().min(log.local_start);
    deleted.max(Some(known_from))
}

fn start_by_age(extents: &[Extent<'_>], policy: &Policy, now: WallTime) -> Option<Offset> {
    let oldest = now.minus(policy.retention?).timestamp();
    let expired = extents.iter().take_while(|it| it.segment.max_timestamp < oldest);
    expired.last().map(|it| it.offsets.end)
}

/// The last segment boundary after which at least `retention.bytes` remain. The size of a part of a segment is unknown
/// and counts as zero, so that overlaps can only delay a deletion.
fn start_by_size(
    view: &ReplicaView,
    extents: &[Extent<'_>],
    copied_to: Offset,
    policy: &Policy,
) -> Option<Offset> {
    let limit = policy.retention_bytes?;
    let overlapping = view.closed.iter().filter(|it| it.offsets.start < copied_to);
    let mut remaining = view.local_bytes - overlapping.map(|it| it.bytes).sum::<u64>();
    // The active segment overlaps a copy if an earlier leader has rolled before this replica did.
    if view.closed.last().map_or(view.log.local_start, |last| last.offsets.end) < copied_to {
        remaining = 0;
    }
    for extent in extents.iter().rev() {
        if limit <= remaining {
            return Some(extent.offsets.end);
        }
        if extent.offsets == extent.segment.offsets {
            remaining += u64::from(extent.segment.bytes);
        }
    }
    None
}

fn plan_copy(
    plan: &mut Plan,
    view: &ReplicaView,
    copied_to: Offset,
    leader: &LeaderView,
    policy: &Policy,
    now: Now,
) {
    let is_copied = |it: &ClosedSegment| it.offsets.end <= copied_to;
    let (copied, uncopied) = view.closed.split_at(view.closed.partition_point(is_copied));
    plan.stats.copy_lag_segments = uncopied.len() as u64;
    plan.stats.copy_lag_bytes = uncopied.iter().map(|it| it.bytes).sum();
    plan.stats.oldest_uncopied = uncopied.first().map(|it| it.modified);

    let Some(next) = uncopied.first().filter(|it| it.offsets.end <= leader.stable_to) else {
        return;
    };

    let newer_bytes = view.local_bytes - next.bytes - copied.iter().map(|it| it.bytes).sum::<u64>();
    let is_due = match (policy.copy_lag, policy.copy_lag_bytes) {
        (None, None) => true,
        (age, bytes) => {
            age.is_some_and(|age| age.is_zero() || next.modified.plus(age) <= now.wall)
                || bytes.is_some_and(|bytes| bytes <= newer_bytes)
        }
    };
    plan.copy = is_due.then_some(next.offsets.start);
}
