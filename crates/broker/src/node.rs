//! A node: everything assembled, started in order, and stopped in the opposite order.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ottla_config::{Layers, Loaded, Lookup, NoLookup};
use ottla_controller::lifecycle::Lifecycle;
use ottla_controller::publisher::{Publisher, PublisherThread};
use ottla_controller::quorum::{MetadataDiskError, QuorumThread};
use ottla_links::{Clock, Identity, NodeContext, Phase, ProtectionError};
use ottla_net::{BindError, BoundListener, Server};
use ottla_partitions::{MoverThread, OpenedDirectory, Upkeep};
use ottla_telemetry::{self as telemetry, BoundHttp, HttpError, HttpServer};
use ottla_types::IncarnationId;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::log_levels::LogLevels;
use crate::parts::Parts;
use crate::storage::{self, FormatOptions, FoundDirectories, StorageError};

mod assemble;
mod catch_up;
mod certificates;
mod dynamic_listeners;
mod format;
mod listeners;
mod metadata;
mod protection;
mod reconfigure;

use dynamic_listeners::StaticListeners;
use protection::Protection;

pub(crate) use certificates::Certificates;
pub(crate) use listeners::limit_connections;
pub(crate) use reconfigure::{
    affects_listeners, apply_security, changed_keys, until_listener_may_open, validate_security,
};

/// How a node is started.
#[non_exhaustive]
pub struct StartOptions {
    /// Configuration, as [`ottla_config::load`] read it.
    pub loaded: Loaded,
    /// Format the log directories if all of them are empty and this node is the only voter.
    pub format: bool,
    /// Cluster id for empty directories. With it, a node of a cluster with static voters, or one that joins an existing
    /// cluster, formats its directories too.
    pub cluster_id: Option<String>,
    /// How empty directories are formatted, instead of the way that follows from the configuration; `cluster_id` has
    /// the cluster.
    pub formatting: Option<FormatOptions>,
    /// Only warn if the port of the HTTP listener is taken. This is always so if the configuration names no port.
    pub http_optional: bool,
    /// Levels of this process's loggers, for the resource BROKER_LOGGER; without them it is empty.
    pub log_levels: Option<Arc<dyn LogLevels>>,
    /// Resolves references to config providers in dynamic configs; by default none can be resolved.
    pub lookup: Arc<dyn Lookup + Send + Sync>,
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
    /// Starts from formatted directories only.
    pub fn new(loaded: Loaded) -> Self {
        Self {
            loaded,
            format: false,
            cluster_id: None,
            formatting: None,
            http_optional: false,
            log_levels: None,
            lookup: Arc::new(NoLookup),
        }
    }
}

/// A node could not be started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A log directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The metadata directory cannot be used.
    #[error("the metadata directory cannot be used: {0}")]
    Metadata(String),
    /// The quorum cannot be resumed.
    #[error("the metadata quorum cannot be resumed")]
    Quorum(#[from] ottla_quorum::OpenError),
    /// A listener cannot be opened.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The file with the rules for metric names cannot be used.
    #[error("ottla.metrics.rules {path} cannot be used")]
    MetricsRules {
        /// The file.
        path: String,
        /// Why.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The HTTP listener cannot be opened.
    #[error("ottla.http.listener {address} cannot be opened")]
    Http {
        /// The address.
        address: String,
        /// What the system said.
        #[source]
        source: std::io::Error,
    },
    /// The protection of a listener cannot be set up.
    #[error(transparent)]
    Protection(#[from] ProtectionError),
    /// A security setting cannot be used.
    #[error("{0}")]
    Security(String),
    /// The system cannot start a thread.
    #[error("a thread cannot be started")]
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
            wrong @ HttpError::Login { .. } => Self::Security(wrong.to_string()),
        }
    }
}

impl From<MetadataDiskError> for StartError {
    fn from(error: MetadataDiskError) -> Self {
        if let MetadataDiskError::Level(level) = error {
            return Self::Level(level);
        }
        let source = std::error::Error::source(&error).map(|source| format!(": {source}"));
        Self::Metadata(format!("{error}{}", source.unwrap_or_default()))
    }
}

/// A running node.
pub struct Node {
    parts: Arc<Parts>,
    server: Server,
    lifecycle: Option<Lifecycle>,
    publisher: PublisherThread,
    quorum: QuorumThread,
    upkeep: Upkeep,
    mover: MoverThread,
    http: Option<HttpServer>,
    /// Tasks that report this node's state to the controller, and others that a shutdown simply ends.
    reports: Vec<JoinHandle<()>>,
    /// Keeps the lock of a metadata directory that holds no partitions.
    _metadata_directory: Option<OpenedDirectory>,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("addresses", &self.addresses()).finish_non_exhaustive()
    }
}

impl Node {
    /// Starts a node. Its listeners are open when this returns, and it serves clients once it is [ready](Node::ready).
    /// Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// The node cannot be started; nothing is left running.
    pub async fn start(options: StartOptions) -> Result<Self, StartError> {
        let clock = Clock::start();
        let Loaded { settings, config, .. } = options.loaded;
        let FoundDirectories { mut usable, failed } = storage::find_directories(&config)?;
        let Protection { outgoing, authentication, authorization, certificates } =
            Protection::read(&config, &settings.texts())?;
        // Ports are bound before anything is written, so that a second node with the same configuration fails early.
        let listeners = listeners::bind(&config, &certificates)?;
        // Configurations of two Kafka brokers on one machine name no port for metrics, so both use the default port.
        let optional = options.http_optional || !settings.contains(certificates::HTTP);
        let http = BoundHttp::bind(&config, certificates::of_http(&certificates), optional)?;
        let (given, ordered) = (options.cluster_id.as_deref(), options.formatting);
        if (options.format || given.is_some() || ordered.is_some()) && failed.is_empty() {
            format::format_if_new(&config, &mut usable, given, ordered, clock)?;
        }
        let (cluster_id, directory) = format::own_directories(&config, &mut usable, given)?;
        let layers = Layers::new(settings.texts());
        let directories = format::take_marks(usable)?;
        let identity = Identity {
            cluster_id,
            node_id: config.node_id,
            incarnation: IncarnationId(storage::random_uuid()),
            directory,
        };
        let cluster = &identity.cluster_id;
        let metadata =
            metadata::open_metadata(&config, &listeners, &directories, cluster, &layers, clock)
                .inspect_err(|error| format::return_marks(&directories, error))?;
        let (data, metadata_directory) = format::in_configured_order(&config, directories, failed);
        let node = Arc::new(NodeContext::new(clock, identity, layers, config, outgoing));
        let publisher = Publisher::default();
        let (parts, quorum) = assemble::assemble(assemble::Pieces {
            node,
            listeners: &listeners,
            directories: data,
            metadata,
            publisher: &publisher,
            log_levels: options.log_levels,
            lookup: options.lookup,
            authentication,
            authorization,
            certificates,
        })?;
        // Read before the publisher starts, which applies dynamic configs.
        let open = StaticListeners::of(&parts);
        let theirs = parts.clone();
        let apply = move |last: &_, image: &_| metadata::apply(&theirs, last, image);
        let applying = publisher.start(parts.node.clone(), apply)?;
        let (server, lifecycle, mut reports) = Self::serve(&parts, listeners, open);
        reports.push(metadata::retry_partitions(&parts, publisher));
        reports.extend(metadata_directory.as_ref().map(metadata::keep_reserve));
        if http.is_some() || parts.node.config.load().otlp.is_some() {
            telemetry::register(&parts.telemetry);
        }
        let http = http.map(|bound| HttpServer::start(&parts.telemetry, bound));
        reports.extend(telemetry::push(&parts.telemetry));
        reports.extend(protection::keep_current(&parts));
        let upkeep = parts.replicas.start_upkeep();
        let mover = MoverThread::start(parts.node.clone(), parts.replicas.directories.clone())?;
        Ok(Self {
            parts,
            server,
            lifecycle,
            publisher: applying,
            quorum,
            upkeep,
            mover,
            http,
            reports,
            _metadata_directory: metadata_directory,
        })
    }

    /// Registers with the controller and serves `bound`, which are the static listeners.
    fn serve(
        parts: &Arc<Parts>,
        bound: Vec<BoundListener>,
        StaticListeners { advertised, open }: StaticListeners,
    ) -> (Server, Option<Lifecycle>, Vec<JoinHandle<()>>) {
        let advertised = listeners::with_real_ports(&advertised, &listeners::addresses(&bound));
        let advertised = watch::Sender::new(advertised);
        let (lifecycle, mut tasks) = assemble::start_reports(parts, &bound, advertised.subscribe());
        tasks.extend(catch_up::complete_acl_loading(parts));
        let server = listeners::serve(parts, bound);
        tasks.push(dynamic_listeners::follow(parts, server.listeners(), open, advertised));
        (server, lifecycle, tasks)
    }

    /// Names of the listeners, and the addresses that they are bound to.
    pub fn addresses(&self) -> Vec<(String, SocketAddr)> {
        self.server
            .listeners()
            .addresses()
            .iter()
            .map(|(name, at)| (name.to_string(), *at))
            .collect()
    }

    /// Addresses of the listeners for clients.
    pub fn bootstrap_addresses(&self) -> Vec<SocketAddr> {
        let config = self.parts.node.config.load();
        let broker = |name: &str| !config.listeners.is_controller(name);
        self.addresses().into_iter().filter(|(name, _)| broker(name)).map(|(_, at)| at).collect()
    }

    /// Address of the HTTP listener, if there is one.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http.as_ref().map(HttpServer::address)
    }

    /// Id of the cluster.
    pub fn cluster_id(&self) -> &str {
        self.parts.node.cluster_id()
    }

    /// Completes when clients can be served: the broker is unfenced or, on a node that is only a controller, the quorum
    /// has a leader.
    pub async fn ready(&self) {
        match &self.lifecycle {
            Some(_) => {
                let mut phase = self.parts.node.registration.phase.subscribe();
                // This cannot fail: the node has the sender.
                let _ = phase.wait_for(|phase| *phase >= Phase::Running).await;
            }
            None => {
                let mut committed = self.parts.controllers.committed();
                let _ = committed.wait_for(|end| end.0 > 0).await;
            }
        }
    }

    /// Completes with the reason when the node cannot go on because the last log directory, or the one with the
    /// metadata, has failed. What was acknowledged is on disk, so the process should end at once, without a
    /// [`shutdown`](Node::shutdown).
    pub async fn failed(&self) -> String {
        let mut fatal = self.parts.node.fatal.subscribe();
        match fatal.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            Err(_) => std::future::pending().await,
        }
    }

    /// Shuts down: leaves the cluster in a controlled way, completes running requests, syncs and closes the logs, and
    /// writes the clean shutdown marks.
    pub async fn shutdown(self, patience: Duration) {
        let Parts { node, controllers, quorum, replicas, coordinators, .. } = &*self.parts;
        let epoch = node.registration.epoch();
        if let Some(lifecycle) = self.lifecycle {
            let config = node.config.load_full();
            let asks = config.lifecycle.controlled_shutdown;
            // The controller cannot answer if the quorum has lost its majority, as when all nodes of a cluster are
            // stopped at once.
            let alone = controllers.leaderless_for(3 * config.quorum.election_timeout);
            lifecycle.shut_down(asks.then_some(patience / 2), alone).await;
        }
        for task in self.reports {
            task.abort();
        }
        // Done while the other controllers still reach this node, because they may need its vote.
        quorum.hand_over(node.config.load().quorum.election_timeout).await;
        if let Some(http) = self.http {
            http.stop().await;
        }
        // Members that wait for a rebalance would keep their connections busy.
        coordinators.close();
        // Consumers that wait for records would do the same.
        self.parts.stop_waiting();
        let report = self.server.shutdown(patience / 2).await;
        if report.cut > 0 {
            tracing::warn!(connections = report.cut, "connections were cut");
        }
        replicas.fetchers.stop().await;
        self.upkeep.stop().await;
        let (replicas, handle) = (replicas.clone(), quorum.clone());
        let (publisher, quorum, mover) = (self.publisher, self.quorum, self.mover);
        let closed = tokio::task::spawn_blocking(move || {
            mover.stop();
            replicas.cleaner.stop();
            replicas.scrub.stop();
            publisher.stop();
            handle.stop();
            let unclean = (!quorum.join()).then(|| handle.space().dir());
            replicas.directories.shut_down(epoch, unclean);
        });
        if closed.await.is_err() {
            tracing::error!("the shutdown did not end cleanly");
        }
    }
}
