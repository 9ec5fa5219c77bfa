//! Protects a broker's data when it first meets a quorum that was recovered, possibly from older metadata than its own.

use ottla_metadata::ClusterImage;
use ottla_node_context::BrokerPhase;
use ottla_quorum::{MetadataFetchResponse, SnapshotId, is_recovery_between};
use ottla_types::Offset;

use super::{ObserverArgs, exit_on_error};

impl ObserverArgs {
    /// Checks that the leader does not come from another recovery than the local metadata. Their logs have the same
    /// epochs. An error is the reason why the node must stop.
    pub(super) fn check_same_recovery(
        &self,
        response: &MetadataFetchResponse,
    ) -> Result<(), &'static str> {
        let local = SnapshotId { end: self.disk.image.end(), epoch: self.disk.image.epoch() };
        let leader = response.high_watermark.map(|end| SnapshotId { end, epoch: response.epoch });
        if leader.is_some_and(|leader| leader.is_on_other_branch(local)) {
            return Err(
                "the metadata quorum was recovered twice, and this broker has followed the other recovery; return to \
                 that controller, or stop the current one and run `ottla quorum recover` on it once more",
            );
        }

        Ok(())
    }

    /// Backs up the local metadata if the snapshot `id` is from a recovered quorum. Call it before the download, because
    /// a restart installs any complete snapshot. An error is the reason why the node must stop instead.
    pub(super) fn prepare_for_snapshot(&self, id: SnapshotId) -> Result<(), &'static str> {
        let image = &self.disk.image;
        if image.end() == Offset::ZERO || !is_recovery_between(image.epoch(), id.epoch) {
            return Ok(());
        }
        // A running broker deletes the partitions that leave the metadata; a starting one only renames them.
        if image.is_registered(self.node.id(), self.node.identity.incarnation)
            || self.node.phase() == Some(BrokerPhase::Unregistered)
        {
            return Err(
                "the metadata quorum was recovered while this broker was running; start the broker again",
            );
        }
        let saved = self.disk.back_up(&self.control, self.node.clock.wall()).map(|backup| {
            tracing::warn!(backup = %backup.display(), "the metadata quorum was recovered; replacing this broker's metadata");
        });
        exit_on_error("backing up the metadata", saved);
        Ok(())
    }

    /// Logs the topics and configs of `previous` that differ in a recovered quorum's snapshot, once it is installed.
    pub(super) fn log_changes_since_recovery(&self, previous: &ClusterImage) {
        let image = &self.disk.image;
        if !is_recovery_between(previous.epoch(), image.epoch()) {
            return;
        }
        for topic in previous.topics().values().filter(|it| image.topic_by_id(it.id).is_none()) {
            tracing::warn!(topic = %topic.name, "the recovered metadata lacks a topic; its records stay in -stray directories");
        }
        for resource in
            previous.configs().keys().filter(|it| previous.config(it) != image.config(it))
        {
            tracing::warn!(kind = ?resource.kind, name = resource.name.as_str(), "the recovered metadata has different configs");
        }
    }
}
