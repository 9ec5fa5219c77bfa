//! Lists subjects and their versions, and looks up schemas.

use ottla_transcoder::{RegistryClient, RegistryError, encode_segment};
use serde::{Deserialize, Serialize};

use super::requests::{
    concurrently, explain, fetch_live_versions, fetch_subjects, fetch_version,
    fetch_version_numbers, get, optional,
};
use super::scope::fetch_level_if_permitted;
use super::{Definition, SchemaVersion};
use crate::Failure;

/// A subject with its latest version.
#[derive(Debug, Serialize)]
pub struct SubjectRow {
    /// The name.
    pub subject: String,
    /// The type of the latest version.
    pub schema_type: String,
    /// The latest live version, or the highest one if all are soft-deleted.
    pub version: i32,
    /// That version's schema id.
    pub id: i32,
    /// The compatibility level that applies; `None` if the user may not read it.
    pub compatibility: Option<String>,
    /// Whether all versions are soft-deleted.
    pub deleted: bool,
}

/// A version of a subject, without its text.
#[derive(Debug, Serialize)]
pub struct VersionRow {
    /// Counts from 1.
    pub version: i32,
    /// The schema id.
    pub id: i32,
    /// The schema's type.
    pub schema_type: String,
    /// Whether it is soft-deleted.
    pub deleted: bool,
}

/// A schema, and where it is registered.
#[derive(Debug, Serialize)]
pub struct SchemaReport {
    /// The subject; `None` for a schema that was looked up by id or GUID.
    pub subject: Option<String>,
    /// The version of that subject.
    pub version: Option<i32>,
    /// Whether that version is soft-deleted.
    pub deleted: bool,
    /// The schema id; `None` for a schema that was looked up by GUID.
    pub id: Option<i32>,
    /// Older registries have none.
    pub guid: Option<String>,
    /// For a schema that was looked up by id, the live versions that have it, as `SUBJECT:VERSION`.
    pub used_by: Vec<String>,
    /// The schema.
    #[serde(flatten)]
    pub definition: Definition,
}

#[derive(Deserialize)]
struct SchemaResponse {
    guid: Option<String>,
    #[serde(flatten)]
    definition: Definition,
}

#[derive(Deserialize)]
struct SubjectVersion {
    subject: String,
    version: i32,
}

/// The names of the subjects that start with `prefix`, in order.
///
/// # Errors
/// Fails if the registry is unreachable or rejects the request.
pub async fn list_subjects(
    registry: &RegistryClient,
    prefix: &str,
    with_deleted: bool,
) -> Result<Vec<String>, Failure> {
    // Not every registry filters by prefix.
    let subjects = fetch_subjects(registry, with_deleted).await?;

    Ok(subjects.into_iter().filter(|it| it.starts_with(prefix)).collect())
}

/// One row for each of the subjects that exists, in the order of their names.
///
/// # Errors
/// Fails if the registry is unreachable or rejects a request.
pub async fn summarize_subjects(
    registry: &RegistryClient,
    subjects: &[String],
) -> Result<Vec<SubjectRow>, Failure> {
    let requests =
        subjects.iter().map(|it| async { optional(summarize_subject(registry, it).await) });
    let mut rows = Vec::from_iter(concurrently(requests).await?.into_iter().flatten());

    rows.sort_by(|one, other| one.subject.cmp(&other.subject));
    Ok(rows)
}

async fn summarize_subject(
    registry: &RegistryClient,
    subject: &str,
) -> Result<SubjectRow, RegistryError> {
    let live = optional(fetch_version(registry, subject, None).await)?;
    let deleted = live.is_none();
    let latest = match live {
        Some(latest) => latest,
        None => {
            let versions = fetch_version_numbers(registry, subject, true).await?;
            fetch_version(registry, subject, versions.last().copied()).await?
        }
    };

    Ok(SubjectRow {
        subject: subject.to_owned(),
        schema_type: latest.definition.schema_type,
        version: latest.version,
        id: latest.id,
        compatibility: fetch_level_if_permitted(registry, subject).await?,
        deleted,
    })
}

/// The versions of a subject in ascending order, including the soft-deleted ones.
///
/// # Errors
/// Fails if the subject does not exist.
pub async fn list_versions(
    registry: &RegistryClient,
    subject: &str,
) -> Result<Vec<VersionRow>, Failure> {
    let all = match fetch_version_numbers(registry, subject, true).await {
        Ok(all) => all,
        Err(error) => return Err(explain(registry, subject, error).await),
    };
    let live = fetch_live_versions(registry, subject).await?;

    let fetch_row = async |version| {
        let SchemaVersion { id, definition, .. } =
            fetch_version(registry, subject, Some(version)).await?;
        let deleted = !live.contains(&version);
        Ok(VersionRow { version, id, schema_type: definition.schema_type, deleted })
    };
    let mut rows = concurrently(all.into_iter().map(&fetch_row)).await?;

    rows.sort_by_key(|row| row.version);
    Ok(rows)
}

/// Describes a version of a subject, or without a number its latest live version.
///
/// # Errors
/// Fails if the subject or the version does not exist.
pub async fn describe_version(
    registry: &RegistryClient,
    subject: &str,
    version: Option<i32>,
) -> Result<SchemaReport, Failure> {
    let found = require_version(registry, subject, version).await?;
    let live = fetch_live_versions(registry, subject).await?;

    Ok(SchemaReport {
        subject: Some(found.subject),
        version: Some(found.version),
        deleted: !live.contains(&found.version),
        id: Some(found.id),
        guid: found.guid,
        used_by: Vec::new(),
        definition: found.definition,
    })
}

pub(super) async fn require_version(
    registry: &RegistryClient,
    subject: &str,
    version: Option<i32>,
) -> Result<SchemaVersion, Failure> {
    match fetch_version(registry, subject, version).await {
        Ok(found) => Ok(found),
        Err(error) => Err(explain(registry, subject, error).await),
    }
}

/// Describes the schema with this id in the context of `subject`, or else in the default context.
///
/// # Errors
/// Fails if there is no such schema.
pub async fn describe_id(
    registry: &RegistryClient,
    id: i32,
    subject: Option<&str>,
) -> Result<SchemaReport, Failure> {
    let query = subject.map(|it| format!("?subject={}", encode_segment(it))).unwrap_or_default();
    let schema: SchemaResponse = get(registry, &format!("schemas/ids/{id}{query}")).await?;

    let users = get(registry, &format!("schemas/ids/{id}/versions{query}")).await;
    let users: Vec<SubjectVersion> = optional(users)?.unwrap_or_default();
    let used_by = users.iter().map(|it| format!("{}:{}", it.subject, it.version)).collect();

    Ok(SchemaReport { id: Some(id), used_by, ..schema.into() })
}

/// Describes the schema with this GUID.
///
/// # Errors
/// Fails if there is no such schema.
pub async fn describe_guid(registry: &RegistryClient, guid: &str) -> Result<SchemaReport, Failure> {
    let path = format!("schemas/guids/{}", encode_segment(guid));
    let schema: SchemaResponse = get(registry, &path).await?;

    Ok(SchemaReport { guid: Some(guid.to_owned()), ..schema.into() })
}

impl From<SchemaResponse> for SchemaReport {
    fn from(SchemaResponse { guid, definition }: SchemaResponse) -> Self {
        let used_by = Vec::new();

        Self { subject: None, version: None, deleted: false, id: None, guid, used_by, definition }
    }
}
