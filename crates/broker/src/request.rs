//! The request context that handlers receive, and the reply that they return.

use std::borrow::Cow;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use ottla_codec::Str;
use ottla_net::ConnectionContext;
use ottla_protocol::ApiKey;
use ottla_types::MonoTime;

use crate::authorization::Permissions;

/// The role of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListenerKind {
    /// Serves clients and other brokers.
    Broker,
    /// Serves other controllers, and brokers that talk to the controller.
    Controller,
}

/// The origin, version and timing of a request.
#[derive(Clone, Debug)]
pub(crate) struct RequestContext {
    pub(crate) api: ApiKey,
    /// API version of the request and the response.
    pub(crate) version: i16,
    /// Correlation id, which the response echoes.
    pub(crate) correlation_id: i32,
    pub(crate) client_id: Option<Str>,
    /// Name of the listener that received the request; responses contain the endpoints for this listener.
    pub(crate) listener: Arc<str>,
    /// The role of that listener.
    pub(crate) kind: ListenerKind,
    /// Address of the client.
    pub(crate) peer: SocketAddr,
    /// The connection that received the request.
    pub(crate) connection: Arc<ConnectionContext>,
    /// Size of the frame.
    pub(crate) bytes: u64,
    /// When the frame was fully received.
    pub(crate) received: MonoTime,
    /// When the handler was called: immediately, unless the request waited for the ACLs to load.
    pub(crate) started: MonoTime,
    /// Whether a broker forwarded the request in an Envelope.
    pub(crate) forwarded: bool,
    /// The client's identity and permissions.
    pub(crate) permissions: Permissions,
    /// The tagged fields in the header of a Fetch request, in which a follower sends its read-ahead positions.
    pub(crate) fetch_header_tags: Option<bytes::Bytes>,
}

impl RequestContext {
    /// The client id, or an empty string.
    pub(crate) fn client_id_or_empty(&self) -> &str {
        self.client_id.as_deref().unwrap_or_default()
    }

    /// The principal's name.
    pub(crate) fn user(&self) -> &str {
        self.permissions.identity.principal.name()
    }
}

/// A deferred reply.
pub(crate) type PendingReply<R> = Pin<Box<dyn Future<Output = Reply<R>> + Send>>;

/// The result of a handler.
pub(crate) enum Reply<R> {
    /// An immediate response.
    Now(R),
    /// A deferred reply. The future must not resolve to `Later` again.
    Later(PendingReply<R>),
    /// No response is sent (Produce with acks=0).
    Nothing,
    /// Closes the connection, for this reason.
    Close(Cow<'static, str>),
    /// Like `Close`, instead of a response whose errors count in the metrics (a failed Produce with acks=0).
    CloseWithErrors(R, Cow<'static, str>),
}

impl<R: Send + 'static> Reply<R> {
    /// Creates a deferred reply from a future that yields the response.
    pub(crate) fn later(wait: impl Future<Output = R> + Send + 'static) -> Self {
        Self::Later(Box::pin(async move { Self::Now(wait.await) }))
    }

    /// Makes a deferred reply finish in a separate task if it is dropped, as when the connection closes. The task is
    /// not spawned up front, because that would break the ordering of the connection's requests.
    pub(crate) fn complete_on_drop(self) -> Self {
        let Self::Later(wait) = self else { return self };
        let mut guard = SpawnOnDrop(Some(wait));
        Self::Later(Box::pin(async move {
            let reply = guard.0.as_mut().expect("the future is only taken below").await;
            guard.0.take();
            reply
        }))
    }
}

struct SpawnOnDrop<R: Send + 'static>(Option<PendingReply<R>>);

impl<R: Send + 'static> Drop for SpawnOnDrop<R> {
    fn drop(&mut self) {
        if let (Some(wait), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(wait);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn dropped_reply_completes_only_with_complete_on_drop() {
        for is_completed in [false, true] {
            let (done, completed) = oneshot::channel();
            let reply = Reply::later(async move { done.send(()) });
            drop(if is_completed { reply.complete_on_drop() } else { reply });
            assert_eq!(completed.await.is_ok(), is_completed);
        }
    }
}
