//! A standby: an Ottla controller that is listed as a voter of a quorum that Kafka leads.
//!
//! It keeps a copy of the metadata log, so that it can take over at once, but has no part in Kafka's consensus: it grants
//! no vote, and the caller must fetch without a replica id, so that the leader counts no acknowledgement.

use ottla_types::{LeaderEpoch, NodeId, Offset};

use crate::observer::{
    FetchOutcome, FetchTarget, MetadataFetchPosition, MetadataFetchResponse, Observer,
    ObserverAction, ObserverError, OffsetAndEpoch,
};
use crate::quorum_state::QuorumState;
use crate::recovery::is_recovery_between;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaderContact {
    /// The epoch has no leader yet, or it does not respond.
    Lost,
    /// The leader is known.
    Named,
    /// The last Fetch reached the leader's high watermark.
    CaughtUp,
}

/// The election state and the replication progress of a standby.
#[derive(Debug)]
pub struct Standby {
    own: NodeId,
    election: QuorumState,
    contact: LeaderContact,
    attempts: usize,
    /// The highest high watermark that a leader has reported.
    high_watermark: Option<Offset>,
    committed: Offset,
}

impl Standby {
    /// Resumes from the content of `quorum-state`.
    pub fn new(own: NodeId, election: QuorumState) -> Self {
        let contact = LeaderContact::Named;
        Self { own, election, contact, attempts: 0, high_watermark: None, committed: Offset::ZERO }
    }

    /// The epoch, its leader, and the vote that this node cast in it before it became a standby.
    pub fn election(&self) -> &QuorumState {
        &self.election
    }

    /// The leader, unless it has stopped responding. An earlier process of this node may have been the epoch's leader.
    pub fn leader(&self) -> Option<NodeId> {
        self.election.leader.filter(|it| *it != self.own && self.contact != LeaderContact::Lost)
    }

    /// The leader, if the last Fetch reached its high watermark.
    pub fn confirmed_leader(&self) -> Option<NodeId> {
        if self.contact == LeaderContact::CaughtUp { self.leader() } else { None }
    }

    /// The offset before which the log is known to be committed.
    pub fn committed(&self) -> Offset {
        self.committed
    }

    /// Where to send the next Fetch.
    pub fn target(&self) -> FetchTarget {
        self.leader().map_or(FetchTarget::Anybody(self.attempts), FetchTarget::Leader)
    }

    /// The position for a Fetch from `end`, the end of the log.
    pub fn fetch_position(&mut self, end: OffsetAndEpoch) -> MetadataFetchPosition {
        // A log that was copied from another standby may have a later epoch.
        self.observe(end.epoch, None);
        let epoch = self.election.epoch;
        let high_watermark = self.high_watermark;
        MetadataFetchPosition { epoch, at: end, high_watermark }
    }

    /// Learns of an epoch and perhaps its leader. Returns false if that is outdated, or contradicts the known leader.
    pub fn observe(&mut self, epoch: LeaderEpoch, leader: Option<NodeId>) -> bool {
        // A voter from before a forced recovery must keep its log; `ottla quorum rejoin` saves it.
        if is_recovery_between(self.election.epoch, epoch) {
            return false;
        }

        if self.election.epoch < epoch {
            self.election.epoch = epoch;
            self.election.leader = None;
            self.election.voted = None;
            self.contact = LeaderContact::Lost;
        }

        let is_other = self.election.leader.zip(leader).is_some_and(|(known, it)| known != it);
        if epoch < self.election.epoch || is_other {
            return false;
        }

        self.election.leader = self.election.leader.or(leader);
        if leader.is_some() && self.contact == LeaderContact::Lost {
            self.contact = LeaderContact::Named;
        }
        true
    }

    /// Handles a failed Fetch, or the leader's resignation. The next Fetch goes to another controller.
    pub fn on_leader_lost(&mut self) {
        self.contact = LeaderContact::Lost;
        self.attempts = self.attempts.wrapping_add(1);
    }

    /// Handles the response to a Fetch from `end`. Unlike an [`Observer`], a standby appends uncommitted batches too.
    ///
    /// # Errors
    /// The records do not follow the log, or the leader lacks committed ones.
    pub fn handle_response(
        &mut self,
        end: OffsetAndEpoch,
        response: MetadataFetchResponse,
    ) -> Result<ObserverAction, ObserverError> {
        let previous = (self.election.epoch, self.leader());
        if !self.observe(response.epoch, response.leader) || response.leader.is_none() {
            self.on_leader_lost();
            return Ok(ObserverAction::Pause);
        }
        let Some(leader) = self.leader() else {
            self.on_leader_lost();
            return Ok(ObserverAction::Pause);
        };

        self.contact = LeaderContact::Named;
        if matches!(response.news, FetchOutcome::NotLeader) {
            // If the response names another leader or epoch, fetch again without a pause.
            if previous != (response.epoch, Some(leader)) {
                return Ok(ObserverAction::Append(Vec::new()));
            }
            return Ok(ObserverAction::Pause);
        }

        // The leader sends records only if this log matches its own. Only then does its high watermark apply here.
        let is_matching = matches!(response.news, FetchOutcome::Records(_));
        let action = self.replicate(end, leader, response.news)?;

        if is_matching && let ObserverAction::Append(batches) = &action {
            let log_end = batches.last().map_or(end.end, |last| last.end);
            let leader_committed = response.high_watermark;
            self.high_watermark = self.high_watermark.max(leader_committed);
            self.committed = self.committed.max(log_end.min(leader_committed.unwrap_or_default()));
            if leader_committed.is_some_and(|committed| committed <= log_end) {
                self.contact = LeaderContact::CaughtUp;
            }
        }

        Ok(action)
    }

    /// Checks what a node with a newer log has returned for the position `end`.
    ///
    /// # Errors
    /// As for [`Self::handle_response`].
    pub fn replicate(
        &self,
        end: OffsetAndEpoch,
        source: NodeId,
        news: FetchOutcome,
    ) -> Result<ObserverAction, ObserverError> {
        if let FetchOutcome::Diverging(leader) = news
            && leader.end < self.committed
        {
            return Err(ObserverError::Lost { committed: self.committed, leader });
        }
        // With this high watermark, an observer holds no batch back.
        let leader = Some(source);
        let high_watermark = Some(Offset(u64::MAX));
        let response = MetadataFetchResponse { epoch: end.epoch, leader, high_watermark, news };
        Observer::new(end, end.epoch).handle_response(response)
    }
}
