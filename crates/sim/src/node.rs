//! A simulated node: a quorum, a state machine, a disk, and the driver that connects them.
//!
//! The driver is a minimal user of `ottla_quorum`. Operations that take time (writes, messages, snapshot fetches)
//! become an [`IoRequest`] that the world completes later.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use ottla_quorum::{
    CommittedBatch, FileWrite, Input, LogEntry, Now, OpenError, Output, PersistRequest, Quorum,
    QuorumConfig, ReplicaKey, SnapshotBuilder, SnapshotId, StateFile, VoterSet, read_wal,
    read_wal_append,
};
use ottla_testkit::Random;
use ottla_types::{LeaderEpoch, NodeId, Offset, Timestamp};

use crate::disk::SimDisk;
use crate::event::{BatchId, DiskId, Event};
use crate::state_machine::{StateMachine, StateMachineFactory};

/// A node operation that takes time.
#[derive(Clone, Debug)]
pub(crate) enum IoRequest {
    /// Complete the pending writes.
    Write,
    /// Deliver a message.
    Send { to: ReplicaKey, message: Bytes },
    /// Sync the metadata log.
    SyncLog(Offset),
    /// Write a snapshot.
    TakeSnapshot,
    /// Fetch a snapshot.
    Fetch { from: ReplicaKey, id: SnapshotId },
}

/// The results of one step of a node.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub(crate) requests: Vec<IoRequest>,
    pub(crate) events: Vec<Event>,
    pub(crate) lines: Vec<String>,
}

impl Effects {
    fn collect_machine_events(&mut self, disk: DiskId, machine: &mut dyn StateMachine) {
        self.events.extend(
            machine
                .take_events()
                .into_iter()
                .map(|machine_event| Event::Machine { disk, machine_event }),
        );
    }
}

pub(crate) struct NodeProcess {
    pub(crate) quorum: Quorum,
    pub(crate) machine: Box<dyn StateMachine>,
    pub(crate) writing: Option<PersistRequest>,
    blocked: VecDeque<Output>,
    /// The epoch in which this process is the active leader.
    pub(crate) leader_epoch: Option<LeaderEpoch>,
    proposed: VecDeque<BatchId>,
    voters: [VoterSet; 2],
}

pub(crate) struct SimNode {
    pub(crate) node: NodeId,
    /// Incremented at each start and crash, so that completions for an earlier process are dropped.
    pub(crate) incarnation: u64,
    pub(crate) disk: SimDisk,
    pub(crate) running: Option<NodeProcess>,
    pub(crate) static_voters: VoterSet,
}

impl SimNode {
    pub(crate) fn key(&self) -> ReplicaKey {
        ReplicaKey::new(self.node, self.disk.directory)
    }

    pub(crate) fn start(
        &mut self,
        now: Now,
        seed: u64,
        factory: StateMachineFactory,
    ) -> Result<Effects, OpenError> {
        self.incarnation += 1;
        let mut config = QuorumConfig::new("sim", self.key(), self.static_voters.clone(), seed);
        // Small limits, so that the write-ahead log is trimmed often and lagging peers need snapshots.
        config.trim_from = 4 << 10;
        config.keep_for_peers = 16 << 10;
        config.election_backoff_max = Duration::from_millis(1000);
        config.fetch_timeout = Duration::from_secs(2);
        let contents = self.disk.contents();
        let ahead = contents.ahead.iter().map(|(id, _)| *id).max();
        let snapshot = contents.snapshot.max(ahead).map(|id| id.end.0);
        let quorum = Quorum::open(config, &contents, now)?;
        let mut machine = factory(self.node, seed);
        let loaded = self.disk.load(&mut *machine);
        let voters = [quorum.voters().clone(), quorum.voters().clone()];
        let blocked = VecDeque::new();
        let proposed = VecDeque::new();
        self.running = Some(NodeProcess {
            quorum,
            machine,
            writing: None,
            blocked,
            leader_epoch: None,
            proposed,
            voters,
        });
        let mut effects = Effects::default();
        let start = self.disk.log_start.0;
        let log = self.disk.batches();
        effects.events.push(Event::Started { disk: self.disk.id, start, log, snapshot });
        if let Some(running) = self.running.as_ref().filter(|_| loaded) {
            let disk = self.disk.id;
            let end = self.disk.log_end().0;
            effects.events.push(Event::Replayed { disk, end, state: running.machine.digest() });
        }
        // A write that the crash interrupted may still have reached the disk.
        let survived = self.disk.wal.clone().map(FileWrite::NewWal);
        effects.events.extend(survived.and_then(|wal| persisted_event(&self.disk, &wal)));
        Ok(effects)
    }

    /// Kills the process.
    pub(crate) fn crash(&mut self, random: &mut Random) {
        if let Some(running) = self.running.take() {
            self.disk.crash(random, running.writing.as_ref());
        }
        self.incarnation += 1;
    }

    pub(crate) fn handle_input(&mut self, now: Now, input: Input, effects: &mut Effects) {
        let Some(running) = &mut self.running else { return };
        if let Err(error) = running.quorum.handle(now, input) {
            effects.lines.push(format!("rejects input: {error}"));
        }
    }

    /// Proposes the next batch of the leader's state machine; returns false if there is none or it was rejected.
    pub(crate) fn propose(&mut self, now: Now, random: &mut Random, effects: &mut Effects) -> bool {
        let Some(running) = &mut self.running else { return false };
        let (Some(next), Some(epoch)) = (running.quorum.next_offset(), running.leader_epoch) else {
            return false;
        };
        let proposed = running.machine.propose(now, random, next);
        effects.collect_machine_events(self.disk.id, &mut *running.machine);
        let Some(bytes) = proposed else { return false };
        match running.quorum.propose(now, epoch, &bytes) {
            Ok(_) => {
                let batch = BatchId { epoch: epoch.0, ..BatchId::of(&bytes) };
                effects.lines.push(format!("proposes {batch:?}"));
                running.proposed.push_back(batch);
                true
            }
            Err(error) => {
                running.machine.handle_rejected_proposal();
                effects.lines.push(format!("fails to propose: {error}"));
                false
            }
        }
    }

    /// Executes the quorum's outputs, except those that must wait for the write in progress.
    pub(crate) fn drain_outputs(
        &mut self,
        disks: &dyn Fn(ReplicaKey) -> DiskId,
        effects: &mut Effects,
    ) {
        loop {
            let Some(running) = &mut self.running else { return };
            let is_writing = running.writing.is_some();
            let output = match running.blocked.front() {
                Some(_) if !is_writing => running.blocked.pop_front(),
                _ => running.quorum.poll_output(),
            };
            let Some(output) = output else { return };
            let must_wait = matches!(output, Output::Append(_) | Output::InstallSnapshot(_));
            // Role changes queue behind blocked appends, because a new leader must first apply all committed batches.
            let is_role_change =
                matches!(output, Output::BecameLeader { .. } | Output::LostLeadership { .. });
            if is_writing && (must_wait || is_role_change && !running.blocked.is_empty()) {
                running.blocked.push_back(output);
            } else {
                self.execute_output(output, disks, effects);
            }
        }
    }

    fn execute_output(
        &mut self,
        output: Output,
        disks: &dyn Fn(ReplicaKey) -> DiskId,
        effects: &mut Effects,
    ) {
        let running = self.running.as_mut().expect("only running nodes have outputs");
        let disk = self.disk.id;
        match output {
            Output::Persist(persist) => {
                assert!(running.writing.is_none(), "only one write may be in progress");
                running.writing = Some(persist);
                effects.requests.push(IoRequest::Write);
            }
            Output::Append(committed) => self.append_and_apply(&committed, disks, effects),
            Output::Send { to, message } => effects.requests.push(IoRequest::Send { to, message }),
            Output::LeaderChanged { epoch, leader } => {
                let leader = leader.map_or_else(|| "nobody".to_owned(), |id| id.to_string());
                effects.lines.push(format!("sees epoch {epoch} led by {leader}"));
                effects.events.push(Event::EpochSeen { disk, epoch: epoch.0 });
            }
            Output::BecameLeader { epoch } => {
                running.leader_epoch = Some(epoch);
                running.machine.set_leadership(Some(epoch));
                effects.collect_machine_events(disk, &mut *running.machine);
                effects.lines.push(format!("becomes leader in epoch {epoch}"));
                let end = self.disk.log_end().0;
                effects.events.push(Event::BecameLeader { disk, epoch: epoch.0, end });
            }
            Output::LostLeadership { epoch } => {
                running.leader_epoch = None;
                running.proposed.clear();
                running.machine.set_leadership(None);
                effects.collect_machine_events(disk, &mut *running.machine);
                effects.lines.push(format!("loses leadership of epoch {epoch}"));
            }
            Output::VotersChanged { voters, .. } => {
                let names: Vec<_> = voters.keys().map(|key| key.node.to_string()).collect();
                effects.lines.push(format!("has voters {}", names.join(" ")));
                running.voters.swap(0, 1);
                running.voters[1] = voters;
            }
            Output::VoterChangeAppended => {}
            Output::VoterChangeDone(result) => {
                effects.lines.push(format!("completes a voter change: {result:?}"));
            }
            Output::SyncLog(end) => effects.requests.push(IoRequest::SyncLog(end)),
            Output::SnapshotNeeded => effects.requests.push(IoRequest::TakeSnapshot),
            Output::FetchSnapshot { from, id } => {
                effects.lines.push(format!("fetches snapshot {id}"));
                effects.requests.push(IoRequest::Fetch { from, id });
            }
            Output::InstallSnapshot(id) => self.install_snapshot(id, effects),
        }
    }

    fn append_and_apply(
        &mut self,
        committed: &CommittedBatch,
        disks: &dyn Fn(ReplicaKey) -> DiskId,
        effects: &mut Effects,
    ) {
        self.disk.append(committed);
        let running = self.running.as_mut().expect("only running nodes append");
        running.machine.apply(committed);
        let batch = BatchId::of(&committed.batch);
        let is_leader = running.quorum.next_offset().is_some() && running.leader_epoch.is_some();
        let voters = is_leader.then(|| {
            running.voters.each_ref().map(|set| set.keys().map(disks).collect::<Vec<_>>())
        });
        let state = running.machine.digest();
        effects.lines.push(format!("appends {batch:?}"));
        effects.events.push(Event::Appended { disk: self.disk.id, batch, state, voters });
        if running.proposed.front() == Some(&batch) {
            running.proposed.pop_front();
            effects.events.push(Event::Acknowledged { batch });
        }
        effects.collect_machine_events(self.disk.id, &mut *running.machine);
    }

    fn install_snapshot(&mut self, id: SnapshotId, effects: &mut Effects) {
        let running = self.running.as_mut().expect("only running nodes install snapshots");
        let snapshot = self.disk.snapshot(id);
        running.machine.install_snapshot(id, &snapshot);
        let voters = running.quorum.voters().clone();
        running.voters = [voters.clone(), voters];
        self.disk.install_snapshot(id);
        effects.lines.push(format!("installs snapshot {id}"));
        let disk = self.disk.id;
        let state = running.machine.digest();
        effects.events.push(Event::Installed { disk, end: id.end.0, state });
    }

    /// Completes the write in progress.
    pub(crate) fn complete_write(&mut self, now: Now, effects: &mut Effects) {
        let Some(running) = &mut self.running else { return };
        let persist = running.writing.take().expect("a write is in progress");
        for write in &persist.writes {
            effects.events.extend(persisted_event(&self.disk, write));
            self.disk.write(write);
        }
        self.handle_input(now, Input::Persisted(persist.number), effects);
    }

    /// Writes a snapshot of the applied state.
    pub(crate) fn take_snapshot(&mut self, now: Now, effects: &mut Effects) {
        let Some(running) = &mut self.running else { return };
        let last = self.disk.log.last().map(BatchId::of);
        let end = last.map_or(self.disk.log_start, |batch| Offset(batch.end));
        let newest = self.disk.snapshots.last_key_value().map(|(id, _)| *id);
        if let Some(newest) = newest.filter(|newest| newest.end >= end) {
            // The snapshot already exists.
            self.handle_input(now, Input::SnapshotWritten(newest), effects);
            return;
        }
        let Some(last) = last else { return };
        let id = SnapshotId { end, epoch: LeaderEpoch(last.epoch) };
        let control = running.quorum.control().clone();
        let mut builder = SnapshotBuilder::new(id, now.wall, Timestamp(0), &control);
        let records = running.machine.snapshot_records();
        if !records.is_empty() {
            builder.push(records.iter().map(Vec::as_slice)).expect("the records fit in a batch");
        }
        self.disk.snapshots.insert(id, builder.finish());
        effects.lines.push(format!("takes snapshot {id}"));
        effects.events.push(Event::SnapshotTaken { disk: self.disk.id, end: id.end.0 });
        self.handle_input(now, Input::SnapshotWritten(id), effects);
    }
}

fn persisted_event(old: &SimDisk, write: &FileWrite) -> Option<Event> {
    let disk = old.id;
    let mut replaces_all = false;
    let contents = match write {
        FileWrite::State(bytes) => {
            let state = StateFile::decode(bytes).expect("the state file was just encoded");
            let epoch = u32::try_from(state.term).expect("a term fits in a leader epoch");
            return Some(Event::EpochStored { disk, epoch });
        }
        FileWrite::QuorumState(_) => return None,
        FileWrite::NewWal(bytes) => {
            let generation = |wal| read_wal(wal).map(|wal| wal.generation).ok();
            replaces_all = old.wal.as_ref().and_then(generation) != generation(bytes);
            read_wal(bytes)
        }
        FileWrite::Wal(bytes) => read_wal_append(bytes),
    };
    let contents = contents.expect("the WAL is valid except for a torn tail");
    let has_batch = |entry: &&LogEntry| !entry.batch.is_empty();
    let batches = contents.entries.iter().filter(has_batch).map(|entry| BatchId::of(&entry.batch));
    Some(Event::Stored { disk, batches: batches.collect(), replaces_all })
}
