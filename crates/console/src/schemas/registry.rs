//! A client for a Confluent-compatible schema registry, with a cache of the sources.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ottla_config::SchemaRegistryConfig;
use ottla_net::Endpoint;
use ottla_tls::{ClientTls, StoreType, TlsSettings};
use ottla_types::{Secret, format_with_causes};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::time::Instant;

use super::{References, Schema, SchemaSource};

const CACHED_SCHEMAS_MAX: usize = 256;
const CACHED_BYTES_MAX: usize = 32 << 20;
const REFERENCED_BYTES_MAX: usize = 1 << 20;
const REFERENCES_MAX: usize = 64;
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const LOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a failure is remembered.
const RETRY_BACKOFF: Duration = Duration::from_secs(15);

/// A schema registry.
pub struct SchemaRegistry {
    endpoint: Endpoint,
    authorization: Option<Secret>,
    /// Each result with the time at which it was loaded.
    cache: Mutex<HashMap<u32, (Lookup, Instant)>>,
    /// The latest failure to reach the registry. It applies to all ids, so that a scan waits only once.
    outage: Mutex<Option<(String, Instant)>>,
}

type Lookup = Result<Arc<RegisteredSchema>, String>;

pub(crate) enum RegisteredSchema {
    /// Avro or Protobuf.
    Binary(Schema),
    Json,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document {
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

impl fmt::Debug for SchemaRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SchemaRegistry({})", self.endpoint)
    }
}

impl SchemaRegistry {
    /// Creates a client; it connects when a record needs a schema.
    ///
    /// # Errors
    /// Returns a message if the URL or the CA file is invalid.
    pub fn new(config: &SchemaRegistryConfig) -> Result<Self, String> {
        let invalid = |reason: &str| format!("invalid schema registry URL: {reason}");
        if config.url.contains(['@', '?', ',']) {
            return Err(invalid(
                "it must be one URL without credentials or a query; credentials have their own setting",
            ));
        }

        let mut endpoint = Endpoint::parse(&config.url).map_err(|error| invalid(error.reason))?;
        if endpoint.is_file() {
            return Err(invalid("the scheme must be http or https"));
        }
        if endpoint.is_encrypted() {
            let mut settings = TlsSettings::default();
            settings.trust_store = config.ca_file.as_ref().map(Into::into);
            settings.trust_store_type = StoreType::Pem;
            let tls = ClientTls::client(settings)
                .map_err(|error| format!("schema registry: {}", format_with_causes(&error)))?;
            endpoint.tls = Some(Arc::new(tls));
        } else if config.ca_file.is_some() {
            return Err(invalid("a CA file is set, but the scheme is not https"));
        }

        let authorization = config
            .user_info
            .as_ref()
            .map(|it| format!("Basic {}", STANDARD.encode(it.expose())).into());
        Ok(Self { endpoint, authorization, cache: Mutex::default(), outage: Mutex::default() })
    }

    pub(crate) fn cached(&self, id: u32) -> Option<Lookup> {
        let cached = self
            .cache
            .lock()
            .get(&id)
            .filter(|(it, at)| it.is_ok() || at.elapsed() < RETRY_BACKOFF)
            .cloned();
        let outage = || self.outage.lock().clone().filter(|(_, at)| at.elapsed() < RETRY_BACKOFF);
        cached.map(|(lookup, _)| lookup).or_else(|| outage().map(|(reason, _)| Err(reason)))
    }

    pub(crate) async fn load(&self, id: u32) -> Lookup {
        let loaded = tokio::time::timeout(LOAD_TIMEOUT, self.fetch(id)).await;
        let lookup = loaded.unwrap_or_else(|_| Err(self.record_outage("timed out"))).map(Arc::new);
        let mut cache = self.cache.lock();
        let size = |lookup: &Lookup| match lookup.as_deref() {
            Ok(RegisteredSchema::Binary(schema)) => schema.source.len(),
            _ => 0,
        };

        let mut bytes =
            size(&lookup) + cache.values().map(|(lookup, _)| size(lookup)).sum::<usize>();
        while cache.len() >= CACHED_SCHEMAS_MAX || bytes > CACHED_BYTES_MAX {
            // Failures go first, so that records with random ids cannot evict real schemas.
            let victim = cache
                .iter()
                .min_by_key(|(_, (lookup, at))| (lookup.is_ok(), *at))
                .map(|(id, _)| *id);
            let Some((evicted, _)) = victim.and_then(|id| cache.remove(&id)) else { break };
            bytes -= size(&evicted);
        }

        cache.insert(id, (lookup.clone(), Instant::now()));
        lookup
    }

    async fn fetch(&self, id: u32) -> Result<RegisteredSchema, String> {
        let document = self.get(&format!("schemas/ids/{id}")).await?;
        if document.schema_type.as_deref() == Some("JSON") {
            return Ok(RegisteredSchema::Json);
        }

        let mut references = Vec::new();
        self.load_references(document.references, &mut Vec::new(), &mut references).await?;

        let text = document.schema;
        let source = match document.schema_type.as_deref().unwrap_or("AVRO") {
            "AVRO" => SchemaSource::Avro { text, references },
            "PROTOBUF" => SchemaSource::Protobuf { text, references },
            other => return Err(format!("the schema type {other:.40} is not supported")),
        };
        Ok(RegisteredSchema::Binary(Schema::new(&source)))
    }

    /// Appends the name and source of each referenced schema to `sources`, after those that it references itself.
    async fn load_references(
        &self,
        references: Option<Vec<Reference>>,
        seen: &mut Vec<String>,
        sources: &mut References,
    ) -> Result<(), String> {
        for Reference { name, subject, version } in references.into_iter().flatten() {
            if seen.contains(&name) {
                continue;
            }
            if seen.len() == REFERENCES_MAX {
                return Err(format!("the schema has more than {REFERENCES_MAX} references"));
            }
            seen.push(name.clone());

            let subject = percent_encode(&subject);
            let document =
                self.get(&format!("subjects/{subject}/versions/{version}?deleted=true")).await?;
            Box::pin(self.load_references(document.references, seen, sources)).await?;
            sources.push((name, document.schema));

            let total_bytes: usize =
                sources.iter().map(|(name, text)| name.len() + text.len()).sum();
            if total_bytes > REFERENCED_BYTES_MAX {
                return Err(format!(
                    "the referenced schemas are larger than {} MiB",
                    REFERENCED_BYTES_MAX >> 20
                ));
            }
        }
        Ok(())
    }

    async fn get(&self, path: &str) -> Result<Document, String> {
        let path = format!("{}/{path}", self.endpoint.path().trim_end_matches('/'));
        let unreachable =
            |error: &dyn std::error::Error| self.record_outage(&format_with_causes(error));
        let mut connection = self.endpoint.connect().await.map_err(|error| unreachable(&error))?;

        let mut headers =
            vec![("accept", "application/vnd.schemaregistry.v1+json, application/json")];
        headers.extend(self.authorization.as_ref().map(|it| ("authorization", it.expose())));
        let response = connection
            .send("GET", &path, &headers, Bytes::new())
            .await
            .map_err(|error| unreachable(&error))?;

        match response.status() {
            200 => {}
            404 => return Err("not found in the schema registry".to_owned()),
            _ => {
                return Err(format!(
                    "the schema registry responded with {}",
                    response.status_text()
                ));
            }
        }

        let body = response
            .body(RESPONSE_BYTES_MAX)
            .await
            .map_err(|error| format!("failed to read the schema: {error}"))?;
        serde_json::from_slice(&body)
            .map_err(|error| format!("the schema registry's response is malformed: {error}"))
    }

    fn record_outage(&self, reason: &str) -> String {
        let message = format!("the schema registry at {} is unreachable: {reason}", self.endpoint);
        *self.outage.lock() = Some((message.clone(), Instant::now()));
        message
    }
}

/// Escapes `text` for use as one segment of a URL path.
fn percent_encode(text: &str) -> String {
    let encode = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"-_".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    text.bytes().map(encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_urls_are_rejected_without_quoting_them() {
        for url in [
            "https://user:hunter2@registry",
            "registry:8081/hunter2",
            "file:/hunter2",
            "http://a,http://hunter2",
        ] {
            let mut config = SchemaRegistryConfig::default();
            config.url = url.to_owned();
            let message = SchemaRegistry::new(&config).unwrap_err();
            assert!(
                message.starts_with("invalid schema registry URL") && !message.contains("hunter2"),
                "{message}"
            );
        }
    }
}
