//! The kinds of jobs, and the life cycle and backoff of one job.

use ottla_types::MonoTime;

use super::SchedulerConfig;
use crate::jobs::JobError;

/// What a job does. A partition runs at most one job of each kind at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum JobKind {
    /// Copies the local segment at [`Plan::copy`](crate::Plan::copy).
    Copy,
    /// Deletes the remote segments in [`Plan::delete`](crate::Plan::delete).
    Deletion,
    /// [Imports](crate::Import) the segments of a read-only topic's source.
    Import,
    /// Looks for [`Plan::next_copy`](crate::Plan::next_copy) in this broker's store.
    CopyCheck,
}

impl JobKind {
    /// All kinds, in the order in which their queues are served.
    pub const ALL: &[Self] = &[Self::Copy, Self::Deletion, Self::Import, Self::CopyCheck];

    /// A copy check only reads, so it is never cancelled.
    pub(super) const CANCELLABLE: [Self; 3] = [Self::Copy, Self::Deletion, Self::Import];
}

/// How a job has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The job has completed.
    Succeeded,
    /// The local segment of a copy cannot be read, or is corrupt.
    Unreadable,
    /// A request to the object store failed.
    StoreFailed,
    /// The store lacks a segment that the catalog has.
    NotFound,
    /// Failed for another reason, or was cancelled.
    Failed,
}

impl Outcome {
    /// Classifies the result of a copy or a deletion.
    pub fn of<T>(result: &Result<T, JobError>) -> Self {
        match result {
            Ok(_) => Self::Succeeded,
            Err(JobError::Local(_)) => Self::Unreadable,
            Err(JobError::Store(_)) => Self::StoreFailed,
            Err(_) => Self::Failed,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum JobState {
    #[default]
    Idle,
    Running,
    /// Cancelled, but it may still write until it has ended.
    Cancelling,
}

/// One kind of job of one partition.
#[derive(Debug, Default)]
pub(super) struct JobSlot {
    state: JobState,
    consecutive_failures: u32,
    retry_at: MonoTime,
}

impl JobSlot {
    pub(super) fn is_running(&self) -> bool {
        self.state != JobState::Idle
    }

    pub(super) fn may_start(&self, now: MonoTime) -> bool {
        self.state == JobState::Idle && self.retry_at <= now
    }

    /// The end of the backoff, if the last job has failed.
    pub(super) fn retry_time(&self) -> Option<MonoTime> {
        (self.consecutive_failures > 0).then_some(self.retry_at)
    }

    pub(super) fn start(&mut self) {
        self.state = JobState::Running;
    }

    /// Returns whether there is a job to stop.
    pub(super) fn cancel(&mut self) -> bool {
        if self.state != JobState::Running {
            return false;
        }

        self.state = JobState::Cancelling;
        true
    }

    pub(super) fn finish(
        &mut self,
        outcome: Outcome,
        config: &SchedulerConfig,
        now: MonoTime,
        random_byte: impl FnOnce() -> u8,
    ) {
        let was_cancelled = self.state == JobState::Cancelling;
        self.state = JobState::Idle;
        if outcome == Outcome::Succeeded || was_cancelled {
            self.consecutive_failures = 0;
            return;
        }

        let factor = 1 << self.consecutive_failures.min(20);
        let backoff = config.retry_backoff.saturating_mul(factor).min(config.retry_backoff_max);
        // Jitter shortens the backoff by less than half.
        let jitter = f64::from(random_byte()) / 512.0;

        self.retry_at = now.after(backoff.mul_f64(1.0 - jitter));
        self.consecutive_failures += 1;
    }
}

/// The jobs of one partition.
#[derive(Debug, Default)]
pub(super) struct JobSlots {
    copy: JobSlot,
    deletion: JobSlot,
    import: JobSlot,
    copy_check: JobSlot,
}

impl JobSlots {
    pub(super) fn get(&self, kind: JobKind) -> &JobSlot {
        match kind {
            JobKind::Copy => &self.copy,
            JobKind::Deletion => &self.deletion,
            JobKind::Import => &self.import,
            JobKind::CopyCheck => &self.copy_check,
        }
    }

    pub(super) fn get_mut(&mut self, kind: JobKind) -> &mut JobSlot {
        match kind {
            JobKind::Copy => &mut self.copy,
            JobKind::Deletion => &mut self.deletion,
            JobKind::Import => &mut self.import,
            JobKind::CopyCheck => &mut self.copy_check,
        }
    }

    /// Cancels the jobs of these kinds, and returns those that must be stopped.
    pub(super) fn cancel(&mut self, kinds: &[JobKind]) -> Vec<JobKind> {
        let mut cancelled = Vec::new();
        for &kind in kinds {
            if self.get_mut(kind).cancel() {
                cancelled.push(kind);
            }
        }
        cancelled
    }
}
