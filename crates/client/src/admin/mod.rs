//! Admin calls, one file per resource type.
//!
//! A call returns one result per item. An outer error means that the outcome is unknown; an inner error means that the
//! item was rejected. A call is retried until its timeout if the response was lost or contains a transient error.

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
use crate::error::{ClientError, Refusal};
use crate::tries::{Passing, Tries};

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
pub(crate) use groups::{OFFSETS_BY_NAME_MAX, assigned};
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

    /// Retries an idempotent call until `code` finds no transient error in the response, or until the timeout. Also
    /// returns whether an earlier attempt may have been applied although its response was lost; in that case an error
    /// such as "already exists" means success.
    async fn repeat<R, F, W>(
        &self,
        what: &str,
        call: F,
        code: impl Fn(&R) -> i16,
    ) -> Result<(R, bool), ClientError>
    where
        F: Fn() -> W,
        W: Future<Output = Result<R, ClientError>>,
    {
        let mut tries = Tries::new(&self.client, what, Passing { missing: false, outage: true });
        let mut is_open = false;
        loop {
            match tries.run(call()).await {
                Ok(response) => {
                    let checked = Refusal::check(code(&response), None, || what.to_owned());
                    let Some(refusal) = checked.err().filter(|refusal| passes(refusal.code)) else {
                        return Ok((response, is_open));
                    };
                    is_open |= refusal.code == ErrorCode::RequestTimedOut;
                    if tries.again(refusal.into()).await.is_err() {
                        return Ok((response, is_open));
                    }
                }
                Err(error) => {
                    is_open |= matches!(error, ClientError::Call(_));
                    tries.again(error).await?;
                }
            }
        }
    }

    /// [`Self::repeat`] for a request that any broker can handle.
    async fn ask<Q: Request>(
        &self,
        what: &str,
        request: &Q,
        code: impl Fn(&Q::Response) -> i16,
    ) -> Result<(Q::Response, bool), ClientError> {
        self.repeat(what, || self.client.any(request), code).await
    }

    /// The broker-side timeout for an operation, in milliseconds.
    fn timeout_ms(&self) -> i32 {
        millis(self.client.options().connection.request_timeout)
    }
}

/// Whether an error is transient: the responsible node has changed, is busy or is starting. Other errors that Kafka
/// calls retriable, such as an unknown topic, are returned to the caller.
fn passes(code: ErrorCode) -> bool {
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

/// Picks one non-zero error code, preferring transient errors; 0 if there is none.
fn first_error(codes: impl IntoIterator<Item = i16>) -> i16 {
    let errors = codes.into_iter().filter(|code| *code != 0);
    let passing = |code: &i16| ErrorCode::from_code(*code).is_some_and(passes);
    errors.max_by_key(passing).unwrap_or_default()
}

pub(crate) fn millis(time: Duration) -> i32 {
    i32::try_from(time.as_millis()).unwrap_or(i32::MAX)
}
