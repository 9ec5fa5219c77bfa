//! Checks the records of one batch against one state of the registry.

use std::sync::Arc;

use bytes::Bytes;
use ottla_config::{SchemaValidationConfig, SubjectNameStrategy};
use ottla_partitions::Rejection;
use ottla_record::{BatchError, Batches, DecompressLimits, Record, Records, check_crc};
use ottla_registry::{SchemaCache, SchemaId, SchemaKey, State};
use ottla_serdes::{Budget, Schema, SchemaType};
use ottla_types::ErrorCode;

use super::framing::Framed;
use super::prefixes;

/// A batch is rejected at this many invalid records, without checking the others.
const REPORTED_RECORDS_MAX: usize = 100;
/// A record's headers take 32 times as much memory as in the batch.
const HEADERS_MAX: usize = 10_000;
/// The work on the keys or the values of one batch, about a second. A timeout would make the producer send it again.
const BATCH_STEPS_MAX: u64 = 100_000_000;

/// What a topic requires of its records.
pub(super) struct Rules {
    pub(super) topic: String,
    pub(super) config: SchemaValidationConfig,
    fields: Vec<FieldRule>,
}

/// What a topic requires of its keys or of its values.
struct FieldRule {
    /// `key` or `value`.
    name: &'static str,
    select: fn(&Record) -> Option<&[u8]>,
    header: String,
    strategy: SubjectNameStrategy,
    /// The subject under [`SubjectNameStrategy::TopicName`].
    topic_subject: String,
}

impl Rules {
    pub(super) fn new(topic: &str, config: SchemaValidationConfig) -> Self {
        let rule = |name, select, strategy: Option<_>| {
            Some(FieldRule {
                name,
                select,
                header: format!("__{name}_schema_id"),
                strategy: strategy?,
                topic_subject: format!("{topic}-{name}"),
            })
        };
        let key = rule("key", |record| record.key.as_deref(), config.key);
        let value = rule("value", |record| record.value.as_deref(), config.value);

        Self { topic: topic.to_owned(), config, fields: key.into_iter().chain(value).collect() }
    }

    /// Whether schemas must be parsed, which only the registry's threads may do.
    pub(super) fn needs_schemas(&self) -> bool {
        self.config.checks_payload
            || self.fields.iter().any(|it| it.strategy != SubjectNameStrategy::TopicName)
    }
}

/// Whether a state is known to include every acknowledged registration.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Freshness {
    Current,
    MaybeStale,
}

pub(super) enum Verdict {
    Valid,
    /// The records cannot be read.
    Malformed(Rejection),
    Invalid {
        count: u64,
        /// The first invalid records: their indexes in the batch, and the reasons.
        errors: Vec<(i32, String)>,
    },
    /// A state that may be stale lacks an id.
    UnknownId,
    /// The check could not be completed, for this reason.
    Unchecked(String),
}

impl Verdict {
    pub(super) fn timed_out() -> Self {
        Self::Unchecked("timed out".to_owned())
    }
}

enum FieldError {
    /// The subject does not have the schema.
    Unregistered(String),
    Invalid(String),
}

pub(super) struct BatchCheck<'a> {
    pub(super) rules: &'a Rules,
    pub(super) state: &'a State,
    pub(super) cache: &'a SchemaCache,
    pub(super) freshness: Freshness,
    pub(super) limits: DecompressLimits,
}

impl BatchCheck<'_> {
    pub(super) fn run(&self, batch: &Bytes, has_timed_out: &dyn Fn() -> bool) -> Verdict {
        if !self.rules.needs_schemas() && self.has_only_registered_prefixes(batch) {
            return Verdict::Valid;
        }

        let verdict = match read_records(batch, &self.limits) {
            Ok(records) => self.check_records(records, has_timed_out),
            Err(error) => malformed(&error),
        };

        // The log verifies the checksum later. Corruption in transit must stay a retriable error.
        let is_rejected = matches!(verdict, Verdict::Malformed(_) | Verdict::Invalid { .. });
        if is_rejected && check_crc(batch).is_err() {
            return Verdict::Malformed(ErrorCode::CorruptMessage.into());
        }
        verdict
    }

    fn has_only_registered_prefixes(&self, bytes: &Bytes) -> bool {
        let Some(Ok(batch)) = Batches::new(bytes.clone()).next() else { return false };

        let subject_of = |name| {
            self.rules.fields.iter().find(|it| it.name == name).map(|it| it.topic_subject.as_str())
        };
        let mut keys =
            PrefixCheck { state: self.state, subject: subject_of("key"), registered: None };
        let mut values = PrefixCheck { subject: subject_of("value"), ..keys };

        prefixes::all_records(&batch, |key, value| keys.accepts(key) && values.accepts(value))
    }

    fn check_records(&self, records: Records, has_timed_out: &dyn Fn() -> bool) -> Verdict {
        let mut fields =
            Vec::from_iter(self.rules.fields.iter().map(|it| FieldCheck::new(self, it)));
        let mut count = 0;
        let mut errors = Vec::new();

        for (index, record) in (0..).zip(records) {
            if has_timed_out() {
                return Verdict::timed_out();
            }
            let record = match record {
                Ok(record) => record,
                Err(error) => return malformed(&error),
            };

            let reason = match fields.iter_mut().try_for_each(|field| field.check(&record)) {
                Ok(()) => continue,
                Err(FieldError::Unregistered(_)) if self.freshness == Freshness::MaybeStale => {
                    return Verdict::UnknownId;
                }
                Err(FieldError::Unregistered(reason) | FieldError::Invalid(reason)) => reason,
            };

            count += 1;
            if errors.len() < REPORTED_RECORDS_MAX {
                errors.push((index, reason));
            } else if self.rules.config.rejects {
                break;
            }
        }

        if errors.is_empty() { Verdict::Valid } else { Verdict::Invalid { count, errors } }
    }
}

/// Checks the id prefixes of the keys or the values of a batch.
struct PrefixCheck<'a> {
    state: &'a State,
    /// `None` if they are not validated.
    subject: Option<&'a str>,
    /// The last id that was found in the subject.
    registered: Option<SchemaId>,
}

impl PrefixCheck<'_> {
    #[inline]
    fn accepts(&mut self, data: Option<&[u8]>) -> bool {
        let (Some(subject), Some(data)) = (self.subject, data) else { return true };
        let Some(id) = prefixes::schema_id(data) else { return false };

        if self.registered != Some(id)
            && self.state.find_in_subject(subject, SchemaKey::Id(id)).is_none()
        {
            return false;
        }
        self.registered = Some(id);
        true
    }
}

/// The records of the first batch. The log rejects a request with several.
fn read_records(bytes: &Bytes, limits: &DecompressLimits) -> Result<Records, BatchError> {
    let batch = match Batches::new(bytes.clone()).next() {
        Some(batch) => batch?,
        None => ottla_record::Batch::parse(bytes.clone())?,
    };
    Ok(batch.records(limits)?.with_max_headers(HEADERS_MAX))
}

fn malformed(error: &BatchError) -> Verdict {
    let message = format!("failed to read the records for schema validation: {error}");
    Verdict::Malformed(Rejection::with_message(ErrorCode::InvalidRecord, message))
}

/// Checks the keys or the values of a batch. Consecutive records mostly have the same schema, so it remembers the last.
struct FieldCheck<'a> {
    batch: &'a BatchCheck<'a>,
    rule: &'a FieldRule,
    needs_schema: bool,
    /// The last schema that was found in its subject.
    registered: Option<SchemaKey>,
    /// The record name that gave that subject, under a strategy that uses it.
    registered_name: String,
    parsed: Option<(SchemaKey, Arc<Schema>)>,
    message_indexes: Vec<u32>,
    steps_left: u64,
}

impl<'a> FieldCheck<'a> {
    fn new(batch: &'a BatchCheck<'a>, rule: &'a FieldRule) -> Self {
        Self {
            batch,
            rule,
            needs_schema: batch.rules.config.checks_payload
                || rule.strategy != SubjectNameStrategy::TopicName,
            registered: None,
            registered_name: String::new(),
            parsed: None,
            message_indexes: Vec::new(),
            steps_left: BATCH_STEPS_MAX,
        }
    }

    fn check(&mut self, record: &Record) -> Result<(), FieldError> {
        let rule = self.rule;
        let Some(data) = (rule.select)(record) else { return Ok(()) };

        let header = record.headers.iter().rfind(|it| it.key == rule.header.as_bytes());
        let Some(framed) = Framed::parse(header.and_then(|it| it.value.as_deref()), data) else {
            return Err(self.invalid("has no schema id; use a schema registry serializer"));
        };

        let key = framed.schema;
        if rule.strategy == SubjectNameStrategy::TopicName && self.registered != Some(key) {
            self.require_in_subject(key, &rule.topic_subject)?;
        }
        if self.needs_schema { self.check_with_schema(&framed) } else { Ok(()) }
    }

    fn check_with_schema(&mut self, framed: &Framed<'_>) -> Result<(), FieldError> {
        let key = framed.schema;
        let schema = self.parse(key)?;

        let payload = match schema.schema_type() {
            SchemaType::Protobuf => framed.protobuf_payload(&mut self.message_indexes),
            _ => Some(framed.payload()),
        };
        let payload =
            payload.ok_or_else(|| self.invalid("has invalid Protobuf message indexes"))?;

        if self.rule.strategy != SubjectNameStrategy::TopicName {
            self.require_under_record_name(key, &schema)?;
        }
        if !self.batch.rules.config.checks_payload {
            return Ok(());
        }

        let steps = Budget::for_payload(payload.len()).remaining().min(self.steps_left);
        let mut budget = Budget::new(steps);
        let validated = schema.validate(&self.message_indexes, payload, &mut budget);
        self.steps_left -= steps - budget.remaining();

        validated
            .map_err(|error| self.invalid(&format!("does not match {}: {error}", describe(key))))
    }

    fn parse(&mut self, key: SchemaKey) -> Result<Arc<Schema>, FieldError> {
        if let Some((_, schema)) = self.parsed.as_ref().filter(|(known, _)| *known == key) {
            return Ok(schema.clone());
        }

        let BatchCheck { state, cache, .. } = self.batch;
        let stored =
            state.find_in_subject(&self.rule.topic_subject, key).or_else(|| state.find(key));
        let Some(stored) = stored else {
            return Err(self.unregistered(key));
        };

        let schema = cache.compile(state, stored).map_err(|error| {
            self.invalid(&format!("has {}, which cannot be parsed: {error}", describe(key)))
        })?;
        self.parsed = Some((key, schema.clone()));
        Ok(schema)
    }

    fn require_under_record_name(
        &mut self,
        key: SchemaKey,
        schema: &Schema,
    ) -> Result<(), FieldError> {
        let Some(name) = schema.record_name(&self.message_indexes) else {
            return Err(self.invalid(&format!("has no record name in {}", describe(key))));
        };
        if self.registered == Some(key) && self.registered_name == name {
            return Ok(());
        }

        let subject = match self.rule.strategy {
            SubjectNameStrategy::TopicRecordName => format!("{}-{name}", self.batch.rules.topic),
            _ => name.to_owned(),
        };
        self.require_in_subject(key, &subject)?;
        name.clone_into(&mut self.registered_name);
        Ok(())
    }

    fn require_in_subject(&mut self, key: SchemaKey, subject: &str) -> Result<(), FieldError> {
        if self.batch.state.find_in_subject(subject, key).is_none() {
            return Err(self.unregistered(key));
        }

        self.registered = Some(key);
        Ok(())
    }

    /// The producer may not be allowed to read the schema, so this does not reveal its record name.
    fn unregistered(&self, key: SchemaKey) -> FieldError {
        let subject = match self.rule.strategy {
            SubjectNameStrategy::TopicName => &self.rule.topic_subject,
            SubjectNameStrategy::TopicRecordName => {
                &format!("{}-RECORD_NAME", self.batch.rules.topic)
            }
            _ => "RECORD_NAME",
        };

        FieldError::Unregistered(format!(
            "the {} has {}, which is not registered under subject {subject}",
            self.rule.name,
            describe(key)
        ))
    }

    /// `predicate` completes the sentence "the value ...".
    fn invalid(&self, predicate: &str) -> FieldError {
        FieldError::Invalid(format!("the {} {predicate:.1000}", self.rule.name))
    }
}

fn describe(key: SchemaKey) -> String {
    match key {
        SchemaKey::Id(id) => format!("schema id {id}"),
        SchemaKey::Guid(guid) => format!("schema GUID {guid}"),
    }
}
