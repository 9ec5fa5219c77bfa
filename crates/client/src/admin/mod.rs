//! Admin calls, one file per resource type.
//!
//! Calls on several items return nested results: an outer error means that the whole call failed and its outcome may be
//! unknown; an inner error means that one item was rejected. Lost responses and transient errors are retried.

mod acls;
mod cluster;
mod configs;
mod groups;
mod offsets;
mod partitions;
mod quotas;
mod scram;
mod share;
mod streams;
mod topics;
mod transactions;

use std::future::Future;
use std::time::Duration;

use ottla_types::ErrorCode;

use crate::api::Request;
use crate::client::Client;
use crate::error::{BrokerError, ClientError};
use crate::retry::{Retrier, RetryPolicy};

pub use crate::metadata::Node;
pub use cluster::{
    ClusterDescription, Feature, FeatureUpgrade, LogDir, LogDirReplica, QuorumDescription,
    QuorumReplica,
};
pub use configs::{
    AlterOp, ConfigAlteration, ConfigEntry, ConfigResource, ConfigSource, ConfigSynonym,
    ResourceType,
};
pub use groups::{ConsumerMember, GroupDescription, GroupListing, GroupMember, GroupOffset};
pub(crate) use groups::{MAX_OFFSET_VERSION_WITH_TOPIC_NAMES, decode_assignment};
pub use offsets::{OffsetAt, OffsetSpec};
pub use partitions::{Election, PartitionOutcome, Reassignment, TopicPartition};
pub use quotas::{ClientQuotas, QuotaMatch, QuotaType};
pub use scram::{ScramAlteration, ScramCredential, ScramMechanism};
pub use share::{InFlight, ShareOffset};
pub use streams::{StreamsGroup, StreamsMember, StreamsTasks, Subtopology};
pub use topics::{CreatedTopic, NewTopic};
pub use transactions::{PartitionProducer, TransactionDescription, TransactionListing};

/// An admin client. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Admin {
    client: Client,
}

impl Admin {
    /// Creates an admin client on top of `client`.
    pub fn new(client: Client) -> Self {
        Self { client }
    }

    /// The underlying client.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Retries an idempotent call after transient errors, until the timeout. `code` extracts a response's error code.
    ///
    /// Returns the last response and `maybe_applied`, which is true if an earlier attempt timed out or lost its
    /// response. The caller can then treat an error such as "already exists" as success.
    async fn retry_idempotent<R, F, W>(
        &self,
        what: &str,
        call: F,
        code: impl Fn(&R) -> i16,
    ) -> Result<(R, bool), ClientError>
    where
        F: Fn() -> W,
        W: Future<Output = Result<R, ClientError>>,
    {
        let mut retrier =
            Retrier::new(&self.client, what, RetryPolicy { missing_topic: false, outage: true });
        let mut maybe_applied = false;

        loop {
            let response = match retrier.run(call()).await {
                Ok(response) => response,
                Err(error) => {
                    maybe_applied |= matches!(error, ClientError::Call(_));
                    retrier.back_off(error).await?;
                    continue;
                }
            };

            let rejection = match BrokerError::check(code(&response), None, || what.to_owned()) {
                Err(rejection) if is_transient(rejection.code) => rejection,
                // The caller reports a permanent error from the response.
                Ok(()) | Err(_) => return Ok((response, maybe_applied)),
            };

            maybe_applied |= rejection.code == ErrorCode::RequestTimedOut;
            let may_retry = retrier.back_off(rejection.into()).await.is_ok();
            if !may_retry {
                return Ok((response, maybe_applied));
            }
        }
    }

    /// [`Self::retry_idempotent`] for a request that any broker can handle.
    async fn send_to_any_broker<Q: Request>(
        &self,
        what: &str,
        request: &Q,
        code: impl Fn(&Q::Response) -> i16,
    ) -> Result<(Q::Response, bool), ClientError> {
        self.retry_idempotent(what, || self.client.send_to_any_broker(request), code).await
    }

    /// The value for a request's `timeout_ms` field: how long the broker may work on the operation.
    fn timeout_ms(&self) -> i32 {
        duration_to_wire_ms(self.client.options().connection.request_timeout)
    }
}

/// Whether an error is transient: the responsible node has changed, is busy or is starting. Other errors that Kafka
/// calls retriable, such as an unknown topic, are returned to the caller.
fn is_transient(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotController
            | ErrorCode::ThrottlingQuotaExceeded
            | ErrorCode::RequestTimedOut
            | ErrorCode::NetworkException
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::NotCoordinator
            | ErrorCode::NotLeaderOrFollower
            | ErrorCode::FencedLeaderEpoch
            | ErrorCode::UnknownLeaderEpoch
            | ErrorCode::OffsetNotAvailable
            | ErrorCode::ConcurrentTransactions
    )
}

/// Whether an item must be sent: it has no result yet, or only a transient error.
fn is_pending<T>(result: Option<&Result<T, BrokerError>>) -> bool {
    match result {
        None => true,
        Some(Ok(_)) => false,
        Some(Err(rejection)) => is_transient(rejection.code),
    }
}

fn first_transient_error<'a, T: 'a>(
    results: impl Iterator<Item = &'a Result<T, BrokerError>>,
) -> Option<BrokerError> {
    let mut rejections = results.filter_map(|result| result.as_ref().err());
    rejections.find(|rejection| is_transient(rejection.code)).cloned()
}

/// Picks one non-zero error code, preferring transient errors; 0 if there is none.
fn pick_error(codes: impl IntoIterator<Item = i16>) -> i16 {
    let errors = codes.into_iter().filter(|code| *code != 0);
    let is_transient_code = |code: &i16| ErrorCode::from_code(*code).is_some_and(is_transient);
    errors.max_by_key(is_transient_code).unwrap_or_default()
}

pub(crate) fn duration_to_wire_ms(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis()).unwrap_or(i32::MAX)
}
