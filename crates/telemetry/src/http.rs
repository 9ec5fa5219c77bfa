//! The HTTP listener: `/metrics` for Prometheus, `/jolokia/` for JMX tools, `/livez`, `/startupz`, `/readyz` and
//! `/healthz` for health checks, `/scrub` for each partition's latest scrub result, `/clients` for open connections,
//! `/quotas` for quota usage, and `/groups/history` for the causes of recent rebalances.
//!
//! These routes are read-only; the caller may add the web console's. The listener binds to loopback unless
//! `ottla.http.listener` is set otherwise. If a password or token is configured, everything except the health checks
//! requires authentication. A console whose users sign in needs no token, so that they need not be given it.

mod auth;
mod connections;
mod host;
mod stream;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{io, iter};

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get};
use axum::serve::ListenerExt as _;
use ottla_config::{BrokerConfig, ConsoleConfig};
use ottla_metrics::{Format, Jolokia, JolokiaReply, MetricsRules, Registry};
use ottla_net::{BindError, BoundListener, ListenerOptions};
use ottla_node_context::BrokerPhase;
use ottla_tls::ServerTls;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::scrape::Scrape;
use crate::status::{group_history, quota_usage};
use crate::{Telemetry, storage};
use auth::HttpCredentials;
use connections::HttpAcceptor;
use stream::{TextChunks, TextStream};

/// A failure to start the HTTP listener.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// Binding the port failed.
    #[error("failed to bind {address}")]
    Bind {
        /// The address.
        address: String,
        /// The OS error.
        #[source]
        source: io::Error,
    },
    /// The metric naming rules file is unreadable or invalid.
    #[error("failed to load {path}")]
    Rules {
        /// The file.
        path: String,
        /// The cause.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The password or token file is unreadable or invalid.
    #[error("{key}: failed to load {path}: {reason}")]
    Credentials {
        /// The config key that specifies the file.
        key: &'static str,
        /// The file.
        path: String,
        /// The cause.
        reason: String,
    },
}

/// An HTTP port that is bound but not yet serving.
pub struct BoundHttpPort {
    listener: BoundListener,
    tls: Option<Arc<ServerTls>>,
    credentials: Option<HttpCredentials>,
    rules: Option<MetricsRules>,
}

/// The web console, as a part of the HTTP listener.
pub struct ConsoleMount {
    /// Its routes. They can extract the browser's address as `ConnectInfo<SocketAddr>`.
    pub routes: Router,
    /// Whether the console currently serves only users who have signed in with their Kafka credentials.
    pub requires_sign_in: Arc<dyn Fn() -> bool + Send + Sync>,
}

/// The running server.
pub struct HttpServer {
    address: SocketAddr,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl BoundHttpPort {
    /// Binds `ottla.http.listener`; returns `None` if it is disabled. If `optional` is set, a bind failure logs a
    /// warning and also returns `None`. With `tls`, the listener serves HTTPS.
    ///
    /// # Errors
    /// Fails if the port cannot be bound or a configured file cannot be loaded.
    pub fn bind(
        config: &BrokerConfig,
        tls: Option<Arc<ServerTls>>,
        optional: bool,
    ) -> Result<Option<Self>, HttpError> {
        let Some(endpoint) = &config.http_listener else { return Ok(None) };
        let (rules, credentials) = read_files(config)?;

        let mut options = ListenerOptions::new("HTTP", endpoint.host.clone(), endpoint.port);
        options.backlog = BACKLOG;
        options.receive_buffer = None;
        options.send_buffer = None;

        let source = match BoundListener::bind(options) {
            Ok(listener) => return Ok(Some(Self { listener, tls, credentials, rules })),
            Err(BindError::Unresolved { source, .. } | BindError::Refused { source, .. }) => source,
            Err(other) => io::Error::other(other),
        };

        let address = endpoint.to_string();
        if optional {
            tracing::warn!(
                address,
                error = %source,
                "failed to bind the HTTP port, so metrics and health checks are unavailable; set \
                 ottla.http.listener to another address"
            );
            return Ok(None);
        }
        Err(HttpError::Bind { address, source })
    }

    /// Loads the files that [`Self::bind`] would.
    ///
    /// # Errors
    /// Fails if one of them cannot be loaded.
    pub fn check_files(config: &BrokerConfig) -> Result<(), HttpError> {
        if config.http_listener.is_some() {
            read_files(config)?;
        }
        Ok(())
    }
}

fn read_files(
    config: &BrokerConfig,
) -> Result<(Option<MetricsRules>, Option<HttpCredentials>), HttpError> {
    let rules = config.metrics_rules.as_deref().map(read_rules).transpose()?;
    Ok((rules, HttpCredentials::read(&config.http)?))
}

const BACKLOG: u32 = 1024;

impl HttpServer {
    /// Starts serving on a bound port, with `console` beside the built-in routes.
    pub fn start(
        telemetry: &Arc<Telemetry>,
        bound: BoundHttpPort,
        console: Option<ConsoleMount>,
    ) -> Self {
        let BoundHttpPort { listener, tls, credentials, rules } = bound;
        let address = listener.address();
        let is_loopback = address.ip().is_loopback();
        let routes = build_routes(telemetry, rules, credentials, console, is_loopback);

        let (stop, mut stopped) = watch::channel(false);
        let task = tokio::spawn(ottla_sys::essential::task("HTTP listener", async move {
            let stopping = async move {
                // An error means that the sender was dropped, which also stops the server.
                let _ = stopped.wait_for(|stop| *stop).await;
            };
            // Axum passes on the peer's address only for its own kinds of listener, of which this adapter is one.
            let connections = HttpAcceptor::new(listener, tls).tap_io(|_| {});
            let routes = routes.into_make_service_with_connect_info::<SocketAddr>();
            let served = axum::serve(connections, routes).with_graceful_shutdown(stopping);
            if let Err(error) = served.await {
                tracing::error!(%error, "the HTTP listener failed");
            }
        }));
        Self { address, stop, task }
    }

    /// The bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops the server, giving in-flight responses a short grace period.
    pub async fn stop(self) {
        self.stop.send_replace(true);
        let abort = self.task.abort_handle();
        if tokio::time::timeout(SHUTDOWN_GRACE, self.task).await.is_err() {
            abort.abort();
        }
    }
}

/// The routes of the HTTP listener, each with its authentication.
fn build_routes(
    telemetry: &Arc<Telemetry>,
    rules: Option<MetricsRules>,
    credentials: Option<HttpCredentials>,
    console: Option<ConsoleMount>,
    is_loopback: bool,
) -> Router {
    let mut routes = Router::new()
        .route("/metrics", metrics_route(rules))
        .route("/metrics/raw", metrics_route(Some(MetricsRules::default())))
        .route("/jolokia", get(jolokia_version).post(jolokia_post))
        .route("/jolokia/", get(jolokia_version).post(jolokia_post))
        .route("/jolokia/{*path}", get(jolokia_get).post(jolokia_post))
        .route("/scrub", json_route(scrub_results))
        .route("/clients", json_route(clients))
        .route("/quotas", json_route(quota_usage))
        .route("/groups/history", json_route(group_history));

    // A layer protects only the routes that were added before it.
    let credentials = credentials.map(Arc::new);
    if let Some(credentials) = credentials.clone() {
        routes =
            routes.route_layer(middleware::from_fn_with_state(credentials, auth::authenticate));
    } else if is_loopback {
        routes = routes.route_layer(middleware::from_fn_with_state(
            allowed_hosts(telemetry),
            host::check_host,
        ));
    }

    if let Some(console) = console {
        routes = routes.merge(auth::protect_console(console, credentials).with_state(()));
    }

    // Health probes cannot authenticate, so these routes are public and must not reveal topic names or paths.
    routes
        .route("/startupz", get(startup_probe))
        .route("/livez", get(liveness_probe))
        .route("/readyz", get(readiness_probe))
        .route("/healthz", get(health_probe))
        .route("/readyz/in-sync", get(in_sync_probe))
        .with_state(telemetry.clone())
}

const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);

fn allowed_hosts(telemetry: &Telemetry) -> Arc<[String]> {
    let config = telemetry.node.config.load();
    let configured =
        ConsoleConfig::read(&config, telemetry.node.layers.load().texts()).allowed_hosts;

    configured.into_iter().chain(config.http_listener.iter().map(|it| it.host.clone())).collect()
}

fn read_rules(path: &str) -> Result<MetricsRules, HttpError> {
    let to_error = |source| HttpError::Rules { path: path.to_owned(), source };
    let bytes = std::fs::read(path).map_err(|error| to_error(error.into()))?;
    let text = ottla_config::properties::decode(&bytes);
    MetricsRules::parse(&text).map_err(|error| to_error(error.into()))
}

/// A route that renders all metrics in the format of the `Accept` header. Broker metrics are named by `rules` or,
/// without rules, as in Strimzi. Metrics pushed by Kafka clients are never renamed.
fn metrics_route(rules: Option<MetricsRules>) -> MethodRouter<Arc<Telemetry>> {
    let rules = Arc::new(rules);
    get(async move |State(telemetry): State<Arc<Telemetry>>, headers: HeaderMap| {
        let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
        let format = Format::negotiate(accept.unwrap_or_default());
        let encodings = headers.get_all(header::ACCEPT_ENCODING).iter();
        let encodings: Vec<_> = encodings.filter_map(|line| line.to_str().ok()).collect();
        let is_gzip = stream::prefers_gzip(&encodings.join(","));
        // Use a blocking thread, because a snapshot of many partitions is slow.
        let snapshot = tokio::task::spawn_blocking(move || {
            let scrape = Scrape::start(&telemetry);
            let registry = &scrape.registry;
            let now = scrape.now;
            let clients = telemetry.client_metrics.render(format, telemetry.node.clock.now());
            let broker_text: TextChunks = match &*rules {
                Some(rules) => Box::new(iter::once(rules.render(registry, now, format))),
                None => Box::new(format.render_chunks(registry, now)),
            };
            let text = Box::new(iter::once(clients).chain(broker_text));
            TextStream::new(text, is_gzip, telemetry.memory.clone()).into_body()
        });
        let Ok(body) = snapshot.await else {
            return StatusCode::INTERNAL_SERVER_ERROR.into_response();
        };
        let headers = [
            (header::CONTENT_TYPE, format.content_type()),
            (header::VARY, "Accept, Accept-Encoding"),
        ];
        (headers, is_gzip.then_some([(header::CONTENT_ENCODING, "gzip")]), body).into_response()
    })
}

async fn jolokia_version(state: State<Arc<Telemetry>>, query: Query<Parameters>) -> Response {
    jolokia_get(state, Path(String::new()), query).await
}

type Parameters = Vec<(String, String)>;

async fn jolokia_get(
    State(telemetry): State<Arc<Telemetry>>,
    Path(path): Path<String>,
    Query(query): Query<Parameters>,
) -> Response {
    run_jolokia_handler(telemetry, move |jolokia, registry, now| {
        jolokia.get(registry, now, &path, &query)
    })
    .await
}

async fn jolokia_post(
    State(telemetry): State<Arc<Telemetry>>,
    Query(query): Query<Parameters>,
    body: Bytes,
) -> Response {
    run_jolokia_handler(telemetry, move |jolokia, registry, now| {
        jolokia.post_with(registry, now, &query, &body)
    })
    .await
}

/// Handles Jolokia requests on a blocking thread, because bulk requests over many partitions are slow.
async fn run_jolokia_handler(
    telemetry: Arc<Telemetry>,
    handler: impl FnOnce(&Jolokia, &Registry, (Duration, Duration)) -> JolokiaReply + Send + 'static,
) -> Response {
    let reply = tokio::task::spawn_blocking(move || {
        let product_version = env!("CARGO_PKG_VERSION").to_owned();
        let jolokia =
            Jolokia { product_version, agent_id: format!("ottla-{}", telemetry.node.id()) };
        let scrape = Scrape::start(&telemetry);
        let reply = handler(&jolokia, &scrape.registry, (scrape.now, scrape.unix_time));
        telemetry.memory.note_freed(reply.body.len());
        reply
    });
    let Ok(JolokiaReply { status, content_type, body }) = reply.await else {
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    (status, [(header::CONTENT_TYPE, content_type)], body).into_response()
}

/// A route for a status page. It is built on a blocking thread, because it grows with the partitions or clients.
fn json_route(page: fn(&Telemetry) -> Value) -> MethodRouter<Arc<Telemetry>> {
    get(async move |State(telemetry): State<Arc<Telemetry>>| {
        let rendered = tokio::task::spawn_blocking(move || {
            let text = format!("{}\n", page(&telemetry));
            telemetry.memory.note_freed(text.len());
            text
        });
        match rendered.await {
            Ok(text) => ([(header::CONTENT_TYPE, "application/json")], text).into_response(),
            Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        }
    })
}

/// The last scrub result of each partition.
fn scrub_results(telemetry: &Telemetry) -> Value {
    let results = telemetry.replicas.scrub.results();
    let partitions = results.iter().map(|(partition, (at, result))| {
        let findings: Vec<_> = result.findings.iter().map(ToString::to_string).collect();
        json!({
            "partition": partition.to_string(),
            "verifiedAtMs": at.as_millis(),
            "segments": result.segments,
            "batches": result.batches,
            "bytes": result.bytes,
            "whole": findings.is_empty(),
            "findings": findings,
        })
    });
    json!({
        "passes": telemetry.replicas.scrub.completed_passes(),
        "partitions": partitions.collect::<Vec<_>>(),
    })
}

fn clients(telemetry: &Telemetry) -> Value {
    telemetry.clients.to_json(telemetry.node.clock.now())
}

/// The startup probe: succeeds once log recovery and metadata loading have finished. Restarting the node before then
/// would only make the recovery start over.
async fn startup_probe(State(telemetry): State<Arc<Telemetry>>) -> impl IntoResponse {
    match telemetry.node.phase() {
        Some(BrokerPhase::Starting) => (
            StatusCode::SERVICE_UNAVAILABLE,
            "the broker is catching up with the cluster metadata\n",
        ),
        _ => (StatusCode::OK, "started\n"),
    }
}

/// The readiness probe. A node that rejects writes stays ready: consumers still read from it, and operators must reach
/// it to free disk space.
async fn readiness_probe(State(telemetry): State<Arc<Telemetry>>) -> (StatusCode, String) {
    let (status, text) = readiness(&telemetry);

    let mut lines = storage::describe_resource_shortages(&telemetry);
    lines.extend(telemetry.describe_startup_wait());
    (status, lines.iter().fold(text.to_owned(), |all, line| all + line + "\n"))
}

/// The health probe: succeeds if the node is ready and can read and write all of its replicas.
async fn health_probe(State(telemetry): State<Arc<Telemetry>>) -> (StatusCode, String) {
    match (readiness(&telemetry), storage::describe_storage_problems(&telemetry)) {
        ((StatusCode::OK, _), problems) if problems.is_empty() => {
            (StatusCode::OK, "healthy\n".to_owned())
        }
        ((status, text), problems) if problems.is_empty() => (status, text.to_owned()),
        (_, problems) => (StatusCode::SERVICE_UNAVAILABLE, problems.join("\n") + "\n"),
    }
}

async fn liveness_probe(State(telemetry): State<Arc<Telemetry>>) -> (StatusCode, String) {
    match storage::describe_blocked_quorum(&telemetry) {
        Some(problem) => (StatusCode::SERVICE_UNAVAILABLE, problem + "\n"),
        None => (StatusCode::OK, "ok\n".to_owned()),
    }
}

fn readiness(telemetry: &Telemetry) -> (StatusCode, &'static str) {
    // A broker that cannot apply metadata may never learn that it was fenced.
    if telemetry.node.registration.has_stale_metadata.load(Ordering::Relaxed) {
        return (
            StatusCode::SERVICE_UNAVAILABLE,
            "a hung disk keeps the broker from applying cluster metadata\n",
        );
    }

    match telemetry.node.phase() {
        Some(BrokerPhase::Running) => (StatusCode::OK, "ready\n"),
        Some(BrokerPhase::Starting) => (
            StatusCode::SERVICE_UNAVAILABLE,
            "the broker is catching up with the cluster metadata\n",
        ),
        Some(BrokerPhase::Recovery) => {
            (StatusCode::SERVICE_UNAVAILABLE, "the broker is still fenced\n")
        }
        Some(BrokerPhase::Unregistered) => {
            (StatusCode::SERVICE_UNAVAILABLE, "the broker was unregistered; restart it\n")
        }
        Some(BrokerPhase::PendingShutdown | BrokerPhase::Stopped) => {
            (StatusCode::SERVICE_UNAVAILABLE, "the broker is shutting down\n")
        }
        None => match telemetry.quorum.leader() {
            Some(_) => (StatusCode::OK, "ready\n"),
            None => (StatusCode::SERVICE_UNAVAILABLE, "the metadata quorum has no leader\n"),
        },
    }
}

/// Whether the node is ready and caught up, so that a rolling restart can proceed to the next node.
async fn in_sync_probe(State(telemetry): State<Arc<Telemetry>>) -> (StatusCode, &'static str) {
    let ready = readiness(&telemetry);
    if ready.0 != StatusCode::OK {
        return ready;
    }

    let id = telemetry.node.id();
    let image = telemetry.node.image.load();
    // A controller-only node is caught up once it has replayed the registration record of its current incarnation.
    let supports_registration =
        image.metadata_version().is_none_or(|version| version.supports_controller_registration());
    let registration = image.controllers().get(&id).map(|registration| registration.incarnation);
    if telemetry.node.phase().is_none()
        && supports_registration
        && registration != Some(telemetry.node.identity.incarnation)
    {
        return (
            StatusCode::SERVICE_UNAVAILABLE,
            "the controller is catching up with the cluster metadata\n",
        );
    }

    let mut partitions = image.topics().values().flat_map(|topic| topic.partitions.values());
    // Ignore replicas that a reassignment is still adding, because the partition is fully replicated without them.
    if partitions.any(|partition| {
        partition.replicas.contains(&id)
            && !partition.isr.contains(&id)
            && !partition.adding.contains(&id)
    }) {
        return (StatusCode::SERVICE_UNAVAILABLE, "replicas of this broker are not in sync\n");
    }
    (StatusCode::OK, "in sync\n")
}
