//! Compares a new schema with the versions that the compatibility level selects.

use ottla_serdes::{Budget, Comparison, Schema};
use serde_json::json;

use super::draft::{Draft, ensure_has_text};
use super::read::version_not_found;
use super::{Call, Outcome};
use crate::Level;
use crate::error::{ApiError, code, fail};
use crate::limits::COMPARED_BYTES_MAX;
use crate::request::Submission;
use crate::schema::LATEST;
use crate::state::Version;

const WARNINGS_MAX: usize = 20;

#[derive(Default)]
pub(super) struct Verdict {
    /// Those of the newest incompatible version.
    pub(super) problems: Vec<String>,
    pub(super) warnings: Vec<String>,
}

impl Call<'_> {
    /// Tests compatibility without registering.
    pub(super) fn check(
        &self,
        subject: &str,
        number: Option<i32>,
        submission: &Submission,
    ) -> Result<Outcome, ApiError> {
        let versions = match number {
            None => self.state.versions(subject, false).rev().collect(),
            Some(number) => match self.state.version(subject, number, false) {
                Some(version) => vec![version],
                None if number == LATEST => Vec::new(),
                None => return Err(version_not_found(number)),
            },
        };

        let verdict = match self.check_submission(subject, submission, versions) {
            Err(error) if self.query.verbose && error.code() == code::INVALID_SCHEMA => {
                Verdict { problems: vec![error.to_string()], warnings: Vec::new() }
            }
            result => result?,
        };

        let is_compatible = verdict.problems.is_empty();
        let body = if self.query.verbose {
            json!({"is_compatible": is_compatible, "messages": verdict.problems})
        } else {
            json!({"is_compatible": is_compatible})
        };
        Ok(Outcome { warnings: verdict.warnings, ..Outcome::json(&body) })
    }

    fn check_submission(
        &self,
        subject: &str,
        submission: &Submission,
        versions: Vec<&Version>,
    ) -> Result<Verdict, ApiError> {
        ensure_has_text(submission)?;
        let draft = self.draft(subject, submission)?;

        self.compare(&draft, &self.parse_as_new(&draft)?, versions)
    }

    /// `versions` start with the newest.
    pub(super) fn compare(
        &self,
        draft: &Draft<'_>,
        schema: &Schema,
        versions: Vec<&Version>,
    ) -> Result<Verdict, ApiError> {
        let level = draft.config.level().unwrap_or(self.settings.compatibility);
        let policy = draft.config.policy();
        let mut budget = Budget::for_comparisons();
        let mut compared_bytes = 0;
        let mut verdict = Verdict::default();

        for version in select_versions(draft, level, versions) {
            let unusable = |error| unusable_version(version.number, &error);
            let compiled = self.cache.load(self.state, &version.schema).map_err(unusable)?;
            let old = compiled.schema().map_err(unusable)?;

            compared_bytes += compiled.bytes();
            ensure_within_limit(compared_bytes)?;

            if level.is_backward() {
                let roles = format!("{level}, the new schema reading version {}", version.number);
                verdict.add(&roles, schema.compare_as_reader(&old, policy, &mut budget)?);
            }
            if level.is_forward() {
                let roles = format!("{level}, version {} reading the new schema", version.number);
                verdict.add(&roles, old.compare_as_reader(schema, policy, &mut budget)?);
            }

            if !verdict.problems.is_empty() {
                break;
            }
        }

        if self.settings.rejects_warnings {
            verdict.problems.append(&mut verdict.warnings);
        }
        Ok(verdict)
    }
}

impl Verdict {
    fn add(&mut self, roles: &str, comparison: Comparison) {
        self.problems.extend(comparison.problems.iter().map(|it| format!("{it} ({roles})")));

        self.warnings.extend(comparison.warnings.iter().map(|it| format!("{it} ({roles})")));
        self.warnings.truncate(WARNINGS_MAX);
    }
}

fn select_versions<'a>(
    draft: &Draft<'_>,
    level: Level,
    mut versions: Vec<&'a Version>,
) -> Vec<&'a Version> {
    if let Some(group) = &draft.config.compatibility_group {
        let own = draft.content.contract.property(group);
        versions.retain(|it| it.schema.content.contract.property(group) == own);
    }

    if level == Level::None {
        versions.clear();
    } else if !level.is_transitive() {
        versions.truncate(1);
    }
    versions
}

fn ensure_within_limit(compared_bytes: usize) -> Result<(), ApiError> {
    if compared_bytes <= COMPARED_BYTES_MAX {
        return Ok(());
    }

    let message = format!(
        "the versions to compare with have more than {COMPARED_BYTES_MAX} bytes; delete old versions, \
         or use a level that is not transitive"
    );
    fail(code::TOO_LARGE, message)
}

fn unusable_version(number: i32, error: &ApiError) -> ApiError {
    let message = format!(
        "cannot compare with version {number}: {error}; delete that version, or set the level NONE"
    );
    ApiError::new(error.code(), message)
}
