//! The simulated network, and the operations on Kafka's files that both implementations need.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_quorum::{
    FetchOutcome, Inquiry, InquiryResponse, KRaftVersion, MetadataFetchPosition,
    MetadataFetchResponse, OffsetAndEpoch, QuorumState, SnapshotId,
};
use ottla_record::Batch;
use ottla_testkit::Random;
use ottla_types::{LeaderEpoch, NodeId, Offset};

use crate::node::Files;

/// The clock counts ticks of this length.
pub(super) const TICK_MS: u64 = 25;
pub(super) const SECOND: u64 = 1000 / TICK_MS;

#[derive(Debug)]
pub(super) enum Message {
    Raft(Bytes),
    Inquiry(Inquiry),
    InquiryResponse(InquiryResponse),
    /// The result of a probe of a Kafka voter, with its epoch if it knows no leader.
    IsKafka(Option<LeaderEpoch>),
    Vote {
        epoch: LeaderEpoch,
        end: OffsetAndEpoch,
        is_pre_vote: bool,
    },
    VoteGranted {
        epoch: LeaderEpoch,
        is_pre_vote: bool,
    },
    BeginEpoch(LeaderEpoch),
    /// Any other response to Vote or BeginQuorumEpoch.
    Leader(LeaderEpoch, Option<NodeId>),
    Fetch {
        position: MetadataFetchPosition,
        has_replica_id: bool,
    },
    FetchResponse(MetadataFetchResponse),
    ConnectionRefused,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) correlation: u64,
}

/// A request in flight.
#[derive(Clone, Copy)]
pub(super) struct Request {
    pub(super) correlation: u64,
    pub(super) deadline: u64,
}

pub(super) struct Network {
    pub(super) now: u64,
    pub(super) random: Random,
    pub(super) voters: Vec<NodeId>,
    /// Whether messages are lost and delayed at random.
    pub(super) is_faulty: bool,
    /// One side of a partition.
    pub(super) isolated: Vec<NodeId>,
    /// By arrival time and sequence number.
    pub(super) queue: BTreeMap<(u64, u64), (Header, Message)>,
    pub(super) sequence: u64,
    /// A snapshot is a copy of the log, and is fetched without delay.
    pub(super) snapshots: BTreeMap<SnapshotId, Vec<Bytes>>,
}

impl Network {
    pub(super) fn others(&self, own: NodeId) -> Vec<NodeId> {
        self.voters.iter().copied().filter(|it| *it != own).collect()
    }

    pub(super) fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Cuts a minority with this voter off from the others.
    pub(super) fn isolate(&mut self, voter: NodeId) {
        self.isolated = vec![voter, *self.random.choose(&self.voters)];
        self.isolated.truncate(self.majority() - 1);
    }

    pub(super) fn send(&mut self, from: NodeId, to: NodeId, message: Message) -> Request {
        let correlation = self.sequence;
        self.enqueue(Header { from, to, correlation }, message);
        Request { correlation, deadline: self.now + 2 * SECOND }
    }

    pub(super) fn respond(&mut self, request: Header, message: Message) {
        self.enqueue(Header { from: request.to, to: request.from, ..request }, message);
    }

    fn enqueue(&mut self, header: Header, message: Message) {
        self.sequence += 1;
        let is_cut = self.isolated.contains(&header.from) != self.isolated.contains(&header.to);
        if is_cut || self.is_faulty && self.random.once_in(60) {
            return;
        }
        let delay_max = if self.is_faulty && self.random.once_in(20) { SECOND } else { 2 };
        let arrival = self.now + 1 + self.random.below(delay_max);
        self.queue.insert((arrival, self.sequence), (header, message));
    }
}

/// Orders logs as an election does.
pub(super) fn recency(end: OffsetAndEpoch) -> (LeaderEpoch, Offset) {
    (end.epoch, end.end)
}

fn epoch_of(batch: &Bytes) -> LeaderEpoch {
    Batch::parse(batch.clone()).unwrap().header().leader_epoch.unwrap()
}

// Every batch has one record, so an offset is an index into the log.
impl Files {
    pub(super) fn end(&self) -> OffsetAndEpoch {
        self.end_of_epoch(LeaderEpoch(u32::MAX))
    }

    /// The end of the last epoch that is not after `epoch`.
    fn end_of_epoch(&self, epoch: LeaderEpoch) -> OffsetAndEpoch {
        let last = self.log.iter().rposition(|batch| epoch_of(batch) <= epoch);
        last.map_or_else(OffsetAndEpoch::default, |at| OffsetAndEpoch {
            end: Offset(at as u64 + 1),
            epoch: epoch_of(&self.log[at]),
        })
    }

    pub(super) fn prefix(&self, end: Offset) -> &[Bytes] {
        &self.log[..usize::try_from(end.0).unwrap()]
    }

    /// Like a Fetch with a size limit, this may return only some of the batches.
    pub(super) fn read_after(&self, from: OffsetAndEpoch, random: &mut Random) -> FetchOutcome {
        let known = self.end_of_epoch(from.epoch);
        if known.epoch != from.epoch || known.end < from.end {
            return FetchOutcome::Diverging(known);
        }
        let rest = &self.log[self.prefix(from.end).len()..];
        let count = rest.len().min(*random.choose(&[1, 100]));
        FetchOutcome::Records(rest[..count].concat().into())
    }

    pub(super) fn truncate(&mut self, agreed: OffsetAndEpoch) {
        let end = self.end_of_epoch(agreed.epoch).end.min(agreed.end);
        self.log.truncate(self.prefix(end).len());
    }

    pub(super) fn write_election(&mut self, election: &QuorumState) {
        self.quorum_state = Some(election.render(KRaftVersion::Static).into());
    }
}
