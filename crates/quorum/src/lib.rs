//! The metadata quorum: elects the leader and commits metadata records.
//!
//! [`Quorum`] wraps the `raft` crate as a pure state machine. It reads no clock, opens no socket, writes no file and
//! uses no system randomness; the caller passes in the time and every event, and executes the outputs of
//! [`Quorum::poll_output`]. Committed batches are returned in Kafka's format, with offsets, and with the raft term as
//! the leader epoch.
//!
//! # Contract with the caller
//!
//! **Calls.** First call [`Quorum::open`] with the on-disk state; then, in any order, [`Quorum::handle`],
//! [`Quorum::handle_timeout`] (at or after [`Quorum::poll_timeout`]), [`Quorum::propose`] and
//! [`Quorum::change_voters`]. After one or more of these, call [`Quorum::poll_output`] until it returns `None`.
//! Proposals made before the outputs are polled share one write and one sync.
//!
//! **Order.** Execute outputs in the order they are returned. Another thread may execute an [`Output::Persist`]
//! while later outputs proceed, but an [`Output::Append`] or [`Output::InstallSnapshot`] must wait for the preceding
//! writes. At most one [`Output::Persist`] is in progress at a time.
//!
//! **Durability.** [`Input::Persisted`] confirms that every write of a [`PersistRequest`] is on disk, including the
//! directory sync after a rename. There is no input for a failed write: it leaves the file in an unknown state, so the
//! node must stop. The metadata log is synced only on [`Output::SyncLog`]; until then, the write-ahead log still has
//! any batches that a crash may lose.
//!
//! **Time.** [`Now`] carries the monotonic clock and the wall clock. The monotonic clock must not go backwards. A late
//! [`Quorum::handle_timeout`] call counts as one tick, not several.
//!
//! **Trust.** Peer messages must come from authenticated controllers. A message that contradicts this node's log is
//! rejected with an error that the caller should log, and changes nothing.
//!
//! **Panics.** A broken invariant panics, and the process should then exit: memory and disk may differ, and a restart
//! reloads the state from disk.
//!
//! This crate does not interpret metadata records or requests and opens no listener; the caller writes the records of
//! snapshots.

#![doc = include_str!("../README.md")]

mod control;
mod deprecated;
mod describe;
mod entry;
mod handover;
mod ids;
mod inquiry;
mod io;
mod lead;
mod logger;
mod observer;
mod open;
mod peer;
mod quorum;
mod quorum_state;
mod ready;
mod receive;
mod recovery;
mod snapshot;
mod standby;
mod state_file;
mod store;
mod transfer;
mod voters;
mod wal;

pub use control::{Control, ControlError, ControlState, read_control};
pub use deprecated::*;
pub use describe::{QuorumView, ReplicaView, Role, Stats};
pub use entry::{EntryError, EntryKind, LogEntry};
pub use handover::{LogId, PeerState, Peers, RaftExport, StandbyStep};
pub use ids::{IdTable, RaftId, ReplicaKey};
pub use inquiry::{Inquiry, InquiryKind, InquiryResponse};
pub use io::{
    CommittedBatch, FileWrite, Input, Now, Output, PersistNumber, PersistRequest, ProposeError,
    QuorumConfig, Seed, VoterChange, VoterChangeError,
};
pub use logger::{LogLevel, RaftLogger};
pub use observer::{
    FetchOutcome, FetchTarget, MetadataFetchPosition, MetadataFetchResponse, Observer,
    ObserverAction, ObserverError, OffsetAndEpoch,
};
pub use open::{DiskContents, LogEnds, OpenError, choose_snapshots};
pub use peer::{
    MAX_PEER_MESSAGE, PeerEndpoint, PeerEntry, PeerError, PeerHello, PeerId, PeerMessage,
    PeerSnapshot,
};
pub use quorum::Quorum;
pub use quorum_state::{QuorumState, QuorumStateError};
pub use recovery::is_recovery_between;
pub use snapshot::{Snapshot, SnapshotBuilder, SnapshotError, SnapshotId, SnapshotReader};
pub use standby::Standby;
pub use state_file::{LogPoint, StateFile, StateFileError};
pub use voters::{Endpoint, KRaftVersion, Voter, VoterSet};
pub use wal::{WAL_HEADER_LEN, WalContents, WalError, read_wal, read_wal_append};
