//! An OTLP/HTTP client: sends the parts of a push, retries them, and remembers whether the collector accepts gzip.

use std::error::Error;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::body::Bytes;
use axum::http::StatusCode;
use ottla_net::{Endpoint, HttpConnection};
use ottla_types::format_with_causes;
use tokio::time::Instant;

use super::ExportRequest;
use super::response::{self, CollectorResponse};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time that a connection may be idle and still be reused.
const MAX_IDLE_TIME: Duration = Duration::from_secs(90);
/// Initial retry backoff if the collector specifies no delay; doubles with each retry.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_RESPONSE_BYTES: usize = 64 << 10;

pub(super) struct Collector {
    /// The connection of the last request, and when it became idle.
    idle: Option<(HttpConnection, Instant)>,
    uri: String,
    accepts_gzip: bool,
    /// Earliest time for the next push, if the collector has requested a backoff.
    not_before: Instant,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum PushOutcome {
    Accepted,
    /// The first error: why a part was rejected, or why the collector is busy.
    Failed(String),
    TooLarge,
}

enum PartOutcome {
    Accepted,
    /// The collector rejected all or some of the part, for this reason. The next part is still sent.
    Rejected(String),
    /// The remaining parts are not sent.
    EndsPush(PushOutcome),
}

impl PushOutcome {
    pub(super) fn error_message(&self) -> Option<&str> {
        match self {
            Self::Accepted => None,
            Self::Failed(reason) => Some(reason),
            Self::TooLarge => Some("the request is too large for the collector"),
        }
    }
}

impl Collector {
    pub(super) fn new(uri: String) -> Self {
        Self { idle: None, uri, accepts_gzip: true, not_before: Instant::now() }
    }

    pub(super) fn accepts_gzip(&self) -> bool {
        self.accepts_gzip
    }

    pub(super) fn earliest_retry_time(&self) -> Instant {
        self.not_before
    }

    /// Sends all parts, continuing after a rejected one. Stops retrying when the next push is due.
    pub(super) async fn push(
        &mut self,
        parts: Vec<ExportRequest>,
        deadline: Instant,
    ) -> PushOutcome {
        let mut first_rejection = None;
        for part in parts {
            match self.push_part(part, deadline).await {
                PartOutcome::Accepted => {}
                PartOutcome::Rejected(reason) => {
                    first_rejection.get_or_insert(reason);
                }
                PartOutcome::EndsPush(outcome) => return outcome,
            }
        }

        first_rejection.map_or(PushOutcome::Accepted, PushOutcome::Failed)
    }

    /// Sends one part, and retries until `deadline` while the failure is temporary.
    async fn push_part(&mut self, part: ExportRequest, deadline: Instant) -> PartOutcome {
        let uri = format!("{}/{}", self.uri, part.signal);
        let body = Bytes::from(part.body);
        let mut backoff = INITIAL_BACKOFF;

        loop {
            let (requested_wait, reason) = match self
                .send(&uri, body.clone(), part.is_compressed)
                .await
            {
                CollectorResponse::Retry(wait, reason) => (wait, reason),
                CollectorResponse::Accepted(None) => return PartOutcome::Accepted,
                CollectorResponse::Accepted(Some(reason)) | CollectorResponse::Rejected(reason) => {
                    return PartOutcome::Rejected(reason);
                }
                CollectorResponse::TooLarge => return PartOutcome::EndsPush(PushOutcome::TooLarge),
                CollectorResponse::UnsupportedMediaType if part.is_compressed => {
                    // Pushes are uncompressed from now on.
                    self.accepts_gzip = false;
                    let reason = "the collector does not accept gzip".to_owned();
                    return PartOutcome::EndsPush(PushOutcome::Failed(reason));
                }
                CollectorResponse::UnsupportedMediaType => {
                    let reason = "the collector does not accept protobuf".to_owned();
                    return PartOutcome::Rejected(reason);
                }
            };

            let retry_at = Instant::now() + requested_wait.unwrap_or_else(|| with_jitter(backoff));
            backoff *= 2;

            // A wait that the collector has requested also applies to the next push.
            if requested_wait.is_some() {
                self.not_before = retry_at;
            }
            if retry_at >= deadline {
                return PartOutcome::EndsPush(PushOutcome::Failed(reason));
            }
            tokio::time::sleep_until(retry_at).await;
        }
    }

    async fn send(&mut self, uri: &str, body: Bytes, is_compressed: bool) -> CollectorResponse {
        let endpoint = match Endpoint::parse(uri) {
            Ok(endpoint) => endpoint,
            Err(error) => return CollectorResponse::Rejected(error.to_string()),
        };

        let mut headers = vec![("content-type", "application/x-protobuf")];
        headers.extend(is_compressed.then_some(("content-encoding", "gzip")));
        let exchange = async {
            let mut connection = match self.take_idle_connection().await {
                Some(connection) => connection,
                None => endpoint.connect().await?,
            };
            let response = connection.send("POST", endpoint.path(), &headers, body).await?;
            let status = StatusCode::from_u16(response.status())?;
            let retry_after = response.header("retry-after").map(str::to_owned);

            // The body may explain the status; it is ignored if it cannot be read.
            let body = response.body(MAX_RESPONSE_BYTES).await.unwrap_or_default();
            self.idle = Some((connection, Instant::now()));
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let parsed = response::parse(status, retry_after.as_deref(), &body, now);
            Ok::<_, Box<dyn Error + Send + Sync>>(parsed)
        };

        match tokio::time::timeout(REQUEST_TIMEOUT, exchange).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => CollectorResponse::Retry(None, format_with_causes(&*error)),
            Err(_) => CollectorResponse::Retry(None, "the request timed out".to_owned()),
        }
    }

    async fn take_idle_connection(&mut self) -> Option<HttpConnection> {
        let (mut connection, since) = self.idle.take()?;
        (since.elapsed() < MAX_IDLE_TIME && connection.is_reusable().await).then_some(connection)
    }
}

/// A random duration between half the backoff and the full backoff, so that nodes whose pushes failed together do not
/// retry together.
fn with_jitter(backoff: Duration) -> Duration {
    let [random] = ottla_sys::random_bytes::<1>();
    backoff / 2 + backoff / 2 * u32::from(random) / u32::from(u8::MAX)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// Reads a request, responds to it, and returns the request.
    async fn respond(stream: &mut TcpStream, response: &str) -> String {
        let mut received = Vec::new();
        while !received.ends_with(b"END") {
            received.push(stream.read_u8().await.unwrap());
        }
        let response = format!("HTTP/1.1 {response}\r\ncontent-length: 0\r\n\r\n");
        stream.write_all(response.as_bytes()).await.unwrap();
        String::from_utf8(received).unwrap()
    }

    #[tokio::test]
    async fn failure_names_the_cause_of_an_http_error() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = format!("http://{}/v1", listener.local_addr().unwrap());
        let server = async {
            // Closing a socket with unread data resets the connection.
            listener.accept().await.unwrap().0.read_u8().await.unwrap();
        };
        let mut collector = Collector::new(uri.clone());
        let ((), response) = tokio::join!(server, collector.send(&uri, Bytes::new(), false));
        let CollectorResponse::Retry(None, reason) = response else { panic!("not retried") };
        assert!(reason.contains("reset by peer"), "{reason}");
    }

    #[tokio::test]
    async fn push_honors_retry_after_and_skips_rejected_part() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = format!("http://{}/v1", listener.local_addr().unwrap());
        let mut collector = Collector::new(uri);
        let parts = || {
            let part = |body: &str, is_compressed| ExportRequest {
                signal: "metrics",
                body: body.as_bytes().to_vec(),
                is_compressed,
            };
            vec![part("one END", true), part("two END", false)]
        };
        let server = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let first = respond(&mut stream, "429 Busy\r\nretry-after: 0").await;
            assert!(first.contains("content-encoding: gzip") && first.ends_with("one END"));
            assert!(respond(&mut stream, "400 Bad").await.ends_with("one END"));
            let second = respond(&mut stream, "200 OK").await;
            assert!(!second.contains("content-encoding") && second.ends_with("two END"));
            assert!(
                respond(&mut stream, "503 Busy\r\nretry-after: 600").await.ends_with("one END")
            );
        };
        let pushes = async {
            let deadline = Instant::now() + Duration::from_secs(60);
            let rejected = collector.push(parts(), deadline).await;
            assert_eq!(rejected, PushOutcome::Failed("400 Bad Request".to_owned()));
            let busy = collector.push(parts(), deadline).await;
            assert_eq!(busy, PushOutcome::Failed("503 Service Unavailable".to_owned()));
            assert!(deadline < collector.earliest_retry_time());
        };
        tokio::join!(server, pushes);
    }
}
