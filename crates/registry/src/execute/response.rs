//! The JSON of schemas and lists in responses.

use std::sync::Arc;

use serde_json::{Map, Value, json};

use super::{Call, Outcome};
use crate::error::{ApiError, code, fail};
use crate::limits::LIST_BYTES_MAX;
use crate::state::Version;
use crate::{StoredSchema, names};

impl Call<'_> {
    /// The page of `items` that `offset` and `limit` select.
    pub(super) fn list(&self, items: &mut dyn Iterator<Item = Value>) -> Result<Outcome, ApiError> {
        let mut page = items.skip(self.query.offset).take(self.query.limit.unwrap_or(usize::MAX));
        json_array(&mut page)
    }

    pub(super) fn version_outcome(
        &self,
        subject: &str,
        version: &Version,
    ) -> Result<Outcome, ApiError> {
        let mut object = version_object(subject, version);

        self.apply_formats(&version.schema, &mut object)?;
        Ok(Outcome::json(&Value::Object(object)))
    }

    /// Applies the parameters `format` and `referenceFormat` to a schema's object.
    pub(super) fn apply_formats(
        &self,
        schema: &Arc<StoredSchema>,
        object: &mut Map<String, Value>,
    ) -> Result<(), ApiError> {
        if !self.query.format.is_empty() {
            object.insert("schema".to_owned(), Value::String(self.formatted_text(schema)?));
        }

        if self.query.qualifies_references && !schema.content.references.is_empty() {
            let mut references = schema.content.references.clone();
            for reference in &mut references {
                reference.subject = names::qualify(&schema.context, &reference.subject);
            }
            object.insert("references".to_owned(), json!(references));
        }
        Ok(())
    }

    /// Like Confluent, returns the stored text if the schema's type has no such format.
    pub(super) fn formatted_text(&self, schema: &Arc<StoredSchema>) -> Result<String, ApiError> {
        let formatted = match self.query.format.as_str() {
            "" => None,
            format => self.cache.compile(self.state, schema)?.format(format),
        };

        Ok(formatted.unwrap_or_else(|| schema.text().to_owned()))
    }
}

pub(super) fn json_array(items: &mut dyn Iterator<Item = Value>) -> Result<Outcome, ApiError> {
    let mut body = "[".to_owned();

    for (index, item) in items.enumerate() {
        if index > 0 {
            body.push(',');
        }
        body.push_str(&item.to_string());

        if body.len() > LIST_BYTES_MAX {
            let message = format!(
                "the list has more than {LIST_BYTES_MAX} bytes; page through it with offset and limit"
            );
            return fail(code::TOO_LARGE, message);
        }
    }

    body.push(']');
    Ok(Outcome::text(body))
}

pub(super) fn version_object(subject: &str, version: &Version) -> Map<String, Value> {
    let mut object = Map::new();
    object.insert("subject".to_owned(), json!(subject));
    object.insert("version".to_owned(), json!(version.number));
    object.insert("id".to_owned(), json!(version.schema.id.0));

    write_schema(&version.schema, &mut object);
    object.insert("deleted".to_owned(), json!(version.is_deleted));
    object
}

pub(super) fn write_schema(schema: &StoredSchema, object: &mut Map<String, Value>) {
    object.insert("guid".to_owned(), json!(schema.guid.to_string()));
    object.insert("schemaType".to_owned(), json!(schema.content.type_name));
    schema.content.write_fields(object);
}
