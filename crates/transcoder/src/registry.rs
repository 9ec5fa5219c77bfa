//! Fetches schemas and their references from a registry, and caches those that records name.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_serdes::SchemaType;
use ottla_serdes::limits::{IMPORTED_BYTES_MAX, IMPORTS_MAX};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::time::Instant;

use crate::conversion::{References, SchemaText};
use crate::{
    RecordPart, RegistryClient, RegistryError, SchemaDecoder, SchemaId, SubjectSchema,
    encode_segment,
};

const CACHED_SCHEMAS_MAX: usize = 256;
/// How long a failure is remembered.
const RETRY_BACKOFF: Duration = Duration::from_secs(15);

/// The schemas of a registry, as one user may see them.
#[derive(Debug)]
pub struct SchemaRegistry {
    client: RegistryClient,
    cached_bytes_max: usize,
    /// Each result with the time at which it was loaded.
    cache: Mutex<HashMap<SchemaKey, (Lookup, Instant)>>,
    /// The latest failure to reach the registry. It applies to all ids, so that a scan waits only once.
    outage: Mutex<Option<(RegistryError, Instant)>>,
}

/// The schema that a record names. Each context has its own ids, and the subject tells the registry which is meant.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SchemaKey {
    id: SchemaId,
    subject: String,
}

/// The decoder for a schema id, or why there is none.
pub type Lookup = Result<Arc<SchemaDecoder>, RegistryError>;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    /// Absent if the schema was requested by its id.
    id: Option<u32>,
    /// With its context. It may be absent in the default context.
    subject: Option<String>,
    schema: String,
    /// Absent for Avro.
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
}

#[derive(Deserialize)]
struct Reference {
    name: String,
    subject: String,
    version: i32,
}

/// A referenced schema whose own references are still being fetched.
struct Pending {
    name: String,
    subject: String,
    text: String,
    references: std::vec::IntoIter<Reference>,
}

impl SchemaKey {
    /// The key for an id in this part of a record of `topic`.
    pub fn new(id: SchemaId, topic: &str, part: RecordPart) -> Self {
        Self { id, subject: format!("{topic}-{}", part.name()) }
    }
}

impl SchemaRegistry {
    /// Creates an empty cache, which keeps at most `cached_bytes_max` of schemas besides the latest.
    pub fn new(client: RegistryClient, cached_bytes_max: usize) -> Self {
        Self { client, cached_bytes_max, cache: Mutex::default(), outage: Mutex::default() }
    }

    /// The client, for other requests.
    pub fn client(&self) -> &RegistryClient {
        &self.client
    }

    /// Fetches a version of a subject, or else its latest.
    ///
    /// # Errors
    /// Fails if a request does, or the references exceed a limit.
    pub async fn subject(
        &self,
        subject: &str,
        version: Option<u32>,
    ) -> Result<SubjectSchema, RegistryError> {
        let version = version.map_or_else(|| "latest".to_owned(), |it| it.to_string());
        let path = format!("subjects/{}/versions/{version}", encode_segment(subject));
        let document = self.get(&path).await?;

        let id = document.id.ok_or_else(|| RegistryError::Malformed("it has no id".to_owned()))?;
        let schema_type = document.schema_type()?;
        Ok(SubjectSchema { id, schema_type, text: self.with_references(document, subject).await? })
    }

    /// The result of an earlier [`Self::load`], if it is still valid.
    pub fn cached(&self, key: &SchemaKey) -> Option<Lookup> {
        let is_recent = |at: &Instant| at.elapsed() < RETRY_BACKOFF;
        let cached = self.cache.lock().get(key).cloned();

        if let Some((lookup, _)) = cached.filter(|(it, at)| it.is_ok() || is_recent(at)) {
            return Some(lookup);
        }
        self.outage.lock().clone().filter(|(_, at)| is_recent(at)).map(|(error, _)| Err(error))
    }

    /// Fetches the schema, and caches the result.
    ///
    /// # Errors
    /// See [`Self::subject`].
    pub async fn load(&self, key: SchemaKey) -> Lookup {
        let lookup = self.fetch(&key).await.map(Arc::new);
        if let Err(error @ RegistryError::Unreachable { .. }) = &lookup {
            *self.outage.lock() = Some((error.clone(), Instant::now()));
        }

        let mut cache = self.cache.lock();
        let size = |lookup: &Lookup| lookup.as_ref().map_or(0, |it| it.size());
        let mut bytes = size(&lookup) + cache.values().map(|(it, _)| size(it)).sum::<usize>();

        while cache.len() >= CACHED_SCHEMAS_MAX || bytes > self.cached_bytes_max {
            // Failures go first, so that records with random ids cannot evict real schemas.
            let victim = cache
                .iter()
                .min_by_key(|(_, (lookup, at))| (lookup.is_ok(), *at))
                .map(|(key, _)| key.clone());
            let Some((evicted, _)) = victim.and_then(|key| cache.remove(&key)) else { break };
            bytes -= size(&evicted);
        }

        cache.insert(key, (lookup.clone(), Instant::now()));
        lookup
    }

    async fn fetch(&self, key: &SchemaKey) -> Result<SchemaDecoder, RegistryError> {
        let mut document = self.get_by_id(key).await?;
        let subject = document.subject.take().unwrap_or_default();

        let schema_type = document.schema_type()?;
        if schema_type == SchemaType::Json {
            // Its payloads are read without it.
            document.references = None;
        }
        Ok(SchemaDecoder::new(schema_type, self.with_references(document, &subject).await?))
    }

    async fn get_by_id(&self, key: &SchemaKey) -> Result<Document, RegistryError> {
        let path = match key.id {
            id @ SchemaId::Number(_) => format!("schemas/ids/{id}"),
            id @ SchemaId::Guid(_) => return self.get_by_guid(id).await,
        };

        match self.get(&format!("{path}?subject={}", encode_segment(&key.subject))).await {
            // The schema's subject need not be named after the topic, and a registry may take it as a filter.
            Err(error) if error.status() == Some(404) => self.get(&path).await,
            result => result,
        }
    }

    /// A GUID has no context, so its references are resolved in the first context that has it.
    async fn get_by_guid(&self, guid: SchemaId) -> Result<Document, RegistryError> {
        let path = format!("schemas/guids/{guid}");
        let mut document = self.get(&path).await?;
        if document.subject.is_some() || document.references.as_ref().is_none_or(Vec::is_empty) {
            return Ok(document);
        }

        let ids = self.client.request("GET", &format!("{path}/ids"), None).await?.body;
        let context = ids.pointer("/0/context").and_then(|it| it.as_str());

        document.subject = context.filter(|it| *it != ".").map(|it| format!(":{it}:"));
        Ok(document)
    }

    /// Fetches all direct and indirect references of a schema in `subject`, depth first.
    async fn with_references(
        &self,
        document: Document,
        subject: &str,
    ) -> Result<SchemaText, RegistryError> {
        let mut current = Pending::new(String::new(), subject.to_owned(), document);
        let mut referrers = Vec::new();
        let mut references = References::new();
        let mut seen = Vec::new();
        let mut bytes = 0;

        loop {
            let Some(next) = current.references.find(|it| !seen.contains(&it.name)) else {
                let Some(referrer) = referrers.pop() else {
                    return Ok(SchemaText { text: current.text, references });
                };
                references.push((current.name, current.text));
                current = referrer;
                continue;
            };

            let subject = in_context_of(&current.subject, &next.subject);
            let version = next.version;
            let path = format!("subjects/{}/versions/{version}", encode_segment(&subject));
            let document = self.get(&format!("{path}?deleted=true")).await?;

            seen.push(next.name.clone());
            bytes += next.name.len() + document.schema.len();
            if seen.len() > IMPORTS_MAX || bytes > IMPORTED_BYTES_MAX {
                return Err(RegistryError::Malformed(format!(
                    "the schema references more than {IMPORTS_MAX} schemas or {} MiB",
                    IMPORTED_BYTES_MAX >> 20
                )));
            }

            referrers.push(current);
            current = Pending::new(next.name, subject, document);
        }
    }

    async fn get(&self, path: &str) -> Result<Document, RegistryError> {
        let response = self.client.request("GET", path, None).await?;

        serde_json::from_value(response.body)
            .map_err(|error| RegistryError::Malformed(format!("{:.200}", error.to_string())))
    }
}

impl Document {
    fn schema_type(&self) -> Result<SchemaType, RegistryError> {
        let name = self.schema_type.as_deref().unwrap_or("AVRO");

        SchemaType::from_name(name).ok_or_else(|| {
            RegistryError::Malformed(format!("the schema type {name:.40} is not supported"))
        })
    }
}

impl Pending {
    fn new(name: String, subject: String, document: Document) -> Self {
        let references = document.references.unwrap_or_default().into_iter();

        Self { name, subject, text: document.schema, references }
    }
}

/// A reference without a context, such as `:.prod:`, is in that of its referrer.
fn in_context_of(referrer: &str, subject: &str) -> String {
    match referrer.strip_prefix(":.").and_then(|rest| rest.split_once(':')) {
        Some((context, _)) if !subject.starts_with(":.") => format!(":.{context}:{subject}"),
        _ => subject.to_owned(),
    }
}
