//! The signals that stop a command in an orderly way.

use ottla_cli_support::Signals;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// SIGINT, SIGTERM, and the SIGHUP of a closed terminal.
pub struct StopSignals {
    signals: Signals,
    /// `None` under `nohup`, and after the first one: both the shell and the kernel send it.
    hangup: Option<Signal>,
}

impl StopSignals {
    /// Installs the handlers.
    ///
    /// # Errors
    /// Fails if they cannot be installed.
    pub fn new() -> std::io::Result<Self> {
        let hangup = (!is_hangup_ignored()).then(|| signal(SignalKind::hangup())).transpose()?;
        Ok(Self { signals: Signals::new()?, hangup })
    }

    /// Waits for a signal.
    pub async fn next(&mut self) {
        let hangup = async { self.hangup.as_mut()?.recv().await };
        tokio::select! {
            _ = self.signals.next() => {}
            // The handler stays installed, so later hangups are ignored.
            Some(()) = hangup => self.hangup = None,
        }
    }
}

fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & 1 << (SignalKind::hangup().as_raw_value() - 1) != 0)
}
