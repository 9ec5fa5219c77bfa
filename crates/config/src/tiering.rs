//! Tiered storage settings: Kafka's `remote.*` keys, the keys of Aiven's plugin, and `ottla.tier.*`.

mod azure;
mod bucket;
mod encryption;
mod gcs;
mod metadata_cluster;
mod plugin_keys;
mod topic;

use std::time::Duration;

use crate::broker::QuotaWindow;
use crate::error::ConfigError;
use crate::reader::Reader;
use crate::settings::RawConfigs;
pub use azure::AzureConfig;
pub use bucket::{BucketConfig, S3Config, S3Keys, StoreConnection};
pub use encryption::EncryptionConfig;
pub use gcs::{GcsConfig, GcsCredentials};
use plugin_keys::PluginKeys;
pub(crate) use topic::validate_tiered_topic;
pub use topic::{TopicTieringConfig, validate_tiering_change};

const ENABLE: &str = "remote.log.storage.system.enable";
const URL: &str = "ottla.tier.url";
const STORAGE_MANAGER: &str = "remote.log.storage.manager.class.name";
const METADATA_MANAGER: &str = "remote.log.metadata.manager.class.name";
const AIVEN_PLUGIN: &str = "io.aiven.kafka.tieredstorage.RemoteStorageManager";
const CUSTOM_FIELDS: [&str; 3] = ["REMOTE_SIZE", "OBJECT_PREFIX", "OBJECT_KEY"];

/// The settings with which `__remote_log_metadata` is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RemoteMetadataTopic {
    /// The number of partitions.
    pub partitions: u32,
    /// The replication factor.
    pub replication_factor: u32,
    /// `min.insync.replicas`.
    pub min_insync_replicas: u32,
    /// `retention.ms`; `None` for no limit.
    pub retention: Option<Duration>,
}

/// A limit on the bytes per second to or from remote storage (KIP-956).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RemoteQuota {
    /// The limit.
    pub bytes_per_second: u64,
    /// The window over which the rate is measured.
    pub window: QuotaWindow,
}

/// A broker's tiered storage settings.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TieringConfig {
    /// Where segments are stored.
    pub bucket: BucketConfig,
    /// The start of every object key.
    pub key_prefix: String,
    /// Whether log messages hide the prefix.
    pub masks_key_prefix: bool,
    /// The number of bytes that are compressed together.
    pub chunk_bytes: u32,
    /// Whether segments are compressed.
    pub compresses: bool,
    /// Whether a segment whose first batch is compressed is exempt.
    pub skips_compressed: bool,
    /// The keys, if segments are encrypted.
    pub encryption: Option<EncryptionConfig>,
    /// How often offsets are saved for a restore; zero disables the backup.
    pub backup_interval: Duration,
    /// Whether the custom metadata includes the stored size, the key prefix and the rest of the key.
    pub custom_fields: [bool; 3],
    /// The settings of the metadata topic.
    pub metadata_topic: RemoteMetadataTopic,
    /// The size of the read cache.
    pub cache_bytes: u64,
    /// The maximum read-ahead for one reader.
    pub read_ahead_bytes: u64,
    /// The maximum number of concurrent copies.
    pub copies_max: u32,
    /// The maximum number of concurrent deletions.
    pub deletions_max: u32,
    /// How often retention is applied to an idle partition.
    pub task_interval: Duration,
    /// The first and the longest backoff after a failed copy or deletion.
    pub retry_backoff: (Duration, Duration),
    /// The time after which a cancelled upload is assumed to write nothing more.
    pub upload_timeout: Duration,
    /// The limit for copies, if any.
    pub copy_quota: Option<RemoteQuota>,
    /// The limit for reads, if any.
    pub fetch_quota: Option<RemoteQuota>,
    /// How long a ListOffsets request without a timeout of its own waits for remote storage.
    pub list_offsets_timeout: Duration,
    /// Whether an empty follower skips all records that are in remote storage (KIP-1023).
    pub followers_skip_copied: bool,
    /// The plugin keys that are set but have no effect, each with the reason.
    pub ignored: Vec<(String, String)>,
}

impl TieringConfig {
    /// Whether these settings enable tiered storage.
    pub fn is_enabled(texts: &RawConfigs) -> bool {
        match texts.get(ENABLE) {
            Some(flag) => flag.trim().eq_ignore_ascii_case("true"),
            None => texts.get(URL).is_some_and(|url| !url.trim().is_empty()),
        }
    }

    /// Parses the settings; `None` if tiered storage is not enabled.
    ///
    /// # Errors
    /// Returns all invalid and unsupported settings.
    pub fn read(texts: &RawConfigs) -> Result<Option<Self>, Vec<ConfigError>> {
        if !Self::is_enabled(texts) {
            return Ok(None);
        }
        let r = Reader::new(texts);
        let prefix = |key| r.text(key).unwrap_or_default();
        let mut store = PluginKeys::new(texts, prefix("remote.log.storage.manager.impl.prefix"));
        let mut metadata =
            PluginKeys::new(texts, prefix("remote.log.metadata.manager.impl.prefix"));
        reject_unsupported(&r, &mut store);
        metadata_cluster::reject_other_cluster(&r, &mut metadata);

        let (bucket, key_prefix) = bucket::read(&r, &mut store);
        let upload_rate = store.number("upload.rate.limit.bytes.per.second", 1..=u64::MAX);
        let mut config = Self {
            bucket,
            key_prefix,
            masks_key_prefix: store.flag("key.prefix.mask").unwrap_or(false),
            chunk_bytes: store.count("chunk.size", 1..=1 << 30).unwrap_or(4 << 20),
            compresses: store.flag("compression.enabled").unwrap_or(false),
            skips_compressed: store.flag("compression.heuristic.enabled").unwrap_or(false),
            encryption: EncryptionConfig::read(&mut store),
            backup_interval: r.millis("ottla.tier.backup.interval.ms"),
            custom_fields: read_custom_fields(&mut store),
            metadata_topic: RemoteMetadataTopic::read(&r, &mut metadata),
            cache_bytes: r.bytes("ottla.tier.cache.bytes"),
            read_ahead_bytes: r.bytes("ottla.tier.read.ahead.bytes"),
            copies_max: r.count("remote.log.manager.copier.thread.pool.size"),
            deletions_max: r.count("remote.log.manager.expiration.thread.pool.size"),
            task_interval: r.millis("remote.log.manager.task.interval.ms"),
            retry_backoff: (
                r.millis("remote.log.manager.task.retry.backoff.ms"),
                r.millis("remote.log.manager.task.retry.backoff.max.ms"),
            ),
            upload_timeout: r.millis("ottla.tier.upload.timeout.ms"),
            copy_quota: RemoteQuota::read(&r, "copy", upload_rate),
            fetch_quota: RemoteQuota::read(&r, "fetch", None),
            list_offsets_timeout: r.millis("remote.list.offsets.request.timeout.ms"),
            followers_skip_copied: r.flag("follower.fetch.last.tiered.offset.enable"),
            ignored: Vec::new(),
        };

        if (config.compresses || config.encryption.is_some())
            && config.cache_bytes < 4 * u64::from(config.chunk_bytes)
        {
            store.reject(
                "chunk.size",
                "with compression or encryption, it must not exceed a quarter of ottla.tier.cache.bytes",
            );
        }

        let (store_ignored, store_problems) = store.finish();
        let (metadata_ignored, metadata_problems) = metadata.finish();
        config.ignored = [store_ignored, metadata_ignored].concat();
        let problems = [store_problems, metadata_problems].concat();
        if problems.is_empty() { Ok(Some(config)) } else { Err(problems) }
    }
}

/// Rejects settings with which Kafka would store data elsewhere or in another way.
fn reject_unsupported(r: &Reader<'_>, store: &mut PluginKeys<'_>) {
    let default_metadata_manager =
        crate::table::broker_key(METADATA_MANAGER).and_then(|key| key.default_text());
    for (key, supported) in
        [(STORAGE_MANAGER, Some(AIVEN_PLUGIN)), (METADATA_MANAGER, default_metadata_manager)]
    {
        if let Some((class, supported)) =
            r.text(key).zip(supported).filter(|(class, supported)| class != supported)
        {
            let reason = format!(
                "Ottla cannot load Java classes, and has only the equivalent of {supported} built in"
            );
            store.add_problem(ConfigError::invalid_value(key, &class, reason));
        }
    }

    if store.text("storage.proxy.host").is_some() {
        store.reject("storage.proxy.host", "Ottla does not support SOCKS proxies");
    }
    if store.text("segment.format").is_some_and(|format| !format.eq_ignore_ascii_case("kafka")) {
        store.reject("segment.format", "only the format kafka is supported");
    }
}

fn read_custom_fields(store: &mut PluginKeys<'_>) -> [bool; 3] {
    let key = "custom.metadata.fields.include";
    let names = crate::value::split_list(&store.text(key).unwrap_or_default());
    if names.iter().any(|name| !CUSTOM_FIELDS.contains(&name.as_str())) {
        store.reject(key, &format!("the valid entries are {}", CUSTOM_FIELDS.join(", ")));
    }
    CUSTOM_FIELDS.map(|field| names.iter().any(|name| name == field))
}

impl RemoteMetadataTopic {
    fn read(r: &Reader<'_>, keys: &mut PluginKeys<'_>) -> Self {
        let mut count = |name: &str, max: u32| {
            keys.count(&format!("remote.log.metadata.topic.{name}"), 1..=max)
        };
        // Kafka's default is always 3. Following the offsets topic lets a single broker work without another setting.
        let replication_factor = count("replication.factor", 32_767)
            .unwrap_or_else(|| r.count("offsets.topic.replication.factor"));
        let partitions = count("num.partitions", 10_000);
        let min_isr = count("min.isr", 32_767);

        let retention = "remote.log.metadata.topic.retention.ms";
        let is_unlimited = keys.text(retention).is_none_or(|text| text == "-1");

        Self {
            partitions: partitions.unwrap_or(50),
            replication_factor,
            min_insync_replicas: min_isr.unwrap_or_else(|| replication_factor.min(2)),
            retention: if is_unlimited { None } else { keys.millis(retention) },
        }
    }
}

impl RemoteQuota {
    fn read(r: &Reader<'_>, direction: &str, plugin_limit: Option<u64>) -> Option<Self> {
        let key = |name| format!("remote.log.manager.{direction}.{name}");
        let limit = r.bytes(&key("max.bytes.per.second")).min(plugin_limit.unwrap_or(u64::MAX));
        let window = QuotaWindow {
            samples: r.count(&key("quota.window.num")),
            sample_length: r.seconds(&key("quota.window.size.seconds")),
        };
        (limit < i64::MAX.unsigned_abs()).then_some(Self { bytes_per_second: limit, window })
    }
}
