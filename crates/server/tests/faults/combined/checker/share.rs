//! Checks the deliveries to one share group with `share.isolation.level=read_committed`, on a topic without compaction.
//!
//! Delivery is at least once, so most redeliveries are allowed. Even an accepted record may arrive again, from a fetch
//! that was already in flight or from a deposed leader. A [`ShareEpoch`] tells when neither is possible.

use ottla_types::Offset;

use super::{
    CheckResult, Checker, Isolation, PartitionId, RecordContent, RecordId, TransactionState,
};
use crate::combined::violation::ViolationKind;

/// The checker's logical clock. Each consumer is created in an epoch, and must not receive a record whose acceptance
/// was confirmed in an earlier epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ShareEpoch(u64);

impl Checker {
    /// Begins a new epoch, for the consumers that are created from now on. Call it only while no deposed leader is
    /// serving.
    pub(crate) fn next_share_epoch(&mut self) -> ShareEpoch {
        self.share_epoch.0 += 1;
        self.share_epoch
    }

    pub(crate) fn check_delivery(
        &mut self,
        consumer: ShareEpoch,
        partition: PartitionId,
        offset: Offset,
        content: &RecordContent,
    ) -> CheckResult<RecordId> {
        let id = self.check_read_record(
            partition,
            offset,
            content,
            Isolation::ReadCommitted,
            "share fetch",
        )?;
        let record = &mut self.records[id.0];
        record.is_delivered = true;
        if record.accepted_in.is_some_and(|accepted| accepted < consumer) {
            let detail =
                format!("offset {offset} of {partition} was delivered after its acceptance");
            return Err(ViolationKind::Redelivery.with_detail(detail));
        }
        Ok(id)
    }

    pub(crate) fn confirm_acceptance(&mut self, id: RecordId) {
        self.records[id.0].accepted_in.get_or_insert(self.share_epoch);
    }

    /// Checks that every committed record from the log start offset onward was delivered. Records before a
    /// DeleteRecords offset are exempt: a crash may bring them back after the share group has skipped them. The same holds
    /// for retention, so only the last record of a topic with a limit is checked.
    pub(crate) fn check_delivered(&self, partition: PartitionId, log_start: Offset) -> CheckResult {
        let deleted = self.deletable_before(partition);
        let committed = self.committed_records_in(partition, log_start.max(deleted)..);
        let mut expected =
            Vec::from_iter(committed.filter(|(_, record)| {
                self.transaction_state(record) == TransactionState::Committed
            }));

        let policy = self.policy(partition);
        if policy.retention_ms.is_some() || policy.retention_bytes.is_some() {
            expected.drain(..expected.len().saturating_sub(1));
        }

        let undelivered = expected.into_iter().find(|(_, record)| !record.is_delivered);
        undelivered.map_or(Ok(()), |(offset, _)| {
            let detail = format!("offset {offset} of {partition} never reached the share group");
            Err(ViolationKind::UndeliveredRecord.with_detail(detail))
        })
    }

    pub(crate) fn accepted_count(&self) -> usize {
        self.records.iter().filter(|record| record.accepted_in.is_some()).count()
    }
}
