//! This process's log levels, which DescribeConfigs and IncrementalAlterConfigs expose as the BROKER_LOGGER resource
//! (KIP-412).
//!
//! The process that starts the node sets up logging and implements this interface. Levels are not persisted: after a
//! restart, the command-line levels apply again.

use std::collections::BTreeMap;

/// The logger whose level applies to all loggers without an explicit level.
pub const ROOT_LOGGER: &str = "root";

/// The lowest severity that is logged, using Kafka's level names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// Logs nothing, because Ottla has no FATAL messages.
    Fatal,
    /// Something failed.
    Error,
    /// Potential problems.
    Warn,
    /// Events of interest to an operator.
    Info,
    /// The reasons for decisions.
    Debug,
    /// Detailed tracing of every operation.
    Trace,
}

impl LogLevel {
    /// All levels, least verbose first.
    pub const ALL: [Self; 6] =
        [Self::Fatal, Self::Error, Self::Warn, Self::Info, Self::Debug, Self::Trace];

    /// Parses a level name. As in Kafka, it must be in upper case.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|level| level.name() == name)
    }

    /// The level's name, in upper case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Fatal => "FATAL",
            Self::Error => "ERROR",
            Self::Warn => "WARN",
            Self::Info => "INFO",
            Self::Debug => "DEBUG",
            Self::Trace => "TRACE",
        }
    }
}

/// Reads and changes a process's log levels.
pub trait LogLevels: Send + Sync {
    /// Every configurable logger and its level, including [`ROOT_LOGGER`].
    fn levels(&self) -> BTreeMap<String, LogLevel>;

    /// Sets the level of a logger listed by [`LogLevels::levels`]; `None` removes the override.
    fn set(&self, logger: &str, level: Option<LogLevel>);
}
