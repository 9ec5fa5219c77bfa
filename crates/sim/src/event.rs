//! The events of a simulated cluster, as the invariants see them.
//!
//! Metadata replicas are identified by their disks, not by their nodes: a node whose disk was wiped is a new replica.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use ottla_record::Batch;
use ottla_types::Uuid;

/// The id of a disk in the simulation; a wiped disk gets a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DiskId(pub u32);

/// Identifies a batch by its position and content.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct BatchId {
    /// The offset of the first record.
    pub base: u64,
    /// The offset after the last record.
    pub end: u64,
    /// The epoch of the leader that proposed the batch.
    pub epoch: u32,
    /// The batch's checksum.
    pub crc: u32,
}

impl BatchId {
    /// The id of a batch.
    ///
    /// # Panics
    /// Panics if the bytes are not a valid batch.
    pub fn of(bytes: &Bytes) -> Self {
        let batch =
            Batch::parse_checked(bytes.clone()).expect("the simulation stores only valid batches");
        let header = batch.header();
        Self {
            base: header.base_offset.0,
            end: header.next_offset().0,
            epoch: header.leader_epoch.map_or(u32::MAX, |epoch| epoch.0),
            crc: header.crc,
        }
    }
}

impl fmt::Debug for BatchId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}..{}@{} {:08x}", self.base, self.end, self.epoch, self.crc)
    }
}

/// An event that a state machine reports: a controller request, a response or a state change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MachineEvent {
    /// A client sent a request that may undo earlier acknowledged results.
    Requested(DestructiveRequest),
    /// A result was acknowledged to a client.
    Acknowledged(AcknowledgedResult),
    /// The controller became active with this state.
    BecameActive(Arc<ControllerView>),
    /// A committed batch changed a partition.
    PartitionChanged {
        /// The topic id.
        topic: Uuid,
        /// The partition index.
        partition: u32,
        /// Its leader epoch and partition epoch.
        epochs: [u32; 2],
    },
}

/// A request that may undo an acknowledged result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DestructiveRequest {
    /// Deletes this topic.
    DeleteTopic(Uuid),
    /// Unregisters a broker. This may undo any of its registrations with a broker epoch up to `epoch`.
    Unregister {
        /// The broker.
        node: u32,
        /// The broker epoch at the time of the request.
        epoch: u64,
    },
}

/// A result that was acknowledged to a client, which may rely on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AcknowledgedResult {
    /// The topic exists.
    TopicCreated(Uuid),
    /// The topic does not exist and never will again.
    TopicDeleted(Uuid),
    /// The broker is registered with this epoch.
    Registered {
        /// The broker.
        node: u32,
        /// Its epoch.
        epoch: u64,
    },
    /// No other client gets these producer ids.
    ProducerIds {
        /// The first id of the block.
        first: u64,
        /// The end of the block (exclusive).
        end: u64,
    },
    /// A topic's `retention.ms` was set. Each request sets a higher value than the previous one.
    Configured {
        /// The topic.
        topic: Uuid,
        /// The value.
        value: u64,
    },
}

/// A controller's state at the moment it becomes active.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ControllerView {
    /// The topics, each with its `retention.ms`, which the simulated clients set to increasing values.
    pub topics: BTreeMap<Uuid, Option<u64>>,
    /// Brokers and their epochs.
    pub brokers: BTreeMap<u32, u64>,
    /// The first unallocated producer id.
    pub next_producer_id: u64,
}

/// An event that the invariants observe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A process started from the contents of its disk.
    Started {
        /// The disk.
        disk: DiskId,
        /// The start offset of its metadata log.
        start: u64,
        /// The batches in its metadata log.
        log: Vec<BatchId>,
        /// The end offset of its latest snapshot.
        snapshot: Option<u64>,
    },
    /// A process learned of a new quorum epoch or leader.
    EpochSeen {
        /// Its disk.
        disk: DiskId,
        /// The epoch.
        epoch: u32,
    },
    /// A quorum epoch was persisted.
    EpochStored {
        /// The disk.
        disk: DiskId,
        /// The epoch.
        epoch: u32,
    },
    /// A process became the active leader.
    BecameLeader {
        /// Its disk.
        disk: DiskId,
        /// Its epoch.
        epoch: u32,
        /// The end offset of its metadata log.
        end: u64,
    },
    /// Entries were persisted in the write-ahead log, replacing any stored entries at the same or higher offsets.
    Stored {
        /// The disk.
        disk: DiskId,
        /// Their batches.
        batches: Vec<BatchId>,
        /// Whether all previously stored entries are discarded, as when a snapshot is installed.
        replaces_all: bool,
    },
    /// A process appended a committed batch to its metadata log.
    Appended {
        /// Its disk.
        disk: DiskId,
        /// The batch.
        batch: BatchId,
        /// The state machine's digest after applying the batch.
        state: u64,
        /// If the process was the leader: the voter sets before and after the last voter change.
        voters: Option<[Vec<DiskId>; 2]>,
    },
    /// A proposal was acknowledged.
    Acknowledged {
        /// Its batch.
        batch: BatchId,
    },
    /// A snapshot was persisted.
    SnapshotTaken {
        /// The disk.
        disk: DiskId,
        /// The snapshot's end offset.
        end: u64,
    },
    /// A process installed a leader's snapshot.
    Installed {
        /// Its disk.
        disk: DiskId,
        /// The snapshot's end offset.
        end: u64,
        /// The state machine's digest after installing the snapshot.
        state: u64,
    },
    /// A process rebuilt its state from its disk.
    Replayed {
        /// Its disk.
        disk: DiskId,
        /// The end offset of its metadata log.
        end: u64,
        /// The state machine's digest.
        state: u64,
    },
    /// A state machine reported an event.
    Machine {
        /// The disk of its process.
        disk: DiskId,
        /// The event.
        machine_event: MachineEvent,
    },
    /// A prefix of a metadata log was deleted.
    LogPrefixDeleted {
        /// The disk.
        disk: DiskId,
        /// The new log start offset.
        start: u64,
    },
}
