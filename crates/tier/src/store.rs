//! The two remote systems that tiered storage uses: the object store and the metadata topic.
//!
//! A call that fails may still take effect, even later.

use std::ops::Range;

use bytes::Bytes;
use ottla_types::{NodeId, Uuid, WallTime};

use crate::event::Event;
use crate::segment::{SegmentState, TopicIdPartition};

/// Why a request to the object store or the metadata topic failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The object with this key does not exist.
    #[error("object {0} does not exist")]
    NotFound(String),
    /// Any other failure, with its description.
    #[error("{0}")]
    Failed(String),
}

/// A bucket of immutable objects.
pub trait ObjectStore {
    /// An upload in progress.
    type Upload: Upload;

    /// Reads an object, or a range of it.
    fn get(
        &self,
        key: &str,
        range: Option<Range<u64>>,
    ) -> impl Future<Output = Result<Bytes, StoreError>>;

    /// Starts to write an object.
    fn start_upload(&self, key: &str) -> Self::Upload;

    /// Deletes objects. One that does not exist is not an error.
    fn delete(&self, keys: Vec<String>) -> impl Future<Output = Result<(), StoreError>>;
}

/// An object that is being written. It appears as a whole, and not before [`Upload::finish`].
pub trait Upload {
    /// Appends bytes.
    fn write(&mut self, bytes: Bytes) -> impl Future<Output = Result<(), StoreError>>;

    /// Completes once the object is durable.
    fn finish(self) -> impl Future<Output = Result<(), StoreError>>;
}

/// A broker's access to `__remote_log_metadata`.
pub trait MetadataLog {
    /// Appends events. Completes once they are committed and this broker's catalog has applied them.
    fn commit(
        &self,
        partition: &TopicIdPartition,
        events: &[Event],
    ) -> impl Future<Output = Result<(), StoreError>>;

    /// The state of a segment in this broker's catalog.
    fn state(&self, partition: &TopicIdPartition, id: Uuid) -> Option<SegmentState>;

    /// This broker's id and the current time, for manifests.
    fn author(&self) -> (NodeId, WallTime);
}
