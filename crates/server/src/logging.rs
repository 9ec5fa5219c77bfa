//! Node logging to stderr, as text or as one JSON object per line.
//!
//! `OTTLA_LOG` (or `RUST_LOG`) sets the levels, as in `info,ottla_log=debug`; the default is info, which logs little.
//! Levels can be changed at runtime ([`ReloadableLevels`]).

use std::collections::BTreeMap;
use std::str::FromStr as _;
use std::sync::{Arc, Mutex, PoisonError};

use ottla_broker::{AUDIT_LOGGER, LogLevel, LogLevels, ROOT_LOGGER};
use ottla_cli::LogFormat;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer, Registry, reload};

use crate::escape::EscapedFields;

/// The loggers that are always listed besides the root logger: the audit logger, and the crates that log.
const LOGGERS: &[&str] = &[
    AUDIT_LOGGER,
    "ottla_broker",
    "ottla_client",
    "ottla_console",
    "ottla_coordinator_service",
    "ottla_group",
    "ottla_log",
    "ottla_metadata",
    "ottla_metadata_service",
    "ottla_net",
    "ottla_partitions",
    "ottla_quorum",
    "ottla_telemetry",
    "ottla_tiering",
    "raft",
];

/// Initializes logging; a second call has no effect. `default` gives the levels if the environment sets none.
pub(crate) fn init(format: LogFormat, default: &str, colour: bool) -> Arc<dyn LogLevels> {
    let mut errors = Vec::new();
    let initial = ["OTTLA_LOG", "RUST_LOG"].iter().find_map(|name| {
        let text = std::env::var(name).ok().filter(|text| !text.trim().is_empty())?;
        // Two renamed crates can still be selected by their former names.
        let text = text.replace("ottla_controller", "ottla_metadata_service");
        let text = text.replace("ottla_coordinators", "ottla_coordinator_service");
        Targets::from_str(&text).map_err(|error| errors.push((name, error))).ok()
    });
    let initial = initial.or_else(|| Targets::from_str(default).ok()).unwrap_or_default();
    // This library logs every retry, with a response that may repeat a session token. Ottla logs the final error.
    let initial = initial.with_target("object_store", LevelFilter::OFF);

    let (filter, handle) = reload::Layer::new(initial.clone());
    let layer = tracing_subscriber::fmt::layer::<Registry>().with_writer(std::io::stderr);
    let layer = match format {
        LogFormat::Text => {
            layer.fmt_fields(EscapedFields).with_ansi(colour).with_target(false).boxed()
        }
        LogFormat::Json => layer.json().flatten_event(true).boxed(),
    };
    // This fails only if logging is already initialized.
    let _ = tracing_subscriber::registry().with(layer.with_filter(filter)).try_init();

    for (name, error) in errors {
        tracing::warn!(%error, "ignoring {name}; expected levels such as `info,ottla_log=debug`");
    }
    Arc::new(ReloadableLevels { initial, handle, overrides: Mutex::default() })
}

/// Logger levels: the initial levels, and the overrides set at runtime.
struct ReloadableLevels<S> {
    initial: Targets,
    handle: reload::Handle<Targets, S>,
    overrides: Mutex<BTreeMap<String, LogLevel>>,
}

impl<S> ReloadableLevels<S> {
    fn targets(&self, overrides: &BTreeMap<String, LogLevel>) -> Targets {
        let mut targets = self.initial.clone();
        for (logger, level) in overrides {
            targets = match logger.as_str() {
                ROOT_LOGGER => targets.with_default(level_filter(*level)),
                logger => targets.with_target(logger, level_filter(*level)),
            };
        }
        targets
    }
}

impl<S> LogLevels for ReloadableLevels<S>
where
    S: 'static,
    reload::Handle<Targets, S>: Send + Sync,
{
    fn levels(&self) -> BTreeMap<String, LogLevel> {
        let overrides = self.overrides.lock().unwrap_or_else(PoisonError::into_inner);
        let targets = self.targets(&overrides);
        let most_verbose_first = [
            (LevelFilter::TRACE, LogLevel::Trace),
            (LevelFilter::DEBUG, LogLevel::Debug),
            (LevelFilter::INFO, LogLevel::Info),
            (LevelFilter::WARN, LogLevel::Warn),
            (LevelFilter::ERROR, LogLevel::Error),
        ];
        let level_of = |logger: &str| {
            let enabled = |(filter, _): &&(LevelFilter, LogLevel)| {
                filter.into_level().is_some_and(|level| targets.would_enable(logger, &level))
            };
            most_verbose_first.iter().find(enabled).map_or(LogLevel::Fatal, |(_, level)| *level)
        };
        let loggers = self.initial.iter().map(|(target, _)| target).chain(LOGGERS.iter().copied());
        loggers.chain([ROOT_LOGGER]).map(|logger| (logger.to_owned(), level_of(logger))).collect()
    }

    fn set(&self, logger: &str, level: Option<LogLevel>) {
        let mut overrides = self.overrides.lock().unwrap_or_else(PoisonError::into_inner);
        match level {
            Some(level) => overrides.insert(logger.to_owned(), level),
            None => overrides.remove(logger),
        };
        if let Err(error) = self.handle.reload(self.targets(&overrides)) {
            tracing::error!(%error, "failed to change the log level");
        }
    }
}

fn level_filter(level: LogLevel) -> LevelFilter {
    match level {
        LogLevel::Fatal => LevelFilter::OFF,
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_can_be_overridden_and_reset() {
        let initial = Targets::from_str("info,ottla_log=debug").unwrap();
        let (_layer, handle) = reload::Layer::<Targets, Registry>::new(initial.clone());
        let levels = ReloadableLevels { initial, handle, overrides: Mutex::default() };
        let level_names = || {
            let all = levels.levels();
            ["root", "ottla_log", "ottla_net"].map(|logger| all[logger].name()).join(" ")
        };
        assert_eq!(level_names(), "INFO DEBUG INFO");
        levels.set("ottla_log", Some(LogLevel::Fatal));
        levels.set("ottla_net", Some(LogLevel::Trace));
        levels.set(ROOT_LOGGER, Some(LogLevel::Warn));
        assert_eq!(level_names(), "WARN FATAL TRACE");
        assert_eq!(levels.levels()["ottla_broker"], LogLevel::Warn);
        levels.set("ottla_log", None);
        levels.set("ottla_net", None);
        assert_eq!(level_names(), "WARN DEBUG WARN");
        let current = levels.handle.clone_current().unwrap();
        assert!(current.would_enable("ottla_log", &tracing::Level::DEBUG));
        assert!(!current.would_enable("ottla_net", &tracing::Level::INFO));
    }
}
