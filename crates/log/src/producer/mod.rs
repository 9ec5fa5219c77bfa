//! A partition's producer state, which detects duplicates and sequence gaps (KIP-98, KIP-360).
//!
//! Batches are validated against the state before an append, and update it afterwards. The state is loaded from
//! snapshots and rebuilt from batches. Transactions are tracked as far as the batches reveal them.

mod ownerless;
mod snapshot;
#[cfg(test)]
mod tests;
mod verification;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use ottla_record::BatchHeader;
use ottla_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp, WallTime};

use crate::compact::ProducerLastRecord;
use crate::error::AppendError;
use crate::txn_index::AbortedTransaction;

pub(crate) use ownerless::is_mirrored;
pub(crate) use snapshot::{decode, encode};
use verification::PendingVerifications;
pub use verification::{TransactionGuard, TransactionalWrite};

/// Number of batches retained per producer for duplicate detection: as many as a client may have in flight.
const NUM_BATCHES_TO_RETAIN: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BatchMetadata {
    pub(crate) last_sequence: Sequence,
    pub(crate) last_offset: Offset,
    pub(crate) offset_delta: u32,
    pub(crate) timestamp: Timestamp,
}

impl BatchMetadata {
    /// Extracts the metadata from a header; `None` if the batch has no sequence.
    fn from_header(header: &BatchHeader) -> Option<Self> {
        Some(Self {
            last_sequence: header.last_sequence()?,
            last_offset: header.last_offset(),
            offset_delta: header.last_offset_delta,
            timestamp: header.max_timestamp,
        })
    }

    fn first_sequence(&self) -> Sequence {
        // Sequence numbers wrap around at 2^31.
        Sequence(self.last_sequence.0.wrapping_sub(self.offset_delta) & i32::MAX.unsigned_abs())
    }

    pub(crate) fn first_offset(&self) -> Offset {
        Offset(self.last_offset.0 - u64::from(self.offset_delta))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProducerEntry {
    pub(crate) epoch: Option<ProducerEpoch>,
    pub(crate) batches: VecDeque<BatchMetadata>,
    pub(crate) last_timestamp: Timestamp,
    // The coordinator epoch of the last transaction marker; -1 for none, as in Kafka's files.
    pub(crate) coordinator_epoch: i32,
    pub(crate) transaction_start: Option<Offset>,
    /// Whether the entry was loaded from a snapshot, which holds only the last batch; the log may contain more.
    pub(crate) partial: bool,
}

impl Default for ProducerEntry {
    fn default() -> Self {
        Self {
            epoch: None,
            batches: VecDeque::new(),
            last_timestamp: Timestamp::NONE,
            coordinator_epoch: -1,
            transaction_start: None,
            partial: false,
        }
    }
}

impl ProducerEntry {
    fn set_epoch(&mut self, epoch: Option<ProducerEpoch>) {
        if self.epoch != epoch {
            self.batches.clear();
            self.epoch = epoch;
        }
    }

    fn add_batch(&mut self, batch: BatchMetadata) {
        if self.batches.len() == NUM_BATCHES_TO_RETAIN {
            self.batches.pop_front();
        }
        self.batches.push_back(batch);
        assert!(self.batches.len() <= NUM_BATCHES_TO_RETAIN, "at most five batches are retained");
    }

    pub(crate) fn last_sequence(&self) -> Option<Sequence> {
        self.batches.back().map(|batch| batch.last_sequence)
    }
}

/// State of one producer, for DescribeProducers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerView {
    /// The producer.
    pub producer_id: ProducerId,
    /// The producer's latest epoch.
    pub epoch: Option<ProducerEpoch>,
    /// The producer's last sequence number.
    pub last_sequence: Option<Sequence>,
    /// The timestamp of the producer's last batch.
    pub last_timestamp: Timestamp,
    /// The coordinator epoch of the producer's last transaction marker; `None` if there was none.
    pub coordinator_epoch: Option<u32>,
    /// The first offset of the producer's open transaction.
    pub transaction_start: Option<Offset>,
}

/// The producer state of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProducerStateManager {
    entries: HashMap<ProducerId, ProducerEntry>,
    /// Allocated on first use, because most partitions never see a transaction.
    transactions: Option<Box<Transactions>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Transactions {
    ongoing: BTreeMap<Offset, ProducerId>,
    /// First and last offsets of completed transactions whose markers may not be below the high watermark yet.
    unreplicated: VecDeque<(Offset, Offset)>,
    verifications: PendingVerifications,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TransactionMarker {
    pub(crate) aborts: bool,
    pub(crate) coordinator_epoch: i32,
}

/// Whether a batch may begin a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Always, because verification is disabled (`transaction.partition.verification.enable`).
    Free,
    /// Only with a valid guard, which [`crate::PartitionLog::start_transaction_verification`] returned before the
    /// verification request was sent to the coordinator.
    Guarded(Option<TransactionGuard>),
}

impl Default for Admission {
    /// Without a guard, a batch can only continue an open transaction.
    fn default() -> Self {
        Self::Guarded(None)
    }
}

impl ProducerStateManager {
    /// Validates a client's batch against the producer's previous batches.
    ///
    /// Returns the original batch if this one is a duplicate.
    pub(crate) fn check_sequence_and_epoch(
        &self,
        header: &BatchHeader,
    ) -> Result<Option<BatchMetadata>, AppendError> {
        let Some((producer_id, epoch, first)) = producer_fields(header) else { return Ok(None) };
        let Some(entry) = self.entries.get(&producer_id) else {
            // The producer is new, or its state was lost through retention or expiration. Any sequence is then valid
            // (KIP-360), except that a producer whose epoch is bumped with each transaction must start at 0.
            let has_state = false;
            let allowed = self.allows_sequence(producer_id, first, has_state);
            let error = AppendError::OutOfOrderSequence { producer_id, first, last: None };
            return if allowed { Ok(None) } else { Err(error) };
        };

        if entry.epoch == Some(epoch) {
            let last = header.last_sequence();
            let same = |batch: &&BatchMetadata| {
                batch.first_sequence() == first && Some(batch.last_sequence) == last
            };
            if let Some(batch) = entry.batches.iter().find(same) {
                return Ok(Some(*batch));
            }
        }

        self.check_epoch(header)?;
        let Some(current) = entry.epoch else { return Ok(None) };

        // Each epoch starts at sequence 0.
        let last = if current == epoch { entry.last_sequence() } else { None };
        let expected = last.map_or(Sequence::ZERO, |last| last.plus(1));
        let has_state = !entry.batches.is_empty();
        if first == expected && self.allows_sequence(producer_id, first, has_state) {
            return Ok(None);
        }

        Err(AppendError::OutOfOrderSequence { producer_id, first, last })
    }

    fn allows_sequence(&self, producer_id: ProducerId, first: Sequence, has_state: bool) -> bool {
        self.verifications().is_none_or(|it| it.allows_sequence(producer_id, first, has_state))
    }

    fn verifications(&self) -> Option<&PendingVerifications> {
        self.transactions.as_ref().map(|transactions| &transactions.verifications)
    }

    /// Checks that the producer is not fenced by a newer epoch.
    pub(crate) fn check_epoch(&self, header: &BatchHeader) -> Result<(), AppendError> {
        let producer_fields = producer_fields(header);
        producer_fields
            .map_or(Ok(()), |(producer_id, epoch, _)| self.check_not_fenced(producer_id, epoch))
    }

    fn check_not_fenced(
        &self,
        producer_id: ProducerId,
        epoch: ProducerEpoch,
    ) -> Result<(), AppendError> {
        match self.entries.get(&producer_id).and_then(|entry| entry.epoch) {
            Some(current) if epoch < current => {
                Err(AppendError::ProducerFenced { producer_id, epoch, current })
            }
            _ => Ok(()),
        }
    }

    /// Checks that a batch continues the producer's open transaction, begins one that `admission` allows, or is
    /// non-transactional while no transaction is open.
    pub(crate) fn check_transaction(
        &self,
        header: &BatchHeader,
        admission: Admission,
    ) -> Result<(), AppendError> {
        let Some(producer_id) = header.producer_id else { return Ok(()) };
        let open = self.entries.get(&producer_id).filter(|entry| entry.transaction_start.is_some());
        if !header.attributes.is_transactional() {
            let outside = AppendError::OutsideTransaction(producer_id);
            return if open.is_some() { Err(outside) } else { Ok(()) };
        }

        let continues = open.is_some_and(|entry| entry.epoch == header.producer_epoch);
        let begins = match admission {
            Admission::Free => true,
            Admission::Guarded(guard) => {
                self.verifications().is_some_and(|it| it.is_guard_valid(producer_id, guard))
            }
        };
        if continues || begins {
            return Ok(());
        }

        self.check_epoch(header)?;
        Err(AppendError::NoTransaction(producer_id))
    }

    /// See [`PartitionLog::has_transaction_before`](crate::PartitionLog::has_transaction_before).
    pub(crate) fn has_transaction_before(&self, write: TransactionalWrite) -> bool {
        self.entries.get(&write.producer).is_some_and(|entry| {
            entry.transaction_start.is_some() && entry.epoch < Some(write.epoch)
        })
    }

    /// See [`PartitionLog::abort_marker_before`](crate::PartitionLog::abort_marker_before).
    pub(crate) fn abort_marker_before(
        &self,
        write: TransactionalWrite,
        guard: TransactionGuard,
    ) -> Option<ottla_record::TransactionMarker> {
        let producer = write.producer;
        let entry =
            self.entries.get(&producer).filter(|entry| entry.transaction_start.is_some())?;
        let epoch = entry.epoch.filter(|epoch| *epoch < write.epoch)?;

        let marker = ottla_record::TransactionMarker {
            producer,
            epoch,
            committed: false,
            coordinator_epoch: entry.coordinator_epoch.max(0),
        };
        self.verifications()?.is_guard_valid(producer, Some(guard)).then_some(marker)
    }

    /// Creates a verification guard for a producer that begins a transaction; `None` if its transaction is already
    /// open.
    pub(crate) fn start_verification(
        &mut self,
        write: TransactionalWrite,
        bumps_epochs: bool,
        now: WallTime,
    ) -> Result<Option<TransactionGuard>, AppendError> {
        self.check_not_fenced(write.producer, write.epoch)?;
        let entry = self.entries.get(&write.producer);
        let open = |entry: &ProducerEntry| {
            entry.transaction_start.is_some() && entry.epoch == Some(write.epoch)
        };
        if entry.is_some_and(open) {
            return Ok(None);
        }
        Ok(Some(self.transactions.get_or_insert_default().verifications.start(
            write,
            bumps_epochs,
            now,
        )))
    }

    /// Validates a transaction marker before it is written. With `bumps_epochs`, its epoch must be higher than the open
    /// transaction's: otherwise it is a late marker of a transaction that has already ended (KIP-1228).
    pub(crate) fn check_marker(
        &self,
        header: &BatchHeader,
        marker: TransactionMarker,
        bumps_epochs: bool,
    ) -> Result<(), AppendError> {
        let Some((producer_id, epoch)) = header.producer_id.zip(header.producer_epoch) else {
            return Ok(());
        };
        let Some(entry) = self.entries.get(&producer_id) else { return Ok(()) };

        let is_retry = entry.transaction_start.is_none() || epoch.to_wire() == i16::MAX;
        if let Some(current) = entry.epoch
            && (epoch < current || (bumps_epochs && epoch == current && !is_retry))
        {
            return Err(AppendError::ProducerFenced { producer_id, epoch, current });
        }

        if marker.coordinator_epoch < entry.coordinator_epoch {
            let epoch = marker.coordinator_epoch;
            let current = entry.coordinator_epoch;
            return Err(AppendError::CoordinatorFenced { producer_id, epoch, current });
        }
        Ok(())
    }

    /// Updates the state for an appended batch, which is `marker` if it ends a transaction. Returns that transaction if it
    /// was aborted.
    pub(crate) fn apply(
        &mut self,
        header: &BatchHeader,
        marker: Option<TransactionMarker>,
        first_own_epoch: LeaderEpoch,
    ) -> Option<AbortedTransaction> {
        let is_mirrored = is_mirrored(header, first_own_epoch);

        match marker {
            Some(marker) if is_mirrored => return self.apply_mirrored_marker(header, marker),
            Some(marker) => return self.apply_marker(header, marker),
            None if header.attributes.is_control() => {}
            None if is_mirrored => self.apply_mirrored_batch(header),
            None => self.apply_batch(header),
        }
        None
    }

    /// Updates the state for an appended data batch.
    pub(crate) fn apply_batch(&mut self, header: &BatchHeader) {
        let (Some(producer_id), Some(batch)) =
            (header.producer_id, BatchMetadata::from_header(header))
        else {
            return;
        };
        let entry = self.entries.entry(producer_id).or_default();
        entry.set_epoch(header.producer_epoch);
        entry.add_batch(batch);
        entry.last_timestamp = header.max_timestamp;
        if header.attributes.is_transactional() {
            let transactions = self.transactions.get_or_insert_default();
            transactions.verifications.on_transaction_start(producer_id);
            if entry.transaction_start.is_none() {
                entry.transaction_start = Some(header.base_offset);
                transactions.ongoing.insert(header.base_offset, producer_id);
            }
        }
    }

    /// Updates the state for a marker that ends a producer's transaction; returns the transaction if it was aborted.
    pub(crate) fn apply_marker(
        &mut self,
        header: &BatchHeader,
        marker: TransactionMarker,
    ) -> Option<AbortedTransaction> {
        let producer_id = header.producer_id?;
        let transactions = self.transactions.get_or_insert_default();
        transactions.verifications.on_transaction_end(producer_id, header.producer_epoch);

        let entry = self.entries.entry(producer_id).or_default();
        entry.set_epoch(header.producer_epoch);
        entry.coordinator_epoch = marker.coordinator_epoch;
        entry.last_timestamp = header.max_timestamp;

        let first_offset = entry.transaction_start.take()?;
        transactions.ongoing.remove(&first_offset);
        let last_offset = header.last_offset();
        transactions.unreplicated.push_back((first_offset, last_offset));

        let last_stable_offset =
            self.first_open_transaction_offset().unwrap_or_else(|| last_offset.next());
        let aborted =
            AbortedTransaction { producer_id, first_offset, last_offset, last_stable_offset };
        marker.aborts.then_some(aborted)
    }

    /// Last offsets of the producers whose last batch has no valid timestamp.
    pub(crate) fn producers_without_timestamp(&self) -> Vec<(ProducerId, Offset)> {
        let untimed = self.entries.iter().filter(|(_, entry)| entry.last_timestamp.0 <= 0);
        untimed.filter_map(|(id, entry)| Some((*id, entry.batches.back()?.last_offset))).collect()
    }

    /// Corrects the timestamp of a producer's last batch.
    pub(crate) fn set_last_timestamp(&mut self, producer_id: ProducerId, timestamp: Timestamp) {
        if let Some(entry) = self.entries.get_mut(&producer_id) {
            entry.last_timestamp = timestamp;
            entry.batches.back_mut().expect("the producer has a last batch").timestamp = timestamp;
        }
    }

    /// Clears and returns the producer's [`ProducerEntry::partial`] flag, so that the log is searched only once.
    pub(crate) fn take_partial_flag(&mut self, producer_id: ProducerId) -> bool {
        self.entries.get_mut(&producer_id).is_some_and(|entry| std::mem::take(&mut entry.partial))
    }

    /// Restores a producer's recent batches from log headers, given oldest first; returns true if that added any.
    pub(crate) fn restore_batches(
        &mut self,
        producer_id: ProducerId,
        headers: &[BatchHeader],
    ) -> bool {
        let Some(entry) = self.entries.get_mut(&producer_id) else { return false };

        let same = |header: &&BatchHeader| {
            (header.producer_id, header.producer_epoch) == (Some(producer_id), entry.epoch)
                && !header.attributes.is_control()
        };
        let found: Vec<_> =
            headers.iter().filter(same).filter_map(BatchMetadata::from_header).collect();
        let found: VecDeque<_> =
            found.split_at(found.len().saturating_sub(NUM_BATCHES_TO_RETAIN)).1.to_vec().into();

        let last = |batches: &VecDeque<BatchMetadata>| batches.back().map(|b| b.last_offset);
        let found_more = last(&found) == last(&entry.batches) && entry.batches.len() < found.len();
        if found_more {
            entry.batches = found;
        }
        found_more
    }

    /// First offset of the oldest open transaction.
    pub(crate) fn first_open_transaction_offset(&self) -> Option<Offset> {
        self.transactions.as_ref()?.ongoing.keys().next().copied()
    }

    /// The first offset of the oldest transaction that is open, or whose marker is not below the high watermark and may
    /// therefore be missing on a new leader. Forgets transactions that completed below the high watermark.
    pub(crate) fn first_unstable_offset(&mut self, high_watermark: Offset) -> Option<Offset> {
        let unreplicated = &mut self.transactions.as_mut()?.unreplicated;
        while unreplicated.front().is_some_and(|(_, last)| *last < high_watermark) {
            unreplicated.pop_front();
        }
        let unreplicated = unreplicated.iter().map(|(first, _)| *first).min();
        self.first_open_transaction_offset().into_iter().chain(unreplicated).min()
    }

    /// Removes producers that have been idle for `expiration` and have no open transaction.
    pub(crate) fn expire(&mut self, now: WallTime, expiration: Duration) -> usize {
        if let Some(transactions) = &mut self.transactions {
            transactions.verifications.expire(now, expiration);
        }
        let before = self.entries.len();
        let oldest = now.minus(expiration).as_millis();
        self.entries.retain(|_, entry| {
            entry.transaction_start.is_some() || entry.last_timestamp.0 > oldest
        });
        if self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to_fit();
        }
        before - self.entries.len()
    }

    /// All producers, sorted by id.
    pub(crate) fn describe_producers(&self) -> Vec<ProducerView> {
        let mut views: Vec<_> = self
            .entries
            .iter()
            .map(|(&producer_id, entry)| ProducerView {
                producer_id,
                epoch: entry.epoch,
                last_sequence: entry.last_sequence(),
                last_timestamp: entry.last_timestamp,
                coordinator_epoch: u32::try_from(entry.coordinator_epoch).ok(),
                transaction_start: entry.transaction_start,
            })
            .collect();
        views.sort_unstable_by_key(|view| view.producer_id);
        views
    }

    /// Each producer's last record, for compaction.
    pub(crate) fn last_records(&self) -> HashMap<ProducerId, ProducerLastRecord> {
        let last = |entry: &ProducerEntry| ProducerLastRecord {
            offset: entry.batches.back().map(|batch| batch.last_offset),
            epoch: entry.epoch,
        };
        self.entries.iter().map(|(&id, entry)| (id, last(entry))).collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }
}

// The batch's producer id, epoch and base sequence; `None` if it has no producer id. Validation has already rejected
// batches with an id but no epoch or sequence.
fn producer_fields(header: &BatchHeader) -> Option<(ProducerId, ProducerEpoch, Sequence)> {
    Some((header.producer_id?, header.producer_epoch?, header.base_sequence?))
}
