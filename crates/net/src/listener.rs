//! Binds listener sockets.

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

#[cfg(feature = "tls")]
use ottla_tls::ServerTls;
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::net::{TcpListener, TcpStream};

use crate::budget::MemoryBudget;
#[cfg(feature = "tls")]
use crate::handshake_pool::HandshakePool;

/// Where and how to listen.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ListenerOptions {
    /// Name of the listener (`PLAINTEXT`, `CONTROLLER`, ...); it is passed on to each connection.
    pub name: String,
    /// Host name or address. Empty, `0.0.0.0` and `::` mean all IPv4 and IPv6 addresses, as in Java.
    pub host: String,
    /// Port; 0 selects a free port.
    pub port: u16,
    /// `socket.listen.backlog.size`: connections that may wait to be accepted.
    pub backlog: u32,
    /// `socket.receive.buffer.bytes`; `None` uses the OS default (Kafka's -1).
    pub receive_buffer: Option<usize>,
    /// `socket.send.buffer.bytes`; `None` uses the OS default (Kafka's -1).
    pub send_buffer: Option<usize>,
    /// An arbitrary group number. Listeners with the same number count together towards the connection limits.
    pub group: u8,
    /// Whether this listener is exempt from `max.connections` and `max.connection.creation.rate`, as Kafka's
    /// inter-broker listener is. At the limit, the least recently used client connection is closed to make room.
    pub protected: bool,
    /// Whether `0.0.0.0` and `::` bind only their own address family, because another listener uses the same port in
    /// the other family.
    pub one_family: bool,
    /// Enables TLS for this listener. The settings can be reloaded while the listener runs, and then apply to new
    /// connections.
    #[cfg(feature = "tls")]
    pub tls: Option<Arc<ServerTls>>,
    /// The TLS handshake timeout.
    pub handshake_max: Duration,
    /// A request memory budget for this listener, instead of the server's.
    pub budget: Option<MemoryBudget>,
}

impl ListenerOptions {
    /// Creates options with Kafka's default buffer sizes.
    pub fn new(name: impl Into<String>, host: impl Into<String>, port: u16) -> Self {
        Self {
            name: name.into(),
            host: host.into(),
            port,
            backlog: 50,
            receive_buffer: Some(100 << 10),
            send_buffer: Some(100 << 10),
            group: 0,
            protected: false,
            one_family: false,
            #[cfg(feature = "tls")]
            tls: None,
            handshake_max: Duration::from_secs(30),
            budget: None,
        }
    }
}

/// An error in binding a listener.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    /// The host name did not resolve.
    #[error("listener {listener}: failed to resolve host {host:?}")]
    Unresolved {
        /// Name of the listener.
        listener: String,
        /// The host as configured.
        host: String,
        /// The resolver's error.
        #[source]
        source: io::Error,
    },
    /// Binding the address failed.
    #[error("listener {listener}: cannot listen on {address}")]
    Refused {
        /// Name of the listener.
        listener: String,
        /// The address.
        address: SocketAddr,
        /// The OS error.
        #[source]
        source: io::Error,
    },
}

/// A bound socket that is not served yet.
#[derive(Debug)]
pub struct BoundListener {
    pub(crate) name: Arc<str>,
    socket: TcpListener,
    /// For `localhost`: a second socket, on ::1 with the same port.
    secondary: Option<TcpListener>,
    pub(crate) address: SocketAddr,
    pub(crate) options: ListenerOptions,
    /// Present only for a TLS listener.
    #[cfg(feature = "tls")]
    pub(crate) handshakes: Option<Arc<HandshakePool>>,
    pub(crate) runtime: tokio::runtime::Handle,
}

/// The maximum number of file descriptors that are reserved for uses other than accepted connections.
const HEADROOM_MAX: u64 = 128;

/// Whether listeners should stop accepting, because another connection would use a descriptor that is reserved for
/// files and outbound connections.
pub fn is_near_open_files_max() -> bool {
    // The check needs an open descriptor; the Rust runtime guarantees that stderr is one.
    ottla_sys::is_near_open_files_max(io::stderr(), reserved_open_files)
}

/// How many file descriptors listeners leave unused, under an open file limit of `limit`.
pub fn reserved_open_files(limit: u64) -> u64 {
    (limit / 8).min(HEADROOM_MAX)
}

impl BoundListener {
    /// Binds the address. Clients can connect from then on, and are served once the listener is passed to
    /// [`crate::Server::start`]. Must be called inside a tokio runtime, on which its connections will run.
    ///
    /// # Errors
    /// Fails if the host does not resolve or the address cannot be bound.
    pub fn bind(options: ListenerOptions) -> Result<Self, BindError> {
        let address = resolve(&options)?;
        let opened = open_listener(&options, address).and_then(|socket| {
            let mut bound = socket.local_addr()?;
            // Report the address as configured, even if a dual-stack socket serves it.
            if !options.host.is_empty() && address.ip().is_unspecified() {
                bound.set_ip(address.ip());
            }
            Ok((socket, bound))
        });
        let refused =
            |source| BindError::Refused { listener: options.name.clone(), address, source };
        let (socket, bound) = opened.map_err(refused)?;

        Ok(Self {
            name: Arc::from(options.name.as_str()),
            socket,
            secondary: bind_ipv6_localhost(&options, bound)?,
            address: bound,
            #[cfg(feature = "tls")]
            handshakes: start_handshake_pool(&options).map_err(refused)?,
            options,
            runtime: tokio::runtime::Handle::current(),
        })
    }

    /// Registers the sockets with the current tokio runtime, so that accepting no longer depends on the one in which
    /// they were bound.
    ///
    /// # Errors
    /// Fails if a socket cannot be registered.
    pub fn move_to_current_runtime(self) -> io::Result<Self> {
        let register = |socket: TcpListener| TcpListener::from_std(socket.into_std()?);

        Ok(Self {
            socket: register(self.socket)?,
            secondary: self.secondary.map(register).transpose()?,
            runtime: tokio::runtime::Handle::current(),
            ..self
        })
    }

    /// Accepts a connection of either address family. An IPv4 client is always reported with an IPv4 address, whichever
    /// socket accepts it.
    ///
    /// # Errors
    /// Fails like `accept(2)`: the connection is already closed, or the process is out of file descriptors.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let accepted = match &self.secondary {
            None => self.socket.accept().await,
            Some(secondary) => {
                poll_fn(|cx| match self.socket.poll_accept(cx) {
                    Poll::Pending => secondary.poll_accept(cx),
                    accepted @ Poll::Ready(_) => accepted,
                })
                .await
            }
        };
        accepted.map(|(stream, peer)| (stream, canonical(peer)))
    }

    /// Name of the listener.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The bound address, with the actual port.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

#[cfg(feature = "tls")]
fn start_handshake_pool(options: &ListenerOptions) -> io::Result<Option<Arc<HandshakePool>>> {
    let Some(tls) = &options.tls else { return Ok(None) };
    let pool = HandshakePool::start(Arc::clone(tls), options.handshake_max)?;
    Ok(Some(Arc::new(pool)))
}

fn resolve(options: &ListenerOptions) -> Result<SocketAddr, BindError> {
    let host = if options.host.is_empty() { "::" } else { options.host.as_str() };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let unresolved = |source| BindError::Unresolved {
        listener: options.name.clone(),
        host: options.host.clone(),
        source,
    };
    let mut found = (host, options.port).to_socket_addrs().map_err(unresolved)?;
    let no_address = || unresolved(io::Error::new(io::ErrorKind::NotFound, "no address"));
    // A name such as localhost may resolve to both families. Prefer IPv4, because every client tries it.
    let all: Vec<SocketAddr> = found.by_ref().collect();
    let found = all.iter().find(|a| a.is_ipv4()).or_else(|| all.first()).copied();
    found.map(canonical).ok_or_else(no_address)
}

/// For `localhost`, also binds ::1 in addition to 127.0.0.1: clients may try either first, and librdkafka starts with
/// ::1. Fails only if the configured port is not 0 and is in use on ::1; other errors are ignored, since a machine may
/// lack ::1.
fn bind_ipv6_localhost(
    options: &ListenerOptions,
    address: SocketAddr,
) -> Result<Option<TcpListener>, BindError> {
    let is_localhost = options.host.eq_ignore_ascii_case("localhost");
    let other = SocketAddr::from((Ipv6Addr::LOCALHOST, address.port()));
    if !is_localhost || address.is_ipv6() {
        return Ok(None);
    }
    let opened = new_socket(options, other, Some(true))
        .and_then(|socket| TcpListener::from_std(socket.into()));
    match opened {
        Err(source) if source.kind() == io::ErrorKind::AddrInUse && options.port != 0 => {
            let listener = options.name.clone();
            Err(BindError::Refused { listener, address: other, source })
        }
        opened => Ok(opened.ok()),
    }
}

fn open_listener(options: &ListenerOptions, address: SocketAddr) -> io::Result<TcpListener> {
    let is_dual_stack = address.ip().is_unspecified() && !options.one_family;
    let socket = if is_dual_stack {
        let both = SocketAddr::from((Ipv6Addr::UNSPECIFIED, address.port()));
        match new_socket(options, both, Some(false)) {
            // Fall back to IPv4 on a machine without IPv6, but not if the port is in use.
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
                let any = SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port()));
                new_socket(options, any, None)?
            }
            opened => opened?,
        }
    } else {
        new_socket(options, address, address.is_ipv6().then_some(true))?
    };
    TcpListener::from_std(socket.into())
}

/// `only_v6` sets whether an IPv6 socket serves only IPv6, overriding the system's `bindv6only`.
fn new_socket(
    options: &ListenerOptions,
    address: SocketAddr,
    only_v6: Option<bool>,
) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if let Some(only_v6) = only_v6 {
        socket.set_only_v6(only_v6)?;
    }
    // Lets a restarted broker bind although old connections are in TIME_WAIT.
    socket.set_reuse_address(true)?;
    // Accepted sockets inherit the receive buffer size. It must be set before listening to affect the TCP window scale.
    if let Some(bytes) = options.receive_buffer {
        socket.set_recv_buffer_size(bytes)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(i32::try_from(options.backlog).unwrap_or(i32::MAX))?;
    Ok(socket)
}

pub(crate) fn configure_socket(stream: &TcpStream, options: &ListenerOptions) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    socket.set_keepalive(true)?;
    match options.send_buffer {
        Some(bytes) => socket.set_send_buffer_size(bytes),
        // Limit the unsent bytes, or the kernel would buffer megabytes for a client that stops reading.
        #[cfg(target_os = "linux")]
        None => socket.set_tcp_notsent_lowat(128 << 10),
        #[cfg(not(target_os = "linux"))]
        None => Ok(()),
    }
}

/// Converts ::ffff:1.2.3.4, which a dual-stack socket returns for IPv4 clients, to 1.2.3.4.
pub fn canonical(address: SocketAddr) -> SocketAddr {
    match address.ip().to_canonical() {
        ip @ IpAddr::V4(_) => SocketAddr::new(ip, address.port()),
        // Return the original address, to preserve its IPv6 scope id.
        IpAddr::V6(_) => address,
    }
}

/// An address as Java prints it: IPv6 with all eight groups and the scope. Kafka uses this form in its protocol and
/// metrics.
pub fn format_like_java(address: SocketAddr) -> String {
    let SocketAddr::V6(v6) = canonical(address) else {
        return address.ip().to_canonical().to_string();
    };
    let groups = v6.ip().segments().map(|group| format!("{group:x}")).join(":");
    match v6.scope_id() {
        0 => groups,
        scope => format!("{groups}%{scope}"),
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddrV6;

    use super::*;

    /// The peer address that the listener sees for a client on a loopback address; `None` if the client cannot connect.
    async fn observed_peer_ip(listener: &BoundListener, from: IpAddr) -> Option<IpAddr> {
        let port = listener.address().port();
        let client = std::net::TcpStream::connect((from, port)).ok()?;
        let (_stream, peer) = listener.accept().await.unwrap();
        assert_eq!(peer, client.local_addr().unwrap());
        Some(peer.ip())
    }

    #[tokio::test]
    async fn wildcard_address_binds_both_families() {
        let (v4, v6) = (IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST));
        let has_v6 = std::net::TcpListener::bind((v6, 0)).is_ok();
        for (host, displayed) in
            [("", "[::]"), ("0.0.0.0", "0.0.0.0"), ("::", "[::]"), ("[::]", "[::]")]
        {
            let listener = BoundListener::bind(ListenerOptions::new("A", host, 0)).unwrap();
            let port = listener.address().port();
            assert!(
                !has_v6 || listener.address().to_string() == format!("{displayed}:{port}"),
                "{host}"
            );
            assert_eq!(observed_peer_ip(&listener, v4).await, Some(v4), "{host}");
            assert_eq!(observed_peer_ip(&listener, v6).await, has_v6.then_some(v6), "{host}");
            // The port must be free in both families.
            for taken in ["", "0.0.0.0", "::"] {
                let error =
                    BoundListener::bind(ListenerOptions::new("B", taken, port)).unwrap_err();
                let BindError::Refused { source, .. } = error else { panic!("{error}") };
                assert_eq!(source.kind(), io::ErrorKind::AddrInUse, "{host} {taken}");
            }
        }
    }

    #[tokio::test]
    async fn two_listeners_may_share_a_port_by_family() {
        let (v4, v6) = (IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST));
        if std::net::TcpListener::bind((v6, 0)).is_err() {
            return;
        }
        let bind = |host, port| {
            let mut options = ListenerOptions::new("A", host, port);
            options.one_family = true;
            BoundListener::bind(options).unwrap()
        };
        let first = bind("0.0.0.0", 0);
        let second = bind("::", first.address().port());
        assert_eq!(observed_peer_ip(&first, v4).await, Some(v4));
        assert_eq!(observed_peer_ip(&second, v6).await, Some(v6));
    }

    #[test]
    fn addresses_are_formatted_as_in_java() {
        let text =
            |address: &str| format_like_java(SocketAddr::new(address.parse().unwrap(), 9092));
        assert_eq!(text("127.0.0.1"), "127.0.0.1");
        assert_eq!(text("::ffff:10.1.2.3"), "10.1.2.3");
        assert_eq!(text("::1"), "0:0:0:0:0:0:0:1");
        assert_eq!(text("2001:db8::A:0:1"), "2001:db8:0:0:0:a:0:1");
        let link = SocketAddrV6::new("fe80::1".parse().unwrap(), 9092, 0, 2);
        assert_eq!(format_like_java(link.into()), "fe80:0:0:0:0:0:0:1%2");
    }

    #[tokio::test]
    async fn backlog_holds_a_burst_of_connections() {
        let mut options = ListenerOptions::new("A", "127.0.0.1", 0);
        options.backlog = 300;
        let listener = BoundListener::bind(options).unwrap();
        // Nothing accepts these connections. A connection that finds the backlog full is only retried after a second.
        let timeout = Duration::from_millis(900);
        let connect = |_| std::net::TcpStream::connect_timeout(&listener.address(), timeout);
        let waiting: Result<Vec<_>, _> = (0..300).map(connect).collect();
        assert_eq!(waiting.unwrap().len(), 300);
    }

    #[tokio::test]
    async fn bind_error_includes_the_address_and_cause() {
        let first = BoundListener::bind(ListenerOptions::new("A", "127.0.0.1", 0)).unwrap();
        let port = first.address().port();
        for (host, port, kind) in [
            ("127.0.0.1", port, io::ErrorKind::AddrInUse),
            ("192.0.2.1", 0, io::ErrorKind::AddrNotAvailable),
        ] {
            let error = BoundListener::bind(ListenerOptions::new("B", host, port)).unwrap_err();
            let text = format!("listener B: cannot listen on {host}:{port}");
            assert_eq!(error.to_string(), text);
            let BindError::Refused { source, .. } = error else { panic!("{error}") };
            assert_eq!(source.kind(), kind, "{text}");
        }
    }

    #[tokio::test]
    async fn binding_localhost_fails_if_its_ipv6_port_is_in_use() {
        let Ok(other) = std::net::TcpListener::bind((Ipv6Addr::LOCALHOST, 0)) else { return };
        let taken = other.local_addr().unwrap();
        let bind = |port| BoundListener::bind(ListenerOptions::new("A", "localhost", port));
        let error = bind(taken.port()).unwrap_err();
        assert_eq!(error.to_string(), format!("listener A: cannot listen on {taken}"));
        assert!(bind(0).is_ok());
    }

    #[tokio::test]
    async fn resolve_error_includes_the_host() {
        let error = BoundListener::bind(ListenerOptions::new("A", "no such host", 1)).unwrap_err();
        assert!(error.to_string().contains("failed to resolve host \"no such host\""), "{error}");
    }
}
