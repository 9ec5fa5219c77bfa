//! Deprecated names from earlier releases, kept so that existing programs still compile.

use bytes::Bytes;
use ottla_record::Batch;
use ottla_types::{NodeId, Offset};

use crate::{
    CommittedBatch, ControlError, DiskContents, FetchOutcome, FetchTarget, IdTable,
    MetadataFetchPosition, MetadataFetchResponse, Now, Observer, ObserverAction, ObserverError,
    OffsetAndEpoch, PeerError, PeerHello, PersistRequest, Quorum, RaftId, ReplicaKey,
    SnapshotError, SnapshotReader, Voter,
};

// Enum variants cannot be imported through a type alias, so this is a re-export, which causes no warning.
#[deprecated(since = "0.1.2", note = "renamed to `ObserverAction`")]
#[doc(hidden)]
pub use crate::ObserverAction as Next;

/// Deprecated alias of [`CommittedBatch`].
#[deprecated(since = "0.1.2", note = "renamed to `CommittedBatch`")]
#[doc(hidden)]
pub type Committed = CommittedBatch;

/// Deprecated alias of [`DiskContents`].
#[deprecated(since = "0.1.2", note = "renamed to `DiskContents`")]
#[doc(hidden)]
pub type Disk = DiskContents;

/// Deprecated alias of [`PersistRequest`].
#[deprecated(since = "0.1.2", note = "renamed to `PersistRequest`")]
#[doc(hidden)]
pub type Persist = PersistRequest;

/// Deprecated alias of [`MetadataFetchPosition`].
#[deprecated(since = "0.1.2", note = "renamed to `MetadataFetchPosition`")]
#[doc(hidden)]
pub type FetchPlace = MetadataFetchPosition;

/// Deprecated alias of [`MetadataFetchResponse`].
#[deprecated(since = "0.1.2", note = "renamed to `MetadataFetchResponse`")]
#[doc(hidden)]
pub type FetchAnswer = MetadataFetchResponse;

/// Deprecated alias of [`PeerHello`].
#[deprecated(since = "0.1.2", note = "renamed to `PeerHello`")]
#[doc(hidden)]
pub type PeerGreeting = PeerHello;

/// Deprecated alias of [`OffsetAndEpoch`].
#[deprecated(since = "0.1.2", note = "renamed to `OffsetAndEpoch`")]
pub type LogPlace = OffsetAndEpoch;

/// The former name of [`FetchTarget`].
#[deprecated(note = "renamed to `FetchTarget`")]
pub type Whom = FetchTarget;

/// The former name of [`FetchOutcome`].
#[deprecated(note = "renamed to `FetchOutcome`")]
pub type News = FetchOutcome;

impl Quorum {
    /// Deprecated alias of [`Self::record_observer_fetch`].
    #[deprecated(since = "0.1.2", note = "renamed to `record_observer_fetch`")]
    pub fn observer_fetched(&mut self, now: Now, key: ReplicaKey, end: Offset) {
        self.record_observer_fetch(now, key, end)
    }

    /// Deprecated alias of [`Self::handle_hello`].
    #[deprecated(since = "0.1.2", note = "renamed to `handle_hello`")]
    pub fn greeted(&mut self, now: Now, hello: Bytes) -> Result<Option<Voter>, PeerError> {
        self.handle_hello(now, hello)
    }

    /// Deprecated alias of [`Self::on_peer_exited`].
    #[deprecated(since = "0.1.2", note = "renamed to `on_peer_exited`")]
    pub fn peer_ended(&mut self, now: Now, node: NodeId) {
        self.on_peer_exited(now, node)
    }

    /// Deprecated alias of [`Self::has_adopted_directory`].
    #[deprecated(since = "0.1.2", note = "renamed to `has_adopted_directory`")]
    pub fn adopted(&self) -> bool {
        self.has_adopted_directory()
    }
}

impl IdTable {
    /// Deprecated alias of [`Self::raft_id_for`].
    #[deprecated(since = "0.1.2", note = "renamed to `raft_id_for`")]
    pub fn number_for(&self, key: ReplicaKey) -> Option<RaftId> {
        self.raft_id_for(key)
    }

    /// Deprecated alias of [`Self::remove_entries_without_directory`].
    #[deprecated(since = "0.1.2", note = "renamed to `remove_entries_without_directory`")]
    pub fn forget_unknown(&mut self) -> bool {
        self.remove_entries_without_directory()
    }

    /// Deprecated alias of [`Self::record_mapping`].
    #[deprecated(since = "0.1.2", note = "renamed to `record_mapping`")]
    pub fn learn(&mut self, id: RaftId, key: ReplicaKey) -> bool {
        self.record_mapping(id, key)
    }
}

impl Observer {
    /// The former name of [`Observer::target`].
    #[deprecated(note = "renamed to `target`")]
    pub fn whom(&self) -> FetchTarget {
        self.target()
    }

    /// Deprecated alias of [`Self::fetch_position`].
    #[deprecated(since = "0.1.2", note = "renamed to `fetch_position`")]
    pub fn fetch(&self) -> MetadataFetchPosition {
        self.fetch_position()
    }

    /// Deprecated alias of [`Self::on_fetch_failed`].
    #[deprecated(since = "0.1.2", note = "renamed to `on_fetch_failed`")]
    pub fn failed(&mut self) {
        self.on_fetch_failed()
    }

    /// Deprecated alias of [`Self::handle_response`].
    #[deprecated(since = "0.1.2", note = "renamed to `handle_response`")]
    pub fn answered(
        &mut self,
        response: MetadataFetchResponse,
    ) -> Result<ObserverAction, ObserverError> {
        self.handle_response(response)
    }
}

impl SnapshotReader {
    /// Deprecated alias of [`Self::read_batch`].
    #[deprecated(since = "0.1.2", note = "renamed to `read_batch`")]
    pub fn batch(&mut self, batch: Batch) -> Result<Option<Batch>, SnapshotError> {
        self.read_batch(batch)
    }

    /// Deprecated alias of [`Self::batch_error`].
    #[deprecated(since = "0.1.2", note = "renamed to `batch_error`")]
    pub fn damaged(&self, source: ControlError) -> SnapshotError {
        self.batch_error(source)
    }
}

#[cfg(test)]
mod tests {
    use ottla_types::LeaderEpoch;

    use super::*;

    #[test]
    #[expect(deprecated, reason = "the former names must compile")]
    fn former_names_are_the_same_types() {
        let start = OffsetAndEpoch { end: Offset(0), epoch: LeaderEpoch(0) };
        let observer = Observer::new(start, LeaderEpoch(0));
        assert!(matches!(observer.whom(), Whom::Anybody(0)));
        assert!(matches!(FetchOutcome::NotLeader, News::NotLeader));
    }
}
