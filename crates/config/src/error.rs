//! Configuration errors.
//!
//! [`ConfigError`] messages reach clients in AlterConfigs and CreateTopics responses, so they follow Kafka's format.
//! They never include the values of sensitive keys.

/// An invalid key, value or combination of values. The operator or client that set it must correct it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The value is invalid for the key.
    #[error("Invalid value {value} for configuration {name}: {reason}")]
    Value {
        /// Name of the key.
        name: String,
        /// The value, or `[hidden]`.
        value: String,
        /// The reason the value is invalid.
        reason: String,
    },
    /// A list is empty or contains an empty entry.
    #[error("Configuration '{name}' {reason}")]
    List {
        /// Name of the key.
        name: String,
        /// The reason the list is invalid.
        reason: String,
    },
    /// A required key is not set.
    #[error("Missing required configuration \"{name}\" which has no default value.")]
    Missing {
        /// Name of the key.
        name: String,
    },
    /// The key does not exist for this resource type.
    #[error("Unknown {resource} config name: {name}")]
    UnknownName {
        /// `topic` or `group`.
        resource: &'static str,
        /// The unknown name.
        name: String,
    },
    /// An error for which Kafka returns INVALID_REQUEST instead of INVALID_CONFIG.
    #[error("{0}")]
    Request(String),
    /// An invalid combination of valid values, or a change that is not allowed.
    #[error("{0}")]
    Rule(String),
}

impl ConfigError {
    pub(crate) fn invalid_value(name: &str, value: &str, reason: impl Into<String>) -> Self {
        Self::Value { name: name.to_owned(), value: value.to_owned(), reason: reason.into() }
    }

    pub(crate) fn invalid_list(name: &str, reason: impl Into<String>) -> Self {
        Self::List { name: name.to_owned(), reason: reason.into() }
    }

    pub(crate) fn rule_violation(text: impl Into<String>) -> Self {
        Self::Rule(text.into())
    }
}
