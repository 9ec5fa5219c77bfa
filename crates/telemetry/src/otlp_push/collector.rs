//! A client for a collector: sends parts, retries them when asked to, and tracks which encodings the collector accepts.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::body::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{Request, header};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use tokio::time::Instant;

use super::Part;
use super::answer::{self, Answer};

/// Request timeout.
const LIMIT: Duration = Duration::from_secs(10);
/// Initial retry backoff if the collector specifies no delay; doubles with each retry.
const PAUSE_FIRST: Duration = Duration::from_secs(1);
/// Maximum number of response bytes to read.
const ANSWER_MAX: usize = 64 << 10;

pub(super) struct Collector {
    client: Client<HttpConnector, Full<Bytes>>,
    uri: String,
    takes_gzip: bool,
    /// Earliest time for the next push, if the collector has requested a backoff.
    not_before: Instant,
}

/// The outcome of a push.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Taken,
    /// The first error: why a part was rejected, or why the collector is busy.
    Not(String),
    TooLarge,
}

impl Outcome {
    pub(super) fn complaint(&self) -> Option<&str> {
        match self {
            Self::Taken => None,
            Self::Not(why) => Some(why),
            Self::TooLarge => Some("the request is too large for the collector"),
        }
    }
}

impl Collector {
    pub(super) fn new(uri: String) -> Self {
        let client = Client::builder(TokioExecutor::new()).build_http();
        Self { client, uri, takes_gzip: true, not_before: Instant::now() }
    }

    pub(super) fn takes_gzip(&self) -> bool {
        self.takes_gzip
    }

    pub(super) fn not_before(&self) -> Instant {
        self.not_before
    }

    /// Sends all parts, continuing after a rejected one. Stops retrying when the next push is due.
    pub(super) async fn push(&mut self, parts: Vec<Part>, due: Instant) -> Outcome {
        let mut outcome = Outcome::Taken;
        for part in parts {
            let (uri, body) = (format!("{}/{}", self.uri, part.what), Bytes::from(part.body));
            let mut pause = PAUSE_FIRST;
            let complaint = loop {
                let (wait, why) = match self.send(&uri, body.clone(), part.is_compressed).await {
                    Answer::Taken(complaint) => break complaint,
                    Answer::Refused(why) => break Some(why),
                    Answer::TooLarge => return Outcome::TooLarge,
                    Answer::Plain if part.is_compressed => {
                        // Pushes are uncompressed from now on.
                        self.takes_gzip = false;
                        return Outcome::Not("the collector does not accept gzip".to_owned());
                    }
                    Answer::Plain => {
                        break Some("the collector does not accept protobuf".to_owned());
                    }
                    Answer::Later(wait, why) => (wait, why),
                };
                let again = Instant::now() + wait.unwrap_or_else(|| with_jitter(pause));
                pause *= 2;
                if wait.is_some() {
                    self.not_before = again;
                }
                if due <= again {
                    return Outcome::Not(why);
                }
                tokio::time::sleep_until(again).await;
            };
            if let (Outcome::Taken, Some(why)) = (&outcome, complaint) {
                outcome = Outcome::Not(why);
            }
        }
        outcome
    }

    async fn send(&self, uri: &str, body: Bytes, is_compressed: bool) -> Answer {
        let mut request = Request::post(uri).header(header::CONTENT_TYPE, "application/x-protobuf");
        if is_compressed {
            request = request.header(header::CONTENT_ENCODING, "gzip");
        }
        let request = match request.body(Full::new(body)) {
            Ok(request) => request,
            Err(error) => return Answer::Refused(error.to_string()),
        };
        let exchange = async {
            let answer = self.client.request(request).await.map_err(|error| error.to_string())?;
            let (head, body) = answer.into_parts();
            // The body may explain the status; it is ignored if it cannot be read.
            let body = Limited::new(body, ANSWER_MAX).collect().await;
            let body = body.map(|body| body.to_bytes()).unwrap_or_default();
            let retry_after = head.headers.get(header::RETRY_AFTER);
            let retry_after = retry_after.and_then(|value| value.to_str().ok());
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            Ok::<_, String>(answer::read(head.status, retry_after, &body, now))
        };
        match tokio::time::timeout(LIMIT, exchange).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(why)) => Answer::Later(None, why),
            Err(_) => Answer::Later(None, "the request timed out".to_owned()),
        }
    }
}

/// A random duration between half the backoff and the full backoff, so that nodes whose pushes failed together do not
/// retry together.
fn with_jitter(pause: Duration) -> Duration {
    let [chance] = ottla_sys::random_bytes::<1>();
    pause / 2 + pause / 2 * u32::from(chance) / u32::from(u8::MAX)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// Reads a request, responds to it, and returns the request.
    async fn answers(stream: &mut TcpStream, answer: &str) -> String {
        let mut read = Vec::new();
        while !read.ends_with(b"END") {
            read.push(stream.read_u8().await.unwrap());
        }
        let answer = format!("HTTP/1.1 {answer}\r\ncontent-length: 0\r\n\r\n");
        stream.write_all(answer.as_bytes()).await.unwrap();
        String::from_utf8(read).unwrap()
    }

    #[tokio::test]
    async fn a_busy_collector_is_asked_again_when_it_says_and_a_refused_part_is_left_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = format!("http://{}/v1", listener.local_addr().unwrap());
        let mut collector = Collector::new(uri);
        let parts = || {
            let part = |body: &str, is_compressed| Part {
                what: "metrics",
                body: body.as_bytes().to_vec(),
                is_compressed,
            };
            vec![part("one END", true), part("two END", false)]
        };
        let talk = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let first = answers(&mut stream, "429 Busy\r\nretry-after: 0").await;
            assert!(first.contains("content-encoding: gzip") && first.ends_with("one END"));
            assert!(answers(&mut stream, "400 Bad").await.ends_with("one END"));
            let second = answers(&mut stream, "200 OK").await;
            assert!(!second.contains("content-encoding") && second.ends_with("two END"));
            assert!(
                answers(&mut stream, "503 Busy\r\nretry-after: 600").await.ends_with("one END")
            );
        };
        let pushes = async {
            let due = Instant::now() + Duration::from_secs(60);
            let refused = collector.push(parts(), due).await;
            assert_eq!(refused, Outcome::Not("400 Bad Request".to_owned()));
            let busy = collector.push(parts(), due).await;
            assert_eq!(busy, Outcome::Not("503 Service Unavailable".to_owned()));
            assert!(due < collector.not_before());
        };
        tokio::join!(talk, pushes);
    }
}
