//! Tracks whether a start from this directory would replay `ottla.mirror.version`. Kafka's controller exits at a feature
//! level that it does not know, even if a later record lowers it, so a snapshot must follow that record.

use ottla_metadata::ClusterImage;
use ottla_metadata::mirror::FEATURE;
use ottla_types::Offset;

use super::MetadataDisk;

/// The end offset of the last image in which the feature was enabled.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MirrorFeatureEnd(Option<Offset>);

impl MirrorFeatureEnd {
    pub(super) fn of(image: &ClusterImage) -> Self {
        Self((image.feature(FEATURE) > 0).then(|| image.end()))
    }

    /// Call it after each batch.
    pub(super) fn observe(&mut self, image: &ClusterImage) {
        self.0 = Self::of(image).0.or(self.0);
    }
}

impl MetadataDisk {
    /// Whether the newest snapshot, or the log after it, enables the feature.
    pub(in crate::quorum) fn replays_mirror_feature(&self) -> bool {
        let Some(end) = self.mirror_feature_end.0 else { return false };
        self.snapshot.is_none_or(|newest| newest.end <= end)
    }

    pub(super) fn replays_lowered_mirror_feature(&self) -> bool {
        self.replays_mirror_feature() && self.image.feature(FEATURE) == 0
    }
}
