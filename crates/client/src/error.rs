//! Client errors, with hints on how to resolve them.

use ottla_codec::DecodeError;
use ottla_net::{CallError, ConnectError};
use ottla_types::{ErrorCode, HostPort, NodeId, Offset, PartitionIndex};

/// The error of a client call.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// None of the bootstrap addresses is reachable.
    #[error("no broker is reachable at {}", format_attempts(tried))]
    NoBroker {
        /// The addresses that were tried, each with its error.
        tried: Vec<(HostPort, Box<Self>)>,
    },
    /// A connection failed.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The bootstrap address is reachable, but the broker's advertised address is not: `advertised.listeners` is wrong,
    /// or meant for another network.
    #[error(
        "broker {node} advertises {advertised}, which is unreachable from here ({source}), although the \
         bootstrap address {bootstrap} is reachable"
    )]
    Advertised {
        /// The broker id.
        node: NodeId,
        /// The advertised address.
        advertised: HostPort,
        /// The bootstrap address that the client used.
        bootstrap: HostPort,
        /// The error from connecting to the advertised address.
        #[source]
        source: Box<Self>,
    },
    /// A request failed on an established connection.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The broker and this client have no version of the API in common.
    #[error(
        "{peer} does not support {api}{}; this client supports versions {} to {}",
        theirs.map(|(low, high)| format!(" except in versions {low} to {high}")).unwrap_or_default(),
        ours.0,
        ours.1
    )]
    Unsupported {
        /// The broker.
        peer: HostPort,
        /// Name of the API.
        api: &'static str,
        /// Lowest and highest version that this client supports.
        ours: (i16, i16),
        /// Lowest and highest version that the broker supports; `None` if it does not support the API.
        theirs: Option<(i16, i16)>,
    },
    /// The broker's response cannot be decoded.
    #[error("{peer} sent a malformed {api} response: {source}")]
    Malformed {
        /// The broker.
        peer: HostPort,
        /// Name of the API.
        api: &'static str,
        /// The decoding error.
        #[source]
        source: DecodeError,
    },
    /// The broker rejected the request.
    #[error(transparent)]
    Refused(#[from] BrokerError),
    /// Authentication failed on the client side, or the client does not trust the broker's response.
    #[error("failed authentication with {peer}: {reason}")]
    Login {
        /// The broker.
        peer: HostPort,
        /// The reason for the failure.
        reason: String,
    },
    /// Records that were fetched or sent are invalid.
    #[error("{what}: {reason}")]
    Records {
        /// A description of the records.
        what: String,
        /// Why the records are invalid.
        reason: String,
    },
    /// A record in the transaction failed, so the transaction cannot be committed.
    #[error("the transaction must be aborted: {0}")]
    MustAbort(std::sync::Arc<Self>),
    /// The arguments are invalid.
    #[error("{0}")]
    Invalid(String),
    /// The call timed out.
    #[error("timed out {what}")]
    TimedOut {
        /// The operation, such as `waiting for topic orders`.
        what: String,
        /// The last failure.
        #[source]
        last: Option<Box<Self>>,
    },
    /// The leader no longer has records that this consumer has read, usually after an unclean leader election
    /// (KIP-320). Returned only without a reset policy ([`ConsumerOptions::reset`](crate::ConsumerOptions::reset)).
    #[error(
        "log truncation detected for {topic}-{partition} at offset {position}{}",
        divergent_offset.map(|it| format!(": the leader's log diverges at offset {it}")).unwrap_or_default()
    )]
    #[non_exhaustive]
    LogTruncation {
        /// The topic name.
        topic: String,
        /// The partition index.
        partition: PartitionIndex,
        /// The consumer's position.
        position: Offset,
        /// The first offset that is known to differ from what the consumer has read, if the leader can tell.
        divergent_offset: Option<Offset>,
    },
}

/// A broker's error for one item of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerError {
    /// The item that the error is about, such as `topic orders` or `group billing`.
    pub what: String,
    /// The Kafka error code.
    pub code: ErrorCode,
    /// The broker's error message, if any.
    pub message: Option<String>,
}

impl std::fmt::Display for BrokerError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let broker_message = self.message.as_deref().filter(|text| !text.is_empty());
        let message = broker_message.unwrap_or_else(|| self.code.message());
        write!(f, "{}: {} ({})", self.what, message.trim_end_matches('.'), self.code.name())
    }
}

impl std::error::Error for BrokerError {}

/// Starts the item of an error about one record. No topic name has a space.
const RECORD_PREFIX: &str = "record for ";

impl BrokerError {
    /// Whether the broker has named this record as the reason to reject its batch (KIP-467). The batch's other records
    /// get the same error code.
    pub fn is_about_record(&self) -> bool {
        self.what.starts_with(RECORD_PREFIX)
    }

    /// This error of a batch, for a record that has caused it.
    pub(crate) fn for_record(&self, reason: Option<&str>) -> Self {
        let message = reason.map(str::to_owned).or_else(|| self.message.clone());
        Self { what: format!("{RECORD_PREFIX}{}", self.what), code: self.code, message }
    }

    /// Returns `Ok` for error code 0, and otherwise an error about the item that `what` names.
    ///
    /// # Errors
    /// Fails for any other error code.
    pub fn check(
        raw_code: i16,
        message: Option<&str>,
        what: impl FnOnce() -> String,
    ) -> Result<(), Self> {
        if raw_code == 0 {
            return Ok(());
        }
        let message = message.map(str::to_owned);
        let (code, message) = match ErrorCode::from_code(raw_code) {
            Some(code) => (code, message),
            None => {
                let unknown = || format!("unknown error code {raw_code}");
                (ErrorCode::UnknownServerError, message.or_else(|| Some(unknown())))
            }
        };
        Err(Self { what: what(), code, message })
    }
}

impl ClientError {
    /// The Kafka error code, if a broker rejected the request.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Refused(rejection) => Some(rejection.code),
            Self::TimedOut { last, .. } => last.as_ref()?.code(),
            Self::MustAbort(cause) => cause.code(),
            Self::NoBroker { .. }
            | Self::Connect(_)
            | Self::Advertised { .. }
            | Self::Call(_)
            | Self::Unsupported { .. }
            | Self::Malformed { .. }
            | Self::Login { .. }
            | Self::Records { .. }
            | Self::LogTruncation { .. }
            | Self::Invalid(_) => None,
        }
    }

    /// Whether the same call may succeed later.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Refused(rejection) => rejection.code.retriable(),
            Self::Call(error) => {
                !matches!(error, CallError::Encode(_) | CallError::Protocol { .. })
            }
            // The TLS handshake failed, and a retry would use the same certificates.
            Self::Connect(ConnectError::Insecure { .. }) => false,
            Self::Connect(_) | Self::Advertised { .. } | Self::NoBroker { .. } => true,
            Self::Unsupported { .. }
            | Self::Malformed { .. }
            | Self::Login { .. }
            | Self::Records { .. }
            | Self::Invalid(_)
            | Self::MustAbort(_)
            | Self::LogTruncation { .. }
            | Self::TimedOut { .. } => false,
        }
    }

    /// Whether this is a connection failure or a timeout, including permanent ones such as a failed TLS handshake.
    pub fn is_connection_failure(&self) -> bool {
        match self {
            Self::NoBroker { .. } | Self::Connect(_) | Self::Advertised { .. } => true,
            Self::Call(error) => !matches!(error, CallError::Encode(_)),
            Self::TimedOut { .. } => true,
            Self::Unsupported { .. }
            | Self::Malformed { .. }
            | Self::Refused(_)
            | Self::Login { .. }
            | Self::Records { .. }
            | Self::MustAbort(_)
            | Self::LogTruncation { .. }
            | Self::Invalid(_) => false,
        }
    }

    /// Whether this is a connection failure or timeout that may clear once a broker is available again. Unlike
    /// [`Self::is_connection_failure`], this excludes TLS and protocol errors, and timeouts caused by a broker's
    /// rejections.
    pub fn is_outage(&self) -> bool {
        match self {
            Self::TimedOut { last, .. } => last.as_ref().is_none_or(|last| last.is_outage()),
            other => other.is_connection_failure() && other.is_retriable(),
        }
    }

    /// Whether to retry at the same or a new leader; false if no broker is reachable or an advertised address is wrong.
    pub(crate) fn is_retriable_at_leader(&self) -> bool {
        match self {
            Self::Advertised { .. } | Self::NoBroker { .. } => false,
            Self::Refused(rejection) if rejection.code == ErrorCode::BrokerNotAvailable => true,
            other => other.is_retriable(),
        }
    }

    /// Whether all addresses have refused the connection.
    pub(crate) fn is_connection_refused(&self) -> bool {
        match self {
            Self::Connect(ConnectError::Refused { .. }) => true,
            Self::NoBroker { tried } => {
                tried.iter().all(|(_, error)| error.is_connection_refused())
            }
            _ => false,
        }
    }

    /// Whether this connection attempt failed after the TCP connection was established.
    fn reached_listener(&self) -> bool {
        match self {
            Self::Connect(error) => matches!(error, ConnectError::Insecure { .. }),
            Self::TimedOut { .. } => false,
            _ => true,
        }
    }

    /// Returns a hint if one side rejected the other's certificate. Matches on the message, because rustls errors are
    /// stored only as strings.
    fn tls_hint(&self) -> Option<&'static str> {
        match self {
            Self::Connect(ConnectError::Insecure { reason, .. })
                if reason.contains("peer certificate") =>
            {
                Some(
                    "This client rejected the broker's certificate. Check ssl.truststore.location, the host \
                     name, and the CRLs if there are any.",
                )
            }
            Self::Connect(ConnectError::Insecure { reason: text, .. })
            | Self::Call(CallError::Io { message: text, .. })
                if text.contains("fatal alert") =>
            {
                Some(
                    "The broker rejected this client's certificate or TLS settings; see the broker log for the \
                     reason.",
                )
            }
            _ => None,
        }
    }

    /// Whether a request failed because no active controller handled it. Matches on the message, because the error
    /// codes are shared with requests to partition leaders.
    fn lacks_controller(&self) -> bool {
        let is_unhandled = |error: &Self| {
            matches!(error, Self::Call(CallError::TimedOut { .. }) | Self::TimedOut { .. })
                || matches!(
                    error.code(),
                    Some(
                        ErrorCode::RequestTimedOut
                            | ErrorCode::NotController
                            | ErrorCode::NotLeaderOrFollower
                    )
                )
        };

        match self {
            Self::TimedOut { what, last } => {
                what.contains(VIA_CONTROLLER) && last.as_deref().is_none_or(is_unhandled)
            }
            Self::Refused(BrokerError { message: Some(message), .. }) => {
                is_unhandled(self) && message.contains("active controller")
            }
            _ => false,
        }
    }

    /// How the user can resolve the error, as one or more sentences.
    pub fn hint(&self) -> Option<String> {
        let tls_hint = match self {
            Self::NoBroker { tried } => tried.iter().find_map(|(_, error)| error.tls_hint()),
            _ => None,
        };
        if let Some(hint) = tls_hint.or_else(|| self.tls_hint()) {
            return Some(hint.to_owned());
        }

        match self {
            _ if self.lacks_controller() => Some(
                "This request needs the active controller. Either a majority of the controllers are down or cannot reach \
                 each other, or the broker that was asked is cut off from them; `ottla doctor` shows which."
                    .to_owned(),
            ),
            // Take the hint from an address that accepted the connection: its error is more informative.
            Self::NoBroker { tried } if tried.iter().any(|(_, error)| error.reached_listener()) => {
                let errors = tried.iter().map(|(_, error)| error);
                let reached = errors.filter(|error| error.reached_listener());
                // Prefer a broker's rejection, such as failed authentication, to a connection that was just closed.
                reached.min_by_key(|error| error.is_connection_failure())?.hint()
            }
            Self::Connect(ConnectError::Insecure { .. }) => Some(
                "Check that the listener uses TLS, and check security.protocol and the ssl.* configs in the client \
                 config (--command-config)."
                    .to_owned(),
            ),
            Self::Login { .. } => Some(
                "Check the credentials and the sasl.* configs in the client config (--command-config).".to_owned(),
            ),
            Self::NoBroker { .. } | Self::Connect(_) => Some(
                "Check that the broker is running and the address is correct. `ottla dev` starts a temporary \
                 broker; -b host:port or OTTLA_BROKERS selects a different one."
                    .to_owned(),
            ),
            Self::Advertised { advertised, bootstrap, .. } => Some(format!(
                "Clients use a bootstrap address only to discover the brokers' advertised addresses. Set \
                 `advertised.listeners` in the broker's configuration to an address that clients can reach, for \
                 example advertised.listeners=PLAINTEXT://{bootstrap}, or make {advertised} reachable from here."
            )),
            Self::Call(CallError::Encode(_)) => None,
            Self::Call(_) => Some(
                "Check that this is a Kafka listener. If it uses TLS or SASL, pass a client config with the matching \
                 security.protocol (--command-config). `ottla doctor` detects what is listening at the address."
                    .to_owned(),
            ),
            Self::Unsupported { theirs: None, api: "Metadata", peer, .. } => Some(format!(
                "{peer} is a controller listener; use a client listener, which is in `listeners` but not in \
                 controller.listener.names."
            )),
            Self::Unsupported { theirs: None, .. } => {
                Some("The broker does not implement this API.".to_owned())
            }
            Self::LogTruncation { .. } => Some(
                "Seek to the divergent offset, or set auto.offset.reset to resume there automatically.".to_owned(),
            ),
            Self::Refused(rejection) => hint(rejection.code).map(str::to_owned),
            Self::TimedOut { last: Some(last), .. }
                if last.code() == Some(ErrorCode::UnknownTopicOrPartition) =>
            {
                Some(
                    "The topic was not created automatically: auto.create.topics.enable is false, or the creation failed, \
                     as it does with fewer brokers than default.replication.factor. `ottla topic create` creates it or \
                     says why it cannot, and `ottla topic list` shows the existing topics."
                        .to_owned(),
                )
            }
            Self::TimedOut { last: Some(last), .. } => last.hint(),
            _ => None,
        }
    }
}

/// Ends the description of an operation that only the active controller can complete.
pub(crate) const VIA_CONTROLLER: &str = " via the active controller";

/// Describes an operation that needs the active controller, so that its timeout gets a hint about the quorum.
pub(crate) fn via_controller(operation: &str) -> String {
    format!("{operation}{VIA_CONTROLLER}")
}

/// Returns a hint on how to resolve a Kafka error, if there is one.
pub fn hint(code: ErrorCode) -> Option<&'static str> {
    Some(match code {
        ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId => {
            "List the existing topics with `ottla topic list`, or create the topic with `ottla topic create`."
        }
        ErrorCode::TopicAlreadyExists => {
            "Inspect the topic with `ottla topic describe`, or change it with `ottla topic alter`."
        }
        ErrorCode::InvalidTopicException => {
            "A topic name consists of 1 to 249 letters, digits, '.', '_' and '-', and must not be '.' or '..'."
        }
        ErrorCode::InvalidReplicationFactor => {
            "The replication factor exceeds the number of brokers; `ottla cluster info` lists them."
        }
        ErrorCode::InvalidPartitions => "The number of partitions can only be increased.",
        ErrorCode::InvalidConfig => "`ottla config explain KEY` shows the valid values of a key.",
        ErrorCode::NonEmptyGroup | ErrorCode::GroupSubscribedToTopic => {
            "Stop the group's members first; `ottla group describe` lists them."
        }
        ErrorCode::FencedInstanceId | ErrorCode::UnreleasedInstanceId => {
            "Another consumer in the group has the same group.instance.id; give each consumer its own."
        }
        ErrorCode::GroupIdNotFound => "`ottla group list` shows the existing groups.",
        ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge => {
            "Send smaller records, or raise the limit: `ottla config alter topic NAME --set \
             max.message.bytes=BYTES`."
        }
        ErrorCode::CoordinatorNotAvailable => {
            "The coordinator's internal topic needs a leader. It cannot be created if there are fewer brokers than its \
             replication factor, such as offsets.topic.replication.factor (3 by default); `ottla doctor` checks this."
        }
        ErrorCode::LeaderNotAvailable => {
            "No in-sync replica is online; `ottla topic describe` shows the replica assignment."
        }
        ErrorCode::RequestTimedOut => {
            "The brokers are slow or cut off, or a replica or a majority of the controllers is down. Run `ottla \
             doctor` to check, or raise --timeout."
        }
        ErrorCode::KafkaStorageError => {
            "The broker's disk is full or has failed, or it is out of file descriptors; `ottla doctor` shows which. For \
             old records of a tiered topic, run `ottla tier check`."
        }
        ErrorCode::NotEnoughReplicas | ErrorCode::NotEnoughReplicasAfterAppend => {
            "There are fewer in-sync replicas than min.insync.replicas requires; `ottla topic describe` shows \
             the ISR."
        }
        ErrorCode::SaslAuthenticationFailed => {
            "Check the credentials and sasl.mechanism in the client config (--command-config). The broker log has \
             the reason."
        }
        ErrorCode::UnsupportedSaslMechanism | ErrorCode::IllegalSaslState => {
            "Check security.protocol and sasl.mechanism in the client config (--command-config)."
        }
        ErrorCode::UnsupportedVersion => "The broker does not support this version of the request.",
        ErrorCode::TopicDeletionDisabled => "Set delete.topic.enable=true on the brokers.",
        ErrorCode::OffsetOutOfRange => {
            "`ottla topic describe --offsets` shows the valid offset range."
        }
        ErrorCode::NotController => {
            "The active controller changed; try again. If this persists, a majority of the controllers are down, or \
             the broker is cut off from them; `ottla doctor` shows which."
        }
        _ => return crate::permission::grant_hint(code),
    })
}

fn format_attempts(tried: &[(HostPort, Box<ClientError>)]) -> String {
    let entries: Vec<String> = tried
        .iter()
        .map(|(address, error)| {
            let cause = std::error::Error::source(&**error);
            match cause {
                Some(cause) => format!("{address} ({cause})"),
                None => format!("{address} ({error})"),
            }
        })
        .collect();
    entries.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejection_message_includes_item_reason_and_code() {
        let rejection =
            |message| BrokerError::check(36, message, || "topic a".to_owned()).unwrap_err();
        assert_eq!(
            rejection(Some("Topic 'a' already exists.")).to_string(),
            "topic a: Topic 'a' already exists (TOPIC_ALREADY_EXISTS)"
        );
        assert!(rejection(None).to_string().ends_with("(TOPIC_ALREADY_EXISTS)"));
        assert_eq!(
            BrokerError::check(12_345, None, || "x".to_owned()).unwrap_err().to_string(),
            "x: unknown error code 12345 (UNKNOWN_SERVER_ERROR)"
        );
        assert_eq!(BrokerError::check(0, None, || "x".to_owned()), Ok(()));
    }

    #[test]
    fn hint_for_several_addresses_names_the_security_problem() {
        let peer = std::net::SocketAddr::from(([127, 0, 0, 1], 9092));
        let down = || {
            let timeout = std::time::Duration::from_secs(1);
            ClientError::from(ConnectError::TimedOut { host: "a".to_owned(), port: 9092, timeout })
        };
        let closed = || ClientError::from(CallError::Closed { peer });
        let code = ErrorCode::SaslAuthenticationFailed;
        let rejected = BrokerError { what: "user ada".to_owned(), code, message: None };
        let hint = |errors: Vec<ClientError>| {
            let attempt = |error| (HostPort::new("a", 9092), Box::new(error));
            ClientError::NoBroker { tried: errors.into_iter().map(attempt).collect() }
                .hint()
                .unwrap()
        };
        assert!(hint(vec![down(), down()]).contains("the broker is running"));
        assert!(hint(vec![down(), closed()]).contains("security.protocol (--command-config)"));
        assert!(hint(vec![down(), closed(), rejected.into()]).contains("Check the credentials"));
    }

    #[test]
    fn controller_timeouts_have_a_hint_about_the_quorum() {
        let peer = std::net::SocketAddr::from(([127, 0, 0, 1], 9092));
        let silent = || CallError::TimedOut { peer, timeout: std::time::Duration::from_secs(1) };
        let rejected = |code, message: Option<&str>| {
            let message = message.map(str::to_owned);
            ClientError::from(BrokerError { what: "x".to_owned(), code, message })
        };
        let timed_out = |what, last: Option<ClientError>| ClientError::TimedOut {
            what,
            last: last.map(Box::new),
        };
        let forwarded = |last| timed_out(via_controller("deleting topics"), last);
        for (error, expected) in [
            (forwarded(None), true),
            (forwarded(Some(silent().into())), true),
            (forwarded(Some(rejected(ErrorCode::RequestTimedOut, None))), true),
            (forwarded(Some(rejected(ErrorCode::ThrottlingQuotaExceeded, None))), false),
            (timed_out("listing groups".to_owned(), Some(silent().into())), false),
            (rejected(ErrorCode::NotLeaderOrFollower, Some("not the active controller")), true),
            (rejected(ErrorCode::NotLeaderOrFollower, None), false),
        ] {
            let hint = error.hint().unwrap_or_default();
            assert_eq!(hint.contains("needs the active controller"), expected, "{error:?}");
            assert_eq!(hint.contains("cut off from them; `ottla doctor`"), expected, "{error:?}");
        }
    }

    #[test]
    fn unreachable_advertised_listener_has_a_message_and_hint() {
        let bootstrap = HostPort::new("127.0.0.1", 9092);
        let source = ConnectError::TimedOut {
            host: "kafka".to_owned(),
            port: 29092,
            timeout: std::time::Duration::from_secs(1),
        };
        let error = ClientError::Advertised {
            node: NodeId(1),
            advertised: HostPort::new("kafka", 29092),
            bootstrap,
            source: Box::new(source.into()),
        };
        assert_eq!(
            error.to_string(),
            "broker 1 advertises kafka:29092, which is unreachable from here (timed out connecting to \
             kafka:29092 after 1000 ms), although the bootstrap address 127.0.0.1:9092 is reachable"
        );
        let hint = error.hint().unwrap();
        assert!(hint.contains("advertised.listeners=PLAINTEXT://127.0.0.1:9092"), "{hint}");
    }
}
