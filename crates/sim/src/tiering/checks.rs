//! The invariants of tiered storage, numbered as in `docs/decisions/tiered-storage.md`. They use the model, not the
//! logic of crate `tier`. Number 4 is in `remote`, 5 in `reads`, and 11 in `node`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use ottla_log::storage::SimStorage;
use ottla_record::BatchHeader;
use ottla_replica::Replica;
use ottla_tier::{RemoteSegment, SegmentState};
use ottla_types::Offset;

use super::World;
use super::history::{Batches, is_committed, starting_at};
use super::node::partition;

/// Whether a segment has this batch, and not another one at its offset.
fn holds(segment: &RemoteSegment, batch: &BatchHeader) -> bool {
    let epoch =
        || segment.epochs().iter().rfind(|(_, start)| *start <= batch.last_offset()).map(|it| it.0);
    segment.offsets.contains(&batch.last_offset()) && epoch() == batch.leader_epoch
}

/// Whether the segment's last batch is among these.
fn ends_within(segment: &RemoteSegment, batches: &Batches) -> bool {
    starting_at(batches, Offset(segment.offsets.end.0 - 1))
        .first()
        .is_some_and(|it| holds(segment, &it.header))
}

impl World {
    fn replica(&self, index: usize) -> &Replica<SimStorage> {
        self.nodes[index].replica.as_ref().expect("the broker is up")
    }

    /// Records before this offset may be gone, even for a replica that does not know it yet.
    pub(super) fn expired_to(&self) -> Offset {
        self.expirations.iter().map(|(offset, _)| *offset).max().unwrap_or_default()
    }

    /// The batches that a replica must be able to serve.
    fn live_batches(&self, index: usize) -> &Batches {
        let log = self.replica(index).log();
        starting_at(self.history.of(log), log.log_start_offset().max(self.expired_to()))
    }

    /// Invariants 1 and 2: every batch of the log is local, or in a finished segment whose objects exist.
    pub(super) fn check_coverage(&self, index: usize, name: &str) -> Result<()> {
        let (remote, log) = (self.remote.0.borrow(), self.replica(index).log());
        let (start, local_start) = (log.log_start_offset(), log.local_log_start_offset());
        ensure!(
            start <= self.expired_to(),
            "invariant 6: node {index} starts at {start} without a reason"
        );
        let segments = remote.catalog.segments(partition().id());
        let mut current: Option<&RemoteSegment> = None;
        for batch in self
            .live_batches(index)
            .iter()
            .map(|it| &it.header)
            .filter(|it| it.next_offset() <= local_start)
        {
            if current.is_some_and(|segment| holds(segment, batch)) {
                continue;
            }
            let exists = |it: &RemoteSegment| {
                self.layout
                    .keys(&partition(), it)
                    .all()
                    .iter()
                    .all(|key| remote.objects.contains_key(key))
            };
            current = segments.iter().find(|it| {
                it.state == SegmentState::CopyFinished && holds(it, batch) && exists(it)
            });
            ensure!(
                current.is_some(),
                "{name}: node {index} has no copy of offset {}",
                batch.base_offset
            );
        }
        Ok(())
    }

    /// Invariant 3: only committed records of completed transactions are copied.
    pub(super) fn check_copy(&self, index: usize, base: Option<Offset>) -> Result<()> {
        let (replica, batches) = (self.replica(index), self.live_batches(index));
        let segment = replica.log().closed_segments().find(|it| Some(it.offsets.start) == base);
        let end = segment.expect("only a closed segment is copied").offsets.end;
        let mut copied = (0..batches.len()).take_while(|at| batches[*at].header.base_offset < end);
        let is_stable = end <= replica.high_watermark()
            && copied.all(|at| is_committed(&batches[at..]).is_some());
        ensure!(is_stable, "invariant 3: node {index} copies unstable records before {end}");
        Ok(())
    }

    /// Invariants 6 and 7: a plan moves the log start offset only as far as retention allows, with each offset counted
    /// once, or as far as an earlier leader has moved it.
    pub(super) fn check_expiration(&mut self, index: usize, old_start: Offset) -> Result<()> {
        let log = self.replica(index).log();
        let (start, batches) = (
            log.log_start_offset(),
            starting_at(self.history.of(log), old_start.max(self.expired_to())),
        );
        let (deleted, kept) =
            batches.split_at(batches.partition_point(|it| it.header.base_offset < start));
        let oldest =
            self.policy.retention.map(|retention| self.now.wall.minus(retention).timestamp());
        let is_old = deleted.iter().all(|it| Some(it.header.max_timestamp) < oldest);
        let kept_bytes: u64 = kept.iter().map(|it| it.header.total_len() as u64).sum();
        let name =
            if self.policy.retention_bytes.is_some() { "invariant 7" } else { "invariant 6" };
        ensure!(
            is_old
                || start <= self.expired_to()
                || self.policy.retention_bytes.is_some_and(|limit| limit <= kept_bytes),
            "{name}: node {index} moved its log start offset from {old_start} to {start}, leaving {kept_bytes} bytes"
        );
        self.expirations.push((start, self.now.mono));
        self.counts.expirations += 1;
        Ok(())
    }

    /// Invariant 8: a live segment is deleted only after the ISR has a later log start offset, and after a delay.
    pub(super) fn check_deletions(
        &mut self,
        index: usize,
        segments: &[RemoteSegment],
    ) -> Result<()> {
        let (replica, mut discarded) = (self.replica(index), 0);
        let leader = replica.leader().expect("only a leader deletes");
        for segment in segments.iter().filter(|it| it.state == SegmentState::CopyFinished) {
            let end = segment.offsets.end;
            if !ends_within(segment, self.history.of(replica.log())) {
                discarded += u64::from(replica.log().log_start_offset() < end);
                continue;
            }
            let is_known =
                self.nodes.iter().all(|it| !leader.is_in_sync(it.id) || end <= it.highest_start);
            let since = self.expirations.iter().find(|(start, _)| end <= *start).map(|(_, at)| *at);
            let is_due =
                since.is_some_and(|at| at.after(self.policy.delete_delay) <= self.now.mono);
            ensure!(
                is_known && is_due,
                "invariant 8: the segment that ends at {end} is deleted too early"
            );
        }
        self.counts.discarded_segments += discarded;
        Ok(())
    }

    /// Invariant 9: a log's leader epochs and producer state are those of its records, including the remote ones.
    pub(super) fn check_log_state(&self, index: usize) -> Result<()> {
        let (log, batches) = (self.replica(index).log(), self.live_batches(index));
        let live_from = log.log_start_offset().max(self.expired_to());
        let is_complete = log.end_offset() <= live_from
            || batches.first().is_some_and(|it| it.header.base_offset <= live_from);
        ensure!(
            is_complete,
            "invariant 9: node {index} has no leader epochs from offset {live_from} on"
        );
        let mut expected = BTreeMap::new();
        for header in batches.iter().map(|it| &it.header) {
            let epoch = log.epoch_at(header.last_offset());
            ensure!(
                epoch == header.leader_epoch,
                "invariant 9: node {index} has epoch {epoch:?} at {}",
                header.last_offset()
            );
            if let Some(producer) = header.producer_id {
                let (sequence, is_open) = expected.entry(producer).or_insert((None, false));
                (*sequence, *is_open) =
                    (header.last_sequence().or(*sequence), !header.attributes.is_control());
            }
        }
        let producers = log.describe_producers();
        for (producer, (sequence, is_open)) in expected {
            let found = producers.iter().find(|it| it.producer_id == producer);
            let is_right = found.is_some_and(|it| {
                it.transaction_start.is_some() == is_open
                    && (sequence.is_none() || it.last_sequence == sequence)
            });
            ensure!(
                is_right,
                "invariant 9: node {index} has the state {found:?} for producer {producer}"
            );
        }
        Ok(())
    }

    /// Invariant 10: in the end, the bucket has exactly the objects of the segments that the leader's log uses.
    pub(super) fn check_nothing_is_left_over(&self) -> Result<()> {
        ensure!(
            self.controller.assignment.isr.len() == self.nodes.len(),
            "a replica has not caught up"
        );
        (0..self.nodes.len()).try_for_each(|index| self.check_coverage(index, "invariant 1"))?;
        let log = self.replica(self.controller.leader.unwrap_or_default().0 as usize).log();
        let (remote, batches) =
            (self.remote.0.borrow(), starting_at(self.history.of(log), log.log_start_offset()));
        let (segments, mut keys) = (remote.catalog.segments(partition().id()), BTreeSet::new());
        let is_complete =
            |it: &RemoteSegment| it.state == SegmentState::CopyFinished && ends_within(it, batches);
        let has_complete_copy =
            |batch: &BatchHeader| segments.iter().any(|it| is_complete(it) && holds(it, batch));
        for segment in segments.iter() {
            let is_needed = |batch: &BatchHeader| {
                segment.state == SegmentState::CopyFinished || !has_complete_copy(batch)
            };
            ensure!(
                is_complete(segment)
                    || batches.iter().any(|it| holds(segment, &it.header) && is_needed(&it.header)),
                "invariant 10: {segment:?} is left over"
            );
            keys.extend(self.layout.keys(&partition(), segment).all());
        }
        let closed = starting_at(batches, log.local_log_start_offset()).iter().map(|it| &it.header);
        let uncopied = closed
            .take_while(|it| it.base_offset < log.active_segment_base())
            .find(|it| !has_complete_copy(it));
        ensure!(uncopied.is_none(), "{uncopied:?} is never copied");
        let orphan = remote.objects.keys().find(|key| !keys.contains(*key));
        ensure!(orphan.is_none(), "invariant 10: object {orphan:?} has no segment");
        Ok(())
    }
}
