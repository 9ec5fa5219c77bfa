//! Inputs and outputs of the quorum.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
pub use ottla_types::Now;
use ottla_types::{ErrorOrigin, LeaderEpoch, NodeId, Offset};

use crate::control::ControlState;
use crate::ids::ReplicaKey;
use crate::logger::RaftLogger;
use crate::snapshot::SnapshotId;
use crate::voters::{Endpoint, KRaftVersion, Voter, VoterSet};

/// Random seed; the same seed gives the same behaviour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seed(pub u64);

impl From<u64> for Seed {
    fn from(seed: u64) -> Self {
        Self(seed)
    }
}

/// Configuration of a quorum node.
#[derive(Clone)]
pub struct QuorumConfig {
    /// `cluster.id`; messages from other clusters are rejected.
    pub cluster_id: String,
    /// This node and the directory of its metadata log.
    pub own: ReplicaKey,
    /// This node's controller listeners, as written to KRaftVoters records.
    pub endpoints: Vec<Endpoint>,
    /// `controller.quorum.voters`; empty for a dynamic quorum.
    pub static_voters: VoterSet,
    /// `controller.quorum.fetch.timeout.ms`: how long a follower or leader may go without hearing from the quorum.
    pub fetch_timeout: Duration,
    /// `controller.quorum.election.timeout.ms`: how long a candidate waits for votes.
    pub election_timeout: Duration,
    /// `controller.quorum.election.backoff.max.ms`: upper bound of the jitter added to both timeouts.
    pub election_backoff_max: Duration,
    /// Seed for that jitter.
    pub seed: Seed,
    /// The write-ahead log is trimmed whenever it has grown by this many bytes.
    pub trim_from: usize,
    /// Maximum bytes of entries to retain for lagging peers; a peer that needs older entries gets a snapshot.
    pub keep_for_peers: usize,
    /// Maximum total size of uncommitted proposals, in bytes.
    pub uncommitted_max: usize,
    /// Receives raft's log lines, if set.
    pub logger: Option<Arc<dyn RaftLogger>>,
}

impl QuorumConfig {
    /// Kafka's default timeouts, and Ottla's limits.
    pub fn new(
        cluster_id: &str,
        own: ReplicaKey,
        static_voters: VoterSet,
        seed: impl Into<Seed>,
    ) -> Self {
        Self {
            cluster_id: cluster_id.to_owned(),
            own,
            endpoints: Vec::new(),
            static_voters,
            fetch_timeout: Duration::from_secs(2),
            election_timeout: Duration::from_secs(1),
            election_backoff_max: Duration::from_secs(1),
            seed: seed.into(),
            trim_from: 4 << 20,
            keep_for_peers: 64 << 20,
            uncommitted_max: 64 << 20,
            logger: None,
        }
    }
}

/// An event that the caller reports.
#[derive(Clone, Debug)]
pub enum Input {
    /// An encoded message from a peer. The caller should log the error if the message is rejected.
    Message(Bytes),
    /// All writes of the [`PersistRequest`] with this number are durable.
    Persisted(PersistNumber),
    /// The metadata log is synced up to this offset ([`Output::SyncLog`]).
    LogSynced(Offset),
    /// A complete snapshot was written on this node.
    SnapshotWritten(SnapshotId),
    /// The snapshot requested by [`Output::FetchSnapshot`] is complete, validated, synced and renamed to its final
    /// name.
    SnapshotFetched {
        /// The snapshot.
        id: SnapshotId,
        /// Its control records ([`crate::Snapshot::control`]).
        control: ControlState,
    },
    /// Fetching the snapshot failed; the leader will offer one again.
    SnapshotFailed(SnapshotId),
}

/// An action that the caller must perform, in the order returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Write files, then confirm with [`Input::Persisted`].
    Persist(PersistRequest),
    /// Append a committed batch to the metadata log. It need not be synced.
    Append(CommittedBatch),
    /// Send a message to a peer; it may be lost.
    Send {
        /// Receiver.
        to: ReplicaKey,
        /// Encoded message.
        message: Bytes,
    },
    /// The epoch or its leader changed.
    LeaderChanged {
        /// Current epoch.
        epoch: LeaderEpoch,
        /// The epoch's leader, if known.
        leader: Option<NodeId>,
    },
    /// This node is the leader and may propose: the first batch of its epoch is committed and appended.
    BecameLeader {
        /// The leader epoch.
        epoch: LeaderEpoch,
    },
    /// This node is no longer the leader; uncommitted proposals may still be committed, or be lost.
    LostLeadership {
        /// The epoch in which this node was the leader.
        epoch: LeaderEpoch,
    },
    /// The committed voters or `kraft.version` changed.
    VotersChanged {
        /// The new voters.
        voters: VoterSet,
        /// The new `kraft.version`.
        kraft_version: KRaftVersion,
    },
    /// The requested voter change is in this leader's log, but not committed yet.
    VoterChangeAppended,
    /// The requested voter change is committed, or has failed.
    VoterChangeDone(Result<(), VoterChangeError>),
    /// Sync the metadata log up to this offset, then confirm with [`Input::LogSynced`].
    SyncLog(Offset),
    /// A peer needs a snapshot: write a snapshot of the applied state, then confirm with [`Input::SnapshotWritten`].
    SnapshotNeeded,
    /// Download a snapshot with FetchSnapshot, then confirm with [`Input::SnapshotFetched`].
    FetchSnapshot {
        /// The leader that offered it.
        from: ReplicaKey,
        /// The snapshot.
        id: SnapshotId,
    },
    /// Fully truncate the metadata log, restart it at the snapshot's end offset, and load the image from the snapshot.
    InstallSnapshot(SnapshotId),
}

/// Identifies one set of writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PersistNumber(pub(crate) u64);

impl std::fmt::Display for PersistNumber {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// Writes that must be on disk, in this order, before they are acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PersistRequest {
    /// Identifies the writes in [`Input::Persisted`].
    pub number: PersistNumber,
    /// The writes; never empty.
    pub writes: Vec<FileWrite>,
}

/// One durable write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileWrite {
    /// Atomically replace `ottla-quorum.state` (write a temporary file, sync, rename, sync the directory).
    State(Bytes),
    /// Replace `__cluster_metadata-0/quorum-state` in the same way.
    QuorumState(Bytes),
    /// Replace `ottla-quorum.wal` in the same way.
    NewWal(Bytes),
    /// Append to `ottla-quorum.wal` and sync it.
    Wal(Bytes),
}

/// A committed batch to append to the metadata log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedBatch {
    /// Offset of the first record, which must equal the metadata log's end offset.
    pub base: Offset,
    /// Offset after the last record.
    pub end: Offset,
    /// Epoch of the leader that proposed the batch; also stored in the batch header.
    pub epoch: LeaderEpoch,
    /// Whether this is a control batch.
    pub control: bool,
    /// The batch, in Kafka's format.
    pub batch: Bytes,
}

/// Why a batch was not proposed. A rejected batch uses up no offsets.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// This node is not the leader of that epoch, is handing over, or has not committed the epoch's first batch yet.
    #[error("not the leader of epoch {epoch}")]
    NotLeader {
        /// The epoch of the proposal.
        epoch: LeaderEpoch,
    },
    /// The batch has the wrong base offset.
    #[error("the batch has base offset {got}, but the next offset is {expected}")]
    Offset {
        /// The next offset of the log.
        expected: Offset,
        /// The batch's base offset.
        got: Offset,
    },
    /// The batch is not allowed in the metadata log.
    #[error("invalid batch for the metadata log: {0}")]
    Batch(String),
    /// Too many bytes of proposals are uncommitted.
    #[error("too many uncommitted proposals")]
    Full,
}

impl ProposeError {
    /// The party responsible for the error.
    pub fn blame(&self) -> ErrorOrigin {
        match self {
            // The caller can retry with a batch built for the next offset, or on another leader.
            Self::NotLeader { .. } | Self::Offset { .. } | Self::Full => ErrorOrigin::Client,
            Self::Batch(_) => ErrorOrigin::Bug,
        }
    }
}

/// Why a voter change failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VoterChangeError {
    /// This node is not the leader.
    #[error("not the leader")]
    NotLeader,
    /// The voters are static (kraft.version 0).
    #[error("the voter set is static at kraft.version 0")]
    Static,
    /// Another change is in progress; only one is allowed at a time.
    #[error("a voter change is in progress")]
    Busy,
    /// A voter with this node id already exists.
    #[error("voter {0} already exists")]
    Duplicate(NodeId),
    /// The replica is not a voter.
    #[error("voter {0} does not exist")]
    NotFound(ReplicaKey),
    /// The last voter cannot be removed.
    #[error("cannot remove the last voter")]
    LastVoter,
    /// The voter does not support the finalized `kraft.version`.
    #[error("voter {0} does not support the finalized kraft.version")]
    Unsupported(NodeId),
    /// The new voter did not catch up in time, or the majority after a removal would need this voter, which is down.
    #[error("voter {0} did not catch up in time")]
    Timeout(NodeId),
}

/// A requested voter change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VoterChange {
    /// Add a voter, once it has caught up.
    Add(Voter),
    /// Remove a voter. A leader that removes itself steps down when that is committed.
    Remove(ReplicaKey),
    /// Change the endpoints or supported versions of a voter.
    Update(Voter),
    /// Upgrade a static quorum to kraft.version 1 with this voter set, which must have the same node ids.
    Upgrade(VoterSet),
}
