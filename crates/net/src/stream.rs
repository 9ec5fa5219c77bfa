//! A TLS connection as a byte stream, for non-Kafka protocols such as HTTP.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use ottla_tls::rustls::{self, ClientConnection};
use ottla_tls::{ClientTls, ServerTls};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::handshake::{TlsPeer, accept, complete_handshake};
use crate::tls_halves::{TlsReader, TlsWriter, split};

/// A TLS connection over TCP, after the handshake.
pub struct TlsStream {
    reader: TlsReader,
    writer: TlsWriter,
}

impl std::fmt::Debug for TlsStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TlsStream").finish_non_exhaustive()
    }
}

impl TlsStream {
    /// Runs the server side of the handshake on an accepted connection.
    ///
    /// # Errors
    /// Fails if the handshake fails or takes longer than `timeout`; the error message gives the reason.
    pub async fn accept(stream: TcpStream, tls: &ServerTls, timeout: Duration) -> io::Result<Self> {
        Ok(Self::accept_with_peer(stream, tls, timeout).await?.0)
    }

    /// Like [`Self::accept`], and also returns the client's certificate.
    ///
    /// # Errors
    /// See [`Self::accept`].
    pub async fn accept_with_peer(
        stream: TcpStream,
        tls: &ServerTls,
        timeout: Duration,
    ) -> io::Result<(Self, TlsPeer)> {
        let session = accept(&stream, tls, timeout)
            .await
            .map_err(|error| io::Error::other(error.to_string()))?;
        let peer = TlsPeer::from_session(&session);
        Ok((Self::from_session(stream, *session), peer))
    }

    /// Runs the client side of the handshake on a connection to `host`.
    ///
    /// # Errors
    /// See [`Self::accept`]. Also fails if the server's certificate is not trusted or is for another host.
    pub async fn connect(
        stream: TcpStream,
        tls: &ClientTls,
        host: &str,
        timeout: Duration,
    ) -> io::Result<Self> {
        let name = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let name = name.try_into().map_err(io::Error::other)?;
        let session = ClientConnection::new(tls.config(), name).map_err(io::Error::other)?;
        let mut session = session.into();
        let result = complete_handshake(&stream, &mut session, timeout).await;
        result.map_err(|error| io::Error::other(error.to_string()))?;
        Ok(Self::from_session(stream, session))
    }

    pub(crate) fn from_session(stream: TcpStream, session: rustls::Connection) -> Self {
        let (reader, writer) = split(stream, session, &Arc::default());
        Self { reader, writer }
    }
}

impl AsyncRead for TlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.reader).poll_read(cx, into)
    }
}

impl AsyncWrite for TlsStream {
    /// Sends the encrypted data of the previous write first, then encrypts `bytes` and sends what the socket accepts.
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.writer.poll_send(cx))?;
        let written = self.writer.encrypt(&[IoSlice::new(bytes)])?;
        // Bytes that do not fit the socket buffer now are sent by the next write or flush.
        let _: Poll<()> = self.writer.poll_send(cx)?.map(drop);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer.poll_send(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer.send_close_notify();
        ready!(self.writer.poll_send(cx))?;
        self.writer.poll_shutdown(cx)
    }
}
