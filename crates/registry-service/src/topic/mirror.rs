//! A `_schemas` that mirrors another cluster's. The registry only reads it until the promotion, and takes it over with
//! its first write after that.

use ottla_config::MirrorConfig;
use ottla_metadata::{ClusterImage, ConfigResource};
use ottla_registry::{Record, TOPIC};

use super::Snapshot;

/// The source may have assigned ids that were never copied, and mirrored records may use them.
const RESERVED_IDS: i32 = 10_000;

/// The mirror that copies the topic, or will create it once the source has it.
pub(crate) fn owning_mirror(image: &ClusterImage) -> Option<String> {
    if image.topic(TOPIC).is_some() {
        return image.mirror_topic(TOPIC).filter(|it| !it.is_promoted()).map(|it| it.link.mirror);
    }

    let mirrors = MirrorConfig::read_all(image.config(&ConfigResource::every_broker())?);
    let mut mirrors = mirrors.into_values().flatten();
    mirrors.find(|it| !it.is_closed && it.matches_topic(TOPIC)).map(|it| it.name)
}

/// Why a mirror keeps the registry from writing.
pub(crate) fn mirror_obstacle(image: &ClusterImage) -> Option<String> {
    let mirror = owning_mirror(image)?;

    Some(if image.topic(TOPIC).is_some() {
        format!("{TOPIC} is a mirror until `ottla mirror promote {mirror}`")
    } else {
        format!(
            "mirror {mirror} selects {TOPIC}; unless that is intended, run `ottla mirror alter {mirror} --exclude {TOPIC}`"
        )
    })
}

impl Snapshot {
    /// Whether the topic has been promoted, and has only the source's records.
    pub(crate) fn is_unwritten_since_promotion(&self, image: &ClusterImage) -> bool {
        let own_epoch = image.mirror_topic(TOPIC).and_then(|it| it.own_epoch);
        self.is_loaded && own_epoch.is_some_and(|own| self.last_record_epoch < Some(own))
    }

    /// The record that must be the first one after a promotion.
    pub(crate) fn promotion_record(&self, image: &ClusterImage) -> Option<Record> {
        self.is_unwritten_since_promotion(image).then(|| self.state.reserve_ids(RESERVED_IDS))
    }
}
