//! The status that a Raft voter publishes.

use ottla_metadata::controller::Controller;
use ottla_quorum::Quorum;

use super::{MetadataDisk, QuorumStatus};

pub(super) fn build_status(
    quorum: &Quorum,
    controller: Option<&Controller>,
    disk: &MetadataDisk,
) -> QuorumStatus {
    QuorumStatus {
        epoch: quorum.epoch(),
        leader: quorum.leader().map(|key| key.node),
        has_epoch_start: disk.image.epoch() == quorum.epoch(),
        active: controller.is_some_and(Controller::is_active),
        high_watermark: quorum.high_watermark(),
        kraft_version: quorum.control().kraft_version,
        voters: quorum.voters().clone(),
        changing_voters: false,
        is_mixed: false,
        caught_up_until: None,
        quorum: quorum.stats(),
        controller: controller.map(Controller::stats).unwrap_or_default(),
        last_timestamp: disk.last_timestamp(),
        snapshot: disk.newest_snapshot(),
        oldest_snapshot: disk.oldest_snapshot(),
        replays_mirror_feature: disk.replays_mirror_feature(),
    }
}
