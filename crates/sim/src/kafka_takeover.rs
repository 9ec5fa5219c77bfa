//! Simulates Kafka running on a sole voter's directory between two runs of the Ottla node.
//!
//! Kafka uses only its own files: the metadata log, its snapshots and `quorum-state`. It wins an election in an epoch
//! higher than any in those files, appends batches, may take a snapshot and delete the log prefix that it covers, and
//! stops. Ottla's files remain, now stale. The Ottla node then starts with them, and may crash at any point while it
//! adopts the directory.

use bytes::{Bytes, BytesMut};
use ottla_codec::encode_to_bytes;
use ottla_quorum::{KRaftVersion, Now, QuorumState, SnapshotBuilder, SnapshotId};
use ottla_record::generated::{LeaderChangeMessage, leader_change_message};
use ottla_record::{BatchBuilder, Compression, ControlType};
use ottla_testkit::Random;
use ottla_types::{LeaderEpoch, NodeId, Timestamp, Uuid};

use crate::disk::{SimDisk, to_committed_batch};
use crate::event::{BatchId, Event};
use crate::state_machine::StateMachine;
use crate::world::{ScheduledAction, Violation, World};

struct KafkaRun<'a> {
    node: NodeId,
    epoch: LeaderEpoch,
    disk: &'a mut SimDisk,
    machine: &'a mut dyn StateMachine,
    events: Vec<Event>,
}

impl World {
    /// Shuts a node down cleanly, runs Kafka on its directory, and schedules a restart and, half of the time, a crash.
    pub(crate) fn run_kafka_takeover(&mut self, node_index: usize) -> Result<(), Violation> {
        if self.nodes[node_index].running.is_none() {
            // Skip a crashed node, whose Ottla files may hold entries that are not in Kafka's files.
            return Ok(());
        }
        self.stop_cleanly(node_index)?;
        self.log(node_index, "hands its directory over to Kafka");
        let now = self.now();
        let seed = self.random.next_u64();
        let mut machine = self.create_machine(node_index, seed);
        let node = &mut self.nodes[node_index];
        let events = run_kafka(node.node, &mut node.disk, &mut *machine, now, &mut self.random);
        for event in events {
            self.observe(&event)?;
        }
        let downtime_us = self.random.below(500_000);
        self.schedule(downtime_us * 1_000, ScheduledAction::Restart { node: node_index });
        if self.random.once_in(2) {
            // Crash during the node's first few writes.
            let crash_delay_us = downtime_us + 1 + self.random.below(30_000);
            self.schedule(crash_delay_us * 1_000, ScheduledAction::Crash { node: node_index });
        }
        Ok(())
    }
}

fn run_kafka(
    node: NodeId,
    disk: &mut SimDisk,
    machine: &mut dyn StateMachine,
    now: Now,
    random: &mut Random,
) -> Vec<Event> {
    let contents = disk.contents();
    let control = contents.control.clone();
    let state = contents.quorum_state.as_ref().map(|text| QuorumState::parse(text));
    let stored_epoch = state.map(|state| state.expect("quorum-state is written atomically").epoch);
    let latest_epoch = stored_epoch.max(contents.log.last_epoch).unwrap_or_default();
    let skipped_epochs = u32::try_from(random.below(3)).expect("the epoch increment is small");
    let epoch = LeaderEpoch(latest_epoch.0 + 1 + skipped_epochs);
    let loaded = disk.load(machine);
    assert!(loaded, "a clean shutdown leaves a complete log");
    let snapshot = contents.snapshot.map(|id| id.end.0);
    let start = disk.log_start.0;
    let log = disk.batches();
    let mut events = vec![Event::Started { disk: disk.id, start, log, snapshot }];
    let elected = QuorumState { epoch, leader: Some(node), voted: None, voters: vec![node] };
    disk.quorum_state = Some(elected.render(control.kraft_version).into());
    events.push(Event::EpochStored { disk: disk.id, epoch: epoch.0 });
    let end = disk.log_end();
    events.push(Event::BecameLeader { disk: disk.id, epoch: epoch.0, end: end.0 });
    if random.once_in(4) || (control.kraft_version == KRaftVersion::Dynamic && !control.in_log) {
        // Kafka stops before it appends its first batch.
        return events;
    }
    let mut run = KafkaRun { node, epoch, disk, machine, events };
    run.append(run.leader_change_batch(now));
    run.machine.set_leadership(Some(epoch));
    run.collect_machine_events();
    for _ in 0..random.below(6) {
        let next = run.disk.log_end();
        if let Some(batch) = run.machine.propose(now, random, next) {
            run.collect_machine_events();
            run.append(batch);
        }
    }
    run.disk.sync_log(run.disk.log_end());
    if random.once_in(3) {
        run.write_snapshot(now);
        if random.once_in(2) {
            let start = run.disk.delete_log_prefix().0;
            run.events.push(Event::LogPrefixDeleted { disk: run.disk.id, start });
        }
    }
    run.events
}

impl KafkaRun<'_> {
    fn leader_change_batch(&self, now: Now) -> Bytes {
        let voter = leader_change_message::Voter {
            voter_id: self.node.to_wire(),
            voter_directory_id: Uuid::ZERO,
        };
        let change = LeaderChangeMessage {
            version: 0,
            leader_id: self.node.to_wire(),
            voters: vec![voter.clone()],
            granting_voters: vec![voter],
        };
        let value = encode_to_bytes(&change, 0).expect("the message is valid in version 0");
        let mut batch = BatchBuilder::new(Compression::None)
            .base_offset(self.disk.log_end())
            .leader_epoch(self.epoch)
            .control();
        let key = ControlType::LeaderChange.key();
        batch.push_pair(now.wall.timestamp(), Some(&key), Some(&value));
        batch.build().expect("the batch is small")
    }

    fn append(&mut self, bytes: Bytes) {
        let mut bytes = BytesMut::from(bytes);
        // Set the partition leader epoch, which the checksum does not cover.
        bytes[12..16].copy_from_slice(&self.epoch.0.to_be_bytes());
        let committed = to_committed_batch(&bytes.freeze());
        self.disk.append(&committed);
        self.machine.apply(&committed);
        let disk = self.disk.id;
        let batch = BatchId::of(&committed.batch);
        let state = self.machine.digest();
        let voters = Some([vec![disk], vec![disk]]);
        self.events.push(Event::Stored { disk, batches: vec![batch], replaces_all: false });
        self.events.push(Event::Appended { disk, batch, state, voters });
        self.events.push(Event::Acknowledged { batch });
        self.collect_machine_events();
    }

    fn collect_machine_events(&mut self) {
        let disk = self.disk.id;
        self.events.extend(
            self.machine
                .take_events()
                .into_iter()
                .map(|machine_event| Event::Machine { disk, machine_event }),
        );
    }

    fn write_snapshot(&mut self, now: Now) {
        let id = SnapshotId { end: self.disk.log_end(), epoch: self.epoch };
        let control = self.disk.contents().control;
        let mut builder = SnapshotBuilder::new(id, now.wall, Timestamp(0), &control);
        let records = self.machine.snapshot_records();
        if !records.is_empty() {
            builder.push(records.iter().map(Vec::as_slice)).expect("the records fit in a batch");
        }
        self.disk.snapshots.insert(id, builder.finish());
        self.events.push(Event::SnapshotTaken { disk: self.disk.id, end: id.end.0 });
    }
}
