//! One connection to a peer: sends requests, and receives their responses in order, matched by correlation id.
//!
//! Several requests may be in flight. Cancelling a call is safe: its response is read and dropped. This module does not
//! encode requests, negotiate versions or reconnect.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use ottla_codec::Parts;
#[cfg(feature = "tls")]
use ottla_tls::ClientTls;
#[cfg(feature = "tls")]
use ottla_tls::rustls::{self, ClientConnection};
use parking_lot::Mutex;
use tokio::io::AsyncRead;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinHandle;

use crate::budget::MemoryBudget;
use crate::buffer::BufferPool;
use crate::frame::{FrameReader, ReadStep};
#[cfg(feature = "tls")]
use crate::handshake::{HandshakeError, complete_handshake};
use crate::listener::canonical;
use crate::output::OutputQueue;
#[cfg(feature = "tls")]
use crate::tls_halves::{TlsWriter, split};

/// Limits of an outbound connection.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct OutboundOptions {
    /// The connect timeout, across all addresses of the host.
    pub connect_timeout: Duration,
    /// Maximum response size, in bytes.
    pub response_size_max: usize,
    /// Maximum number of requests queued for writing.
    pub queued_max: usize,
    /// The connection is closed if sent data stays unacknowledged for this long (TCP_USER_TIMEOUT); `None` uses the OS
    /// default of many minutes. No effect on systems without that option.
    pub unacknowledged_max: Option<Duration>,
    /// The TLS settings; `None` uses plain TCP.
    #[cfg(feature = "tls")]
    pub tls: Option<Arc<ClientTls>>,
}

impl Default for OutboundOptions {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(10),
            response_size_max: 256 << 20,
            queued_max: 256,
            unacknowledged_max: None,
            #[cfg(feature = "tls")]
            tls: None,
        }
    }
}

/// An error in connecting.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The host name did not resolve.
    #[error("failed to resolve {host}:{port}")]
    Unresolved {
        /// The requested host.
        host: String,
        /// The requested port.
        port: u16,
        /// The resolver's error.
        #[source]
        source: io::Error,
    },
    /// No address of the host accepts connections.
    #[error("failed to connect to {address}")]
    Refused {
        /// The address tried last.
        address: SocketAddr,
        /// The OS error.
        #[source]
        source: io::Error,
    },
    /// No address of the host responded in time.
    #[error("timed out connecting to {host}:{port} after {} ms", timeout.as_millis())]
    TimedOut {
        /// The requested host.
        host: String,
        /// The requested port.
        port: u16,
        /// The timeout.
        timeout: Duration,
    },
    /// The host is reachable, but the TLS handshake failed.
    #[error("TLS handshake with {host} failed: {reason}")]
    Insecure {
        /// The requested host.
        host: String,
        /// The reason, for example a problem with the host's certificate.
        reason: String,
    },
}

/// The error of a call. After any error other than `Encode`, the connection is unusable.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// Encoding the request failed; nothing was sent.
    #[error("failed to encode the request: {0}")]
    Encode(String),
    /// The peer closed the connection, or it was closed after an earlier failure.
    #[error("{peer} closed the connection")]
    Closed {
        /// The peer.
        peer: SocketAddr,
    },
    /// The socket failed.
    #[error("connection to {peer} failed: {message}")]
    Io {
        /// The peer.
        peer: SocketAddr,
        /// The OS error message.
        message: String,
    },
    /// The peer violated the Kafka protocol.
    #[error("Kafka protocol error from {peer}: {reason}")]
    Protocol {
        /// The peer.
        peer: SocketAddr,
        /// A description of the violation.
        reason: String,
    },
    /// The request timed out. As in Kafka's clients, the connection is closed.
    #[error("request to {peer} timed out after {} ms", timeout.as_millis())]
    TimedOut {
        /// The peer.
        peer: SocketAddr,
        /// The timeout.
        timeout: Duration,
    },
}

/// A connection to one peer. Cheap to clone; closed when the last clone is dropped.
#[derive(Clone)]
pub struct Outbound {
    inner: Arc<Inner>,
}

struct Inner {
    peer: SocketAddr,
    next_correlation_id: AtomicI32,
    sender: mpsc::Sender<Request>,
    state: Arc<State>,
    tasks: [JoinHandle<()>; 2],
}

/// State shared by the reader task, the writer task and the callers.
#[derive(Debug, Default)]
struct State {
    pending: Mutex<VecDeque<PendingRequest>>,
    closed: AtomicBool,
    on_close: Notify,
    failure: Mutex<Option<Failure>>,
}

#[derive(Clone, Debug)]
enum Failure {
    Closed,
    Io(String),
    Protocol(String),
}

#[derive(Debug)]
struct PendingRequest {
    correlation_id: i32,
    response_sender: oneshot::Sender<Bytes>,
}

struct Request {
    correlation_id: i32,
    parts: Parts,
    response_sender: Option<oneshot::Sender<Bytes>>,
}

impl fmt::Debug for Outbound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outbound").field("peer", &self.inner.peer).finish_non_exhaustive()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Outbound {
    /// Connects to the first address of `host` that accepts the connection.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn connect(
        host: &str,
        port: u16,
        options: &OutboundOptions,
    ) -> Result<Self, ConnectError> {
        let timeout = options.connect_timeout;
        let connect = async {
            Self::from_connected_stream(connect_any(host, port, timeout).await?, host, options)
                .await
        };
        match tokio::time::timeout(timeout, connect).await {
            Ok(connected) => connected,
            Err(_) => Err(ConnectError::TimedOut { host: host.to_owned(), port, timeout }),
        }
    }

    /// Takes over a stream that is connected to `host`, and starts TLS if the options enable it.
    ///
    /// # Errors
    /// Returns [`ConnectError::Insecure`] if the TLS handshake fails.
    #[cfg_attr(not(feature = "tls"), expect(unused_variables, reason = "only TLS needs the host"))]
    pub async fn from_connected_stream(
        stream: TcpStream,
        host: &str,
        options: &OutboundOptions,
    ) -> Result<Self, ConnectError> {
        #[cfg(feature = "tls")]
        if let Some(tls) = &options.tls {
            let session = start_tls(&stream, host, tls, options.connect_timeout).await?;
            let peer = configure_socket(&stream, options);
            let (reader, writer) = split(stream, session, &Arc::default());
            return Ok(Self::start(peer, reader, Writer::Tls(writer), options));
        }

        Ok(Self::from_stream(stream, options))
    }

    /// Takes over a connected stream without TLS, ignoring the `tls` option; see [`Self::from_connected_stream`]. Must
    /// be called inside a tokio runtime.
    pub fn from_stream(stream: TcpStream, options: &OutboundOptions) -> Self {
        let peer = configure_socket(&stream, options);
        let (reader, writer) = stream.into_split();
        Self::start(peer, reader, Writer::Plain(writer), options)
    }

    fn start(
        peer: SocketAddr,
        reader: impl AsyncRead + Unpin + Send + 'static,
        writer: Writer,
        options: &OutboundOptions,
    ) -> Self {
        let (sender, receiver) = mpsc::channel(options.queued_max.max(1));
        let state = Arc::new(State::default());
        let tasks = [
            tokio::spawn(write_requests(writer, receiver, Arc::clone(&state))),
            tokio::spawn(read_responses(reader, options.response_size_max, Arc::clone(&state))),
        ];
        let correlation_id = AtomicI32::new(0);
        Self {
            inner: Arc::new(Inner {
                peer,
                next_correlation_id: correlation_id,
                sender,
                state,
                tasks,
            }),
        }
    }

    /// The peer's address.
    pub fn peer(&self) -> SocketAddr {
        self.inner.peer
    }

    /// Whether the connection is known to be unusable.
    pub fn is_closed(&self) -> bool {
        self.inner.state.closed.load(Relaxed)
    }

    /// Completes when the connection has become unusable.
    pub async fn closed(&self) {
        let on_close = self.inner.state.on_close.notified();
        if !self.is_closed() {
            on_close.await;
        }
    }

    /// Sends a request and waits for its response (header and body). `encode` is given the
    /// correlation id and returns the frame without its size.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn call<E: fmt::Display>(
        &self,
        timeout: Duration,
        encode: impl FnOnce(i32) -> Result<Parts, E>,
    ) -> Result<Bytes, CallError> {
        let request = self.encode_request(encode)?;
        self.exchange(request, timeout).await
    }

    /// Not generic, so that it is not compiled again for each type of request.
    async fn exchange(&self, mut request: Request, timeout: Duration) -> Result<Bytes, CallError> {
        let (response_sender, response_receiver) = oneshot::channel();
        request.response_sender = Some(response_sender);

        let exchange = async {
            self.send(request).await?;
            response_receiver.await.map_err(|_| self.failure())
        };
        match tokio::time::timeout(timeout, exchange).await {
            Ok(result) => result,
            Err(_) => {
                self.close();
                Err(CallError::TimedOut { peer: self.inner.peer, timeout })
            }
        }
    }

    /// Sends a request that has no response (Produce with acks=0).
    ///
    /// # Errors
    /// See [`CallError`]. Success only means that the request is queued.
    pub async fn send_only<E: fmt::Display>(
        &self,
        encode: impl FnOnce(i32) -> Result<Parts, E>,
    ) -> Result<(), CallError> {
        let request = self.encode_request(encode)?;
        self.send(request).await
    }

    /// Closes the connection; waiting calls fail.
    pub fn close(&self) {
        self.inner.tasks.iter().for_each(JoinHandle::abort);
        self.inner.state.fail(Failure::Closed);
    }

    fn encode_request<E: fmt::Display>(
        &self,
        encode: impl FnOnce(i32) -> Result<Parts, E>,
    ) -> Result<Request, CallError> {
        if self.is_closed() {
            return Err(self.failure());
        }
        // Wraps around at i32::MAX; correlation ids are never negative, as in Kafka's clients.
        let correlation_id = self.inner.next_correlation_id.fetch_add(1, Relaxed) & i32::MAX;
        let parts = encode(correlation_id).map_err(|error| CallError::Encode(error.to_string()))?;
        Ok(Request { correlation_id, parts, response_sender: None })
    }

    async fn send(&self, request: Request) -> Result<(), CallError> {
        self.inner.sender.send(request).await.map_err(|_| self.failure())
    }

    fn failure(&self) -> CallError {
        let peer = self.inner.peer;
        match self.inner.state.failure.lock().clone() {
            None | Some(Failure::Closed) => CallError::Closed { peer },
            Some(Failure::Io(message)) => CallError::Io { peer, message },
            Some(Failure::Protocol(reason)) => CallError::Protocol { peer, reason },
        }
    }
}

impl State {
    /// Stores the first failure and wakes every waiting call.
    fn fail(&self, failure: Failure) {
        self.failure.lock().get_or_insert(failure);
        self.closed.store(true, Relaxed);
        self.on_close.notify_waiters();
        self.pending.lock().clear();
    }
}

/// Sets the options of a connected socket, and returns the peer's address.
fn configure_socket(stream: &TcpStream, options: &OutboundOptions) -> SocketAddr {
    // Disable Nagle's algorithm, so that small requests are not delayed. A failure here only costs latency.
    let _ = stream.set_nodelay(true);
    #[cfg(target_os = "linux")]
    if let Some(timeout) = options.unacknowledged_max {
        let _ = socket2::SockRef::from(stream).set_tcp_user_timeout(Some(timeout));
    }
    let peer = stream.peer_addr().unwrap_or_else(|_| SocketAddr::from(([0, 0, 0, 0], 0)));
    canonical(peer)
}

enum Writer {
    Plain(OwnedWriteHalf),
    #[cfg(feature = "tls")]
    Tls(TlsWriter),
}

impl Writer {
    async fn flush(&self, output: &mut OutputQueue) -> io::Result<()> {
        let mut written = 0;
        std::future::poll_fn(|cx| match self {
            Self::Plain(stream) => output.poll_flush(cx, stream.as_ref(), &mut written),
            #[cfg(feature = "tls")]
            Self::Tls(writer) => output.poll_flush_tls(cx, writer, &mut written),
        })
        .await
    }
}

/// Starts TLS on a stream that is connected to `host`.
#[cfg(feature = "tls")]
pub(crate) async fn start_tls(
    stream: &TcpStream,
    host: &str,
    tls: &ClientTls,
    timeout: Duration,
) -> Result<rustls::Connection, ConnectError> {
    let tls_error = |reason| ConnectError::Insecure { host: host.to_owned(), reason };
    let name = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let name = name.try_into().map_err(|_| tls_error("invalid host name".to_owned()))?;
    let session = ClientConnection::new(tls.config(), name);
    let mut session: rustls::Connection =
        session.map_err(|error| tls_error(error.to_string()))?.into();
    let result = complete_handshake(stream, &mut session, timeout).await;
    if let Err(HandshakeError::Rejected(reason)) = &result {
        log_failed_handshake(host, reason);
    }
    result.map_err(|error| tls_error(error.to_string()))?;
    Ok(session)
}

/// Logs a failed handshake, at a limited rate. It is logged here because only this side knows why it rejected the
/// server, and callers retry without logging each error.
fn log_failed_handshake(host: &str, reason: &str) {
    const INTERVAL: Duration = Duration::from_secs(10);
    static LOGGED: Mutex<Option<std::time::Instant>> = Mutex::new(None);
    let mut logged = LOGGED.lock();
    if logged.is_none_or(|at| at.elapsed() >= INTERVAL) {
        *logged = Some(std::time::Instant::now());
        tracing::warn!(host, reason, "TLS handshake failed on an outbound connection");
    }
}

/// Tries every address of the host. The timeout is split evenly, so that an unresponsive address leaves time for the
/// others.
pub(crate) async fn connect_any(
    host: &str,
    port: u16,
    timeout: Duration,
) -> Result<TcpStream, ConnectError> {
    let unresolved = |source| ConnectError::Unresolved { host: host.to_owned(), port, source };
    let host_only = host.trim_start_matches('[').trim_end_matches(']');
    let found = tokio::net::lookup_host((host_only, port)).await.map_err(unresolved)?;
    let found: Vec<SocketAddr> = found.collect();
    let per_address = timeout / u32::try_from(found.len()).unwrap_or(u32::MAX).max(1);
    let mut last_error = None;
    for address in found {
        last_error = match tokio::time::timeout(per_address, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(source)) => Some(ConnectError::Refused { address, source }),
            Err(_) => Some(ConnectError::TimedOut { host: host.to_owned(), port, timeout }),
        };
    }
    let no_address = || unresolved(io::Error::new(io::ErrorKind::NotFound, "no address"));
    Err(last_error.unwrap_or_else(no_address))
}

async fn write_requests(writer: Writer, mut requests: mpsc::Receiver<Request>, state: Arc<State>) {
    let mut output = OutputQueue::default();
    while let Some(request) = requests.recv().await {
        let mut next = Some(request);
        // Requests that were queued in the meantime are sent with the same write.
        while let Some(Request { correlation_id, parts, response_sender }) = next {
            if let Some(response_sender) = response_sender {
                state.pending.lock().push_back(PendingRequest { correlation_id, response_sender });
            }
            if let Err(error) = output.push_frame(parts) {
                return state.fail(Failure::Io(error.to_string()));
            }
            next = requests.try_recv().ok();
        }
        if let Err(error) = writer.flush(&mut output).await {
            return state.fail(Failure::Io(error.to_string()));
        }
        if state.closed.load(Relaxed) {
            // The reader task has failed, so the requests that were just registered would never get a response.
            return state.fail(Failure::Closed);
        }
    }
}

async fn read_responses<R: AsyncRead + Unpin>(mut stream: R, size_max: usize, state: Arc<State>) {
    let mut reader = FrameReader::new(Arc::new(BufferPool::default()));
    // `FrameReader` requires a budget, but responses need none: the caller already limits its requests.
    let budget = MemoryBudget::new(usize::MAX);
    loop {
        match reader.next_frame(size_max, &budget) {
            Err(error) => return state.fail(Failure::Protocol(error.to_string())),
            Ok(ReadStep::Frame(frame, _)) => {
                if let Err(reason) = deliver_response(&state, frame) {
                    return state.fail(Failure::Protocol(reason));
                }
            }
            Ok(ReadStep::NeedBudget(need)) => {
                reader.grant(budget.clone().acquire_for_frame(need).await)
            }
            Ok(ReadStep::NeedBytes) => {
                let filled =
                    std::future::poll_fn(|cx| reader.poll_fill(cx, &mut stream, &budget)).await;
                match filled {
                    Ok(0) => return state.fail(Failure::Closed),
                    Ok(_) => {}
                    Err(error) => return state.fail(Failure::Io(error.to_string())),
                }
            }
        }
    }
}

/// Passes a response to the oldest pending request, since Kafka responds in order. Fails if the correlation ids differ.
fn deliver_response(state: &State, frame: Bytes) -> Result<(), String> {
    let correlation_id = frame.first_chunk().map(|id| i32::from_be_bytes(*id));
    let Some(correlation_id) = correlation_id else {
        return Err("response without a correlation id".to_owned());
    };
    let Some(oldest) = state.pending.lock().pop_front() else {
        return Err(format!("unsolicited response with correlation id {correlation_id}"));
    };
    if oldest.correlation_id != correlation_id {
        let expected = oldest.correlation_id;
        return Err(format!("response has correlation id {correlation_id}, expected {expected}"));
    }
    // The caller may have stopped waiting.
    let _ = oldest.response_sender.send(frame);
    Ok(())
}
