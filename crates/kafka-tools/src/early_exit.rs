//! The ways in which a tool can exit early: a usage error, a message with an exit code, or an emulated Java exception,
//! which each tool prints in its own format.

use ottla_client::{BrokerError, ClientError};
use ottla_types::ErrorCode;

/// Why a tool exits early.
#[derive(Debug)]
pub(crate) enum EarlyExit {
    /// Prints this message and the option table to stderr, and exits with code 1.
    Usage(String),
    /// Prints `out` to stdout and `err` to stderr, and exits with `code`.
    Exit { out: String, err: String, code: u8 },
    /// An exception that Kafka's tool would throw: its class, which some tools print, and its message.
    Exception { class: String, message: String },
}

pub(crate) type ToolResult<T> = Result<T, EarlyExit>;

impl EarlyExit {
    /// Prints `out` to stdout and exits with code 0.
    pub(crate) fn success(out: impl Into<String>) -> Self {
        Self::Exit { out: out.into(), err: String::new(), code: 0 }
    }

    /// Prints `err` to stderr and exits with code 1.
    pub(crate) fn fail_with_stderr(err: impl Into<String>) -> Self {
        Self::Exit { out: String::new(), err: err.into(), code: 1 }
    }

    /// Prints `out` to stdout and exits with code 1.
    pub(crate) fn fail_with_stdout(out: impl Into<String>) -> Self {
        Self::Exit { out: out.into(), err: String::new(), code: 1 }
    }

    /// Exits silently after a signal; `code` is the exit code that a JVM would have for that signal.
    pub(crate) fn from_signal(code: u8) -> Self {
        Self::Exit { out: String::new(), err: String::new(), code }
    }

    pub(crate) fn illegal_argument(message: impl Into<String>) -> Self {
        let class = "java.lang.IllegalArgumentException".to_owned();
        Self::Exception { class, message: message.into() }
    }

    pub(crate) fn config_exception(message: impl ToString) -> Self {
        let class = "org.apache.kafka.common.config.ConfigException".to_owned();
        Self::Exception { class, message: message.to_string() }
    }

    /// The exception for one of Kafka's error codes.
    pub(crate) fn from_error_code(code: ErrorCode, message: impl Into<String>) -> Self {
        Self::Exception { class: exception_class(code), message: message.into() }
    }

    /// The `ExecutionException` that a failed admin call throws.
    pub(crate) fn execution_exception(error: ClientError) -> Self {
        Self::from(error).wrap_in_execution_exception()
    }

    /// Wraps an exception in an `ExecutionException`, whose message includes the class of its cause.
    pub(crate) fn wrap_in_execution_exception(self) -> Self {
        match self {
            Self::Exception { class, message } => {
                let wrapper_class = "java.util.concurrent.ExecutionException".to_owned();
                Self::Exception { class: wrapper_class, message: format!("{class}: {message}") }
            }
            other => other,
        }
    }

    /// Whether this is the exception for the given error code.
    pub(crate) fn has_error_code(&self, code: ErrorCode) -> bool {
        matches!(self, Self::Exception { class, .. } if *class == exception_class(code))
    }

    /// The message, without the exception class.
    pub(crate) fn into_message(self) -> String {
        match self {
            Self::Usage(message) | Self::Exception { message, .. } => message,
            Self::Exit { out, err, .. } => out + &err,
        }
    }

    /// Like [`Self::into_message`], but an exception is formatted as `class: message`.
    pub(crate) fn into_message_with_class(self) -> String {
        match self {
            Self::Exception { class, message } => format!("{class}: {message}"),
            other => other.into_message(),
        }
    }

    /// Emulates a Java `catch` block. For an exception, calls `handler` with two strings: the bare message, and `class:
    /// message`. Any other exit is returned unchanged.
    pub(crate) fn catch(self, handler: impl FnOnce(String, String) -> Self) -> Self {
        match self {
            Self::Exception { class, message } => {
                let full = format!("{class}: {message}");
                handler(message, full)
            }
            other => other,
        }
    }
}

impl From<std::io::Error> for EarlyExit {
    fn from(error: std::io::Error) -> Self {
        Self::Exception { class: "java.io.IOException".to_owned(), message: error.to_string() }
    }
}

/// Treats a `String` error as a joptsimple `OptionException`. To print the usage instead, map it to `EarlyExit::Usage`.
impl From<String> for EarlyExit {
    fn from(message: String) -> Self {
        Self::Exception { class: "joptsimple.OptionException".to_owned(), message }
    }
}

impl From<BrokerError> for EarlyExit {
    fn from(rejection: BrokerError) -> Self {
        let broker_message = rejection.message.filter(|text| !text.is_empty());
        let message = broker_message.unwrap_or_else(|| default_message(rejection.code));
        Self::from_error_code(rejection.code, message)
    }
}

impl From<ClientError> for EarlyExit {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Refused(rejection) => rejection.into(),
            ClientError::TimedOut { last: Some(last), .. } if last.code().is_some() => {
                (*last).into()
            }
            ClientError::Invalid(message) => Self::illegal_argument(message),
            ClientError::LogTruncation { .. } => {
                let class = "org.apache.kafka.clients.consumer.LogTruncationException".to_owned();
                Self::Exception { class, message: error.to_string() }
            }
            ClientError::Unsupported { .. } => {
                Self::from_error_code(ErrorCode::UnsupportedVersion, error.to_string())
            }
            other => {
                let class = "org.apache.kafka.common.errors.TimeoutException".to_owned();
                Self::Exception { class, message: other.to_string() }
            }
        }
    }
}

/// Fails with the matching exception if a response's error code is not zero.
pub(crate) fn check_error_code(code: i16, message: Option<&str>) -> ToolResult<()> {
    if code == 0 {
        return Ok(());
    }
    let code = ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError);
    let rejection = BrokerError { what: String::new(), code, message: message.map(str::to_owned) };
    Err(rejection.into())
}

/// Exits with code 1 and the first line that a JVM prints for an uncaught exception.
pub(crate) fn uncaught_exception(class: &str, message: &str) -> EarlyExit {
    EarlyExit::fail_with_stderr(format!("Exception in thread \"main\" {class}: {message}"))
}

/// Reports an option parser error as an uncaught joptsimple exception, inferring the exception class from `text`.
pub(crate) fn option_exception(text: &str) -> EarlyExit {
    let class = if text.ends_with("is not a recognized option") {
        "UnrecognizedOptionException"
    } else if text.ends_with("are unavailable given other options on the command line") {
        "UnavailableOptionException"
    } else if text.starts_with("Found multiple") {
        "MultipleArgumentsForOptionException"
    } else if text.starts_with("Cannot parse") {
        "OptionArgumentConversionException"
    } else {
        "OptionMissingRequiredArgumentException"
    };
    uncaught_exception(&format!("joptsimple.{class}"), text)
}

/// The exception class that Kafka's client uses for an error code.
pub(crate) fn exception_class(code: ErrorCode) -> String {
    let name = match code {
        ErrorCode::UnknownServerError => "UnknownServerException".to_owned(),
        ErrorCode::TopicAlreadyExists => "TopicExistsException".to_owned(),
        ErrorCode::InvalidConfig => "InvalidConfigurationException".to_owned(),
        ErrorCode::RequestTimedOut => "TimeoutException".to_owned(),
        ErrorCode::NonEmptyGroup => "GroupNotEmptyException".to_owned(),
        ErrorCode::UnsupportedVersion => "UnsupportedVersionException".to_owned(),
        ErrorCode::NotController => "NotControllerException".to_owned(),
        _ => {
            let words = code.name().split('_');
            let mut name: String = words
                .map(|word| {
                    let (first, rest) = word.split_at_checked(1).unwrap_or((word, ""));
                    format!("{first}{}", rest.to_lowercase())
                })
                .collect();
            if !name.ends_with("Exception") {
                name.push_str("Exception");
            }
            name
        }
    };
    format!("org.apache.kafka.common.errors.{name}")
}

/// The message to print when a broker returns an error code without a message. Uses Kafka's wording where scripts may
/// depend on it, and Ottla's otherwise.
pub(crate) fn default_message(code: ErrorCode) -> String {
    match code {
        ErrorCode::UnknownTopicOrPartition => "This server does not host this topic-partition.",
        ErrorCode::GroupIdNotFound => "The group id does not exist.",
        ErrorCode::NonEmptyGroup => "The group is not empty.",
        ErrorCode::OffsetOutOfRange => {
            "The requested offset is not within the range of offsets maintained by the server."
        }
        ErrorCode::GroupSubscribedToTopic => {
            "Deleting offsets of a topic is forbidden while the consumer group is actively subscribed \
             to it."
        }
        ErrorCode::SecurityDisabled => "Security features are disabled.",
        _ => code.message(),
    }
    .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_codes_map_to_exception_classes() {
        let check = |code, expected: &str| {
            assert_eq!(exception_class(code), format!("org.apache.kafka.common.errors.{expected}"));
        };
        check(ErrorCode::TopicAlreadyExists, "TopicExistsException");
        check(ErrorCode::InvalidTopicException, "InvalidTopicException");
        check(ErrorCode::UnknownTopicOrPartition, "UnknownTopicOrPartitionException");
    }
}
