//! Exit codes, and failures with hints.

use std::fmt;

use ottla_client::{BrokerError, ClientError};
use ottla_transcoder::RegistryError;
use ottla_types::ErrorCode;
use ottla_types::format_with_causes;
use serde::Serialize;

use crate::config_units::describe_units;

/// Exit codes; scripts rely on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[repr(u8)]
pub enum Exit {
    /// Success.
    Ok = 0,
    /// The broker rejected the request, or the operation failed.
    Failed = 1,
    /// The command line is invalid.
    Usage = 2,
    /// The operation failed for only some of the resources.
    PartialFailure = 3,
    /// No broker was reachable, or none responded in time.
    Connection = 4,
    /// Authentication or authorization failed.
    Denied = 5,
    /// A named topic, group or other resource does not exist.
    NotFound = 6,
    /// The resource already exists, or its current state does not allow the operation.
    Conflict = 7,
    /// A check found a problem.
    Unhealthy = 10,
    /// A load test crossed a threshold. The load test exit codes are the same as those of the k6 load testing tool.
    ThresholdCrossed = 99,
    /// A load test's setup timed out.
    SetupTimeout = 100,
    /// A load test's teardown (deleting its topics) timed out.
    TeardownTimeout = 101,
    /// A load test's scenario file is invalid.
    InvalidLoad = 104,
    /// A load test was interrupted.
    LoadInterrupted = 105,
    /// A load test's setup, fault injection or output failed.
    LoadFailed = 107,
    /// Interrupted by Ctrl-C or SIGTERM.
    Interrupted = 130,
}

impl Exit {
    /// The numeric exit code.
    pub const fn code(self) -> u8 {
        self as u8
    }
}

/// Why a command failed.
#[derive(Clone, Debug, Serialize)]
pub struct Failure {
    /// The exit code.
    pub exit: Exit,
    /// The error message, without a full stop.
    pub message: String,
    /// A suggested fix, in full sentences.
    pub hint: Option<String>,
}

impl Failure {
    /// A failure without a hint.
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into(), hint: None }
    }

    /// A failure for an invalid command line.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }

    /// Sets the hint.
    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        Self::from(&error)
    }
}

impl From<&ClientError> for Failure {
    fn from(error: &ClientError) -> Self {
        // Another bootstrap address would reject the same credentials.
        if let ClientError::NoBroker { tried } = error
            && let Some(denied) = tried
                .iter()
                .map(|(_, error)| Self::from(&**error))
                .find(|it| it.exit == Exit::Denied)
        {
            return denied;
        }

        let exit = match (error, error.code()) {
            (ClientError::Invalid(_), _) => Exit::Usage,
            (_, Some(code)) => exit_for_code(code),
            _ if error.is_connection_failure() => Exit::Connection,
            _ => Exit::Failed,
        };
        Self {
            exit,
            message: format_with_causes(error),
            hint: units_hint(error).or_else(|| error.hint()),
        }
    }
}

/// Names the valid units if a broker has rejected a duration or size. Brokers know only plain numbers.
fn units_hint(error: &ClientError) -> Option<String> {
    let ClientError::Refused(BrokerError { message: Some(message), .. }) = error else {
        return None;
    };
    let (_, rest) = message.split_once(" for configuration ")?;
    let (key, _) = rest.split_once(": Not a number")?;

    Some(format!("Give a whole number or add a unit: {}.", describe_units(key)?))
}

impl From<BrokerError> for Failure {
    fn from(rejection: BrokerError) -> Self {
        Self::from(ClientError::from(rejection))
    }
}

impl From<RegistryError> for Failure {
    fn from(error: RegistryError) -> Self {
        let exit = match &error {
            RegistryError::Discovery(cause) => Self::from(&**cause).exit,
            RegistryError::Invalid(_) | RegistryError::Missing(_) => Exit::Usage,
            RegistryError::Unreachable { .. } => Exit::Connection,
            _ => match error.status() {
                Some(401 | 403) => Exit::Denied,
                Some(404) => Exit::NotFound,
                Some(409) => Exit::Conflict,
                _ => Exit::Failed,
            },
        };

        Self { exit, message: error.to_string(), hint: registry_hint(&error).map(str::to_owned) }
    }
}

fn registry_hint(error: &RegistryError) -> Option<&'static str> {
    match error {
        RegistryError::Missing(_) | RegistryError::Discovery(_) => Some(
            "Name a registry with --registry URL or the client config schema.registry.url. A broker serves one if \
             ottla.schema.registry.listener is set.",
        ),
        _ if error.status() == Some(401) => Some(
            "Set the client config basic.auth.user.info=USER:PASSWORD or bearer.auth.token, or reuse the SASL \
             password with basic.auth.credentials.source=SASL_INHERIT. These are not used if --registry differs \
             from the client config schema.registry.url.",
        ),
        _ => None,
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::new(Exit::Failed, error.to_string())
    }
}

/// The exit code for an error that a broker has returned.
pub fn exit_for_code(code: ErrorCode) -> Exit {
    match code {
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::UnknownTopicId
        | ErrorCode::GroupIdNotFound
        | ErrorCode::ResourceNotFound
        | ErrorCode::TransactionalIdNotFound
        | ErrorCode::BrokerNotAvailable => Exit::NotFound,
        ErrorCode::TopicAlreadyExists | ErrorCode::NonEmptyGroup => Exit::Conflict,
        ErrorCode::TopicAuthorizationFailed
        | ErrorCode::GroupAuthorizationFailed
        | ErrorCode::ClusterAuthorizationFailed
        | ErrorCode::TransactionalIdAuthorizationFailed
        | ErrorCode::DelegationTokenAuthorizationFailed
        | ErrorCode::SaslAuthenticationFailed
        | ErrorCode::SecurityDisabled => Exit::Denied,
        ErrorCode::RequestTimedOut => Exit::Connection,
        _ => Exit::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_map_to_exit_codes() {
        let exit_of = |code| {
            let what = "topic a".to_owned();
            Failure::from(BrokerError { what, code, message: None }).exit
        };
        assert_eq!(exit_of(ErrorCode::UnknownTopicOrPartition), Exit::NotFound);
        assert_eq!(exit_of(ErrorCode::TopicAlreadyExists), Exit::Conflict);
        assert_eq!(exit_of(ErrorCode::TopicAuthorizationFailed), Exit::Denied);
        assert_eq!(exit_of(ErrorCode::InvalidConfig), Exit::Failed);
        let timed_out = ClientError::TimedOut { what: "x".to_owned(), last: None };
        assert_eq!(Failure::from(timed_out).exit, Exit::Connection);
        assert_eq!(Failure::from(ClientError::Invalid("x".to_owned())).exit, Exit::Usage);
    }

    #[test]
    fn wrong_password_outranks_unreachable_brokers() {
        let address = ottla_client::HostPort::parse_list("localhost:1").unwrap().remove(0);
        let code = ErrorCode::SaslAuthenticationFailed;

        let errors = [
            ClientError::TimedOut { what: "x".to_owned(), last: None },
            BrokerError { what: "x".to_owned(), code, message: None }.into(),
        ];
        let tried = errors.map(|error| (address.clone(), Box::new(error))).into();
        assert_eq!(Failure::from(ClientError::NoBroker { tried }).exit, Exit::Denied);
    }

    #[test]
    fn rejected_duration_or_size_gets_the_valid_units() {
        for (key, expected) in [
            ("retention.ms", "7d"),
            ("retention.bytes", "10GB"),
            ("min.insync.replicas", "explain"),
        ] {
            let message =
                format!("Invalid value 1X for configuration {key}: Not a number of type LONG");
            let rejection = BrokerError {
                what: "x".to_owned(),
                code: ErrorCode::InvalidConfig,
                message: Some(message),
            };

            assert!(Failure::from(rejection).hint.unwrap().contains(expected), "{key}");
        }
    }

    #[test]
    fn failure_keeps_client_error_hint() {
        let code = ErrorCode::UnknownTopicOrPartition;
        let rejection = BrokerError { what: "topic a".to_owned(), code, message: None };
        assert!(Failure::from(rejection).hint.unwrap().contains("ottla topic list"));
    }
}
