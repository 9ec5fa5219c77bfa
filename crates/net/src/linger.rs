//! Lingering close: closes a connection so that the peer still receives the last response.
//!
//! If a socket is closed with unread input, or receives more later, the kernel resets the connection, and the peer
//! loses the responses that it has not read yet. So this side only shuts down its write direction (FIN), and discards
//! input until the peer closes too. Time and bytes are limited: a peer that keeps sending is eventually reset.

use std::future::Future;
use std::io;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use crate::transport::Transport;

/// Maximum number of bytes that are discarded on one connection.
const BYTES_MAX: usize = 16 << 20;
/// Time limit for the peer to close its side.
const TIME_MAX: Duration = Duration::from_secs(2);
/// The same limit during server shutdown, which waits for the connections.
const TIME_MAX_STOPPING: Duration = Duration::from_millis(100);

/// Waits until the peer closes, or the server starts to shut down.
pub(crate) async fn until_closed(stream: &mut Transport, stopping: impl Future<Output = ()>) {
    if stream.shutdown().await.is_err() {
        return;
    }
    let mut closed = pin!(tokio::time::timeout(TIME_MAX, discard(stream)));
    let mut stopping = pin!(stopping);
    std::future::poll_fn(|cx| {
        let over = closed.as_mut().poll(cx).is_ready() || stopping.as_mut().poll(cx).is_ready();
        if over { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

/// For server shutdown: waits only if there is unread input from the peer.
pub(crate) async fn in_a_hurry(stream: &mut Transport) {
    let mut one = [0];
    if !matches!(stream.tcp().try_read(&mut one), Ok(1)) || stream.shutdown().await.is_err() {
        return;
    }
    // After this time the connection is closed anyway.
    let _ = tokio::time::timeout(TIME_MAX_STOPPING, discard(stream)).await;
}

async fn discard(stream: &Transport) {
    let mut buffer = vec![0; 16 << 10];
    let mut left = BYTES_MAX;
    while stream.tcp().readable().await.is_ok() {
        // The input is discarded, so TLS data is not decrypted.
        match stream.tcp().try_read(&mut buffer) {
            Ok(read @ 1..) if read <= left => left -= read,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            _ => return,
        }
    }
}
