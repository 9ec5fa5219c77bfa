//! Two popular embedded stores: fjall (a log-structured merge tree) and redb (a copy-on-write B-tree). Each batch is
//! stored as a value, keyed by its sequence number.

use std::hint::black_box;
use std::path::Path;

use fjall::{Database, Keyspace, KeyspaceCreateOptions, KvSeparationOptions, PersistMode};
use redb::{Durability, ReadableDatabase, TableDefinition};

const TABLE: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("batches");

/// fjall with key-value separation, which its documentation recommends for large values.
pub(crate) struct Fjall {
    database: Database,
    keyspace: Keyspace,
}

impl Fjall {
    pub(crate) fn open(dir: &Path) -> Self {
        let database = Database::builder(dir.join("fjall")).open().unwrap();
        let options = || {
            KeyspaceCreateOptions::default()
                .with_kv_separation(Some(KvSeparationOptions::default()))
        };
        let keyspace = database.keyspace("batches", options).unwrap();
        Self { database, keyspace }
    }

    /// Writes a value without fsync.
    pub(crate) fn append(&self, number: u64, value: &[u8]) {
        self.keyspace.insert(number.to_be_bytes(), value).unwrap();
    }

    pub(crate) fn sync(&self) {
        self.database.persist(PersistMode::SyncData).unwrap();
    }

    pub(crate) fn get(&self, number: u64) -> usize {
        self.keyspace.get(number.to_be_bytes()).unwrap().map_or(0, |value| copy_value(&value))
    }

    /// Reads all values in key order and returns their total length.
    pub(crate) fn scan(&self) -> usize {
        self.keyspace.iter().map(|entry| copy_value(&entry.value().unwrap())).sum()
    }
}

/// redb with one transaction per batch.
pub(crate) struct Redb(redb::Database);

impl Redb {
    pub(crate) fn open(dir: &Path) -> Self {
        Self(redb::Database::create(dir.join("redb")).unwrap())
    }

    pub(crate) fn append(&self, number: u64, value: &[u8], sync: bool) {
        let mut transaction = self.0.begin_write().unwrap();
        let durability = if sync { Durability::Immediate } else { Durability::None };
        transaction.set_durability(durability).unwrap();
        transaction.open_table(TABLE).unwrap().insert(number, value).unwrap();
        transaction.commit().unwrap();
    }

    /// Writes many batches in one transaction, to fill the store.
    pub(crate) fn fill(&self, count: u64, value: &[u8]) {
        let transaction = self.0.begin_write().unwrap();
        {
            let mut table = transaction.open_table(TABLE).unwrap();
            for number in 0..count {
                table.insert(number, value).unwrap();
            }
        }
        transaction.commit().unwrap();
    }

    /// Calls `action` with a lookup function that reads a value and returns its length.
    pub(crate) fn with_reader(&self, action: impl FnOnce(&dyn Fn(u64) -> usize)) {
        let table = self.0.begin_read().unwrap().open_table(TABLE).unwrap();
        action(&|number| table.get(number).unwrap().map_or(0, |value| copy_value(value.value())));
    }

    /// Reads all values in key order and returns their total length.
    pub(crate) fn scan(&self) -> usize {
        let table = self.0.begin_read().unwrap().open_table(TABLE).unwrap();
        table.range::<u64>(..).unwrap().map(|entry| copy_value(entry.unwrap().1.value())).sum()
    }
}

// A value borrows the store's memory. Copying it keeps the comparison fair, because a file read also copies.
fn copy_value(value: &[u8]) -> usize {
    black_box(value.to_vec()).len()
}
