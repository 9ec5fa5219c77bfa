//! Formats a node's log directories like `kafka-storage format`, and reads their contents.
//!
//! Formatting writes `meta.properties` and `bootstrap.checkpoint` to every log directory and, for a dynamic quorum, the
//! `0-0` checkpoint with the initial voters. A server formats automatically only if nothing can be lost: every
//! directory is empty and there is no other voter.

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use ottla_config::{BrokerConfig, HostPort, Listener};
use ottla_log::{
    DirectoryError, FsStorage, LockedDirectory, LogDirectory, MetaProperties, Shortage,
    Storage as _,
};
use ottla_metadata::{Bootstrap, BootstrapError, Record};
use ottla_partitions::METADATA_TOPIC;
use ottla_quorum::{
    ControlState, Endpoint, KRaftVersion, ReplicaKey, Snapshot, SnapshotBuilder, SnapshotError,
    SnapshotId, Voter, VoterSet,
};
use ottla_record::DecompressLimits;
use ottla_types::{DirectoryId, NodeId, Timestamp, Uuid, WallTime};

mod check;
mod identity;
mod recovery;

pub use crate::deprecated::*;
pub use check::check_startup;
pub(crate) use identity::{check_directories, ensure_directory_ids};
use identity::{
    check_identities, check_metadata_location, check_migrated, check_owner, contents_suffix,
    identities,
};
pub use ottla_metadata_service::quorum::ControllerReport;
pub use recovery::{
    RecoveryError, RecoveryPlan, RecoverySource, StoppedNode, find_running_controllers,
};

/// The file with a new cluster's bootstrap records.
pub(crate) const BOOTSTRAP_FILE: &str = "bootstrap.checkpoint";

/// The source of the initial voters.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum InitialVoterSource {
    /// The voters listed in `controller.quorum.voters`.
    Static,
    /// This node alone (`--standalone`).
    Standalone,
    /// An explicit voter set (`--initial-controllers`).
    Initial(VoterSet),
    /// No initial voters: this node joins an existing quorum (`--no-initial-controllers`, or a broker-only node).
    None,
}

impl InitialVoterSource {
    /// The id that the initial voters specify for this node's metadata log directory, if any.
    fn directory_of(&self, node: NodeId) -> Option<DirectoryId> {
        let Self::Initial(voters) = self else { return None };
        voters.get(node)?.key.directory
    }
}

/// Options for formatting.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct FormatOptions {
    /// The cluster id.
    pub cluster_id: String,
    /// The initial voters.
    pub voters: InitialVoterSource,
    /// The cluster's bootstrap records.
    pub bootstrap: Bootstrap,
    /// Skip directories that are already formatted.
    pub ignore_formatted: bool,
}

impl FormatOptions {
    /// Creates options with the given cluster id, initial voters and bootstrap records.
    pub fn new(
        cluster_id: impl Into<String>,
        voters: InitialVoterSource,
        bootstrap: Bootstrap,
    ) -> Self {
        Self { cluster_id: cluster_id.into(), voters, bootstrap, ignore_formatted: false }
    }
}

/// An error in formatting or reading log directories.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// A directory cannot be used.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// A directory is already formatted.
    #[error("log directory {} is already formatted", .0.display())]
    Formatted(PathBuf),
    /// A directory is not formatted.
    #[error("log directory {} is not formatted{}", path.display(), contents_suffix(holds))]
    NotFormatted {
        /// The directory.
        path: PathBuf,
        /// Names of some files and directories in it.
        holds: Vec<String>,
        /// The cluster that other directories of the node are formatted for.
        cluster: Option<String>,
    },
    /// A directory is from a broker that ran with ZooKeeper.
    #[error(
        "log directory {} belongs to a broker that ran with ZooKeeper and was not migrated to KRaft",
        .0.display()
    )]
    ZooKeeper(PathBuf),
    /// A controller's metadata log is not in the configured directory.
    #[error(
        "this node's metadata log is in {}, but the configured metadata log directory is {}",
        found.display(), expected.display()
    )]
    MetadataElsewhere {
        /// The directory that contains it.
        found: PathBuf,
        /// The configured directory.
        expected: PathBuf,
    },
    /// Two entries of `log.dirs` are the same directory.
    #[error("log directories {} and {} are the same", .0.display(), .1.display())]
    Same(PathBuf, PathBuf),
    /// A directory belongs to another node or cluster.
    #[error("log directory {} belongs to {what} {found}, not {expected}", path.display())]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// Which id differs: `cluster` or `node`.
        what: &'static str,
        /// The id found in the directory.
        found: String,
        /// The expected id.
        expected: String,
    },
    /// The disk returned an error.
    #[error("{}", path.display())]
    Disk {
        /// The file.
        path: PathBuf,
        /// The operating system error.
        #[source]
        source: std::io::Error,
    },
    /// The feature levels are incompatible.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// A checkpoint is corrupt.
    #[error("{} is corrupt", path.display())]
    Checkpoint {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: SnapshotError,
    },
    /// A record failed to decode or encode.
    #[error("invalid record in {}: {reason}", path.display())]
    Record {
        /// The file.
        path: PathBuf,
        /// Why the record is invalid.
        reason: String,
    },
}

/// Opens and locks every configured log directory.
///
/// # Errors
/// Fails if any directory cannot be opened or locked.
pub fn open_directories(
    config: &BrokerConfig,
) -> Result<Vec<LogDirectory<FsStorage>>, StorageError> {
    let storage = Arc::new(FsStorage::default());
    let mut locked = Vec::new();
    for path in configured_paths(config) {
        let directory = LockedDirectory::lock(storage.clone(), Path::new(path));
        locked.push(directory.map_err(|error| detect_duplicate_dir(error, &locked))?);
    }

    let paths = paths_of(&locked);
    locked.into_iter().map(|directory| Ok(directory.replay(&paths)?)).collect()
}

fn paths_of<'a>(locked: impl IntoIterator<Item = &'a LockedDirectory<FsStorage>>) -> Vec<PathBuf> {
    locked.into_iter().map(|directory| directory.path().to_owned()).collect()
}

/// The log directories, and the metadata log directory if it is not one of them.
fn configured_paths(config: &BrokerConfig) -> Vec<&String> {
    let mut paths: Vec<&String> = config.dirs.log_dirs.iter().collect();
    if !paths.contains(&&config.dirs.metadata_log_dir) {
        paths.push(&config.dirs.metadata_log_dir);
    }
    paths
}

/// Turns a lock error into [`StorageError::Same`] if this node has already locked the directory under another path.
fn detect_duplicate_dir(
    error: DirectoryError,
    locked: &[LockedDirectory<FsStorage>],
) -> StorageError {
    let DirectoryError::Locked(path) = error else { return error.into() };
    let canonical = std::fs::canonicalize(&path).ok();
    let is_same = |other: &&LockedDirectory<FsStorage>| {
        canonical.is_some() && std::fs::canonicalize(other.path()).ok() == canonical
    };
    match locked.iter().find(is_same) {
        Some(other) => StorageError::Same(other.path().to_owned(), path),
        None => DirectoryError::Locked(path).into(),
    }
}

/// How many closed segments stay open, and how many indexes stay mapped: 1/64 of the process's limits, within bounds.
fn cache_sizes(open_files_max: Option<u64>, mappings_max: Option<u64>) -> (usize, usize) {
    let share = |limit: u64| usize::try_from(limit / 64).unwrap_or(usize::MAX);
    let files = open_files_max.map_or(usize::MAX, share).clamp(64, 4096);
    // Indexes that are in use stay mapped after their eviction, so leave them some of the mappings.
    let indexes = mappings_max.map_or(0, share).clamp(1024, ottla_sys::MappedFile::MOST / 4 * 3);
    (files, indexes)
}

/// The log directories found at startup.
pub(crate) struct FoundDirectories {
    pub(crate) usable: Vec<LogDirectory<FsStorage>>,
    /// Directories with disk errors that the node can run without.
    pub(crate) failed: Vec<(String, std::io::Error)>,
}

impl FoundDirectories {
    /// Records that a directory has failed, or returns the error if the node cannot start.
    fn add_failed(
        &mut self,
        config: &BrokerConfig,
        path: &Path,
        error: DirectoryError,
    ) -> Result<(), DirectoryError> {
        let is_metadata_dir = path == Path::new(&config.dirs.metadata_log_dir);
        match error {
            // Running out of space, for example while replaying the journal, is not a disk failure: it stops startup.
            DirectoryError::Disk { path: file, source }
                if !is_metadata_dir && Shortage::of(&source).is_none() =>
            {
                // The journal's replay can fail in a partition that was moved to another directory.
                let source = if file.starts_with(path) {
                    source
                } else {
                    std::io::Error::new(
                        source.kind(),
                        format!("failed to replay its journal into {}: {source}", file.display()),
                    )
                };
                self.failed.push((path.display().to_string(), source));
                Ok(())
            }
            error => Err(error),
        }
    }
}

/// Opens and locks the usable directories. A node can run without a failed directory, unless it is the last one or the
/// metadata log directory.
pub(crate) fn find_directories(config: &BrokerConfig) -> Result<FoundDirectories, StorageError> {
    let (files, indexes) = cache_sizes(ottla_sys::open_files_max(), ottla_sys::mappings_max());
    let storage = Arc::new(FsStorage::with_cache_sizes(files, indexes));
    let mut found = FoundDirectories { usable: Vec::new(), failed: Vec::new() };

    let mut locked = Vec::new();
    for path in configured_paths(config).into_iter().map(Path::new) {
        match LockedDirectory::lock(storage.clone(), path) {
            Ok(directory) => locked.push(directory),
            Err(error) => {
                let added = found.add_failed(config, path, error);
                added.map_err(|error| detect_duplicate_dir(error, &locked))?;
            }
        }
    }

    let paths = paths_of(&locked);
    for (directory, path) in locked.into_iter().zip(&paths) {
        match directory.replay(&paths) {
            Ok(directory) => found.usable.push(directory),
            Err(error) => found.add_failed(config, path, error)?,
        }
    }

    let is_data = |directory: &LogDirectory<FsStorage>| {
        config.dirs.log_dirs.iter().any(|path| Path::new(path) == directory.path())
    };
    match found.failed.pop() {
        Some((path, source)) if !found.usable.iter().any(is_data) => {
            Err(DirectoryError::Disk { path: path.into(), source }.into())
        }
        last => {
            found.failed.extend(last);
            Ok(found)
        }
    }
}

/// Formats opened directories, and returns the paths of the newly formatted ones.
///
/// Fails if a directory belongs to another cluster or node, if one is already formatted and `ignore_formatted` is not
/// set, or on a disk error.
pub fn format(
    config: &BrokerConfig,
    directories: &mut [LogDirectory<FsStorage>],
    options: &FormatOptions,
    now: WallTime,
) -> Result<Vec<PathBuf>, StorageError> {
    check_migrated(config, &identities(directories))?;
    check_metadata_location(config)?;
    for directory in identities(directories) {
        check_owner(config, directory, &options.cluster_id)?;
    }
    if !options.ignore_formatted
        && let Some(formatted) = directories.iter().find(|dir| dir.meta().is_some())
    {
        return Err(StorageError::Formatted(formatted.path().to_owned()));
    }

    let records = options.bootstrap.records();
    let checkpoint =
        encode_checkpoint(&records, &ControlState::default(), now, Path::new(BOOTSTRAP_FILE))?;

    let mut newly_formatted = Vec::new();
    for directory in directories.iter_mut().filter(|dir| dir.meta().is_none()) {
        let path = directory.path().to_owned();
        let metadata = path == Path::new(&config.dirs.metadata_log_dir);
        let id = match options.voters.directory_of(config.node_id) {
            Some(id) if metadata => id,
            _ => DirectoryId(random_uuid()),
        };

        replace_file(&path.join(BOOTSTRAP_FILE), &checkpoint)?;
        if metadata {
            write_initial_voters(config, options, &path, id, now)?;
        }

        // Written last, because it marks the directory as formatted.
        directory.write_meta(MetaProperties {
            cluster_id: options.cluster_id.clone(),
            node_id: config.node_id,
            directory_id: Some(id),
            other: BTreeMap::new(),
        })?;
        newly_formatted.push(path);
    }

    Ok(newly_formatted)
}

fn write_initial_voters(
    config: &BrokerConfig,
    options: &FormatOptions,
    path: &Path,
    id: DirectoryId,
    now: WallTime,
) -> Result<(), StorageError> {
    let voters = match &options.voters {
        InitialVoterSource::Static | InitialVoterSource::None => return Ok(()),
        InitialVoterSource::Standalone => {
            let key = ReplicaKey::new(config.node_id, id);
            VoterSet::new([Voter::new(key, controller_endpoints(config))])
        }
        InitialVoterSource::Initial(voters) => voters.clone(),
    };
    let control =
        ControlState { kraft_version: KRaftVersion::Dynamic, voters: Some(voters), in_log: false };
    let directory = path.join(format!("{METADATA_TOPIC}-0"));
    let disk_error = |source| StorageError::Disk { path: directory.clone(), source };
    FsStorage::default().create_dir(&directory).map_err(disk_error)?;
    let file = directory.join(SnapshotId::BOOTSTRAP.file_name());
    replace_file(&file, &encode_checkpoint(&[], &control, now, &file)?)
}

/// The endpoints at which other controllers reach this node, as the voter set stores them.
pub(crate) fn controller_endpoints(config: &BrokerConfig) -> Vec<Endpoint> {
    let mut endpoints: Vec<Endpoint> = config
        .listeners
        .advertised_controller
        .iter()
        .map(|listener| Endpoint {
            name: listener.name.clone(),
            host: advertised_host(listener),
            port: listener.port,
        })
        .collect();
    // Other nodes use the first endpoint, so keep the configured order, as Kafka does.
    let order = |name: &str| config.listeners.controller_names.iter().position(|n| n == name);
    endpoints.sort_by_key(|endpoint| order(&endpoint.name));
    endpoints
}

/// The host to advertise for a listener. As in Kafka, it defaults to this machine's canonical hostname.
pub(crate) fn advertised_host(listener: &Listener) -> String {
    // Looked up once, so that all registrations of this process agree.
    static CANONICAL: LazyLock<String> = LazyLock::new(|| {
        ottla_sys::canonical_host_name().unwrap_or_else(|error| {
tracing::warn!(%error, "this machine's hostname does not resolve, so localhost is advertised; set advertised.listeners");
"localhost".to_owned()
})
    });
    listener.host.clone().unwrap_or_else(|| CANONICAL.clone())
}

fn encode_checkpoint(
    records: &[Record],
    control: &ControlState,
    now: WallTime,
    path: &Path,
) -> Result<Bytes, StorageError> {
    let record_error = |reason: String| StorageError::Record { path: path.to_owned(), reason };
    let mut builder = SnapshotBuilder::new(SnapshotId::BOOTSTRAP, now, Timestamp(0), control);
    let values: Vec<Bytes> = records
        .iter()
        .map(|record| record.encode().map_err(|error| record_error(error.to_string())))
        .collect::<Result<_, _>>()?;
    if !values.is_empty() {
        let values = values.iter().map(AsRef::as_ref);
        builder.push(values).map_err(|error| record_error(error.to_string()))?;
    }
    Ok(builder.finish())
}

fn replace_file(path: &Path, bytes: &Bytes) -> Result<(), StorageError> {
    FsStorage::default()
        .replace_small(path, bytes)
        .map_err(|source| StorageError::Disk { path: path.to_owned(), source })
}

/// Reads the bootstrap records written at format time, if any. Kafka 4.4 writes them to the `0-0` checkpoint (KIP-1170),
/// and prefers that to `bootstrap.checkpoint`.
pub(crate) fn read_bootstrap(directory: &Path) -> Result<Option<Bootstrap>, StorageError> {
    let log = directory.join(format!("{METADATA_TOPIC}-0"));
    let records = read_checkpoint(log.join(SnapshotId::BOOTSTRAP.file_name()))?;
    let records = match records.filter(|records| !records.is_empty()) {
        None => read_checkpoint(directory.join(BOOTSTRAP_FILE))?,
        found => found,
    };
    Ok(records.map(Bootstrap::from_records).transpose()?)
}

fn read_checkpoint(path: PathBuf) -> Result<Option<Vec<Record>>, StorageError> {
    let disk_error = |source| StorageError::Disk { path: path.clone(), source };
    let Some(bytes) = FsStorage::default().read_small(&path).map_err(disk_error)? else {
        return Ok(None);
    };
    let record_error = |reason: String| StorageError::Record { path: path.clone(), reason };
    let corrupt = |source| StorageError::Checkpoint { path: path.clone(), source };
    let snapshot = Snapshot::read(SnapshotId::BOOTSTRAP, Bytes::from(bytes)).map_err(corrupt)?;
    let mut records = Vec::new();
    for batch in &snapshot.batches {
        let batch = batch.records(&DecompressLimits::default());
        for record in batch.map_err(|error| record_error(error.to_string()))? {
            let record = record.map_err(|error| record_error(error.to_string()))?;
            let value = record.value.unwrap_or_default();
            records.push(Record::decode(value).map_err(|error| record_error(error.to_string()))?);
        }
    }
    Ok(Some(records))
}

/// Whether this node may format its directories automatically: it is a controller and its config names no other
/// controller. Otherwise, formatting could create a second cluster.
pub fn may_format_itself(config: &BrokerConfig) -> bool {
    let is_self = |id: &NodeId| *id == config.node_id;
    let voters = &config.quorum.voters;
    let bootstrap = &config.quorum.bootstrap_servers;
    config.roles.controller
        && voters.iter().all(|voter| is_self(&voter.id))
        && (!voters.is_empty()
            || bootstrap.len() <= 1
                && bootstrap.iter().all(|at| is_local_controller_address(config, at)))
}

/// Whether an address is one of this node's controller listeners.
fn is_local_controller_address(config: &BrokerConfig, at: &HostPort) -> bool {
    let listeners = &config.listeners;
    let local = listeners.controller().chain(&listeners.advertised_controller);
    let local: Vec<&Listener> = local.filter(|listener| listener.port == at.port).collect();
    let host_matches = local.iter().any(|listener| listener.host.as_ref() == Some(&at.host));
    // Binding succeeds only for addresses of this machine.
    host_matches || !local.is_empty() && UdpSocket::bind((at.host.as_str(), 0)).is_ok()
}

/// A random UUID that Kafka accepts as a cluster, directory or incarnation id.
pub fn random_uuid() -> Uuid {
    loop {
        if let Some(uuid) = Uuid::from_random(ottla_sys::random_bytes()) {
            return uuid;
        }
    }
}

/// Parses `--initial-controllers`: `id@host:port:directory-id,...`.
///
/// # Errors
/// Fails if an entry is malformed or has a reserved directory id; the message quotes the entry.
pub fn parse_voters(text: &str, config: &BrokerConfig) -> Result<VoterSet, String> {
    let listener = config.listeners.controller_names.first().cloned().unwrap_or_default();
    let voters = text.split(',').map(|entry| {
        let malformed = || format!("{entry:?} is not in the format id@host:port:directory-id");
        let (id, rest) = entry.trim().split_once('@').ok_or_else(malformed)?;
        let (address, directory) = rest.rsplit_once(':').ok_or_else(malformed)?;
        let address = ottla_config::host_port(address).ok_or_else(malformed)?;
        let id = id.parse().ok().and_then(NodeId::from_wire).ok_or_else(malformed)?;
        let directory: Uuid = directory.parse().map_err(|_| malformed())?;
        if directory.is_reserved() {
            return Err(format!(
                "{entry:?} has a reserved directory id; generate one with `ottla storage random-uuid`"
            ));
        }
        let endpoint = Endpoint { name: listener.clone(), host: address.host, port: address.port };
        Ok(Voter::new(ReplicaKey::new(id, DirectoryId(directory)), vec![endpoint]))
    });
    voters.collect::<Result<Vec<_>, String>>()?.into_iter().try_fold(
        VoterSet::default(),
        |set, voter| {
            let node = voter.key.node;
            set.with(voter).ok_or_else(|| {
                format!("node {node} is listed more than once in the initial controllers")
            })
        },
    )
}

/// Reads the `meta.properties` of every log directory. A running node's directories are locked, which is reported as an
/// error.
pub fn read_meta_properties(
    config: &BrokerConfig,
) -> Vec<(String, Result<Option<MetaProperties>, String>)> {
    let storage = Arc::new(FsStorage::default());
    let lock = |path: &String| {
        if !Path::new(path).exists() {
            return Err("does not exist".to_owned());
        }
        LockedDirectory::lock(storage.clone(), Path::new(path)).map_err(|error| error.to_string())
    };
    let locked = Vec::from_iter(config.dirs.log_dirs.iter().map(lock));

    let paths = paths_of(locked.iter().flatten());
    let read = |directory: LockedDirectory<FsStorage>| -> Result<_, StorageError> {
        let directory = directory.replay(&paths)?;
        check_migrated(config, &[(directory.path(), directory.meta())])?;
        Ok(directory.meta().cloned())
    };

    let found =
        locked.into_iter().map(|directory| read(directory?).map_err(|error| error.to_string()));
    config.dirs.log_dirs.iter().cloned().zip(found).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_sizes_follow_the_process_limits() {
        assert_eq!(cache_sizes(Some(1024), None), (64, 1024));
        assert_eq!(cache_sizes(Some(100_000), Some(262_144)), (1562, 4096));
        assert_eq!(cache_sizes(None, Some(1 << 20)), (4096, 6144));
    }
}
