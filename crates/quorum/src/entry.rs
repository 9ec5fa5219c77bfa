//! Raft log entries, and the offsets that their batches occupy.
//!
//! Raft indexes entries and Kafka indexes records, so a [`LogEntry`] has both positions. An entry is empty (a new
//! leader's first entry), a batch of records, or a batch with a voter change.

use bytes::Bytes;
use ottla_record::{Batch, BatchError};
use ottla_types::{LeaderEpoch, Offset};
use prost::Message as _;
use raft::eraftpb::{Entry, EntryType};

use crate::ids::RaftId;

/// The effect of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// No effect; the entry has no batch and occupies no offset.
    Empty,
    /// Appends the entry's batch.
    Batch,
    /// Appends a KRaftVoters batch and adds this voter.
    AddVoter(RaftId),
    /// Appends a KRaftVoters batch and removes this voter.
    RemoveVoter(RaftId),
}

/// An entry with its position in both logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Position in raft's log.
    pub index: u64,
    /// Raft's term: the epoch of the leader that proposed the entry.
    pub term: u64,
    /// Offset of the first record. An empty entry has `base == end`, the log end offset at that point.
    pub base: Offset,
    /// Offset after the last record.
    pub end: Offset,
    /// The entry's effect.
    pub kind: EntryKind,
    /// The batch, in Kafka's format; empty for an empty entry.
    pub batch: Bytes,
}

/// Why an entry is invalid; a correct leader never proposes such an entry.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EntryError {
    /// The batch is corrupt.
    #[error("entry {index} has a corrupt batch")]
    Batch {
        /// Raft index.
        index: u64,
        /// The cause.
        #[source]
        source: BatchError,
    },
    /// The batch does not start at the log end offset.
    #[error("entry {index} starts at offset {got}, but the log end offset is {expected}")]
    Offset {
        /// Raft index.
        index: u64,
        /// The batch's base offset.
        got: Offset,
        /// The expected base offset.
        expected: Offset,
    },
    /// The batch's leader epoch differs from the entry's term.
    #[error("entry {index} of term {term} contains a batch from a different epoch")]
    Epoch {
        /// Raft index.
        index: u64,
        /// Raft term.
        term: u64,
    },
    /// An entry of a type that is never proposed.
    #[error("entry {index} has an unknown type")]
    Kind {
        /// Raft index.
        index: u64,
    },
}

impl LogEntry {
    /// Validates a batch and creates an entry whose offsets start at `base`.
    ///
    /// # Errors
    /// The batch is corrupt, does not start at `base`, or has an epoch other than the entry's term.
    pub(crate) fn from_batch(
        index: u64,
        term: u64,
        base: Offset,
        kind: EntryKind,
        batch: Bytes,
    ) -> Result<Self, EntryError> {
        if kind == EntryKind::Empty {
            return Ok(Self { index, term, base, end: base, kind, batch: Bytes::new() });
        }
        let parsed = Batch::parse_checked(batch);
        let parsed = parsed.map_err(|source| EntryError::Batch { index, source })?;
        let header = *parsed.header();
        if header.base_offset != base {
            return Err(EntryError::Offset { index, got: header.base_offset, expected: base });
        }
        if header.leader_epoch.map(|epoch| u64::from(epoch.0)) != Some(term) {
            return Err(EntryError::Epoch { index, term });
        }
        Ok(Self { index, term, base, end: header.next_offset(), kind, batch: parsed.into_bytes() })
    }

    /// Converts a raft entry, whose offsets start at `base`.
    pub(crate) fn from_raft(entry: &Entry, base: Offset) -> Result<Self, EntryError> {
        let (kind, batch) = decode_entry(entry).ok_or(EntryError::Kind { index: entry.index })?;
        Self::from_batch(entry.index, entry.term, base, kind, batch)
    }

    pub(crate) fn to_raft(&self) -> Entry {
        raft_entry(self.index, self.term, self.kind, &self.batch)
    }

    /// The entry's term as a leader epoch.
    pub fn epoch(&self) -> LeaderEpoch {
        term_to_epoch(self.term)
    }
}

/// Converts a raft term to a Kafka epoch. Terms from peers are validated before they reach raft.
pub(crate) fn term_to_epoch(term: u64) -> LeaderEpoch {
    LeaderEpoch(u32::try_from(term).expect("a term fits in an epoch"))
}

pub(crate) fn raft_entry(index: u64, term: u64, kind: EntryKind, batch: &Bytes) -> Entry {
    let mut entry = Entry { index, term, ..Entry::default() };
    match kind {
        EntryKind::Empty => {}
        EntryKind::Batch => entry.data = batch.clone(),
        EntryKind::AddVoter(id) => set_conf_change(&mut entry, ADD_NODE, id, batch),
        EntryKind::RemoveVoter(id) => set_conf_change(&mut entry, REMOVE_NODE, id, batch),
    }
    entry
}

const ADD_NODE: i32 = 0;
const REMOVE_NODE: i32 = 1;

// The fields of raft's `ConfChange` that Ottla uses. Bytes from the network are parsed with this type and then
// re-encoded, so raft's protobuf library only ever parses bytes that this node produced.
#[derive(Clone, PartialEq, prost::Message)]
struct ConfChange {
    #[prost(int32, tag = "2")]
    change_type: i32,
    #[prost(uint64, tag = "3")]
    node_id: u64,
}

fn set_conf_change(entry: &mut Entry, change_type: i32, id: RaftId, batch: &Bytes) {
    entry.set_entry_type(EntryType::EntryConfChange);
    entry.data = ConfChange { change_type, node_id: id.to_wire() }.encode_to_vec().into();
    entry.context = batch.clone();
}

/// Returns an entry's kind and batch; `None` for an entry type that Ottla never proposes.
pub(crate) fn decode_entry(entry: &Entry) -> Option<(EntryKind, Bytes)> {
    match entry.get_entry_type() {
        EntryType::EntryNormal if entry.data.is_empty() => Some((EntryKind::Empty, Bytes::new())),
        EntryType::EntryNormal => Some((EntryKind::Batch, entry.data.clone())),
        EntryType::EntryConfChange => {
            let change = ConfChange::decode(entry.data.clone()).ok()?;
            let id = RaftId::from_wire(change.node_id)?;
            let kind = match change.change_type {
                ADD_NODE => EntryKind::AddVoter(id),
                REMOVE_NODE => EntryKind::RemoveVoter(id),
                _ => return None,
            };
            Some((kind, entry.context.clone()))
        }
        EntryType::EntryConfChangeV2 => None,
    }
}
