//! Reads the schema registry. No call changes it, or takes a URL or a file.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_admin::schemas::{
    Definition, check_compatibility, describe_version, diff_versions, list_subjects, list_versions,
    summarize_subjects,
};
use ottla_admin::{Exit, Failure};
use ottla_transcoder::{RegistryClient, SchemaRegistry, SubjectSchema};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{ApiError, ApiResult};
use crate::registry::for_session;
use crate::routes::Console;
use crate::session::Caller;

/// Twice a page of the subject table.
const SUMMARIES_MAX: usize = 100;
const REF_KEYWORDS: [&str; 3] = ["$ref", "$dynamicRef", "$recursiveRef"];

#[derive(Deserialize)]
#[serde(tag = "query", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(super) enum SchemasRequest {
    Subjects { with_deleted: bool },
    Summaries { subjects: Vec<String> },
    Subject { subject: String },
    Version { subject: String, version: i32 },
    Diff { subject: String, old: i32, new: i32 },
    Check { subject: String, schema_type: String, schema: String },
}

/// A registry, as far as one user may see it.
pub(super) struct VisibleRegistry {
    registry: Arc<SchemaRegistry>,
    /// Whether it is the configured registry, and not that of the brokers.
    is_external: bool,
    /// The subjects that the user may see, if the registry cannot decide that because it sees only the console.
    permitted: Option<BTreeSet<String>>,
}

/// A field of a JSON schema whose value is a string, and so may be a URL.
struct Keyword<'a> {
    name: &'a str,
    url: &'a str,
    /// Whether the latest version has the same value in the same place.
    is_unchanged: bool,
}

pub(super) async fn query(
    console: &Console,
    session: &Caller<'_>,
    request: SchemasRequest,
) -> ApiResult {
    let registry = match (VisibleRegistry::open(console, session).await, &request) {
        (Err(missing @ Failure { exit: Exit::Usage, .. }), SchemasRequest::Subjects { .. }) => {
            return Ok(json!({ "names": [], "missing": missing, "isLimited": false }));
        }
        (registry, _) => registry?,
    };

    match request {
        SchemasRequest::Subjects { with_deleted } => registry.subjects(with_deleted).await,
        SchemasRequest::Summaries { subjects } => registry.summaries(subjects).await,
        SchemasRequest::Subject { subject } => registry.subject(subject).await,
        SchemasRequest::Version { subject, version } => registry.version(&subject, version).await,
        SchemasRequest::Diff { subject, old, new } => {
            let client = registry.client_for(&subject)?;
            Ok(json!(diff_versions(client, &subject, Some(old), Some(new)).await?.hunks))
        }
        SchemasRequest::Check { subject, schema_type, schema } => {
            registry.check(&subject, &schema_type, schema).await
        }
    }
}

impl VisibleRegistry {
    pub(super) async fn open(console: &Console, session: &Caller<'_>) -> Result<Self, Failure> {
        let registry = for_session(console, session).await?;
        let is_external = console.settings.schema_registry.is_some();
        if !is_external || session.user.is_none() {
            return Ok(Self { registry, is_external, permitted: None });
        }

        // As in Ottla's own registry, the subjects of a topic take its ACLs.
        let metadata = session.admin().client().metadata(None, false).await?;
        let topics = BTreeSet::from_iter(metadata.topics.iter().map(|it| it.name.as_str()));
        let subjects = list_subjects(registry.client(), "", true).await?.into_iter();
        let permitted = subjects.filter(|it| topic_of(it).is_some_and(|it| topics.contains(it)));

        Ok(Self { registry, is_external, permitted: Some(permitted.collect()) })
    }

    fn may_see(&self, subject: &str) -> bool {
        self.permitted.as_ref().is_none_or(|permitted| permitted.contains(subject))
    }

    fn client_for(&self, subject: &str) -> Result<&RegistryClient, Failure> {
        if self.may_see(subject) { Ok(self.registry.client()) } else { Err(not_found(subject)) }
    }

    /// The latest version of a subject, to encode with.
    pub(super) async fn latest(&self, subject: &str) -> Result<SubjectSchema, Failure> {
        self.client_for(subject)?;

        Ok(self.registry.subject(subject, None).await?)
    }

    async fn subjects(&self, with_deleted: bool) -> ApiResult {
        let mut names = list_subjects(self.registry.client(), "", with_deleted).await?;
        names.retain(|it| self.may_see(it));

        Ok(json!({ "names": names, "missing": null, "isLimited": self.permitted.is_some() }))
    }

    async fn summaries(&self, mut subjects: Vec<String>) -> ApiResult {
        if subjects.len() > SUMMARIES_MAX {
            return Err(ApiError::invalid(format!("more than {SUMMARIES_MAX} subjects")));
        }
        subjects.retain(|it| self.may_see(it));

        Ok(json!(summarize_subjects(self.registry.client(), &subjects).await?))
    }

    async fn subject(&self, subject: String) -> ApiResult {
        let client = self.client_for(&subject)?;
        let versions = list_versions(client, &subject).await?;
        let latest = summarize_subjects(client, std::slice::from_ref(&subject)).await?.pop();

        Ok(json!({ "latest": latest.ok_or_else(|| not_found(&subject))?, "versions": versions }))
    }

    async fn version(&self, subject: &str, version: i32) -> ApiResult {
        let mut report =
            describe_version(self.client_for(subject)?, subject, Some(version)).await?;
        report.definition.schema = report.definition.pretty_text();

        Ok(json!(report))
    }

    /// The schema gets the references of the latest version, so that it reveals no other subject.
    async fn check(&self, subject: &str, schema_type: &str, schema: String) -> ApiResult {
        let client = self.client_for(subject)?;
        let latest = describe_version(client, subject, None).await?.definition;
        let references =
            if latest.schema_type == schema_type { latest.references } else { Vec::new() };

        let definition = Definition::new(schema_type, schema, references);
        if self.is_external && !matches!(schema_type, "AVRO" | "PROTOBUF") {
            reject_remote_refs(&definition, &latest.schema)?;
        }
        Ok(json!(check_compatibility(client, subject, &definition, false).await?))
    }
}

fn topic_of(subject: &str) -> Option<&str> {
    subject.strip_suffix("-value").or_else(|| subject.strip_suffix("-key"))
}

fn not_found(subject: &str) -> Failure {
    Failure::new(Exit::NotFound, format!("subject {subject} does not exist, or you may not see it"))
}

/// Other registries download the target of a `$ref`, which would let a browser make requests from their network.
fn reject_remote_refs(definition: &Definition, latest: &str) -> Result<(), Failure> {
    let root: Value = serde_json::from_str(&definition.schema)
        .map_err(|error| Failure::usage(format!("the schema is not valid JSON: {error}")))?;
    let is_local = |url: &str| {
        let document = document_of(url);
        document.is_empty() || definition.references.iter().any(|it| it.name == document)
    };

    // A schema of another type has no ids.
    let latest = serde_json::from_str(latest).unwrap_or_default();
    let keywords = find_keywords(&root, &latest);
    let has_outside_ref = keywords
        .iter()
        .any(|it| REF_KEYWORDS.contains(&it.name) && !document_of(it.url).is_empty());

    for Keyword { name, url, is_unchanged } in keywords {
        let is_allowed = match name {
            _ if REF_KEYWORDS.contains(&name) => is_local(url),
            "$schema" => is_standard_dialect(url),
            // An id changes the document that a relative URL names.
            "$id" | "id" if has_outside_ref => url.starts_with('#') || is_unchanged,
            "$id" | "id" => url.starts_with('#') || root.get(name).is_some_and(|it| it == url),
            _ => true,
        };
        if !is_allowed {
            let message = format!("the console cannot check a schema with {name} {url:?}");
            return Err(Failure::usage(message).with_hint("Run `ottla schema check` instead."));
        }
    }
    Ok(())
}

fn find_keywords<'a>(root: &'a Value, latest: &Value) -> Vec<Keyword<'a>> {
    let mut keywords = Vec::new();
    let mut pending = vec![(root, Some(latest))];

    while let Some((value, old)) = pending.pop() {
        for (index, item) in value.as_array().into_iter().flatten().enumerate() {
            pending.push((item, old.and_then(|it| it.get(index))));
        }

        for (name, field) in value.as_object().into_iter().flatten() {
            let old = old.and_then(|it| it.get(name));
            match field.as_str() {
                Some(url) => keywords.push(Keyword { name, url, is_unchanged: old == Some(field) }),
                None => pending.push((field, old)),
            }
        }
    }
    keywords
}

fn document_of(url: &str) -> &str {
    url.split('#').next().unwrap_or_default()
}

fn is_standard_dialect(url: &str) -> bool {
    ["http://json-schema.org/", "https://json-schema.org/"].iter().any(|it| url.starts_with(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pasted_schema_may_refer_only_to_itself_and_its_references() {
        for (schema, is_accepted) in [
            (r##"{"$schema": "http://json-schema.org/draft-07/schema#", "$ref": "#/a"}"##, true),
            (r#"{"$id": "urn:a", "properties": {"$ref": {"$ref": "money.json#/b"}}}"#, true),
            (r##"{"$id": "http://example.com/", "$ref": "#/a"}"##, true),
            (r#"{"$id": "http://example.com/", "$ref": "money.json"}"#, false),
            (r#"{"id": "http://example.com/", "items": {"$ref": "money.json"}}"#, false),
            (r#"{"$id": "urn:b", "$ref": "money.json"}"#, false),
            (r#"{"not": {"$id": "urn:b"}, "$ref": "money.json"}"#, true),
            (r#"{"anyOf": [{"$ref": "http://example.com/a"}]}"#, false),
            (r#"{"\u0024ref": "other.json"}"#, false),
            (r#"{"items": {"$id": "http://example.com/", "$ref": "money.json"}}"#, false),
            (r#"{"$schema": "http://json-schema.org.example.com/"}"#, false),
            ("{", false),
        ] {
            let references = vec!["money.json=money:1".parse().unwrap()];
            let definition = Definition::new("JSON", schema.to_owned(), references);
            let latest = r#"{"$id": "urn:a", "not": {"$id": "urn:b"}}"#;

            assert_eq!(reject_remote_refs(&definition, latest).is_ok(), is_accepted, "{schema}");
        }
    }
}
