//! Finds a submitted schema among the versions of a subject.

use std::sync::Arc;

use ottla_serdes::{Origin, Schema, SchemaType};

use super::draft::{Draft, ensure_has_text};
use super::{Call, Outcome};
use crate::cache::Compiled;
use crate::error::{ApiError, code, fail};
use crate::limits::SEARCHED_BYTES_MAX;
use crate::request::Submission;
use crate::state::Version;

/// How much of each text a message shows on either side of their first difference.
const EXCERPT_BYTES: usize = 40;

/// A version that was parsed for a search.
struct Parsed<'a> {
    version: &'a Version,
    compiled: Arc<Compiled>,
}

impl<'a> Call<'a> {
    pub(super) fn lookup(
        &self,
        subject: &str,
        submission: &Submission,
    ) -> Result<Outcome, ApiError> {
        self.ensure_subject(subject, self.query.deleted)?;
        ensure_has_text(submission)?;
        let mut draft = self.draft(subject, submission)?;

        // Live versions come first, and among them the newest.
        let mut versions: Vec<&Version> =
            self.state.versions(subject, self.query.deleted).rev().collect();
        versions.sort_by_key(|it| it.is_deleted);

        let mut candidates = versions.clone();
        candidates
            .retain(|it| draft.matches_contract(&it.schema.content.contract, it.number, true));
        if draft.is_verbatim()
            && let Some(version) = find_exact(&draft, &candidates)
        {
            return self.version_outcome(subject, version);
        }

        let schema = self.parse(subject, &draft.content, Origin::Stored)?;
        draft.render(&schema);
        if let Some(version) = self.find_equal(&draft, &schema, &candidates) {
            return self.version_outcome(subject, version);
        }

        let key = schema.lookup_key();
        if !self.query.exact
            && let Some(found) =
                self.parse_each(&candidates).find(|it| is_respelling(&draft, &key, it))
        {
            return self.version_outcome(subject, found.version);
        }

        let hint = self.describe_nearest(&draft, &key, &versions);
        fail(code::SCHEMA_NOT_FOUND, format!("Schema not found in subject {subject:?}{hint}"))
    }

    /// The first of `candidates` that is the rendered draft, even if another registry stored it in its own layout.
    pub(super) fn find_equal(
        &self,
        draft: &Draft<'_>,
        schema: &Schema,
        candidates: &[&'a Version],
    ) -> Option<&'a Version> {
        if let Some(version) = find_exact(draft, candidates) {
            return Some(version);
        }

        let content = &draft.content;
        let schema_type = schema.schema_type();
        // Karapace stores JSON schemas with sorted keys.
        let sorted = (schema_type == SchemaType::Json).then(|| schema.normalize());
        let may_be_inlined = schema_type == SchemaType::Avro && content.references.is_empty();
        let mut key = None;

        let found = self.parse_each(candidates).find(|Parsed { version, compiled }| {
            let stored = &version.schema.content;
            if stored.type_name != content.type_name {
                false
            } else if stored.references == content.references {
                compiled
                    .rendered()
                    .is_some_and(|it| it == &*content.text || Some(it) == sorted.as_deref())
            } else {
                may_be_inlined
                    && compiled.lookup_key() == Some(key.get_or_insert_with(|| schema.lookup_key()))
            }
        });
        found.map(|it| it.version)
    }

    /// Parses versions until the limit on a search is reached. Cached ones count too, so that the result does not
    /// depend on the cache.
    fn parse_each(&self, versions: &[&'a Version]) -> impl Iterator<Item = Parsed<'a>> {
        let mut bytes = 0;

        let results = versions.iter().map_while(move |&version| {
            if bytes > SEARCHED_BYTES_MAX {
                return None;
            }

            let compiled = self.cache.load(self.state, &version.schema).ok();
            // Resolving references that turn out to be missing also takes time.
            bytes += compiled.as_ref().map_or(SEARCHED_BYTES_MAX / 100, |it| it.bytes());
            Some(compiled.map(|compiled| Parsed { version, compiled }))
        });
        results.flatten()
    }

    /// The end of the message for a failed lookup.
    fn describe_nearest(&self, draft: &Draft<'_>, key: &str, versions: &[&'a Version]) -> String {
        let nearest = self.parse_each(versions).min_by_key(|parsed| {
            parsed.compiled.lookup_key().map_or(usize::MAX, |other| distance(key, other))
        });
        let Some(Parsed { version, compiled }) = nearest else { return String::new() };
        let stored = &version.schema.content;

        let difference = match compiled.lookup_key() {
            _ if stored.type_name != draft.content.type_name => {
                format!("has the type {}", stored.type_name)
            }
            None => "cannot be parsed".to_owned(),
            Some(other) if other != key => {
                let position = common_prefix_bytes(key, other);
                let stored = excerpt(other, position);
                format!("has `{stored}` where this schema has `{}`", excerpt(key, position))
            }
            Some(_) if !has_same_references(draft, version) => "has other references".to_owned(),
            Some(_) => "has other metadata or rules".to_owned(),
        };
        format!("; the nearest is version {}, which {difference}", version.number)
    }
}

pub(super) fn find_exact<'a>(draft: &Draft<'_>, candidates: &[&'a Version]) -> Option<&'a Version> {
    candidates.iter().copied().find(|it| it.schema.content.has_same_definition(&draft.content))
}

/// Whether a version differs from the draft only in spelling.
fn is_respelling(draft: &Draft<'_>, key: &str, parsed: &Parsed<'_>) -> bool {
    // Only Avro's key contains the referenced schemas.
    let is_avro = draft.content.type_name == SchemaType::Avro.name();

    parsed.version.schema.content.type_name == draft.content.type_name
        && parsed.compiled.lookup_key() == Some(key)
        && (is_avro || has_same_references(draft, parsed.version))
}

/// Ignores their order.
fn has_same_references(draft: &Draft<'_>, version: &Version) -> bool {
    let [submitted, stored] = [&draft.content, &version.schema.content].map(|content| {
        let mut references: Vec<_> =
            content.references.iter().map(|it| (&it.name, &it.subject, it.version)).collect();
        references.sort_unstable();
        references
    });

    submitted == stored
}

/// The length of the part between the common prefix and the common suffix, in the longer text.
fn distance(left: &str, right: &str) -> usize {
    let prefix = common_prefix_bytes(left, right);
    let suffix = left.bytes().rev().zip(right.bytes().rev()).take_while(|(a, b)| a == b).count();

    let common = (prefix + suffix).min(left.len().min(right.len()));
    left.len().max(right.len()) - common
}

fn common_prefix_bytes(left: &str, right: &str) -> usize {
    left.bytes().zip(right.bytes()).take_while(|(a, b)| a == b).count()
}

/// The text around `position`, on one line.
fn excerpt(text: &str, position: usize) -> String {
    let start = text.floor_char_boundary(position.saturating_sub(EXCERPT_BYTES));
    let end = text.floor_char_boundary(position + EXCERPT_BYTES);

    let words: Vec<&str> = text.get(start..end).unwrap_or_default().split_whitespace().collect();
    words.join(" ")
}
