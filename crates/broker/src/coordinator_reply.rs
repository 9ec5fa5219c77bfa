//! Builds handler replies from coordinator responses.

use ottla_coordinator_service::CoordinatorResponse;

use crate::request::Reply;

const STOPPED: &str = "the coordinator stopped before it responded";

/// Converts a coordinator's response into a reply.
pub(crate) trait IntoReply<A> {
    /// Builds the reply by applying `respond` to the coordinator's response.
    fn reply<R>(self, respond: impl FnOnce(A) -> R + Send + 'static) -> Reply<R>
    where
        R: Send + 'static;
}

impl<A: Send + 'static> IntoReply<A> for CoordinatorResponse<A> {
    fn reply<R>(self, respond: impl FnOnce(A) -> R + Send + 'static) -> Reply<R>
    where
        R: Send + 'static,
    {
        match self {
            Self::Ready(response) => Reply::Now(respond(response)),
            Self::Pending(_) => Reply::Later(Box::pin(async move {
                match self.wait().await {
                    Some(response) => Reply::Now(respond(response)),
                    None => Reply::Close(STOPPED.into()),
                }
            })),
        }
    }
}

/// Builds a reply from the responses to several coordinator requests, in request order.
pub(crate) fn reply_all<A, R>(
    pending: Vec<CoordinatorResponse<A>>,
    respond: impl FnOnce(Vec<A>) -> R + Send + 'static,
) -> Reply<R>
where
    A: Send + 'static,
    R: Send + 'static,
{
    let mut ready = Vec::with_capacity(pending.len());
    let mut pending = pending.into_iter();
    let first_wait = loop {
        match pending.next() {
            Some(CoordinatorResponse::Ready(response)) => ready.push(response),
            Some(CoordinatorResponse::Pending(wait)) => break wait,
            None => return Reply::Now(respond(ready)),
        }
    };

    Reply::Later(Box::pin(async move {
        for next in std::iter::once(CoordinatorResponse::Pending(first_wait)).chain(pending) {
            match next.wait().await {
                Some(response) => ready.push(response),
                None => return Reply::Close(STOPPED.into()),
            }
        }
        Reply::Now(respond(ready))
    }))
}
