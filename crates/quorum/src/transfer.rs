//! The transfer of a snapshot from the leader to this node.
//!
//! ```text
//!   None --offer--> Fetching --complete--> Fetched --install--> Installing --finish--> None
//! ```
//!
//! A newer offer restarts the transfer, unless a snapshot is already being installed.

use raft::eraftpb::Message;

use crate::control::ControlState;
use crate::peer::PeerSnapshot;
use crate::snapshot::SnapshotId;

#[derive(Debug, Default)]
pub(crate) struct SnapshotTransfer(TransferState);

/// The leader's snapshot offer: the raft message, and the snapshot description as received.
#[derive(Debug)]
pub(crate) struct SnapshotOffer {
    pub(crate) message: Message,
    pub(crate) snapshot: PeerSnapshot,
}

#[derive(Debug, Default)]
enum TransferState {
    #[default]
    None,
    /// The caller is fetching the snapshot.
    Fetching(SnapshotId, Box<SnapshotOffer>),
    /// The snapshot is complete on disk. Raft has not accepted it; the offer may have become stale.
    Fetched(SnapshotId, ControlState),
    /// Raft has accepted the snapshot, and this node has not replaced its log yet.
    Installing(SnapshotId, ControlState),
}

impl SnapshotTransfer {
    /// Records the leader's latest offer. Returns whether the caller must start fetching the snapshot.
    pub(crate) fn record_offer(&mut self, id: SnapshotId, offer: SnapshotOffer) -> bool {
        let already_fetching =
            matches!(&self.0, TransferState::Fetching(requested, _) if *requested == id);
        self.0 = TransferState::Fetching(id, Box::new(offer));
        !already_fetching
    }

    /// Whether a snapshot is complete on disk and can be installed.
    pub(crate) fn has_fetched(&self, id: SnapshotId) -> bool {
        matches!(&self.0, TransferState::Fetched(fetched, _) if *fetched == id)
    }

    /// Marks a snapshot as fetched; returns the leader's offer if the snapshot is the one being fetched.
    pub(crate) fn complete_fetch(
        &mut self,
        id: SnapshotId,
        control: ControlState,
    ) -> Option<SnapshotOffer> {
        match std::mem::take(&mut self.0) {
            TransferState::Fetching(requested, offer) if requested == id => {
                self.0 = TransferState::Fetched(id, control);
                Some(*offer)
            }
            TransferState::None | TransferState::Fetched(..) => {
                self.0 = TransferState::Fetched(id, control);
                None
            }
            // The leader has since offered a different snapshot.
            busy @ (TransferState::Fetching(..) | TransferState::Installing(..)) => {
                self.0 = busy;
                None
            }
        }
    }

    pub(crate) fn fail_fetch(&mut self, id: SnapshotId) {
        if matches!(&self.0, TransferState::Fetching(requested, _) if *requested == id) {
            self.0 = TransferState::None;
        }
    }

    /// Marks a snapshot as accepted by raft.
    pub(crate) fn begin_install(&mut self, id: SnapshotId) {
        match std::mem::take(&mut self.0) {
            TransferState::Fetched(fetched, control) if fetched == id => {
                self.0 = TransferState::Installing(id, control)
            }
            other => unreachable!(
                "raft accepted snapshot {id}, which was not fetched; the state is {other:?}"
            ),
        }
    }

    /// Ends the installation; returns the snapshot.
    pub(crate) fn finish_install(&mut self) -> (SnapshotId, ControlState) {
        match std::mem::take(&mut self.0) {
            TransferState::Installing(id, control) => (id, control),
            other => unreachable!("no snapshot is being installed; the state is {other:?}"),
        }
    }
}
