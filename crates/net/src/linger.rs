//! Lingering close: closes a connection so that the peer still receives the last response.
//!
//! If a socket is closed with unread input, or receives more later, the kernel resets the connection, and the peer
//! loses the responses that it has not read yet. So this side only shuts down its write direction (FIN), and discards
//! input until the peer closes too. Time and bytes are limited: a peer that keeps sending is eventually reset.

use std::future::Future;
use std::io;
use std::os::fd::AsFd as _;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use crate::transport::Transport;

/// Maximum number of bytes that are discarded on one connection.
const DISCARD_BYTES_MAX: usize = 16 << 20;
/// Time limit for the peer to close its side.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for the peer to close its side during server shutdown, which waits for all connections.
const SHUTDOWN_LINGER_TIMEOUT: Duration = Duration::from_millis(100);

/// Sends FIN and discards input until the peer closes, a linger limit is reached, or `stopping` completes.
pub(crate) async fn wait_for_peer_close(
    stream: &mut Transport,
    stopping: impl Future<Output = ()>,
) {
    if stream.shutdown().await.is_err() {
        return;
    }
    let mut closed = pin!(tokio::time::timeout(LINGER_TIMEOUT, discard_input(stream)));
    let mut stopping = pin!(stopping);
    std::future::poll_fn(|cx| {
        let is_done = closed.as_mut().poll(cx).is_ready() || stopping.as_mut().poll(cx).is_ready();
        if is_done { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

/// The lingering close during server shutdown: it has a shorter timeout, and is skipped if there is no unread input.
pub(crate) async fn linger_on_shutdown(stream: &mut Transport) {
    // The runtime has not been notified of bytes that arrived below a low watermark, so this asks the kernel.
    let read_byte = |socket| ottla_sys::receive(socket, &mut [0].as_mut_slice());
    let has_input = stream.tcp().is_some_and(|tcp| matches!(read_byte(tcp.as_fd()), Ok(1)));

    if !has_input || stream.shutdown().await.is_err() {
        return;
    }
    let _ = tokio::time::timeout(SHUTDOWN_LINGER_TIMEOUT, discard_input(stream)).await;
}

async fn discard_input(stream: &Transport) {
    let Some(tcp) = stream.tcp() else { return };

    let mut buffer = vec![0; 16 << 10];
    let mut remaining = DISCARD_BYTES_MAX;
    while tcp.readable().await.is_ok() {
        // The input is discarded, so TLS data is not decrypted.
        match tcp.try_read(&mut buffer) {
            Ok(read @ 1..) if read <= remaining => remaining -= read,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            _ => return,
        }
    }
}
