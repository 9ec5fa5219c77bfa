//! The interface between the simulated quorum and the state machine that applies its log, such as the controller.
//!
//! Quorum-only runs use [`HashChain`], whose state is a digest of all applied batches, so two replicas that applied
//! different batches never converge.

use bytes::Bytes;
use ottla_quorum::{CommittedBatch, Now, Snapshot, SnapshotId};
use ottla_record::{BatchBuilder, Compression, DecompressLimits};
use ottla_testkit::Random;
use ottla_types::{LeaderEpoch, NodeId, Offset, Timestamp};

use crate::event::{BatchId, MachineEvent};

/// The state machine on top of the quorum on a simulated node.
pub trait StateMachine {
    /// Returns a batch to propose at offset `next`, if there is one. Called only on an active leader.
    fn propose(&mut self, now: Now, random: &mut Random, next: Offset) -> Option<Bytes>;

    /// Called when the last proposed batch was rejected, which invalidates all decisions that build on it.
    fn handle_rejected_proposal(&mut self) {}

    /// Applies a committed batch, which may be a control batch.
    fn apply(&mut self, committed: &CommittedBatch);

    /// Called when leadership begins (`Some`) or ends (`None`). Uncommitted decisions are discarded.
    fn set_leadership(&mut self, epoch: Option<LeaderEpoch>);

    /// Returns the client requests, responses and state changes since the last call.
    fn take_events(&mut self) -> Vec<MachineEvent> {
        Vec::new()
    }

    /// The records of a snapshot of the state.
    fn snapshot_records(&self) -> Vec<Vec<u8>>;

    /// Replaces the state with a snapshot's.
    fn install_snapshot(&mut self, id: SnapshotId, snapshot: &Snapshot);

    /// A digest of the state; equal states have equal digests.
    fn digest(&self) -> u64;
}

/// Creates an empty state machine for a node, with a seed for its random choices.
pub type StateMachineFactory = fn(NodeId, u64) -> Box<dyn StateMachine>;

/// A state machine that hashes every committed batch in order.
#[derive(Clone, Debug, Default)]
pub struct HashChain {
    digest: u64,
}

impl HashChain {
    /// A [`StateMachineFactory`] for this state machine.
    pub fn create(_node: NodeId, _seed: u64) -> Box<dyn StateMachine> {
        Box::new(Self::default())
    }
}

impl StateMachine for HashChain {
    fn propose(&mut self, _now: Now, random: &mut Random, next: Offset) -> Option<Bytes> {
        let mut builder = BatchBuilder::new(Compression::None).base_offset(next);
        for _ in 0..1 + random.below(4) {
            let value = random.next_u64().to_be_bytes();
            builder.push_pair(Timestamp(0), None, Some(&value));
        }
        builder.build().ok()
    }

    fn apply(&mut self, committed: &CommittedBatch) {
        let batch = BatchId::of(&committed.batch);
        for word in [batch.base, batch.end, u64::from(batch.epoch), u64::from(batch.crc)] {
            self.digest = (self.digest ^ word).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }

    fn set_leadership(&mut self, _epoch: Option<LeaderEpoch>) {}

    fn snapshot_records(&self) -> Vec<Vec<u8>> {
        vec![self.digest.to_be_bytes().to_vec()]
    }

    fn install_snapshot(&mut self, _id: SnapshotId, snapshot: &Snapshot) {
        let batch = snapshot.batches.first();
        let records = batch.and_then(|batch| batch.records(&DecompressLimits::default()).ok());
        let record = records.and_then(|mut records| records.next()?.ok());
        let value = record.and_then(|record| record.value);
        let digest = value.and_then(|value| value.first_chunk().copied());
        // The bootstrap checkpoint has no records.
        self.digest = digest.map_or(0, u64::from_be_bytes);
    }

    fn digest(&self) -> u64 {
        self.digest
    }
}
