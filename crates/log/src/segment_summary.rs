//! Lookups in the indexes of a segment that is not on the local disk.
//!
//! The indexes of a 1 GiB segment take up to 5 MiB. A summary keeps one entry per 64 KiB of records, so that those of
//! many segments fit in memory.

use ottla_types::{Offset, Timestamp};

use crate::index::{IndexEntry, OffsetEntry, TimeEntry};
use crate::partition::SegmentIndexes;
use crate::txn_index::AbortedTransaction;

/// The minimum distance between the positions of two entries.
const ENTRY_INTERVAL_BYTES: u32 = 64 << 10;

/// The offset, time and transaction indexes of one segment.
#[derive(Clone, Debug)]
pub struct SegmentSummary {
    offsets: Vec<OffsetEntry>,
    /// The largest timestamp up to the offset entry after the position. Both ascend.
    timestamps: Vec<(Timestamp, u32)>,
    aborted: Vec<AbortedTransaction>,
}

impl SegmentSummary {
    /// Parses the indexes of the segment with this base offset.
    ///
    /// # Errors
    /// Returns the reason why the transaction index is corrupt. The other two hold only hints, and are used up to their
    /// first invalid entry.
    pub fn parse(base: Offset, indexes: &SegmentIndexes) -> Result<Self, String> {
        let aborted: Vec<_> = entries(base, &indexes.transactions).collect();
        if aborted.len() * AbortedTransaction::LEN != indexes.transactions.len() {
            return Err(format!("entry {} of the transaction index is corrupt", aborted.len()));
        }

        let mut summary = Self { offsets: Vec::new(), timestamps: Vec::new(), aborted };
        for entry in entries::<OffsetEntry>(base, &indexes.offsets) {
            let previous = summary.offsets.last().map_or(0, |last| last.position);
            if entry.position - previous >= ENTRY_INTERVAL_BYTES {
                summary.offsets.push(entry);
            }
        }

        for entry in entries::<TimeEntry>(base, &indexes.timestamps) {
            let position = summary.last_position(|it| it.offset < entry.offset);
            summary.timestamps.pop_if(|last| last.1 == position);
            summary.timestamps.push((entry.timestamp, position));
        }

        summary.offsets.shrink_to_fit();
        summary.timestamps.shrink_to_fit();
        Ok(summary)
    }

    /// The position of a batch at or before the one that contains `offset`.
    pub fn position_of_offset(&self, offset: Offset) -> u64 {
        self.last_position(|entry| entry.offset <= offset).into()
    }

    /// The position of a batch at or before the first one with a timestamp of `target` or later.
    pub fn position_of_timestamp(&self, target: Timestamp) -> u64 {
        // Every increase of the largest timestamp is recorded at the next offset index entry. So no batch up to the
        // offset entry before the first sufficient time entry reaches the target.
        let older = self.timestamps.partition_point(|(largest, _)| *largest < target);
        self.timestamps.get(older).or_else(|| self.timestamps.last()).map_or(0, |it| it.1.into())
    }

    /// The transactions whose abort markers are in the segment, ordered by marker offset.
    pub fn aborted_transactions(&self) -> &[AbortedTransaction] {
        &self.aborted
    }

    /// The heap memory that the summary uses, in bytes.
    pub fn memory_bytes(&self) -> usize {
        size_of_val(&*self.offsets) + size_of_val(&*self.timestamps) + size_of_val(&*self.aborted)
    }

    fn last_position(&self, is_before: impl Fn(&OffsetEntry) -> bool) -> u32 {
        let before = &self.offsets[..self.offsets.partition_point(is_before)];
        before.last().map_or(0, |entry| entry.position)
    }
}

/// The entries up to the first one that is invalid or out of order.
fn entries<E: IndexEntry>(base: Offset, bytes: &[u8]) -> impl Iterator<Item = E> {
    let mut previous: Option<E> = None;
    bytes.chunks_exact(E::LEN).map_while(move |raw| {
        let entry = E::decode(base, raw)?;
        previous.replace(entry).is_none_or(|it| entry.can_follow(&it)).then_some(entry)
    })
}
