//! The signals that shut a node down.

use std::time::Duration;

use ottla_cli::{Exit, Failure};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

/// Signals within this interval are treated as a single signal.
const DEBOUNCE_INTERVAL: Duration = Duration::from_millis(200);

/// Handlers for SIGTERM and SIGINT.
pub(crate) struct ShutdownSignals {
    /// Whether a signal arrived during startup and has not been handled yet.
    is_pending: bool,
    terminate: Signal,
    interrupt: Signal,
}

impl ShutdownSignals {
    pub(crate) fn new() -> Result<Self, Failure> {
        let signal = |kind| {
            signal(kind).map_err(|error| {
                Failure::new(Exit::Failed, format!("failed to install signal handlers: {error}"))
            })
        };
        Ok(Self {
            is_pending: false,
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Makes the next call to `wait_for_first_signal` return immediately, for a signal that arrived during startup.
    pub(crate) fn set_pending(&mut self) {
        self.is_pending = true;
    }

    pub(crate) async fn wait_for_first_signal(&mut self) {
        if std::mem::take(&mut self.is_pending) {
            return;
        }
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }

    /// Forwards the first and the second signal over a channel, for a task that does not handle signals itself.
    pub(crate) fn into_channel(mut self) -> mpsc::Receiver<()> {
        let (sender, receiver) = mpsc::channel(2);
        tokio::spawn(async move {
            self.wait_for_first_signal().await;
            if sender.send(()).await.is_ok() {
                self.wait_for_second_signal().await;
                // Fails if the receiver has already shut down.
                let _ = sender.send(()).await;
            }
        });
        receiver
    }

    /// Waits for a second shutdown signal. Signals that closely follow the first are ignored, because the `timeout`
    /// command and wrapper scripts can deliver one signal twice: to the process and to its process group.
    pub(crate) async fn wait_for_second_signal(&mut self) {
        let first_at = tokio::time::Instant::now();
        loop {
            self.wait_for_first_signal().await;
            if first_at.elapsed() > DEBOUNCE_INTERVAL {
                return;
            }
        }
    }
}
