//! Reads schemas by id or GUID.

use std::sync::Arc;

use serde_json::{Map, Value, json};

use super::authorization::Visited;
use super::response::write_schema;
use super::{Call, Outcome};
use crate::error::{ApiError, code};
use crate::request::{Query, SchemaView};
use crate::state::Use;
use crate::{Guid, Operation, Resource, SchemaId, SchemaKey, State, StoredSchema, names};

/// The largest schema, and the most versions that share it, for a quick read.
const QUICK_BYTES_MAX: usize = 64 << 10;
const QUICK_USES_MAX: usize = 32;

/// A schema that the caller may read.
struct Readable<'a> {
    schema: &'a Arc<StoredSchema>,
    /// The subject that permits it, which has or references the schema.
    subject: Arc<str>,
}

impl<'a> Call<'a> {
    pub(super) fn get_schema(&self, key: SchemaKey, view: SchemaView) -> Result<Outcome, ApiError> {
        let readable = self.find_readable(key)?;
        let schema = readable.schema;
        let uses = self.state.uses(schema).filter(|it| self.is_listed(it));

        let outcome = match view {
            SchemaView::Object => self.schema_outcome(key, &readable),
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
            .filter(|schema| self.state.uses(schema).any(|it| self.can_describe(&it.subject)))
            .map(|it| json!({"context": names::context_name(&it.context), "id": it.id.0}));
        self.list(&mut ids)
    }

    /// Whether a version belongs in a list of a schema's uses.
    pub(super) fn is_listed(&self, usage: &Use) -> bool {
        (self.query.deleted || self.state.is_live(usage)) && self.can_describe(&usage.subject)
    }

    fn schema_outcome(&self, key: SchemaKey, readable: &Readable<'_>) -> Result<Outcome, ApiError> {
        let schema = readable.schema;
        let mut object = Map::new();

        // Java clients resolve unqualified references in the context of this subject. Python clients cache a response
        // that has a subject as one of its versions, and then need the id.
        if matches!(key, SchemaKey::Id(_))
            && !schema.context.is_empty()
            && let Some(usage) = self.state.last_use(schema, &readable.subject)
        {
            object.insert("subject".to_owned(), json!(*usage.subject));
            object.insert("version".to_owned(), json!(usage.version));
            object.insert("id".to_owned(), json!(schema.id.0));
        }

        write_schema(schema, &mut object);
        self.apply_formats(schema, &mut object)?;

        if self.query.fetch_max_id {
            let highest = self.state.highest_id(&schema.context).unwrap_or_default();
            object.insert("maxId".to_owned(), json!(highest.0));
        }
        Ok(Outcome::json(&Value::Object(object)))
    }

    fn find_readable(&self, key: SchemaKey) -> Result<Readable<'a>, ApiError> {
        let hint = resolve_hint(self.state, self.query);
        let candidates: Vec<&Arc<StoredSchema>> = match key {
            SchemaKey::Id(id) => find_by_id(self.state, id, &hint).into_iter().collect(),
            SchemaKey::Guid(guid) => self.state.schemas_with_guid(guid).collect(),
        };

        let mut visited = Visited::new();
        for &schema in &candidates {
            // The hint is the subject to respond with, and saves a search among all that share a common schema.
            let hint = names::qualify(&schema.context, &hint);
            let subject = if self.state.is_version_of(schema, &hint) && self.can_describe(&hint) {
                Some(hint.as_str().into())
            } else {
                self.granting_subject(vec![schema], &mut visited)
            };

            if let Some(subject) = subject {
                self.require(Operation::Describe, Resource::Subject(&subject))?;
                return Ok(Readable { schema, subject });
            }
        }

        // Only the audit log learns that the schema exists.
        if let Some(usage) = candidates.first().and_then(|it| self.state.uses(it).next()) {
            self.access.require(Operation::Describe, Resource::Subject(&usage.subject));
        }
        Err(self.unreadable(key))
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

/// Whether reading a schema copies little text, and asks about few subjects whatever the caller may describe.
pub(crate) fn is_quick_to_read(state: &State, key: SchemaKey, query: &Query) -> bool {
    let schema = match key {
        SchemaKey::Id(id) => find_by_id(state, id, &resolve_hint(state, query)),
        SchemaKey::Guid(guid) if state.schemas_with_guid(guid).nth(1).is_some() => return false,
        SchemaKey::Guid(_) => state.find(key),
    };
    let Some(schema) = schema else { return true };

    schema.bytes <= QUICK_BYTES_MAX
        && state.uses(schema).nth(QUICK_USES_MAX).is_none()
        && state.uses(schema).all(|it| state.referrers(&it.subject, it.version).next().is_none())
}

/// The subject or context in which the request looks for an id.
fn resolve_hint(state: &State, query: &Query) -> String {
    state.alias_target(&query.subject).unwrap_or_else(|| query.subject.clone())
}

/// An unqualified `hint` selects the first context in which it is a subject with this id.
fn find_by_id<'a>(state: &'a State, id: SchemaId, hint: &str) -> Option<&'a Arc<StoredSchema>> {
    let context = names::context_of(hint);
    let own = state.schema(context, id);

    let is_unqualified = context.is_empty() && !hint.is_empty();
    if !is_unqualified || own.is_some_and(|it| state.is_version_of(it, hint)) {
        return own;
    }

    let elsewhere = state.named_contexts().find_map(|context| {
        let schema = state.schema(context, id)?;
        state.is_version_of(schema, &format!("{context}{hint}")).then_some(schema)
    });
    elsewhere.or(own)
}
