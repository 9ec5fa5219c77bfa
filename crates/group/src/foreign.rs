//! Groups of protocols that Ottla does not support, found in the log of a Kafka cluster. Their
//! records are kept, and the groups are listed but not served. The keys of their records are
//! remembered, which is enough to delete the groups.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::api::GroupKind;
use crate::names::ProtocolType;

/// A group with an unsupported protocol.
#[derive(Clone, Debug)]
pub(crate) struct ForeignGroup {
    pub(crate) kind: GroupKind,
    /// Keys of its records that are not tombstoned.
    keys: BTreeSet<Bytes>,
    /// Those of `keys` that describe members.
    members: BTreeSet<Bytes>,
}

impl ForeignGroup {
    pub(crate) fn new(kind: GroupKind) -> Self {
        Self { kind, keys: BTreeSet::new(), members: BTreeSet::new() }
    }

    /// Applies a record from the log; `live` is false for a tombstone.
    pub(crate) fn replay(&mut self, id: ForeignRecord, key: &Bytes, live: bool) {
        if live {
            self.keys.insert(key.clone());
            if id.describes_member {
                self.members.insert(key.clone());
            }
        } else {
            self.keys.remove(key);
            self.members.remove(key);
        }
    }

    /// Whether all its records have been deleted.
    pub(crate) fn is_gone(&self) -> bool {
        self.keys.is_empty()
    }

    /// Whether it has no members.
    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Keys of all its records.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.iter()
    }

    /// Its protocol type, as ListGroups shows it.
    pub(crate) fn protocol_type(&self) -> ProtocolType {
        ProtocolType::from(match self.kind {
            GroupKind::Classic | GroupKind::Consumer => "consumer",
            GroupKind::Share => "share",
            GroupKind::Streams => "streams",
        })
    }

    /// Its state, as far as the records tell.
    pub(crate) fn state(&self) -> &'static str {
        if self.is_empty() { "Empty" } else { "Stable" }
    }
}

/// Kind of group of a record, by the id in the record's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ForeignRecord {
    pub(crate) kind: GroupKind,
    describes_member: bool,
}

impl ForeignRecord {
    /// Uses the record ids of Kafka's `CoordinatorRecordType`; `None` for classic and consumer
    /// groups and for unknown ids.
    pub(crate) fn from_id(id: i16) -> Option<Self> {
        let (kind, member_id) = match id {
            17 | 19..=23 => (GroupKind::Streams, 19),
            _ => return None,
        };
        Some(Self { kind, describes_member: id == member_id })
    }
}
