//! Voter changes on the active controller, one at a time.
//!
//! In a static quorum, voters send their description (directory id, endpoints and supported versions) to each new
//! leader. The leader keeps the descriptions in memory and writes them to the log when the quorum becomes dynamic
//! (KIP-853).

use std::collections::BTreeMap;

use ottla_quorum::{
    KRaftVersion, ReplicaKey, Voter, VoterChange, VoterChangeError as Refused, VoterSet,
};
use ottla_types::NodeId;
use tokio::sync::oneshot;

use super::QuorumDriver;

/// A requested voter change.
#[derive(Debug)]
pub enum VoterRequest {
    /// Add a voter.
    Add {
        /// The new voter.
        voter: Voter,
        /// Respond once the change is committed rather than once it is appended to the leader's log.
        until_committed: bool,
    },
    /// Remove a voter.
    Remove(ReplicaKey),
    /// Update a voter's endpoints and supported versions.
    Describe(Voter),
    /// Upgrade the quorum to kraft.version 1.
    Upgrade {
        /// Only check whether the upgrade is possible.
        validate_only: bool,
    },
}

/// Delivers the outcome to the requester.
pub(super) type VoterChangeResponder = oneshot::Sender<Result<(), Refused>>;

/// The state of a voter change between request and outcome.
#[derive(Debug, Default)]
pub(super) struct VoterChanges {
    /// Responder of the request that is waiting for the current change.
    pending: Option<VoterChangeResponder>,
    /// Whether an accepted change has neither committed nor failed yet.
    in_progress: bool,
    /// Whether the `pending` request waits until the change is committed.
    until_committed: bool,
    /// Descriptions that voters of a static quorum have sent to this leader.
    descriptions: BTreeMap<NodeId, Voter>,
}

impl VoterChanges {
    pub(super) fn is_in_progress(&self) -> bool {
        self.in_progress
    }

    /// Starts tracking a change that the quorum has accepted; its outcome is sent to `responder`.
    fn track_change(&mut self, responder: VoterChangeResponder, until_committed: bool) {
        self.pending = Some(responder);
        self.until_committed = until_committed;
        self.in_progress = true;
    }

    /// Called when the change has been appended to this leader's log.
    pub(super) fn on_appended(&mut self) {
        if !self.until_committed
            && let Some(responder) = self.pending.take()
        {
            let _ = responder.send(Ok(()));
        }
    }

    /// Called when the change has committed or failed.
    pub(super) fn finish_change(&mut self, outcome: Result<(), Refused>) {
        match &outcome {
            Ok(()) => tracing::info!("voter change committed"),
            Err(error) => tracing::warn!(%error, "voter change failed"),
        }
        self.in_progress = false;
        if let Some(responder) = self.pending.take() {
            // The client may have disconnected.
            let _ = responder.send(outcome);
        }
    }

    /// Called when this node loses leadership; voters resend their descriptions to the next leader.
    pub(super) fn clear_descriptions(&mut self) {
        self.descriptions.clear();
    }
}

impl QuorumDriver {
    pub(super) fn handle_voter_request(
        &mut self,
        request: VoterRequest,
        responder: VoterChangeResponder,
    ) {
        let until_committed = !matches!(request, VoterRequest::Add { until_committed: false, .. });
        let outcome = match self.change_voters(request) {
            Ok(true) => {
                return self.voter_changes.track_change(responder, until_committed);
            }
            Ok(false) => Ok(()),
            Err(error) => Err(error),
        };
        let _ = responder.send(outcome);
    }

    /// Returns true if a change was started and completes later, and false if nothing needs to be written to the log.
    fn change_voters(&mut self, request: VoterRequest) -> Result<bool, Refused> {
        let is_static = self.quorum.control().kraft_version == KRaftVersion::Static;
        let change = match request {
            VoterRequest::Add { voter, .. } => VoterChange::Add(voter),
            VoterRequest::Remove(key) => VoterChange::Remove(key),
            VoterRequest::Describe(voter) => {
                let current = self.quorum.voters().get(voter.key.node);
                if !current.is_some_and(|current| current.key.matches(voter.key)) {
                    return Err(Refused::NotFound(voter.key));
                }
                if is_static {
                    self.voter_changes.descriptions.insert(voter.key.node, voter);
                    return Ok(false);
                }
                if current == Some(&voter) {
                    return Ok(false);
                }
                VoterChange::Update(voter)
            }
            VoterRequest::Upgrade { validate_only } => {
                let voters = self.static_voters_with_details()?;
                if validate_only {
                    return Ok(false);
                }
                VoterChange::Upgrade(voters)
            }
        };

        let now = self.now();
        self.quorum.change_voters(now, change)?;
        Ok(true)
    }

    /// The static voters with their directory ids, endpoints and supported versions, as a dynamic quorum needs them.
    /// Fails with `NotFound` for a voter that has not sent its description yet.
    fn static_voters_with_details(&self) -> Result<VoterSet, Refused> {
        let local = self.quorum.own_voter();
        let voter = |key: ReplicaKey| {
            let described = self.voter_changes.descriptions.get(&key.node);
            let described = Some(&local).filter(|local| local.key.node == key.node).or(described);
            described.cloned().ok_or(Refused::NotFound(key))
        };
        let voters = self.quorum.voters().keys().map(voter);
        Ok(VoterSet::new(voters.collect::<Result<Vec<_>, _>>()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_is_in_progress_until_committed() {
        let mut changes = VoterChanges::default();
        let (responder, mut outcome) = oneshot::channel();
        changes.track_change(responder, false);
        changes.on_appended();
        assert_eq!(outcome.try_recv(), Ok(Ok(())), "the client does not wait for the commit");
        assert!(changes.is_in_progress());
        changes.finish_change(Ok(()));
        assert!(!changes.is_in_progress());
    }
}
