//! Completes a submitted schema with what its subject and the config contribute.

use std::sync::Arc;

use ottla_serdes::{Origin, Schema};

use super::Call;
use crate::config::Config;
use crate::contract::{Contract, VERSION_PROPERTY};
use crate::error::{ApiError, code};
use crate::imports::{Imports, missing_reference};
use crate::names;
use crate::request::Submission;
use crate::schema::{Content, LATEST, Reference};

/// A submitted schema on its way to being stored or found.
pub(super) struct Draft<'a> {
    pub(super) subject: &'a str,
    pub(super) submission: &'a Submission,
    pub(super) config: Config,
    /// With the inherited and configured contract. The text is the submitted one until [`Draft::render`].
    pub(super) content: Content,
    normalizes: bool,
}

impl Call<'_> {
    /// Authorizes the references, and parses nothing.
    pub(super) fn draft<'a>(
        &self,
        subject: &'a str,
        submission: &'a Submission,
    ) -> Result<Draft<'a>, ApiError> {
        let mut content = self.submitted_content(subject, submission)?;
        let config = self.state.effective_config(subject);
        let previous = self.state.version(subject, LATEST, false).map(|it| &it.schema.content);

        if let Some(previous) = previous {
            content.contract = content.contract.or(&previous.contract);
        }
        content.contract = config.defaults().merge(&content.contract).merge(&config.overrides());

        // A request without a text changes only the contract.
        if content.text.trim().is_empty() {
            let previous = previous.ok_or_else(empty_schema)?;
            content = Content { contract: content.contract, ..previous.clone() };
        }

        let normalizes = self.query.normalize || config.normalize == Some(true);
        if normalizes {
            content
                .references
                .sort_by(|a, b| (&a.subject, a.version).cmp(&(&b.subject, b.version)));
            content.references.dedup();
        }
        Ok(Draft { subject, submission, config, content, normalizes })
    }

    /// The submitted content, with the latest versions of its references filled in.
    pub(super) fn submitted_content(
        &self,
        subject: &str,
        submission: &Submission,
    ) -> Result<Content, ApiError> {
        let context = names::context_of(subject);
        let mut content = submission.content.clone();
        self.authorize_references(context, &content.references)?;

        for reference in content.references.iter_mut().filter(|it| it.version == LATEST) {
            reference.version = self.referenced_version(context, reference)?;
        }
        Ok(content)
    }

    pub(super) fn parse(
        &self,
        subject: &str,
        content: &Content,
        origin: Origin,
    ) -> Result<Schema, ApiError> {
        let imports =
            Imports::resolve(self.state, names::context_of(subject), &content.references)?;
        imports.parse(content, origin)
    }

    /// Parses a draft as strictly as a new version is.
    pub(super) fn parse_as_new(&self, draft: &Draft<'_>) -> Result<Schema, ApiError> {
        for reference in &draft.content.references {
            self.referenced_version(names::context_of(draft.subject), reference)?;
        }

        let is_lenient = draft.config.validate_new_schemas == Some(false);
        let origin = if is_lenient { Origin::Stored } else { Origin::New };
        self.parse(draft.subject, &draft.content, origin)
    }

    /// The number of the live version that `reference` names.
    fn referenced_version(&self, context: &str, reference: &Reference) -> Result<i32, ApiError> {
        let subject = names::qualify(context, &reference.subject);
        let version = self.state.version(&subject, reference.version, false);

        version.map(|it| it.number).ok_or_else(|| missing_reference(reference))
    }
}

impl Draft<'_> {
    /// Replaces the submitted text with the one to store.
    pub(super) fn render(&mut self, schema: &Schema) {
        let text = if self.normalizes { schema.normalize() } else { schema.render() };
        self.content.text = Arc::from(text);
    }

    /// Whether the submitted text can be compared with stored ones before it is parsed.
    pub(super) fn is_verbatim(&self) -> bool {
        !self.normalizes
    }

    /// Whether a stored version has the contract that the submission asks for. `accepts_unmerged` also accepts the
    /// contract as it was submitted.
    pub(super) fn matches_contract(
        &self,
        stored: &Contract,
        number: i32,
        accepts_unmerged: bool,
    ) -> bool {
        let submitted = &self.submission.content.contract;

        if let Some(wanted) = submitted.property(VERSION_PROPERTY) {
            let number = number.to_string();
            if wanted != stored.property(VERSION_PROPERTY).unwrap_or(&number) {
                return false;
            }
        }

        stored.equals_unversioned(&self.content.contract)
            || (accepts_unmerged && stored.equals_unversioned(submitted))
    }
}

pub(super) fn ensure_has_text(submission: &Submission) -> Result<(), ApiError> {
    if submission.content.text.trim().is_empty() { Err(empty_schema()) } else { Ok(()) }
}

fn empty_schema() -> ApiError {
    ApiError::new(code::INVALID_SCHEMA, "the field \"schema\" is missing or empty")
}
