//! A partition that is or was a mirror, and that this broker leads in one leader epoch.

use std::sync::Arc;

use ottla_metadata::mirror::MirrorTopic;
use ottla_mirror::{AbortedRange, Copier, PartitionState, PartitionStatus};
use ottla_partitions::Partition;
use ottla_types::{LeaderEpoch, Offset, PartitionIndex};
use parking_lot::Mutex;

use crate::context::Context;

pub(crate) struct LedPartition {
    pub(crate) replica: Arc<Partition>,
    pub(crate) epoch: LeaderEpoch,
    pub(crate) topic: Arc<MirrorTopic>,
    /// Never held during I/O.
    pub(crate) copier: Arc<Mutex<Copier>>,
    /// Set once this leader has completed the promotion.
    pub(crate) promotion: Mutex<Option<PromotionResult>>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct PromotionResult {
    pub(crate) offset: Option<Offset>,
    pub(crate) aborted: Vec<AbortedRange>,
    /// Whether `offset` has been exchanged with the state store.
    pub(crate) is_stored: bool,
}

impl LedPartition {
    pub(crate) fn index(&self) -> PartitionIndex {
        self.replica.topic_partition().partition
    }

    /// Changes the copier, and logs a stop or its end.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Copier) -> T) -> T {
        let mut copier = self.copier.lock();
        let before = copier.stop().map(|it| it.reason);
        let result = change(&mut copier);

        let mirror = &self.topic.link.mirror;
        let partition = self.replica.topic_partition();
        match copier.stop() {
            Some(stop) if before != Some(stop.reason) => {
                tracing::error!(%mirror, %partition, reason = stop.detail, "stopped mirroring the partition; see `ottla mirror status`");
            }
            None if before.is_some() => {
                tracing::info!(%mirror, %partition, "resumed mirroring the partition")
            }
            _ => {}
        }
        result
    }

    /// Returns `None` if this broker is no longer the leader, or the log has failed.
    pub(crate) fn status(
        &self,
        context: &Context,
        is_mirror_paused: bool,
        source_error: Option<&str>,
    ) -> Option<PartitionStatus> {
        // Read the source's end first: the log's offsets are then at least as recent.
        let mut status = PartitionStatus::default();
        self.copier.lock().describe(&mut status, context.node.clock.wall());
        let log = self.replica.mirror_log_state(self.epoch).ok()?;

        status.topic = self.replica.topic().to_string();
        status.partition = self.index().0;
        status.leader_epoch = self.epoch.0;
        status.log_start = log.start.0;
        status.high_watermark = log.high_watermark.0;
        status.last_stable = log.last_stable.0;
        status.log_end = log.end.0;
        status.transactions.extend(
            log.open_transactions.iter().map(|(id, first)| AbortedRange::new(id.0, first.0)),
        );
        status.missing_offsets = self.missing_offsets(log.start);

        if self.topic.is_promoted() {
            self.describe_promotion(&mut status);
        } else if status.state == PartitionState::Stopped {
            status.stale_percent = None;
        } else if is_mirror_paused || self.topic.is_paused {
            status.state = PartitionState::Paused;
            status.detail = None;
        } else if let Some(obstacle) = log.obstacle {
            status.state = PartitionState::Waiting;
            status.detail = Some(obstacle.to_owned());
        } else if let Some(error) = source_error
            && status.state != PartitionState::Copying
        {
            // Without metadata, the partition's own error is outdated, or no fetcher has been started.
            status.state = PartitionState::Waiting;
            status.detail = Some(error.to_owned());
        }
        Some(status)
    }

    /// An empty log has no epoch that shows whether it was cut. If such a replica has missed a cut and is elected, it
    /// continues at its own end. Without a cut below it, a later start is this cluster's retention before a reversal.
    fn missing_offsets(&self, log_start: Offset) -> u64 {
        let mut cuts = self.topic.cuts.iter();
        let starts_after_cut = cuts.any(|it| it.applies_to(self.index()) && it.offset < log_start);

        if self.topic.is_promoted() || !starts_after_cut {
            return 0;
        }
        self.copier.lock().offsets_missing_before(log_start)
    }

    fn describe_promotion(&self, status: &mut PartitionStatus) {
        status.lag_ms = 0;
        status.stale_percent = None;

        match self.promotion.lock().clone() {
            Some(PromotionResult { offset, aborted, .. }) => {
                status.state = PartitionState::Promoted;
                status.promotion_offset = offset.map(|it| it.0);
                status.transactions = aborted;
            }
            None => {
                status.state = PartitionState::Waiting;
                status.detail = Some("completing the promotion".to_owned());
            }
        }
    }
}
