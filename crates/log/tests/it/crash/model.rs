//! The expected content of a log: the appended batches, and which of them are durable.
//!
//! The model is deliberately simple. A batch is identified by its checksum, which covers all its records; producers,
//! transactions and epochs are derived by replaying the batches.

use std::collections::BTreeMap;

use ottla_record::BatchHeader;

/// A batch that was passed to the log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Batch {
    pub(crate) base: u64,
    /// Offset after its last record.
    pub(crate) next: u64,
    pub(crate) epoch: u32,
    pub(crate) crc: u32,
    pub(crate) producer: Option<u64>,
    pub(crate) kind: BatchKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BatchKind {
    Data { first_sequence: u32, transactional: bool },
    Marker { aborts: bool },
}

// A terse format, because a failed run prints dozens of batches.
impl std::fmt::Debug for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { base, next, epoch, crc, producer, kind } = self;
        write!(f, "{base}..{next} e{epoch} {crc:08x}")?;
        match (producer, kind) {
            (None, _) => Ok(()),
            (Some(id), BatchKind::Marker { aborts }) => write!(f, " p{id} aborts={aborts}"),
            (Some(id), BatchKind::Data { first_sequence, .. }) => {
                write!(f, " p{id}#{first_sequence}")
            }
        }
    }
}

impl Batch {
    /// A batch as read from the disk.
    pub(crate) fn from_header(header: &BatchHeader) -> Self {
        let aborts = false;
        let first_sequence = header.base_sequence.map(|first| first.0);
        let transactional = header.attributes.is_transactional();
        let data = |first_sequence| BatchKind::Data { first_sequence, transactional };
        Self {
            base: header.base_offset.0,
            next: header.next_offset().0,
            epoch: header.leader_epoch.map_or(u32::MAX, |epoch| epoch.0),
            crc: header.crc,
            producer: header.producer_id.map(|id| id.0),
            kind: first_sequence.map_or(BatchKind::Marker { aborts }, data),
        }
    }

    /// Whether `found`, which was read from disk, is this batch.
    pub(crate) fn is_same_as(&self, found: &Self) -> bool {
        let identity = |batch: &Self| (batch.base, batch.next, batch.epoch, batch.crc);
        identity(self) == identity(found)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProducerState {
    pub(crate) last_sequence: Option<u32>,
    pub(crate) transaction_start: Option<u64>,
    /// Base offset of its last data batch.
    pub(crate) last_batch_offset: u64,
}

/// An aborted transaction: producer, first offset, offset of the marker.
pub(crate) type AbortedTxn = (u64, u64, u64);

/// The expected state of the log after the workload steps so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Model {
    /// In offset order; the last batch may not be written yet.
    pub(crate) batches: Vec<Batch>,
    /// The batches as they were before a truncation that is still in progress.
    pub(crate) before_truncation: Option<Vec<Batch>>,
    /// Offset up to which records were reported as durable.
    pub(crate) durable: u64,
    /// Offset up to which records may be missing, because they were deleted or are being deleted.
    pub(crate) deleted_to: u64,
    /// The log start offset in memory, which may not be checkpointed yet.
    pub(crate) log_start: u64,
    /// The offset at which the log starts if it has no batches.
    pub(crate) base_offset: u64,
    pub(crate) epoch: u32,
    /// A counter that makes record values unique, so that no two batches are equal.
    pub(crate) serial: u64,
}

impl Model {
    pub(crate) fn end(&self) -> u64 {
        self.batches.last().map_or(self.base_offset, |batch| batch.next)
    }

    pub(crate) fn producers_at(&self, end: u64) -> BTreeMap<u64, ProducerState> {
        replay(&self.batches, end).0
    }

    /// The possible contents of the log: the current batches, and the batches before a truncation in progress.
    pub(crate) fn possible_contents(&self) -> impl Iterator<Item = &[Batch]> {
        [Some(&self.batches), self.before_truncation.as_ref()]
            .into_iter()
            .flatten()
            .map(Vec::as_slice)
    }
}

/// Derives the producer states and aborted transactions from the batches below `end`.
pub(crate) fn replay(
    batches: &[Batch],
    end: u64,
) -> (BTreeMap<u64, ProducerState>, Vec<AbortedTxn>) {
    let mut producers: BTreeMap<u64, ProducerState> = BTreeMap::new();
    let mut aborted = Vec::new();
    for batch in batches.iter().filter(|batch| batch.next <= end) {
        let Some(id) = batch.producer else { continue };
        let state = producers.entry(id).or_default();
        match batch.kind {
            BatchKind::Data { first_sequence, transactional } => {
                let count = u32::try_from(batch.next - batch.base).expect("small");
                state.last_sequence = Some(first_sequence + count - 1);
                state.last_batch_offset = batch.base;
                if transactional && state.transaction_start.is_none() {
                    state.transaction_start = Some(batch.base);
                }
            }
            BatchKind::Marker { aborts } => {
                if let (Some(start), true) = (state.transaction_start.take(), aborts) {
                    aborted.push((id, start, batch.base));
                }
            }
        }
    }
    (producers, aborted)
}
