//! Reads the schema registry. No call changes it, or takes a URL or a file.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_admin::schemas::{
    Definition, check_compatibility, describe_version, diff_versions, list_subjects, list_versions,
    summarize_subjects,
};
use ottla_admin::{Exit, Failure};
use ottla_transcoder::{RegistryClient, SchemaRegistry};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{ApiError, ApiResult};
use crate::registry::for_session;
use crate::routes::Console;
use crate::session::Caller;

/// Twice a page of the subject table.
const SUMMARIES_MAX: usize = 100;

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
struct VisibleRegistry {
    registry: Arc<SchemaRegistry>,
    /// Whether it is the configured registry, and not that of the brokers.
    is_external: bool,
    /// The subjects that the user may see, if the registry cannot decide that because it sees only the console.
    permitted: Option<BTreeSet<String>>,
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
    async fn open(console: &Console, session: &Caller<'_>) -> Result<Self, Failure> {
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
            reject_remote_refs(&definition)?;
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
fn reject_remote_refs(definition: &Definition) -> Result<(), Failure> {
    let root: Value = serde_json::from_str(&definition.schema)
        .map_err(|error| Failure::usage(format!("the schema is not valid JSON: {error}")))?;
    let is_local = |url: &str| {
        let document = url.split('#').next().unwrap_or_default();
        document.is_empty() || definition.references.iter().any(|it| it.name == document)
    };

    let mut pending = vec![&root];
    while let Some(value) = pending.pop() {
        pending.extend(value.as_array().into_iter().flatten());

        for (key, value) in value.as_object().into_iter().flatten() {
            let is_allowed = match (key.as_str(), value.as_str()) {
                ("$ref" | "$dynamicRef" | "$recursiveRef", Some(url)) => is_local(url),
                ("$schema", Some(url)) => is_standard_dialect(url),
                // An id changes the document that a relative URL names.
                ("$id" | "id", Some(url)) => url.starts_with('#') || root.get(key) == Some(value),
                _ => true,
            };
            if !is_allowed {
                let message = format!("the console cannot check a schema with {key} {value}");
                return Err(Failure::usage(message).with_hint("Run `ottla schema check` instead."));
            }
            pending.push(value);
        }
    }
    Ok(())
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
            (r#"{"anyOf": [{"$ref": "http://example.com/a"}]}"#, false),
            (r#"{"\u0024ref": "other.json"}"#, false),
            (r#"{"items": {"$id": "http://example.com/", "$ref": "money.json"}}"#, false),
            (r#"{"$schema": "http://json-schema.org.example.com/"}"#, false),
            ("{", false),
        ] {
            let references = vec!["money.json=money:1".parse().unwrap()];
            let definition = Definition::new("JSON", schema.to_owned(), references);

            assert_eq!(reject_remote_refs(&definition).is_ok(), is_accepted, "{schema}");
        }
    }
}
