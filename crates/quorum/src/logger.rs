//! Forwards the `raft` crate's log lines.
//!
//! The `raft` crate logs through slog. A caller that wants the lines implements [`RaftLogger`]; otherwise they are
//! dropped. There is no global logger.

use std::fmt::{self, Write as _};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use slog::{Drain, KV, Logger, OwnedKVList, Record, Serializer, o};

/// Severity of raft's log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// Every message.
    Debug,
    /// Elections and state transitions.
    Info,
    /// Something unexpected that raft can handle.
    Warn,
    /// A broken invariant; raft panics after it.
    Error,
}

/// Receives raft's log lines.
pub trait RaftLogger: Send + Sync + UnwindSafe + RefUnwindSafe {
    /// Whether this level is enabled; lines of disabled levels are not formatted.
    fn wants(&self, level: LogLevel) -> bool;

    /// Receives one line.
    fn log(&self, level: LogLevel, line: &str);
}

pub(crate) fn slog_logger(target: Option<Arc<dyn RaftLogger>>) -> Logger {
    match target {
        Some(target) => Logger::root(ForwardingDrain(target), o!()),
        None => Logger::root(slog::Discard, o!()),
    }
}

struct ForwardingDrain(Arc<dyn RaftLogger>);

fn from_slog_level(level: slog::Level) -> LogLevel {
    match level {
        slog::Level::Critical | slog::Level::Error => LogLevel::Error,
        slog::Level::Warning => LogLevel::Warn,
        slog::Level::Info => LogLevel::Info,
        slog::Level::Debug | slog::Level::Trace => LogLevel::Debug,
    }
}

impl Drain for ForwardingDrain {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), slog::Never> {
        let level = from_slog_level(record.level());
        if !self.0.wants(level) {
            return Ok(());
        }
        let mut line = LineSerializer(record.msg().to_string());
        // Writing values can only fail when memory is exhausted.
        let _ = record.kv().serialize(record, &mut line);
        let _ = values.serialize(record, &mut line);
        self.0.log(level, &line.0);
        Ok(())
    }

    fn is_enabled(&self, slog_level: slog::Level) -> bool {
        self.0.wants(from_slog_level(slog_level))
    }
}

struct LineSerializer(String);

impl Serializer for LineSerializer {
    fn emit_arguments(&mut self, key: slog::Key, value: &fmt::Arguments<'_>) -> slog::Result {
        write!(self.0, " {key}={value}").map_err(Into::into)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[derive(Default)]
    struct RecordingLogger(Mutex<Vec<String>>);

    impl RaftLogger for RecordingLogger {
        fn wants(&self, level: LogLevel) -> bool {
            level >= LogLevel::Info
        }

        fn log(&self, level: LogLevel, line: &str) {
            self.0.lock().unwrap().push(format!("{level:?} {line}"));
        }
    }

    #[test]
    fn forwards_enabled_lines_with_key_values() {
        let lines = Arc::new(RecordingLogger::default());
        let logger = slog_logger(Some(lines.clone())).new(o!("raft_id" => 3));
        slog::info!(logger, "became leader"; "term" => 7);
        slog::debug!(logger, "not wanted");
        assert_eq!(*lines.0.lock().unwrap(), ["Info became leader term=7 raft_id=3"]);
    }
}
