//! Detects that a hung disk keeps this broker from applying metadata. The broker then asks to be fenced, because it
//! would serve clients with stale leaders and ACLs.

use std::time::Duration;

use ottla_partitions::ReplicaManager;
use ottla_types::{MonoTime, Offset};

use crate::quorum::QuorumHandle;

/// How far a thread that may be blocked has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Publisher(Offset),
    QuorumThread(u64),
}

#[derive(Debug, Default)]
pub(super) struct MetadataStall {
    /// Where a thread may be blocked, and since when.
    blocked: Option<(Progress, MonoTime)>,
    is_logged: bool,
}

impl MetadataStall {
    /// Returns whether the metadata has been stalled for a session timeout: either the metadata log is not written, or
    /// the publisher is blocked. A slow publisher without a hung log directory does not count.
    pub(super) fn check(&mut self, replicas: &ReplicaManager, quorum: &QuorumHandle) -> bool {
        let node = &replicas.node;
        let config = replicas.node.config.load();
        let published = *node.published.borrow();
        let has_hung_dir = replicas.directories.hung_paths().next().is_some();
        let progress = match has_hung_dir && published < quorum.status().high_watermark {
            true => Some(Progress::Publisher(published)),
            false => quorum.busy_period().map(Progress::QuorumThread),
        };
        let blocked_for = self.observe(progress, node.clock.now());
        let is_stalled = config.lifecycle.session_timeout < blocked_for;
        if is_stalled && !self.is_logged {
            tracing::error!(
                "a hung disk keeps this broker from applying cluster metadata; it stays fenced until the disk responds"
            );
        }
        self.is_logged = is_stalled;
        is_stalled
    }

    fn observe(&mut self, blocked_at: Option<Progress>, now: MonoTime) -> Duration {
        self.blocked.take_if(|(progress, _)| Some(*progress) != blocked_at);
        let Some(progress) = blocked_at else { return Duration::ZERO };
        now.since(self.blocked.get_or_insert((progress, now)).1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_or_recovery_resets_the_stall() {
        let mut stall = MetadataStall::default();
        let mut observe = |period: Option<u64>, seconds: u64| {
            stall
                .observe(period.map(Progress::QuorumThread), MonoTime::from_millis(seconds * 1000))
                .as_secs()
        };
        assert_eq!([observe(Some(5), 1), observe(Some(5), 4), observe(Some(6), 5)], [0, 3, 0]);
        assert_eq!([observe(None, 6), observe(Some(6), 7), observe(Some(6), 9)], [0, 0, 2]);
    }
}
