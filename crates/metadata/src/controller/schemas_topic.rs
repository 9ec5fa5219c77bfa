//! Protects `_schemas` while the cluster's own schema registry manages it.
//!
//! If the topic lost records, their schema ids would be assigned again, and old records would decode with the wrong
//! schema.

use std::collections::BTreeMap;

use ottla_types::ErrorCode;

use super::op::ControllerOperation;
use super::request::{ApiError, Outcome};
use crate::image::{ConfigKind, ConfigResource};

const SCHEMAS_TOPIC: &str = "_schemas";
const MANAGED: &str = "ottla.schema.registry.managed";
const RESTORING: &str = "ottla.schema.registry.restoring";
/// The registry's own records have no schema ids.
const VALIDATION_SWITCHES: [&str; 4] = [
    "confluent.key.schema.validation",
    "confluent.value.schema.validation",
    "redpanda.key.schema.id.validation",
    "redpanda.value.schema.id.validation",
];

impl ControllerOperation<'_> {
    pub(super) fn is_managed_schemas_topic(&self, topic: &str) -> bool {
        topic == SCHEMAS_TOPIC
            && self
                .image
                .config(&ConfigResource::topic(topic))
                .is_some_and(|it| is_true(it, MANAGED))
    }

    /// Rejects an operation on the managed topic. `operation` completes the sentence "... cannot".
    pub(super) fn protect_schemas_topic(&self, topic: &str, operation: &str) -> Outcome {
        if !self.is_managed_schemas_topic(topic) {
            return Ok(());
        }

        let text = format!(
            "{SCHEMAS_TOPIC} cannot {operation} while the schema registry manages it. Run `ottla schema hand-back` \
             first; if schemas are lost, their ids will be assigned to other schemas."
        );
        Err(ApiError::new(ErrorCode::PolicyViolation, text))
    }

    /// Tools that replace all configs of a topic omit those that they do not know.
    pub(super) fn check_schemas_topic_replacement(
        &self,
        resource: &ConfigResource,
        changes: &[(String, Option<String>)],
    ) -> Outcome {
        let is_omitted = changes.iter().any(|(name, value)| name == MANAGED && value.is_none());
        if resource.kind == ConfigKind::Topic && is_omitted {
            let operation = format!("have its configs replaced without {MANAGED}");
            return self.protect_schemas_topic(&resource.name, &operation);
        }
        Ok(())
    }

    /// Checks the configs that a resource is about to get.
    pub(super) fn check_schemas_topic_configs(
        &self,
        resource: &ConfigResource,
        configs: &BTreeMap<String, String>,
    ) -> Outcome {
        if resource.kind != ConfigKind::Topic || !is_true(configs, MANAGED) {
            return Ok(());
        }

        let policy = configs.get("cleanup.policy").map(|text| text.trim());
        let requirement = if resource.name != SCHEMAS_TOPIC {
            format!("the topic {SCHEMAS_TOPIC}")
        } else if is_true(configs, RESTORING) {
            format!(
                "a complete topic, but `ottla tier restore` has not finished ({RESTORING}); repeat that command"
            )
        } else if configs.contains_key(crate::mirror::SOURCE) {
            "a topic that is not a mirror; promote it first, or run `ottla schema hand-back` before it becomes one".to_owned()
        } else if policy != Some("compact") {
            "cleanup.policy=compact".to_owned()
        } else if is_true(configs, "unclean.leader.election.enable") {
            "unclean.leader.election.enable=false".to_owned()
        } else if let Some(name) = VALIDATION_SWITCHES.iter().find(|it| is_true(configs, it)) {
            format!("{name}=false")
        } else {
            let partitions = self.image.topic(SCHEMAS_TOPIC).map_or(1, |it| it.partitions.len());
            return check_schemas_partitions(configs, partitions);
        };
        Err(ApiError::new(ErrorCode::InvalidConfig, format!("{MANAGED} requires {requirement}.")))
    }
}

/// Checks the number of partitions of a topic with these configs.
pub(super) fn check_schemas_partitions(
    configs: &BTreeMap<String, String>,
    partitions: usize,
) -> Outcome {
    if partitions > 1 && is_true(configs, MANAGED) {
        let text = format!("{MANAGED} requires a topic with one partition.");
        return Err(ApiError::new(ErrorCode::InvalidConfig, text));
    }
    Ok(())
}

fn is_true(configs: &BTreeMap<String, String>, name: &str) -> bool {
    configs.get(name).is_some_and(|text| text.trim().eq_ignore_ascii_case("true"))
}
