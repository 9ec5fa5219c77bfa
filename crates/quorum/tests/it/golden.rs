//! Compares Ottla's bytes with Kafka's: the first batch of an epoch, checkpoints, and `quorum-state`.

use bytes::Bytes;
use ottla_quorum::{
    ControlState, KRaftVersion, Now, Snapshot, SnapshotBuilder, SnapshotId, VoterSet,
};
use ottla_record::{Batch, Batches, DecompressLimits};
use ottla_types::WallTime;

use crate::node::{TestNode, static_voters};

const STATIC_START: &[u8] = include_bytes!("../golden/static-epoch-start.batch");
const DYNAMIC_START: &[u8] = include_bytes!("../golden/dynamic-epoch-start.batch");
const STATIC_STATE: &[u8] = include_bytes!("../golden/static.quorum-state");
const DYNAMIC_STATE: &[u8] = include_bytes!("../golden/dynamic.quorum-state");
const BOOTSTRAP: GoldenFile = GoldenFile {
    name: "00000000000000000000-0000000000.checkpoint",
    bytes: include_bytes!("../golden/00000000000000000000-0000000000.checkpoint"),
};
const CHECKPOINT: GoldenFile = GoldenFile {
    name: "00000000000000000014-0000000001.checkpoint",
    bytes: include_bytes!("../golden/00000000000000000014-0000000001.checkpoint"),
};

#[derive(Clone, Copy)]
struct GoldenFile {
    name: &'static str,
    bytes: &'static [u8],
}

fn kafka_checkpoint(file: GoldenFile) -> (SnapshotId, Bytes) {
    (SnapshotId::from_file_name(file.name).unwrap(), Bytes::from_static(file.bytes))
}

fn batches(bytes: &Bytes) -> Vec<Batch> {
    Batches::new(bytes.clone()).map(Result::unwrap).collect()
}

fn batch_timestamp(batch: &Batch) -> WallTime {
    WallTime::from_millis(batch.header().base_timestamp.0)
}

// Returns a new node's first batch and `quorum-state`. Its clock is set to the timestamp of `kafka_batch`.
fn first_epoch_files(mut node: TestNode, kafka_batch: &'static [u8]) -> (Bytes, Bytes) {
    let batch = Batch::parse_checked(Bytes::from_static(kafka_batch)).unwrap();
    node.now = Now { wall: batch_timestamp(&batch), ..node.now };
    node.run("start");
    (node.files.log[0].clone(), node.files.quorum_state.unwrap())
}

#[test]
fn static_quorum_epoch_start_matches_kafka() {
    let (batch, state) = first_epoch_files(TestNode::new(static_voters(&[1])), STATIC_START);
    assert_eq!((&batch[..], &state[..]), (STATIC_START, STATIC_STATE));
}

#[test]
fn dynamic_quorum_epoch_start_matches_kafka() {
    let mut node = TestNode::new(VoterSet::default());
    let (id, bytes) = kafka_checkpoint(BOOTSTRAP);
    let voters = Snapshot::read(id, bytes.clone()).unwrap().control.voters.unwrap();
    // Use the directory and endpoints of the node that Kafka formatted.
    let voter = voters.iter().next().unwrap().clone();
    node.config.own = voter.key;
    node.config.endpoints = voter.endpoints;
    node.files.snapshot = Some((id, bytes));
    let (batch, state) = first_epoch_files(node, DYNAMIC_START);
    assert_eq!((&batch[..], &state[..]), (DYNAMIC_START, DYNAMIC_STATE));
}

#[test]
fn kafka_checkpoints_round_trip_byte_for_byte() {
    for checkpoint in [BOOTSTRAP, CHECKPOINT] {
        let (id, bytes) = kafka_checkpoint(checkpoint);
        let snapshot = Snapshot::read(id, bytes.clone()).unwrap();
        let control = &snapshot.control;
        assert_eq!((control.kraft_version, control.in_log), (KRaftVersion::Dynamic, id.end.0 > 0));
        let kafka_batches = batches(&bytes);
        for (at, batch) in kafka_batches.iter().enumerate() {
            // Kafka stamps each batch with its own creation time, so rebuild the snapshot with this batch's time.
            let rebuilt = rebuild_snapshot(id, batch_timestamp(batch), &snapshot, control);
            assert_eq!(
                batches(&rebuilt)[at].bytes(),
                batch.bytes(),
                "{} batch {at}",
                checkpoint.name
            );
        }
    }
}

fn rebuild_snapshot(
    id: SnapshotId,
    now: WallTime,
    snapshot: &Snapshot,
    control: &ControlState,
) -> Bytes {
    let mut builder = SnapshotBuilder::new(id, now, snapshot.last_timestamp, control);
    for batch in &snapshot.batches {
        let records = batch.records(&DecompressLimits::default()).unwrap();
        let values: Vec<_> = records.map(|record| record.unwrap().value.unwrap()).collect();
        builder.push(values.iter().map(|value| &value[..])).unwrap();
    }
    builder.finish()
}
