//! A bucket, whatever kind of store it is in.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use object_store::list::PaginatedListStore;
use object_store::local::LocalFileSystem;
use object_store::{Attribute, Attributes, GetOptions, GetResult, GetResultPayload, PutOptions};
use ottla_config::BucketConfig;
use ottla_tier::{ObjectStore, StoreError};

use crate::directory::{Directory, read_file};
use crate::errors::{parse_key, to_failure, to_store_error};
use crate::listing::list_pages;
use crate::{BucketUpload, Environment, azure, gcs, s3};

const DIRECTORY_PART_BYTES: usize = 4 << 20;

/// A bucket or a directory. Clones share their connections. Must be used inside a tokio runtime.
#[derive(Clone)]
pub struct Bucket {
    pub(crate) store: Arc<dyn object_store::ObjectStore>,
    pub(crate) part_bytes: usize,
    pub(crate) attributes: Attributes,
    backend: Backend,
}

#[derive(Clone)]
enum Backend {
    Directory(Directory),
    Remote(Arc<dyn PaginatedListStore>),
}

/// Omits the store's settings, which include credentials.
impl std::fmt::Debug for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.store)
    }
}

impl Bucket {
    /// Checks the settings and finds the source of the credentials. Sends no request.
    ///
    /// # Errors
    /// The settings cannot work: for example, the directory does not exist.
    pub fn open(config: &BucketConfig, environment: Environment<'_>) -> Result<Self, StoreError> {
        // An empty variable counts as unset.
        let environment = &|name: &str| environment(name).filter(|value| !value.is_empty());
        let mut attributes = Attributes::new();

        match config {
            BucketConfig::Directory(root) => {
                // It is not created, because a missing directory may be a file system that is not mounted.
                let store = LocalFileSystem::new_with_prefix(root);
                let (Ok(store), Some(directory)) = (store, Directory::open(root)) else {
                    let text = format!("{root} is not an accessible directory; create or mount it");
                    return Err(StoreError::Failed(text));
                };

                let store = store.with_fsync(true).with_automatic_cleanup(true);
                Ok(Self {
                    store: Arc::new(store),
                    part_bytes: DIRECTORY_PART_BYTES,
                    attributes,
                    backend: Backend::Directory(directory),
                })
            }
            BucketConfig::S3(config) => {
                if let Some(class) = config.storage_class.clone() {
                    attributes.insert(Attribute::StorageClass, class.into());
                }
                Ok(Self::remote(s3::open(config, environment)?, config.part_bytes, attributes))
            }
            BucketConfig::Gcs(config) => {
                Ok(Self::remote(gcs::open(config, environment)?, config.part_bytes, attributes))
            }
            BucketConfig::Azure(config) => {
                Ok(Self::remote(azure::open(config, environment)?, config.part_bytes, attributes))
            }
            _ => Err(StoreError::Failed("this kind of store is not supported".to_owned())),
        }
    }

    fn remote(
        store: impl object_store::ObjectStore + PaginatedListStore,
        part_bytes: u32,
        attributes: Attributes,
    ) -> Self {
        let store = Arc::new(store);
        let backend = Backend::Remote(store.clone());

        Self { store, part_bytes: part_bytes as usize, attributes, backend }
    }

    /// Calls `found` with the key of every object that starts with `prefix`. Omits keys that this type could not read,
    /// such as those with `//` or control characters.
    ///
    /// # Errors
    /// The store failed.
    pub async fn list(
        &self,
        prefix: &str,
        mut found: impl FnMut(String),
    ) -> Result<(), StoreError> {
        // The prefix may come from a topic config, and must not lead out of the store.
        if let Some((directory, _)) = prefix.rsplit_once('/') {
            parse_key(directory)?;
        }
        if prefix.starts_with('/') {
            return Ok(());
        }

        match &self.backend {
            Backend::Directory(directory) => {
                directory.list(prefix).await?.into_iter().for_each(found)
            }
            Backend::Remote(store) => list_pages(&**store, prefix, &mut found).await?,
        }

        Ok(())
    }

    /// Writes an object that is already in memory.
    ///
    /// # Errors
    /// The store failed.
    pub async fn put(&self, key: &str, bytes: Bytes) -> Result<(), StoreError> {
        self.check_directory().await?;
        let put = self.store.put_opts(&parse_key(key)?, bytes.into(), PutOptions::default()).await;
        put.map(drop).map_err(|error| to_failure(&error))
    }

    pub(crate) fn is_directory(&self) -> bool {
        matches!(self.backend, Backend::Directory(_))
    }

    pub(crate) async fn check_directory(&self) -> Result<(), StoreError> {
        match &self.backend {
            Backend::Directory(directory) => directory.check().await,
            Backend::Remote(_) => Ok(()),
        }
    }
}

impl ObjectStore for Bucket {
    type Upload = BucketUpload;

    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        let path = parse_key(key)?;
        let options = GetOptions::new().with_range(range);
        let to_error = |error| to_store_error(key, &error);
        let response = self.store.get_opts(&path, options).await;
        if response.is_err() {
            // In a directory that was unmounted, every object seems to be missing.
            self.check_directory().await?;
        }

        match response.map_err(to_error)? {
            GetResult { payload: GetResultPayload::File(file, _), range, .. } => {
                read_file(file, range)
                    .await
                    .map_err(|error| StoreError::Failed(format!("failed to read {key}: {error}")))
            }
            response => response.bytes().await.map_err(to_error),
        }
    }

    fn start_upload(&self, key: &str) -> BucketUpload {
        BucketUpload::new(self.clone(), key)
    }

    async fn delete(&self, keys: Vec<String>) -> Result<(), StoreError> {
        if keys.is_empty() {
            return Ok(());
        }

        let paths = keys.iter().map(|key| parse_key(key).map(Ok)).collect::<Result<Vec<_>, _>>()?;
        if let Backend::Directory(directory) = &self.backend {
            directory.remove_unfinished(keys).await?;
        }

        let mut results = self.store.delete_stream(stream::iter(paths).boxed());
        // A bulk delete can fail for single keys.
        while let Some(result) = results.next().await {
            match result.map_err(|error| to_store_error("", &error)) {
                Ok(_) | Err(StoreError::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }

        Ok(())
    }
}
