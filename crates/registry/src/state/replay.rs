//! Applies one record of the topic to the state.

use std::sync::Arc;

use ottla_types::Offset;

use super::{Context, State, StoredConfig};
use crate::UnreadableRecord;
use crate::names::GLOBAL_CONTEXT;
use crate::record::{self, EntryKey, EntryKind, Key, KeyKind};

/// Roughly the memory of a version, config or mode beside its strings.
const ENTRY_OVERHEAD_BYTES: usize = 256;

impl State {
    /// Applies the record at `offset`. Records must be applied in the order of the log. No schema is parsed.
    ///
    /// # Errors
    /// An unreadable record is skipped and counted. The state remains usable.
    pub fn apply(
        &mut self,
        offset: Offset,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
    ) -> Result<(), UnreadableRecord> {
        let key = key.unwrap_or_default();
        self.anomalies.forget_unreadable(key);

        // Karapace writes an empty value in place of a tombstone.
        let value = value.filter(|it| !it.is_empty());

        match self.apply_record(offset, key, value) {
            // A tombstone is how an operator removes an unreadable record.
            Err(reason) if value.is_some() => {
                let error = UnreadableRecord { offset, reason };
                self.anomalies.add_unreadable(key, error.clone());
                Err(error)
            }
            _ => Ok(()),
        }
    }

    fn apply_record(
        &mut self,
        offset: Offset,
        spelling: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), String> {
        let key = Key::decode(spelling)?;

        // Redpanda's tombstones repeat the key that they delete, so their `seq` means nothing.
        let Some(value) = value else {
            self.apply_tombstone(key.kind, spelling);
            return Ok(());
        };

        if let Some(seq) = key.seq {
            let is_winner = Offset::from_wire(seq) == Some(offset);
            self.anomalies.add_sequenced(spelling, is_winner);
            if !is_winner {
                if let KeyKind::Entry(key) = key.kind {
                    self.spellings.add_discarded(key, spelling);
                }
                return Ok(());
            }
        }

        match key.kind {
            KeyKind::Entry(key) => {
                self.put(&key, value)?;
                self.spellings.add(key, spelling);
            }
            KeyKind::DeleteSubject(subject) => {
                self.soft_delete_up_to(&subject, record::decode_delete_subject(value)?);
            }
            KeyKind::ClearSubject(scope) => self.clear(scope.as_deref().unwrap_or(GLOBAL_CONTEXT)),
            KeyKind::HighestIds => self.put_highest_ids(value)?,
            KeyKind::Association => self.anomalies.set_association(spelling, true),
            KeyKind::Noop => {}
        }
        Ok(())
    }

    fn apply_tombstone(&mut self, kind: KeyKind, spelling: &[u8]) {
        self.anomalies.forget_lost_race(spelling);

        match kind {
            KeyKind::Entry(key) => {
                let existed = self.remove(&key);
                self.spellings.remove(key, spelling, existed);
            }
            KeyKind::Association => self.anomalies.set_association(spelling, false),
            _ => {}
        }
    }

    fn put(&mut self, key: &EntryKey, value: &[u8]) -> Result<(), String> {
        match key.kind {
            EntryKind::Version(number) => {
                self.put_version(&key.scope, number, record::decode_version(value)?);
            }
            EntryKind::Config => {
                let config = Arc::new(record::decode_config(value)?);
                let bytes = entry_bytes(&key.scope) + value.len();

                self.remove(key);
                self.configs.insert(key.scope.clone(), StoredConfig { config, bytes });
                self.index_bytes += bytes;
            }
            EntryKind::Mode => {
                let mode = record::decode_mode(value)?;

                self.remove(key);
                self.modes.insert(key.scope.clone(), mode);
                self.index_bytes += entry_bytes(&key.scope);
            }
            EntryKind::Context => self.context_mut(&key.scope).has_record = true,
        }
        Ok(())
    }

    /// Returns whether the entry existed.
    fn remove(&mut self, key: &EntryKey) -> bool {
        let freed_bytes = match key.kind {
            EntryKind::Version(number) => return self.remove_version(&key.scope, number),
            EntryKind::Config => self.configs.remove(&key.scope).map(|it| it.bytes),
            EntryKind::Mode => self.modes.remove(&key.scope).map(|_| entry_bytes(&key.scope)),
            EntryKind::Context => {
                let context = self.contexts.get_mut(&key.scope);
                return context.is_some_and(|it| std::mem::take(&mut it.has_record));
            }
        };

        self.index_bytes -= freed_bytes.unwrap_or(0);
        freed_bytes.is_some()
    }

    /// Drops the soft-deleted versions in `scope`. Their records remain in the log.
    fn clear(&mut self, scope: &str) {
        for subject in self.subjects_in(scope) {
            let deleted = self.versions(&subject, true).filter(|it| it.is_deleted);
            let numbers: Vec<i32> = deleted.map(|it| it.number).collect();

            for number in numbers {
                self.remove_version(&subject, number);
                self.spellings.add_orphan(EntryKey::new(&subject, EntryKind::Version(number)));
            }
        }
    }

    fn put_highest_ids(&mut self, value: &[u8]) -> Result<(), String> {
        for (context, id) in record::decode_highest_ids(value)? {
            let context = self.context_mut(&context);
            context.recorded_id = id;
            context.highest_id = context.highest_id.max(id);
        }

        self.has_unrecorded_ids = false;
        Ok(())
    }

    pub(super) fn context_mut(&mut self, prefix: &str) -> &mut Context {
        let prefix = match self.contexts.get(prefix) {
            Some(context) => context.prefix.clone(),
            None => prefix.into(),
        };

        self.contexts
            .entry(prefix.clone())
            .or_insert_with(|| Context { prefix, ..Context::default() })
    }
}

pub(super) fn entry_bytes(scope: &str) -> usize {
    scope.len() + ENTRY_OVERHEAD_BYTES
}
