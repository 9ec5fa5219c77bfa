//! Threads for the TLS handshakes of one listener.
//!
//! A signature takes up to a few milliseconds, and after an outage thousands of clients want one at once. On the threads that
//! serve requests, connected clients would wait behind all of them. Each listener has its own threads, so that a storm of
//! clients does not hold up the connections among brokers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ottla_tls::{ServerTls, rustls};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;

use crate::handshake::{HandshakeError, accept};

/// The threads; they end when this is dropped.
#[derive(Debug)]
pub(crate) struct HandshakePool {
    tls: Arc<ServerTls>,
    patience: Duration,
    handle: Handle,
    /// Only `drop` takes it.
    runtime: Option<Runtime>,
}

/// Each thread does some thousand handshakes a second.
const THREADS_MAX: usize = 8;

impl HandshakePool {
    /// Starts threads for half of the cores, which leaves the other half to requests.
    pub(crate) fn start(tls: Arc<ServerTls>, patience: Duration) -> io::Result<Self> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let runtime = Builder::new_multi_thread()
            .worker_threads((cores / 2).clamp(1, THREADS_MAX))
            .thread_name("handshakes")
            .enable_all()
            .build()?;
        Ok(Self { tls, patience, handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    /// Does a handshake on these threads, and returns the socket to the caller's. Dropping the future closes the socket.
    pub(crate) async fn shake_hands(
        &self,
        stream: TcpStream,
    ) -> Result<(TcpStream, Box<rustls::Connection>), HandshakeError> {
        // The socket moves too, so that its events wake no thread that serves requests.
        let stream = stream.into_std()?;
        let (tls, patience) = (Arc::clone(&self.tls), self.patience);
        let handshake = async move {
            let stream = TcpStream::from_std(stream)?;
            let session = accept(&stream, &tls, patience).await?;
            Ok::<_, HandshakeError>((stream.into_std()?, session))
        };
        // A set aborts its task when it is dropped.
        let mut task = JoinSet::new();
        task.spawn_on(handshake, &self.handle);
        let ended = task.join_next().await.and_then(Result::ok);
        let (stream, session) = ended.ok_or_else(|| io::Error::other("its task has ended"))??;
        Ok((TcpStream::from_std(stream)?, session))
    }
}

impl Drop for HandshakePool {
    fn drop(&mut self) {
        // Dropping a runtime would wait for its threads, which a task must not do.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
