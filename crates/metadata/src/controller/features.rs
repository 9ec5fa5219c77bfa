//! Finalizing feature levels (KIP-584, KIP-1022).
//!
//! Source: Kafka's `FeatureControlManager`. `kraft.version` is written by the quorum, not here.

use std::collections::BTreeMap;

use ottla_types::{ErrorCode, NodeId};

use super::op::ControllerOperation;
use super::request::{ApiError, Outcome, Response, UpdateFeatures};
use crate::features::{Feature, METADATA_VERSION, MetadataVersion, VersionRange};
use crate::generated::FeatureLevelRecord;
use crate::mirror;

/// The upgrade type codes in UpdateFeatures requests.
const UPGRADE: i8 = 1;
const SAFE_DOWNGRADE: i8 = 2;
const UNSAFE_DOWNGRADE: i8 = 3;

impl ControllerOperation<'_> {
    /// UpdateFeatures: applies all updates or none.
    pub(super) fn update_features(
        &mut self,
        request: &UpdateFeatures,
    ) -> Result<Response, ApiError> {
        // If a feature occurs twice, the last update is used, as in Kafka, which puts them into a map.
        let updates: BTreeMap<&str, (i16, i8)> = request
            .updates
            .iter()
            .map(|(name, level, upgrade_type)| (name.as_str(), (*level, *upgrade_type)))
            .collect();
        let mut proposed: BTreeMap<String, i16> =
            self.image.features().iter().map(|(name, level)| (name.clone(), *level)).collect();
        proposed.extend(updates.iter().map(|(name, (level, _))| ((*name).to_owned(), *level)));

        for (name, (level, upgrade_type)) in &updates {
            if let Err(mut error) = self.check_update(name, *level, *upgrade_type, &proposed) {
                let reason = error.message.unwrap_or_default();
                error.message = Some(format!(
                    "The update failed for all features since the following feature had an \
                     error: {reason}"
                ));
                return Ok(Response::FeaturesUpdated(Err(error)));
            }
        }

        if !request.validate_only {
            let elr = Feature::EligibleLeaderReplicas.name();
            let new_elr_level = updates.get(elr).map(|(level, _)| *level);
            match new_elr_level {
                Some(0) => self.move_elrs_to_isrs(),
                Some(_) => self.set_elr_required_configs(),
                None => {}
            }

            if updates.get(mirror::FEATURE).is_some_and(|(level, _)| *level == 0) {
                self.remove_mirror_configs();
            }

            // `kraft.version` has no feature record: the quorum stores it.
            for (name, (level, _)) in updates {
                if name != Feature::Kraft.name() {
                    self.push_v0(FeatureLevelRecord { name: name.into(), feature_level: level });
                }
            }
        }

        Ok(Response::FeaturesUpdated(Ok(())))
    }

    /// Validates one update. `proposed` has the levels that all features would have after the request.
    fn check_update(
        &self,
        name: &str,
        level: i16,
        upgrade_type: i8,
        proposed: &BTreeMap<String, i16>,
    ) -> Outcome {
        let invalid = |reason: &str| {
            let text = format!("Invalid update version {level} for feature {name}. {reason}");
            Err(ApiError::new(ErrorCode::InvalidUpdateVersion, text))
        };

        if ![UPGRADE, SAFE_DOWNGRADE, UNSAFE_DOWNGRADE].contains(&upgrade_type) {
            return invalid("The controller does not support the given upgrade type.");
        }

        let is_kraft = name == Feature::Kraft.name();
        let current = if is_kraft { self.kraft_version } else { self.image.feature(name) };
        if level < 0 {
            return invalid("A feature version cannot be less than 0.");
        }
        if let Some(reason) = self.unsupported_reason(name, level) {
            return invalid(&reason);
        }
        if level < current && upgrade_type == UPGRADE {
            return invalid(
                "Can't downgrade the version of this feature without setting the upgrade type to \
                 either safe or unsafe downgrade.",
            );
        }
        if level > current && upgrade_type != UPGRADE {
            return invalid("Can't downgrade to a newer version.");
        }

        if name == METADATA_VERSION {
            return self.check_metadata_version(level, upgrade_type);
        }
        if is_kraft {
            if level < current {
                return invalid("Can't downgrade the version of this feature.");
            }
            // The caller passes an upgrade to the quorum, which applies it.
            return Ok(());
        }

        if name == mirror::FEATURE {
            return self.mirror_level_obstacle(level).map_or(Ok(()), |reason| invalid(&reason));
        }

        let Some(feature) = Feature::from_name(name) else {
            return invalid(&format!("Feature {name} not found."));
        };
        feature.check(level, proposed).or_else(|reason| invalid(&reason.to_string()))
    }

    fn check_metadata_version(&self, level: i16, upgrade_type: i8) -> Outcome {
        let reject = |text| Err(ApiError::new(ErrorCode::InvalidUpdateVersion, text));
        let Some(target) = MetadataVersion::from_level(level) else {
            return reject(format!(
                "Invalid metadata.version {level}. Valid versions are from {} to {}.",
                MetadataVersion::MINIMUM.level(),
                MetadataVersion::MAXIMUM.level()
            ));
        };
        if target < self.version && self.version.formats_differ(target) {
            let reason = if upgrade_type == UNSAFE_DOWNGRADE {
                "Unsafe metadata downgrade is not supported in this version."
            } else {
                "Refusing to perform the requested downgrade because it might delete metadata \
                 information."
            };
            return reject(format!(
                "Unsupported metadata.version downgrade from {} to {level}. {reason}",
                self.version.level()
            ));
        }
        Ok(())
    }

    /// The reason why some node does not support this level; `None` if all nodes do.
    pub(super) fn unsupported_reason(&self, name: &str, level: i16) -> Option<String> {
        let check = |node_name: String, features: &BTreeMap<String, VersionRange>| {
            let range = features.get(name).copied().unwrap_or(VersionRange::DISABLED);
            match (range.contains(level), range.max) {
                (true, _) => None,
                (false, 0) => Some(format!("{node_name} does not support this feature.")),
                (false, _) => Some(format!("{node_name} only supports versions {range}")),
            }
        };

        let local_id = self.config.node_id;
        let local = check(format!("Local controller {local_id}"), &self.config.features);
        let brokers = self.image.brokers().values();
        let controllers = self.image.controllers().values().filter(|c| c.id != local_id);
        local
            .or_else(|| {
                brokers
                    .map(|b| check(format!("Broker {}", b.id), &b.features))
                    .find_map(|reason| reason)
            })
            .or_else(|| {
                controllers
                    .map(|c| check(format!("Controller {}", c.id), &c.features))
                    .find_map(|reason| reason)
            })
            .or_else(|| self.unregistered_voter_reason())
    }

    /// Returns an error message if a voter of a static quorum has not registered, so that its supported features are
    /// unknown. The check is skipped before 3.7-IV0, when controllers could not register.
    fn unregistered_voter_reason(&self) -> Option<String> {
        if !self.version.supports_controller_registration() || self.kraft_version > 0 {
            return None;
        }
        let is_registered =
            |id: &NodeId| *id == self.config.node_id || self.image.controllers().contains_key(id);
        let unknown = self.static_voters.iter().find(|id| !is_registered(id))?;
        Some(format!("controller {unknown} has not registered, and may not support this feature"))
    }
}
