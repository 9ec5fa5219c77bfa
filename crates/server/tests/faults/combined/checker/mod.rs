//! Compares every read with what was produced, byte for byte, while the run is in progress.
//!
//! A record is committed once it was acknowledged with `acks=all` or was read; from then on it must stay at its offset.
//! Clients register a record, a commit or a deletion *before* they send the request, so anything that can explain a
//! read is known by the time of the read. The checker does no IO and reads no clock.

mod epochs;
mod missing;
mod offsets;
mod record;
pub(super) mod registry;
mod share;
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use ottla_testkit::Random;
use ottla_types::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};

use super::violation::{Violation, ViolationKind};
use super::workload::entries::Entry;
pub(super) use missing::CleanupPolicy;
pub(super) use record::{
    Isolation, PartitionId, PartitionRead, RecordContent, RecordId, TransactionId,
};
pub(super) use share::ShareEpoch;

type CheckResult<T = ()> = Result<T, Violation>;

/// The expected state of all partitions.
#[derive(Clone, Debug, Default)]
pub(super) struct Checker {
    pub(super) group_offsets: offsets::CommittedOffsets,
    /// Whether each entry exists, unless that is in doubt.
    pub(super) entries: BTreeMap<Entry, bool>,
    /// The highest value of each exactly-once counter whose commit was confirmed.
    pub(super) counter_values: BTreeMap<PartitionIndex, u64>,
    /// The records whose rejection by the share group was confirmed.
    pub(super) rejections: BTreeSet<(PartitionIndex, Offset)>,
    /// The records that a member has tried to accept.
    pub(super) attempted_acceptances: BTreeSet<(PartitionIndex, Offset)>,
    pub(super) registry: registry::RegistryHistory,
    pub(super) validated: registry::ValidatedRecords,
    /// No broker applies retention before this time.
    pub(super) retention_start: Option<Timestamp>,
    records: Vec<SentRecord>,
    transactions: Vec<TransactionState>,
    partitions: BTreeMap<PartitionId, PartitionModel>,
    /// Keyed by topic name, because a delayed config change may apply to a recreated topic.
    policies: HashMap<&'static str, CleanupPolicy>,
    deletions: HashMap<TopicId, TopicDeletion>,
    /// DeleteRecords requests without a response.
    pending_deletes: Vec<(PartitionId, Offset)>,
    share_epoch: ShareEpoch,
}

#[derive(Clone, Debug)]
struct SentRecord {
    partition: PartitionId,
    content: RecordContent,
    transaction: Option<TransactionId>,
    /// Known once the record is committed.
    offset: Option<Offset>,
    is_rejected: bool,
    is_delivered: bool,
    /// The share epoch in which a broker first confirmed that a share consumer accepted this record.
    accepted_in: Option<ShareEpoch>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TransactionState {
    /// Open or aborted.
    Uncommitted,
    /// A commit was requested, and its outcome is unknown.
    InDoubt,
    Committed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TopicDeletion {
    Requested,
    Confirmed,
}

#[derive(Clone, Debug, Default)]
struct PartitionModel {
    committed: BTreeMap<Offset, RecordId>,
    /// The leader epoch of each batch that was read, by its last offset.
    epochs: BTreeMap<Offset, LeaderEpoch>,
    /// All sent records for each key, in send order.
    by_key: BTreeMap<Bytes, Vec<RecordId>>,
    /// Sum of [`RecordContent::max_log_bytes`] over all sent records.
    sent_bytes: u64,
    /// The same for the restored partition that continues this one.
    successor_bytes: u64,
    /// Highest offset in a finished DeleteRecords request.
    deletable_before: Offset,
    /// Highest log start offset up to which every removal is explained by retention, compaction or DeleteRecords.
    verified_start: Offset,
    /// Error messages for records seen at two offsets, keyed by the lower offset. A duplicate is allowed once the log
    /// starts after that offset: as in Kafka, the broker has then lost the producer state and accepts the retry.
    duplicates: BTreeMap<Offset, String>,
    /// The latest acknowledged record of the idempotent producer.
    last_in_order: Option<(RecordId, Offset)>,
}

impl Checker {
    /// Registers a record before it is sent, and adds its id header.
    pub(super) fn register_record(
        &mut self,
        partition: PartitionId,
        content: &mut RecordContent,
        transaction: Option<TransactionId>,
    ) -> RecordId {
        let id = RecordId(self.records.len());
        content.set_id(id);
        let model = self.partitions.entry(partition).or_default();
        model.sent_bytes += content.max_log_bytes();
        if let Some(key) = &content.key {
            model.by_key.entry(key.clone()).or_default().push(id);
        }
        self.records.push(SentRecord {
            partition,
            content: content.clone(),
            transaction,
            offset: None,
            is_rejected: false,
            is_delivered: false,
            accepted_in: None,
        });
        id
    }

    /// Registers an error that a broker returns only before it appends.
    pub(super) fn reject_record(&mut self, id: RecordId) {
        self.records[id.0].is_rejected = true;
    }

    /// Marks a record as committed at an offset.
    pub(super) fn commit_record(
        &mut self,
        id: RecordId,
        offset: Offset,
        source: &str,
    ) -> CheckResult {
        if self.policy(self.records[id.0].partition).may_lose_records {
            return Ok(());
        }

        let record = &mut self.records[id.0];
        let partition = record.partition;
        let location = || format!("record {} at offset {offset} of {partition} ({source})", id.0);
        let first = *record.offset.get_or_insert(offset);
        let model = self.partitions.entry(partition).or_default();
        if first != offset {
            let detail = || format!("{} was previously seen at offset {first}", location());
            model.duplicates.entry(first.min(offset)).or_insert_with(detail);
        }
        let other = *model.committed.entry(offset).or_insert(id);
        if other != id {
            let detail = format!("{} replaces committed record {}", location(), other.0);
            return Err(ViolationKind::OffsetConflict.with_detail(detail));
        }
        Ok(())
    }

    /// As [`Self::commit_record`], for the one idempotent producer, whose records must keep their order.
    pub(super) fn commit_in_order(&mut self, id: RecordId, offset: Offset) -> CheckResult {
        self.commit_record(id, offset, "acknowledged to the idempotent producer")?;
        let partition = self.records[id.0].partition;
        let model = self.partitions.entry(partition).or_default();
        match model.last_in_order.replace((id, offset)) {
            Some((last, last_offset)) if last.cmp(&id) != last_offset.cmp(&offset) => {
                Err(ViolationKind::Reordering.with_detail(format!(
                    "{partition} has record {} at offset {last_offset} and record {} at {offset}",
                    last.0, id.0
                )))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn begin_transaction(&mut self) -> TransactionId {
        self.transactions.push(TransactionState::Uncommitted);
        TransactionId(self.transactions.len() - 1)
    }

    pub(super) fn request_commit(&mut self, transaction: TransactionId) {
        self.transactions[transaction.0] = TransactionState::InDoubt;
    }

    pub(super) fn confirm_commit(&mut self, transaction: TransactionId) {
        self.transactions[transaction.0] = TransactionState::Committed;
    }

    pub(super) fn request_topic_deletion(&mut self, topic: TopicId) {
        self.deletions.entry(topic).or_insert(TopicDeletion::Requested);
    }

    pub(super) fn confirm_topic_deletion(&mut self, topic: TopicId) {
        self.deletions.insert(topic, TopicDeletion::Confirmed);
    }

    /// Counts the records that were sent to `restored` towards the `retention.bytes` of `lost`.
    pub(super) fn set_successor(&mut self, lost: PartitionId, restored: PartitionId) {
        let bytes = self.partitions.get(&restored).map_or(0, |model| model.sent_bytes);
        self.partitions.entry(lost).or_default().successor_bytes = bytes;
    }

    pub(super) fn committed_start(&self, partition: PartitionId) -> Option<Offset> {
        self.partitions.get(&partition)?.committed.keys().next().copied()
    }

    /// The offset after the last committed record.
    pub(super) fn committed_end(&self, partition: PartitionId) -> Offset {
        let last = self.partitions.get(&partition).and_then(|it| it.committed.last_key_value());
        last.map_or(Offset::ZERO, |(offset, _)| offset.next())
    }

    /// One of the keys that were sent to a partition, unless its last record is a tombstone.
    pub(super) fn random_key(&self, partition: PartitionId, random: &mut Random) -> Option<Bytes> {
        let by_key = &self.partitions.get(&partition)?.by_key;
        let (key, ids) = by_key.iter().nth(random.index(by_key.len().max(1)))?;

        self.records[ids.last()?.0].content.value.is_some().then(|| key.clone())
    }

    pub(super) fn sent_count(&self) -> usize {
        self.records.len()
    }

    pub(super) fn committed_count(&self) -> usize {
        self.partitions.values().map(|model| model.committed.len()).sum()
    }

    /// Checks a read during which producers may have been active.
    pub(super) fn check_read(&mut self, read: &PartitionRead) -> CheckResult {
        self.check_read_records(read)?;
        self.check_duplicates(read)?;
        self.check_partial_read(read)
    }

    /// Checks complete reads of all partitions, taken after the producers have stopped. Returns the number of committed
    /// records that compaction has removed from them.
    pub(super) fn check_all_partitions(&mut self, reads: &[PartitionRead]) -> CheckResult<usize> {
        // Observe all reads first: a record seen with `read_committed` proves that its whole transaction is committed.
        reads.iter().try_for_each(|read| self.check_read_records(read))?;
        reads.iter().try_for_each(|read| self.check_duplicates(read))?;
        for (partition, model) in &self.partitions {
            let deletion = self.deletions.get(&partition.topic_id);
            let exists = reads.iter().any(|read| read.partition == *partition);
            if exists && deletion == Some(&TopicDeletion::Confirmed) {
                let detail = format!("{partition} exists after its deletion was confirmed");
                return Err(ViolationKind::DeletedTopicVisible.with_detail(detail));
            }
            if !exists && deletion.is_none() && !model.committed.is_empty() {
                let detail = format!("{partition} no longer exists, but was never deleted");
                return Err(ViolationKind::LostRecord.with_detail(detail));
            }
        }
        reads.iter().map(|read| self.check_complete_read(read)).sum()
    }

    /// Checks the segments of a stopped replica that was in sync.
    pub(super) fn check_replica(&mut self, read: &PartitionRead) -> CheckResult {
        self.check_read_records(read)?;
        self.check_complete_read(read)?;
        self.check_removed_tombstones(read)
    }

    /// Checks that a read contains no duplicate whose first copy is still in the log.
    fn check_duplicates(&self, read: &PartitionRead) -> CheckResult {
        let Some(model) = self.partitions.get(&read.partition) else { return Ok(()) };
        let is_read = |first: &Offset| {
            let has_id =
                |offset: &Offset| model.committed.get(offset) == model.committed.get(first);
            read.records.iter().any(|(offset, _)| first < offset && has_id(offset))
        };
        match model.duplicates.range(read.log_start..).find(|(first, _)| is_read(first)) {
            Some((_, detail)) => Err(ViolationKind::DuplicateRecord.with_detail(detail.clone())),
            None => Ok(()),
        }
    }

    fn check_read_records(&mut self, read: &PartitionRead) -> CheckResult {
        if let Some(pair) = read.records.windows(2).find(|pair| pair[1].0 <= pair[0].0) {
            return Err(ViolationKind::Reordering.with_detail(format!(
                "offset {} follows offset {} in {} ({})",
                pair[1].0, pair[0].0, read.partition, read.source
            )));
        }
        read.records.iter().try_for_each(|(offset, content)| {
            self.check_read_record(read.partition, *offset, content, read.isolation, &read.source)
                .map(drop)
        })?;

        self.check_batch_epochs(read)
    }

    /// Identifies a record that was read, and compares it with what was sent.
    fn check_read_record(
        &mut self,
        partition: PartitionId,
        offset: Offset,
        content: &RecordContent,
        isolation: Isolation,
        source: &str,
    ) -> CheckResult<RecordId> {
        let violation = |kind: ViolationKind, problem: String| {
            Err(kind.with_detail(format!("offset {offset} of {partition} ({source}) {problem}")))
        };
        let Some(id) = content.id().filter(|id| id.0 < self.records.len()) else {
            return violation(ViolationKind::PhantomRecord, format!("was never sent: {content:?}"));
        };
        let sent = &self.records[id.0];
        if sent.partition != partition {
            let is_older = sent.partition.topic == partition.topic
                && sent.partition.topic_id != partition.topic_id;
            let kind = if is_older {
                ViolationKind::DeletedTopicVisible
            } else {
                ViolationKind::PhantomRecord
            };
            return violation(kind, format!("has record {} sent to {}", id.0, sent.partition));
        }
        if sent.is_rejected {
            return violation(
                ViolationKind::PhantomRecord,
                format!("has rejected record {}", id.0),
            );
        }
        if sent.content != *content {
            let problem = format!("has {content:?} instead of {:?}", sent.content);
            return violation(ViolationKind::ChangedRecord, problem);
        }
        if let Some(transaction) =
            sent.transaction.filter(|_| isolation == Isolation::ReadCommitted)
        {
            if self.transactions[transaction.0] == TransactionState::Uncommitted {
                let problem = format!("has record {} of an uncommitted transaction", id.0);
                return violation(ViolationKind::UncommittedRead, problem);
            }
            self.confirm_commit(transaction);
        }
        self.commit_record(id, offset, source).map(|()| id)
    }

    /// State of a record's transaction; a non-transactional record is treated as committed.
    fn transaction_state(&self, record: &SentRecord) -> TransactionState {
        record.transaction.map_or(TransactionState::Committed, |id| self.transactions[id.0])
    }
}
