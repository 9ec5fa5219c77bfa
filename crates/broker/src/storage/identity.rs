//! Checks that log directories belong to this node and cluster, and gives them their ids.

use std::path::Path;

use ottla_config::BrokerConfig;
use ottla_log::{DirectoryError, FsStorage, LogDirectory, MetaProperties};
use ottla_metadata_service::quorum::QUORUM_STATE_FILE;
use ottla_partitions::METADATA_TOPIC;
use ottla_types::{DirectoryId, TopicPartition, Uuid};

use super::{StorageError, random_uuid};

/// A directory's path, and its `meta.properties` if it is formatted.
type Identity<'a> = (&'a Path, Option<&'a MetaProperties>);

pub(super) fn identities(directories: &[LogDirectory<FsStorage>]) -> Vec<Identity<'_>> {
    directories.iter().map(|directory| (directory.path(), directory.meta())).collect()
}

/// Checks that the opened directories belong to the same cluster and to this node; returns the cluster id.
pub(crate) fn check_directories(
    config: &BrokerConfig,
    directories: &[LogDirectory<FsStorage>],
) -> Result<String, StorageError> {
    check_identities(config, &identities(directories))
}

/// Like [`check_directories`], for directories that need not be open.
pub(super) fn check_identities(
    config: &BrokerConfig,
    directories: &[Identity<'_>],
) -> Result<String, StorageError> {
    check_migrated(config, directories)?;
    check_metadata_location(config)?;

    let cluster =
        directories.iter().find_map(|(_, meta)| *meta).map(|meta| meta.cluster_id.clone());
    for &(path, meta) in directories {
        let Some(meta) = meta else {
            return Err(StorageError::NotFormatted {
                holds: sample_entry_names(path),
                path: path.to_owned(),
                cluster,
            });
        };
        check_owner(config, (path, Some(meta)), cluster.as_deref().unwrap_or_default())?;

        // Earlier releases formatted controllers with reserved ids. Only a broker's registration rejects all of them.
        let is_registered =
            config.roles.broker && config.dirs.log_dirs.iter().any(|dir| Path::new(dir) == path);
        let is_unusable =
            |id: &DirectoryId| id.0 == Uuid::ZERO || is_registered && id.0.is_reserved();
        if let Some(id) = meta.directory_id.filter(is_unusable) {
            let reason = format!("directory.id {id} is reserved");
            return Err(
                DirectoryError::Malformed { path: path.join("meta.properties"), reason }.into()
            );
        }
    }

    Ok(cluster.unwrap_or_default())
}

/// Names of a few files and directories in a directory, partitions first, for an error message.
fn sample_entry_names(path: &Path) -> Vec<String> {
    let mut names: Vec<String> = std::fs::read_dir(path)
        .into_iter()
        .flatten()
        .filter_map(|entry| Some(entry.ok()?.file_name().to_string_lossy().into_owned()))
        .filter(|name| !name.starts_with('.') && name != "lost+found")
        .collect();
    names.sort_by_key(|name| (TopicPartition::parse(name).is_none(), name.clone()));
    names.truncate(MAX_SAMPLE_NAMES);
    names
}

const MAX_SAMPLE_NAMES: usize = 3;

pub(super) fn contents_suffix(names: &[String]) -> String {
    if names.is_empty() { String::new() } else { format!(", and contains {}", names.join(", ")) }
}

/// Checks that a former ZooKeeper broker has been migrated. A migrated broker has replicated the metadata log and knows
/// its topics; otherwise all topics would appear to be deleted.
pub(super) fn check_migrated(
    config: &BrokerConfig,
    directories: &[Identity<'_>],
) -> Result<(), StorageError> {
    let has_metadata_log = has_metadata(&config.dirs.metadata_log_dir);
    match directories.iter().find(|(_, meta)| meta.is_some_and(MetaProperties::is_from_zookeeper)) {
        Some((path, _)) if !has_metadata_log => Err(StorageError::ZooKeeper(path.into())),
        _ => Ok(()),
    }
}

/// Checks that a controller's metadata log is in the configured directory; otherwise it would start with empty
/// metadata. This happens if `log.dirs` was reordered or `metadata.log.dir` has changed.
pub(super) fn check_metadata_location(config: &BrokerConfig) -> Result<(), StorageError> {
    let expected = &config.dirs.metadata_log_dir;
    let found = config.dirs.log_dirs.iter().find(|path| has_metadata(path));
    match found {
        Some(found) if config.roles.controller && !has_metadata(expected) => {
            Err(StorageError::MetadataElsewhere { found: found.into(), expected: expected.into() })
        }
        _ => Ok(()),
    }
}

/// Whether this directory holds a metadata log that a node has used, as opposed to one that is only formatted.
fn has_metadata(directory: &str) -> bool {
    Path::new(directory).join(format!("{METADATA_TOPIC}-0")).join(QUORUM_STATE_FILE).exists()
}

/// Upgrades the `meta.properties` files of older Kafka releases, and returns the id of the metadata log directory.
///
/// As in Kafka, a file from before 3.7 gets a directory id, because a broker cannot register without one. If the broker
/// was migrated from ZooKeeper, its file is converted to the KRaft format, so that it still starts if it has to fetch
/// the metadata log again.
pub(crate) fn ensure_directory_ids(
    config: &BrokerConfig,
    directories: &mut [LogDirectory<FsStorage>],
) -> Result<DirectoryId, StorageError> {
    for directory in directories.iter_mut() {
        let Some(meta) = directory.meta() else { continue };
        if meta.directory_id.is_some() && !meta.is_from_zookeeper() {
            continue;
        }
        let id = meta.directory_id.unwrap_or_else(|| DirectoryId(random_uuid()));
        let meta = MetaProperties { directory_id: Some(id), ..meta.clone() };
        let path = directory.path().display();
        tracing::info!(%path, %id, "upgrading meta.properties from an older Kafka release");
        directory.write_meta(meta)?;
    }
    let root = Path::new(&config.dirs.metadata_log_dir);
    let metadata = directories.iter().find(|directory| directory.path() == root);
    Ok(metadata.and_then(|directory| directory.meta()?.directory_id).unwrap_or_default())
}

/// Checks that a formatted directory belongs to this cluster and node.
pub(super) fn check_owner(
    config: &BrokerConfig,
    (path, meta): Identity<'_>,
    cluster_id: &str,
) -> Result<(), StorageError> {
    let Some(meta) = meta else { return Ok(()) };
    let path = path.to_owned();
    if meta.cluster_id != cluster_id {
        let found = meta.cluster_id.clone();
        let expected = cluster_id.to_owned();
        return Err(StorageError::Foreign { path, what: "cluster", found, expected });
    }
    if meta.node_id != config.node_id {
        let found = meta.node_id.to_string();
        let expected = config.node_id.to_string();
        return Err(StorageError::Foreign { path, what: "node", found, expected });
    }
    Ok(())
}
