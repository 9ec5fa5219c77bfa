//! Threads for the TLS handshakes of one listener.
//!
//! Each handshake needs a signature that takes up to a few milliseconds, and after an outage thousands of clients
//! reconnect at once. On the request threads, that work would delay connected clients. Each listener has its own
//! threads, so that a storm of client handshakes does not delay inter-broker connections.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ottla_tls::{ServerTls, rustls};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;

use crate::handshake::{HandshakeError, accept};

/// The handshake threads; they exit when the pool is dropped.
#[derive(Debug)]
pub(crate) struct HandshakePool {
    tls: Arc<ServerTls>,
    timeout: Duration,
    handle: Handle,
    /// `None` only during `drop`.
    runtime: Option<Runtime>,
}

/// The maximum number of threads per listener; each handles a few thousand handshakes per second.
const THREADS_MAX: usize = 8;

impl HandshakePool {
    /// Starts threads for half of the cores, leaving the other half for requests.
    pub(crate) fn start(tls: Arc<ServerTls>, timeout: Duration) -> io::Result<Self> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let runtime = Builder::new_multi_thread()
            .worker_threads((cores / 2).clamp(1, THREADS_MAX))
            .thread_name("handshakes")
            .enable_all()
            .build()?;
        Ok(Self { tls, timeout, handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    /// Runs a handshake on the pool, and moves the socket back to the caller's runtime. Dropping the future closes the
    /// socket.
    pub(crate) async fn run_handshake(
        &self,
        stream: TcpStream,
    ) -> Result<(TcpStream, Box<rustls::Connection>), HandshakeError> {
        // The socket moves to the pool's runtime too, so that its events do not wake request threads.
        let stream = stream.into_std()?;
        let tls = Arc::clone(&self.tls);
        let timeout = self.timeout;
        let handshake = async move {
            let stream = TcpStream::from_std(stream)?;
            let session = accept(&stream, &tls, timeout).await?;
            Ok::<_, HandshakeError>((stream.into_std()?, session))
        };
        // A `JoinSet` aborts its task when dropped.
        let mut task = JoinSet::new();
        task.spawn_on(handshake, &self.handle);
        let result = task.join_next().await.and_then(Result::ok);
        let (stream, session) = result
            .ok_or_else(|| io::Error::other("the handshake task was cancelled or panicked"))??;
        Ok((TcpStream::from_std(stream)?, session))
    }
}

impl Drop for HandshakePool {
    fn drop(&mut self) {
        // Dropping a runtime blocks until its threads exit, which is not allowed inside an async task.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
