//! Saves the cluster's topics, ACLs, offsets and schemas in the bucket, for `ottla tier restore`. The leader of the first
//! partition of `__remote_log_metadata` does it, whenever they have changed.

mod offsets;
mod schemas;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_client::{Client, ClientOptions, HostPort};
use ottla_config::{RegistryConfig, TopicTieringConfig};
use ottla_metadata::{ClusterImage, ConfigResource, TopicImage};
use ottla_metrics::table;
use ottla_tier::{
    AclBackup, Backup, METADATA_TOPIC, ObjectStore as _, StoreError, TopicBackup, TopicIdPartition,
    source_directories,
};
use ottla_types::{MonoTime, PartitionIndex, TopicPartition};

use crate::context::Context;

/// The longest delay until a change of a topic, an ACL or a schema is saved.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

type Error = Box<dyn std::error::Error + Send + Sync>;

pub(crate) async fn run(context: Arc<Context>) {
    // Independently, so that neither delays the other.
    tokio::join!(save_metadata(&context), schemas::run(&context));
}

async fn save_metadata(context: &Context) {
    let interval = context.config().backup_interval;
    let mut writer = Writer::default();
    while !interval.is_zero() {
        tokio::time::sleep(interval.min(CHECK_INTERVAL)).await;
        let image = context.node.image.load_full();
        let key = backup_key(context, &image);
        if key != writer.key {
            writer = Writer { key, ..Writer::default() };
        }
        if let Err(error) = writer.update(context, image).await {
            context.node.metrics.counter(&table::TIER_BACKUP_ERRORS, &[]).add(1);
            context.warn(
                "failed to save all topics, ACLs and offsets in remote storage; will retry",
                &"all",
                &*error,
            );
        }
    }
}

/// Returns `None` unless this broker is responsible for the backup.
fn backup_key(context: &Context, image: &ClusterImage) -> Option<String> {
    let topic = image.topic(METADATA_TOPIC)?;
    if context.node.may_be_fenced() {
        return None;
    }

    let is_leader = topic.partitions.get(&PartitionIndex(0))?.leader == Some(context.node.id());
    is_leader.then(|| Backup::key(&context.layout.key_prefix, topic.id))
}

#[derive(Default)]
struct Writer {
    key: Option<String>,
    /// What the store has; `None` while that is unknown.
    stored: Option<Backup>,
    /// The metadata in it.
    image: Option<Arc<ClusterImage>>,
    offsets_due: MonoTime,
}

impl Writer {
    async fn update(&mut self, context: &Context, image: Arc<ClusterImage>) -> Result<(), Error> {
        let Some(key) = self.key.clone() else { return Ok(()) };
        let is_due = self.offsets_due <= context.node.clock.now();
        if !is_due && self.image.as_ref().is_some_and(|old| has_same_contents(old, &image)) {
            return Ok(());
        }

        // A backup in the wrong store would hide that the real one is outdated.
        context.store_check.identify(context).await?;

        // Whatever cannot be looked up now keeps its stored value.
        let stored = match self.stored.take() {
            Some(stored) => stored,
            None => download(context, &key).await?,
        };
        self.image = None;
        // The metadata is saved first, because looking up the offsets can take long.
        let mut backup = save(context, &key, describe(context, &image, &stored), &stored).await?;
        let mut collected = Ok(());
        if is_due {
            let mut updated = backup.clone();
            collected = offsets::collect(context, &image, &mut updated).await;
            backup = save(context, &key, updated, &backup).await?;
            self.offsets_due = context.node.clock.now().after(context.config().backup_interval);
        }
        self.stored = Some(backup);
        self.image = Some(image);
        collected
    }
}

/// Uploads `backup` if it differs from `stored` and this broker is still responsible, and returns it.
async fn save(
    context: &Context,
    key: &str,
    mut backup: Backup,
    stored: &Backup,
) -> Result<Backup, StoreError> {
    if backup == *stored {
        return Ok(backup);
    }
    if backup_key(context, &context.node.image.load()).as_deref() != Some(key) {
        return Err(StoreError::Failed(
            "another broker has become responsible for the backup".to_owned(),
        ));
    }
    backup.time_ms = context.node.clock.wall().as_millis();
    context.store.put(key, backup.encode()).await.map(|()| backup)
}

fn has_same_contents(old: &ClusterImage, new: &ClusterImage) -> bool {
    old.topics().ptr_eq(new.topics())
        && old.configs().ptr_eq(new.configs())
        && old.acls().ptr_eq(new.acls())
}

async fn download(context: &Context, key: &str) -> Result<Backup, StoreError> {
    let Some(object) = get_if_exists(context, key, None).await? else {
        return Ok(Backup::default());
    };

    Ok(Backup::decode(&object).unwrap_or_else(|reason| {
        tracing::warn!(%reason, "replacing the unreadable backup in remote storage");
        Backup::default()
    }))
}

async fn get_if_exists(
    context: &Context,
    key: &str,
    range: Option<Range<u64>>,
) -> Result<Option<Bytes>, StoreError> {
    match context.store.get(key, range).await {
        Ok(object) => Ok(Some(object)),
        Err(StoreError::NotFound(_)) => Ok(None),
        // Without the permission to list, S3 denies the download of a missing object.
        Err(StoreError::Failed(text)) if text.starts_with("AccessDenied") => Ok(None),
        Err(error) => Err(error),
    }
}

/// A client of this cluster, with the broker's credentials.
fn connect(context: &Context, image: &ClusterImage) -> Result<Client, Error> {
    let listener = context.node.config.load().listeners.inter_broker.clone();
    let endpoint =
        image.endpoint(context.node.id(), &listener).ok_or("this broker is not registered")?;

    let mut options = ClientOptions::new(vec![HostPort::new(endpoint.host.clone(), endpoint.port)]);
    options.api_timeout = REQUEST_TIMEOUT;
    options.connection.client_id = format!("broker-{}-tier-backup", context.node.id());
    context.node.outgoing.load().brokers.apply(&mut options.connection);
    Ok(Client::new(options))
}

/// The topics and ACLs of `image`, with the offsets of `stored`.
fn describe(context: &Context, image: &ClusterImage, stored: &Backup) -> Backup {
    let mut backup = stored.clone();
    context.node.cluster_id().clone_into(&mut backup.cluster_id);
    backup.default_retention = default_retention(context);

    let is_internal = |name: &str| {
        ottla_partitions::is_internal(name)
            || name == METADATA_TOPIC
            || name == ottla_partitions::MIRROR_STATE_TOPIC
    };
    let topics = image.topics().values().filter(|topic| !is_internal(&topic.name));
    backup.topics.clear();
    for topic in topics {
        let saved = describe_topic(context, image, topic, stored.topics.get(topic.name.as_str()));
        backup.topics.insert(topic.name.to_string(), saved);
    }

    // Drop the offsets of topics that were deleted or recreated.
    let is_same_topic = |name: &String| {
        let Some(current) = backup.topics.get(name) else { return false };
        stored.topics.get(name).is_none_or(|previous| previous.id == current.id)
    };
    backup.groups.retain(|_, group| {
        group.offsets.retain(|name, _| is_same_topic(name));
        !group.offsets.is_empty()
    });

    let acls = image.acls().values().map(|acl| {
        let mut saved = AclBackup::default();
        saved.resource_type = acl.resource_type;
        saved.pattern_type = acl.pattern_type;
        saved.operation = acl.operation;
        saved.permission_type = acl.permission_type;
        saved.resource_name = acl.resource_name.clone();
        saved.principal = acl.principal.clone();
        saved.host = acl.host.clone();
        saved
    });
    backup.acls = acls.collect();
    backup
}

fn default_retention(context: &Context) -> BTreeMap<String, i64> {
    let defaults = &context.node.config.load().topic_defaults;
    let millis = defaults.retention_age.and_then(|age| age.as_millis().try_into().ok());
    let bytes = defaults.retention_bytes.and_then(|bytes| bytes.try_into().ok());

    [("retention.ms", millis), ("retention.bytes", bytes)]
        .map(|(key, limit)| (key.to_owned(), limit.unwrap_or(-1)))
        .into()
}

fn describe_topic(
    context: &Context,
    image: &ClusterImage,
    topic: &TopicImage,
    stored: Option<&TopicBackup>,
) -> TopicBackup {
    let mut saved = TopicBackup::default();
    saved.id = topic.id.to_string();
    saved.partitions = topic.partitions.len().try_into().unwrap_or(u32::MAX);
    let replicas =
        topic.partitions.values().next().map_or(1, |it| it.replicas.len() - it.adding.len());
    saved.replication_factor = replicas.try_into().unwrap_or(u16::MAX);
    saved.configs = image
        .config(&ConfigResource::topic(topic.name.as_str()))
        .map(|it| (**it).clone())
        .unwrap_or_default();
    // The copy of `_schemas` has this flag, so that no release restores it without the records.
    saved.configs.remove(RegistryConfig::MANAGED);
    saved.configs.retain(|name, _| !name.starts_with(ottla_metadata::mirror::PREFIX));
    if !TopicTieringConfig::is_enabled(&saved.configs) {
        return saved;
    }

    let stored = stored.filter(|it| it.id == saved.id && !it.directories.is_empty());
    saved.log_starts = stored.map(|it| it.log_starts.clone()).unwrap_or_default();

    let sources = TopicTieringConfig::sources(&saved.configs);
    saved.directories =
        if sources.is_empty() { segment_directories(context, topic, stored) } else { sources };
    saved.configs.remove(TopicTieringConfig::SOURCE);

    // Directories are listed oldest first, so the one that the topic writes to comes last.
    let own = format!("{}{}-{}", context.layout.key_prefix, topic.name, topic.id);
    saved.directories.retain(|it| *it != own);
    saved.directories.push(own);
    saved
}

/// The directories that hold a topic's segments, according to the catalog and to the previous backup, `stored`.
fn segment_directories(
    context: &Context,
    topic: &TopicImage,
    stored: Option<&TopicBackup>,
) -> Vec<String> {
    if let Some(stored) = stored
        && !topic.partitions.keys().all(|index| context.metadata.is_current((topic.id, *index)))
    {
        return stored.directories.clone();
    }

    let mut partitions = Vec::new();
    for &index in topic.partitions.keys() {
        let name = TopicIdPartition::new(topic.id, TopicPartition::new(topic.name.clone(), index));
        partitions.push((name, context.metadata.segments((topic.id, index))));
    }
    let in_catalog = source_directories(
        &context.layout,
        partitions.iter().map(|(name, segments)| (name, &**segments)),
    );

    let mut directories = Vec::new();
    if let Some(stored) = stored {
        // If the catalog has lost the entries of a directory, only the backup can lead a rebuild to it.
        let lacks_start = partitions.iter().any(|(name, segments)| {
            let start = stored.log_starts.get(&name.name.partition.0).copied();
            let first = segments.iter().next().map(|it| it.offsets.start.0);
            first.is_none_or(|first| first > start.unwrap_or_default())
        });
        if lacks_start {
            directories.clone_from(&stored.directories);
        }
    }

    for directory in in_catalog {
        if !directories.contains(&directory) {
            directories.push(directory);
        }
    }
    directories
}
