//! Makes a topic a mirror, cuts it and promotes it.
//!
//! Each of these changes what the topic's leaders may append, so it raises all its leader epochs to one new value in
//! the same atomic operation. A leader discards whatever it had started in an earlier epoch.

use std::collections::BTreeMap;

use ottla_types::{LeaderEpoch, PartitionIndex};

use super::configs::ConfigOrigin;
use super::mirrors::{Changes, invalid};
use super::op::ControllerOperation;
use super::request::{ApiError, Outcome};
use super::topics::TIER_SOURCE;
use crate::image::{PartitionState, TopicImage};
use crate::mirror::{
    COPIED_CONFIGS, CUT, Cut, GAP, HOLD, MirrorLink, MirrorTopic, OWN_EPOCH, PAUSED, PREFIX,
    PROMOTED, SOURCE,
};
use crate::record::Record;

/// The configs that have a meaning only until the promotion.
const MIRROR_ONLY: [&str; 3] = [HOLD, PAUSED, COPIED_CONFIGS];

impl ControllerOperation<'_> {
    /// Checks the mirror configs among a topic's `changes`, and adds those that follow from them. Returns the partition
    /// records that must follow the config records.
    pub(super) fn expand_mirror_changes(
        &self,
        name: &str,
        changes: &mut Changes,
        origin: ConfigOrigin,
    ) -> Result<Vec<Record>, ApiError> {
        if !changes.iter().any(|(name, _)| name.starts_with(PREFIX)) {
            return Ok(Vec::new());
        }

        let mut requested: BTreeMap<_, _> = std::mem::take(changes).into_iter().collect();
        let current = match origin {
            ConfigOrigin::Creation => None,
            ConfigOrigin::Alteration { .. } => self.image.mirror_topic(name),
        };
        self.check_mirror_request(name, &requested, current.as_ref(), origin)?;

        let changes_epoch = requested.contains_key(SOURCE) || requested.contains_key(CUT);
        let topic = match self.image.topic(name) {
            Some(topic) if changes_epoch && origin != ConfigOrigin::Creation => topic,
            _ => {
                changes.extend(requested);
                return Ok(Vec::new());
            }
        };
        let epochs = topic.partitions.values().map(|state| state.leader_epoch);
        let epoch = epochs.max().unwrap_or_default().next();

        if let Some(Some(text)) = requested.get_mut(CUT) {
            *text = merge_cuts(topic, current.as_ref(), text, epoch)?;
        }

        match (requested.get(SOURCE), current) {
            (Some(None), Some(MirrorTopic { link, .. })) => {
                let promoted = MirrorLink { time: self.wall_time, ..link };
                requested.insert(PROMOTED.to_owned(), Some(promoted.to_string()));
                requested.insert(OWN_EPOCH.to_owned(), Some(epoch.to_string()));
                requested.extend(MIRROR_ONLY.map(|name| (name.to_owned(), None)));
            }
            (Some(Some(_)), current) => {
                requested.extend([PROMOTED, OWN_EPOCH, GAP].map(|name| (name.to_owned(), None)));

                if let Some(promoted) = current.filter(|it| it.is_promoted() && !it.cuts.is_empty())
                {
                    requested
                        .entry(CUT.to_owned())
                        .or_insert_with(|| pending_cuts(topic, &promoted));
                }
            }
            _ => {}
        }

        changes.extend(requested);
        Ok(self.raise_leader_epochs(topic, epoch))
    }

    fn check_mirror_request(
        &self,
        name: &str,
        requested: &BTreeMap<String, Option<String>>,
        current: Option<&MirrorTopic>,
        origin: ConfigOrigin,
    ) -> Outcome {
        let sets = |key: &str| requested.get(key).is_some_and(Option::is_some);

        if let Some(key) = [PROMOTED, OWN_EPOCH].into_iter().find(|it| requested.contains_key(*it))
        {
            return Err(invalid(format!(
                "{key} is set by the controller when a mirror is promoted."
            )));
        }
        if requested.get(CUT) == Some(&None) || (sets(CUT) && origin == ConfigOrigin::Creation) {
            return Err(invalid(format!("{CUT} can only be added to, on an existing topic.")));
        }

        let is_mirror = match requested.get(SOURCE) {
            Some(source) => source.is_some(),
            None => current.is_some_and(|it| !it.is_promoted()),
        };
        let mut mirror_only = MIRROR_ONLY.into_iter().chain([CUT]);
        if let Some(key) = mirror_only.find(|key| sets(key) && !is_mirror) {
            return Err(invalid(format!("{key} can be set only while the topic is a mirror.")));
        }
        if sets(GAP) && requested.get(SOURCE) != Some(&None) {
            return Err(invalid(format!(
                "{GAP} can be set only together with the removal of {SOURCE}."
            )));
        }

        match requested.get(SOURCE) {
            Some(Some(text)) => self.check_mirror_link(name, text, origin),
            _ => Ok(()),
        }
    }

    fn check_mirror_link(&self, name: &str, text: &str, origin: ConfigOrigin) -> Outcome {
        let Some(MirrorLink { mirror, .. }) = MirrorLink::parse(text) else {
            return Err(invalid(format!("{SOURCE} must have the form MIRROR:TOPIC_ID:TIME.")));
        };
        if name.starts_with("__") {
            return Err(invalid(format!("The internal topic {name} cannot be a mirror.")));
        }
        if self.mirror_setting(&mirror, "source").is_none() {
            return Err(invalid(format!("Mirror {mirror} does not exist.")));
        }

        // A promotion closes the mirror first, so that it misses no topic that is being created.
        let is_closed = self.mirror_setting(&mirror, "closed");
        if origin == ConfigOrigin::Creation
            && is_closed.is_some_and(|it| it.eq_ignore_ascii_case("true"))
        {
            return Err(invalid(format!("Mirror {mirror} takes no new topics.")));
        }
        Ok(())
    }

    /// A PartitionChangeRecord can only add 1 to the epoch, so this writes whole partitions.
    fn raise_leader_epochs(&self, topic: &TopicImage, epoch: LeaderEpoch) -> Vec<Record> {
        let to_record = |index: PartitionIndex, state: &PartitionState| {
            let partition_epoch = state.partition_epoch.next();
            let state = PartitionState { leader_epoch: epoch, partition_epoch, ..state.clone() };
            state.to_record(topic.id, index, self.version, self.image.elr_enabled())
        };
        topic.partitions.iter().map(|(index, state)| to_record(*index, state)).collect()
    }
}

/// Rejects the configs under which another component would write to a mirror.
pub(super) fn check_mirror_topic_configs(configs: &BTreeMap<String, String>) -> Outcome {
    if configs.contains_key(SOURCE) && configs.contains_key(TIER_SOURCE) {
        return Err(invalid(format!("A topic cannot have both {SOURCE} and {TIER_SOURCE}.")));
    }
    Ok(())
}

/// The cuts that stay when a promoted topic becomes a mirror again. Its log may now start after its source's, which
/// would look like a missed cut.
fn pending_cuts(topic: &TopicImage, promoted: &MirrorTopic) -> Option<String> {
    let pending = promoted.cuts.iter().filter(|cut| !is_in_sync(topic, cut));
    let text = Vec::from_iter(pending.map(Cut::to_string)).join(",");
    (!text.is_empty()).then_some(text)
}

/// Whether all replicas of the cut's partitions are in the ISR.
fn is_in_sync(topic: &TopicImage, cut: &Cut) -> bool {
    let mut partitions = topic.partitions.iter().filter(|(index, _)| cut.applies_to(**index));
    partitions.all(|(_, state)| state.isr.len() == state.replicas.len())
}

/// The stored list of cuts after a request. An earlier cut is dropped once a new one replaces it and every replica is
/// in sync; otherwise a replica may still need it.
fn merge_cuts(
    topic: &TopicImage,
    current: Option<&MirrorTopic>,
    requested: &str,
    epoch: LeaderEpoch,
) -> Result<String, ApiError> {
    let exists = |cut: &Cut| cut.partition.is_none_or(|it| topic.partitions.contains_key(&it));
    let Some(new) = Cut::parse_list(requested, Some(epoch)).filter(|all| all.iter().all(exists))
    else {
        return Err(invalid(format!(
            "{CUT} must be a list of PARTITION:OFFSET for existing partitions."
        )));
    };

    let is_replaced = |old: &Cut| {
        let covers = |new: &&Cut| new.partition.is_none() || new.partition == old.partition;
        new.iter()
            .find(covers)
            .is_some_and(|new| new.offset <= old.offset || is_in_sync(topic, old))
    };

    let kept = current.iter().flat_map(|it| &it.cuts).filter(|old| !is_replaced(old));
    Ok(Vec::from_iter(kept.chain(&new).map(Cut::to_string)).join(","))
}
