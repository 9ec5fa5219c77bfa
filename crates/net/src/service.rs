//! The interface to the server's user: a [`Service`] turns frames into answers.

use std::borrow::Cow;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use ottla_codec::Parts;

use crate::handshake::TlsPeer;

/// Turns the frames of connections into answers.
///
/// The server calls [`Service::call`] for the frames of one connection in order, on the connection's own task, so it
/// must not block. A request that must wait returns [`Handled::Later`]. Several requests of a connection may wait at
/// the same time; their answers are still sent in the order of the requests.
pub trait Service: Send + Sync + 'static {
    /// State of one connection, for instance its authenticated user.
    type Session: Send + 'static;

    /// A connection was accepted.
    fn open(&self, connection: &Arc<ConnectionContext>) -> Self::Session;

    /// Largest frame that may be read now, in bytes. It is called before each frame, so that the limit can be small
    /// before authentication; `configured` is the limit in the server's options.
    fn frame_size_max(&self, session: &Self::Session, configured: usize) -> usize {
        let _ = session;
        configured
    }

    /// Handles a frame (header and body, without the size). Its memory stays charged to the memory budget until the
    /// answer is queued for writing.
    fn call(
        &self,
        session: &mut Self::Session,
        connection: &Arc<ConnectionContext>,
        frame: Bytes,
    ) -> Handled;

    /// Whether frames that have arrived together may be passed on together now. This is not possible while the answer
    /// to one frame decides how the next is read.
    fn gathers(&self, session: &Self::Session) -> bool {
        let _ = session;
        false
    }

    /// As [`Service::call`], for several frames that arrived together, in order, with one result for each. Results
    /// after one that closes the connection are ignored.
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

    /// Completes when a listener may accept connections. Until then they wait in its backlog.
    fn ready(self: Arc<Self>, listener: &str) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let _ = listener;
        Box::pin(async {})
    }

    /// A client's TLS handshake was rejected by one side, or took too long.
    fn handshake_failed(&self, listener: &str) {
        let _ = listener;
    }

    /// The connection has ended; requests that still waited were dropped before.
    fn closed(&self, session: Self::Session, connection: &Arc<ConnectionContext>) {
        let _ = (session, connection);
    }
}

/// An answer that comes later. Dropped unfinished when the connection closes.
pub type AnswerFuture = Pin<Box<dyn Future<Output = Answer> + Send>>;

/// Result of a frame.
pub enum Handled {
    /// The answer is known already.
    Now(Answer),
    /// The request waits, for instance for a disk, for replicas or for records.
    Later(AnswerFuture),
}

impl Handled {
    /// An answer that comes later.
    pub fn later(wait: impl Future<Output = Answer> + Send + 'static) -> Self {
        Self::Later(Box::pin(wait))
    }

    /// The answer, once it is known.
    pub async fn answer(self) -> Answer {
        match self {
            Self::Now(answer) => answer,
            Self::Later(wait) => wait.await,
        }
    }

    /// Whether the connection ends with this.
    pub fn is_last(&self) -> bool {
        matches!(self, Self::Now(Answer::Close(_) | Answer::SendAndClose(_, _)))
    }
}

impl From<Answer> for Handled {
    fn from(answer: Answer) -> Self {
        Self::Now(answer)
    }
}

/// The answer to a request.
#[derive(Debug)]
pub enum Answer {
    /// Response header and body, without the size.
    Send(Parts),
    /// As `Send`, then the connection is closed, and the text is logged.
    SendAndClose(Parts, Cow<'static, str>),
    /// Nothing is sent (Produce with acks=0).
    Nothing,
    /// The connection is closed without an answer, and the text is logged: the frame was malformed, or the peer is
    /// refused.
    Close(Cow<'static, str>),
}

/// Properties of a connection, and counters of its traffic.
#[derive(Debug)]
#[non_exhaustive]
pub struct ConnectionContext {
    /// Number of this connection, unique in its server.
    pub id: u64,
    /// Name of its listener, as configured.
    pub listener: Arc<str>,
    /// Position of that listener in the list that was passed to the server.
    pub listener_index: usize,
    /// The local address.
    pub local: SocketAddr,
    /// The client's address.
    pub peer: SocketAddr,
    /// The connection's encryption, and the client's certificate; `None` for plain TCP.
    pub tls: Option<TlsPeer>,
    /// Bytes read from the client.
    pub received_bytes: AtomicU64,
    /// Bytes written to the client.
    pub sent_bytes: AtomicU64,
    /// Milliseconds for which the client will be throttled after the next answer.
    pub(crate) pause_ms: AtomicU32,
}

impl ConnectionContext {
    /// A context without a socket, for tests of a service.
    pub fn detached(id: u64, listener: &str, local: SocketAddr, peer: SocketAddr) -> Self {
        let (received_bytes, sent_bytes, pause_ms) = Default::default();
        let listener = Arc::from(listener);
        Self {
            id,
            listener,
            listener_index: 0,
            local,
            peer,
            tls: None,
            received_bytes,
            sent_bytes,
            pause_ms,
        }
    }

    /// Throttles the client after the next answer (KIP-219): nothing is read from it for this time. Of several calls
    /// the longest time counts.
    pub fn pause(&self, time: Duration) {
        self.pause_ms.fetch_max(u32::try_from(time.as_millis()).unwrap_or(u32::MAX), Relaxed);
    }
}
