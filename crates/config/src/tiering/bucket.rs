//! Where remote segments are stored: `ottla.tier.url`, or the plugin's `storage.*` keys.

use std::time::Duration;

use ottla_types::Secret;

use super::plugin_keys::PluginKeys;
use super::{AzureConfig, GcsConfig, URL, azure, gcs};
use crate::error::ConfigError;
use crate::reader::Reader;

const BACKEND: &str = "storage.backend.class";
const BACKEND_PACKAGE: &str = "io.aiven.kafka.tieredstorage.storage.";

/// The AWS SDK's providers whose credentials Ottla finds by itself.
const CREDENTIALS_PROVIDERS: [&str; 6] = [
    "Default",
    "EnvironmentVariable",
    "Profile",
    "WebIdentityTokenFile",
    "Container",
    "InstanceProfile",
];

/// An object store.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BucketConfig {
    /// A directory that all brokers share.
    Directory(String),
    /// A bucket in S3 or a compatible store.
    S3(Box<S3Config>),
    /// A bucket in Google Cloud Storage.
    Gcs(Box<GcsConfig>),
    /// A container in Azure Blob Storage.
    Azure(Box<AzureConfig>),
}

/// Reads the settings of one kind of store, given the bucket's name.
type ReadBucket = fn(&Reader<'_>, &mut PluginKeys<'_>, String) -> BucketConfig;

/// How any store is reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreConnection {
    /// A PEM file with the CAs to trust; `None` means the system trust store.
    pub ca_file: Option<String>,
    /// Whether connections to other machines are refused, for tests.
    pub is_loopback_only: bool,
}

impl StoreConnection {
    pub(super) fn read(r: &Reader<'_>) -> Self {
        let ca_file = r.text("ottla.tier.ca.location").filter(|path| !path.trim().is_empty());
        Self { ca_file, is_loopback_only: r.flag("ottla.tier.loopback.only") }
    }
}

/// Static credentials for S3.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct S3Keys {
    /// The access key id.
    pub id: Secret,
    /// The secret access key.
    pub secret: Secret,
    /// The session token of temporary credentials.
    pub token: Option<Secret>,
}

/// A bucket in S3 or a compatible store. Unset values come from the `AWS_*` environment variables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct S3Config {
    /// The bucket's name.
    pub bucket: String,
    /// The region.
    pub region: Option<String>,
    /// The URL of a store other than Amazon's.
    pub endpoint: Option<String>,
    /// Whether the bucket's name goes into the path instead of the host name.
    pub path_style: Option<bool>,
    /// Static credentials.
    pub keys: Option<S3Keys>,
    /// A properties file with credentials, which may change while the broker runs.
    pub credentials_file: Option<String>,
    /// The size of the parts of an upload.
    pub part_bytes: u32,
    /// The storage class of new objects.
    pub storage_class: Option<String>,
    /// Whether uploads carry a SHA-256 checksum that the store keeps.
    pub sends_checksums: bool,
    /// The timeout of one request; `None` derives it from the request's size.
    pub request_timeout: Option<Duration>,
    /// The time after which a failed request is not retried.
    pub retry_timeout: Option<Duration>,
    /// How the store is reached.
    pub connection: StoreConnection,
}

/// Returns the bucket and the key prefix.
pub(super) fn read(r: &Reader<'_>, keys: &mut PluginKeys<'_>) -> (BucketConfig, String) {
    let url = r.text(URL).filter(|url| !url.trim().is_empty());
    let (bucket, prefix, origin) = match (url, keys.text(BACKEND)) {
        (Some(url), None) => {
            let (bucket, prefix) = parse_url(r, keys, url.trim());
            (bucket, prefix, URL.to_owned())
        }
        (None, Some(class)) => {
            let prefix = keys.text("key.prefix").unwrap_or_default();
            (read_backend(r, keys, &class), prefix, keys.full_name("key.prefix"))
        }
        (url, _) => {
            let backend = keys.full_name(BACKEND);
            keys.add_problem(ConfigError::rule_violation(match url {
                Some(_) => format!("{URL} and {backend} are both set; remove one of them"),
                None => format!(
                    "remote.log.storage.system.enable is true, but no store is configured; set {URL}, for example \
                     to s3://bucket/prefix"
                ),
            }));
            return (BucketConfig::Directory(String::new()), String::new());
        }
    };

    if !is_valid_key_prefix(&prefix) {
        let text = format!(
            "{origin}: the key prefix must not start with /, or contain //, . or .. as a directory"
        );
        keys.add_problem(ConfigError::rule_violation(text));
    }

    (bucket, prefix)
}

fn is_valid_key_prefix(prefix: &str) -> bool {
    // The text after the last slash is not a directory, but the start of a name.
    let mut directories = prefix.split('/').rev().skip(1);
    let has_invalid_directory = directories.any(|name| ["", ".", ".."].contains(&name));

    !has_invalid_directory && !prefix.contains(char::is_control)
}

fn parse_url(r: &Reader<'_>, keys: &mut PluginKeys<'_>, url: &str) -> (BucketConfig, String) {
    if let Some(path) = url.strip_prefix("file://").filter(|path| path.starts_with('/')) {
        return (BucketConfig::Directory(path.to_owned()), String::new());
    }

    let (read, rest): (ReadBucket, _) = match url.split_once("://") {
        Some(("s3", rest)) => (read_s3, rest),
        Some(("gs", rest)) => (gcs::read, rest),
        Some(("az", rest)) => (azure::read, rest),
        _ => (read_s3, ""),
    };

    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    if !is_bucket_name(bucket) {
        // The value is not shown, because it may contain credentials.
        let text = format!(
            "{URL} must have the form s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or \
             file:///DIRECTORY; the prefix is optional"
        );
        keys.add_problem(ConfigError::rule_violation(text));
    }

    let separator = if prefix.is_empty() || prefix.ends_with('/') { "" } else { "/" };
    (read(r, keys, bucket.to_owned()), format!("{prefix}{separator}"))
}

fn is_bucket_name(name: &str) -> bool {
    !name.is_empty()
        && name.chars().all(|char| char.is_ascii_alphanumeric() || "._-".contains(char))
}

fn read_backend(r: &Reader<'_>, keys: &mut PluginKeys<'_>, class: &str) -> BucketConfig {
    let (key, read): (_, ReadBucket) = match class.strip_prefix(BACKEND_PACKAGE) {
        Some("filesystem.FileSystemStorage") => {
            return BucketConfig::Directory(keys.required("storage.root"));
        }
        Some("s3.S3Storage") => ("storage.s3.bucket.name", read_s3),
        Some("gcs.GcsStorage") => ("storage.gcs.bucket.name", gcs::read),
        Some("azure.AzureBlobStorage") => ("storage.azure.container.name", azure::read),
        _ => {
            let supported = "s3.S3Storage, gcs.GcsStorage, azure.AzureBlobStorage and filesystem.FileSystemStorage";
            keys.reject(BACKEND, &format!("Ottla supports only {supported} in {BACKEND_PACKAGE}*"));
            return BucketConfig::Directory(String::new());
        }
    };
    let bucket = keys.required(key);
    if !bucket.is_empty() && !is_bucket_name(&bucket) {
        keys.reject(key, "a bucket name has only letters, digits, ., _ and -");
    }
    read(r, keys, bucket)
}

fn read_s3(r: &Reader<'_>, keys: &mut PluginKeys<'_>, bucket: String) -> BucketConfig {
    if keys.flag("storage.aws.certificate.check.enabled") == Some(false) {
        let reason =
            "Ottla always verifies the store's certificate; put its CA into ottla.tier.ca.location";
        keys.reject("storage.aws.certificate.check.enabled", reason);
    }

    let is_built_in = |class: &str| {
        let name = class.strip_prefix("software.amazon.awssdk.auth.credentials.");
        name.and_then(|it| it.strip_suffix("CredentialsProvider"))
            .is_some_and(|it| CREDENTIALS_PROVIDERS.contains(&it))
    };
    if keys.text("storage.aws.credentials.provider.class").is_some_and(|class| !is_built_in(&class))
    {
        let reason = "Ottla cannot load Java classes; without this key it tries the usual sources of credentials";
        keys.reject("storage.aws.credentials.provider.class", reason);
    }

    BucketConfig::S3(Box::new(S3Config {
        bucket,
        region: keys.text("storage.s3.region"),
        endpoint: keys.endpoint("storage.s3.endpoint.url"),
        path_style: keys.flag("storage.s3.path.style.access.enabled"),
        keys: read_keys(keys),
        credentials_file: keys.text("storage.aws.credentials.file"),
        part_bytes: keys
            .count("storage.s3.multipart.upload.part.size", 5 << 20..=u32::MAX / 2)
            .unwrap_or(8 << 20),
        storage_class: keys.text("storage.s3.storage.class"),
        sends_checksums: keys.flag("storage.aws.checksum.check.enabled").unwrap_or(false),
        request_timeout: keys.millis("storage.s3.api.call.attempt.timeout"),
        retry_timeout: keys.millis("storage.s3.api.call.timeout"),
        connection: StoreConnection::read(r),
    }))
}

fn read_keys(keys: &mut PluginKeys<'_>) -> Option<S3Keys> {
    let names =
        ["storage.aws.access.key.id", "storage.aws.secret.access.key", "storage.aws.session.token"];
    match names.map(|name| keys.text(name).map(Secret::from)) {
        [Some(id), Some(secret), token] => Some(S3Keys { id, secret, token }),
        [None, None, None] => None,
        _ => {
            let [id, secret, _] = names.map(|name| keys.full_name(name));
            keys.add_problem(ConfigError::rule_violation(format!(
                "{id} and {secret} must be set together"
            )));
            None
        }
    }
}
