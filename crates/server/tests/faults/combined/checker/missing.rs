//! Decides whether retention, DeleteRecords, compaction or an abort explains why a committed record is missing from a
//! read.
//!
//! It checks that no record is removed too early. It does not check that expired records are ever removed.

use std::collections::HashMap;
use std::ops::RangeBounds;

use ottla_types::Offset;

use super::{
    CheckResult, Checker, Isolation, PartitionId, PartitionRead, SentRecord, TransactionState,
};
use crate::combined::violation::ViolationKind;

/// The configs that allow a broker to remove records from a topic. Each limit is the lowest value ever requested,
/// because a broker may still be applying an earlier value.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CleanupPolicy {
    pub(crate) is_compacted: bool,
    /// While this is set, no record counts as committed.
    pub(crate) may_lose_records: bool,
    /// While this is set, the log may start at any offset.
    pub(crate) may_drop_remote_records: bool,
    pub(crate) delete_retention_ms: Option<i64>,
    pub(crate) retention_ms: Option<i64>,
    pub(crate) retention_bytes: Option<u64>,
}

impl CleanupPolicy {
    pub(crate) fn allow_retention_ms(&mut self, limit: i64) {
        self.retention_ms = Some(self.retention_ms.map_or(limit, |old| old.min(limit)));
    }

    pub(crate) fn allow_retention_bytes(&mut self, limit: u64) {
        self.retention_bytes = Some(self.retention_bytes.map_or(limit, |old| old.min(limit)));
    }
}

/// How much of a partition a read covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadCoverage {
    /// Part of the log. An unacknowledged record that is not in the read may be elsewhere in the log.
    Partial,
    /// The whole log. An unacknowledged record that is not in the read is assumed never to have been written.
    Complete,
}

impl Checker {
    pub(crate) fn policy_mut(&mut self, topic: &'static str) -> &mut CleanupPolicy {
        self.policies.entry(topic).or_default()
    }

    /// Registers a DeleteRecords request before it is sent. The request identifies the topic by name, so until its
    /// response arrives it may also apply to a recreated topic of that name.
    pub(crate) fn request_delete_records(&mut self, partition: PartitionId, before: Offset) {
        self.partitions.entry(partition).or_default();
        self.pending_deletes.push((partition, before));
    }

    /// Registers the DeleteRecords response. The request can no longer apply to a topic that is recreated later.
    pub(crate) fn finish_delete_records(&mut self, partition: PartitionId, before: Offset) {
        if let Some(index) = self.pending_deletes.iter().position(|it| *it == (partition, before)) {
            self.pending_deletes.swap_remove(index);
        }
        for (_, model) in self.partitions.iter_mut().filter(|it| it.0.has_same_name(partition)) {
            model.deletable_before = model.deletable_before.max(before);
        }
    }

    /// The highest offset in any DeleteRecords request, whether finished or pending.
    pub(super) fn deletable_before(&self, partition: PartitionId) -> Offset {
        let finished =
            self.partitions.get(&partition).map_or(Offset::ZERO, |it| it.deletable_before);
        let pending = self.pending_deletes.iter().filter(|it| it.0.has_same_name(partition));
        pending.fold(finished, |highest, it| highest.max(it.1))
    }

    pub(super) fn check_partial_read(&mut self, read: &PartitionRead) -> CheckResult {
        self.check_log_start(read)?;
        let start = read.range.start.max(read.log_start);
        self.check_gaps(read, start..read.range.end.max(start), ReadCoverage::Partial).map(drop)
    }

    /// Checks a read of the whole log, and returns the number of records that compaction has removed.
    pub(super) fn check_complete_read(&mut self, read: &PartitionRead) -> CheckResult<usize> {
        self.check_log_start(read)?;
        self.check_gaps(read, read.log_start.., ReadCoverage::Complete)
    }

    /// Checks that no deleted key has reappeared because its tombstone was removed before an older value. `read` must
    /// be a snapshot of the log: a live consumer may read the value, and then miss a tombstone that was removed later.
    pub(super) fn check_removed_tombstones(&self, read: &PartitionRead) -> CheckResult {
        let newest: HashMap<_, _> = read.records.iter().map(|it| (&it.1.key, it)).collect();

        // As in Kafka, the cleaner ignores the keys of deleted records that are still in the first segment.
        let start = read.log_start.max(self.deletable_before(read.partition));
        for (offset, record) in self.committed_records_in(read.partition, start..) {
            let is_tombstone = record.content.value.is_none()
                && self.transaction_state(record) == TransactionState::Committed;
            if let Some((older, content)) = newest.get(&record.content.key).filter(|_| is_tombstone)
                && *older < offset
                && content.value.is_some()
            {
                return Err(ViolationKind::ResurrectedKey.with_detail(format!(
                    "{} ({}) is missing the tombstone at offset {offset}, but still has its key at offset {older}",
                    read.partition, read.source
                )));
            }
        }
        Ok(())
    }

    pub(super) fn committed_records_in(
        &self,
        partition: PartitionId,
        offsets: impl RangeBounds<Offset>,
    ) -> impl Iterator<Item = (Offset, &SentRecord)> {
        let committed = self.partitions.get(&partition).map(|it| it.committed.range(offsets));
        committed.into_iter().flatten().map(|(offset, id)| (*offset, &self.records[id.0]))
    }

    pub(super) fn policy(&self, partition: PartitionId) -> CleanupPolicy {
        self.policies.get(partition.topic).copied().unwrap_or_default()
    }

    fn check_log_start(&mut self, read: &PartitionRead) -> CheckResult {
        let deletable = self.deletable_before(read.partition);
        let model = self.partitions.entry(read.partition).or_default();
        let from = model.verified_start.max(deletable);
        let sent_bytes = model.sent_bytes + model.successor_bytes;
        if read.log_start <= from {
            return Ok(());
        }

        let mut policy = self.policy(read.partition);
        if Some(read.time) < self.retention_start {
            policy.retention_ms = None;
            policy.retention_bytes = None;
        }

        let removed = self.committed_records_in(read.partition, ..read.log_start);
        let removed_bytes: u64 = removed.map(|(_, record)| record.content.max_log_bytes()).sum();
        // Retention by size leaves at least `retention.bytes` in the log.
        let is_oversized =
            policy.retention_bytes.is_some_and(|it| it <= sent_bytes - removed_bytes);
        for (offset, record) in self.committed_records_in(read.partition, from..read.log_start) {
            let age_ms = read.time.0 - record.content.timestamp.0;
            let is_expired = policy.retention_ms.is_some_and(|limit| limit <= age_ms);
            if !is_oversized
                && !is_expired
                && !policy.may_drop_remote_records
                && !self.is_cleanable(record, read, ReadCoverage::Partial)
            {
                return Err(ViolationKind::PrematureDeletion.with_detail(format!(
                    "{} ({}) starts at offset {}, but the removed record at offset {offset} is only \
                     {age_ms} ms old; the topic has {policy:?}",
                    read.partition, read.source, read.log_start
                )));
            }
        }
        self.partitions.entry(read.partition).or_default().verified_start = read.log_start;
        Ok(())
    }

    fn check_gaps(
        &self,
        read: &PartitionRead,
        offsets: impl RangeBounds<Offset>,
        coverage: ReadCoverage,
    ) -> CheckResult<usize> {
        let is_visible = |record: &SentRecord| {
            read.isolation == Isolation::ReadUncommitted
                || self.transaction_state(record) == TransactionState::Committed
        };
        let missing = self
            .committed_records_in(read.partition, offsets)
            .filter(|(offset, record)| is_visible(record) && !read.contains(*offset));
        let (cleaned, lost): (Vec<_>, Vec<_>) =
            missing.partition(|(_, record)| self.is_cleanable(record, read, coverage));
        let Some((first, _)) = lost.first() else { return Ok(cleaned.len()) };
        Err(ViolationKind::LostRecord.with_detail(format!(
            "{} ({}, {:?}, offsets {} to {}) is missing {} committed records, the first at offset {first}",
            read.partition,
            read.source,
            read.isolation,
            read.range.start,
            read.range.end,
            lost.len()
        )))
    }

    /// Whether the log cleaner may have removed a committed record.
    fn is_cleanable(
        &self,
        record: &SentRecord,
        read: &PartitionRead,
        coverage: ReadCoverage,
    ) -> bool {
        let policy = self.policy(record.partition);
        let Some(key) = record.content.key.as_ref().filter(|_| policy.is_compacted) else {
            return false;
        };
        let is_expired_tombstone = |it: &SentRecord| {
            let age_ms = read.time.0 - it.content.timestamp.0;
            it.content.value.is_none() && policy.delete_retention_ms.is_some_and(|ms| ms <= age_ms)
        };
        let supersedes = |other: &SentRecord| {
            let state = self.transaction_state(other);
            let is_later = other.offset.is_none_or(|offset| record.offset < Some(offset));
            let is_certain = other.offset.is_some() && state == TransactionState::Committed;
            // An expired tombstone may have been written and removed without any client seeing it.
            let may_be_unseen = coverage == ReadCoverage::Partial || is_expired_tombstone(other);
            is_later && state != TransactionState::Uncommitted && (is_certain || may_be_unseen)
        };
        let same_key = &self.partitions[&record.partition].by_key[key];
        self.transaction_state(record) != TransactionState::Committed
            || is_expired_tombstone(record)
            || same_key.iter().rev().any(|id| supersedes(&self.records[id.0]))
    }
}
