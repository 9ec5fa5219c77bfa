//! Adds, soft-deletes and removes versions, and keeps the indexes of their schemas consistent.

use std::sync::Arc;

use super::replay::entry_bytes;
use super::{Context, GuidEntry, Referral, State, Stats, Subject, Use, Version};
use crate::record::{EntryKey, EntryKind, VersionValue};
use crate::schema::Content;
use crate::{SchemaId, StoredSchema, names};

impl State {
    pub(super) fn put_version(&mut self, subject: &Arc<str>, number: i32, value: VersionValue) {
        // All versions share one copy of the subject's name.
        let known = self.subjects.get_key_value(subject);
        let subject = known.map_or(subject, |it| it.0).clone();

        match known.and_then(|it| it.1.version(number)) {
            // A soft delete repeats the schema. Keeping the stored one keeps it in the cache.
            Some(old) if old.schema.id == value.id && old.schema.content == value.content => {
                self.set_deleted(&subject, number, value.is_deleted);
            }
            None if self.conflicts.is_empty() => self.add_version(subject, number, value),
            _ => {
                self.remove_version(&subject, number);
                self.add_version(subject, number, value);
            }
        }
    }

    pub(super) fn soft_delete_up_to(&mut self, subject: &str, highest: i32) {
        let live_versions = self.subjects.get(subject).map_or(0, |it| it.live_versions);
        let live = self.versions(subject, false).rev().take(live_versions);
        let numbers: Vec<i32> = live.map(|it| it.number).filter(|&it| it <= highest).collect();
        for number in numbers {
            self.set_deleted(subject, number, true);
        }

        let first = EntryKey::new(subject, EntryKind::Version(0));
        let last = EntryKey::new(subject, EntryKind::Version(highest.max(0)));
        let keys: Vec<EntryKey> =
            self.conflicts.range(first..=last).map(|it| it.0.clone()).collect();
        for key in keys {
            if let Some(value) = self.conflicts.get_mut(&key) {
                value.is_deleted = true;
            }
        }
    }

    /// Returns whether the version existed.
    pub(super) fn remove_version(&mut self, subject: &Arc<str>, number: i32) -> bool {
        if self.take_conflict(subject, number).is_some() {
            return true;
        }
        let Some(version) = self.take_from_subject(subject, number) else { return false };
        let schema = version.schema;

        let context = self.context_mut(&schema.context);
        context.uses.remove(&Use { id: schema.id, subject: subject.clone(), version: number });
        let is_unrecorded = schema.id > context.recorded_id;
        self.has_unrecorded_ids |= is_unrecorded;

        if self.uses(&schema).next().is_none() {
            self.remove_schema(&schema);
            self.resolve_conflicts(&schema);
        }
        true
    }

    fn add_version(&mut self, subject: Arc<str>, number: i32, value: VersionValue) {
        let usage = Use { id: value.id, subject: subject.clone(), version: number };

        let context = self.context_mut(names::context_of(&subject));
        let existing = context.schemas.get(&value.id).cloned();
        if existing.as_ref().is_some_and(|it| !it.content.has_same_definition(&value.content)) {
            context.conflicting_uses.insert(usage);
            self.conflicts
                .insert(EntryKey { scope: subject, kind: EntryKind::Version(number) }, value);
            return;
        }

        context.uses.insert(usage);
        let schema = match existing {
            Some(schema) => schema,
            None => {
                let schema = context.add_schema(value.id, value.content);
                self.index_schema(&schema);
                schema
            }
        };

        self.index_bytes += entry_bytes(&subject);
        let entry = self.subjects.entry(subject).or_default();
        let index = entry.position(number).unwrap_or_else(|index| index);

        let version = Version { number, is_deleted: true, schema };
        Arc::make_mut(&mut entry.versions).insert(index, version);
        self.stats.deleted_versions += 1;
        entry.set_deleted(index, value.is_deleted, &mut self.stats);
    }

    fn set_deleted(&mut self, subject: &str, number: i32, is_deleted: bool) {
        if let Some(entry) = self.subjects.get_mut(subject)
            && let Ok(index) = entry.position(number)
        {
            entry.set_deleted(index, is_deleted, &mut self.stats);
        }
    }

    fn take_from_subject(&mut self, subject: &str, number: i32) -> Option<Version> {
        let index = self.subjects.get(subject)?.position(number).ok()?;
        let entry = self.subjects.get_mut(subject)?;

        entry.set_deleted(index, true, &mut self.stats);
        let version = Arc::make_mut(&mut entry.versions).remove(index)?;
        self.stats.deleted_versions -= 1;
        self.index_bytes -= entry_bytes(subject);

        if entry.versions.is_empty() {
            self.subjects.remove(subject);
        }
        Some(version)
    }

    fn index_schema(&mut self, schema: &StoredSchema) {
        self.guids.insert(guid_entry(schema));
        self.referrals.extend(referrals(schema));

        self.stats.schemas += 1;
        self.stats.text_bytes += schema.bytes;
    }

    fn remove_schema(&mut self, schema: &StoredSchema) {
        self.context_mut(&schema.context).schemas.remove(&schema.id);
        self.guids.remove(&guid_entry(schema));
        for referral in referrals(schema) {
            self.referrals.remove(&referral);
        }

        self.stats.schemas -= 1;
        self.stats.text_bytes -= schema.bytes;
    }

    /// Serves the versions that `removed` was hiding, as a replay of the compacted log would.
    fn resolve_conflicts(&mut self, removed: &StoredSchema) {
        let uses = self.context_mut(&removed.context).conflicting_uses.clone();

        for usage in uses.range(Use::first(removed.id)..).take_while(|it| it.id == removed.id) {
            if let Some(value) = self.take_conflict(&usage.subject, usage.version) {
                self.add_version(usage.subject.clone(), usage.version, value);
            }
        }
    }

    fn take_conflict(&mut self, subject: &Arc<str>, number: i32) -> Option<VersionValue> {
        let key = EntryKey { scope: subject.clone(), kind: EntryKind::Version(number) };
        let value = self.conflicts.remove(&key)?;

        let usage = Use { id: value.id, subject: key.scope, version: number };
        self.context_mut(names::context_of(subject)).conflicting_uses.remove(&usage);
        Some(value)
    }
}

impl Context {
    fn add_schema(&mut self, id: SchemaId, content: Content) -> Arc<StoredSchema> {
        let schema = Arc::new(StoredSchema::new(self.prefix.clone(), id, content));

        self.schemas.insert(id, schema.clone());
        self.highest_id = self.highest_id.max(id);
        schema
    }
}

impl Subject {
    fn set_deleted(&mut self, index: usize, is_deleted: bool, stats: &mut Stats) {
        let version = Arc::make_mut(&mut self.versions).get_mut(index);
        let Some(version) = version.filter(|it| it.is_deleted != is_deleted) else { return };
        version.is_deleted = is_deleted;

        if is_deleted {
            self.live_versions -= 1;
            stats.versions -= 1;
            stats.deleted_versions += 1;
            stats.subjects -= usize::from(self.live_versions == 0);
        } else {
            stats.subjects += usize::from(self.live_versions == 0);
            self.live_versions += 1;
            stats.versions += 1;
            stats.deleted_versions -= 1;
        }
    }
}

fn guid_entry(schema: &StoredSchema) -> GuidEntry {
    GuidEntry { guid: schema.guid, context: schema.context.clone(), id: schema.id }
}

fn referrals(schema: &StoredSchema) -> impl Iterator<Item = Referral> {
    schema.content.references.iter().map(|reference| Referral {
        subject: names::qualify(&schema.context, &reference.subject).into(),
        version: reference.version,
        context: schema.context.clone(),
        id: schema.id,
    })
}
