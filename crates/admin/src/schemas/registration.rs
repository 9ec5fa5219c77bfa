//! Registers a schema, or only checks whether it is compatible.

use std::collections::BTreeSet;

use ottla_transcoder::{RegistryClient, RegistryError};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Definition;
use super::requests::{
    error_code, fetch_live_versions, look_up, parse, subject_path, suggest_subject,
};
use super::scope::fetch_level_if_permitted;
use crate::{Exit, Failure};

const OPERATION_NOT_PERMITTED: u32 = 42205;

/// A registered schema.
#[derive(Debug, Serialize)]
pub struct Registration {
    /// The subject.
    pub subject: String,
    /// The version that has the schema.
    pub version: i32,
    /// The schema id.
    pub id: i32,
    /// False if the subject had the schema already.
    pub created: bool,
    /// Ottla's warnings about changes that are compatible but harmful.
    pub warnings: Vec<String>,
}

/// Whether a subject would accept a schema.
#[derive(Debug, Serialize)]
pub struct CompatibilityReport {
    /// The subject.
    pub subject: String,
    /// The verdict.
    pub compatible: bool,
    /// The version that has the schema already. A subject accepts such a schema without a check.
    pub registered_version: Option<i32>,
    /// The level that was applied; `None` if the user may not read it.
    pub compatibility: Option<String>,
    /// Why the schema is incompatible.
    pub reasons: Vec<String>,
    /// Changes that are compatible but harmful, or that there was nothing to compare with.
    pub warnings: Vec<String>,
}

/// The id and version that a schema gets in IMPORT mode.
#[derive(Clone, Copy, Debug)]
pub struct ImportTarget {
    /// The schema id.
    pub id: i32,
    /// By default, the subject's next version.
    pub version: Option<i32>,
    /// Whether the text is one that a registry has stored, instead of a source that it would render first.
    pub is_verbatim: bool,
}

/// Older registries return no version.
#[derive(Deserialize)]
struct RegisterResponse {
    id: i32,
    version: Option<i32>,
}

#[derive(Deserialize)]
struct CheckResponse {
    is_compatible: bool,
    messages: Option<Vec<String>>,
}

/// Registers a schema, unless the subject has it already.
///
/// # Errors
/// Fails if the schema is invalid or incompatible.
pub async fn register(
    registry: &RegistryClient,
    subject: &str,
    definition: &Definition,
    normalize: bool,
    target: Option<ImportTarget>,
) -> Result<Registration, Failure> {
    let versions_before = fetch_live_versions(registry, subject).await?;

    let query = normalize_query(normalize);
    // Records may refer to the GUID, which is a hash of the stored text.
    let render = if target.is_some_and(|it| !it.is_verbatim) { "render=true&" } else { "" };
    let path = format!("{}/versions?{render}{query}", subject_path(subject));
    let mut body = definition.to_request();
    if let Some(ImportTarget { id, version, .. }) = target {
        body.insert("id".to_owned(), id.into());
        body.extend(version.map(|it| ("version".to_owned(), it.into())));
    }

    let response = registry.request("POST", &path, Some(&body.into())).await;
    let response = response.map_err(|error| explain_rejection(error, target.is_some()))?;

    let RegisterResponse { id, version } = parse(response.body)?;
    let version = match version {
        Some(version) => version,
        None => look_up(registry, subject, definition, query).await?.version,
    };

    let created = !versions_before.contains(&version);
    Ok(Registration {
        subject: subject.to_owned(),
        version,
        id,
        created,
        warnings: response.warnings,
    })
}

/// Without the parameter, the subject's config decides.
fn normalize_query(normalize: bool) -> &'static str {
    if normalize { "normalize=true" } else { "" }
}

fn explain_rejection(error: RegistryError, has_id: bool) -> Failure {
    let is_not_permitted = error_code(&error) == Some(OPERATION_NOT_PERMITTED);
    let failure = Failure::from(error);

    if has_id && is_not_permitted {
        return failure.with_hint(
            "--id needs an id that names no other schema, and `ottla schema mode SUBJECT --set IMPORT`.",
        );
    }
    if failure.exit != Exit::Conflict {
        return failure;
    }

    failure.with_hint(
        "`ottla schema diff SUBJECT --file FILE` shows the change, and `ottla schema config SUBJECT` the \
         compatibility level.",
    )
}

/// Checks a schema against the versions that the subject's compatibility level names.
///
/// # Errors
/// Fails if the schema is invalid. An incompatible schema is not an error.
pub async fn check_compatibility(
    registry: &RegistryClient,
    subject: &str,
    definition: &Definition,
    normalize: bool,
) -> Result<CompatibilityReport, Failure> {
    let versions = fetch_live_versions(registry, subject).await?;
    let level = fetch_level_if_permitted(registry, subject).await?;

    let report = CompatibilityReport {
        subject: subject.to_owned(),
        compatible: true,
        registered_version: find_registered(registry, subject, definition, normalize).await?,
        compatibility: level,
        reasons: Vec::new(),
        warnings: Vec::new(),
    };
    if report.registered_version.is_some() {
        return Ok(report);
    }

    let body = Value::Object(definition.to_request());
    let mut check = Check { registry, body, normalize, report };

    match check.run("").await {
        Err(error) if matches!(error.status(), Some(404 | 405)) => {
            check.run_by_version(&versions).await?;
        }
        result => result?,
    }

    if versions.is_empty() {
        // A misspelled subject passes every check.
        let hint = suggest_subject(registry, subject).await;
        let warning = format!("subject {subject} has no versions, so any schema is compatible");
        check.report.warnings.push(format!("{warning}. {hint}"));
    }
    Ok(check.report)
}

async fn find_registered(
    registry: &RegistryClient,
    subject: &str,
    definition: &Definition,
    normalize: bool,
) -> Result<Option<i32>, RegistryError> {
    // Another spelling would be registered as a new version. Other registries find none, and ignore the parameter.
    let query = format!("exact=true&{}", normalize_query(normalize));

    match look_up(registry, subject, definition, &query).await {
        Ok(found) => Ok(Some(found.version)),
        // The check that follows explains an invalid schema or a missing permission.
        Err(error) if matches!(error.status(), Some(403 | 404 | 422)) => Ok(None),
        Err(error) => Err(error),
    }
}

struct Check<'a> {
    registry: &'a RegistryClient,
    body: Value,
    normalize: bool,
    report: CompatibilityReport,
}

impl Check<'_> {
    /// For registries that can compare only with one version at a time.
    async fn run_by_version(&mut self, versions: &BTreeSet<i32>) -> Result<(), RegistryError> {
        // If the level is unknown, a false alarm is better than a missed one.
        let level = self.report.compatibility.as_deref();
        let is_transitive = level.is_none_or(|it| it.ends_with("_TRANSITIVE"));
        let count = if is_transitive { versions.len() } else { 1 };

        for version in versions.iter().rev().take(count) {
            self.run(&format!("/{version}")).await?;
            if !self.report.compatible {
                break;
            }
        }
        Ok(())
    }

    /// With an empty `version_path`, the registry selects the versions.
    async fn run(&mut self, version_path: &str) -> Result<(), RegistryError> {
        let subject = subject_path(&self.report.subject);
        let query = normalize_query(self.normalize);
        let path = format!("compatibility/{subject}/versions{version_path}?verbose=true&{query}");
        let response = self.registry.request("POST", &path, Some(&self.body)).await?;

        let CheckResponse { is_compatible, messages } = parse(response.body)?;
        self.report.warnings.extend(response.warnings);
        if !is_compatible {
            self.report.compatible = false;
            self.report.reasons = messages.unwrap_or_default();
        }
        Ok(())
    }
}
