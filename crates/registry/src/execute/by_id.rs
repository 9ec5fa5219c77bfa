//! Reads schemas by id or GUID.

use std::sync::Arc;

use serde_json::{Map, Value, json};

use super::response::write_schema;
use super::{Call, Outcome};
use crate::error::{ApiError, code};
use crate::request::SchemaView;
use crate::state::Use;
use crate::{Guid, Operation, Resource, SchemaId, SchemaKey, StoredSchema, names};

impl<'a> Call<'a> {
    pub(super) fn get_schema(&self, key: SchemaKey, view: SchemaView) -> Result<Outcome, ApiError> {
        let schema = self.find_readable(key)?;
        let uses = self.state.uses(schema).filter(|it| self.is_listed(it));

        let outcome = match view {
            SchemaView::Object => self.schema_outcome(schema),
            SchemaView::Text => Ok(Outcome::text(self.formatted_text(schema)?)),
            SchemaView::Subjects => {
                let mut subjects: Vec<&str> = uses.map(|it| &*it.subject).collect();
                subjects.dedup();
                self.list(&mut subjects.into_iter().map(Value::from))
            }
            SchemaView::Versions => self
                .list(&mut uses.map(|it| json!({"subject": *it.subject, "version": it.version}))),
        }?;
        Ok(Outcome { is_provisional: self.is_fallback(key, schema), ..outcome })
    }

    pub(super) fn list_guid_ids(&self, guid: Guid) -> Result<Outcome, ApiError> {
        self.find_readable(SchemaKey::Guid(guid))?;

        let mut ids = self
            .state
            .schemas_with_guid(guid)
            .filter(|schema| self.granting_subject(vec![schema]).is_some())
            .map(|it| json!({"context": names::context_name(&it.context), "id": it.id.0}));
        self.list(&mut ids)
    }

    /// Whether a version belongs in a list of a schema's uses.
    pub(super) fn is_listed(&self, usage: &Use) -> bool {
        (self.query.deleted || self.state.is_live(usage)) && self.can_describe(&usage.subject)
    }

    fn schema_outcome(&self, schema: &Arc<StoredSchema>) -> Result<Outcome, ApiError> {
        let mut object = Map::new();
        write_schema(schema, &mut object);
        self.apply_formats(schema, &mut object)?;

        if self.query.fetch_max_id {
            let highest = self.state.highest_id(&schema.context).unwrap_or_default();
            object.insert("maxId".to_owned(), json!(highest.0));
        }
        Ok(Outcome::json(&Value::Object(object)))
    }

    fn find_readable(&self, key: SchemaKey) -> Result<&'a Arc<StoredSchema>, ApiError> {
        let hint = self.query.subject.as_str();
        let hint = self.state.alias_target(hint).unwrap_or_else(|| hint.to_owned());

        let candidates: Vec<&Arc<StoredSchema>> = match key {
            SchemaKey::Id(id) => self.find_by_id(id, &hint).into_iter().collect(),
            SchemaKey::Guid(guid) => self.state.schemas_with_guid(guid).collect(),
        };

        for &schema in &candidates {
            // The hint saves a search among all subjects that share a common schema.
            let subject = if self.state.is_version_of(schema, &hint) && self.can_describe(&hint) {
                Some(hint.as_str().into())
            } else {
                self.granting_subject(vec![schema])
            };

            if let Some(subject) = subject {
                self.require(Operation::Describe, Resource::Subject(&subject))?;
                return Ok(schema);
            }
        }

        // Only the audit log learns that the schema exists.
        if let Some(usage) = candidates.first().and_then(|it| self.state.uses(it).next()) {
            self.access.require(Operation::Describe, Resource::Subject(&usage.subject));
        }
        Err(self.unreadable(key))
    }

    /// An unqualified `hint` selects the first context in which it is a subject with this id.
    fn find_by_id(&self, id: SchemaId, hint: &str) -> Option<&'a Arc<StoredSchema>> {
        let context = names::context_of(hint);
        let own = self.state.schema(context, id);

        let is_unqualified = context.is_empty() && !hint.is_empty();
        if !is_unqualified || own.is_some_and(|it| self.state.is_version_of(it, hint)) {
            return own;
        }

        let elsewhere = self.state.named_contexts().find_map(|context| {
            let schema = self.state.schema(context, id)?;
            self.state.is_version_of(schema, &format!("{context}{hint}")).then_some(schema)
        });
        elsewhere.or(own)
    }

    /// Whether the id was found outside the unqualified subject that the request names, although there are several
    /// contexts in which that subject could get the id.
    fn is_fallback(&self, key: SchemaKey, schema: &StoredSchema) -> bool {
        let hint = &self.query.subject;
        let is_unqualified = !hint.is_empty() && names::context_of(hint).is_empty();

        matches!(key, SchemaKey::Id(_))
            && is_unqualified
            && !self.state.is_version_of(schema, hint)
            && self.state.named_contexts().next().is_some()
    }

    /// The error for a schema that is missing or denied. It depends only on the caller, so it reveals no ids.
    fn unreadable(&self, key: SchemaKey) -> ApiError {
        let hint = &self.query.subject;
        let is_trusted = self.access.allows(Operation::Describe, Resource::Cluster)
            || (!names::is_context(hint) && self.can_describe(hint));

        if is_trusted {
            let message = format!("Schema {key} not found in any subject that you may describe");
            ApiError::new(code::SCHEMA_NOT_FOUND, message)
        } else {
            let message = format!(
                "schema {key} does not exist, or the request needs the permission Describe on a \
                 subject that has or references it"
            );
            ApiError::new(code::DENIED, message)
        }
    }
}
