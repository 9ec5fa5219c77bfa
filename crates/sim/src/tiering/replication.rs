//! The controller, the producers and the followers' fetches.

use std::task::Poll;

use anyhow::Result;
use ottla_log::storage::SimStorage;
use ottla_log::{Admission, AppendOrigin};
use ottla_record::{Batch, BatchBuilder, Compression, TransactionMarker};
use ottla_replica::{
    Assignment, FollowError, FollowerFetch, IsrResponse, LeaderFetchResponse, Position,
    PositionCheck, Replica, Replication, RoleChange, TruncateError, UpdatedIsrState,
};
use ottla_types::{
    LeaderEpoch, NodeId, Offset, PartitionEpoch, ProducerEpoch, ProducerId, Sequence, Timestamp,
};

use super::history::ModelBatch;
use super::node::{Node, partition};
use super::{NODES, World};

pub(super) struct Controller {
    pub(super) leader: Option<NodeId>,
    pub(super) assignment: Assignment,
}

impl Controller {
    pub(super) fn new() -> Self {
        let replicas: Vec<_> = (0..).map(NodeId).take(NODES).collect();
        let (leader_epoch, partition_epoch) = (LeaderEpoch(0), PartitionEpoch(0));
        Self {
            leader: None,
            assignment: Assignment {
                leader_epoch,
                partition_epoch,
                isr: replicas.clone(),
                replicas,
                recovering: false,
            },
        }
    }

    fn set_leader(&mut self, leader: Option<NodeId>) {
        self.leader = leader;
        self.assignment.leader_epoch = self.assignment.leader_epoch.next();
        self.assignment.partition_epoch = self.assignment.partition_epoch.next();
    }

    fn replication(&self, own: NodeId) -> Replication {
        Replication { own, leader: self.leader, assignment: self.assignment.clone() }
    }

    pub(super) fn on_start(&mut self, node: NodeId) -> Replication {
        if self.leader.is_none() && self.assignment.isr.contains(&node) {
            self.set_leader(Some(node));
        }
        self.replication(node)
    }

    pub(super) fn on_crash(&mut self, node: NodeId) {
        let successor = self.assignment.isr.iter().copied().find(|it| *it != node);
        self.assignment.isr.retain(|it| *it != node || successor.is_none());
        self.set_leader(self.leader.filter(|leader| *leader != node).or(successor));
    }
}

fn flush(replica: &mut Replica<SimStorage>) -> bool {
    let is_flushed = replica.log_mut().flush().is_ok();
    let _changes = replica.advance_high_watermark();
    is_flushed
}

impl World {
    pub(super) fn elect(&mut self, is_unclean: bool) {
        let node = self.random.choose(&self.nodes);
        let isr = &mut self.controller.assignment.isr;
        if node.replica.is_some() && (is_unclean || isr.contains(&node.id)) {
            if !isr.contains(&node.id) {
                *isr = vec![node.id];
            }
            self.controller.set_leader(Some(node.id));
        }
    }

    pub(super) fn apply_metadata(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let Some(replica) = node.replica.as_mut().filter(|_| node.isolated_until <= self.now.mono)
        else {
            return;
        };
        let (replication, epoch) = (self.controller.replication(node.id), replica.role().epoch());
        if replica.apply_metadata(&replication, self.now.mono).0 == RoleChange::Leads {
            self.history.start_epoch(replication.assignment.leader_epoch, replica.log());
        }
        let _changes = replica.check_followers(self.now.mono);
        if let Some(request) = replica.isr_request() {
            let assignment = &mut self.controller.assignment;
            let isr: Vec<_> = request.isr.iter().map(|(node, _)| *node).collect();
            let is_current = request.partition_epoch == assignment.partition_epoch;
            let alive: Vec<_> =
                self.nodes.iter().filter(|it| it.replica.is_some()).map(|it| it.id).collect();
            let response = if is_current && isr.iter().all(|node| alive.contains(node)) {
                (assignment.isr, assignment.partition_epoch) =
                    (isr.clone(), assignment.partition_epoch.next());
                let Assignment { leader_epoch, partition_epoch, .. } = *assignment;
                IsrResponse::Changed(UpdatedIsrState {
                    leader_epoch,
                    partition_epoch,
                    isr,
                    recovering: false,
                })
            } else {
                IsrResponse::Refused
            };
            let _changes =
                self.nodes[index].replica.as_mut().map(|it| it.on_isr_response(&request, response));
        }
        let node = &mut self.nodes[index];
        node.metadata_at = self.now.mono;
        if epoch != replication.assignment.leader_epoch {
            node.cancel_jobs();
        }
    }

    /// A broker that considers itself the leader, rightly or not.
    fn any_leader(&mut self) -> Option<usize> {
        let first = self.random.index(NODES);
        let is_leader = |index: &usize| {
            self.nodes[*index].replica.as_ref().is_some_and(|it| it.leader().is_some())
        };
        (first..first + NODES).map(|index| index % NODES).find(is_leader)
    }

    /// Appends a plain batch for producer 0, and otherwise a transactional one or a marker.
    pub(super) fn produce(&mut self, producer: u64) {
        let Some(index) = self.any_leader() else { return };
        let replica = self.nodes[index].replica.as_mut().expect("a leader is up");
        let (producer, epoch, now) = (ProducerId(producer), ProducerEpoch(0), self.now.wall);
        let known =
            replica.log().describe_producers().into_iter().find(|it| it.producer_id == producer);
        // A coordinator also writes a marker if this leader has forgotten the transaction.
        let ends = producer.0 != 0 && (!self.has_faults || self.random.once_in(3));
        let commits = ends.then(|| self.random.once_in(2));
        let (records, origin) = match commits {
            Some(committed) => {
                let marker = TransactionMarker { producer, epoch, committed, coordinator_epoch: 0 };
                (marker.batch(now.timestamp()), AppendOrigin::Marker { bumps_epochs: false })
            }
            None => {
                let mut batch = BatchBuilder::new(Compression::None);
                if producer.0 != 0 {
                    let sequence = known
                        .and_then(|it| it.last_sequence)
                        .map_or(Sequence::ZERO, |last| last.plus(1));
                    batch = batch.producer(producer, epoch, sequence).transactional();
                }
                for _ in 0..=self.random.below(3) {
                    let time = Timestamp(now.as_millis() - self.random.below(2000).cast_signed());
                    batch.push_pair(time, None, Some(&self.random.bytes(12)));
                }
                (batch.build(), AppendOrigin::Client)
            }
        };
        let prepared = replica.log().config().prepare(records.expect("a small batch"), origin, now);
        let prepared = prepared.expect("a valid batch").with_admission(Admission::Free);
        // The model needs the batch even if power fails during its append, because it may survive.
        let (mut header, leader_epoch) = (*prepared.header(), replica.role().epoch());
        (header.base_offset, header.leader_epoch) =
            (replica.log().end_offset(), Some(leader_epoch));
        let is_appended =
            replica.append(&[prepared], now).is_some_and(|(results, _)| results[0].is_ok());
        let end = replica.log().end_offset();
        let stored = replica
            .log_mut()
            .read_bytes(header.base_offset, 1, end)
            .ok()
            .filter(|it| !it.is_empty());
        let header =
            stored.and_then(|bytes| Some(*Batch::parse(bytes).ok()?.header())).unwrap_or(header);
        self.history.append(ModelBatch { header, commits });
        if !is_appended || !flush(replica) {
            self.crash_node(index);
        }
    }

    pub(super) fn close_active_segment(&mut self) {
        (0..3).for_each(|producer| self.produce(producer));
        if let Some(replica) =
            self.any_leader().and_then(|index| self.nodes[index].replica.as_mut())
        {
            replica.log_mut().roll(self.now.wall).expect("the disk is healthy");
        }
    }

    pub(super) fn delete_records(&mut self) {
        let Some(replica) = self.any_leader().and_then(|index| self.nodes[index].replica.as_mut())
        else {
            return;
        };
        let before = Offset(self.random.below(replica.high_watermark().0 + 1));
        if replica.log().log_start_offset() < before && replica.delete_records(before).is_ok() {
            self.expirations.push((before, self.now.mono));
        }
    }

    /// One fetch of a follower, as a broker's replica fetcher handles it.
    pub(super) fn replicate(&mut self, index: usize) -> Result<()> {
        let role = self.nodes[index].replica.as_ref().and_then(|it| it.role().remote_leader());
        let Some((Some(leader), epoch)) = role else { return Ok(()) };
        let Ok([follower, leader]) = self.nodes.get_disjoint_mut([index, leader.0 as usize]) else {
            return Ok(());
        };
        let sent = follower.replica.as_ref().and_then(|it| it.position(leader.id));
        let is_reachable = follower.isolated_until.max(leader.isolated_until) <= self.now.mono;
        let source = leader
            .replica
            .as_mut()
            .filter(|it| is_reachable && it.leader().is_some_and(|it| it.epoch() == epoch));
        let (Some(sent), Some(source)) = (sent, source) else { return Ok(()) };
        match fetch(follower, source, &sent, self.now, self.random.once_in(2)) {
            Err(_) => self.crash_node(index),
            Ok(false) => {}
            Ok(true) => {
                self.counts.restarts += 1;
                self.check_log_state(index)?;
            }
        }
        Ok(())
    }
}

/// Returns whether the follower has restarted after a remote segment. An error means that its power has failed.
fn fetch(
    node: &mut Node,
    leader: &mut Replica<SimStorage>,
    sent: &Position,
    now: ottla_types::Now,
    prefers_latest: bool,
) -> Result<bool, TruncateError> {
    let segments = node.segments();
    let follower = node.replica.as_mut().expect("the follower is up");
    let log = leader.log();
    let (start, local_start, end) =
        (log.log_start_offset(), log.local_log_start_offset(), log.end_offset());
    let mut prepare = |follower: &mut Replica<SimStorage>, to: Offset| {
        node.checkpoint = node.checkpoint.min(Some(to));
        follower.begin_truncation();
    };
    match leader.check_fetch_position(sent.offset, sent.last_epoch) {
        PositionCheck::Diverging(epoch_end) => {
            let to = follower.truncation_point(epoch_end);
            prepare(follower, to);
            follower.truncate(sent, to, now.wall)?;
        }
        _ if end < sent.offset => {
            prepare(follower, end);
            follower.truncate(sent, end, now.wall)?;
        }
        _ if sent.offset < local_start && start == local_start => {
            prepare(follower, start);
            follower.truncate_fully_and_start_at(sent, start, now.wall)?;
            node.checkpoint = Some(start);
        }
        _ if sent.offset < local_start => {
            let candidates = node.reader.restart_candidates(&segments, local_start, prefers_latest);
            let is_within = |segment: &&ottla_tier::RemoteSegment| {
                let epoch_end = segment.last_epoch().and_then(|epoch| leader.end_of_epoch(epoch));
                epoch_end.is_some_and(|it| segment.is_within(it.epoch, it.end))
            };
            let state = candidates
                .iter()
                .find(is_within)
                .map(|it| node.reader.restart_state(&partition(), it, now.mono));
            if let Some(Poll::Ready(Ok(state))) = state {
                prepare(follower, start);
                follower.restart_after_remote(sent, start, state, now.wall)?;
                node.checkpoint = Some(start);
                return Ok(true);
            }
        }
        PositionCheck::Outside => follower.rebuild_leader_epochs().map_err(TruncateError::Log)?,
        PositionCheck::Within => {
            let fetched = FollowerFetch {
                node: node.id,
                broker_epoch: None,
                offset: sent.offset,
                log_start: sent.log_start,
                eligible: true,
            };
            let _changes = leader.on_follower_fetch(&fetched, now.mono);
            let records = leader.log_mut().read_bytes(sent.offset, 600, end).unwrap_or_default();
            let response = LeaderFetchResponse {
                high_watermark: Some(leader.high_watermark()),
                log_start: Some(start),
                records,
            };
            if let Err(FollowError::Begins(first)) =
                follower.append_from_leader(sent, response.clone(), now.wall)
            {
                prepare(follower, first);
                follower.truncate_fully_and_start_at(sent, first, now.wall)?;
                node.checkpoint = Some(first);
                drop(follower.append_from_leader(
                    &Position { offset: first, ..*sent },
                    response,
                    now.wall,
                ));
            }
        }
    }
    if flush(follower) { Ok(false) } else { Err(TruncateError::Moved) }
}
