//! Compares every subject, version and id of two registries.

use std::collections::BTreeSet;

use ottla_transcoder::RegistryClient;
use serde::Serialize;

use super::Definition;
use super::requests::{concurrently, get, optional};
use super::snapshot::{Entry, Snapshot, VersionKey, read_failure};
use crate::{Failure, Reporter, Task};

/// How two registries differ.
#[derive(Debug, Serialize)]
pub struct Comparison {
    /// The number of subjects in either registry.
    pub subjects: usize,
    /// The number of versions in either registry, including the soft-deleted ones.
    pub versions: usize,
    /// The number of ids that name the same schema in both, with different texts.
    pub respelled_ids: usize,
    /// Empty if the registries have the same content.
    pub differences: Vec<Difference>,
}

/// A version that two registries do not agree on.
#[derive(Debug, Serialize)]
pub struct Difference {
    /// The subject.
    pub subject: String,
    /// The version.
    pub version: i32,
    /// The difference for scripts.
    pub kind: DifferenceKind,
    /// The difference for people.
    pub detail: String,
}

/// The kinds of [`Difference`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DifferenceKind {
    /// Only this registry has the version.
    OnlyHere,
    /// Only the other registry has it.
    OnlyThere,
    /// It has different ids.
    Id,
    /// It has different texts, types, references, metadata or rules.
    Schema,
    /// It is soft-deleted in one registry.
    Deleted,
    /// A lookup of its id, as a deserializer makes it, does not return its schema.
    IdLookup,
}

/// Compares this registry with another. Configs and modes are not compared.
///
/// # Errors
/// Fails if a registry is unreachable or rejects a request.
pub async fn compare_registries(
    registry: &RegistryClient,
    other: &RegistryClient,
    reporter: &dyn Reporter,
) -> Result<Comparison, Failure> {
    let mut here = Snapshot::read(registry, reporter).await?;
    let there = Snapshot::read(other, reporter).await?;

    let mut differences = check_id_lookups(registry, &here, reporter).await?;
    differences.extend(check_id_lookups(other, &there, reporter).await?);

    let respelled_ids = here.adopt_spelling(registry, &there).await?;
    let keys = BTreeSet::from_iter(here.versions.keys().chain(there.versions.keys()));
    for key in &keys {
        differences.extend(compare_version(key, here.versions.get(key), there.versions.get(key)));
    }
    differences.sort_by_cached_key(|it| (it.subject.clone(), it.version));

    let subjects = here.subjects().union(&there.subjects()).count();
    Ok(Comparison { subjects, versions: keys.len(), respelled_ids, differences })
}

/// If a topic gives one id several texts, implementations disagree on which one the id names.
async fn check_id_lookups(
    registry: &RegistryClient,
    snapshot: &Snapshot,
    reporter: &dyn Reporter,
) -> Result<Vec<Difference>, Failure> {
    let progress = reporter.start(Task::ReadSchemas, snapshot.versions.len() as u64);

    let check = async |key: &VersionKey, entry: &Entry| {
        let found = optional(get::<Definition>(registry, &entry.id.lookup_path()).await)?;
        progress.advance(1);

        let problem = match found {
            Some(found) if found.schema == entry.definition.schema => return Ok(None),
            Some(_) => "another schema",
            None => "no schema",
        };
        let detail = format!("{} returns {problem} for {}", registry.url(), entry.id);
        Ok(Some(Difference::new(key, DifferenceKind::IdLookup, detail)))
    };
    let checked = concurrently(snapshot.versions.iter().map(|(key, it)| check(key, it))).await;

    progress.finish();
    Ok(checked.map_err(|error| read_failure(registry, error))?.into_iter().flatten().collect())
}

pub(super) fn compare_version(
    key: &VersionKey,
    here: Option<&Entry>,
    there: Option<&Entry>,
) -> Option<Difference> {
    use DifferenceKind::{Deleted, Id, OnlyHere, OnlyThere, Schema};

    let (kind, detail) = match (here, there) {
        (Some(_), None) => (OnlyHere, "only in this registry".to_owned()),
        (None, _) => (OnlyThere, "only in the other registry".to_owned()),
        (Some(here), Some(there)) if here.id != there.id => {
            (Id, format!("id {} here, but {} in the other registry", here.id.id, there.id.id))
        }
        (Some(here), Some(there)) if here.definition != there.definition => {
            let part = differing_part(&here.definition, &there.definition);
            (Schema, format!("the registries have different {part}"))
        }
        (Some(here), Some(there)) if here.is_deleted != there.is_deleted => {
            let registry = if here.is_deleted { "this" } else { "the other" };
            (Deleted, format!("soft-deleted only in {registry} registry"))
        }
        (Some(_), Some(_)) => return None,
    };

    Some(Difference::new(key, kind, detail))
}

fn differing_part(one: &Definition, other: &Definition) -> &'static str {
    if one.schema_type != other.schema_type {
        "schema types"
    } else if one.schema != other.schema {
        "schemas"
    } else if one.references != other.references {
        "references"
    } else {
        "metadata or rules"
    }
}

impl Difference {
    fn new(key: &VersionKey, kind: DifferenceKind, detail: String) -> Self {
        Self { subject: key.subject.clone(), version: key.version, kind, detail }
    }
}
