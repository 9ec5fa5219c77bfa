//! Deprecated names from earlier releases, kept so that existing programs still compile.

use ottla_protocol::{ApiKey, ApiVersionsResponse};
use ottla_types::{NodeId, Offset, PartitionIndex};

use crate::{
    Admin, BrokerError, Client, ClientError, Connection, Consumer, EndOffsets, GroupConsumer,
    PendingOperation, Request, Settings, TopicMetadata,
};

/// Deprecated alias of [`BrokerError`].
#[deprecated(since = "0.1.2", note = "renamed to `BrokerError`")]
#[doc(hidden)]
pub type Refusal = BrokerError;

/// Deprecated alias of [`EndOffsets`].
#[deprecated(since = "0.1.2", note = "renamed to `EndOffsets`")]
#[doc(hidden)]
pub type Ends = EndOffsets;

/// Deprecated alias of [`PendingOperation`].
#[deprecated(since = "0.1.2", note = "renamed to `PendingOperation`")]
#[doc(hidden)]
pub type Waiting = PendingOperation;

impl Admin {
    /// Deprecated alias of [`Self::release_or_archive_record`].
    #[deprecated(since = "0.1.2", note = "renamed to `release_or_archive_record`")]
    pub async fn overrule_record(
        &self,
        id: &str,
        (topic, index, offset): (&str, PartitionIndex, Offset),
        archive: bool,
    ) -> Result<(), ClientError> {
        self.release_or_archive_record(id, (topic, index, offset), archive).await
    }
}

impl Client {
    /// Deprecated alias of [`Self::connect_to_leader`].
    #[deprecated(since = "0.1.2", note = "renamed to `connect_to_leader`")]
    pub async fn leader(
        &self,
        topic: &str,
        partition: PartitionIndex,
    ) -> Result<Connection, ClientError> {
        self.connect_to_leader(topic, partition).await
    }

    /// Deprecated alias of [`Self::connect_to_coordinator`].
    #[deprecated(since = "0.1.2", note = "renamed to `connect_to_coordinator`")]
    pub async fn coordinator(&self, group: &str) -> Result<Connection, ClientError> {
        self.connect_to_coordinator(group).await
    }

    /// Deprecated alias of [`Self::connect_to_any_broker`].
    #[deprecated(since = "0.1.2", note = "renamed to `connect_to_any_broker`")]
    pub async fn bootstrap(&self) -> Result<Connection, ClientError> {
        self.connect_to_any_broker().await
    }

    /// Deprecated alias of [`Self::connect_to_broker`].
    #[deprecated(since = "0.1.2", note = "renamed to `connect_to_broker`")]
    pub async fn node(&self, id: NodeId) -> Result<Connection, ClientError> {
        self.connect_to_broker(id).await
    }

    /// Deprecated alias of [`Self::send_to_any_broker`].
    #[deprecated(since = "0.1.2", note = "renamed to `send_to_any_broker`")]
    pub async fn any<Q: Request>(&self, request: &Q) -> Result<Q::Response, ClientError> {
        self.send_to_any_broker(request).await
    }
}

impl Connection {
    /// Deprecated alias of [`Self::api_versions`].
    #[deprecated(since = "0.1.2", note = "renamed to `api_versions`")]
    pub fn offered(&self) -> &ApiVersionsResponse {
        self.api_versions()
    }

    /// Deprecated alias of [`Self::supported_version_range`].
    #[deprecated(since = "0.1.2", note = "renamed to `supported_version_range`")]
    pub fn range(&self, api: ApiKey) -> Option<(i16, i16)> {
        self.supported_version_range(api)
    }

    /// Deprecated alias of [`Self::send_without_response`].
    #[deprecated(since = "0.1.2", note = "renamed to `send_without_response`")]
    pub async fn send_only<Q: Request>(
        &self,
        request: &Q,
        version_max: i16,
    ) -> Result<(), ClientError> {
        self.send_without_response(request, version_max).await
    }
}

impl Consumer {
    /// Deprecated alias of [`Self::auto_assign_new_partitions`].
    #[deprecated(since = "0.1.2", note = "renamed to `auto_assign_new_partitions`")]
    pub fn follow(&mut self, metadata: &TopicMetadata) {
        self.auto_assign_new_partitions(metadata)
    }

    /// Deprecated alias of [`Self::fetch_stall`].
    #[deprecated(since = "0.1.2", note = "renamed to `fetch_stall`")]
    pub fn hindered(&self) -> Option<PendingOperation> {
        self.fetch_stall()
    }

    /// Deprecated alias of [`Self::fetch_end_offsets`].
    #[deprecated(since = "0.1.2", note = "renamed to `fetch_end_offsets`")]
    pub async fn ends(&self) -> Result<EndOffsets, ClientError> {
        self.fetch_end_offsets().await
    }

    /// Deprecated alias of [`Self::has_read_up_to`].
    #[deprecated(since = "0.1.2", note = "renamed to `has_read_up_to`")]
    pub fn is_past(&self, ends: &EndOffsets) -> bool {
        self.has_read_up_to(ends)
    }
}

impl ClientError {
    /// Deprecated alias of [`Self::is_connection_failure`].
    #[deprecated(since = "0.1.2", note = "renamed to `is_connection_failure`")]
    pub fn is_connection(&self) -> bool {
        self.is_connection_failure()
    }
}

impl GroupConsumer {
    /// Deprecated alias of [`Self::fetch_end_offsets`].
    #[deprecated(since = "0.1.2", note = "renamed to `fetch_end_offsets`")]
    pub async fn ends(&self) -> Result<EndOffsets, ClientError> {
        self.fetch_end_offsets().await
    }

    /// Deprecated alias of [`Self::has_read_up_to`].
    #[deprecated(since = "0.1.2", note = "renamed to `has_read_up_to`")]
    pub fn is_past(&self, ends: &EndOffsets) -> bool {
        self.has_read_up_to(ends)
    }

    /// Deprecated alias of [`Self::fetch_stall`].
    #[deprecated(since = "0.1.2", note = "renamed to `fetch_stall`")]
    pub fn hindered(&self) -> Option<PendingOperation> {
        self.fetch_stall()
    }
}

impl Settings {
    /// Deprecated alias of [`Self::supports_key`].
    #[deprecated(since = "0.1.2", note = "renamed to `supports_key`")]
    pub fn knows(key: &str) -> bool {
        Self::supports_key(key)
    }
}
