//! A node: assembles all components, starts them in order, and stops them in reverse order.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ottla_config::{BrokerConfig, Layers, Loaded, Lookup, NoLookup};
use ottla_log::{FsStorage, LogDirectory};
use ottla_metadata_service::lifecycle::Lifecycle;
use ottla_metadata_service::publisher::{Publisher, PublisherThread};
use ottla_metadata_service::quorum::{MetadataDiskError, QuorumThread};
use ottla_net::{BindError, BoundListener, Server};
use ottla_node_context::{BrokerPhase, Clock, ListenerSecurityError, NodeContext, NodeIdentity};
use ottla_partitions::{HousekeepingTask, MoverThread, OpenedDirectory};
use ottla_sys::essential;
use ottla_telemetry::{self as telemetry, BoundHttpPort, HttpError, HttpServer};
use ottla_tiering::{OpenError as TieringError, RemoteStore};
use ottla_types::{BoxFuture, IncarnationId};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::log_levels::LogLevels;
use crate::parts::{NodeComponents, NodeParts};
use crate::schema_registry;
use crate::storage::{self, FormatOptions, FoundDirectories, StorageError};

mod assemble;
mod catch_up;
mod certificates;
mod console;
mod disk_calls;
mod dynamic_listeners;
mod format;
mod listeners;
mod metadata;
mod reconfigure;
mod runtimes;
mod security;

use dynamic_listeners::StaticListeners;
use runtimes::{ControlPlane, HangMonitorTask};
use security::NodeSecurity;

pub(crate) use certificates::Certificates;
pub use console::{ConsoleAccess, ConsoleRoutes};
pub(crate) use listeners::apply_connection_limits;
pub(crate) use metadata::{open_controller_role, quorum_config};
pub(crate) use reconfigure::{
    Destination, affects_listeners, apply_security, changed_keys, validate_security,
    wait_until_listener_may_open,
};

/// Options for starting a node.
#[derive(Clone)]
#[non_exhaustive]
pub struct StartOptions {
    /// The configuration, as returned by [`ottla_config::load`].
    pub loaded: Loaded,
    /// Format the log directories if all of them are empty and this node is the only voter.
    pub format: bool,
    /// The cluster id for formatting empty directories. Setting it also enables formatting for a node that is not the
    /// only voter: one in a static quorum, or a broker that joins an existing cluster.
    pub cluster_id: Option<String>,
    /// Explicit options for formatting empty directories, instead of deriving them from the configuration. The cluster
    /// id still comes from `cluster_id`.
    pub formatting: Option<FormatOptions>,
    /// If the HTTP listener's port is in use, warn instead of failing. Implied if `ottla.http.listener` is not set.
    pub http_optional: bool,
    /// This process's log levels, for the BROKER_LOGGER resource. If `None`, the resource is empty.
    pub log_levels: Option<Arc<dyn LogLevels>>,
    /// Resolves references to config providers in dynamic configs; by default none can be resolved.
    pub lookup: Arc<dyn Lookup + Send + Sync>,
    /// Adds a web console to the HTTP listener.
    pub console: Option<ConsoleRoutes>,
}

impl std::fmt::Debug for StartOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StartOptions")
            .field("loaded", &self.loaded)
            .field("format", &self.format)
            .field("cluster_id", &self.cluster_id)
            .field("formatting", &self.formatting)
            .field("http_optional", &self.http_optional)
            .finish_non_exhaustive()
    }
}

impl StartOptions {
    /// Default options, which require formatted directories.
    pub fn new(loaded: Loaded) -> Self {
        Self {
            loaded,
            format: false,
            cluster_id: None,
            formatting: None,
            http_optional: false,
            log_levels: None,
            lookup: Arc::new(NoLookup),
            console: None,
        }
    }
}

/// An error that prevents a node from starting.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A log directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The metadata directory cannot be used.
    #[error("failed to open the metadata log directory: {0}")]
    Metadata(String),
    /// The metadata quorum failed to open.
    #[error("failed to open the metadata quorum")]
    Quorum(#[from] ottla_quorum::OpenError),
    /// A listener failed to bind.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The metric naming rules file failed to load.
    #[error("failed to load ottla.metrics.rules file {path}")]
    MetricsRules {
        /// The file.
        path: String,
        /// The underlying error.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The HTTP listener failed to bind.
    #[error("failed to bind ottla.http.listener to {address}")]
    Http {
        /// The address.
        address: String,
        /// The operating system error.
        #[source]
        source: std::io::Error,
    },
    /// The schema registry's listener failed to bind.
    #[error("failed to bind ottla.schema.registry.listener to {address}")]
    SchemaRegistry {
        /// The address.
        address: String,
        /// The operating system error.
        #[source]
        source: std::io::Error,
    },
    /// A listener's TLS or SASL setup failed.
    #[error(transparent)]
    Protection(#[from] ListenerSecurityError),
    /// A security setting is invalid.
    #[error("{0}")]
    Security(String),
    /// The store for tiered storage cannot be used.
    #[error(transparent)]
    Tiering(#[from] TieringError),
    /// The operating system failed to spawn a thread.
    #[error("failed to spawn a thread")]
    Thread(#[from] std::io::Error),
    /// This release is too old or too new for the cluster.
    #[error(transparent)]
    Level(ottla_metadata::features::UnsupportedLevel),
}

impl From<HttpError> for StartError {
    fn from(error: HttpError) -> Self {
        match error {
            HttpError::Bind { address, source } => Self::Http { address, source },
            HttpError::Rules { path, source } => Self::MetricsRules { path, source },
            error @ HttpError::Credentials { .. } => Self::Security(error.to_string()),
        }
    }
}

impl From<MetadataDiskError> for StartError {
    fn from(error: MetadataDiskError) -> Self {
        if let MetadataDiskError::Level(level) = error {
            return Self::Level(level);
        }
        Self::Metadata(error.with_causes())
    }
}

/// Checks that a node would accept its configuration and the files that it names. Binds no port and writes nothing.
///
/// # Errors
/// The error that the start would fail with.
pub fn check_config(loaded: &Loaded, lookup: &dyn Lookup) -> Result<(), StartError> {
    load_config_files(loaded, lookup)?;
    schema_registry::read_config(loaded)?;
    Ok(BoundHttpPort::check_files(&loaded.config)?)
}

/// Every step of a start that can reject the configuration belongs here, so that [`check_config`] has it too.
fn load_config_files(
    loaded: &Loaded,
    lookup: &dyn Lookup,
) -> Result<(NodeSecurity, Option<RemoteStore>), StartError> {
    let texts = loaded.settings.texts();
    let security = NodeSecurity::load(&loaded.config, &texts)?;

    Ok((security, RemoteStore::open(&loaded.config, &texts, lookup)?))
}

/// Reads the node's identity from its log directories, and chooses a new incarnation id.
fn identify_node(
    config: &BrokerConfig,
    directories: &mut [LogDirectory<FsStorage>],
    requested_cluster_id: Option<&str>,
) -> Result<NodeIdentity, StorageError> {
    let (cluster_id, directory) =
        format::identify_directories(config, directories, requested_cluster_id)?;
    let incarnation = IncarnationId(storage::random_uuid());
    Ok(NodeIdentity { cluster_id, node_id: config.node_id, incarnation, directory })
}

/// A running node.
pub struct Node {
    parts: Arc<NodeParts>,
    server: Server,
    lifecycle: Option<Lifecycle>,
    publisher: PublisherThread,
    quorum: QuorumThread,
    housekeeping: HousekeepingTask,
    mover: MoverThread,
    http: Option<HttpServer>,
    /// Background tasks that shutdown aborts, such as those that report this node's state to the controller.
    tasks: Vec<JoinHandle<()>>,
    /// Only a broker has one. Unlike `tasks`, it runs until the connections are closed.
    hang_monitor: Option<HangMonitorTask>,
    /// Holds the lock on a dedicated metadata log directory.
    _metadata_directory: Option<OpenedDirectory>,
    _control_plane: ControlPlane,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("addresses", &self.addresses()).finish_non_exhaustive()
    }
}

impl Node {
    /// Starts a node. Its listeners are bound when this returns, and it serves clients once it is [ready](Node::ready).
    /// Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// Fails if the node cannot start; nothing is left running.
    pub async fn start(options: StartOptions) -> Result<Self, StartError> {
        Self::start_components(options)
    }

    /// Not `async`, so that it is compiled here instead of in each crate that starts a node.
    fn start_components(options: StartOptions) -> Result<Self, StartError> {
        let clock = Clock::start();
        let FoundDirectories { mut usable, mut failed } =
            storage::find_directories(&options.loaded.config)?;
        let (security, remote_store) = load_config_files(&options.loaded, &*options.lookup)?;
        let NodeSecurity { outgoing, authentication, authorization, certificates } = security;
        let registry = schema_registry::bind(&options.loaded)?;
        let Loaded { settings, config, .. } = options.loaded;
        let control_plane = ControlPlane::start()?;

        // Ports are bound before anything is written, so that a second node with the same configuration fails early.
        let listeners = listeners::bind(&config, &certificates, &control_plane)?;
        // Kafka config files set no HTTP port, so two brokers on one machine would collide on the default port.
        let optional = options.http_optional || !settings.contains(certificates::HTTP_LISTENER);
        let http =
            BoundHttpPort::bind(&config, certificates::http_certificate(&certificates), optional)?;

        let requested_id = options.cluster_id.as_deref();
        let is_format_requested =
            options.format || requested_id.is_some() || options.formatting.is_some();
        if is_format_requested && failed.is_empty() {
            format::format_if_new(&config, &mut usable, requested_id, options.formatting, clock)?;
        }
        let identity = identify_node(&config, &mut usable, requested_id)?;

        let layers = Layers::new(settings.texts());
        let directories = format::take_clean_shutdown_markers(&config, usable, &mut failed)?;
        let cluster = &identity.cluster_id;
        let metadata =
            metadata::open_metadata(&config, &listeners, &directories, cluster, &layers, clock)
                .inspect_err(|error| format::restore_clean_shutdown_markers(&directories, error))?;
        let (data, metadata_directory) =
            format::sort_by_log_dirs_order(&config, directories, failed);

        let node = Arc::new(NodeContext::new(clock, identity, layers, config, outgoing));
        let publisher = Publisher::default();
        let (parts, quorum) = assemble::assemble(assemble::AssemblyInputs {
            node,
            control_plane: &control_plane,
            listeners: &listeners,
            directories: data,
            metadata,
            publisher: &publisher,
            log_levels: options.log_levels,
            lookup: options.lookup,
            authentication,
            authorization,
            certificates,
            remote_store,
        })?;

        // Capture the static listeners now, because the publisher applies dynamic configs once it starts.
        let static_listeners = StaticListeners::capture(&parts);
        let publisher_thread = Self::start_publisher(&parts, &publisher)?;

        let (server, lifecycle, mut tasks) =
            Self::serve(&parts, &control_plane, listeners, static_listeners);
        tasks.extend(Self::spawn_maintenance_tasks(&parts, publisher));
        tasks.extend(metadata_directory.as_ref().map(metadata::spawn_reserved_space_task));
        let hang_monitor = parts.node.is_broker().then(|| {
            control_plane.spawn_hang_monitor(parts.replicas.clone(), parts.connections.clone())
        });

        let http = Self::start_telemetry(&parts, http, options.console, &mut tasks);
        if let Some(listener) = registry {
            schema_registry::serve(&parts, listener)?;
        }
        let housekeeping = parts.replicas.start_housekeeping();
        let mover = MoverThread::start(parts.node.clone(), parts.replicas.directories.clone())?;

        Ok(Self {
            parts,
            server,
            lifecycle,
            publisher: publisher_thread,
            quorum,
            housekeeping,
            mover,
            http,
            tasks,
            hang_monitor,
            _metadata_directory: metadata_directory,
            _control_plane: control_plane,
        })
    }

    #[cfg(test)]
    pub(crate) fn parts(&self) -> &Arc<NodeParts> {
        &self.parts
    }

    fn start_publisher(
        parts: &Arc<NodeParts>,
        publisher: &Publisher,
    ) -> Result<PublisherThread, StartError> {
        let node = parts.node.clone();
        let parts = parts.clone();
        let apply = move |last: &_, image: &_| metadata::apply_image(&parts, last, image);
        Ok(publisher.start(node, apply)?)
    }

    /// Registers with the controller and serves the static listeners in `bound`.
    fn serve(
        parts: &Arc<NodeParts>,
        control_plane: &ControlPlane,
        bound: Vec<BoundListener>,
        StaticListeners { advertised, open }: StaticListeners,
    ) -> (Server, Option<Lifecycle>, Vec<JoinHandle<()>>) {
        let advertised = listeners::with_bound_ports(&advertised, &listeners::addresses(&bound));
        let advertised = watch::Sender::new(advertised);
        let (lifecycle, mut tasks) = {
            let _entered = control_plane.enter();
            assemble::start_controller_tasks(parts, &bound, advertised.subscribe())
        };
        tasks.extend(catch_up::spawn_acl_loading_task(parts));
        let server = listeners::serve(parts, bound);
        tasks.push(tokio::spawn(essential::task(
            "metadata stall monitor",
            listeners::close_connections_on_stall(parts.node.clone(), server.listeners()),
        )));
        tasks.push(dynamic_listeners::start_reconciler(
            parts,
            server.listeners(),
            open,
            advertised,
        ));
        (server, lifecycle, tasks)
    }

    fn spawn_maintenance_tasks(
        parts: &Arc<NodeParts>,
        publisher: Publisher,
    ) -> Vec<JoinHandle<()>> {
        let directories = parts.replicas.directories.clone();
        let mut tasks = vec![
            metadata::spawn_partition_retries(parts, publisher),
            tokio::spawn(essential::task("leader checks", async move {
                directories.send_leader_checks().await
            })),
        ];
        tasks.extend(security::start_refresh_tasks(parts));
        tasks
    }

    /// Starts the HTTP listener and the metric exporters, whose tasks are added to `tasks`.
    fn start_telemetry(
        parts: &NodeParts,
        http: Option<BoundHttpPort>,
        console: Option<ConsoleRoutes>,
        tasks: &mut Vec<JoinHandle<()>>,
    ) -> Option<HttpServer> {
        if http.is_some() || parts.node.config.load().otlp.is_some() {
            telemetry::register(&parts.telemetry);
        }
        let console = console.map(|routes| ConsoleAccess::mount(&parts.telemetry, &routes));
        let http = http.map(|bound| HttpServer::start(&parts.telemetry, bound, console));

        // Any console in the cluster may ask for this broker's history.
        if parts.node.is_broker() {
            tasks.push(telemetry::sample_traffic(&parts.telemetry));
            tasks.push(telemetry::sample_lag(&parts.telemetry));
        }
        tasks.extend(telemetry::push(&parts.telemetry));
        http
    }

    /// The listeners' names and bound addresses.
    pub fn addresses(&self) -> Vec<(String, SocketAddr)> {
        self.server
            .listeners()
            .addresses()
            .iter()
            .map(|(name, at)| (name.to_string(), *at))
            .collect()
    }

    /// Addresses of the client-facing listeners.
    pub fn bootstrap_addresses(&self) -> Vec<SocketAddr> {
        let config = self.parts.node.config.load();
        let is_broker_listener = |name: &str| !config.listeners.is_controller(name);
        self.addresses()
            .into_iter()
            .filter(|(name, _)| is_broker_listener(name))
            .map(|(_, at)| at)
            .collect()
    }

    /// Address of the HTTP listener, if there is one.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http.as_ref().map(HttpServer::address)
    }

    /// The URL of the schema registry, if this node serves it.
    pub fn schema_registry_url(&self) -> Option<&str> {
        self.parts.schemas.url()
    }

    /// The cluster id.
    pub fn cluster_id(&self) -> &str {
        self.parts.node.cluster_id()
    }

    /// Completes when clients can be served: the broker is unfenced or, on a controller-only node, the quorum has a
    /// leader.
    pub async fn ready(&self) {
        match &self.lifecycle {
            Some(_) => {
                let mut phase = self.parts.node.registration.phase.subscribe();
                // This cannot fail: the node owns the sender.
                let _ = phase.wait_for(|phase| *phase >= BrokerPhase::Running).await;
            }
            None => {
                let mut committed = self.parts.controllers.watch_committed_offset();
                let _ = committed.wait_for(|end| end.0 > 0).await;
            }
        }
    }

    /// Completes with the reason when the node cannot continue because its last log directory or its metadata log
    /// directory has failed. Acknowledged data is on disk, so the process should exit immediately, without a
    /// [`shutdown`](Node::shutdown).
    pub async fn failed(&self) -> String {
        let mut fatal = self.parts.node.fatal.subscribe();
        match fatal.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            Err(_) => std::future::pending().await,
        }
    }

    /// Shuts down: performs a controlled shutdown, completes in-flight requests that are not blocked on a disk, syncs
    /// and closes the logs, and writes the clean-shutdown markers. Returns false if one of these writes failed; the log
    /// has the cause.
    pub fn shutdown(self, timeout: Duration) -> BoxFuture<'static, bool> {
        Box::pin(self.stop_components(timeout))
    }

    /// An `async move` block would not capture the fields that it does not use, and so stop the control plane too early.
    async fn stop_components(self, timeout: Duration) -> bool {
        let NodeComponents { node, controllers, quorum, replicas, coordinators, .. } =
            &**self.parts;
        let epoch = node.registration.epoch();

        if let Some(lifecycle) = self.lifecycle {
            let config = node.config.load_full();
            let is_controlled = config.lifecycle.controlled_shutdown;
            // Stop waiting for the controller if the quorum loses its majority, as when all nodes are stopped at once.
            let quorum_lost =
                controllers.wait_until_leaderless_for(3 * config.quorum.election_timeout);
            lifecycle.shut_down(is_controlled.then_some(timeout / 2), quorum_lost).await;
        }
        for task in self.tasks {
            task.abort();
        }
        if let Some(monitor) = &self.hang_monitor {
            monitor.begin_shutdown();
        }

        // Resign while the other controllers can still reach this node, because they may need its vote.
        let election_timeout = node.config.load().quorum.election_timeout;
        quorum.transfer_leadership(election_timeout).await;
        quorum.withdraw(election_timeout).await;

        if let Some(http) = self.http {
            http.stop().await;
        }

        // Respond to group members that are waiting for a rebalance, or they would delay the server's shutdown.
        coordinators.close();
        // Likewise, respond to fetches that are waiting for records.
        self.parts.wake_fetches_for_shutdown();
        let report = self.server.shutdown(timeout / 2).await;
        if report.cut > 0 {
            tracing::warn!(connections = report.cut, "forcibly closed connections at shutdown");
        }
        if let Some(monitor) = self.hang_monitor {
            monitor.stop();
        }

        self.parts.schemas.stop();
        self.parts.mirroring.stop().await;
        if let Some(tiering) = &self.parts.tiering {
            tiering.stop().await;
        }
        replicas.fetchers.stop().await;
        self.housekeeping.stop().await;

        let replicas = replicas.clone();
        let quorum = quorum.clone();
        let publisher = self.publisher;
        let quorum_thread = self.quorum;
        let mover = self.mover;
        let closed = tokio::task::spawn_blocking(move || {
            mover.stop();
            replicas.cleaner.stop();
            replicas.scrub.stop();
            publisher.stop();
            quorum.stop();
            let is_metadata_clean = quorum_thread.join();

            // If the metadata log failed to close, its directory gets no clean-shutdown marker.
            let unclean_dir = (!is_metadata_clean).then(|| quorum.disk_space().dir());
            let is_data_clean = replicas.directories.shut_down(epoch, unclean_dir);
            is_data_clean && is_metadata_clean
        });
        closed.await.unwrap_or(false)
    }
}
