//! Writes the `raft` crate's log lines to the logger `raft`.

use ottla_quorum::{LogLevel, RaftLogger};
use tracing::Level;

/// Lowers info and debug lines by one level: `raft` logs several info lines for every failed pre-vote.
#[derive(Debug)]
pub struct TracingRaftLogger;

impl RaftLogger for TracingRaftLogger {
    fn wants(&self, level: LogLevel) -> bool {
        match level {
            LogLevel::Debug => tracing::enabled!(target: "raft", Level::TRACE),
            LogLevel::Info => tracing::enabled!(target: "raft", Level::DEBUG),
            LogLevel::Warn | LogLevel::Error => true,
        }
    }

    fn log(&self, level: LogLevel, line: &str) {
        match level {
            LogLevel::Debug => tracing::trace!(target: "raft", "{line}"),
            LogLevel::Info => tracing::debug!(target: "raft", "{line}"),
            LogLevel::Warn => tracing::warn!(target: "raft", "{line}"),
            LogLevel::Error => tracing::error!(target: "raft", "{line}"),
        }
    }
}
