//! A node's metadata: starts its quorum and controller, and applies committed metadata.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ottla_config::{BrokerConfig, FailureDetectionConfig, Layers};
use ottla_log::{LogConfig, Reserve};
use ottla_metadata::controller::{Controller, ControllerConfig, SnapshotTrigger, TokenRules};
use ottla_metadata::{Bootstrap, ClusterImage, ConfigKind, ConfigResource, ImageDelta, TokenKey};
use ottla_metadata_service::publisher::Publisher;
use ottla_metadata_service::quorum::{
    self, ControllerHandle, ControllerRole, MetadataDisk, ObserverArgs, QuorumHandle, QuorumThread,
    Retention,
};
use ottla_net::BoundListener;
use ottla_node_context::{Clock, ControllerView, NodeContext, SharedImage};
use ottla_partitions::OpenedDirectory;
use ottla_quorum::{
    ControlState, DiskContents, Now, OpenError, Quorum, QuorumConfig, QuorumState, ReplicaKey,
    Voter, VoterSet,
};
use ottla_sys::essential;
use ottla_types::{LeaderEpoch, Offset};
use tokio::task::JoinHandle;

use super::{StartError, apply_connection_limits, apply_security};
use crate::config_rules::NodeConfigRules;
use crate::parts::NodeParts;
use crate::storage::{self, StorageError};

/// The opened metadata log, and this node's role in the quorum.
pub(super) struct OpenedMetadata {
    disk: MetadataDisk,
    replica_key: ReplicaKey,
    role: QuorumRole,
}

enum QuorumRole {
    /// A controller, which may vote.
    Member {
        role: ControllerRole,
        config: Box<QuorumConfig>,
        controller: Box<Controller>,
        bootstrap: Option<Bootstrap>,
    },
    /// A broker without the controller role, which only follows the log.
    Observer { control: ControlState, epoch: LeaderEpoch },
}

/// Opens the metadata directory, and resumes the quorum or prepares to follow it.
pub(super) fn open_metadata(
    config: &BrokerConfig,
    bound: &[BoundListener],
    directories: &[OpenedDirectory],
    cluster_id: &str,
    layers: &Layers,
    clock: Clock,
) -> Result<OpenedMetadata, StartError> {
    let root = Path::new(&config.dirs.metadata_log_dir);
    let directory = directories.iter().find(|directory| directory.log.path() == root);
    let directory = directory.expect("a node does not start without its metadata log directory");
    crate::file_permissions::restrict_metadata_files(root);

    let id = directory.log.meta().and_then(|meta| meta.directory_id);
    let replica_key = ReplicaKey::new(config.node_id, id.unwrap_or_default());

    let now = clock.mono_and_wall();
    let snapshots = &config.controller;
    let retention = Retention { bytes: snapshots.retention_bytes, age: snapshots.retention_age };
    let open_disk = || {
        let trigger =
            SnapshotTrigger::new(snapshots.snapshot_bytes, snapshots.snapshot_interval, now.mono);
        let clean = directory.clean_marker.is_some();
        MetadataDisk::open(
            &directory.log,
            clean,
            config.roles.controller,
            metadata_log_config(config),
            now,
            trigger,
            retention,
        )
    };
    let (disk, contents) = open_disk()?;

    if !config.roles.controller {
        let epoch = match &contents.quorum_state {
            Some(text) => QuorumState::parse(text).map_err(OpenError::from)?.epoch,
            None => LeaderEpoch::ZERO,
        };
        let role = QuorumRole::Observer { control: contents.control, epoch };
        return Ok(OpenedMetadata { disk, replica_key, role });
    }

    let quorum_config = quorum_config(config, bound, cluster_id, replica_key);
    let (disk, contents) = match disk.set_aside_observer_log(&contents, &quorum_config)? {
        Some(disk) => (disk, contents),
        // The log dated from when this node was only a broker, and has been renamed. Open the directory without it.
        None => open_disk()?,
    };
    let role = open_controller_role(root, quorum_config.clone(), &contents, now)?;
    if matches!(&role, ControllerRole::Raft(quorum) if quorum.has_adopted_directory()) {
        tracing::info!("taking over a metadata log written by Kafka or by `ottla quorum recover`");
    }

    let controller = new_controller(config, cluster_id, layers);
    let bootstrap = Some(read_bootstrap_or_default(root, config)?);
    let role = QuorumRole::Member { role, config: Box::new(quorum_config), controller, bootstrap };
    Ok(OpenedMetadata { disk, replica_key, role })
}

fn metadata_log_config(config: &BrokerConfig) -> LogConfig {
    LogConfig {
        segment_bytes: config.controller.segment_bytes.into(),
        segment_age_max: config.controller.segment_age,
        retention: None,
        retention_bytes: None,
        max_message_bytes: u32::MAX,
        ..LogConfig::default()
    }
}

fn new_controller(config: &BrokerConfig, cluster_id: &str, layers: &Layers) -> Box<Controller> {
    let rules = Box::new(NodeConfigRules::new(layers.clone()));
    let mut controller = Box::new(Controller::new(controller_config(config, cluster_id), rules));
    controller.set_static_voters(static_voters(config).keys().map(|key| key.node).collect());
    if FailureDetectionConfig::read(layers.texts()).detects_crashes {
        controller.enable_crash_detection(&config.listeners.inter_broker);
    }
    controller
}

fn read_bootstrap_or_default(root: &Path, config: &BrokerConfig) -> Result<Bootstrap, StartError> {
    if let Some(bootstrap) = storage::read_bootstrap(root)? {
        return Ok(bootstrap);
    }

    // As in Kafka, a directory without bootstrap records gets the default feature levels.
    let is_dynamic = config.quorum.voters.is_empty();
    Ok(Bootstrap::new(None, &Default::default(), is_dynamic).map_err(StorageError::from)?)
}

/// Decides from a controller's files whether it resumes Raft or starts as a standby. Changes no file.
pub(crate) fn open_controller_role(
    root: &Path,
    config: QuorumConfig,
    contents: &DiskContents,
    now: Now,
) -> Result<ControllerRole, StartError> {
    let quorum = Quorum::open(config, contents, now);
    if quorum::starts_as_standby(root, contents, quorum.as_ref().err())? {
        contents.export_raft()?;
        return Ok(ControllerRole::Standby(contents.control.clone()));
    }
    Ok(ControllerRole::Raft(Box::new(quorum?)))
}

/// Starts the thread that runs the quorum.
pub(super) fn start_quorum(
    node: &Arc<NodeContext>,
    controllers: &Arc<ControllerView>,
    opened: OpenedMetadata,
    publisher: &Publisher,
) -> std::io::Result<(QuorumHandle, Option<ControllerHandle>, QuorumThread)> {
    let node = node.clone();
    let controllers = controllers.clone();
    let publisher = publisher.clone();
    let OpenedMetadata { disk, replica_key, role } = opened;

    match role {
        QuorumRole::Member { role, config, controller, bootstrap } => {
            let (handle, controller, thread) = quorum::start(quorum::QuorumArgs {
                role,
                config: *config,
                controller: Some(*controller),
                disk,
                bootstrap,
                node,
                controllers,
                publisher,
            })?;
            Ok((handle, Some(controller), thread))
        }
        QuorumRole::Observer { control, epoch } => {
            let static_voters = static_voters(&node.config.load());
            let start = ObserverArgs {
                replica_key,
                disk,
                control,
                epoch,
                static_voters,
                node,
                controllers,
                publisher,
            };
            let (handle, thread) = quorum::start_observer(start)?;
            Ok((handle, None, thread))
        }
    }
}

fn static_voters(config: &BrokerConfig) -> VoterSet {
    let voters = config.quorum.voters.iter();
    VoterSet::new(voters.map(|voter| Voter::new(ReplicaKey::of_node(voter.id), Vec::new())))
}

pub(crate) fn quorum_config(
    config: &BrokerConfig,
    bound: &[BoundListener],
    cluster_id: &str,
    replica_key: ReplicaKey,
) -> QuorumConfig {
    let voters = static_voters(config);
    let seed = u64::from_be_bytes(ottla_sys::random_bytes());
    let mut quorum = QuorumConfig::new(cluster_id, replica_key, voters, seed);
    quorum.endpoints = storage::controller_endpoints(config);
    for endpoint in &mut quorum.endpoints {
        let listener = bound.iter().find(|bound| bound.name() == endpoint.name);
        if let (0, Some(listener)) = (endpoint.port, listener) {
            endpoint.port = listener.address().port();
        }
    }
    quorum.fetch_timeout = config.quorum.fetch_timeout;
    quorum.election_timeout = config.quorum.election_timeout;
    quorum.logger = Some(Arc::new(quorum::TracingRaftLogger));
    quorum
}

fn controller_config(config: &BrokerConfig, cluster_id: &str) -> ControllerConfig {
    let seed = [(); 4].map(|()| u64::from_be_bytes(ottla_sys::random_bytes()));
    let mut controller = ControllerConfig::new(config.node_id, cluster_id, seed);
    controller.session_timeout = config.lifecycle.session_timeout;
    controller.idle_interval = config.controller.idle_interval;
    controller.balance_interval = config.controller.leader_rebalance_interval;
    controller.unclean_interval = config.controller.unclean_election_interval;
    controller.default_partitions = config.topics.partitions;
    controller.default_replication_factor =
        i16::try_from(config.topics.replication_factor).unwrap_or(i16::MAX);
    controller.delete_topics_enabled = config.topics.delete_enabled;
    controller.tokens = config.security.tokens.as_ref().map(|tokens| TokenRules {
        key: TokenKey::new(&tokens.secret),
        max_lifetime: tokens.lifetime_max,
        renew_period: tokens.expiry,
        check_interval: tokens.check_interval,
    });
    controller
}

/// Applies a new image to configs, ACLs, partitions and coordinators, then publishes it to the request handlers.
///
/// A broker applies no image to its partitions until one contains this process's registration, because older images may
/// show it as the leader of partitions that it no longer leads. `last` is the last image that was applied to the
/// partitions. Returns whether `image` was applied to them.
pub(super) fn apply_image(parts: &NodeParts, last: &ClusterImage, image: &SharedImage) -> bool {
    let node = &parts.node;
    let mut delta = ImageDelta::between(last, image);
    parts.replicas.directories.add_retries(&mut delta, image);
    parts.replicas.defer_stuck_partitions(&mut delta, image);

    let registered = image.is_registered(node.id(), node.identity.incarnation);
    let applies_to_partitions = !node.is_broker() || last.end() > Offset::ZERO || registered;
    if applies_to_partitions {
        parts.telemetry.record_elections(last.elections(), image.elections());
    }

    let previous = node.image.load();
    // As in Kafka, rewriting a config with the same value reloads its files and config provider values (KAFKA-14136).
    let own_configs_written = [node.id().to_string(), String::new()].into_iter().any(|name| {
        image.is_config_written_since(&previous, &ConfigResource::new(ConfigKind::Broker, name))
    });

    // Skip images from before the bootstrap records: they have no topics, so every partition on disk would look stray.
    if (own_configs_written || !delta.is_empty()) && image.metadata_version().is_some() {
        // Configs and ACLs are applied from every image, even one that is not applied to partitions. Their delta must
        // therefore start at the previous image rather than at `last`, or it would miss removals.
        let skipped = previous.metadata_version().is_some() && previous.end() != last.end();
        let since_previous = skipped.then(|| ImageDelta::between(&previous, image));
        let settings = since_previous.as_ref().unwrap_or(&delta);
        apply_configs(parts, settings, image, own_configs_written);
        parts.authorization.apply(settings);

        if applies_to_partitions && node.is_broker() {
            parts.schemas.apply(&delta, image);
            parts.replicas.apply_metadata(&delta, image);
            parts.coordinators.apply(&delta, image);
        }
    }

    node.image.store(image.clone());
    applies_to_partitions
}

/// Starts the task that retries opening or recovering partitions after a resource shortage.
pub(super) fn spawn_partition_retries(parts: &NodeParts, publisher: Publisher) -> JoinHandle<()> {
    let directories = parts.replicas.directories.clone();
    tokio::spawn(essential::task("partition retries", async move {
        loop {
            directories.wait_for_due_retries().await;
            publisher.republish();
        }
    }))
}

/// Starts the task that maintains the reserved space of a dedicated metadata log directory.
pub(super) fn spawn_reserved_space_task(directory: &OpenedDirectory) -> JoinHandle<()> {
    let reserve = directory.log.reserve().clone();
    let dir = directory.log.path().display().to_string();
    tokio::spawn(essential::task("metadata disk reserve", async move {
        let mut action: fn(&Reserve<_>) -> _ = Reserve::allocate_at_startup;
        let mut was_full = false;
        loop {
            let task_reserve = reserve.clone();
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || action(&task_reserve)).await
            {
                return tracing::error!(dir, %error, "failed to reserve space for the metadata log");
            }
            match (std::mem::replace(&mut was_full, reserve.is_disk_full()), was_full) {
                (false, true) => tracing::error!(
                    dir,
                    "the disk is full or its quota is exceeded, and the metadata log is using its reserved \
                     space: enlarge the disk or remove other files from it"
                ),
                (true, false) => tracing::info!(dir, "disk space is available again"),
                _ => {}
            }
            action = |reserve| reserve.replenish().map(drop);
            tokio::time::sleep(RESERVE_CHECK_INTERVAL).await;
        }
    }))
}

const RESERVE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Applies changed configs and quotas. `own_configs_written` is set if this node's dynamic configs or the cluster-wide
/// defaults were written, even with unchanged values.
fn apply_configs(
    parts: &NodeParts,
    delta: &ImageDelta,
    image: &ClusterImage,
    own_configs_written: bool,
) {
    if !delta.quotas.is_empty() {
        parts.quotas.apply(image);
        apply_connection_limits(parts);
    }
    if own_configs_written {
        apply_own_configs(parts, image);
    }
    parts.replicas.apply_configs(delta, image, own_configs_written);
}

fn apply_own_configs(parts: &NodeParts, image: &ClusterImage) {
    let node = &parts.node;
    let [broker, cluster_defaults] = image.broker_config_layers(node.id());
    let (layers, ignored) = node.layers.load().with_dynamic(&cluster_defaults, &broker);
    for error in ignored {
        tracing::warn!(%error, "ignoring an invalid dynamic config");
    }

    match layers.config() {
        Ok(config) => {
            parts.replicas.directories.set_cordoned(&config.dirs.cordoned_log_dirs);
            let threads = ottla_config::ThreadConfig::read(layers.texts());
            parts.replicas.directories.set_io_threads(threads.io_threads);

            let previous = node.config.swap(Arc::new(config));
            if let Some(controller) = &parts.controller {
                controller.set_config_rules(Box::new(NodeConfigRules::new(layers.clone())));
            }
            node.layers.store(Arc::new(layers));

            apply_security(parts);
            if previous.network != node.config.load().network {
                apply_connection_limits(parts);
            }
        }
        Err(errors) => {
            for error in errors {
                tracing::error!(%error, "the dynamic configs are inconsistent and were not applied");
            }
        }
    }
}
