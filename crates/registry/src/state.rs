//! The registry's state, and the queries on it.
//!
//! No query depends on the order in which entries were created, because compaction changes that order.

mod replay;
mod restore;
mod spellings;
mod takeover;
mod versions;

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

pub use self::restore::IdComparison;
use self::spellings::Spellings;
use self::takeover::Anomalies;
use crate::config::{Config, Mode};
use crate::names::{self, ANY_CONTEXT, DEFAULT_CONTEXT, GLOBAL_CONTEXT};
use crate::record::{EntryKey, VersionValue};
use crate::schema::LATEST;
use crate::{Guid, SchemaId, SchemaKey, StoredSchema};

/// The result of replaying the topic. Cloning takes constant time, so a reader can keep a snapshot.
#[derive(Clone, Default)]
pub struct State {
    subjects: OrdMap<Arc<str>, Subject>,
    contexts: OrdMap<Arc<str>, Context>,
    guids: OrdSet<GuidEntry>,
    referrals: OrdSet<Referral>,
    configs: OrdMap<Arc<str>, StoredConfig>,
    modes: OrdMap<Arc<str>, Mode>,
    /// Versions that are not served, because their id names another text, type or references.
    conflicts: OrdMap<EntryKey, VersionValue>,
    spellings: Spellings,
    anomalies: Anomalies,
    /// Whether a version was removed whose id is above the recorded highest id of its context.
    has_unrecorded_ids: bool,
    /// An estimate of the memory for versions, configs and modes.
    index_bytes: usize,
    stats: Stats,
}

/// The size of a [`State`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// The subjects with a version that is not deleted.
    pub subjects: usize,
    /// The versions that are not deleted.
    pub versions: usize,
    /// The soft-deleted versions.
    pub deleted_versions: usize,
    /// The ids in all contexts.
    pub schemas: usize,
    /// The length of all schemas' texts, plus an estimate for their references, metadata and rules.
    pub text_bytes: usize,
    /// The unreadable records that no later record with the same key has replaced.
    pub unreadable_records: usize,
}

/// A subject with at least one version.
#[derive(Clone, Default)]
pub(crate) struct Subject {
    /// In ascending order. A persistent map would allocate a whole node for each subject.
    versions: Arc<VecDeque<Version>>,
    live_versions: usize,
}

#[derive(Clone)]
pub(crate) struct Version {
    pub(crate) number: i32,
    pub(crate) is_deleted: bool,
    pub(crate) schema: Arc<StoredSchema>,
}

/// Never removed, so that its ids are not issued again.
#[derive(Clone, Default)]
struct Context {
    prefix: Arc<str>,
    schemas: OrdMap<SchemaId, Arc<StoredSchema>>,
    uses: OrdSet<Use>,
    /// The entries of [`State::conflicts`], by id.
    conflicting_uses: OrdSet<Use>,
    highest_id: SchemaId,
    /// The value in the latest record of the highest ids.
    recorded_id: SchemaId,
    has_record: bool,
}

/// A version, indexed by its id.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Use {
    id: SchemaId,
    pub(crate) subject: Arc<str>,
    pub(crate) version: i32,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct GuidEntry {
    guid: Guid,
    context: Arc<str>,
    id: SchemaId,
}

/// The schema `id` of `context` references `version` of `subject`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Referral {
    subject: Arc<str>,
    version: i32,
    context: Arc<str>,
    id: SchemaId,
}

#[derive(Clone)]
struct StoredConfig {
    config: Arc<Config>,
    bytes: usize,
}

impl State {
    /// The counts of what is stored.
    pub fn stats(&self) -> Stats {
        Stats { unreadable_records: self.anomalies.unreadable_records(), ..self.stats }
    }

    /// The schema with this id in the default context, or with this GUID in any context.
    pub fn find(&self, key: SchemaKey) -> Option<&Arc<StoredSchema>> {
        match key {
            SchemaKey::Id(id) => self.schema(DEFAULT_CONTEXT, id),
            SchemaKey::Guid(guid) => self.schemas_with_guid(guid).next(),
        }
    }

    /// The schema with this id or GUID, if it is a version of `subject` in the default context. A soft-deleted
    /// version counts.
    pub fn find_in_subject(&self, subject: &str, key: SchemaKey) -> Option<&Arc<StoredSchema>> {
        match key {
            SchemaKey::Id(id) => {
                self.schema(DEFAULT_CONTEXT, id).filter(|it| self.is_version_of(it, subject))
            }
            SchemaKey::Guid(guid) => self
                .schemas_with_guid(guid)
                .take_while(|it| &*it.context == DEFAULT_CONTEXT)
                .find(|it| self.is_version_of(it, subject)),
        }
    }

    pub(crate) fn schema(&self, context: &str, id: SchemaId) -> Option<&Arc<StoredSchema>> {
        self.contexts.get(context)?.schemas.get(&id)
    }

    /// Ordered by context and id, so the default context comes first. Does not allocate.
    pub(crate) fn schemas_with_guid(&self, guid: Guid) -> impl Iterator<Item = &Arc<StoredSchema>> {
        let start = GuidEntry { guid, context: Arc::default(), id: SchemaId(0) };
        let entries = std::iter::successors(self.guids.get_next(&start), |entry| {
            let next = match entry.id.0.checked_add(1) {
                Some(id) => GuidEntry { id: SchemaId(id), ..GuidEntry::clone(entry) },
                None => {
                    let context = format!("{}\0", entry.context).into();
                    GuidEntry { guid: entry.guid, context, id: SchemaId(0) }
                }
            };
            self.guids.get_next(&next)
        });

        entries
            .take_while(move |entry| entry.guid == guid)
            .filter_map(|entry| self.schema(&entry.context, entry.id))
    }

    pub(crate) fn is_version_of(&self, schema: &StoredSchema, subject: &str) -> bool {
        self.last_use(schema, subject).is_some()
    }

    /// The versions that have this schema, soft-deleted ones included, ordered by subject.
    pub(crate) fn uses<'a>(
        &'a self,
        schema: &StoredSchema,
    ) -> impl Iterator<Item = &'a Use> + use<'a> {
        let id = schema.id;
        let context = self.contexts.get(&*schema.context);

        let uses = context.into_iter().flat_map(move |it| it.uses.range(Use::first(id)..));
        uses.take_while(move |it| it.id == id)
    }

    /// The highest version of `subject` that has this schema, even if it is soft-deleted.
    pub(crate) fn last_use(&self, schema: &StoredSchema, subject: &str) -> Option<&Use> {
        let (subject, _) = self.subjects.get_key_value(subject)?;
        let end = Use { id: schema.id, subject: subject.clone(), version: i32::MAX };

        let found = self.contexts.get(&*schema.context)?.uses.get_prev(&end);
        found.filter(|it| it.id == schema.id && it.subject == *subject)
    }

    pub(crate) fn is_live(&self, usage: &Use) -> bool {
        self.version(&usage.subject, usage.version, false).is_some()
    }

    /// The schemas that reference this version directly.
    pub(crate) fn referrers<'a>(
        &'a self,
        subject: &'a str,
        version: i32,
    ) -> impl Iterator<Item = &'a Arc<StoredSchema>> {
        let start =
            Referral { subject: subject.into(), version, context: Arc::default(), id: SchemaId(0) };

        self.referrals
            .range(start..)
            .take_while(move |it| &*it.subject == subject && it.version == version)
            .filter_map(|it| self.schema(&it.context, it.id))
    }

    /// The subject, unless all its versions are soft-deleted and `deleted` is false.
    pub(crate) fn subject(&self, name: &str, deleted: bool) -> Option<&Subject> {
        self.subjects.get(name).filter(|it| deleted || it.is_live())
    }

    /// The versions of a subject in ascending order, with the soft-deleted ones if `deleted` is true.
    pub(crate) fn versions<'a>(
        &'a self,
        subject: &str,
        deleted: bool,
    ) -> impl DoubleEndedIterator<Item = &'a Version> + use<'a> {
        let versions = self.subjects.get(subject).into_iter().flat_map(|it| it.versions.iter());
        versions.filter(move |it| deleted || !it.is_deleted)
    }

    /// `number` may be [`LATEST`].
    pub(crate) fn version(&self, subject: &str, number: i32, deleted: bool) -> Option<&Version> {
        if number == LATEST {
            return self.versions(subject, deleted).next_back();
        }

        let version = self.subjects.get(subject)?.version(number)?;
        (deleted || !version.is_deleted).then_some(version)
    }

    /// The subjects in the context of `prefix` that start with it. The context may be [`ANY_CONTEXT`].
    pub(crate) fn subjects_with_prefix(
        &self,
        prefix: &str,
    ) -> impl Iterator<Item = &Arc<str>> + use<'_> {
        let prefixes: Vec<Arc<str>> = match prefix.strip_prefix(ANY_CONTEXT) {
            Some(name) => self.contexts.keys().map(|it| format!("{it}{name}").into()).collect(),
            None => vec![prefix.into()],
        };

        prefixes.into_iter().flat_map(|prefix| {
            let context_bytes = names::context_of(&prefix).len();
            let subjects = self.subjects.range(prefix.clone()..).map(|(name, _)| name);

            subjects
                .take_while(move |name| name.starts_with(&*prefix))
                .filter(move |name| names::context_of(name).len() == context_bytes)
        })
    }

    /// The subjects to which the config and mode of `scope` apply.
    pub(crate) fn subjects_in(&self, scope: &str) -> Vec<Arc<str>> {
        if scope == GLOBAL_CONTEXT {
            self.subjects.keys().cloned().collect()
        } else if names::is_context(scope) {
            self.subjects_with_prefix(scope).cloned().collect()
        } else {
            self.subjects.get_key_value(scope).map(|(name, _)| name.clone()).into_iter().collect()
        }
    }

    /// The contexts other than the default one that have a record or a schema.
    pub(crate) fn named_contexts(&self) -> impl Iterator<Item = &str> {
        let listed = self.contexts.values().filter(|it| it.has_record || !it.schemas.is_empty());
        listed.map(|it| &*it.prefix).filter(|&it| it != DEFAULT_CONTEXT)
    }

    pub(crate) fn has_context_record(&self, context: &str) -> bool {
        self.contexts.get(context).is_some_and(|it| it.has_record)
    }

    /// The number of contexts that were ever used.
    pub(crate) fn context_count(&self) -> usize {
        self.contexts.len()
    }

    /// The highest id that the context ever had, or `None` if it was never used.
    pub(crate) fn highest_id(&self, context: &str) -> Option<SchemaId> {
        self.contexts.get(context).map(|it| it.highest_id)
    }

    pub(crate) fn index_bytes(&self) -> usize {
        self.index_bytes
    }

    pub(crate) fn own_config(&self, scope: &str) -> Option<&Config> {
        self.configs.get(scope).map(|it| &*it.config)
    }

    pub(crate) fn effective_config(&self, scope: &str) -> Config {
        let mut configs = fallbacks(scope).into_iter().filter_map(|it| self.own_config(it));

        let mut config = configs.next().cloned().unwrap_or_default();
        configs.for_each(|wider| config.inherit(wider));
        config
    }

    pub(crate) fn own_mode(&self, scope: &str) -> Option<Mode> {
        self.modes.get(scope).copied()
    }

    pub(crate) fn effective_mode(&self, scope: &str) -> Mode {
        let modes = fallbacks(scope).map(|it| self.own_mode(it));

        if modes.contains(&Some(Mode::ReadOnlyOverride)) {
            return Mode::ReadOnlyOverride;
        }
        modes.into_iter().flatten().next().unwrap_or_default()
    }

    pub(crate) fn scopes_with_mode(&self) -> impl Iterator<Item = &str> {
        self.modes.keys().map(|it| &**it)
    }

    pub(crate) fn scopes_with_config(&self) -> impl Iterator<Item = &str> {
        self.configs.keys().map(|it| &**it)
    }

    /// The subject that `subject` is an alias of.
    pub(crate) fn alias_target(&self, subject: &str) -> Option<String> {
        let alias = self.own_config(subject)?.alias.as_deref()?;
        let target = names::qualify(names::context_of(subject), alias);

        (!names::is_context(subject) && !names::is_context(&target)).then_some(target)
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("State").field(&self.stats()).finish()
    }
}

impl Subject {
    pub(crate) fn is_live(&self) -> bool {
        self.live_versions > 0
    }

    fn version(&self, number: i32) -> Option<&Version> {
        self.versions.get(self.position(number).ok()?)
    }

    fn position(&self, number: i32) -> Result<usize, usize> {
        self.versions.binary_search_by_key(&number, |it| it.number)
    }
}

impl Use {
    /// Sorts before all uses of `id`.
    fn first(id: SchemaId) -> Self {
        Self { id, subject: Arc::default(), version: 0 }
    }
}

/// The scopes whose settings apply to `scope`, from the narrowest.
fn fallbacks(scope: &str) -> [&str; 3] {
    [scope, names::context_of(scope), GLOBAL_CONTEXT]
}
