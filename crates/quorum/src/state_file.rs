//! The `ottla-quorum.state` file: raft's hard state, and the start of the write-ahead log.
//!
//! The file is small and always replaced atomically: write a temporary file, sync, rename, sync the directory.
//! `docs/formats/quorum.md` shows the layout. This module does no I/O.

use bytes::{BufMut, Bytes, BytesMut};
use ottla_codec::{DecodeError, Reader};
use ottla_types::{DirectoryId, LeaderEpoch, NodeId, Offset, Uuid};

use crate::ids::{IdTable, RaftId, ReplicaKey};

const MAGIC: &[u8; 8] = b"ottlaqst";
const FORMAT: u32 = 1;
const CRC_LEN: usize = 4;
const MAX_REPLICAS: u32 = 100_000;

/// A position after an entry, as both a raft index and a metadata log offset; used mainly for the trim point.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPoint {
    /// Raft index of the entry; 0 if nothing has been trimmed.
    pub index: u64,
    /// Term of the entry.
    pub term: u64,
    /// The metadata log's end offset after this entry.
    pub end: Offset,
    /// Epoch of the last batch up to this entry; `None` if there is none.
    pub epoch: Option<LeaderEpoch>,
}

/// Content of `ottla-quorum.state`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StateFile {
    /// Generation of the current write-ahead log; older generations are obsolete.
    pub generation: u64,
    /// Raft's current term.
    pub term: u64,
    /// The replica that this node voted for in this term.
    pub vote: Option<RaftId>,
    /// This node's raft id.
    pub own: Option<RaftId>,
    /// The trim point: the last entry that was removed from the start of the write-ahead log.
    pub trimmed: LogPoint,
    /// Raft ids of all replicas.
    pub ids: IdTable,
}

/// Why the file cannot be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StateFileError {
    /// The checksum is wrong.
    #[error("ottla-quorum.state is corrupt")]
    Damaged,
    /// The magic bytes or the format number are unknown.
    #[error("ottla-quorum.state has an unknown format")]
    Format,
    /// A field failed to decode.
    #[error("ottla-quorum.state")]
    Field(#[from] DecodeError),
    /// A newer release wrote the file. Holds the file's format version.
    #[error(
        "ottla-quorum.state has version {0}, and this release reads up to {FORMAT}: start the newer release that wrote it"
    )]
    Newer(u32),
}

impl StateFile {
    /// Encodes the file.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(128);
        out.put_slice(MAGIC);
        out.put_u32(FORMAT);
        out.put_u64(self.generation);
        out.put_u64(self.term);
        out.put_u64(self.vote.map_or(0, RaftId::to_wire));
        out.put_u64(self.own.map_or(0, RaftId::to_wire));
        out.put_u64(self.trimmed.index);
        out.put_u64(self.trimmed.term);
        out.put_u64(self.trimmed.end.0);
        out.put_i32(LeaderEpoch::option_to_wire(self.trimmed.epoch));

        let pairs: Vec<_> = self.ids.pairs().collect();
        out.put_u32(u32::try_from(pairs.len()).expect("far fewer than 2^32 replicas"));
        for (id, key) in pairs {
            out.put_u64(id.to_wire());
            out.put_i32(key.node.to_wire());
            out.put_slice(&key.directory.unwrap_or_default().0.bytes());
        }

        out.put_u32(crc_fast::crc32_iscsi(&out));
        out.freeze()
    }

    /// Decodes the file.
    ///
    /// # Errors
    /// The file is corrupt, or has a newer format.
    pub fn decode(bytes: &Bytes) -> Result<Self, StateFileError> {
        let split = bytes.len().checked_sub(CRC_LEN).ok_or(StateFileError::Damaged)?;
        let body = bytes.slice(..split);
        let crc = bytes.slice(split..);
        if crc != crc_fast::crc32_iscsi(&body).to_be_bytes()[..] {
            return Err(StateFileError::Damaged);
        }

        let mut reader = Reader::new(body);
        let magic = reader.bytes_exact("magic", MAGIC.len())?;
        match (&magic[..] == MAGIC, reader.u32("format")?) {
            (true, FORMAT) => {}
            (true, newer) if newer > FORMAT => return Err(StateFileError::Newer(newer)),
            _ => return Err(StateFileError::Format),
        }

        let mut state = Self {
            generation: read_u64(&mut reader, "generation")?,
            term: read_u64(&mut reader, "term")?,
            vote: RaftId::from_wire(read_u64(&mut reader, "vote")?),
            own: RaftId::from_wire(read_u64(&mut reader, "own raft id")?),
            trimmed: LogPoint {
                index: read_u64(&mut reader, "trimmed index")?,
                term: read_u64(&mut reader, "trimmed term")?,
                end: Offset(read_u64(&mut reader, "trimmed end offset")?),
                epoch: LeaderEpoch::from_wire(reader.i32("trimmed epoch")?),
            },
            ids: IdTable::default(),
        };

        let replicas = reader.u32("replicas")?;
        let mut pairs = Vec::new();
        for _ in 0..replicas.min(MAX_REPLICAS) {
            let id = RaftId::from_wire(read_u64(&mut reader, "raft id")?);
            let node = NodeId::from_wire(reader.i32("node id")?);
            let directory = Uuid(reader.array16("directory id")?);
            let directory = Some(DirectoryId(directory)).filter(|id| !id.0.is_zero());
            pairs.extend(id.zip(node).map(|(id, node)| (id, ReplicaKey { node, directory })));
        }

        state.ids = IdTable::from_pairs(pairs);
        Ok(state)
    }
}

fn read_u64(reader: &mut Reader, field: &'static str) -> Result<u64, DecodeError> {
    Ok(reader.i64(field)?.cast_unsigned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state() -> StateFile {
        let directory = DirectoryId(Uuid::from_parts(3, 4));
        let keys = [ReplicaKey::of_node(NodeId(0)), ReplicaKey::new(NodeId(7), directory)];
        StateFile {
            generation: 2,
            term: 9,
            vote: RaftId::from_wire(8),
            own: RaftId::from_wire(1),
            trimmed: LogPoint { index: 40, term: 8, end: Offset(77), epoch: Some(LeaderEpoch(6)) },
            ids: IdTable::initial(keys),
        }
    }

    #[test]
    fn state_file_round_trips() {
        for state in [state(), StateFile::default()] {
            assert_eq!(StateFile::decode(&state.encode()).unwrap(), state);
        }
    }

    #[test]
    fn detects_every_bit_flip_and_truncation() {
        let encoded = state().encode();
        for at in 0..encoded.len() {
            let mut flipped = encoded.to_vec();
            flipped[at] ^= 1;
            assert!(StateFile::decode(&flipped.into()).is_err(), "bit flip at {at}");
            assert!(StateFile::decode(&encoded.slice(..at)).is_err(), "truncated at {at}");
        }
    }
}
