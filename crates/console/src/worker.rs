//! The console's thread. However busy the console is, it takes at most one core from the node.

use std::io;

use tokio::runtime::Builder;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{LocalSet, spawn_local};

/// The futures of `ottla` commands are large in a development build. Pages of the stack that are never touched cost nothing.
const STACK_BYTES: usize = 16 << 20;

/// A thread with its own runtime, which stops when this is dropped. Its tasks need not be `Send`, which the futures of
/// `ottla` commands are not.
#[derive(Debug)]
pub(crate) struct Worker(mpsc::UnboundedSender<Box<dyn FnOnce() + Send>>);

impl Worker {
    pub(crate) fn start() -> io::Result<Self> {
        // Each HTTP connection has at most one call in this queue.
        let (sender, mut calls) = mpsc::unbounded_channel::<Box<dyn FnOnce() + Send>>();
        let (started, result) = std::sync::mpsc::channel();
        // The runtime is built on its thread, because dropping one inside another runtime panics.
        let thread = std::thread::Builder::new().name("console".to_owned()).stack_size(STACK_BYTES);
        thread.spawn(move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) if started.send(Ok(())).is_ok() => {
                LocalSet::new().block_on(&runtime, async {
                    while let Some(call) = calls.recv().await {
                        call();
                    }
                })
            }
            failed => drop(started.send(failed.map(drop))),
        })?;
        result.recv().map_err(io::Error::other)??;
        Ok(Self(sender))
    }

    /// Runs a task to its end, even if the receiver is dropped. The receiver gets an error if the task panics.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        task: impl AsyncFnOnce() -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, receiver) = oneshot::channel();
        let start = move || drop(spawn_local(async move { drop(sender.send(task().await)) }));
        // If the thread has ended, this drops `sender`, which the receiver reports.
        drop(self.0.send(Box::new(start)));
        receiver
    }
}
