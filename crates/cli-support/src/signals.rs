//! The signals that terminate a command: SIGINT and SIGTERM.

use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

/// Listens for SIGINT and SIGTERM.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    /// Installs the handlers. From then on, the signals no longer terminate the process: the command must exit itself.
    ///
    /// # Errors
    /// Fails if the handlers cannot be installed.
    pub fn new() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    /// Waits for a signal, and returns the conventional exit code for it (128 + signal number).
    pub async fn next(&mut self) -> u8 {
        let kind = tokio::select! {
            _ = self.interrupt.recv() => SignalKind::interrupt(),
            _ = self.terminate.recv() => SignalKind::terminate(),
        };
        u8::try_from(128 + kind.as_raw_value()).unwrap_or(u8::MAX)
    }
}

/// Like [`Signals`], for a command that may block on a full stdout: if the command does not take a signal within
/// five seconds, the process exits without it.
#[derive(Debug)]
pub struct EnforcedSignals(mpsc::Receiver<u8>);

const GRACE_PERIOD: Duration = Duration::from_secs(5);

impl EnforcedSignals {
    /// Installs the handlers. Must be called inside a multi-threaded runtime.
    ///
    /// # Errors
    /// Fails if the handlers cannot be installed.
    pub fn new() -> std::io::Result<Self> {
        let mut signals = Signals::new()?;
        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(async move {
            loop {
                let code = signals.next().await;
                // The channel has capacity again once the command has taken the signal.
                let taken = async {
                    let is_sent = sender.send(code).await.is_ok();
                    // An error means that the command is shutting down and has dropped the receiver.
                    let _ = sender.reserve().await;
                    is_sent
                };
                if tokio::time::timeout(GRACE_PERIOD, taken).await != Ok(true) {
                    std::process::exit(code.into());
                }
            }
        });
        Ok(Self(receiver))
    }

    /// See [`Signals::next`].
    pub async fn next(&mut self) -> u8 {
        self.0.recv().await.unwrap_or(u8::MAX)
    }
}
