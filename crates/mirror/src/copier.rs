//! Copies one partition: decides what to request from the source's leader, and what to append.
//!
//! After every new connection, leader or error, the copier first asks for the source's offsets and then verifies that
//! the source still has the last mirrored batch. A mirror may hold the only copy of records that its source has lost, so
//! the copier then stops, and resumes only if that batch reappears.

mod copy;
mod progress;
mod verify;

use std::time::Duration;

use ottla_record::Batch;
use ottla_types::{LeaderEpoch, MonoTime, Now, Offset, Timestamp, WallTime};

use self::progress::Progress;
use crate::batches::SourceBatches;
use crate::status::{Stop, StopReason};

const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// How often a stopped partition checks whether its reason still holds.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long the source may lack the topic or its last records. A broker's metadata and a new leader's high watermark
/// lag for a moment.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// The settings of a partition's copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CopyRules {
    /// The time from which a partition without any earlier copy is copied; `None` for all its records.
    pub start: Option<Timestamp>,
    /// Whether the log keeps the records that the source has deleted.
    pub has_own_retention: bool,
    /// How long the source keeps tombstones and markers; `None` if it never removes them.
    pub delete_retention: Option<Duration>,
    /// Whether the copy continues although it may have missed tombstones or markers.
    pub allows_stale: bool,
    /// Whether the last batch may be only in remote storage.
    pub is_tiered: bool,
}

/// The offsets of the local log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LocalLog {
    /// The log start offset.
    pub start: Offset,
    /// The log end offset.
    pub end: Offset,
}

impl LocalLog {
    /// Creates the offsets.
    pub fn new(start: Offset, end: Offset) -> Self {
        Self { start, end }
    }

    fn has_records(self) -> bool {
        self.start < self.end
    }
}

/// What the source's metadata says about the partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SourceTopic {
    /// It exists, and has the expected topic id.
    Same,
    /// It exists, but the source has no topic ids.
    Unidentified,
    /// It has another topic id.
    Recreated,
    /// It does not exist.
    Missing,
}

/// The next request for the source's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SourceRequest {
    /// ListOffsets for both ends, and for this timestamp if there is one. See [`Copier::on_range`].
    Range(Option<Timestamp>),
    /// OffsetForLeaderEpoch. See [`Copier::on_epoch_end`].
    EpochEnd(LeaderEpoch),
    /// Fetch at this offset. See [`Copier::on_fetch`].
    Fetch(Offset),
}

/// The source's offsets.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct SourceRange {
    /// The log start offset.
    pub start: Offset,
    /// The high watermark. It must be requested before `at_timestamp`.
    pub end: Offset,
    /// The first offset at or after the requested timestamp, if there is one.
    pub at_timestamp: Option<Offset>,
    /// The source's current `delete.retention.ms`, if it is known to compact the topic.
    pub delete_retention: Option<Duration>,
}

/// A partition's part of a Fetch response.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct FetchResult {
    /// The source's high watermark.
    pub high_watermark: Offset,
    /// The source's log start offset.
    pub log_start: Offset,
    /// The records.
    pub records: SourceBatches,
}

/// A change to the local log. Report its outcome with [`Copier::on_appended`] or [`Copier::on_error`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Append {
    /// The offset at which the log must still end.
    pub end: Offset,
    /// If set, the log is first emptied, and continues at this later offset.
    pub restart_at: Option<Offset>,
    /// The batches.
    pub batches: Vec<Batch>,
    /// The offset before which records are deleted.
    pub log_start: Offset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Locating,
    /// Fetching the last mirrored batch again. The source's log starts at this offset.
    Verifying(Offset),
    /// That batch is gone, so its leader epoch is validated instead.
    /// If the source has a batch that could not be compared, an equal epoch proves nothing: a restored source reuses it.
    CheckingEpoch {
        source_start: Offset,
        is_conclusive: bool,
    },
    /// Fetching from this offset, which is after the log end offset if the records in between are skipped.
    Copying(Offset),
}

/// The state of one partition's copy.
#[derive(Clone, Debug)]
pub struct Copier {
    rules: CopyRules,
    phase: Phase,
    log: LocalLog,
    /// The connection and the source's leader epoch for which `phase` holds.
    route: Option<(u64, Option<LeaderEpoch>)>,
    /// The source's last known log start offset.
    source_start: Option<Offset>,
    /// The source's leader epoch of the record before this offset.
    last_epoch: Option<(LeaderEpoch, Offset)>,
    /// The offset after the last known batch, and its checksum.
    last_batch: Option<(Offset, u32)>,
    /// From the last [`SourceRange`]. The rules follow a change on the source only later.
    delete_retention: Option<Duration>,
    /// A shorter `delete.retention.ms`, and the time until which it may have been in force. The cleaner fixes a tombstone's
    /// deadline when it first sees it, so this applies until the log has everything that the source had at that time.
    earlier_retention: Option<(Duration, WallTime)>,
    /// Whether the stored checkpoint, if there is one, has been applied.
    is_restored: bool,
    /// Whether the source has shown the last mirrored batch since this copier was created.
    has_matched: bool,
    is_unverified: bool,
    stop: Option<Stop>,
    error: Option<String>,
    failures: u32,
    has_seen_corruption: bool,
    retry_at: MonoTime,
    /// Since when the source has lacked the partition, or the last mirrored offset.
    missing_since: Option<MonoTime>,
    shorter_since: Option<MonoTime>,
    /// The size of a batch that did not fit in a response.
    required_bytes: usize,
    progress: Progress,
}

impl Copier {
    /// Creates the copier of a partition whose first copy began at `since`.
    pub fn new(rules: CopyRules, since: WallTime) -> Self {
        Self {
            rules,
            phase: Phase::Locating,
            log: LocalLog::default(),
            route: None,
            source_start: None,
            last_epoch: None,
            last_batch: None,
            delete_retention: None,
            earlier_retention: None,
            is_restored: false,
            has_matched: false,
            is_unverified: false,
            stop: None,
            error: None,
            failures: 0,
            has_seen_corruption: false,
            retry_at: MonoTime::ZERO,
            missing_since: None,
            shorter_since: None,
            required_bytes: 0,
            progress: Progress::new(since),
        }
    }

    /// Applies changed settings.
    pub fn set_rules(&mut self, rules: CopyRules, now: WallTime) {
        let old = std::mem::replace(&mut self.rules, rules);

        if old.delete_retention != rules.delete_retention {
            self.keep_retention(old.delete_retention, now);
        }
        if old != rules {
            self.reset();
        }
    }

    /// Verifies the source again before anything more is appended. Call it when the log or the source may have changed
    /// unnoticed.
    pub fn reset(&mut self) {
        self.phase = Phase::Locating;
        self.route = None;
    }

    /// The next request on the connection with this unique id, to a leader in this epoch; `None` while the partition
    /// backs off.
    pub fn next_request(
        &mut self,
        connection: u64,
        source_epoch: Option<LeaderEpoch>,
        now: MonoTime,
    ) -> Option<SourceRequest> {
        if self.route.replace((connection, source_epoch)) != Some((connection, source_epoch)) {
            self.phase = Phase::Locating;
        }
        if now < self.retry_at {
            return None;
        }

        Some(match self.phase {
            Phase::Locating => SourceRequest::Range(self.rules.start),
            Phase::Verifying(_) => SourceRequest::Fetch(Offset(self.log.end.0 - 1)),
            Phase::CheckingEpoch { .. } => SourceRequest::EpochEnd(self.last_epoch?.0),
            Phase::Copying(from) => SourceRequest::Fetch(from),
        })
    }

    /// Whether a response on this connection is still expected. Ignore it otherwise.
    pub fn is_on(&self, connection: u64) -> bool {
        self.route.is_some_and(|(current, _)| current == connection)
    }

    /// Whether [`Self::on_fetch`] needs the last local batch.
    pub fn is_verifying(&self) -> bool {
        matches!(self.phase, Phase::Verifying(_))
    }

    /// Whether the log had all of the source's records at the last response.
    pub fn is_caught_up(&self) -> bool {
        self.progress.source_end.is_some_and(|(end, _)| end <= self.log.end)
    }

    /// The number of the source's offsets before `log_start`, unless the rules allow the log to start later. Read
    /// `log_start` first, because it follows the source's.
    pub fn offsets_missing_before(&self, log_start: Offset) -> u64 {
        if self.rules.has_own_retention || self.rules.start.is_some() {
            return 0;
        }
        self.source_start.map_or(0, |start| log_start.0.saturating_sub(start.0))
    }

    /// The size of a batch that the source has cut off; 0 if there was none.
    pub fn required_bytes(&self) -> usize {
        self.required_bytes
    }

    /// Why the partition has stopped.
    pub fn stop(&self) -> Option<&Stop> {
        self.stop.as_ref()
    }

    /// Handles the source's metadata, and returns whether the partition may be fetched.
    pub fn on_metadata(&mut self, topic: SourceTopic, now: Now) -> bool {
        if topic != SourceTopic::Missing {
            self.missing_since = None;
        }

        match topic {
            SourceTopic::Same => {
                self.stop
                    .take_if(|it| matches!(it.reason, StopReason::Deleted | StopReason::Recreated));
                return true;
            }
            SourceTopic::Unidentified => return true,
            SourceTopic::Recreated => {
                let detail = "the source's topic has another id: it was deleted and recreated";
                self.halt(StopReason::Recreated, detail.to_owned(), now.mono);
            }
            SourceTopic::Missing => {
                let detail = "the partition does not exist on the source";
                if now.mono.since(*self.missing_since.get_or_insert(now.mono)) < GRACE_PERIOD {
                    self.on_error(detail.to_owned(), now.mono);
                } else {
                    self.halt(StopReason::Deleted, detail.to_owned(), now.mono);
                }
            }
        }
        false
    }

    /// Handles a failed request or append. The partition backs off, and then verifies the source again.
    pub fn on_error(&mut self, error: String, now: MonoTime) {
        let backoff = BACKOFF_MIN.saturating_mul(1 << self.failures.min(8)).min(BACKOFF_MAX);

        self.failures = self.failures.saturating_add(1);
        self.retry_at = now.after(if self.stop.is_some() { RECHECK_INTERVAL } else { backoff });
        self.error = Some(error);
        self.reset();
    }

    /// Handles a batch that cannot be appended. It is fetched once more before the partition stops.
    pub fn on_corruption(&mut self, reason: &str, now: MonoTime) {
        let detail =
            format!("the source's batch at or after offset {} is corrupt: {reason}", self.log.end);

        if std::mem::replace(&mut self.has_seen_corruption, true) {
            self.halt(StopReason::Corrupt, detail, now);
        } else {
            self.on_error(detail, now);
        }
    }

    fn halt(&mut self, reason: StopReason, detail: String, now: MonoTime) {
        // A recreated topic explains any other reason, and a changed history must not be forgotten.
        let keeps_reason = reason != StopReason::Recreated
            && self.stop.as_ref().is_some_and(|it| it.reason.is_changed_history());
        if !keeps_reason {
            self.stop = Some(Stop { reason, detail });
        }

        self.error = None;
        self.retry_at = now.after(RECHECK_INTERVAL);
        self.reset();
    }

    /// How far the partition may fall behind before a gap stops it.
    fn stale_after(&self) -> Option<Duration> {
        if self.rules.allows_stale { None } else { self.shortest_retention() }
    }

    fn shortest_retention(&self) -> Option<Duration> {
        let all = [self.rules.delete_retention, self.delete_retention, self.earlier_retention()];
        all.into_iter().flatten().min()
    }

    fn earlier_retention(&self) -> Option<Duration> {
        let (retention, until) = self.earlier_retention?;
        (self.progress.complete_at() < until).then_some(retention)
    }

    /// Remembers a retention that may have been in force until `now`.
    fn keep_retention(&mut self, retention: Option<Duration>, now: WallTime) {
        let Some(retention) = retention else { return };

        let shortest = self.earlier_retention().map_or(retention, |it| it.min(retention));
        self.earlier_retention = Some((shortest, now));
    }

    fn has_changed_history(&self) -> bool {
        self.stop.as_ref().is_some_and(|it| it.reason.is_changed_history())
    }

    fn wait_for_checkpoint(&mut self, now: MonoTime) {
        self.on_error("waiting for the partition's checkpoint in __ottla_mirrors".to_owned(), now);
    }
}

#[cfg(test)]
mod tests;
