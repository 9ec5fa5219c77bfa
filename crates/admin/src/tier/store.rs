//! A broker's object store, opened from its configuration.

use std::path::Path;

use bytes::Bytes;
use ottla_cli_support::{SystemLookup, random_uuid};
use ottla_config::{Lookup as _, RawConfigs, TieringConfig};
use ottla_objects::{Bucket, load_layout};
use ottla_tier::{Layout, ObjectStore as _, StoreError};

use crate::settings::read_settings;
use crate::{Exit, Failure};

/// An open object store.
pub struct Store {
    /// The client.
    pub bucket: Bucket,
    /// How the objects are named.
    pub layout: Layout,
}

/// The failure for an error of the store, with a hint on its configs.
pub fn store_failure(error: &StoreError) -> Failure {
    let text = format!("a request to the object store failed: {error}");
    let hint = match text.contains("UnknownIssuer") {
        true => "Put the certificate of the store's CA into ottla.tier.ca.location.",
        false => {
            "Check ottla.tier.url, the endpoint and the credentials in rsm.config.storage.*, and the bucket's policy."
        }
    };
    Failure::new(Exit::Failed, text).with_hint(hint)
}

impl Store {
    /// Takes validated settings, and returns `None` unless they are a broker's with tiered storage. Sends no request.
    pub fn open(texts: &RawConfigs) -> Result<Option<Self>, Failure> {
        let is_broker = texts.get("process.roles").is_none_or(|roles| roles.contains("broker"));
        let Ok(Some(config)) = TieringConfig::read(texts) else { return Ok(None) };
        if !is_broker {
            return Ok(None);
        }

        let unusable =
            |error| Failure::usage(format!("cannot use the store for tiered storage: {error}"));
        let bucket =
            Bucket::open(&config.bucket, &|name| SystemLookup.env(name)).map_err(unusable)?;
        Ok(Some(Self { bucket, layout: load_layout(&config).map_err(unusable)? }))
    }

    /// Opens the store of the broker with this config file.
    pub fn from_file(file: &Path) -> Result<Self, Failure> {
        if !file.exists() {
            let hint = "The first argument is a broker's server.properties.";
            return Err(
                Failure::usage(format!("{} does not exist", file.display())).with_hint(hint)
            );
        }

        // The error has a line for each problem, and this command's messages are single lines.
        let loaded = read_settings(Some(file), &[], false).map_err(|failure| Failure {
            message: failure.message.replace('\n', "; "),
            ..failure
        })?;
        Self::open(&loaded.settings.texts())?.ok_or_else(|| {
            Failure::usage(format!(
                "{} is not the config of a broker with tiered storage",
                file.display()
            ))
            .with_hint("Set ottla.tier.url; `ottla config check` finds misspelt keys.")
        })
    }

    /// Writes, reads, lists and deletes an object.
    pub async fn probe(&self) -> Result<(), Failure> {
        let id = random_uuid().map_err(|error| Failure::new(Exit::Failed, error.to_string()))?;
        let key = format!("{}ottla-check/{id}", self.layout.key_prefix);
        let probe = async {
            self.bucket.put(&key, Bytes::from_static(b"probe")).await?;
            let read = self.bucket.get(&key, None).await;
            let listed = self.bucket.list(&key, drop).await;
            self.bucket.delete(vec![key.clone()]).await.and(read).and(listed)
        };
        probe.await.map_err(|error| store_failure(&error))
    }

    /// The keys that start with `prefix`.
    pub async fn list(&self, prefix: &str) -> Result<Vec<String>, StoreError> {
        let mut keys = Vec::new();
        self.bucket.list(prefix, |key| keys.push(key)).await?;
        Ok(keys)
    }

    /// Whether an object exists.
    pub async fn exists(&self, key: &str) -> Result<bool, Failure> {
        let read = match self.bucket.get(key, Some(0..1)).await {
            // An empty object has no first byte.
            Err(StoreError::Failed(_)) => self.bucket.get(key, None).await,
            read => read,
        };
        match read {
            Ok(_) => Ok(true),
            Err(StoreError::NotFound(_)) => Ok(false),
            Err(error) => Err(store_failure(&error)),
        }
    }
}
