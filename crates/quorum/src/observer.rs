//! The state machine of an observer, a non-voter that replicates the metadata log by sending Fetch requests.
//!
//! Observers use Kafka's own requests, so an Ottla broker can follow both Ottla and Java controllers. Java controllers
//! also send uncommitted batches. These stay in memory until the high watermark passes them, so the log on disk holds
//! only committed batches. The caller resolves addresses and sends the requests.

use std::collections::VecDeque;

use bytes::Bytes;
use ottla_record::{Batch, Batches};
use ottla_types::{ErrorOrigin, LeaderEpoch, NodeId, Offset};

use crate::describe::{Role, Stats};
use crate::io::CommittedBatch;
use crate::snapshot::SnapshotId;

/// A log end offset and its epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OffsetAndEpoch {
    /// Offset after the last record.
    pub end: Offset,
    /// Epoch of that record.
    pub epoch: LeaderEpoch,
}

/// Node to send the next request to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchTarget {
    /// The leader.
    Leader(NodeId),
    /// Any controller, to discover the leader. The number is an index into the controller list, modulo its length.
    Anybody(usize),
}

/// The position and state to send in a Fetch request for the metadata log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MetadataFetchPosition {
    /// The latest epoch known to this node.
    pub epoch: LeaderEpoch,
    /// End of this node's log.
    pub at: OffsetAndEpoch,
    /// The high watermark known to this node (KIP-1166).
    pub high_watermark: Option<Offset>,
}

/// Response to a Fetch.
#[derive(Clone, Debug)]
pub struct MetadataFetchResponse {
    /// Epoch of the node that responded.
    pub epoch: LeaderEpoch,
    /// Leader of that epoch, if the node knows it.
    pub leader: Option<NodeId>,
    /// The leader's high watermark.
    pub high_watermark: Option<Offset>,
    /// The result for the requested position.
    pub news: FetchOutcome,
}

/// Result of a Fetch for the requested position.
#[derive(Clone, Debug)]
pub enum FetchOutcome {
    /// The node is not the leader, or its epoch differs from the epoch in the request.
    NotLeader,
    /// The records from the fetch offset on; may be empty.
    Records(Bytes),
    /// The requested records were deleted; read this snapshot instead.
    Snapshot(SnapshotId),
    /// This node's log diverges from the leader's. Holds the diverging epoch and its end offset in the leader's log.
    Diverging(OffsetAndEpoch),
}

/// The action to take after a response, before the next request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObserverAction {
    /// Append these batches; there may be none.
    Append(Vec<CommittedBatch>),
    /// Fetch this snapshot from the leader, install it, then call [`Observer::continue_at`].
    Snapshot {
        /// The leader.
        from: NodeId,
        /// The snapshot.
        id: SnapshotId,
    },
    /// The log on disk has batches that were never committed. The value is the diverging epoch and its end offset in
    /// the leader's log. Truncate the log to where it diverges, then call [`Observer::continue_at`] with the new log
    /// end.
    Truncate(OffsetAndEpoch),
    /// There is no leader, or none is known: pause before the next request.
    Pause,
}

/// Why a Fetch response is inconsistent with this node's log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ObserverError {
    /// The response has records that do not follow this node's log.
    #[error("the leader sent records that do not follow offset {at}: {reason}")]
    Records {
        /// End of this node's log.
        at: Offset,
        /// The cause.
        reason: String,
    },
    /// The controllers have lost committed batches.
    #[error(
        "the controllers' log holds epoch {} up to offset {} only, but offset {committed} was committed: \
         they have lost metadata", leader.epoch, leader.end
    )]
    Lost {
        /// The committed offset known to this node.
        committed: Offset,
        /// Where the leader's log diverges.
        leader: OffsetAndEpoch,
    },
}

impl ObserverError {
    /// The party responsible for the error.
    pub fn blame(&self) -> ErrorOrigin {
        match self {
            Self::Records { .. } => ErrorOrigin::Client,
            Self::Lost { .. } => ErrorOrigin::Operator,
        }
    }
}

/// The state of an observer.
#[derive(Debug)]
pub struct Observer {
    epoch: LeaderEpoch,
    leader: Option<NodeId>,
    attempts: usize,
    /// End of the log on disk.
    committed: OffsetAndEpoch,
    /// Fetched batches after `committed` that the high watermark has not passed yet; held only in memory.
    pending: VecDeque<Batch>,
    /// `None` until a leader has returned records for this node's position, which shows that the logs match.
    high_watermark: Option<Offset>,
}

impl Observer {
    /// Creates an observer from its log end and its latest known epoch.
    pub fn new(committed: OffsetAndEpoch, epoch: LeaderEpoch) -> Self {
        Self {
            epoch: epoch.max(committed.epoch),
            leader: None,
            attempts: 0,
            committed,
            pending: VecDeque::new(),
            high_watermark: None,
        }
    }

    /// Node to send the next request to.
    pub fn target(&self) -> FetchTarget {
        self.leader.map_or(FetchTarget::Anybody(self.attempts), FetchTarget::Leader)
    }

    /// Position for the next Fetch.
    pub fn fetch_position(&self) -> MetadataFetchPosition {
        let last = self.pending.back().map(Batch::header);
        let at = last.map_or(self.committed, |header| OffsetAndEpoch {
            end: header.next_offset(),
            epoch: header.leader_epoch.unwrap_or_default(),
        });
        MetadataFetchPosition { epoch: self.epoch, at, high_watermark: self.high_watermark }
    }

    /// Handles a failed request or an unreadable response: the next request goes to another controller, to discover the
    /// leader.
    pub fn on_fetch_failed(&mut self) {
        self.leader = None;
        self.attempts = self.attempts.wrapping_add(1);
    }

    /// Handles a response.
    ///
    /// # Errors
    /// The response contradicts committed records; only the epoch and its leader were updated.
    pub fn handle_response(
        &mut self,
        response: MetadataFetchResponse,
    ) -> Result<ObserverAction, ObserverError> {
        if response.epoch < self.epoch {
            // This controller does not know the current epoch yet.
            self.on_fetch_failed();
            return Ok(ObserverAction::Pause);
        }

        let request_epoch = self.epoch;
        self.epoch = response.epoch;
        let Some(leader) = response.leader else {
            self.on_fetch_failed();
            return Ok(ObserverAction::Pause);
        };

        let leader_unchanged = self.leader == Some(leader) && request_epoch == response.epoch;
        self.leader = Some(leader);

        match response.news {
            // A newly elected leader that is not serving yet also responds this way.
            FetchOutcome::NotLeader if leader_unchanged => Ok(ObserverAction::Pause),
            // The response names another leader or epoch, so fetch again without a pause.
            FetchOutcome::NotLeader => Ok(ObserverAction::Append(Vec::new())),
            // Release 0.1.2 can offer its previous snapshot while it trims its log. That would undo committed records.
            FetchOutcome::Snapshot(id)
                if id.end < self.committed.end && id.epoch <= self.committed.epoch =>
            {
                Ok(ObserverAction::Pause)
            }
            FetchOutcome::Snapshot(id) => {
                self.pending.clear();
                Ok(ObserverAction::Snapshot { from: leader, id })
            }
            FetchOutcome::Diverging(position) => self.handle_divergence(position),
            FetchOutcome::Records(records) => {
                self.buffer_records(records)?;
                // The high watermark never decreases, although a new leader may briefly report a lower one.
                self.high_watermark = self.high_watermark.max(response.high_watermark);
                Ok(ObserverAction::Append(self.drain_committed()))
            }
        }
    }

    fn handle_divergence(
        &mut self,
        leader: OffsetAndEpoch,
    ) -> Result<ObserverAction, ObserverError> {
        if !self.pending.is_empty() {
            self.pending.clear();
            return Ok(ObserverAction::Append(Vec::new()));
        }
        if self.high_watermark.is_some() {
            return Err(ObserverError::Lost { committed: self.committed.end, leader });
        }
        Ok(ObserverAction::Truncate(leader))
    }

    fn buffer_records(&mut self, records: Bytes) -> Result<(), ObserverError> {
        let mut at = self.fetch_position().at.end;
        let mut batches = Vec::new();
        let records_error = |at, reason: String| ObserverError::Records { at, reason };
        for batch in Batches::new(records) {
            let batch = batch.and_then(|batch| Batch::parse_checked(batch.into_bytes()));
            let batch = batch.map_err(|error| records_error(at, error.to_string()))?;
            let header = batch.header();
            if header.base_offset != at {
                let reason = format!("a batch begins at offset {}", header.base_offset);
                return Err(records_error(at, reason));
            }

            at = header.next_offset();
            batches.push(batch);
        }

        self.pending.extend(batches);
        Ok(())
    }

    fn drain_committed(&mut self) -> Vec<CommittedBatch> {
        let high_watermark = self.high_watermark.unwrap_or_default();
        let mut committed = Vec::new();
        while let Some(batch) =
            self.pending.pop_front_if(|batch| batch.header().next_offset() <= high_watermark)
        {
            let header = batch.header();
            let position = OffsetAndEpoch {
                end: header.next_offset(),
                epoch: header.leader_epoch.unwrap_or_default(),
            };
            assert!(self.committed.end == header.base_offset, "the metadata log has a gap");

            committed.push(CommittedBatch {
                base: header.base_offset,
                end: position.end,
                epoch: position.epoch,
                control: header.attributes.is_control(),
                batch: batch.bytes().clone(),
            });
            self.committed = position;
        }

        committed
    }

    /// Resumes from a new on-disk log end, after a snapshot was installed or the log was truncated.
    pub fn continue_at(&mut self, position: OffsetAndEpoch) {
        assert!(self.pending.is_empty(), "no batch may be pending");
        self.committed = position;
        self.epoch = self.epoch.max(position.epoch);
    }

    /// The latest known epoch.
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Leader of the epoch; `None` if unknown or not responding.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// Returns statistics for metrics.
    pub fn stats(&self, voters: usize) -> Stats {
        let end = self.fetch_position().at;
        Stats {
            role: Role::Observer,
            epoch: self.epoch,
            leader: self.leader,
            vote: None,
            high_watermark: self.committed.end,
            log_end: end.end,
            log_end_epoch: (end.end > Offset::ZERO).then_some(end.epoch),
            voters,
            observers: 0,
            wal_bytes: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_record::{BatchBuilder, Compression};
    use ottla_types::Timestamp;

    use super::*;

    /// Batches of two records each, at these base offsets.
    fn records(epoch: u32, bases: &[u64]) -> Bytes {
        let batch = |base: &u64| {
            let mut batch = BatchBuilder::new(Compression::None).base_offset(Offset(*base));
            batch = batch.leader_epoch(LeaderEpoch(epoch));
            batch.push_pair(Timestamp(1), None, Some(b"a"));
            batch.push_pair(Timestamp(1), None, Some(b"b"));
            batch.build().unwrap()
        };
        bases.iter().map(batch).collect::<Vec<_>>().concat().into()
    }

    fn position(end: u64, epoch: u32) -> OffsetAndEpoch {
        OffsetAndEpoch { end: Offset(end), epoch: LeaderEpoch(epoch) }
    }

    fn response(
        epoch: u32,
        leader: u32,
        high_watermark: u64,
        outcome: FetchOutcome,
    ) -> MetadataFetchResponse {
        let (epoch, leader) = (LeaderEpoch(epoch), Some(NodeId(leader)).filter(|id| id.0 > 0));
        MetadataFetchResponse {
            epoch,
            leader,
            high_watermark: Some(Offset(high_watermark)),
            news: outcome,
        }
    }

    /// Passes each response to the observer; each line of `expected` is the resulting action and the next request.
    fn check(mut observer: Observer, responses: Vec<MetadataFetchResponse>, expected: &str) {
        let mut transcript = String::new();
        for response in responses {
            let next = match observer.handle_response(response) {
                Ok(ObserverAction::Append(batches)) => {
                    let ends: Vec<_> = batches.iter().map(|batch| batch.end.0).collect();
                    format!("append {ends:?}")
                }
                Ok(ObserverAction::Snapshot { from, id }) => {
                    observer.continue_at(OffsetAndEpoch { end: id.end, epoch: id.epoch });
                    format!("snapshot {id} from {from}")
                }
                Ok(ObserverAction::Truncate(at)) => {
                    observer.continue_at(at);
                    format!("truncate to {}", at.end)
                }
                Ok(ObserverAction::Pause) => "pause".to_owned(),
                Err(error) => error.to_string(),
            };
            let MetadataFetchPosition { epoch, at, .. } = observer.fetch_position();
            let target = observer.target();
            transcript += &format!("{next}; {target:?} in {epoch} at {} ({})\n", at.end, at.epoch);
        }
        assert_eq!(transcript, expected);
    }

    #[test]
    fn uncommitted_batches_stay_in_memory() {
        check(
            Observer::new(position(0, 0), LeaderEpoch(0)),
            vec![
                response(3, 2, 0, FetchOutcome::NotLeader),
                response(3, 2, 2, FetchOutcome::Records(records(3, &[0, 2, 4]))),
                response(3, 2, 5, FetchOutcome::Records(Bytes::new())),
                response(3, 2, 6, FetchOutcome::Records(records(3, &[6]))),
                // The new leader never had the last batch.
                response(4, 1, 0, FetchOutcome::NotLeader),
                response(4, 1, 6, FetchOutcome::Diverging(position(6, 3))),
                response(4, 1, 8, FetchOutcome::Records(records(4, &[6]))),
            ],
            "\
append []; Leader(NodeId(2)) in 3 at 0 (0)
append [2]; Leader(NodeId(2)) in 3 at 6 (3)
append [4]; Leader(NodeId(2)) in 3 at 6 (3)
append [6]; Leader(NodeId(2)) in 3 at 8 (3)
append []; Leader(NodeId(1)) in 4 at 8 (3)
append []; Leader(NodeId(1)) in 4 at 6 (3)
append [8]; Leader(NodeId(1)) in 4 at 8 (4)
",
        );
    }

    #[test]
    fn truncates_log_only_before_leader_confirms_it() {
        check(
            Observer::new(position(8, 3), LeaderEpoch(3)),
            vec![
                response(5, 1, 0, FetchOutcome::NotLeader),
                response(5, 1, 9, FetchOutcome::Diverging(position(6, 3))),
                response(5, 1, 8, FetchOutcome::Records(records(5, &[6]))),
                response(5, 1, 9, FetchOutcome::Diverging(position(2, 1))),
            ],
            "\
append []; Leader(NodeId(1)) in 5 at 8 (3)
truncate to 6; Leader(NodeId(1)) in 5 at 6 (3)
append [8]; Leader(NodeId(1)) in 5 at 8 (5)
the controllers' log holds epoch 1 up to offset 2 only, but offset 8 was committed: they have lost metadata; Leader(NodeId(1)) in 5 at 8 (5)
",
        );
    }

    #[test]
    fn tries_other_controllers_while_leader_is_unknown() {
        let id = SnapshotId { end: Offset(40), epoch: LeaderEpoch(6) };
        check(
            Observer::new(position(8, 3), LeaderEpoch(5)),
            vec![
                response(4, 1, 0, FetchOutcome::NotLeader),
                response(5, 0, 0, FetchOutcome::NotLeader),
                response(6, 3, 0, FetchOutcome::NotLeader),
                response(6, 3, 0, FetchOutcome::NotLeader),
                response(6, 3, 50, FetchOutcome::Snapshot(id)),
                response(6, 3, 50, FetchOutcome::Records(records(6, &[42]))),
            ],
            "\
pause; Anybody(1) in 5 at 8 (3)
pause; Anybody(2) in 5 at 8 (3)
append []; Leader(NodeId(3)) in 6 at 8 (3)
pause; Leader(NodeId(3)) in 6 at 8 (3)
snapshot 00000000000000000040-0000000006 from 3; Leader(NodeId(3)) in 6 at 40 (6)
the leader sent records that do not follow offset 40: a batch begins at offset 42; Leader(NodeId(3)) in 6 at 40 (6)
",
        );
    }

    #[test]
    fn snapshot_from_before_the_committed_records_is_not_installed() {
        for (end, epoch, is_installed) in
            [(8, 2, false), (8, 3, false), (8, 4, true), (12, 3, true)]
        {
            let mut observer = Observer::new(position(10, 3), LeaderEpoch(4));
            let id = SnapshotId { end: Offset(end), epoch: LeaderEpoch(epoch) };

            let action = observer.handle_response(response(4, 1, 12, FetchOutcome::Snapshot(id)));
            assert_eq!(matches!(action, Ok(ObserverAction::Snapshot { .. })), is_installed, "{id}");
        }
    }
}
