//! A simulated disk: synced data survives a crash; unsynced data may survive, vanish or be torn.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_quorum::{
    CommittedBatch, ControlState, DiskContents, FileWrite, KRaftVersion, LogEnds, PersistRequest,
    Snapshot, SnapshotBuilder, SnapshotId, VoterSet, choose_snapshots,
};
use ottla_record::Batch;
use ottla_testkit::Random;
use ottla_types::{DirectoryId, Offset, Timestamp, WallTime};

use crate::event::{BatchId, DiskId};
use crate::state_machine::StateMachine;

/// One metadata directory.
#[derive(Clone, Debug)]
pub struct SimDisk {
    /// The disk's id in the simulation.
    pub id: DiskId,
    /// Its `directory.id`.
    pub directory: DirectoryId,
    /// `ottla-quorum.state`.
    pub state: Option<Bytes>,
    /// `ottla-quorum.wal`.
    pub wal: Option<Bytes>,
    /// `quorum-state`.
    pub quorum_state: Option<Bytes>,
    /// The batches of the metadata log.
    pub log: Vec<Bytes>,
    /// The start offset of the metadata log.
    pub log_start: Offset,
    /// The number of synced batches.
    pub synced: usize,
    /// Complete snapshots.
    pub snapshots: BTreeMap<SnapshotId, Bytes>,
}

impl SimDisk {
    /// Creates a formatted disk. The voters are written to the bootstrap checkpoint.
    pub fn format(id: DiskId, directory: DirectoryId, voters: Option<&VoterSet>) -> Self {
        let mut disk = Self {
            id,
            directory,
            state: None,
            wal: None,
            quorum_state: None,
            log: Vec::new(),
            log_start: Offset::ZERO,
            synced: 0,
            snapshots: BTreeMap::new(),
        };
        if let Some(voters) = voters {
            let kraft_version = KRaftVersion::Dynamic;
            let voters = Some(voters.clone());
            let control = ControlState { kraft_version, voters, in_log: false };
            let id = SnapshotId::BOOTSTRAP;
            let builder = SnapshotBuilder::new(id, WallTime::default(), Timestamp(0), &control);
            disk.snapshots.insert(id, builder.finish());
        }
        disk
    }

    /// The end offset of the metadata log.
    pub fn log_end(&self) -> Offset {
        self.log.last().map_or(self.log_start, |bytes| batch(bytes).header().next_offset())
    }

    /// The ids of the batches in the metadata log.
    pub fn batches(&self) -> Vec<BatchId> {
        self.log.iter().map(BatchId::of).collect()
    }

    /// Reads a snapshot.
    pub fn snapshot(&self, id: SnapshotId) -> Snapshot {
        let bytes = self.snapshots.get(&id).expect("the snapshot is on this disk").clone();
        Snapshot::read(id, bytes).expect("snapshots are complete")
    }

    /// Loads a state machine from the latest snapshot and the log after it. If there is a gap between the two, loads
    /// nothing and returns false. The node must then install the fetched snapshot that is ahead of its log.
    pub fn load(&self, machine: &mut dyn StateMachine) -> bool {
        let (snapshot, ahead) = choose_snapshots(self.snapshots.keys().copied(), self.log_end());
        let covered = snapshot.map_or(Offset::ZERO, |id| id.end);
        if covered < self.log_start {
            assert!(
                !ahead.is_empty(),
                "records missing from the log must be covered by a snapshot"
            );
            return false;
        }
        if let Some(id) = snapshot {
            machine.install_snapshot(id, &self.snapshot(id));
        }
        for bytes in &self.log {
            let committed = to_committed_batch(bytes);
            if committed.base >= covered {
                machine.apply(&committed);
            }
        }
        // Discard the replayed events; they were reported when they first happened.
        machine.take_events();
        true
    }

    /// The disk contents as a starting node reads them.
    pub fn contents(&self) -> DiskContents {
        let (snapshot, ahead) = choose_snapshots(self.snapshots.keys().copied(), self.log_end());
        let covered = snapshot.map_or(Offset::ZERO, |id| id.end);
        let mut control = snapshot.map(|id| self.snapshot(id).control).unwrap_or_default();
        let ahead = ahead.into_iter().map(|id| (id, self.snapshot(id).control)).collect();
        let mut log = LogEnds { end: self.log_start, last_epoch: None };
        for bytes in &self.log {
            let batch = batch(bytes);
            let header = batch.header();
            if header.base_offset >= covered {
                control.observe(&batch).expect("control records can be read");
            }
            log = LogEnds { end: header.next_offset(), last_epoch: header.leader_epoch };
        }
        DiskContents {
            state: self.state.clone(),
            wal: self.wal.clone(),
            quorum_state: self.quorum_state.clone(),
            log,
            snapshot,
            control,
            ahead,
        }
    }

    /// Appends a batch without syncing it.
    pub fn append(&mut self, committed: &CommittedBatch) {
        assert_eq!(committed.base, self.log_end(), "the metadata log has no gaps");
        self.log.push(committed.batch.clone());
    }

    /// Syncs the metadata log up to an offset.
    pub fn sync_log(&mut self, end: Offset) {
        let is_covered = |bytes: &&Bytes| batch(bytes).header().next_offset() <= end;
        let synced = self.log.iter().take_while(is_covered).count();
        self.synced = self.synced.max(synced);
    }

    /// Completes a durable write.
    pub fn write(&mut self, write: &FileWrite) {
        match write {
            FileWrite::State(bytes) => self.state = Some(bytes.clone()),
            FileWrite::QuorumState(bytes) => self.quorum_state = Some(bytes.clone()),
            FileWrite::NewWal(bytes) => self.wal = Some(bytes.clone()),
            FileWrite::Wal(bytes) => {
                let old = self.wal.clone().expect("the file exists before it is appended to");
                self.wal = Some([old, bytes.clone()].concat().into());
            }
        }
    }

    /// Clears the metadata log and restarts it at the end offset of a snapshot.
    pub fn install_snapshot(&mut self, id: SnapshotId) {
        self.log.clear();
        self.synced = 0;
        self.log_start = id.end;
    }

    /// Deletes the synced batches that a snapshot covers, as Kafka does; returns the new log start offset.
    pub fn delete_log_prefix(&mut self) -> Offset {
        // Ignore a fetched snapshot that is not installed yet: it is ahead of this log.
        let (covered, _) = choose_snapshots(self.snapshots.keys().copied(), self.log_end());
        let covered = covered.map_or(Offset::ZERO, |id| id.end);
        let deletable = |bytes: &&Bytes| batch(bytes).header().next_offset() <= covered;
        let deletable = self.log.iter().take_while(deletable).count().min(self.synced);
        if let Some(last) = self.log.drain(..deletable).next_back() {
            self.log_start = batch(&last).header().next_offset();
        }
        self.synced -= deletable;
        self.log_start
    }

    /// Simulates a power loss while `writing` is in progress.
    pub fn crash(&mut self, random: &mut Random, writing: Option<&PersistRequest>) {
        let unsynced = self.log.len() - self.synced;
        let surviving = if unsynced == 0 { 0 } else { random.index(unsynced + 1) };
        self.log.truncate(self.synced + surviving);
        // Recovery syncs whatever it finds after a crash.
        self.synced = self.log.len();
        let Some(persist) = writing else { return };
        let completed_count = random.index(persist.writes.len() + 1);
        let (complete, rest) = persist.writes.split_at(completed_count);
        for write in complete {
            self.write(write);
        }
        match rest.first() {
            // An append may be partially written; a replacement leaves either the old file or the new one.
            Some(FileWrite::Wal(bytes)) => {
                let mut part = bytes.slice(..random.index(bytes.len() + 1)).to_vec();
                if !part.is_empty() && random.once_in(3) {
                    let at = random.index(part.len());
                    if let Some(byte) = part.get_mut(at) {
                        *byte ^= 0x40;
                    }
                }
                self.write(&FileWrite::Wal(part.into()));
            }
            Some(replaced) if random.once_in(2) => self.write(replaced),
            _ => {}
        }
    }
}

/// Converts a metadata log batch to the `Committed` value that the quorum would emit for it.
pub(crate) fn to_committed_batch(bytes: &Bytes) -> CommittedBatch {
    let batch = batch(bytes);
    let header = batch.header();
    CommittedBatch {
        base: header.base_offset,
        end: header.next_offset(),
        epoch: header.leader_epoch.unwrap_or_default(),
        control: header.attributes.is_control(),
        batch: bytes.clone(),
    }
}

fn batch(bytes: &Bytes) -> Batch {
    Batch::parse_checked(bytes.clone()).expect("the simulation stores only valid batches")
}
