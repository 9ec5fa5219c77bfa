//! A broker's object store, opened from its configuration.

use bytes::Bytes;
use ottla_cli_support::{SystemLookup, random_uuid};
use ottla_config::{Lookup as _, RawConfigs, TieringConfig};
use ottla_objects::Bucket;
use ottla_tier::{Layout, ObjectStore as _, StoreError, Upload as _};

use crate::exit::{Exit, Failure};

pub(crate) struct Store {
    pub(super) bucket: Bucket,
    pub(super) layout: Layout,
}

pub(super) fn store_failure(error: &StoreError) -> Failure {
    Failure::new(Exit::Failed, format!("a request to the object store failed: {error}"))
        .with_hint("Check ottla.tier.url, the endpoint and the credentials in rsm.config.storage.*, and the bucket's policy.")
}

impl Store {
    /// Takes validated settings, and returns `None` unless they are a broker's with tiered storage. Sends no request.
    pub(crate) fn open(texts: &RawConfigs) -> Result<Option<Self>, Failure> {
        let is_broker = texts.get("process.roles").is_none_or(|roles| roles.contains("broker"));
        let Some(config) = TieringConfig::read(texts).ok().flatten().filter(|_| is_broker) else {
            return Ok(None);
        };
        let bucket =
            Bucket::open(&config.bucket, &|name| SystemLookup.env(name)).map_err(|error| {
                Failure::usage(format!("cannot use the store for tiered storage: {error}"))
            })?;
        let mut layout = Layout::default();
        layout.key_prefix = config.key_prefix;
        Ok(Some(Self { bucket, layout }))
    }

    /// Writes, reads and deletes an object.
    pub(crate) async fn probe(&self) -> Result<(), Failure> {
        let id = random_uuid().map_err(|error| Failure::new(Exit::Failed, error.to_string()))?;
        let key = format!("{}ottla-check-{id}", self.layout.key_prefix);
        let probe = async {
            let mut upload = self.bucket.start_upload(&key);
            upload.write(Bytes::from_static(b"probe")).await?;
            upload.finish().await?;
            let read = self.bucket.get(&key, None).await;
            self.bucket.delete(vec![key.clone()]).await.and(read)
        };
        probe.await.map(drop).map_err(|error| store_failure(&error))
    }

    pub(super) async fn exists(&self, key: &str) -> Result<bool, Failure> {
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
