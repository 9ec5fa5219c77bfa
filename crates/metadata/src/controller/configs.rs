//! Dynamic configs: topic, per-broker, cluster-wide default, group and client metrics configs.
//!
//! Source: Kafka's `ConfigurationControlManager` and `ControllerConfigurationValidator`. [`super::ConfigRules`] defines
//! which values are valid.

use std::collections::{BTreeMap, BTreeSet};

use ottla_types::{ErrorCode, NodeId, TopicName};

use super::broker_modes;
use super::mirror_topics::check_mirror_topic_configs;
use super::op::ControllerOperation;
use super::request::{AlterConfigs, ApiError, ConfigOp, Outcome, ReplaceConfigs, Response};
use super::topics::TIER_SOURCE;
use crate::generated::{ClearElrRecord, ConfigRecord, MetadataRecord};
use crate::image::{ConfigKind, ConfigResource};
use crate::record::Record;

const MIN_ISR: &str = "min.insync.replicas";
const CORDONED: &str = "cordoned.log.dirs";
const VALUE_LEN_MAX: usize = 32_767;

/// The kind of request that changes a resource's configs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ConfigOrigin {
    /// The same operation creates the resource.
    Creation,
    /// The resource must exist. `forwarded` is true if the request came through a broker.
    Alteration { forwarded: bool },
}

impl ControllerOperation<'_> {
    /// IncrementalAlterConfigs.
    pub(super) fn alter_configs(&mut self, request: &AlterConfigs) -> Result<Response, ApiError> {
        let names = request.resources.iter().map(|(resource, _)| resource);
        let duplicates = find_duplicates(names);
        let mut results: Vec<(ConfigResource, Outcome)> = Vec::new();
        let mut all = Vec::new();
        for (resource, ops) in &request.resources {
            if duplicates.contains(resource) {
                add_duplicate_error(resource, &mut results);
                continue;
            }
            let origin = ConfigOrigin::Alteration { forwarded: request.forwarded };
            let records = self.incremental_alter_records(resource, ops, origin);
            let records = records.map(|records| all.extend(records));
            results.push((resource.clone(), records));
        }
        self.push_configs(all, request.validate_only);
        Ok(Response::ConfigsAltered(results))
    }

    /// AlterConfigs: configs that are not in the request are removed.
    pub(super) fn replace_configs(
        &mut self,
        request: &ReplaceConfigs,
    ) -> Result<Response, ApiError> {
        let names = request.resources.iter().map(|(resource, _)| resource);
        let duplicates = find_duplicates(names);
        let origin = ConfigOrigin::Alteration { forwarded: request.forwarded };

        let mut results: Vec<(ConfigResource, Outcome)> = Vec::new();
        let mut records = Vec::new();
        for (resource, configs) in &request.resources {
            if duplicates.contains(resource) {
                add_duplicate_error(resource, &mut results);
                continue;
            }

            let mut changes = self.replacement_changes(resource, configs);
            let outcome = self
                .keep_mirror_configs(resource, &mut changes)
                .and_then(|()| self.check_schemas_topic_replacement(resource, &changes))
                .and_then(|()| self.check_config(resource, &changes, origin));
            if outcome.is_ok() {
                records.extend(config_records(resource, &changes));
            }
            results.push((resource.clone(), outcome));
        }

        self.push_configs(records, request.validate_only);
        Ok(Response::ConfigsAltered(results))
    }

    /// The changes that leave the resource with exactly `configs`. A value of `None` removes a config.
    fn replacement_changes(
        &self,
        resource: &ConfigResource,
        configs: &[(String, Option<String>)],
    ) -> Vec<(String, Option<String>)> {
        let current = self.image.config(resource).cloned().unwrap_or_default();
        let mut changes = Vec::new();
        for (name, value) in configs {
            if writes_unchanged_values(resource) || current.get(name) != value.as_ref() {
                changes.push((name.clone(), value.clone()));
            }
        }

        let requested: BTreeSet<&String> = configs.iter().map(|(name, _)| name).collect();
        let removed = current.keys().filter(|name| !requested.contains(name));
        changes.extend(removed.map(|name| (name.clone(), None)));
        changes
    }

    fn push_configs(&mut self, records: Vec<Record>, validate_only: bool) {
        if validate_only {
            return;
        }
        self.enable_mirroring_for(&records);

        let cleared = self.build_clear_elr_records(&records);
        for record in records {
            self.push(record);
        }
        self.clear_elrs_of_online_partitions(cleared);
    }

    /// Builds a ClearElrRecord for each record that changes min.insync.replicas, on which ELRs depend (KIP-966).
    fn build_clear_elr_records(&self, records: &[Record]) -> Vec<Record> {
        if !self.image.elr_enabled() {
            return Vec::new();
        }
        let changes = records.iter().filter_map(|record| match record.message() {
            MetadataRecord::Config(config) if config.name == MIN_ISR => Some(config),
            _ => None,
        });
        changes
            .map(|config| {
                let is_topic = config.resource_type == ConfigKind::Topic.code();
                let topic_name =
                    if is_topic { config.resource_name.clone() } else { Default::default() };
                Record::new(ClearElrRecord { topic_name })
            })
            .collect()
    }

    /// Builds the records that alter the configs of one resource.
    pub(super) fn incremental_alter_records(
        &self,
        resource: &ConfigResource,
        ops: &[(String, ConfigOp)],
        origin: ConfigOrigin,
    ) -> Result<Vec<Record>, ApiError> {
        let current = self.image.config(resource).cloned().unwrap_or_default();
        let mut changes = Vec::new();

        // If a name occurs twice, the last operation is used, as in Kafka, which puts them into a map.
        let ops: BTreeMap<&String, &ConfigOp> = ops.iter().map(|(name, op)| (name, op)).collect();
        for (name, op) in ops {
            let old = current.get(name).cloned();
            let new = match op {
                ConfigOp::Set(value) => value.clone(),
                ConfigOp::Delete => None,
                ConfigOp::Append(value) | ConfigOp::Subtract(value) => {
                    let appends = matches!(op, ConfigOp::Append(_));
                    let value = value.as_deref().unwrap_or_default();
                    Some(self.append_or_subtract_list(
                        resource,
                        name,
                        old.as_deref(),
                        value,
                        appends,
                    )?)
                }
            };
            if old != new || writes_unchanged_values(resource) {
                changes.push((name.clone(), new));
            }
        }

        let mut partitions = Vec::new();
        match resource.kind {
            ConfigKind::Topic => {
                partitions = self.expand_mirror_changes(&resource.name, &mut changes, origin)?
            }
            ConfigKind::Broker => self.check_mirror_definitions(resource, &changes)?,
            _ => {}
        }

        self.check_config(resource, &changes, origin)?;
        let mut records = config_records(resource, &changes);
        records.extend(partitions);
        if origin == ConfigOrigin::Creation {
            records.extend(self.build_clear_elr_records(&records));
        }
        Ok(records)
    }

    fn append_or_subtract_list(
        &self,
        resource: &ConfigResource,
        name: &str,
        old: Option<&str>,
        value: &str,
        appends: bool,
    ) -> Result<String, ApiError> {
        if !self.rules.is_list(resource.kind, name) {
            let op = if appends { "APPEND" } else { "SUBTRACT" };
            let text = format!("Can't {op} to key {name} because its type is not LIST.");
            return Err(ApiError::new(ErrorCode::InvalidConfig, text));
        }

        let old = old.map(ToOwned::to_owned);
        let old = old.or_else(|| self.rules.default_value(resource.kind, name));
        let old = old.unwrap_or_default();
        let mut parts: Vec<&str> = old.split(',').filter(|part| !part.is_empty()).collect();

        for part in value.split(',') {
            let at = parts.iter().position(|item| *item == part);
            match (at, appends) {
                (None, true) => parts.push(part),
                (Some(at), false) => {
                    parts.remove(at);
                }
                _ => {}
            }
        }

        Ok(parts.join(","))
    }

    /// Validates each change, and then the configs that result from all of them.
    fn check_config(
        &self,
        resource: &ConfigResource,
        changes: &[(String, Option<String>)],
        origin: ConfigOrigin,
    ) -> Outcome {
        let invalid = |text: String| ApiError::new(ErrorCode::InvalidConfig, text);
        let newly_created = origin == ConfigOrigin::Creation;

        let old = self.image.config(resource).cloned().unwrap_or_default();
        let mut merged: BTreeMap<String, String> = (*old).clone();
        for (name, value) in changes {
            if let Some(text) =
                self.disallowed_reason(resource, name, value.as_deref(), &old, origin)
            {
                return Err(invalid(text));
            }

            let sets_new_value = value.is_some() && value.as_ref() != old.get(name);
            if name == TIER_SOURCE && sets_new_value && !newly_created {
                return Err(invalid(format!(
                    "{TIER_SOURCE} can be set only when a topic is created."
                )));
            }

            match value {
                None => {
                    merged.remove(name);
                }
                Some(value) if value.encode_utf16().count() > VALUE_LEN_MAX => {
                    return Err(invalid(format!(
                        "The configuration value cannot be added because it exceeds the maximum \
                         value size of {VALUE_LEN_MAX} bytes."
                    )));
                }
                Some(value) => {
                    merged.insert(name.clone(), value.clone());
                }
            }
        }

        check_name(resource)?;
        if let Err(mut error) = self.rules.validate(resource, &merged, &old) {
            // Reject invalid broker configs with INVALID_REQUEST, as Kafka does: it validates them on the broker, not
            // on the controller (KAFKA-13609).
            if resource.kind == ConfigKind::Broker {
                error.code = ErrorCode::InvalidRequest;
            }
            return Err(error);
        }

        self.check_schemas_topic_configs(resource, &merged)?;
        check_mirror_topic_configs(&merged)?;
        if newly_created { Ok(()) } else { self.check_resource_exists(resource) }
    }

    /// Returns the reason to reject a change to a broker config that the controller acts on; `None` if it is allowed.
    fn disallowed_reason(
        &self,
        resource: &ConfigResource,
        name: &str,
        value: Option<&str>,
        old: &BTreeMap<String, String>,
        origin: ConfigOrigin,
    ) -> Option<String> {
        if resource.kind != ConfigKind::Broker {
            return None;
        }

        if let Some(reason) = value.and_then(|it| broker_modes::invalid_reason(resource, name, it))
        {
            return Some(reason);
        }

        let elr = self.image.elr_enabled();
        if name == MIN_ISR && elr && !resource.name.is_empty() {
            return Some(format!("Broker-level {MIN_ISR} cannot be altered while ELR is enabled."));
        }
        if name == MIN_ISR && elr && value.is_none() {
            let text = format!("Cluster-level {MIN_ISR} cannot be removed while ELR is enabled.");
            return Some(text);
        }

        if name != CORDONED {
            return None;
        }
        if !self.version.supports_cordoned_directories() {
            return Some(format!(
                "The {CORDONED} configuration value cannot be set because it requires \
                 metadata.version >= 4.3-IV0"
            ));
        }

        let requested = value?.trim();
        let is_sent_to_controller = origin == ConfigOrigin::Alteration { forwarded: false };
        if requested.is_empty() || !is_sent_to_controller {
            return None;
        }

        // A request that bypasses the broker may only uncordon directories.
        let current = old.get(CORDONED).map_or("", String::as_str).trim();
        let current: Vec<&str> = current.split(',').map(str::trim).collect();
        if requested.split(',').all(|dir| current.contains(&dir.trim())) {
            return None;
        }
        Some(format!(
            "When updating {CORDONED} via controllers,  the new value must be a subset of the \
             current configuration value."
        ))
    }

    fn check_resource_exists(&self, resource: &ConfigResource) -> Outcome {
        match resource.kind {
            ConfigKind::Topic if self.image.topic(&resource.name).is_none() => {
                let text = format!("The topic '{}' does not exist.", resource.name);
                Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, text))
            }
            ConfigKind::Broker if !resource.name.is_empty() => {
                let id = resource.name.parse().ok().and_then(NodeId::from_wire);
                let registered = id.is_some_and(|id| {
                    self.image.broker(id).is_some() || self.image.controllers().contains_key(&id)
                });
                if registered || id == Some(self.config.node_id) {
                    return Ok(());
                }
                let text = format!("No node with id {} found.", resource.name);
                Err(ApiError::new(ErrorCode::BrokerIdNotRegistered, text))
            }
            _ => Ok(()),
        }
    }

    /// Sets the configs that ELR requires: min.insync.replicas must have a cluster-wide default and no per-broker
    /// override.
    pub(super) fn set_elr_required_configs(&mut self) {
        let set = |name: &str, value: Option<String>| {
            Record::new(ConfigRecord {
                resource_type: ConfigKind::Broker.code(),
                resource_name: name.into(),
                name: MIN_ISR.into(),
                value: value.map(Into::into),
            })
        };

        let cluster_defaults = self.image.config(&ConfigResource::every_broker());
        if !cluster_defaults.is_some_and(|configs| configs.contains_key(MIN_ISR)) {
            self.push(set("", Some(self.static_min_isr())));
        }

        let overriding_brokers: Vec<String> = self
            .image
            .configs()
            .iter()
            .filter(|(resource, configs)| {
                resource.kind == ConfigKind::Broker
                    && !resource.name.is_empty()
                    && configs.contains_key(MIN_ISR)
            })
            .map(|(resource, _)| resource.name.clone())
            .collect();
        for name in overriding_brokers {
            self.push(set(&name, None));
        }
    }

    /// `min.insync.replicas` in this node's properties file, or the default.
    pub(super) fn static_min_isr(&self) -> String {
        let empty = BTreeMap::new();
        let layers = super::TopicLayers { topic: &empty, broker: &empty, every_broker: &empty };
        self.rules.topic_config(MIN_ISR, layers).unwrap_or_else(|| "1".to_owned())
    }
}

fn check_name(resource: &ConfigResource) -> Outcome {
    let invalid = |text: &str| Err(ApiError::new(ErrorCode::InvalidRequest, text));
    match resource.kind {
        ConfigKind::Topic if resource.name.is_empty() => {
            invalid("Default topic resources are not allowed.")
        }
        ConfigKind::Topic => TopicName::parse(&resource.name).map(drop).map_err(|error| {
            ApiError::new(ErrorCode::InvalidTopicException, error.message(&resource.name))
        }),
        ConfigKind::Broker if resource.name.is_empty() => Ok(()),
        ConfigKind::Broker => match resource.name.parse::<i32>() {
            Err(_) => invalid("Unable to parse broker name as a base 10 number."),
            Ok(id) if id < 0 => invalid("Invalid negative broker ID."),
            Ok(_) => Ok(()),
        },
        ConfigKind::Group if resource.name.is_empty() => {
            invalid("Default group resources are not allowed.")
        }
        ConfigKind::ClientMetrics if resource.name.is_empty() => {
            invalid("Subscription name can't be empty")
        }
        ConfigKind::Group | ConfigKind::ClientMetrics => Ok(()),
        ConfigKind::BrokerLogger => invalid("Unknown resource type BROKER_LOGGER"),
    }
}

fn config_records(resource: &ConfigResource, changes: &[(String, Option<String>)]) -> Vec<Record> {
    let record = |(name, value): &(String, Option<String>)| {
        Record::new(ConfigRecord {
            resource_type: resource.kind.code(),
            resource_name: resource.name.as_str().into(),
            name: name.as_str().into(),
            value: value.as_deref().map(Into::into),
        })
    };
    changes.iter().map(record).collect()
}

/// Whether a config gets a record even if its value stays the same. Kafka does this for brokers, so that they reload
/// it (KAFKA-14136).
fn writes_unchanged_values(resource: &ConfigResource) -> bool {
    resource.kind == ConfigKind::Broker
}

fn find_duplicates<'a>(
    items: impl Iterator<Item = &'a ConfigResource>,
) -> BTreeSet<&'a ConfigResource> {
    let mut seen = BTreeSet::new();
    items.filter(|item| !seen.insert(*item)).collect()
}

/// Adds one error for a resource that occurs more than once.
fn add_duplicate_error(resource: &ConfigResource, results: &mut Vec<(ConfigResource, Outcome)>) {
    if results.iter().all(|(reported, _)| reported != resource) {
        let error = ApiError::new(ErrorCode::InvalidRequest, "Duplicate resource.");
        results.push((resource.clone(), Err(error)));
    }
}
