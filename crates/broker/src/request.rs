//! A request as handlers get it, and what they answer.

use std::borrow::Cow;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use ottla_codec::Str;
use ottla_net::ConnectionContext;
use ottla_protocol::ApiKey;
use ottla_types::MonoTime;

use crate::authorization::Rights;

/// What a listener is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListenerKind {
    /// Clients and other brokers.
    Broker,
    /// Controllers and brokers that talk to the controller.
    Controller,
}

/// The origin, version and timing of a request.
#[derive(Clone, Debug)]
pub(crate) struct RequestContext {
    /// The API.
    pub(crate) api: ApiKey,
    /// Version of request and answer.
    pub(crate) version: i16,
    /// Correlation id, which the answer repeats.
    pub(crate) correlation_id: i32,
    /// Client id.
    pub(crate) client_id: Option<Str>,
    /// Name of the listener that received the request; answers have the endpoints of this listener.
    pub(crate) listener: Arc<str>,
    /// What that listener is for.
    pub(crate) kind: ListenerKind,
    /// Address of the client.
    pub(crate) peer: SocketAddr,
    /// The connection that received the request.
    pub(crate) connection: Arc<ConnectionContext>,
    /// Size of the frame.
    pub(crate) bytes: u64,
    /// When the frame was received completely.
    pub(crate) received: MonoTime,
    /// When the handler was called: at once, unless the request has waited for the ACLs.
    pub(crate) begun: MonoTime,
    /// Set for the inner request of an Envelope, whose response is returned as bytes.
    pub(crate) forwarded: bool,
    /// Who the client is, and what it may do.
    pub(crate) rights: Rights,
}

impl RequestContext {
    /// The client id, or the empty text.
    pub(crate) fn client(&self) -> &str {
        self.client_id.as_deref().unwrap_or_default()
    }

    /// The name of the user.
    pub(crate) fn user(&self) -> &str {
        self.rights.identity.principal.name()
    }
}

/// A response that comes later.
pub(crate) type Pending<R> = Pin<Box<dyn Future<Output = Reply<R>> + Send>>;

/// What a handler answers.
pub(crate) enum Reply<R> {
    /// The response.
    Now(R),
    /// The response is the future's result, which must not be `Later` again.
    Later(Pending<R>),
    /// No response is wanted (Produce with acks=0).
    Nothing,
    /// Closes the connection, for this reason.
    Close(Cow<'static, str>),
}

impl<R: Send + 'static> Reply<R> {
    /// A response that comes later.
    pub(crate) fn later(wait: impl Future<Output = R> + Send + 'static) -> Self {
        Self::Later(Box::pin(async move { Self::Now(wait.await) }))
    }

    /// The same reply, whose wait goes on in a task of its own if the connection closes. A task from the beginning would
    /// lose the order of the connection's requests.
    pub(crate) fn completed_in_any_case(self) -> Self {
        let Self::Later(wait) = self else { return self };
        let mut unfinished = Unfinished(Some(wait));
        Self::Later(Box::pin(async move {
            let reply = unfinished.0.as_mut().expect("it is taken only below").await;
            unfinished.0.take();
            reply
        }))
    }
}

struct Unfinished<R: Send + 'static>(Option<Pending<R>>);

impl<R: Send + 'static> Drop for Unfinished<R> {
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
    async fn a_dropped_reply_is_completed_only_on_request() {
        for is_completed in [false, true] {
            let (done, completed) = oneshot::channel();
            let reply = Reply::later(async move { done.send(()) });
            drop(if is_completed { reply.completed_in_any_case() } else { reply });
            assert_eq!(completed.await.is_ok(), is_completed);
        }
    }
}
