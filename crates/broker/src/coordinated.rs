//! Builds handler replies from coordinator responses.

use ottla_coordinators::CoordinatorAnswer;

use crate::request::Reply;

const STOPPED: &str = "the coordinator stopped";

/// Converts a coordinator's response into a reply.
pub(crate) trait IntoReply<A> {
    /// Builds the reply by applying `respond` to the coordinator's response.
    fn reply<R>(self, answer: impl FnOnce(A) -> R + Send + 'static) -> Reply<R>
    where
        R: Send + 'static;
}

impl<A: Send + 'static> IntoReply<A> for CoordinatorAnswer<A> {
    fn reply<R>(self, answer: impl FnOnce(A) -> R + Send + 'static) -> Reply<R>
    where
        R: Send + 'static,
    {
        match self {
            Self::Now(response) => Reply::Now(answer(response)),
            Self::Later(_) => Reply::Later(Box::pin(async move {
                match self.wait().await {
                    Some(response) => Reply::Now(answer(response)),
                    None => Reply::Close(STOPPED.into()),
                }
            })),
        }
    }
}

/// Builds a reply from the responses to several coordinator requests, in request order.
pub(crate) fn reply_all<A, R>(
    asked: Vec<CoordinatorAnswer<A>>,
    answer: impl FnOnce(Vec<A>) -> R + Send + 'static,
) -> Reply<R>
where
    A: Send + 'static,
    R: Send + 'static,
{
    let mut ready = Vec::with_capacity(asked.len());
    let mut asked = asked.into_iter();
    while let Some(next) = asked.next() {
        let wait = match next {
            CoordinatorAnswer::Now(response) => {
                ready.push(response);
                continue;
            }
            CoordinatorAnswer::Later(wait) => wait,
        };
        return Reply::Later(Box::pin(async move {
            for next in std::iter::once(CoordinatorAnswer::Later(wait)).chain(asked) {
                match next.wait().await {
                    Some(response) => ready.push(response),
                    None => return Reply::Close(STOPPED.into()),
                }
            }
            Reply::Now(answer(ready))
        }));
    }
    Reply::Now(answer(ready))
}
