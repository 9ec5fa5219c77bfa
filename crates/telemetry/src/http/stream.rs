//! Streams a large text response, compressed if the client accepts gzip.
//!
//! The text is rendered and compressed in small steps on blocking threads, just ahead of the client. A slow client
//! therefore holds no thread, and only a few parts of the response are in memory.

use std::io::{self, Write as _};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use flate2::Compression;
use flate2::write::GzEncoder;
use hyper::body::Frame;
use tokio::sync::mpsc::{self, error::SendTimeoutError};

use crate::memory::MemoryReleaser;

/// The amount of text per step, before compression.
const STEP_BYTES: usize = 256 << 10;
/// How long a client may stop reading before its response is aborted to free the snapshot.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) type TextChunks = Box<dyn Iterator<Item = String> + Send>;

/// Whether an `Accept-Encoding` header accepts gzip, and does not prefer uncompressed text.
pub(super) fn prefers_gzip(accept_encoding: &str) -> bool {
    let mut gzip = None;
    let mut identity = None;
    let mut others = None;
    for entry in accept_encoding.to_ascii_lowercase().split(',') {
        let (coding, weight) = entry.split_once(';').unwrap_or((entry, "q=1"));
        let quality = weight.trim().strip_prefix("q=").and_then(|text| text.parse::<f32>().ok());
        let quality = Some(quality.unwrap_or(0.0));
        match coding.trim() {
            "gzip" | "x-gzip" => gzip = quality,
            "identity" => identity = quality,
            "*" => others = quality,
            _ => {}
        }
    }
    let gzip = gzip.or(others).unwrap_or(0.0);
    gzip > 0.0 && identity.or(others).unwrap_or(0.0) <= gzip
}

/// The text of a response that has not been sent yet.
pub(super) struct TextStream {
    chunks: TextChunks,
    /// The rest of the current chunk.
    pending: Bytes,
    gzip: Option<GzEncoder<Vec<u8>>>,
    text_bytes: usize,
    is_complete: bool,
    memory: Arc<MemoryReleaser>,
}

/// A part of the response body.
struct Part {
    bytes: Bytes,
    is_last: bool,
}

impl TextStream {
    pub(super) fn new(chunks: TextChunks, is_gzip: bool, memory: Arc<MemoryReleaser>) -> Self {
        let gzip = is_gzip.then(|| GzEncoder::new(Vec::new(), Compression::fast()));
        Self { chunks, pending: Bytes::new(), gzip, text_bytes: 0, is_complete: false, memory }
    }

    /// Starts rendering. It stops when the body is dropped.
    pub(super) fn into_body(self) -> Body {
        Body::new(self.start(STALL_TIMEOUT))
    }

    fn start(self, stall_timeout: Duration) -> StreamedBody {
        let (sender, parts) = mpsc::channel(1);
        tokio::spawn(async move {
            if let Err(error) = self.send_parts(&sender, stall_timeout).await {
                tracing::warn!(%error, "aborted a metrics response");
            }
        });
        StreamedBody { parts, is_complete: false }
    }

    async fn send_parts(
        self,
        sender: &mpsc::Sender<Part>,
        stall_timeout: Duration,
    ) -> io::Result<()> {
        let mut unsent = Some(self);
        while let Some(stream) = unsent {
            let part;
            (part, unsent) = tokio::task::spawn_blocking(move || stream.step()).await??;
            let Err(error) = sender.send_timeout(part, stall_timeout).await else { continue };

            // Freeing a large snapshot is slow too.
            tokio::task::spawn_blocking(move || drop(unsent));
            return match error {
                SendTimeoutError::Closed(_) => Ok(()),
                SendTimeoutError::Timeout(_) => Err(io::Error::other(format!(
                    "the client stopped reading for {stall_timeout:?}"
                ))),
            };
        }
        Ok(())
    }

    /// Returns the next part and, unless that is the last one, the rest of the stream.
    fn step(mut self) -> io::Result<(Part, Option<Self>)> {
        let mut bytes = self.next_text();
        let is_last = self.is_complete;
        if let Some(gzip) = &mut self.gzip {
            gzip.write_all(&bytes)?;
            if is_last {
                gzip.try_finish()?;
            }
            bytes = std::mem::take(gzip.get_mut());
        }
        Ok((Part { bytes: bytes.into(), is_last }, (!is_last).then_some(self)))
    }

    fn next_text(&mut self) -> Vec<u8> {
        let mut text = Vec::with_capacity(STEP_BYTES);
        while text.len() < STEP_BYTES && !self.is_complete {
            if self.pending.is_empty() {
                let chunk = self.chunks.next();
                self.is_complete = chunk.is_none();
                self.pending = chunk.unwrap_or_default().into();
            }
            let length = self.pending.len().min(STEP_BYTES - text.len());
            text.extend_from_slice(&self.pending.split_to(length));
        }
        self.text_bytes += text.len();
        text
    }
}

impl Drop for TextStream {
    fn drop(&mut self) {
        // The size of an abandoned response is unknown, but a client is most likely to time out on a large one.
        self.memory.note_freed(if self.is_complete { self.text_bytes } else { usize::MAX });
    }
}

/// The receiving end. It fails unless it gets the last part, so that a truncated response does not look complete.
struct StreamedBody {
    parts: mpsc::Receiver<Part>,
    is_complete: bool,
}

impl HttpBody for StreamedBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.is_complete {
            return Poll::Ready(None);
        }
        let Some(part) = ready!(self.parts.poll_recv(context)) else {
            return Poll::Ready(Some(Err(io::Error::other("the response was aborted"))));
        };
        self.is_complete = part.is_last;
        Poll::Ready(Some(Ok(Frame::data(part.bytes))))
    }
}

#[cfg(test)]
mod tests {
    use std::thread::{self, ThreadId};

    use flate2::read::GzDecoder;

    use super::*;

    #[test]
    fn gzip_follows_accept_encoding() {
        for accepts in [
            "gzip",
            "deflate, GZip , br",
            "x-gzip",
            "*",
            "gzip;q=0.001",
            "gzip ; Q=0.5, identity;q=0.5",
            "gzip;q=1.0, identity; q=0.5, *;q=0",
        ] {
            assert!(prefers_gzip(accepts), "{accepts}");
        }
        for rejects in [
            "",
            "identity",
            "br, zstd",
            "gzipped",
            "gzip;q=0",
            "gzip;q=0.000, *",
            "*;q=0",
            "gzip;q=0.5, identity",
            "gzip;q=0.5, *;q=0.6",
            "gzip;q=high",
            "gzip;q=NaN",
        ] {
            assert!(!prefers_gzip(rejects), "{rejects}");
        }
    }

    fn start(
        chunks: impl Iterator<Item = String> + Send + 'static,
        is_gzip: bool,
        stall_timeout: Duration,
    ) -> Body {
        Body::new(
            TextStream::new(Box::new(chunks), is_gzip, MemoryReleaser::new()).start(stall_timeout),
        )
    }

    #[tokio::test]
    async fn body_contains_all_chunks() {
        let numbers: String = (0..100_000).map(|number| format!("{number}\n")).collect();
        let full_step = "x".repeat(STEP_BYTES);
        for chunks in [vec![], vec![full_step], vec![String::new(), numbers, "end".to_owned()]] {
            for is_gzip in [false, true] {
                let body = start(chunks.clone().into_iter(), is_gzip, STALL_TIMEOUT);
                let bytes = axum::body::to_bytes(body, usize::MAX).await.unwrap();
                let text = match is_gzip {
                    true => io::read_to_string(GzDecoder::new(&*bytes)),
                    false => io::read_to_string(&*bytes),
                };
                assert!(
                    text.unwrap() == chunks.concat(),
                    "{} chunks, gzip: {is_gzip}",
                    chunks.len()
                );
            }
        }
    }

    /// An endless response, and a future that returns the thread that rendered each step once the text is dropped.
    fn start_endless(stall_timeout: Duration) -> (Body, impl Future<Output = Vec<ThreadId>>) {
        let (sender, mut steps) = mpsc::unbounded_channel();
        let chunks = std::iter::repeat_with(move || {
            sender.send(thread::current().id()).unwrap();
            "x".repeat(STEP_BYTES)
        });
        let threads = async move {
            let mut threads = Vec::new();
            while let Some(thread) = steps.recv().await {
                threads.push(thread);
                assert!(threads.len() <= 2, "rendering ran ahead of the client");
            }
            threads
        };
        (start(chunks, false, stall_timeout), threads)
    }

    #[tokio::test]
    async fn stalled_client_gets_an_error_and_frees_the_snapshot() {
        let (body, threads) = start_endless(Duration::from_millis(50));
        assert!(
            !threads.await.contains(&thread::current().id()),
            "rendered on the runtime's thread"
        );
        assert!(axum::body::to_bytes(body, usize::MAX).await.is_err());
    }

    #[tokio::test]
    async fn rendering_stops_when_the_client_disconnects() {
        let (body, threads) = start_endless(STALL_TIMEOUT);
        drop(body);
        assert_eq!(threads.await.len(), 1);
    }
}
