//! All versions of a registry, read through its API.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ottla_transcoder::{RegistryClient, RegistryError, encode_segment};

use super::requests::{
    concurrently, fetch_live_versions, fetch_own_versions, fetch_subjects, fetch_version,
    fetch_version_numbers, look_up, optional,
};
use super::scope::context_prefix;
use super::{Definition, Reference, SchemaVersion};
use crate::{Failure, Progress, Reporter, Task};

/// The versions of all subjects, including the soft-deleted ones.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    pub(super) versions: BTreeMap<VersionKey, Entry>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct VersionKey {
    pub(super) subject: String,
    pub(super) version: i32,
}

/// A schema id with its context.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct IdKey {
    /// Such as `:.name:`; empty for the default context.
    pub(super) context: String,
    pub(super) id: i32,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) id: IdKey,
    pub(super) definition: Definition,
    pub(super) is_deleted: bool,
}

/// One subject's versions. `live` is read last, so that a version registered in between does not appear as deleted.
struct Versions {
    all: Vec<SchemaVersion>,
    live: BTreeSet<i32>,
}

impl Snapshot {
    /// A failure names the registry, because an operation reads two.
    pub(super) async fn read(
        registry: &RegistryClient,
        reporter: &dyn Reporter,
    ) -> Result<Self, Failure> {
        let read = async {
            let subjects = fetch_subjects(registry, true).await?;
            let progress = reporter.start(Task::ReadSubjects, subjects.len() as u64);

            let requests = subjects.iter().map(|it| read_subject(registry, it, &*progress));
            let versions = concurrently(requests).await;
            progress.finish();
            versions
        };

        let versions = read.await.map_err(|error| read_failure(registry, error))?;
        Ok(Self { versions: versions.into_iter().flatten().collect() })
    }

    pub(super) fn subjects(&self) -> BTreeSet<&str> {
        self.versions.keys().map(|key| key.subject.as_str()).collect()
    }

    /// The first version that has each id.
    pub(super) fn by_id(&self) -> BTreeMap<&IdKey, (&VersionKey, &Entry)> {
        self.versions.iter().rev().map(|(key, entry)| (&entry.id, (key, entry))).collect()
    }

    /// Replaces this registry's text with that of `other` where an id names the same schema in both, and returns the
    /// number of such ids. Each implementation stores its own rendering, so only `registry` can tell.
    pub(super) async fn adopt_spelling(
        &mut self,
        registry: &RegistryClient,
        other: &Self,
    ) -> Result<usize, Failure> {
        let others = other.by_id();
        let mut respelled = BTreeMap::new();

        for (id, (key, own)) in self.by_id() {
            let Some((_, other)) = others.get(id) else { continue };
            if own.definition.schema != other.definition.schema
                && is_same_schema(registry, &key.subject, own, &other.definition).await?
            {
                respelled.insert(id.clone(), &other.definition.schema);
            }
        }

        for entry in self.versions.values_mut() {
            if let Some(text) = respelled.get(&entry.id) {
                entry.definition.schema.clone_from(text);
            }
        }
        Ok(respelled.len())
    }
}

async fn read_subject(
    registry: &RegistryClient,
    subject: &str,
    progress: &dyn Progress,
) -> Result<Vec<(VersionKey, Entry)>, RegistryError> {
    let Versions { all, live } = match read_unless_alias(registry, subject).await? {
        Some(versions) => versions,
        None => read_behind_alias(registry, subject).await?,
    };

    let entries = all.into_iter().map(|SchemaVersion { version, id, definition, .. }| {
        let id = IdKey { context: context_prefix(subject).to_owned(), id };
        let entry = Entry { id, definition, is_deleted: !live.contains(&version) };
        (VersionKey { subject: subject.to_owned(), version }, entry)
    });

    progress.advance(1);
    Ok(entries.collect())
}

async fn read_unless_alias(
    registry: &RegistryClient,
    subject: &str,
) -> Result<Option<Versions>, RegistryError> {
    // An alias may lead to a subject that does not exist.
    let Some(numbers) = optional(fetch_version_numbers(registry, subject, true).await)? else {
        return Ok(None);
    };
    let live = fetch_live_versions(registry, subject).await?;

    let mut all = Vec::new();
    for number in numbers {
        let found = fetch_version(registry, subject, Some(number)).await?;
        if !found.is_of(subject) {
            return Ok(None);
        }
        all.push(found);
    }
    Ok(Some(Versions { all, live }))
}

/// An alias hides the subject's own versions, but records still have their ids.
async fn read_behind_alias(
    registry: &RegistryClient,
    subject: &str,
) -> Result<Versions, RegistryError> {
    let all = fetch_own_versions(registry, subject, true).await?;
    if all.is_empty() {
        let reason = format!("it lists subject {subject}, but none of its versions");
        return Err(RegistryError::Malformed(reason));
    }

    let live = fetch_own_versions(registry, subject, false).await?;
    Ok(Versions { all: all.into_values().collect(), live: live.into_keys().collect() })
}

async fn is_same_schema(
    registry: &RegistryClient,
    subject: &str,
    own: &Entry,
    other: &Definition,
) -> Result<bool, Failure> {
    let as_json = |it: &Definition| serde_json::from_str::<serde_json::Value>(&it.schema).ok();
    if as_json(&own.definition).is_some_and(|own| Some(own) == as_json(other)) {
        return Ok(true);
    }

    match look_up(registry, subject, other, "deleted=true").await {
        Ok(found) => Ok(found.id == own.id.id),
        Err(error) if matches!(error.status(), Some(404 | 422)) => Ok(false),
        Err(error) => Err(read_failure(registry, error)),
    }
}

pub(super) fn read_failure(registry: &RegistryClient, error: RegistryError) -> Failure {
    let names_url = matches!(error, RegistryError::Unreachable { .. });
    let mut failure = Failure::from(error);

    if !names_url {
        failure.message = format!("failed to read {}: {}", registry.url(), failure.message);
    }
    failure
}

impl VersionKey {
    /// The version that a reference of this one names.
    pub(super) fn resolve(&self, reference: &Reference) -> Self {
        let subject = match context_prefix(&reference.subject) {
            "" => format!("{}{}", context_prefix(&self.subject), reference.subject),
            _ => reference.subject.strip_prefix(":.:").unwrap_or(&reference.subject).to_owned(),
        };

        Self { subject, version: reference.version }
    }
}

impl fmt::Display for VersionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "version {} of subject {}", self.version, self.subject)
    }
}

impl IdKey {
    /// The path that looks up this id. It has a query, which may be empty.
    pub(super) fn lookup_path(&self) -> String {
        match self.context.as_str() {
            "" => format!("schemas/ids/{}?", self.id),
            context => format!("schemas/ids/{}?subject={}", self.id, encode_segment(context)),
        }
    }
}

impl fmt::Display for IdKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.context.as_str() {
            "" => write!(f, "id {}", self.id),
            context => write!(f, "id {} of context {context}", self.id),
        }
    }
}

#[cfg(test)]
impl Snapshot {
    /// Parses versions that are separated by commas: `SUBJECT VERSION ID TEXT`, then references and `deleted`.
    pub(super) fn parse(text: &str) -> Self {
        let parse_version = |line: &str| {
            let words = Vec::from_iter(line.split_whitespace());
            let [subject, version, id, text, rest @ ..] = words.as_slice() else {
                panic!("{line}")
            };
            let references = rest.iter().filter_map(|it| it.parse().ok()).collect();

            let key =
                VersionKey { subject: subject.to_string(), version: version.parse().unwrap() };
            let entry = Entry {
                id: IdKey { context: context_prefix(subject).to_owned(), id: id.parse().unwrap() },
                definition: Definition::new("AVRO", text.to_string(), references),
                is_deleted: rest.contains(&"deleted"),
            };
            (key, entry)
        };

        Self { versions: text.split_terminator(',').map(parse_version).collect() }
    }
}
