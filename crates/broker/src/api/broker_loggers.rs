//! The BROKER_LOGGER resource of DescribeConfigs and IncrementalAlterConfigs: this broker's log levels (KIP-412). They
//! are local to this process, so the controller never sees them.

use std::sync::Arc;

use ottla_codec::Str;
use ottla_node_context::NodeContext;
use ottla_partitions::Rejection;
use ottla_protocol::describe_configs_response::DescribeConfigsResourceResult;
use ottla_types::ErrorCode;

use super::alter_configs::{APPEND, ConfigChange, DELETE, SET, SUBTRACT};
use crate::log_levels::{LogLevel, LogLevels, ROOT_LOGGER};
use crate::parts::NodeParts;
use crate::request::RequestContext;

/// The config source code reported for log levels.
const DYNAMIC_BROKER_LOGGER: i8 = 6;

/// Every logger and its level.
pub(super) fn describe(
    node: &NodeContext,
    log_levels: Option<&Arc<dyn LogLevels>>,
    name: &str,
) -> Result<Vec<DescribeConfigsResourceResult>, Rejection> {
    if name.is_empty() {
        return Err(invalid_request("Broker id must not be empty".to_owned()));
    }
    check_node_id(name, node, "Broker")?;
    let Some(levels) = log_levels else { return Ok(Vec::new()) };
    let to_result = |(name, level): (String, LogLevel)| DescribeConfigsResourceResult {
        name: Str::from(name),
        value: Some(Str::from_static(level.name())),
        config_source: DYNAMIC_BROKER_LOGGER,
        ..Default::default()
    };
    Ok(levels.levels().into_iter().map(to_result).collect())
}

/// Validates all changes, then applies them unless `validate_only` is set.
pub(crate) fn alter(
    parts: &NodeParts,
    ctx: &RequestContext,
    name: &str,
    changes: &[ConfigChange<'_>],
    validate_only: bool,
) -> Result<(), Rejection> {
    check_node_id(name, &parts.node, "Node")?;
    let Some(levels) = &parts.log_levels else {
        let text = "log levels cannot be changed in this process".to_owned();
        return Err(Rejection::with_message(ErrorCode::InvalidConfig, text));
    };
    let changes = validate_changes(&**levels, changes)?;
    if !validate_only {
        for (logger, level) in changes {
            // Write the audit entry first, because the change may turn the audit log off.
            let name = level.map_or("its default", LogLevel::name);
            ctx.permissions
                .log_change(format_args!("set the level of logger {logger:?} to {name}"));
            levels.set(logger, level);
            let level = level.map(LogLevel::name);
            tracing::warn!(logger, level, "changed log level");
        }
    }
    Ok(())
}

type LevelChange<'a> = (&'a str, Option<LogLevel>);

fn validate_changes<'a>(
    levels: &dyn LogLevels,
    changes: &[ConfigChange<'a>],
) -> Result<Vec<LevelChange<'a>>, Rejection> {
    let current = levels.levels();
    changes
        .iter()
        .map(|change| validate_change(change, current.contains_key(change.name)))
        .collect()
}

fn validate_change<'a>(
    change: &ConfigChange<'a>,
    logger_exists: bool,
) -> Result<LevelChange<'a>, Rejection> {
    let logger = change.name;
    match change.op {
        SET | DELETE if !logger_exists => {
            let text = format!("Logger {logger} does not exist!");
            Err(Rejection::with_message(ErrorCode::InvalidConfig, text))
        }
        SET => {
            let name = change.value.unwrap_or_default();
            let level = LogLevel::parse(name).ok_or_else(|| unsupported_level(logger, name))?;
            Ok((logger, Some(level)))
        }
        DELETE if logger == ROOT_LOGGER => Err(invalid_request(format!(
            "Removing the log level of the {ROOT_LOGGER} logger is not allowed"
        ))),
        DELETE => Ok((logger, None)),
        APPEND => Err(invalid_request(format!("APPEND {NOT_ALLOWED}"))),
        SUBTRACT => Err(invalid_request(format!("SUBTRACT {NOT_ALLOWED}"))),
        other => Err(invalid_request(format!("Unknown operation type {other}"))),
    }
}

const NOT_ALLOWED: &str = "operation is not allowed for the BROKER_LOGGER resource";

fn unsupported_level(logger: &str, level: &str) -> Rejection {
    let mut valid: Vec<&str> = LogLevel::ALL.into_iter().map(LogLevel::name).collect();
    valid.sort_unstable();
    let text = format!(
        "Cannot set the log level of {logger} to {level} as it is not a supported log level. \
         Valid log levels are {}",
        valid.join(", ")
    );
    Rejection::with_message(ErrorCode::InvalidConfig, text)
}

/// Checks that the resource name is this node's id. `label` is the first word of the error for a non-numeric name.
pub(super) fn check_node_id(name: &str, node: &NodeContext, label: &str) -> Result<(), Rejection> {
    let node_id = node.id().to_wire();
    match name.parse::<i32>() {
        Ok(id) if id == node_id => Ok(()),
        Ok(_) => {
            let text = format!("Unexpected broker id, expected {node_id}, but received {name}");
            Err(invalid_request(text))
        }
        Err(_) => Err(invalid_request(format!("{label} id must be an integer, but it is: {name}"))),
    }
}

fn invalid_request(text: String) -> Rejection {
    Rejection::with_message(ErrorCode::InvalidRequest, text)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Logger, operation and level of each change.
    type TestChanges<'a> = &'a [(&'a str, i8, &'a str)];

    struct TwoLoggers;

    impl LogLevels for TwoLoggers {
        fn levels(&self) -> BTreeMap<String, LogLevel> {
            [(ROOT_LOGGER, LogLevel::Info), ("ottla_log", LogLevel::Warn)]
                .map(|(name, level)| (name.to_owned(), level))
                .into()
        }

        fn set(&self, _logger: &str, _level: Option<LogLevel>) {}
    }

    fn validate_to_string(input: TestChanges<'_>) -> String {
        let change = |&(name, op, value)| ConfigChange { name, op, value: Some(value) };
        let changes: Vec<ConfigChange<'_>> = input.iter().map(change).collect();
        match validate_changes(&TwoLoggers, &changes) {
            Ok(changes) => format!("{changes:?}"),
            Err(rejection) => {
                format!("{:?} {}", rejection.code, rejection.message().unwrap_or("-"))
            }
        }
    }

    #[test]
    fn changes_are_checked_in_kafkas_order() {
        let table: &[(TestChanges<'_>, &str)] = &[
            (
                &[("ottla_log", 0, "DEBUG"), ("root", 0, "WARN")],
                "[(\"ottla_log\", Some(Debug)), (\"root\", Some(Warn))]",
            ),
            (&[("ottla_log", 1, "")], "[(\"ottla_log\", None)]"),
            (
                &[("root", 1, "")],
                "InvalidRequest Removing the log level of the root logger is not allowed",
            ),
            (&[("nobody", 0, "DEBUG")], "InvalidConfig Logger nobody does not exist!"),
            (&[("nobody", 1, "")], "InvalidConfig Logger nobody does not exist!"),
            (
                &[("ottla_log", 0, "debug")],
                "InvalidConfig Cannot set the log level of ottla_log to debug as it is not a \
                 supported log level. Valid log levels are DEBUG, ERROR, FATAL, INFO, TRACE, WARN",
            ),
            (
                &[("nobody", 2, "DEBUG")],
                "InvalidRequest APPEND operation is not allowed for the BROKER_LOGGER resource",
            ),
            (
                &[("root", 3, "DEBUG")],
                "InvalidRequest SUBTRACT operation is not allowed for the BROKER_LOGGER resource",
            ),
            (&[("root", 9, "")], "InvalidRequest Unknown operation type 9"),
        ];
        for (input, expected) in table {
            assert_eq!(validate_to_string(input), *expected);
        }
    }
}
