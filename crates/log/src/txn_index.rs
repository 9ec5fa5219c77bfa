//! The transaction index (`.txnindex`), which lists aborted transactions for `read_committed` consumers.
//!
//! Like the other indexes, it is kept in memory for the active segment, and its file is complete once the segment is
//! closed. A segment without aborted transactions has no such file. Source: Kafka's `AbortedTxn`, `TransactionIndex`.

use ottla_types::{Offset, ProducerId};

use crate::format::{
    INDEX_SWAP_SUFFIXES, TXN_ENTRY_LEN, TXN_INDEX_CLEANED_SUFFIX, TXN_INDEX_SUFFIX,
};
use crate::index::IndexEntry;

/// An aborted transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedTransaction {
    /// The transaction's producer.
    pub producer_id: ProducerId,
    /// The offset of the transaction's first record in this partition.
    pub first_offset: Offset,
    /// The offset of the abort marker.
    pub last_offset: Offset,
    /// The last stable offset just after the abort. Every aborted transaction that starts below this offset is in this
    /// entry or an earlier one, so a search can stop here.
    pub last_stable_offset: Offset,
}

impl AbortedTransaction {
    /// Whether the transaction overlaps the range `from..end`.
    pub(crate) fn overlaps(&self, from: Offset, end: Offset) -> bool {
        from <= self.last_offset && self.first_offset < end
    }
}

const VERSION: i16 = 0;

impl IndexEntry for AbortedTransaction {
    const LEN: usize = TXN_ENTRY_LEN;
    const REQUIRED: bool = false;
    const SUFFIXES: [&'static str; 3] =
        [TXN_INDEX_SUFFIX, TXN_INDEX_CLEANED_SUFFIX, INDEX_SWAP_SUFFIXES[2]];

    fn decode(_base: Offset, bytes: &[u8]) -> Option<Self> {
        let (version, rest) = bytes.split_first_chunk()?;
        if i16::from_be_bytes(*version) != VERSION {
            return None;
        }
        let mut numbers = rest.chunks_exact(size_of::<i64>());
        let mut next = || numbers.next()?.try_into().ok().map(i64::from_be_bytes);
        Some(Self {
            producer_id: ProducerId::from_wire(next()?)?,
            first_offset: Offset::from_wire(next()?)?,
            last_offset: Offset::from_wire(next()?)?,
            last_stable_offset: Offset::from_wire(next()?)?,
        })
    }

    fn encode(&self, _base: Offset, out: &mut Vec<u8>) {
        out.extend_from_slice(&VERSION.to_be_bytes());
        for number in [
            self.producer_id.to_wire(),
            self.first_offset.to_wire(),
            self.last_offset.to_wire(),
            self.last_stable_offset.to_wire(),
        ] {
            out.extend_from_slice(&number.to_be_bytes());
        }
    }

    fn can_follow(&self, previous: &Self) -> bool {
        previous.last_offset < self.last_offset
    }
}
