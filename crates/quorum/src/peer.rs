//! Messages between controllers: this crate's representation of raft messages, decoded with size limits.
//!
//! Received bytes are first decoded into a [`PeerMessage`] and then converted to raft's types, so that raft's protobuf
//! library never reads bytes from the network (it is subject to unbounded recursion, RUSTSEC-2024-0437). This module
//! only checks that a message is well-formed; the quorum validates the content.

use bytes::{Buf, Bytes};
use prost::Message as _;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use raft::eraftpb::{ConfState, Message, MessageType, Snapshot};

use ottla_types::{DirectoryId, ErrorOrigin, LeaderEpoch, NodeId, Offset, Uuid};

use crate::entry::{EntryKind, decode_entry, raft_entry};
use crate::handover::LogId;
use crate::ids::{IdTable, RaftId, ReplicaKey};
use crate::snapshot::SnapshotId;
use crate::voters::{Endpoint, Voter};

/// Maximum size of a peer message, in bytes.
pub const MAX_PEER_MESSAGE: usize = 16 << 20;
/// Maximum size of a hello message, in bytes.
const MAX_HELLO_MESSAGE: usize = 16 << 10;
// Decoded entries use more memory than their encoding, so their count is limited separately.
const MAX_ENTRIES: usize = 100_000;
const ENTRIES_TAG: u32 = 14;
// The context that raft sets in a vote request caused by a leadership transfer.
const TRANSFER_CONTEXT: &[u8] = b"CampaignTransfer";

/// One message between controllers; the fields have the same names and meaning as in raft.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PeerMessage {
    /// Cluster of the sender.
    #[prost(string, tag = "1")]
    pub cluster_id: String,
    /// Raft id of the sender.
    #[prost(uint64, tag = "2")]
    pub from: u64,
    /// Node id of the sender.
    #[prost(uint32, tag = "3")]
    pub from_node: u32,
    /// Directory id of the sender.
    #[prost(bytes = "bytes", tag = "4")]
    pub from_directory: Bytes,
    /// Raft id of the receiver.
    #[prost(uint64, tag = "5")]
    pub to: u64,
    /// Raft's `MessageType`.
    #[prost(uint32, tag = "6")]
    pub kind: u32,
    /// Term of the sender.
    #[prost(uint64, tag = "7")]
    pub term: u64,
    /// Term of the entry at `index`.
    #[prost(uint64, tag = "8")]
    pub log_term: u64,
    /// Index of an entry.
    #[prost(uint64, tag = "9")]
    pub index: u64,
    /// Index of the sender's last committed entry.
    #[prost(uint64, tag = "10")]
    pub commit: u64,
    /// Term of the entry at `commit`.
    #[prost(uint64, tag = "11")]
    pub commit_term: u64,
    /// Whether this is a rejection.
    #[prost(bool, tag = "12")]
    pub reject: bool,
    /// In a rejection, the index from which the sender wants replication to continue.
    #[prost(uint64, tag = "13")]
    pub reject_hint: u64,
    /// Entries after `index`.
    #[prost(message, repeated, tag = "14")]
    pub entries: Vec<PeerEntry>,
    /// Identifies a snapshot; the receiver fetches it with FetchSnapshot.
    #[prost(message, optional, tag = "15")]
    pub snapshot: Option<PeerSnapshot>,
    /// Whether the vote request is part of a leadership transfer.
    #[prost(bool, tag = "16")]
    pub transfer: bool,
}

/// A further field of [`PeerMessage`], which cannot get a new one without breaking programs that construct it.
#[derive(Clone, PartialEq, prost::Message)]
struct PeerMessageExtension {
    #[prost(uint64, tag = "17")]
    log_id: u64,
}

/// The sender's log id in an encoded [`PeerMessage`].
pub(crate) fn parse_log_id(message: Bytes) -> Result<LogId, PeerError> {
    Ok(LogId(PeerMessageExtension::decode(message)?.log_id))
}

/// A raft log entry.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PeerEntry {
    /// Raft index.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// Raft term.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// Raft id of the voter to add; 0 if none.
    #[prost(uint64, tag = "3")]
    pub added: u64,
    /// Raft id of the voter to remove; 0 if none.
    #[prost(uint64, tag = "4")]
    pub removed: u64,
    /// The batch in Kafka's format.
    #[prost(bytes = "bytes", tag = "5")]
    pub batch: Bytes,
}

/// The identity of a snapshot, and what the receiver needs in addition to its records.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PeerSnapshot {
    /// Raft index of the last entry that the snapshot covers.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// Term of that entry.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// End offset.
    #[prost(uint64, tag = "3")]
    pub end: u64,
    /// Epoch of the last batch.
    #[prost(uint32, tag = "4")]
    pub epoch: u32,
    /// Raft ids of the voters as of the snapshot.
    #[prost(uint64, repeated, tag = "5")]
    pub voters: Vec<u64>,
    /// Raft ids of all replicas.
    #[prost(message, repeated, tag = "6")]
    pub ids: Vec<PeerId>,
}

/// A replica and its raft id.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PeerId {
    /// Raft id.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Node id.
    #[prost(uint32, tag = "2")]
    pub node: u32,
    /// Directory id; empty if there is none.
    #[prost(bytes = "bytes", tag = "3")]
    pub directory: Bytes,
}

/// The message with which a controller that has no contact with a leader asks the leader to replicate to it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PeerHello {
    /// The sender's cluster id.
    #[prost(string, tag = "1")]
    pub cluster_id: String,
    /// The sender's node id.
    #[prost(uint32, tag = "2")]
    pub node: u32,
    /// The sender's directory id.
    #[prost(bytes = "bytes", tag = "3")]
    pub directory: Bytes,
    /// The sender's endpoints.
    #[prost(message, repeated, tag = "4")]
    pub endpoints: Vec<PeerEndpoint>,
}

/// Endpoint of a controller, for one listener name.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PeerEndpoint {
    /// Listener name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Host name or address.
    #[prost(string, tag = "2")]
    pub host: String,
    /// TCP port.
    #[prost(uint32, tag = "3")]
    pub port: u32,
}

/// Why a message is rejected without a response.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PeerError {
    /// The bytes are not a valid message.
    #[error("malformed quorum message")]
    Form(#[from] prost::DecodeError),
    /// The message is too long, or has too many entries.
    #[error("quorum message is too large ({len} bytes, {elements} entries counted)")]
    TooLarge {
        /// Size in bytes.
        len: usize,
        /// Number of entries.
        elements: usize,
    },
    /// A field has an invalid value.
    #[error("quorum message has an invalid {0}")]
    Field(&'static str),
    /// The sender belongs to a different cluster.
    #[error("quorum message is from a different cluster, {0:?}")]
    Cluster(String),
    /// The message is addressed to a different raft id, for example because this node's disk was replaced.
    #[error("quorum message is addressed to raft id {0}, not to this replica")]
    Receiver(String),
    /// A message type that peers must not send. Raft followers would forward proposals, but only the leader may
    /// propose, because batches contain their base offset.
    #[error("quorum messages of type {0} are not accepted from peers")]
    Kind(String),
    /// The message contradicts this node's log.
    #[error("quorum message contradicts the local log: {0}")]
    Contradiction(String),
    /// This node, the sender or the receiver, belongs to a quorum that a forced recovery has replaced.
    #[error(
        "the quorum was recovered without controller {0}; stop it and run `ottla quorum rejoin` there"
    )]
    Superseded(NodeId),
    /// The sender and the receiver have different raft logs, as happens briefly during a migration from Kafka.
    #[error("quorum message belongs to another raft log")]
    OtherLog,
}

impl PeerError {
    /// The party responsible for the error. Only Ottla controllers send these messages, so a malformed message is a
    /// bug.
    pub fn blame(&self) -> ErrorOrigin {
        match self {
            // The sender does not know yet that this node has a new disk.
            Self::Receiver(_) | Self::OtherLog => ErrorOrigin::Client,
            Self::Cluster(_) | Self::Superseded(_) => ErrorOrigin::Operator,
            Self::Contradiction(_) => ErrorOrigin::Disk,
            Self::Form(_) | Self::TooLarge { .. } | Self::Field(_) | Self::Kind(_) => {
                ErrorOrigin::Bug
            }
        }
    }
}

impl PeerMessage {
    /// Decodes a message, enforcing size limits.
    ///
    /// # Errors
    /// The message is malformed, or exceeds a limit.
    pub fn parse(bytes: Bytes) -> Result<Self, PeerError> {
        let len = bytes.len();
        if len > MAX_PEER_MESSAGE {
            return Err(PeerError::TooLarge { len, elements: 0 });
        }
        let elements = count_entries(bytes.clone())?;
        if elements > MAX_ENTRIES {
            return Err(PeerError::TooLarge { len, elements });
        }
        Ok(Self::decode(bytes)?)
    }

    /// Encodes the message for the network.
    pub fn encode(&self) -> Bytes {
        self.encode_to_vec().into()
    }

    pub(crate) fn encode_with_log_id(&self, log: LogId) -> Bytes {
        let mut bytes = self.encode_to_vec();
        bytes.extend(PeerMessageExtension { log_id: log.0 }.encode_to_vec());
        bytes.into()
    }

    pub(crate) fn sender(&self) -> Result<ReplicaKey, PeerError> {
        replica_key(self.from_node, &self.from_directory)
    }

    /// Converts to raft's message type.
    pub(crate) fn to_raft(&self) -> Result<Message, PeerError> {
        let mut message = Message {
            from: self.from,
            to: self.to,
            term: self.term,
            log_term: self.log_term,
            index: self.index,
            commit: self.commit,
            commit_term: self.commit_term,
            reject: self.reject,
            reject_hint: self.reject_hint,
            ..Message::default()
        };
        message.set_msg_type(accepted_message_type(self.kind)?);
        if self.transfer {
            message.context = Bytes::from_static(TRANSFER_CONTEXT);
        }

        let entries = self.entries.iter().map(|entry| {
            Ok(raft_entry(entry.index, entry.term, entry.entry_kind()?, &entry.batch))
        });
        message.set_entries(entries.collect::<Result<Vec<_>, PeerError>>()?.into());

        if let Some(offered) = &self.snapshot {
            let mut snapshot = Snapshot::default();
            let metadata = snapshot.mut_metadata();
            metadata.index = offered.index;
            metadata.term = offered.term;
            // Raft ignores a snapshot whose configuration lacks the receiver.
            let learners =
                if offered.voters.contains(&self.to) { Vec::new() } else { vec![self.to] };
            metadata.set_conf_state(ConfState::from((offered.voters.clone(), learners)));
            message.set_snapshot(snapshot);
        }

        Ok(message)
    }

    /// Converts from raft's type. `snapshot` is set if the message offers a snapshot.
    pub(crate) fn from_raft(
        message: &Message,
        cluster_id: &str,
        own: ReplicaKey,
        snapshot: Option<PeerSnapshot>,
    ) -> Self {
        let entries = message.entries.iter().map(|entry| {
            let (kind, batch) = decode_entry(entry).expect("local entries have known types");
            let (added, removed) = match kind {
                EntryKind::Empty | EntryKind::Batch => (0, 0),
                EntryKind::AddVoter(id) => (id.to_wire(), 0),
                EntryKind::RemoveVoter(id) => (0, id.to_wire()),
            };
            PeerEntry { index: entry.index, term: entry.term, added, removed, batch }
        });

        Self {
            cluster_id: cluster_id.to_owned(),
            from: message.from,
            from_node: own.node.0,
            from_directory: directory_bytes(own),
            to: message.to,
            kind: message_type_code(message.get_msg_type()),
            term: message.term,
            log_term: message.log_term,
            index: message.index,
            commit: message.commit,
            commit_term: message.commit_term,
            reject: message.reject,
            reject_hint: message.reject_hint,
            entries: entries.collect(),
            snapshot,
            transfer: &message.context[..] == TRANSFER_CONTEXT,
        }
    }
}

impl PeerHello {
    /// Creates a controller's hello message.
    pub fn new(cluster_id: &str, own: &Voter) -> Self {
        let endpoint = |endpoint: &Endpoint| PeerEndpoint {
            name: endpoint.name.clone(),
            host: endpoint.host.clone(),
            port: endpoint.port.into(),
        };
        Self {
            cluster_id: cluster_id.to_owned(),
            node: own.key.node.0,
            directory: directory_bytes(own.key),
            endpoints: own.endpoints.iter().map(endpoint).collect(),
        }
    }

    /// Encodes the hello message for the network.
    pub fn encode(&self) -> Bytes {
        self.encode_to_vec().into()
    }

    /// Decodes a hello message, enforcing a size limit.
    ///
    /// # Errors
    /// The message is malformed, or exceeds the limit.
    pub fn parse(bytes: Bytes) -> Result<Self, PeerError> {
        let len = bytes.len();
        if len > MAX_HELLO_MESSAGE {
            return Err(PeerError::TooLarge { len, elements: 0 });
        }
        Ok(Self::decode(bytes)?)
    }

    /// The sender, as a voter.
    pub(crate) fn voter(&self) -> Result<Voter, PeerError> {
        let endpoints = self.endpoints.iter().map(|endpoint| {
            let port = u16::try_from(endpoint.port).map_err(|_| PeerError::Field("port"))?;
            Ok(Endpoint { name: endpoint.name.clone(), host: endpoint.host.clone(), port })
        });
        let endpoints = endpoints.collect::<Result<Vec<_>, PeerError>>()?;
        Ok(Voter::new(replica_key(self.node, &self.directory)?, endpoints))
    }
}

impl PeerEntry {
    pub(crate) fn entry_kind(&self) -> Result<EntryKind, PeerError> {
        match (
            RaftId::from_wire(self.added),
            RaftId::from_wire(self.removed),
            self.batch.is_empty(),
        ) {
            (None, None, true) => Ok(EntryKind::Empty),
            (None, None, false) => Ok(EntryKind::Batch),
            (Some(id), None, false) => Ok(EntryKind::AddVoter(id)),
            (None, Some(id), false) => Ok(EntryKind::RemoveVoter(id)),
            _ => Err(PeerError::Field("entry")),
        }
    }
}

impl PeerSnapshot {
    pub(crate) fn id(&self) -> Result<SnapshotId, PeerError> {
        let end = i64::try_from(self.end).ok().and_then(Offset::from_wire);
        let epoch = i32::try_from(self.epoch).ok().and_then(LeaderEpoch::from_wire);
        match (end, epoch) {
            (Some(end), Some(epoch)) if self.index > 0 => Ok(SnapshotId { end, epoch }),
            _ => Err(PeerError::Field("snapshot")),
        }
    }

    pub(crate) fn id_table(&self) -> Result<IdTable, PeerError> {
        let pairs = self.ids.iter().map(|pair| {
            let id = RaftId::from_wire(pair.id).ok_or(PeerError::Field("raft id"))?;
            Ok((id, replica_key(pair.node, &pair.directory)?))
        });
        Ok(IdTable::from_pairs(pairs.collect::<Result<Vec<_>, PeerError>>()?))
    }
}

impl PeerId {
    pub(crate) fn new(id: RaftId, key: ReplicaKey) -> Self {
        Self { id: id.to_wire(), node: key.node.0, directory: directory_bytes(key) }
    }
}

pub(crate) fn replica_key(node: u32, directory: &Bytes) -> Result<ReplicaKey, PeerError> {
    let node = i32::try_from(node).ok().and_then(NodeId::from_wire);
    let node = node.ok_or(PeerError::Field("node id"))?;
    if directory.is_empty() {
        return Ok(ReplicaKey::of_node(node));
    }
    let bytes = directory[..].try_into().map_err(|_| PeerError::Field("directory id"))?;
    Ok(ReplicaKey::new(node, DirectoryId(Uuid(bytes))))
}

pub(crate) fn directory_bytes(key: ReplicaKey) -> Bytes {
    key.directory.map_or_else(Bytes::new, |id| Bytes::copy_from_slice(&id.0.bytes()))
}

const MESSAGE_TYPES: [(u32, MessageType); 10] = [
    (3, MessageType::MsgAppend),
    (4, MessageType::MsgAppendResponse),
    (5, MessageType::MsgRequestVote),
    (6, MessageType::MsgRequestVoteResponse),
    (7, MessageType::MsgSnapshot),
    (8, MessageType::MsgHeartbeat),
    (9, MessageType::MsgHeartbeatResponse),
    (14, MessageType::MsgTimeoutNow),
    (17, MessageType::MsgRequestPreVote),
    (18, MessageType::MsgRequestPreVoteResponse),
];

fn accepted_message_type(kind: u32) -> Result<MessageType, PeerError> {
    let found = MESSAGE_TYPES.iter().find(|(number, _)| *number == kind);
    found.map(|(_, kind)| *kind).ok_or_else(|| PeerError::Kind(kind.to_string()))
}

fn message_type_code(kind: MessageType) -> u32 {
    let found = MESSAGE_TYPES.iter().find(|(_, message_type)| *message_type == kind);
    found.map_or(0, |(number, _)| *number)
}

// Counts the entries before memory is allocated for them.
fn count_entries(mut bytes: Bytes) -> Result<usize, prost::DecodeError> {
    let mut entries = 0;
    while bytes.has_remaining() {
        let (tag, wire_type) = decode_key(&mut bytes)?;
        entries += usize::from(tag == ENTRIES_TAG);
        skip_field(wire_type, tag, &mut bytes, DecodeContext::default())?;
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn append_message() -> PeerMessage {
        let batch = Bytes::from_static(b"batch");
        let plain = PeerEntry { index: 4, term: 2, batch: batch.clone(), ..PeerEntry::default() };
        let empty = PeerEntry { index: 5, term: 2, ..PeerEntry::default() };
        let voter = PeerEntry { index: 6, term: 2, added: 1 << 63, batch, ..PeerEntry::default() };
        PeerMessage {
            cluster_id: "cluster".to_owned(),
            from: 1,
            from_node: 0,
            to: 2,
            kind: 3,
            term: 2,
            entries: vec![plain, empty, voter],
            ..PeerMessage::default()
        }
    }

    #[test]
    fn message_round_trips_through_raft_type() {
        let sent = append_message();
        let got = PeerMessage::parse(sent.encode_to_vec().into()).unwrap();
        let own = ReplicaKey::of_node(NodeId(0));
        let back = PeerMessage::from_raft(&got.to_raft().unwrap(), "cluster", own, None);
        assert_eq!(back, sent);
    }

    #[test]
    fn forwarded_and_local_message_types_are_rejected() {
        // Raft followers forward proposals (2), transfers (13) and reads (15) to the leader.
        for kind in [0, 1, 2, 10, 11, 12, 13, 15, 16, 99] {
            let message = PeerMessage { kind, ..append_message() };
            let error = message.to_raft().unwrap_err().to_string();
            let expected = format!("quorum messages of type {kind} are not accepted from peers");
            assert_eq!(error, expected);
        }
    }

    #[test]
    fn many_small_entries_are_counted_before_they_are_decoded() {
        let entry = [14 << 3 | 2, 0];
        let bytes = Bytes::from(entry.repeat(MAX_ENTRIES + 1));
        assert!(matches!(PeerMessage::parse(bytes), Err(PeerError::TooLarge { .. })));
    }

    proptest! {
        #[test]
        fn mutated_messages_never_panic(at in 0..200_usize, byte: u8, cut in 0..200_usize) {
            let mut bytes = append_message().encode_to_vec();
            if let Some(slot) = bytes.get_mut(at) {
                *slot = byte;
            }
            bytes.truncate(cut.max(1));
            if let Ok(message) = PeerMessage::parse(bytes.into()) {
                let _ = message.to_raft();
                let _ = message.sender();
            }
        }
    }
}
