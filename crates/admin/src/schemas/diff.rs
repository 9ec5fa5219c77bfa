//! The difference between two versions of a subject, or between a version and a file.

use ottla_transcoder::RegistryClient;
use serde::Serialize;

use super::layout::indent;
use super::line_diff::diff_lines;
use super::requests::fetch_live_versions;
use super::spelling::respell;
use super::subjects::require_version;
use super::{Definition, Hunk, SchemaVersion};
use crate::{Exit, Failure};

/// The difference between two schemas.
#[derive(Debug, Serialize)]
pub struct SchemaDiff {
    /// Names the old schema.
    pub old: String,
    /// Names the new schema.
    pub new: String,
    /// Empty if the schemas are the same. The references, metadata and rules follow the text as further lines.
    pub hunks: Vec<Hunk>,
}

/// Compares two versions. `None` is the latest live version for `new`, and the live version before `new` for `old`.
///
/// # Errors
/// Fails if the subject or a version does not exist.
pub async fn diff_versions(
    registry: &RegistryClient,
    subject: &str,
    old: Option<i32>,
    new: Option<i32>,
) -> Result<SchemaDiff, Failure> {
    let new = require_version(registry, subject, new).await?;
    let old = match old {
        Some(old) => old,
        None => find_previous_version(registry, subject, new.version).await?,
    };
    let old = require_version(registry, subject, Some(old)).await?;

    let hunks = diff_lines(&to_lines(&old.definition), &to_lines(&new.definition));
    Ok(SchemaDiff { old: label(&old), new: label(&new), hunks })
}

async fn find_previous_version(
    registry: &RegistryClient,
    subject: &str,
    version: i32,
) -> Result<i32, Failure> {
    let live = fetch_live_versions(registry, subject).await?;

    live.range(..version).next_back().copied().ok_or_else(|| {
        Failure::new(Exit::NotFound, format!("subject {subject} has no version before {version}"))
    })
}

/// Compares the text of a version, by default the latest, with that of the file `name`. Comments, whitespace and the
/// order of JSON keys are ignored, because a registry may not store them.
///
/// # Errors
/// Fails if the subject or the version does not exist.
pub async fn diff_file(
    registry: &RegistryClient,
    subject: &str,
    version: Option<i32>,
    name: &str,
    text: String,
) -> Result<SchemaDiff, Failure> {
    let old = require_version(registry, subject, version).await?;
    let schema_type = super::detect_schema_type(name, &text).unwrap_or(&old.definition.schema_type);
    let new = Definition::new(schema_type, text, Vec::new());

    let hunks = diff_lines(&respell(&old.definition).pretty_text(), &respell(&new).pretty_text());
    Ok(SchemaDiff { old: label(&old), new: name.to_owned(), hunks })
}

fn label(version: &SchemaVersion) -> String {
    format!("{} version {} (id {})", version.subject, version.version, version.id)
}

/// Two versions may differ only in what is not their text.
fn to_lines(definition: &Definition) -> String {
    let mut lines = vec![definition.pretty_text()];
    lines.extend(definition.references.iter().map(|it| format!("reference: {it}")));

    for (name, value) in [("metadata", &definition.metadata), ("rule set", &definition.rule_set)] {
        if !value.is_null() {
            lines.push(format!("{name}: {}", indent(&value.to_string())));
        }
    }
    lines.join("\n")
}
