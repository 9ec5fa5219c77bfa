//! The plugin's `storage.gcs.*` keys.

use ottla_types::Secret;

use super::plugin_keys::PluginKeys;
use super::{BucketConfig, StoreConnection};
use crate::reader::Reader;

/// The source of the credentials for Google Cloud Storage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum GcsCredentials {
    /// Google's application default credentials.
    #[default]
    Default,
    /// Requests are not authenticated.
    Anonymous,
    /// A service account key, or an object with an `access_token`.
    Json(Secret),
    /// The path of a file with such JSON.
    File(String),
}

/// A bucket in Google Cloud Storage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GcsConfig {
    /// The bucket's name.
    pub bucket: String,
    /// The URL of a server other than Google's.
    pub endpoint: Option<String>,
    /// The source of the credentials.
    pub credentials: GcsCredentials,
    /// The size of the parts of an upload.
    pub part_bytes: u32,
    /// How the store is reached.
    pub connection: StoreConnection,
}

pub(super) fn read(r: &Reader<'_>, keys: &mut PluginKeys<'_>, bucket: String) -> BucketConfig {
    keys.check_path("storage.gcs.credentials.path");
    let sources = [
        keys.text("storage.gcs.credentials.json").map(|json| GcsCredentials::Json(json.into())),
        keys.text("storage.gcs.credentials.path").map(GcsCredentials::File),
        keys.flag("storage.gcs.credentials.default")
            .map(|it| if it { GcsCredentials::Default } else { GcsCredentials::Anonymous }),
    ];
    if sources.iter().flatten().count() > 1 {
        keys.violate(
            "storage.gcs.credentials.*",
            "has several of json, path and default; set only one",
        );
    }

    let part_bytes =
        keys.count("storage.gcs.resumable.upload.chunk.size", 256 << 10..=u32::MAX / 2);
    BucketConfig::Gcs(Box::new(GcsConfig {
        bucket,
        endpoint: keys.endpoint("storage.gcs.endpoint.url"),
        credentials: sources.into_iter().flatten().next().unwrap_or_default(),
        // Ottla uses multipart uploads, whose parts have a larger minimum than the chunks of resumable ones.
        part_bytes: part_bytes.unwrap_or(8 << 20).max(5 << 20),
        connection: StoreConnection::read(r),
    }))
}
