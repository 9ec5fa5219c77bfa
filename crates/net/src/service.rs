//! [`Service`], the trait that an application implements to turn request frames into responses.

use std::borrow::Cow;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use ottla_codec::Parts;

#[cfg(feature = "tls")]
use crate::handshake::TlsPeer;

/// Turns request frames into responses.
///
/// The server calls [`Service::call`] for each frame of a connection in order, on the connection's task, so it must not
/// block, except while [`may_block`](crate::may_block) is true. A request that must wait returns [`Handled::Later`].
/// Several requests of a connection may wait at the same time; their responses are still sent in request order.
pub trait Service: Send + Sync + 'static {
    /// Per-connection state, such as the authenticated user.
    type Session: Send + 'static;

    /// Called when a connection is accepted.
    fn open(&self, connection: &Arc<ConnectionContext>) -> Self::Session;

    /// The largest frame that may be read now, in bytes. Called before each frame, so that the limit can be small
    /// before authentication; `configured` is the limit in the server's options.
    fn frame_size_max(&self, session: &Self::Session, configured: usize) -> usize {
        let _ = session;
        configured
    }

    /// Handles a frame (header and body, without the size). Its memory stays charged to the memory budget until the
    /// response is queued for writing.
    fn call(
        &self,
        session: &mut Self::Session,
        connection: &Arc<ConnectionContext>,
        frame: Bytes,
    ) -> Handled;

    /// Whether the server may pass several buffered frames to [`Service::call_run`] at once. Must be false while
    /// handling one frame can change how the next is read, as during authentication.
    fn gathers(&self, session: &Self::Session) -> bool {
        let _ = session;
        false
    }

    /// Whether this frame may wait briefly for the client's other in-flight requests, so that [`Service::call_run`] gets
    /// them all. That happens only while the client keeps five requests pending, and the session [gathers](Self::gathers).
    /// The frame is dropped if an earlier request closes the connection in the meantime.
    fn coalesces(&self, frame: &Bytes) -> bool {
        let _ = frame;
        false
    }

    /// Like [`Service::coalesces`], for a frame that takes milliseconds to arrive, and whose client probably has more
    /// queued. It waits for up to 100 ms, as long as the client keeps sending.
    fn coalesces_backlog(&self, frame: &Bytes) -> bool {
        let _ = frame;
        false
    }

    /// Whether a plaintext connection that keeps [coalescing](Self::coalesces) frames like this one should move to a thread
    /// of its own, where its requests [may block](crate::may_block). Only a few connections get one, and only on a
    /// multi-threaded runtime.
    fn wants_dedicated_thread(&self, frame: &Bytes) -> bool {
        let _ = frame;
        false
    }

    /// Like [`Service::call`], for several frames that arrived together; returns one result per frame, in order.
    /// Results after one that closes the connection are ignored.
    fn call_run(
        &self,
        session: &mut Self::Session,
        connection: &Arc<ConnectionContext>,
        frames: Vec<Bytes>,
    ) -> Vec<Handled> {
        let mut handled = Vec::with_capacity(frames.len());
        for frame in frames {
            handled.push(self.call(session, connection, frame));
            if handled.last().is_some_and(Handled::is_last) {
                break;
            }
        }
        handled
    }

    /// Completes when `listener` may start accepting. Until then, connections wait in its backlog.
    fn ready(self: Arc<Self>, listener: &str) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let _ = listener;
        Box::pin(async {})
    }

    /// Called when a client's TLS handshake is rejected by either side, or times out.
    fn handshake_failed(&self, listener: &str) {
        let _ = listener;
    }

    /// Called when the connection has closed; its pending requests have already been dropped.
    fn closed(&self, session: Self::Session, connection: &Arc<ConnectionContext>) {
        let _ = (session, connection);
    }
}

/// A deferred response. It is dropped if the connection closes first.
pub type ResponseFuture = Pin<Box<dyn Future<Output = ServiceResponse> + Send>>;

/// The result of handling a frame.
pub enum Handled {
    /// The response is available immediately.
    Now(ServiceResponse),
    /// The request is waiting, for example for a disk, for replicas or for records.
    Later(ResponseFuture),
}

impl Handled {
    /// Creates a deferred response.
    pub fn later(wait: impl Future<Output = ServiceResponse> + Send + 'static) -> Self {
        Self::Later(Box::pin(wait))
    }

    /// Waits for the response.
    pub async fn answer(self) -> ServiceResponse {
        match self {
            Self::Now(response) => response,
            Self::Later(wait) => wait.await,
        }
    }

    /// Whether this is an immediate response that closes the connection, so that no further frame may be handled.
    pub fn is_last(&self) -> bool {
        matches!(self, Self::Now(response) if response.closes_connection())
    }
}

impl From<ServiceResponse> for Handled {
    fn from(response: ServiceResponse) -> Self {
        Self::Now(response)
    }
}

/// The response to a request.
#[derive(Debug)]
pub enum ServiceResponse {
    /// Response header and body, without the size.
    Send(Parts),
    /// Like `Send`, but then closes the connection and logs the reason.
    SendAndClose(Parts, Cow<'static, str>),
    /// Nothing is sent (Produce with acks=0).
    Nothing,
    /// Closes the connection without a response and logs the reason: the frame was malformed, or the peer is rejected.
    Close(Cow<'static, str>),
}

impl ServiceResponse {
    pub(crate) fn closes_connection(&self) -> bool {
        matches!(self, Self::Close(_) | Self::SendAndClose(_, _))
    }
}

/// A connection's properties and traffic counters.
#[derive(Debug)]
#[non_exhaustive]
pub struct ConnectionContext {
    /// The connection id, unique within its server.
    pub id: u64,
    /// The listener name, as configured.
    pub listener: Arc<str>,
    /// The listener's index in the list that was passed to the server.
    pub listener_index: usize,
    /// The local address.
    pub local: SocketAddr,
    /// The client's address.
    pub peer: SocketAddr,
    /// The connection's TLS parameters and client certificate; `None` for plain TCP.
    #[cfg(feature = "tls")]
    pub tls: Option<TlsPeer>,
    /// Bytes read from the client.
    pub received_bytes: AtomicU64,
    /// Bytes written to the client.
    pub sent_bytes: AtomicU64,
    /// The total time for which quotas have muted the connection, in milliseconds.
    pub throttled_ms: AtomicU64,
    /// Milliseconds for which the connection will be muted after the next response.
    pub(crate) throttle_ms: AtomicU32,
    pub(crate) coalescing_micros: AtomicU32,
}

impl ConnectionContext {
    /// A context without a socket, for tests of a service.
    pub fn detached(id: u64, listener: &str, local: SocketAddr, peer: SocketAddr) -> Self {
        let (received_bytes, sent_bytes, throttled_ms, throttle_ms) = Default::default();
        let listener = Arc::from(listener);
        Self {
            id,
            listener,
            listener_index: 0,
            local,
            peer,
            #[cfg(feature = "tls")]
            tls: None,
            received_bytes,
            sent_bytes,
            throttled_ms,
            throttle_ms,
            coalescing_micros: AtomicU32::new(0),
        }
    }

    /// During a call of the service, the mean time for which its frames have [waited](Service::coalesces).
    pub fn coalescing_time(&self) -> Duration {
        Duration::from_micros(self.coalescing_micros.load(Relaxed).into())
    }

    pub(crate) fn set_coalescing_time(&self, time: Duration) {
        self.coalescing_micros.store(u32::try_from(time.as_micros()).unwrap_or(u32::MAX), Relaxed);
    }

    /// Throttles the client after the next response (KIP-219): the connection is muted for this long. If called several
    /// times, the longest duration applies.
    pub fn pause(&self, duration: Duration) {
        let millis = u32::try_from(duration.as_millis()).unwrap_or(u32::MAX);
        let added = millis.saturating_sub(self.throttle_ms.fetch_max(millis, Relaxed));
        if added > 0 {
            self.throttled_ms.fetch_add(added.into(), Relaxed);
        }
    }
}
