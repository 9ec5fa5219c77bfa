//! The registry's HTTP listener.

mod connections;
mod exchange;
mod headers;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use ottla_config::{BrokerConfig, RegistryConfig};
use ottla_net::{BindError, BoundListener, ListenerOptions, TlsPeer, TlsStream};
use ottla_types::HostPort;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::Handle;

use self::connections::{Activity, Connections};
use self::exchange::{Client, Server};
use crate::Security;
use crate::context::Context;

const BACKLOG: u32 = 1024;
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit on a request's line and headers, which may hold a large token.
const HEADER_BYTES_MAX: usize = 64 << 10;

/// The registry's port, which is bound but not served yet.
pub struct RegistryListener {
    socket: BoundListener,
    config: RegistryConfig,
}

impl std::fmt::Debug for RegistryListener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("RegistryListener").field(&self.socket.address()).finish()
    }
}

impl RegistryListener {
    /// Binds the configured address. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// Fails if the address cannot be resolved or bound.
    pub fn bind(config: RegistryConfig) -> io::Result<Self> {
        let HostPort { host, port } = config.listener.clone();
        let mut options = ListenerOptions::new("SCHEMA_REGISTRY", host, port);
        options.backlog = BACKLOG;
        options.receive_buffer = None;
        options.send_buffer = None;

        match BoundListener::bind(options) {
            Ok(socket) => Ok(Self { socket, config }),
            Err(BindError::Unresolved { source, .. } | BindError::Refused { source, .. }) => {
                Err(source)
            }
            Err(other) => Err(io::Error::other(other)),
        }
    }

    /// Lets `runtime` accept the connections, even while a hung disk blocks the broker's threads.
    pub(crate) fn move_to(self, runtime: &Handle) -> io::Result<Self> {
        let _entered = runtime.enter();
        Ok(Self { socket: self.socket.move_to_current_runtime()?, ..self })
    }

    /// The Kafka listener whose security applies.
    pub fn security_listener(&self) -> &str {
        &self.config.security_listener
    }

    /// The URL for clients. On all interfaces, it has the host that the security listener advertises.
    pub(crate) fn url(&self, broker: &BrokerConfig) -> String {
        let name = self.security_listener();
        let has_tls = broker.listeners.protocols.get(name).is_some_and(|it| it.has_tls());
        let scheme = if has_tls { "https" } else { "http" };

        let bound = self.socket.address();
        let host = if bound.ip().is_unspecified() {
            let advertised = broker.listeners.advertised.iter().find(|it| it.name == name);
            let host = advertised.and_then(|it| it.host.clone());
            let host = host.or_else(|| ottla_sys::canonical_host_name().ok());
            host.unwrap_or_else(|| "localhost".to_owned())
        } else {
            self.config.listener.host.clone()
        };
        format!("{scheme}://{}", HostPort::new(host, bound.port()))
    }
}

/// Accepts connections until the runtime stops. Until the broker is ready, they wait in the backlog.
pub(crate) async fn serve(
    context: Arc<Context>,
    listener: RegistryListener,
    security: Arc<dyn Security>,
) {
    security.wait_until_ready().await;

    let RegistryListener { socket, config } = listener;
    let local: IpAddr = socket.address().ip();
    let server = Arc::new(Server::new(context.clone(), &config, security, local));
    let mut connections = Connections::new(context.node.clock);

    loop {
        match socket.accept().await {
            Ok((stream, peer)) => {
                let server = server.clone();
                connections.spawn(|activity| serve_connection(server, stream, peer, activity));
            }
            // The connection is already closed, or no file descriptor is available; retrying at once would spin.
            Err(error) => {
                tracing::debug!(%error, "failed to accept a connection to the schema registry");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

async fn serve_connection(
    server: Arc<Server>,
    stream: TcpStream,
    peer: SocketAddr,
    activity: Arc<Activity>,
) {
    let (stream, tls) = match secure(&*server.security, stream).await {
        Ok(secured) => secured,
        Err(reason) => {
            return tracing::info!(%peer, %reason, "rejected a connection to the schema registry");
        }
    };

    let client = Arc::new(Client { peer, tls });
    let service = service_fn(move |request| {
        activity.record();
        let response = server.clone().respond(client.clone(), request);
        async { Ok::<_, io::Error>(response.await) }
    });

    let mut builder = http1::Builder::new();
    let served =
        builder.max_buf_size(HEADER_BYTES_MAX).serve_connection(TokioIo::new(stream), service);
    if let Err(error) = served.await {
        tracing::debug!(%peer, %error, "a connection to the schema registry has failed");
    }
}

/// Runs the TLS handshake, if the listener has one.
async fn secure(
    security: &dyn Security,
    stream: TcpStream,
) -> io::Result<(Box<dyn Stream>, Option<TlsPeer>)> {
    stream.set_nodelay(true)?;
    let Some(tls) = security.tls().map_err(io::Error::other)? else {
        return Ok((Box::new(stream), None));
    };

    let (stream, peer) = TlsStream::accept_with_peer(stream, &tls, HANDSHAKE_TIMEOUT).await?;
    Ok((Box::new(stream), Some(peer)))
}
