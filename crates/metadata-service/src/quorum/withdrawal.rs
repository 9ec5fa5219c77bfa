//! Makes a voter's directory safe for Kafka at a clean shutdown.
//!
//! A follower moves a batch to the metadata log only once it learns of the commit, and Kafka does not read the write-ahead
//! log. So a stopping follower acknowledges nothing more, and waits until its metadata log has what it has acknowledged.

use ottla_types::Offset;
use tokio::sync::oneshot;

use super::QuorumDriver;

#[derive(Default)]
pub(super) struct Withdrawal {
    /// Whether this node has been the active controller since it last followed another. No leader has then counted its
    /// uncommitted batches.
    pub(super) has_led_last: bool,
    /// The end of the raft log when this node stopped sending messages.
    muted_at: Option<Offset>,
    waiter: Option<oneshot::Sender<()>>,
}

impl Withdrawal {
    pub(super) fn is_muted(&self) -> bool {
        self.muted_at.is_some()
    }
}

impl QuorumDriver {
    pub(super) fn withdraw(&mut self, waiter: oneshot::Sender<()>) {
        self.drain_outputs();

        // The followers of a leader still need to learn of its last commit.
        if !self.withdrawal.has_led_last {
            self.withdrawal.muted_at = Some(self.quorum.appended_end());
            self.withdrawal.waiter = Some(waiter);
        }
    }

    pub(super) fn poll_withdrawal(&mut self) {
        if self.withdrawal.is_muted()
            && (self.quorum.leader().is_none() || !self.needs_write_ahead_log())
        {
            self.withdrawal.waiter = None;
        }
    }

    /// Whether a leader may have counted this voter for a batch that its metadata log lacks.
    pub(super) fn needs_write_ahead_log(&self) -> bool {
        let appended = self.quorum.appended_end();
        let acknowledged = self.withdrawal.muted_at.unwrap_or(appended).min(appended);

        self.quorum.voters().is_voter(self.config.own)
            && !self.withdrawal.has_led_last
            && self.disk.image.end() < acknowledged
    }
}
