//! The transport below a connection's frames: plain TCP or TLS.
//!
//! It is an enum, so that plaintext connections pay nothing for TLS.

use std::io;
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::task::{Context, Poll};

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;

use crate::detached_socket::DetachedSocket;
use crate::output::OutputQueue;
#[cfg(feature = "tls")]
use crate::tls_halves::{TlsReader, TlsWriter};

/// The stream of an accepted connection.
pub(crate) enum Transport {
    Plain(TcpStream),
    /// Plain TCP, while the connection has a dedicated thread.
    Detached(DetachedSocket),
    #[cfg(feature = "tls")]
    Tls(Box<(TlsReader, TlsWriter)>),
}

impl Transport {
    /// The socket, unless it is detached from the runtime.
    pub(crate) fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Plain(stream) => Some(stream),
            Self::Detached(_) => None,
            #[cfg(feature = "tls")]
            Self::Tls(halves) => Some(halves.1.socket.as_ref()),
        }
    }

    pub(crate) fn is_detached(&self) -> bool {
        matches!(self, Self::Detached(_))
    }

    /// See [`ottla_sys::set_receive_low_watermark`].
    pub(crate) fn set_low_watermark(&mut self, bytes: u32) -> io::Result<()> {
        if let Self::Detached(socket) = self {
            socket.set_low_watermark(bytes);
            return Ok(());
        }
        ottla_sys::set_receive_low_watermark(self.as_fd(), bytes)
    }

    /// The most bytes that can have left the socket without being readable yet.
    pub(crate) fn undecrypted_bytes_max(&self) -> usize {
        match self {
            Self::Plain(_) | Self::Detached(_) => 0,
            #[cfg(feature = "tls")]
            Self::Tls(_) => crate::tls_halves::RECORD_PLAINTEXT_MAX,
        }
    }

    /// Writes the queued output; see [`OutputQueue::poll_flush`].
    pub(crate) fn poll_flush(
        &mut self,
        output: &mut OutputQueue,
        cx: &mut Context<'_>,
        written: &mut usize,
    ) -> Poll<io::Result<()>> {
        match self {
            Self::Plain(stream) => output.poll_flush(cx, stream, written),
            Self::Detached(socket) => socket.poll_flush(output, written),
            #[cfg(feature = "tls")]
            Self::Tls(halves) => output.poll_flush_tls(cx, &halves.1, written),
        }
    }

    /// Sends a TLS close_notify alert, if TLS is used. This is best effort and never blocks, since not every peer reads
    /// the alert.
    pub(crate) fn send_close_notify(&self) {
        #[cfg(feature = "tls")]
        if let Self::Tls(halves) = self {
            halves.1.send_close_notify();
        }
    }

    /// Shuts down the write direction (FIN).
    pub(crate) async fn shutdown(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(stream) => stream.shutdown().await,
            Self::Detached(socket) => SockRef::from(&*socket).shutdown(Shutdown::Write),
            #[cfg(feature = "tls")]
            Self::Tls(halves) => halves.1.socket.shutdown().await,
        }
    }
}

impl AsFd for Transport {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Plain(stream) => stream.as_fd(),
            Self::Detached(socket) => socket.as_fd(),
            #[cfg(feature = "tls")]
            Self::Tls(halves) => halves.1.socket.as_ref().as_fd(),
        }
    }
}

impl AsyncRead for Transport {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, into),
            Self::Detached(socket) => socket.poll_read(into),
            #[cfg(feature = "tls")]
            Self::Tls(halves) => Pin::new(&mut halves.0).poll_read(cx, into),
        }
    }
}
