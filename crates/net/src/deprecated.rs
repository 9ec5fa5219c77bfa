//! Deprecated names from earlier releases, kept so that existing programs still compile.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::TcpStream;

use crate::{
    BoundListener, ConnectError, Endpoint, FetchError, HttpResponse, LimitsHandle, Outbound,
    OutboundOptions, ResponseFuture, Server, ServerOptions, Service, format_like_java,
};

// Enum variants cannot be imported through a type alias, so this is a re-export, which causes no warning.
#[deprecated(since = "0.1.2", note = "renamed to `ServiceResponse`")]
#[doc(hidden)]
pub use crate::ServiceResponse as Answer;

/// Deprecated alias of [`ResponseFuture`].
#[deprecated(since = "0.1.2", note = "renamed to `ResponseFuture`")]
#[doc(hidden)]
pub type AnswerFuture = ResponseFuture;

/// Deprecated alias of [`HttpResponse`].
#[deprecated(since = "0.1.2", note = "renamed to `HttpResponse`")]
pub type HttpAnswer = HttpResponse;

/// Deprecated alias of [`format_like_java`].
#[deprecated(since = "0.1.2", note = "renamed to `format_like_java`")]
#[doc(hidden)]
pub fn java_text(address: SocketAddr) -> String {
    format_like_java(address)
}

impl Endpoint {
    /// Deprecated alias of [`Self::is_remote_plaintext`].
    #[deprecated(since = "0.1.2", note = "renamed to `is_remote_plaintext`")]
    pub fn is_exposed(&self) -> bool {
        self.is_remote_plaintext()
    }

    /// Deprecated alias of [`Self::post_form`].
    #[deprecated(since = "0.1.2", note = "renamed to `post_form`")]
    pub async fn submit(
        &self,
        authorization: Option<&str>,
        form: String,
    ) -> Result<HttpResponse, FetchError> {
        self.post_form(authorization, form).await
    }
}

impl Outbound {
    /// Deprecated alias of [`Self::from_connected_stream`].
    #[deprecated(since = "0.1.2", note = "renamed to `from_connected_stream`")]
    pub async fn over(
        stream: TcpStream,
        host: &str,
        options: &OutboundOptions,
    ) -> Result<Self, ConnectError> {
        Self::from_connected_stream(stream, host, options).await
    }
}

impl Server {
    /// Deprecated alias of [`Self::start_with_limits`].
    #[deprecated(since = "0.1.2", note = "renamed to `start_with_limits`")]
    pub fn start_within<S: Service>(
        listeners: Vec<BoundListener>,
        service: Arc<S>,
        options: ServerOptions,
        limits: &LimitsHandle,
    ) -> Self {
        Self::start_with_limits(listeners, service, options, limits)
    }
}
