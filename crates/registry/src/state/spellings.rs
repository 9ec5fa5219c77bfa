//! The records that keep a deletion in effect after compaction.
//!
//! Compaction compares keys as bytes, and eventually drops tombstones. A deleted entry therefore returns unless each
//! spelling of its key has a tombstone, and a deleted id is forgotten unless a record keeps the highest id.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdSet;

use super::State;
use crate::record::{EntryKey, EntryKind};
use crate::{Record, names};

/// The most bytes of tombstones that one batch spends on orphans that it does not have to remove.
const REPAIR_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Default)]
pub(super) struct Spellings {
    /// The keys without a tombstone that are not spelled as Confluent spells them.
    foreign: OrdSet<Spelling>,
    /// The entries that were removed, but may still have a record without a tombstone.
    orphans: OrdSet<EntryKey>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Spelling {
    key: EntryKey,
    bytes: Arc<[u8]>,
}

impl State {
    /// The records that keep another registry's deletions in effect after compaction; none if there is nothing to do.
    ///
    /// Every write includes them. After a takeover, append them like a write's records until there are none, because
    /// compaction may run before the first write.
    pub fn repairs(&self) -> Vec<Record> {
        self.repairs_before(None, false)
    }

    /// The records that must precede a write to `scope`.
    pub(crate) fn repairs_before(&self, scope: Option<&str>, removes_version: bool) -> Vec<Record> {
        let mut records = Vec::new();
        if removes_version || self.has_unrecorded_ids {
            records.extend(self.highest_ids_record());
        }

        // A write can replace the `DELETE_SUBJECT` record that keeps the scope's own orphans hidden.
        let orphans = &self.spellings.orphans;
        if let Some(scope) = scope {
            let own = orphans.range(EntryKey::new(scope, EntryKind::Context)..);
            for key in own.take_while(|it| &*it.scope == scope) {
                records.extend(self.tombstones(key));
            }
        }

        let mut bytes = 0;
        for key in orphans.iter().filter(|it| Some(&*it.scope) != scope) {
            if bytes > REPAIR_BYTES_MAX {
                break;
            }

            let tombstones = self.tombstones(key);
            bytes += tombstones.iter().map(|it| it.key.len()).sum::<usize>();
            records.extend(tombstones);
        }
        records
    }

    /// A tombstone for each spelling of `key`. Confluent's comes last, which tells replay that none is left.
    pub(crate) fn tombstones(&self, key: &EntryKey) -> Vec<Record> {
        let spellings = self.spellings.foreign_of(key).map(<[u8]>::to_vec);
        spellings.chain([key.encode()]).map(|key| Record::new(key, None)).collect()
    }

    /// `None` if the latest such record is up to date.
    fn highest_ids_record(&self) -> Option<Record> {
        if self.contexts.values().all(|it| it.highest_id <= it.recorded_id) {
            return None;
        }

        let ids: BTreeMap<&str, i32> = self
            .contexts
            .values()
            .map(|it| (names::context_name(&it.prefix), it.highest_id.0))
            .collect();
        Some(Record::highest_ids(&ids))
    }
}

impl Spellings {
    /// Notes a record with a value.
    pub(super) fn add(&mut self, key: EntryKey, bytes: &[u8]) {
        self.orphans.remove(&key);

        if key.encode() != bytes {
            self.foreign.insert(Spelling { key, bytes: bytes.into() });
        }
    }

    /// Notes a record that lost a race in Redpanda, but that other registries would apply.
    pub(super) fn add_discarded(&mut self, key: EntryKey, bytes: &[u8]) {
        self.foreign.insert(Spelling { key, bytes: bytes.into() });
    }

    /// Notes a tombstone.
    pub(super) fn remove(&mut self, key: EntryKey, bytes: &[u8], entry_existed: bool) {
        let is_foreign = key.encode() != bytes;
        if is_foreign {
            self.foreign.remove(&Spelling { key: key.clone(), bytes: bytes.into() });
        }

        // Records in Confluent's spelling are not tracked, so one may remain after any other tombstone.
        if (is_foreign && entry_existed) || self.foreign_of(&key).next().is_some() {
            self.orphans.insert(key);
        } else if !is_foreign {
            self.orphans.remove(&key);
        }
    }

    pub(super) fn add_orphan(&mut self, key: EntryKey) {
        self.orphans.insert(key);
    }

    fn foreign_of<'a>(&'a self, key: &'a EntryKey) -> impl Iterator<Item = &'a [u8]> {
        let first = Spelling { key: key.clone(), bytes: Arc::default() };
        self.foreign.range(first..).take_while(move |it| it.key == *key).map(|it| &*it.bytes)
    }
}
