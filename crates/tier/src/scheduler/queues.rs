//! Orders the ready jobs of all partitions, and limits how many run at once.

use std::collections::{BTreeMap, BTreeSet};

use ottla_types::{MonoTime, TopicId};

use super::SchedulerConfig;
use super::job::{JobKind, Outcome};
use super::outage::Outage;
use super::partition::{PartitionState, Priority};
use crate::segment::PartitionId;

/// The maximum number of concurrent imports.
const IMPORTS_MAX: u32 = 16;

/// The maximum number of concurrent copy checks.
const COPY_CHECKS_MAX: u32 = 64;

/// A broker's queues, one for each kind of job.
#[derive(Debug, Default)]
pub struct JobQueues {
    queues: BTreeMap<JobKind, JobQueue>,
    outage: Outage,
    blocked_copies: u32,
}

#[derive(Debug, Default)]
struct JobQueue {
    ready: BTreeSet<ReadyJob>,
    running: u32,
}

/// The order of the fields is the order of the queue.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ReadyJob {
    failures: Failures,
    priority: Priority,
    partition: PartitionId,
}

/// Jobs without a failure come first, and the others take turns, so that failing jobs starve no others.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Failures {
    topic_failed_at: Option<MonoTime>,
    partition_retry_at: Option<MonoTime>,
}

impl JobQueues {
    /// Forgets the queued jobs, but not the running ones.
    pub fn clear(&mut self) {
        for queue in self.queues.values_mut() {
            queue.ready.clear();
        }
    }

    /// Queues a partition's [ready](PartitionState::is_ready) jobs.
    pub fn enqueue(
        &mut self,
        partition: PartitionId,
        state: &PartitionState,
        is_disk_hung: bool,
        now: MonoTime,
    ) {
        let (topic, _) = partition;
        for &kind in JobKind::ALL {
            let Some(priority) = state.priority(kind, is_disk_hung, now) else { continue };

            let partition_retry_at = state.retry_time(kind);
            let failures = match kind {
                JobKind::Copy => {
                    Failures { topic_failed_at: self.outage.failed_at(topic), partition_retry_at }
                }
                JobKind::Deletion | JobKind::Import | JobKind::CopyCheck => {
                    Failures { partition_retry_at, ..Failures::default() }
                }
            };

            let queue = self.queues.entry(kind).or_default();
            queue.ready.insert(ReadyJob { failures, priority, partition });
        }
    }

    /// Takes the next partition from a queue; `None` if it is empty, or too many jobs are running. The entry may be
    /// outdated, so check the partition again before its job starts.
    pub fn pop(
        &mut self,
        kind: JobKind,
        config: &SchedulerConfig,
        now: MonoTime,
    ) -> Option<PartitionId> {
        let limit = match kind {
            JobKind::Copy => config.copies_max,
            JobKind::Deletion => config.deletions_max,
            JobKind::Import => IMPORTS_MAX,
            JobKind::CopyCheck => COPY_CHECKS_MAX,
        };
        let blocked = if kind == JobKind::Copy { self.blocked_copies } else { 0 };

        let queue = self.queues.get_mut(&kind)?;
        let active = queue.running.saturating_sub(blocked);
        if active >= limit {
            return None;
        }

        // A copy that an outage holds back leaves the queue, until its partition is queued again.
        while let Some(ReadyJob { partition, .. }) = queue.ready.pop_first() {
            let (topic, _) = partition;
            if kind != JobKind::Copy || active < self.outage.copies_max(topic, limit, now) {
                return Some(partition);
            }
        }
        None
    }

    /// Counts a job towards the limit of its kind.
    pub fn on_job_started(&mut self, kind: JobKind) {
        self.queues.entry(kind).or_default().running += 1;
    }

    /// Records the end of a job that has [started](Self::on_job_started).
    pub fn on_job_ended(
        &mut self,
        topic: TopicId,
        kind: JobKind,
        outcome: Outcome,
        config: &SchedulerConfig,
        now: MonoTime,
    ) {
        self.queues.entry(kind).or_default().running -= 1;

        if kind == JobKind::Copy {
            self.outage.record(topic, outcome, now, config.retry_backoff_max);
        }
    }

    /// Sets the number of running copies from hung disks. They cannot be cancelled, and must leave their slots to others.
    pub fn set_blocked_copies(&mut self, count: usize) {
        self.blocked_copies = count.try_into().unwrap_or(u32::MAX);
    }

    /// Forgets the failures of deleted topics.
    pub fn retain_topics(&mut self, exists: impl Fn(TopicId) -> bool) {
        self.outage.retain_topics(exists);
    }
}
