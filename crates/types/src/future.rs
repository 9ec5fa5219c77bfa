//! Type-erased futures for crate boundaries.

use std::pin::Pin;

/// A future whose code is compiled once.
///
/// The body of an `async fn` is compiled again in every crate that awaits it. A plain function that returns this type
/// keeps the body in its own crate, at the cost of one allocation per call.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A [`BoxFuture`] that cannot be sent to another thread.
pub type LocalBoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;
