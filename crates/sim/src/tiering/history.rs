//! The model: for each leader epoch, all batches that its leader's log has ever had.

use std::collections::BTreeMap;
use std::rc::Rc;

use ottla_log::{PartitionLog, Storage};
use ottla_record::BatchHeader;
use ottla_types::{LeaderEpoch, Offset};

#[derive(Debug)]
pub(super) struct ModelBatch {
    pub(super) header: BatchHeader,
    /// For a marker: whether it commits.
    pub(super) commits: Option<bool>,
}

pub(super) type Batches = [Rc<ModelBatch>];

#[derive(Debug, Default)]
pub(super) struct History(BTreeMap<LeaderEpoch, Vec<Rc<ModelBatch>>>);

impl History {
    /// The batches that a log has or had, as determined by the leader epoch of its last record.
    pub(super) fn of<S: Storage>(&self, log: &PartitionLog<S>) -> &Batches {
        let end = log.end_offset();
        let last = end.0.checked_sub(1).and_then(|last| log.epoch_at(Offset(last)));
        let batches = last.and_then(|epoch| self.0.get(&epoch)).map_or(&[][..], Vec::as_slice);
        &batches[..batches.partition_point(|it| it.header.base_offset < end)]
    }

    pub(super) fn start_epoch<S: Storage>(&mut self, epoch: LeaderEpoch, log: &PartitionLog<S>) {
        let inherited = self.of(log).to_vec();
        self.0.entry(epoch).or_insert(inherited);
    }

    pub(super) fn append(&mut self, batch: ModelBatch) {
        let epoch = batch.header.leader_epoch.expect("a leader sets the epoch");
        self.0.entry(epoch).or_default().push(Rc::new(batch));
    }
}

/// The batches from the one that contains `offset` on.
pub(super) fn starting_at(batches: &Batches, offset: Offset) -> &Batches {
    &batches[batches.partition_point(|it| it.header.next_offset() <= offset)..]
}

/// Whether the first batch is committed; `None` if its transaction is open.
pub(super) fn is_committed(batches: &Batches) -> Option<bool> {
    let header = &batches[0].header;
    if !header.attributes.is_transactional() || header.attributes.is_control() {
        return Some(true);
    }
    batches
        .iter()
        .filter(|it| it.header.producer_id == header.producer_id)
        .find_map(|it| it.commits)
}
