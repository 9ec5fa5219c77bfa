//! The HTTP entry point: checks each request, and passes it to the assets or to the API on the console's thread.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::any;
use ottla_config::ConsoleMode;
use ottla_transcoder::Transcoder;
use ottla_types::BoxFuture;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use crate::api::{self, ApiError};
use crate::guard::{self, BrowserLocation};
use crate::records::ScanLimiter;
use crate::session::{self, Sessions};
use crate::worker::Worker;
use crate::{Settings, assets};

/// The state that all requests share.
pub(crate) struct Console {
    pub(crate) settings: Settings,
    pub(crate) sessions: Mutex<Sessions>,
    /// Permits for the API requests of all sessions.
    pub(crate) requests: Semaphore,
    /// Permits for authenticating with the brokers.
    pub(crate) sign_ins: Semaphore,
    pub(crate) scans: ScanLimiter,
    pub(crate) transcoder: Transcoder,
    /// A permit for each byte of the large requests and responses in transfer.
    pub(crate) buffers: Arc<Semaphore>,
    /// The number of permits of `buffers`.
    pub(crate) buffered_bytes_max: usize,
    worker: Mutex<Option<Arc<Worker>>>,
}

const REQUESTS_MAX: usize = 48;
const BUFFERED_BYTES_MAX: usize = 256 << 20;
/// With less than 1 GiB, the buffers get this share of the machine's or the container's memory.
const MEMORY_DIVISOR: usize = 4;
const SIGN_INS_MAX: usize = 4;

/// Scripts and styles come only from the console's own files, and no script can turn text into markup.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

/// The routes `/` and `/console/`. Nothing is started until they are used.
pub fn routes(settings: Settings) -> Router {
    let memory_bytes =
        ottla_sys::memory_max().and_then(|it| usize::try_from(it).ok()).unwrap_or(usize::MAX);
    let buffered_bytes_max = BUFFERED_BYTES_MAX.min(memory_bytes / MEMORY_DIVISOR);

    let console = Console {
        settings,
        sessions: Mutex::default(),
        requests: Semaphore::new(REQUESTS_MAX),
        sign_ins: Semaphore::new(SIGN_INS_MAX),
        scans: ScanLimiter::new(memory_bytes),
        transcoder: Transcoder::default(),
        buffers: Arc::new(Semaphore::new(buffered_bytes_max)),
        buffered_bytes_max,
        worker: Mutex::default(),
    };
    let paths = ["/", "/console", "/console/", "/console/{*path}"];
    let router =
        paths.into_iter().fold(Router::new(), |router, path| router.route(path, any(handle)));
    router.with_state(Arc::new(console))
}

/// Serves only the console on `listener`, until the future is dropped.
///
/// # Errors
/// Fails if the listener does.
pub fn serve(listener: TcpListener, settings: Settings) -> BoxFuture<'static, io::Result<()>> {
    let service = routes(settings).into_make_service_with_connect_info::<SocketAddr>();
    Box::pin(async move { axum::serve(listener, service).await })
}

async fn handle(State(console): State<Arc<Console>>, request: Request) -> Response {
    let mut response = respond(console, request).await;
    for (name, value) in [
        ("content-security-policy", CONTENT_SECURITY_POLICY),
        ("x-content-type-options", "nosniff"),
        ("referrer-policy", "same-origin"),
        ("cross-origin-opener-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
        .headers_mut()
        .entry(header::CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-store"));
    response
}

async fn respond(console: Arc<Console>, request: Request) -> Response {
    if console.settings.mode == ConsoleMode::Off {
        let text = "the web console is off; to turn it on, set ottla.console.mode to read-only or read-write\n";
        return (StatusCode::NOT_FOUND, text).into_response();
    }

    let (head, body) = request.into_parts();
    let location = match guard::check_host(&console.settings, &head) {
        Ok(location) => location,
        Err(reason) => return (StatusCode::FORBIDDEN, reason + "\n").into_response(),
    };

    // A relative redirect also works behind a proxy that adds a prefix.
    let Some(path) = head.uri.path().strip_prefix("/console/") else {
        return Redirect::temporary("console/").into_response();
    };
    let Some(name) = path.strip_prefix("api/").map(str::to_owned) else {
        return match assets::find(path) {
            Some(asset) if [Method::GET, Method::HEAD].contains(&head.method) => {
                asset.response(&head.headers)
            }
            Some(_) => StatusCode::METHOD_NOT_ALLOWED.into_response(),
            None => (StatusCode::NOT_FOUND, "no such page\n").into_response(),
        };
    };

    if head.method != Method::POST {
        return StatusCode::METHOD_NOT_ALLOWED.into_response();
    }
    if let Err(reason) = guard::check_origin(&head) {
        return ApiError::denied(reason).into_response();
    }

    let worker = match console.worker() {
        Ok(worker) => worker,
        Err(error) => {
            return ApiError::unavailable(format!("failed to start the console: {error}"))
                .into_response();
        }
    };

    // The task outlives a closed connection, so that a change is not cut off half way. It has its own timeout.
    let task = worker.spawn(async move || {
        if location == BrowserLocation::Remote && console.settings.cluster.has_host_acls() {
            return Err(ApiError::denied(
                "the cluster has ACLs for specific hosts, and the brokers would see the console's address instead \
                 of yours; run `ottla console` on your own machine",
            ));
        }
        api::handle(&console, &name, &head, body).await
    });
    let internal = |_| Err(ApiError::unavailable("internal error; see the log"));
    task.await.unwrap_or_else(internal).into_response()
}

impl Console {
    fn worker(self: &Arc<Self>) -> io::Result<Arc<Worker>> {
        let mut worker = self.worker.lock();
        if let Some(running) = &*worker {
            return Ok(running.clone());
        }
        let started = Arc::new(Worker::start()?);
        let console = Arc::downgrade(self);
        drop(started.spawn(async move || session::run_housekeeping(console).await));
        Ok(worker.insert(started).clone())
    }
}
