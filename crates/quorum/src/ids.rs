//! Voter identities, in raft and in Kafka.
//!
//! Raft identifies a voter by a numeric id; Kafka by a node id and, since KIP-853, the id of the directory that holds
//! the log. [`IdTable`] maps between the two. A raft id is never reused or changed, because raft records votes by id.
//! [`crate::VoterSet`] tracks which replicas are voters.

use std::collections::BTreeMap;
use std::fmt;

use ottla_types::{DirectoryId, NodeId};

/// The raft id of a voter; never 0. A node with a new disk gets a new id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RaftId(u64);

impl RaftId {
    /// Converts a raw id; `None` for 0, which means "no node" in raft.
    pub fn from_wire(raw: u64) -> Option<Self> {
        (raw != 0).then_some(Self(raw))
    }

    /// The raw id.
    pub fn to_wire(self) -> u64 {
        self.0
    }

    // The raft id of an initial voter; every node can derive it from the node id.
    fn for_initial_voter(node: NodeId) -> Self {
        Self(u64::from(node.0) + 1)
    }

    // The raft id of a voter that joins later. The top bit distinguishes it from initial ids, and a replaced disk gets
    // a new id because the hash (64-bit FNV-1a) covers the directory id.
    fn for_joining_voter(node: NodeId, directory: DirectoryId) -> Self {
        let mut hash = 0xcbf2_9ce4_8422_2325_u64;
        for byte in node.0.to_be_bytes().into_iter().chain(directory.0.bytes()) {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
        Self(hash | 1 << 63)
    }
}

impl fmt::Display for RaftId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

impl fmt::Debug for RaftId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{self}")
    }
}

/// A node and the directory that holds its log (Kafka's `ReplicaKey`).
///
/// In static quorums (kraft.version 0) directory ids are unknown, so a wiped disk is indistinguishable from the old
/// one; only dynamic quorums can reject it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaKey {
    /// `node.id`.
    pub node: NodeId,
    /// `directory.id` of the metadata log directory, if it is known.
    pub directory: Option<DirectoryId>,
}

impl ReplicaKey {
    /// A replica whose directory is not known.
    pub fn of_node(node: NodeId) -> Self {
        Self { node, directory: None }
    }

    /// A replica with a known directory.
    pub fn new(node: NodeId, directory: DirectoryId) -> Self {
        Self { node, directory: Some(directory) }
    }

    /// Whether both keys may identify the same replica; an unknown directory matches any.
    pub fn matches(self, other: Self) -> bool {
        let directories = self.directory.zip(other.directory);
        self.node == other.node && directories.is_none_or(|(a, b)| a == b)
    }
}

impl fmt::Display for ReplicaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.directory {
            Some(directory) => write!(f, "{}-{directory}", self.node),
            None => write!(f, "{}", self.node),
        }
    }
}

impl fmt::Debug for ReplicaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The raft ids of all replicas that this node has ever known as voters.
///
/// Initial voters get `node id + 1`; a voter that joins later gets a hash of its node id and directory id. An upgrade
/// from a static to a dynamic quorum adds directory ids but keeps the raft ids ([`IdTable::record_mapping`]).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IdTable {
    keys: BTreeMap<RaftId, ReplicaKey>,
}

impl IdTable {
    /// The table of a new quorum with these voters.
    pub fn initial(voters: impl IntoIterator<Item = ReplicaKey>) -> Self {
        let keys = voters.into_iter().map(|key| (RaftId::for_initial_voter(key.node), key));
        Self { keys: keys.collect() }
    }

    /// A table read from disk or from a peer.
    pub fn from_pairs(pairs: impl IntoIterator<Item = (RaftId, ReplicaKey)>) -> Self {
        Self { keys: pairs.into_iter().collect() }
    }

    /// All entries, sorted by raft id.
    pub fn pairs(&self) -> impl Iterator<Item = (RaftId, ReplicaKey)> + '_ {
        self.keys.iter().map(|(id, key)| (*id, *key))
    }

    /// Whether the table has no entries.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// The replica with this raft id.
    pub fn key(&self, id: RaftId) -> Option<ReplicaKey> {
        self.keys.get(&id).copied()
    }

    /// A replica's raft id. An exact match is preferred to a match on the node id with an unknown directory.
    pub fn find(&self, key: ReplicaKey) -> Option<RaftId> {
        let exact = self.keys.iter().find(|(_, existing)| **existing == key);
        let found = exact.or_else(|| self.keys.iter().find(|(_, existing)| existing.matches(key)));
        found.map(|(id, _)| *id)
    }

    /// The raft id that a replica has, or would get if it joined now.
    ///
    /// `None` for an unknown replica without a directory id: it could be the same node with a different disk.
    pub fn raft_id_for(&self, key: ReplicaKey) -> Option<RaftId> {
        self.find(key).or_else(|| key.directory.map(|dir| RaftId::for_joining_voter(key.node, dir)))
    }

    pub(crate) fn initial_id(node: NodeId) -> RaftId {
        RaftId::for_initial_voter(node)
    }

    /// Removes the entries that have no directory id, and returns whether there were any. Call it once the voters of a
    /// dynamic quorum are in the table: these entries are left over from the static quorum, and would match any disk of
    /// their node.
    pub fn remove_entries_without_directory(&mut self) -> bool {
        let before = self.keys.len();
        self.keys.retain(|_, key| key.directory.is_some());
        self.keys.len() < before
    }

    /// Maps this raft id to the replica, or adds a missing directory id; returns whether the table changed.
    ///
    /// # Panics
    /// Panics if the id already belongs to a different replica.
    pub fn record_mapping(&mut self, id: RaftId, key: ReplicaKey) -> bool {
        match self.keys.get_mut(&id) {
            Some(existing) => {
                assert!(
                    existing.matches(key),
                    "raft id {id:?} belongs to {existing}, not {key}; raft ids must not be reused"
                );
                if existing.directory.is_some() || key.directory.is_none() {
                    return false;
                }
                *existing = key;
            }
            None => {
                self.keys.insert(id, key);
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use ottla_types::Uuid;

    use super::*;

    fn directory(n: u64) -> DirectoryId {
        DirectoryId(Uuid::from_parts(7, n))
    }

    #[test]
    fn upgrade_to_dynamic_quorum_keeps_raft_ids() {
        let nodes = [NodeId(0), NodeId(1)].map(ReplicaKey::of_node);
        let mut table = IdTable::initial(nodes);
        let id = table.find(ReplicaKey::new(NodeId(0), directory(9))).unwrap();
        assert_eq!(id.to_wire(), 1);
        assert!(table.record_mapping(id, ReplicaKey::new(NodeId(0), directory(9))));
        assert!(!table.record_mapping(id, ReplicaKey::new(NodeId(0), directory(9))));
        assert_eq!(table.find(ReplicaKey::new(NodeId(0), directory(9))), Some(id));
        // Node 0 with a different disk is now a different replica.
        let other = ReplicaKey::new(NodeId(0), directory(10));
        assert_eq!(table.find(other), None);
        assert!(table.raft_id_for(other).unwrap().to_wire() >= 1 << 63);
        // Node 1 was lost before the upgrade. Its new disk matches the old raft id until
        // `remove_entries_without_directory` is called.
        let new = ReplicaKey::new(NodeId(1), directory(11));
        assert_eq!(table.raft_id_for(new).unwrap().to_wire(), 2);
        assert!(
            table.remove_entries_without_directory() && !table.remove_entries_without_directory()
        );
        assert!(table.raft_id_for(new).unwrap().to_wire() >= 1 << 63);
    }

    #[test]
    fn zero_and_unknown_replicas_have_no_raft_id() {
        assert_eq!(RaftId::from_wire(0), None);
        assert_eq!(IdTable::default().raft_id_for(ReplicaKey::of_node(NodeId(3))), None);
    }
}
