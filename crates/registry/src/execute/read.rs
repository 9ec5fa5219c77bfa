//! Reads subjects, versions and contexts.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::response::{json_array, version_object};
use super::{Call, Outcome};
use crate::error::{ApiError, code, fail};
use crate::limits::LISTED_SCHEMAS_MAX;
use crate::names::{self, ANY_CONTEXT, DEFAULT_CONTEXT};
use crate::schema::LATEST;
use crate::state::{Subject, Version};
use crate::{Operation, Resource};

impl<'a> Call<'a> {
    pub(super) fn list_subjects(&self) -> Result<Outcome, ApiError> {
        let prefix = self.query.subject_prefix.as_deref().unwrap_or(ANY_CONTEXT);
        let subjects = self.state.subjects_with_prefix(prefix).filter(|name| {
            let is_live = self.state.subject(name, true).is_some_and(Subject::is_live);
            self.selects(!is_live) && self.can_describe(name)
        });

        self.list(&mut subjects.map(|name| json!(**name)))
    }

    pub(super) fn list_schemas(&self) -> Result<Outcome, ApiError> {
        let query = self.query;
        let prefix = query.subject_prefix.as_deref().unwrap_or(DEFAULT_CONTEXT);
        if query.needs_association() {
            return Ok(Outcome::json(&json!([])));
        }

        // An alias with the prefix also brings in a target without it.
        let aliases = if query.aliases { self.aliases_by_target(prefix) } else { BTreeMap::new() };
        let targets =
            aliases.keys().map(String::as_str).filter(|it| !names::has_prefix(it, prefix));
        let subjects = self.state.subjects_with_prefix(prefix).map(|it| &**it).chain(targets);

        let versions = subjects.filter(|it| self.can_describe(it)).flat_map(|subject| {
            let latest = self.state.version(subject, LATEST, query.deleted).map(|it| it.number);
            let versions = self.state.versions(subject, query.deleted);

            versions
                .filter(move |it| !query.latest_only || Some(it.number) == latest)
                .map(move |version| (subject, version))
        });
        let matching = versions.filter(|(_, version)| {
            let contract = &version.schema.content.contract;
            query.rule_type.is_empty() || contract.has_rule_of_type(&query.rule_type)
        });

        // Skipping comes first, because an object copies its schema's text.
        let limit = query.limit.unwrap_or(usize::MAX).min(LISTED_SCHEMAS_MAX);
        let page = matching.skip(query.offset).take(limit);
        json_array(&mut page.map(|(subject, version)| {
            let mut object = version_object(subject, version);
            object.extend(aliases.get(subject).map(|it| ("aliases".to_owned(), json!(it))));
            Value::Object(object)
        }))
    }

    /// The aliases with this prefix that the caller may describe.
    fn aliases_by_target(&self, prefix: &str) -> BTreeMap<String, Vec<&'a str>> {
        let mut aliases: BTreeMap<String, Vec<&str>> = BTreeMap::new();

        for name in self.state.scopes_with_config().filter(|it| names::has_prefix(it, prefix)) {
            if let Some(target) = self.state.alias_target(name)
                && self.can_describe(name)
            {
                aliases.entry(target).or_default().push(name);
            }
        }
        aliases
    }

    pub(super) fn list_contexts(&self) -> Result<Outcome, ApiError> {
        let sees_all = self.access.allows(Operation::DescribeConfigs, Resource::Cluster);
        let visible = self.state.named_contexts().filter(|context| {
            sees_all || self.state.subjects_with_prefix(context).any(|it| self.can_describe(it))
        });

        let contexts = [DEFAULT_CONTEXT].into_iter().chain(visible).map(names::context_name);
        let matching = contexts.filter(|it| it.starts_with(&self.query.context_prefix));
        self.list(&mut matching.map(Value::from))
    }

    pub(super) fn list_versions(&self, subject: &str) -> Result<Outcome, ApiError> {
        let query = self.query;
        self.ensure_subject(
            subject,
            query.deleted || query.deleted_only || query.deleted_as_negative,
        )?;

        let mut numbers = self.state.versions(subject, true).filter_map(|version| {
            if query.deleted_as_negative {
                Some(json!(if version.is_deleted { -version.number } else { version.number }))
            } else {
                self.selects(version.is_deleted).then(|| json!(version.number))
            }
        });
        self.list(&mut numbers)
    }

    pub(super) fn get_version(&self, subject: &str, number: i32) -> Result<Outcome, ApiError> {
        self.version_outcome(subject, self.find_version(subject, number, self.query.deleted)?)
    }

    pub(super) fn get_text(&self, subject: &str, number: i32) -> Result<Outcome, ApiError> {
        let version = self.find_version(subject, number, self.query.deleted)?;
        Ok(Outcome::text(self.formatted_text(&version.schema)?))
    }

    pub(super) fn list_referrers(&self, subject: &str, number: i32) -> Result<Outcome, ApiError> {
        let version = self.find_version(subject, number, true)?;

        let visible = self
            .state
            .referrers(subject, version.number)
            .filter(|schema| self.state.uses(schema).any(|usage| self.is_listed(usage)));
        self.list(&mut visible.map(|schema| json!(schema.id.0)))
    }

    pub(super) fn find_by_metadata(&self, subject: &str) -> Result<Outcome, ApiError> {
        self.ensure_subject(subject, self.query.deleted)?;

        let found = self.state.versions(subject, self.query.deleted).rfind(|version| {
            let contract = &version.schema.content.contract;
            let mut pairs = self.query.keys.iter().zip(&self.query.values);

            contract.metadata.is_some()
                && pairs.all(|(key, value)| contract.property(key) == Some(value))
        });

        match found {
            Some(version) => self.version_outcome(subject, version),
            None => {
                let message =
                    format!("no version of subject {subject:?} has these metadata properties");
                fail(code::SCHEMA_NOT_FOUND, message)
            }
        }
    }

    /// [`LATEST`] selects a soft-deleted version only if `deleted` is true and no version is live.
    pub(super) fn find_version(
        &self,
        subject: &str,
        number: i32,
        deleted: bool,
    ) -> Result<&'a Version, ApiError> {
        self.ensure_subject(subject, deleted)?;

        let live = self.state.version(subject, number, false);
        live.or_else(|| self.state.version(subject, number, deleted))
            .ok_or_else(|| version_not_found(number))
    }

    pub(super) fn ensure_subject(&self, subject: &str, deleted: bool) -> Result<(), ApiError> {
        match self.state.subject(subject, deleted) {
            Some(_) => Ok(()),
            None => Err(ApiError::subject_not_found(subject)),
        }
    }

    /// Whether the parameters `deleted` and `deletedOnly` select an item.
    fn selects(&self, is_deleted: bool) -> bool {
        if self.query.deleted_only { is_deleted } else { self.query.deleted || !is_deleted }
    }
}

pub(super) fn version_not_found(number: i32) -> ApiError {
    ApiError::new(code::VERSION_NOT_FOUND, format!("Version {number} not found."))
}
