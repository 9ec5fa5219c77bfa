//! The permissions that requests need.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Call;
use crate::error::{ApiError, code, fail};
use crate::schema::{LATEST, Reference};
use crate::{Operation, Resource, SchemaId, StoredSchema, names};

/// The contexts and ids of the schemas that a search has seen.
pub(super) type Visited<'a> = BTreeSet<(&'a str, SchemaId)>;

impl<'a> Call<'a> {
    /// Requires `operation` on the subject and, if it is an alias, on its target. Returns the subject to act on.
    pub(super) fn authorize(&self, operation: Operation, name: &str) -> Result<String, ApiError> {
        self.require(operation, Resource::Subject(name))?;

        let Some(target) = self.state.alias_target(name) else { return Ok(name.to_owned()) };
        if self.access.require(operation, Resource::Subject(&target)) {
            return Ok(target);
        }

        // The target's name is part of the config, which the caller may be unable to read.
        let message = format!(
            "subject {name:?} is an alias, and the request needs the permission {operation:?} on its target"
        );
        fail(code::DENIED, message)
    }

    /// Deserializers fetch references by subject and version, so Describe on a schema covers those too.
    pub(super) fn authorize_version(&self, name: &str, number: i32) -> Result<String, ApiError> {
        if number != LATEST
            && !self.can_describe(name)
            && self.state.alias_target(name).is_none()
            && self.state.version(name, number, true).is_some()
            && let Some(referrer) = self
                .granting_subject(self.state.referrers(name, number).collect(), &mut Visited::new())
        {
            self.require(Operation::Describe, Resource::Subject(&referrer))?;
            return Ok(name.to_owned());
        }

        self.authorize(Operation::Describe, name)
    }

    pub(super) fn authorize_references(
        &self,
        context: &str,
        references: &[Reference],
    ) -> Result<(), ApiError> {
        references.iter().try_for_each(|reference| {
            let subject = names::qualify(context, &reference.subject);
            self.require(Operation::Describe, Resource::Subject(&subject))
        })
    }

    /// A subject that the caller may describe, and that has one of `schemas` or references it, even indirectly.
    /// Searches that find none can share `visited`, so that together they take linear time.
    pub(super) fn granting_subject(
        &self,
        mut schemas: Vec<&'a Arc<StoredSchema>>,
        visited: &mut Visited<'a>,
    ) -> Option<Arc<str>> {
        while let Some(schema) = schemas.pop() {
            if !visited.insert((&*schema.context, schema.id)) {
                continue;
            }

            for usage in self.state.uses(schema) {
                if self.can_describe(&usage.subject) {
                    return Some(usage.subject.clone());
                }
                schemas.extend(self.state.referrers(&usage.subject, usage.version));
            }
        }
        None
    }

    pub(super) fn can_describe(&self, subject: &str) -> bool {
        self.access.allows(Operation::Describe, Resource::Subject(subject))
    }

    pub(super) fn require(
        &self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), ApiError> {
        if self.access.require(operation, resource) {
            return Ok(());
        }

        let resource = match resource {
            Resource::Subject(subject) => format!("subject {subject:?}"),
            Resource::Cluster => "the cluster".to_owned(),
        };
        fail(code::DENIED, format!("the request needs the permission {operation:?} on {resource}"))
    }
}
