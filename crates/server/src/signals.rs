//! The signals that shut a node down.

use std::time::Duration;

use ottla_cli::{Exit, Failure};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

/// Signals within this interval are treated as a single signal.
const ECHO: Duration = Duration::from_millis(200);

/// Handlers for SIGTERM and SIGINT.
pub(crate) struct Stop {
    /// Whether a signal arrived during startup and has not been handled yet.
    kept: bool,
    terminate: Signal,
    interrupt: Signal,
}

impl Stop {
    pub(crate) fn new() -> Result<Self, Failure> {
        let signal = |kind| {
            signal(kind).map_err(|error| {
                Failure::new(Exit::Failed, format!("failed to install signal handlers: {error}"))
            })
        };
        Ok(Self {
            kept: false,
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Makes the next call to `first` return immediately, for a signal that arrived during startup.
    pub(crate) fn again(&mut self) {
        self.kept = true;
    }

    /// Waits for a shutdown signal.
    pub(crate) async fn first(&mut self) {
        if std::mem::take(&mut self.kept) {
            return;
        }
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }

    /// Forwards the first and the second signal over a channel, for a task that does not handle signals itself.
    pub(crate) fn messages(mut self) -> mpsc::Receiver<()> {
        let (sender, receiver) = mpsc::channel(2);
        tokio::spawn(async move {
            self.first().await;
            if sender.send(()).await.is_ok() {
                self.second().await;
                // Fails if the receiver has already shut down.
                let _ = sender.send(()).await;
            }
        });
        receiver
    }

    /// Waits for a second shutdown signal. `timeout`, and a shell that runs a wrapper, signal a process and then its
    /// process group, so signals that closely follow the first are ignored.
    pub(crate) async fn second(&mut self) {
        let first = tokio::time::Instant::now();
        loop {
            self.first().await;
            if ECHO < first.elapsed() {
                return;
            }
        }
    }
}
