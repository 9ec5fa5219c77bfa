//! Registers and imports schemas.

use std::sync::Arc;

use ottla_serdes::limits::TEXT_BYTES_MAX;
use ottla_serdes::{Origin, Schema, SchemaType};
use serde_json::{Map, Value, json};

use super::batch::Batch;
use super::draft::{Draft, ensure_has_text};
use super::lookup::find_exact;
use super::response::write_schema;
use super::{Call, Outcome};
use crate::config::Mode;
use crate::contract::{Contract, VERSION_PROPERTY};
use crate::error::{ApiError, code, fail};
use crate::limits::CONTEXTS_MAX;
use crate::record::{EntryKind, VersionValue};
use crate::request::Submission;
use crate::schema::{Content, LATEST};
use crate::state::Version;
use crate::{Operation, Record, Resource, SchemaId, StoredSchema, names};

/// Confluent's replay of `DELETE_SUBJECT` counts up to the version, and would overflow at `i32::MAX`.
const VERSION_MAX: i32 = i32::MAX - 1;

impl<'a> Call<'a> {
    pub(super) fn register(
        &self,
        subject: &str,
        submission: &Submission,
    ) -> Result<Outcome, ApiError> {
        if self.state.effective_mode(subject) == Mode::Import
            && let Some(id) = submission.id
        {
            return self.import(subject, id, submission);
        }

        // An existing version is returned in any mode, and even if it would be invalid today.
        let mut draft = self.draft(subject, submission)?;
        let candidates = self.existing_candidates(&draft);
        if draft.is_verbatim()
            && let Some(version) = find_exact(&draft, &candidates)
        {
            return self.existing_outcome(version, submission);
        }

        let strict = self.parse_as_new(&draft);
        let lenient;
        let schema = match &strict {
            Ok(schema) => schema,
            Err(error) if candidates.is_empty() => return Err(error.clone()),
            Err(error) => {
                lenient = self.parse(subject, &draft.content, Origin::Stored);
                lenient.as_ref().map_err(|_| error.clone())?
            }
        };

        draft.render(schema);
        match self.find_equal(&draft, schema, &candidates) {
            Some(version) => self.existing_outcome(version, submission),
            None => self.register_new(draft, &strict?),
        }
    }

    /// The versions that a registration may return instead of creating one, from the newest.
    fn existing_candidates(&self, draft: &Draft<'_>) -> Vec<&'a Version> {
        let submission = draft.submission;
        let is_plain = draft.config.defaults().or(&draft.config.overrides()) == Contract::default();

        let mut versions: Vec<&Version> = match submission.version {
            Some(number) => self.state.version(draft.subject, number, false).into_iter().collect(),
            None => self.state.versions(draft.subject, false).rev().collect(),
        };

        versions.retain(|version| {
            explicit_id(submission).is_none_or(|id| id == version.schema.id)
                && draft.matches_contract(
                    &version.schema.content.contract,
                    version.number,
                    is_plain,
                )
        });
        versions
    }

    fn register_new(&self, mut draft: Draft<'_>, schema: &Schema) -> Result<Outcome, ApiError> {
        let subject = draft.subject;
        self.ensure_accepts_new_id(subject, draft.submission)?;

        let number = self.next_version(subject)?;
        if draft.submission.version.is_some_and(|it| it != LATEST && it != number) {
            let message = format!("the next version of subject {subject:?} is {number}");
            return fail(code::INVALID_SCHEMA, message);
        }

        let contract = &mut draft.content.contract;
        if draft.submission.version.is_some() || contract.property(VERSION_PROPERTY).is_some() {
            contract.set_version(number);
        }
        contract.validate()?;

        let verdict = self.compare(&draft, schema, self.versions_to_compare(subject)?)?;
        if !verdict.problems.is_empty() {
            // Some clients match the start of this message.
            let message = format!(
                "Schema being registered is incompatible with an earlier schema for subject \
                 {subject:?}: {}",
                verdict.problems.join("; ")
            );
            return fail(code::INCOMPATIBLE, message);
        }

        let id = self.assign_id(names::context_of(subject), &draft.content)?;
        let outcome = self.store(subject, number, id, draft.content, draft.submission)?;
        Ok(Outcome { warnings: verdict.warnings, ..outcome })
    }

    /// `force` has the effect of the level NONE, and so needs the permission to set that.
    fn versions_to_compare(&self, subject: &str) -> Result<Vec<&'a Version>, ApiError> {
        if self.query.force {
            self.require(Operation::AlterConfigs, Resource::Subject(subject))?;
            return Ok(Vec::new());
        }

        Ok(self.state.versions(subject, false).rev().collect())
    }

    fn ensure_accepts_new_id(
        &self,
        subject: &str,
        submission: &Submission,
    ) -> Result<(), ApiError> {
        self.ensure_writable(subject)?;

        let problem = if self.state.effective_mode(subject) == Mode::Import {
            "is in IMPORT mode, which needs an id"
        } else if explicit_id(submission).is_some() {
            "is not in IMPORT mode, so the request must not have an id"
        } else {
            return Ok(());
        };
        fail(code::NOT_PERMITTED, format!("subject {subject:?} {problem}"))
    }

    /// Stores the text as it is, so that it keeps its GUID, and even if Ottla cannot parse it.
    fn import(
        &self,
        subject: &str,
        id: SchemaId,
        submission: &Submission,
    ) -> Result<Outcome, ApiError> {
        self.require(Operation::AlterConfigs, Resource::Cluster)?;
        ensure_has_text(submission)?;

        let mut content = self.submitted_content(subject, submission)?;
        let schema_type = content.schema_type()?;
        let parsed = self.parse(subject, &content, Origin::Stored);

        let existing = self.state.schema(names::context_of(subject), id);
        if self.query.render && existing.is_none_or(|it| it.content != content) {
            let mut draft = self.draft(subject, submission)?;
            draft.render(parsed.as_ref().map_err(Clone::clone)?);
            content.text = draft.content.text;
            content.references = draft.content.references;
        }

        if let Ok(schema) = &parsed {
            let rendered: Arc<str> = schema.render().into();
            let is_descriptor = schema_type == SchemaType::Protobuf && is_base64(&content.text);
            if is_descriptor || existing.is_some_and(|it| it.content.text == rendered) {
                content.text = rendered;
            }
        }

        if existing.is_some_and(|it| it.content != content) {
            let message = format!("id {id} already names another schema, which cannot be replaced");
            return fail(code::NOT_PERMITTED, message);
        }

        let mut outcome = self.import_version(subject, id, submission, content)?;
        if let Err(error) = parsed {
            outcome
                .warnings
                .push(format!("schema {id} was imported, but is not usable yet: {error}"));
        }
        Ok(outcome)
    }

    fn import_version(
        &self,
        subject: &str,
        id: SchemaId,
        submission: &Submission,
        content: Content,
    ) -> Result<Outcome, ApiError> {
        let number = match submission.version.filter(|&it| it != LATEST) {
            Some(number) => number,
            None => match self.state.versions(subject, false).rfind(|it| it.schema.id == id) {
                Some(version) => version.number,
                None => self.next_version(subject)?,
            },
        };

        match self.state.version(subject, number, true) {
            Some(version) if version.schema.id != id => {
                let message = format!(
                    "version {number} of subject {subject:?} has id {}; delete it permanently first",
                    version.schema.id
                );
                fail(code::NOT_PERMITTED, message)
            }
            Some(version) if !version.is_deleted => self.existing_outcome(version, submission),
            _ if number > VERSION_MAX => {
                fail(code::INVALID_VERSION, format!("the highest version is {VERSION_MAX}"))
            }
            _ => self.store(subject, number, id, content, submission),
        }
    }

    fn next_version(&self, subject: &str) -> Result<i32, ApiError> {
        match self.state.version(subject, LATEST, true).map_or(0, |it| it.number) {
            highest if highest < VERSION_MAX => Ok(highest + 1),
            _ => fail(
                code::NOT_PERMITTED,
                format!("subject {subject:?} has no version numbers left"),
            ),
        }
    }

    /// The id that this content has in the context, or else one that was never used there.
    fn assign_id(&self, context: &str, content: &Content) -> Result<SchemaId, ApiError> {
        let mut same_guid = self.state.schemas_with_guid(content.guid());
        if let Some(schema) = same_guid.find(|it| &*it.context == context && it.content == *content)
        {
            return Ok(schema.id);
        }

        let highest = self.state.highest_id(context).unwrap_or_default();
        highest.0.checked_add(1).map(SchemaId).ok_or_else(|| {
            let context = names::describe(context);
            let message = format!("{context} has no ids left after {highest}; use another context");
            ApiError::new(code::NOT_PERMITTED, message)
        })
    }

    fn store(
        &self,
        subject: &str,
        number: i32,
        id: SchemaId,
        content: Content,
        submission: &Submission,
    ) -> Result<Outcome, ApiError> {
        names::validate(subject)?;

        let context = names::context_of(subject);
        let schema = Arc::new(StoredSchema::new(context.into(), id, content.clone()));
        if self.state.schema(context, id).is_none() {
            self.admit(&schema)?;
        }

        let mut batch = Batch::new(self.state, subject);
        if !context.is_empty() && !self.state.has_context_record(context) {
            batch.push(Record::context(context))?;
        }
        batch.create(Record::version(
            subject,
            number,
            &VersionValue { id, content, is_deleted: false },
        ))?;

        // Confluent tracks one version per id and subject, so the new one replaces soft-deleted ones.
        for old in self.state.versions(subject, true) {
            let is_replaced = old.is_deleted && old.schema.id == id && old.number < number;
            if is_replaced && self.state.referrers(subject, old.number).next().is_none() {
                batch.remove(subject, EntryKind::Version(old.number))?;
            }
        }

        let how = if self.query.force { " and force=true" } else { "" };
        let audit = format!("registered version {number} of subject {subject:?} with id {id}{how}");
        batch.finish(&self.registration_body(&schema, number, submission)?, audit)
    }

    /// Checks that there is room for a new schema, and that its GUID is unambiguous.
    fn admit(&self, schema: &StoredSchema) -> Result<(), ApiError> {
        let bytes_max = self.settings.text_bytes_max;
        let is_new_context =
            !schema.context.is_empty() && self.state.highest_id(&schema.context).is_none();

        let message = if schema.text().len() > TEXT_BYTES_MAX {
            format!("the schema would be stored with more than {TEXT_BYTES_MAX} bytes")
        } else if self.state.stats().text_bytes + schema.bytes > bytes_max {
            format!("all schemas together would exceed {bytes_max} bytes; delete some permanently")
        } else if is_new_context && self.state.context_count() >= CONTEXTS_MAX {
            format!("the registry has reached its limit of {CONTEXTS_MAX} contexts")
        } else if self.state.schemas_with_guid(schema.guid).any(|it| it.content != schema.content) {
            let message = "another schema has the same GUID; change the text or the metadata";
            return fail(code::INVALID_SCHEMA, message);
        } else {
            return Ok(());
        };
        fail(code::TOO_LARGE, message)
    }

    fn existing_outcome(
        &self,
        version: &Version,
        submission: &Submission,
    ) -> Result<Outcome, ApiError> {
        Ok(Outcome::json(&self.registration_body(&version.schema, version.number, submission)?))
    }

    fn registration_body(
        &self,
        schema: &Arc<StoredSchema>,
        number: i32,
        submission: &Submission,
    ) -> Result<Value, ApiError> {
        let mut object = Map::new();
        object.insert("id".to_owned(), json!(schema.id.0));
        object.insert("version".to_owned(), json!(number));

        write_schema(schema, &mut object);

        // Python's client caches the returned text, which its deserializer would then take for a descriptor.
        let sent = &submission.content;
        if sent.type_name == SchemaType::Protobuf.name()
            && !sent.text.is_empty()
            && is_base64(&sent.text)
        {
            object.shift_remove("schema");
        }

        self.apply_formats(schema, &mut object)?;
        Ok(Value::Object(object))
    }
}

/// Outside IMPORT mode, 0 is how some clients write that there is no id.
fn explicit_id(submission: &Submission) -> Option<SchemaId> {
    submission.id.filter(|id| id.0 > 0)
}

fn is_base64(text: &str) -> bool {
    text.trim().bytes().all(|it| it.is_ascii_alphanumeric() || b"+/=".contains(&it))
}
