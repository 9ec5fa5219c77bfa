//! Offline repair of a quorum that has lost its majority: chooses the newest copy of the metadata, and makes one node
//! the only voter. `docs/decisions/quorum-recovery.md` explains why the result is safe.

use std::path::{Path, PathBuf};

use ottla_config::{BrokerConfig, HostPort, Loaded};
use ottla_log::{FsStorage, LogDirectory};
use ottla_metadata::RecoveryElection;
use ottla_metadata_service::quorum::{self, ControllerReport, MetadataCopy, MetadataDiskError};
use ottla_node_context::{ListenerSecurityError, OutgoingSecurity};
use ottla_quorum::{OpenError, ReplicaKey, SnapshotId, StateFile, Voter, is_recovery_between};
use ottla_types::{ErrorOrigin, LeaderEpoch, NodeId, WallTime};

use super::StorageError;
use super::check::read_meta;

/// Why a quorum cannot be repaired as requested.
#[expect(missing_docs, reason = "the error messages document the variants")]
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Security(#[from] ListenerSecurityError),
    #[error(transparent)]
    Metadata(#[from] MetadataDiskError),
    #[error(transparent)]
    Quorum(#[from] OpenError),
    #[error("cannot recover from {}", .0.display())]
    Source(PathBuf, #[source] Box<Self>),
    #[error("it has no meta.properties; specify the directory that contains __cluster_metadata-0")]
    NotADirectoryCopy,
    #[error("it belongs to another cluster, {0}")]
    OtherCluster(String),
    #[error(
        "a replacement of the metadata log was interrupted; repeat that command without --dry-run to complete it"
    )]
    Interrupted,
    #[error(
        "no metadata was found; pass a copy of another node's metadata log directory with --from"
    )]
    NoMetadata,
    #[error("it has no metadata; copy __cluster_metadata-0 and any ottla-quorum.* files too")]
    EmptyCopy,
    #[error("the metadata histories differ: {newest} lacks committed changes of {other}")]
    Diverged { newest: String, other: String },
    #[error(
        "it predates the recovered quorum that this node has run, whose epochs would be reused"
    )]
    PredatesRecovery,
    #[error("the quorum has no leader epochs left for another recovery")]
    EpochOverflow,
    #[error(
        "no controller in controller.quorum.bootstrap.servers belongs to a quorum that was recovered without this node"
    )]
    NotSuperseded,
}

/// One node's copy of the metadata, including its write-ahead log.
#[derive(Debug)]
#[non_exhaustive]
pub struct RecoverySource {
    /// The metadata log directory.
    pub path: PathBuf,
    /// The node that wrote it.
    pub node: NodeId,
    /// Its contents.
    pub copy: MetadataCopy,
}

impl RecoverySource {
    /// The end of this copy in the lost quorum's log.
    pub fn end(&self) -> SnapshotId {
        self.copy.recovered_from().map_or_else(|| self.copy.end(), SnapshotId::without_gaps)
    }

    fn has_metadata(&self) -> bool {
        self.copy.image.stable().metadata_version().is_some()
    }

    fn describe(&self) -> String {
        let SnapshotId { end, epoch } = self.end();
        let path = self.path.display();
        let topics = self.copy.image.stable().topics().len();
        format!("{path} (node {}, epoch {epoch}, end offset {end}, topics: {topics})", self.node)
    }
}

/// The copies that a recovery can choose from.
#[derive(Debug)]
#[non_exhaustive]
pub struct RecoveryPlan {
    /// The copy with the highest epoch, and among those the highest offset.
    pub newest: RecoverySource,
    /// The other copies, newest first.
    pub others: Vec<RecoverySource>,
    /// The parts of copies that could not be read, each with its cause if there is one.
    pub skipped: Vec<(String, Option<RecoveryError>)>,
    /// Whether this node already holds the result of recovering from the newest copy.
    pub is_done: bool,
}

impl RecoveryPlan {
    /// If the recovery is done, how it elects leaders; `None` also if no partition is replicated.
    pub fn applied_election(&self) -> Option<RecoveryElection> {
        if !self.is_done {
            return None;
        }

        let topics = self.newest.copy.image.topics().values();
        let partitions = topics.flat_map(|topic| topic.partitions.values());
        let replicated = partitions.filter(|state| state.replicas.len() > 1);
        let has_candidates =
            replicated.map(|state| !state.isr.is_empty() || !state.elr.is_empty()).max()?;
        Some(if has_candidates {
            RecoveryElection::RecordedIsr
        } else {
            RecoveryElection::LongestLog
        })
    }

    /// The controller addresses in the copies. A static quorum's log has no voter set, but it has registrations.
    fn recorded_controllers(&self, listener: Option<&String>) -> Vec<HostPort> {
        let mut addresses = Vec::new();
        for RecoverySource { copy, .. } in std::iter::once(&self.newest).chain(&self.others) {
            let voters = copy.contents.control.voters.iter().flat_map(|voters| voters.iter());
            let endpoints = voters.filter_map(|voter| voter.endpoints.first());
            addresses.extend(endpoints.map(|it| HostPort::new(it.host.clone(), it.port)));
            let registered = copy.image.controllers().values().flat_map(|it| &it.listeners);
            let registered = registered.filter(|it| Some(&it.name) == listener);
            addresses.extend(registered.map(|it| HostPort::new(it.host.clone(), it.port)));
        }
        addresses
    }
}

/// The locked directories of a stopped node.
#[derive(Debug)]
pub struct StoppedNode<'a> {
    config: &'a BrokerConfig,
    root: LogDirectory<FsStorage>,
    cluster_id: String,
}

impl<'a> StoppedNode<'a> {
    /// Locks the metadata log directory and, except in a dry run, completes an interrupted repair.
    ///
    /// # Errors
    /// The directory is in use, is not formatted, or belongs to another node.
    pub fn lock(config: &'a BrokerConfig, dry_run: bool) -> Result<Self, RecoveryError> {
        let path = Path::new(&config.dirs.metadata_log_dir);
        // Check first, because locking would create a mistyped directory.
        let meta = read_meta(path).map_err(StorageError::from)?;
        let cluster_id = super::check_identities(config, &[(path, meta.as_ref())])?;
        let root = LogDirectory::open(Default::default(), path).map_err(StorageError::from)?;
        if dry_run && quorum::has_pending_replacement(path)? {
            return Err(RecoveryError::Interrupted);
        }
        quorum::finish_pending_replacement(&root)?;
        Ok(Self { config, root, cluster_id })
    }

    /// The cluster id.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// Compares the copies in the directories `others` and, unless `ignore_local` is set, this node's metadata.
    ///
    /// # Errors
    /// One of `others` is unusable, the copies contradict each other, or there is no metadata. This node's own copy
    /// may be corrupt if there is another.
    pub fn plan_recovery(
        &self,
        others: &[PathBuf],
        ignore_local: bool,
    ) -> Result<RecoveryPlan, RecoveryError> {
        let mut sources = Vec::new();
        let mut skipped = Vec::new();
        // The last epoch of the local metadata, if it is ignored. No copy may predate a recovery that it has seen.
        let mut ignored_epoch = LeaderEpoch::ZERO;
        let local = "this node's own metadata".to_owned();

        quorum::check_not_superseded(self.root.path())?;
        match self.read_source(self.root.path(), &mut skipped) {
            Err(error) if ignore_local || (!others.is_empty() && is_corruption(&error)) => {
                skipped.push((local, Some(error)));
            }
            Ok(own) if ignore_local => {
                ignored_epoch = own.end().epoch;
                skipped.push((format!("{local} in {}", own.describe()), None));
            }
            Ok(own) if own.has_metadata() => sources.push(own),
            Ok(_) => {}
            Err(error) => return Err(error),
        }

        for path in others {
            let in_source =
                |error: RecoveryError| RecoveryError::Source(path.clone(), error.into());
            let source = self.read_source(path, &mut skipped).map_err(in_source)?;
            if is_recovery_between(source.end().epoch, ignored_epoch) {
                return Err(in_source(RecoveryError::PredatesRecovery));
            }
            if !source.has_metadata() {
                return Err(in_source(RecoveryError::EmptyCopy));
            }
            sources.push(source);
        }

        // The sort is stable, so this node's own copy wins a tie.
        sources.sort_by_key(|source| {
            std::cmp::Reverse((source.end().epoch, source.end().without_gaps().end))
        });
        let mut sources = sources.into_iter();
        let newest = sources.next().ok_or(RecoveryError::NoMetadata)?;

        // Controllers that ran from wiped or restored disks can have the highest epoch without the newest metadata.
        let diverges = |other: &&RecoverySource| {
            other.copy.recovered_from().is_none() && newest.copy.lacks_log_of(&other.copy)
        };
        if let Some(other) = sources.as_slice().iter().find(diverges) {
            return Err(RecoveryError::Diverged {
                newest: newest.describe(),
                other: other.describe(),
            });
        }

        let is_done = newest.path == self.root.path() && newest.copy.recovered_from().is_some();
        Ok(RecoveryPlan { newest, others: sources.collect(), skipped, is_done })
    }

    /// Makes this node the only voter, with the plan's newest metadata. Returns the backup of its previous files.
    ///
    /// # Errors
    /// Fails on an I/O error; the call can then be repeated.
    pub fn recover(
        mut self,
        plan: &RecoveryPlan,
        election: RecoveryElection,
        now: WallTime,
    ) -> Result<PathBuf, RecoveryError> {
        let copy = &plan.newest.copy;
        let branch = now.as_millis().unsigned_abs() / 10;
        let id = copy.end().after_recovery_on_branch(branch).ok_or(RecoveryError::EpochOverflow)?;
        let image = copy
            .image
            .for_recovered_quorum(id.end, id.epoch, election)
            .map_err(MetadataDiskError::from)?;
        let directory =
            super::ensure_directory_ids(self.config, std::slice::from_mut(&mut self.root))?;
        let key = ReplicaKey::new(self.config.node_id, directory);
        let voter = Voter::new(key, super::controller_endpoints(self.config));
        Ok(quorum::install_recovered_metadata(&self.root, &image, voter, now)?)
    }

    /// Whether this node has metadata to set aside before it can join the recovered quorum.
    ///
    /// # Errors
    /// Nothing proves that a recovery has replaced this node's quorum, so it may be a voter that must keep its log.
    pub fn needs_rejoin(&self, running: &[ControllerReport]) -> Result<bool, RecoveryError> {
        match quorum::check_not_superseded(self.root.path()) {
            Err(MetadataDiskError::Superseded) => return Ok(true),
            checked => checked?,
        }
        let MetadataCopy { contents, image, .. } = MetadataCopy::read(self.root.path())?;
        if contents.state.is_none()
            && contents.snapshot.is_none()
            && contents.log.last_epoch.is_none()
        {
            return Ok(false);
        }
        // The term counts too: a voter of the recovered quorum may have lost only its metadata log.
        let state =
            contents.state.as_ref().map(StateFile::decode).transpose().map_err(OpenError::from)?;
        let term = state.map_or(0, |state| u32::try_from(state.term).unwrap_or(u32::MAX));
        let epoch = image.epoch().max(LeaderEpoch(term));
        let is_superseded = running.iter().any(|it| is_recovery_between(epoch, it.epoch));
        is_superseded.then_some(true).ok_or(RecoveryError::NotSuperseded)
    }

    /// Sets this node's metadata aside, and returns where it is now. Call [`Self::needs_rejoin`] first.
    ///
    /// # Errors
    /// Fails on an I/O error; the call can then be repeated.
    pub fn rejoin(self) -> Result<PathBuf, RecoveryError> {
        Ok(quorum::set_metadata_aside(&self.root)?)
    }

    /// Reads the metadata copy in `path`. Adds the parts of it that are unreadable to `skipped`.
    fn read_source(
        &self,
        path: &Path,
        skipped: &mut Vec<(String, Option<RecoveryError>)>,
    ) -> Result<RecoverySource, RecoveryError> {
        let meta =
            read_meta(path).map_err(StorageError::from)?.ok_or(RecoveryError::NotADirectoryCopy)?;
        if meta.cluster_id != self.cluster_id {
            return Err(RecoveryError::OtherCluster(meta.cluster_id));
        }
        if quorum::has_pending_replacement(path)? {
            return Err(RecoveryError::Interrupted);
        }
        quorum::check_not_superseded(path)?;

        let mut copy = MetadataCopy::read(path)?;
        if copy.has_unreadable_tail {
            let path = path.display();
            let end = copy.image.end();
            skipped.push((
                format!("the torn or corrupt metadata log in {path} from offset {end}"),
                None,
            ));
        }

        // The inner error leaves the copy unchanged, so it is still usable without the write-ahead log.
        match copy.apply_write_ahead_log()? {
            Ok(()) => {}
            Err(error) if error.blame() == ErrorOrigin::Disk => {
                skipped.push((
                    format!("the write-ahead log in {}", path.display()),
                    Some(error.into()),
                ));
            }
            Err(error) => return Err(error.into()),
        }

        Ok(RecoverySource { path: path.to_owned(), node: meta.node_id, copy })
    }
}

fn is_corruption(error: &RecoveryError) -> bool {
    matches!(
        error,
        RecoveryError::Metadata(
            MetadataDiskError::Snapshot { .. } | MetadataDiskError::Batch { .. }
        )
    )
}

/// Asks the other controllers about their quorum: those in a stopped node's config, and those that the copies of `plan`
/// record, because the config may already have been edited. Returns what [`quorum::probe_controllers`] does.
///
/// # Errors
/// The security settings of the controller listener are unusable.
pub async fn find_running_controllers(
    loaded: &Loaded,
    cluster_id: &str,
    plan: Option<&RecoveryPlan>,
) -> Result<(Vec<ControllerReport>, Vec<String>), RecoveryError> {
    let config = &loaded.config;
    let voters = config.quorum.voters.iter().map(|voter| &voter.address);
    let configured = voters.chain(&config.quorum.bootstrap_servers);
    let listener = config.listeners.controller_names.first();
    let mut others = plan.map(|plan| plan.recorded_controllers(listener)).unwrap_or_default();
    others.extend(configured.cloned());
    others.sort_by_cached_key(ToString::to_string);
    others.dedup();
    others.retain(|at| !super::is_local_controller_address(config, at));
    if others.is_empty() {
        return Ok((Vec::new(), Vec::new()));
    }
    let security = OutgoingSecurity::for_controllers(config, &loaded.settings.texts())?;
    Ok(quorum::probe_controllers(others, cluster_id, &security).await)
}
