//! The definitions of mirrors, which are cluster-wide configs `ottla.mirror.NAME.KEY`, and their feature.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_types::{ErrorCode, ProducerId};

use super::op::ControllerOperation;
use super::request::{ApiError, Outcome};
use crate::generated::{ConfigRecord, FeatureLevelRecord, MetadataRecord, ProducerIdsRecord};
use crate::image::{ConfigKind, ConfigResource};
use crate::mirror::{FEATURE, PREFIX};
use crate::record::Record;

/// The allocator skips between 2^40 and 2^50 producer ids.
const PRODUCER_ID_SKIP_MIN: u64 = 1 << 40;
const PRODUCER_ID_SKIP_MAX: u64 = 1 << 50;

pub(super) type Changes = Vec<(String, Option<String>)>;

impl ControllerOperation<'_> {
    /// The value of a key in a mirror's definition.
    pub(super) fn mirror_setting(&self, mirror: &str, key: &str) -> Option<&str> {
        let configs = self.image.config(&ConfigResource::every_broker())?;
        configs.get(&format!("{PREFIX}{mirror}.{key}")).map(|text| text.trim())
    }

    /// Checks the changes to the definitions among a broker resource's `changes`.
    pub(super) fn check_mirror_definitions(
        &self,
        resource: &ConfigResource,
        changes: &Changes,
    ) -> Outcome {
        let mut by_mirror: BTreeMap<&str, BTreeMap<&str, Option<&str>>> = BTreeMap::new();
        for (name, value) in changes {
            if let Some((mirror, key)) = name.strip_prefix(PREFIX).and_then(|it| it.split_once('.'))
            {
                by_mirror.entry(mirror).or_default().insert(key, value.as_deref());
            }
        }

        if by_mirror.is_empty() {
            return Ok(());
        }
        if !resource.name.is_empty() {
            return Err(invalid(format!("{PREFIX}* can be set only for the whole cluster.")));
        }
        by_mirror.iter().try_for_each(|(mirror, keys)| self.check_definition(mirror, keys))
    }

    fn check_definition(&self, mirror: &str, changes: &BTreeMap<&str, Option<&str>>) -> Outcome {
        let exists = self.mirror_setting(mirror, "source").is_some();
        if changes.get("source") == Some(&None) {
            return self.check_mirror_is_unused(mirror);
        }

        if self.image.feature(FEATURE) == 0
            && let Some(reason) = self.unsupported_reason(FEATURE, 1)
        {
            return Err(invalid(format!(
                "Mirroring needs a release of Ottla that supports {FEATURE} on every node. {reason}"
            )));
        }

        match changes.get("cluster.id") {
            Some(Some(id)) if id.trim() == self.config.cluster_id => {
                return Err(invalid("The source of a mirror must be another cluster.".to_owned()));
            }
            Some(id)
                if exists && id.map(str::trim) != self.mirror_setting(mirror, "cluster.id") =>
            {
                return Err(invalid(format!(
                    "The source cluster of mirror {mirror} cannot change."
                )));
            }
            _ => {}
        }

        // Otherwise, a caller who does not know the stored secrets could have them sent elsewhere.
        let changes_connection = changes.keys().any(|key| *key == "source" || is_client_key(key));
        let kept = self.definition_keys(mirror).into_iter();
        let mut kept = kept.filter(|key| is_client_key(key) && !changes.contains_key(key));
        match kept.next() {
            Some(key) if changes_connection => Err(invalid(format!(
                "A change to the source of mirror {mirror} or to its client configs must set or delete all client \
                 configs, but {PREFIX}{mirror}.{key} is missing."
            ))),
            _ => Ok(()),
        }
    }

    fn definition_keys(&self, mirror: &str) -> BTreeSet<&str> {
        let prefix = format!("{PREFIX}{mirror}.");
        let configs = self.image.config(&ConfigResource::every_broker());
        let names = configs.into_iter().flat_map(|configs| configs.keys());
        names.filter_map(|name| name.strip_prefix(&prefix)).collect()
    }

    fn check_mirror_is_unused(&self, mirror: &str) -> Outcome {
        let mut topics = self.image.mirror_topics();
        match topics.find(|(_, topic)| topic.link.mirror == mirror && !topic.is_promoted()) {
            Some((name, _)) => Err(invalid(format!(
                "Mirror {mirror} cannot be deleted while it copies topic {name}. Promote or delete its topics first."
            ))),
            None => Ok(()),
        }
    }

    /// Finalizes the feature if `records` define the first mirror. The producer id allocator then skips ahead, so that a
    /// producer that arrives from the source without a restart shares its id with no other.
    pub(super) fn enable_mirroring_for(&mut self, records: &[Record]) {
        let defines_mirror = |record: &Record| match record.message() {
            MetadataRecord::Config(config) => {
                config.resource_type == ConfigKind::Broker.code()
                    && config.name.starts_with(PREFIX)
                    && config.value.is_some()
            }
            _ => false,
        };
        if self.image.feature(FEATURE) > 0 || !records.iter().any(defines_mirror) {
            return;
        }

        self.push_v0(FeatureLevelRecord { name: FEATURE.into(), feature_level: 1 });

        let random = u64::from_be_bytes(*self.rng.uuid().bytes().last_chunk().expect("16 bytes"));
        let skip = PRODUCER_ID_SKIP_MIN + random % (PRODUCER_ID_SKIP_MAX - PRODUCER_ID_SKIP_MIN);
        let next = self.image.next_producer_id().unwrap_or_default().0 + skip;
        if next < 1 << 62 {
            let next_producer_id = ProducerId(next).to_wire();
            self.push_v0(ProducerIdsRecord { broker_id: -1, broker_epoch: -1, next_producer_id });
        }
    }

    /// Why the feature cannot have this level. A node without it takes mirrored producer ids for this cluster's, until
    /// they expire.
    pub(super) fn mirror_level_obstacle(&self, level: i16) -> Option<String> {
        if level >= self.image.feature(FEATURE) {
            let is_raised = level > self.image.feature(FEATURE);
            return is_raised.then(|| "`ottla mirror create` raises it.".to_owned());
        }

        let configs = self.image.config(&ConfigResource::every_broker());
        let mut names = configs.into_iter().flat_map(|configs| configs.keys());
        if let Some((mirror, _)) = names.find_map(|name| name.strip_prefix(PREFIX)?.split_once('.'))
        {
            return Some(format!("Mirror {mirror} exists; run `ottla mirror delete {mirror}`."));
        }

        let expiration = self.producer_id_expiration();
        let mut topics = self.image.mirror_topics();
        let (name, topic) = topics.find(|(_, topic)| {
            !topic.is_promoted() || self.wall_time < topic.link.time.plus(expiration)
        })?;

        Some(if topic.is_promoted() {
            let remaining =
                topic.link.time.plus(expiration).as_millis() - self.wall_time.as_millis();
            format!(
                "Topic {name} was promoted less than producer.id.expiration.ms ago; try again in {} s.",
                remaining / 1000 + 1
            )
        } else {
            format!("Topic {name} is still a mirror.")
        })
    }

    fn producer_id_expiration(&self) -> Duration {
        const KEY: &str = "producer.id.expiration.ms";

        let configured = self
            .with_config_layers(&BTreeMap::new(), |layers| self.rules.broker_config(KEY, layers));
        let millis = configured.and_then(|text| text.trim().parse().ok());
        Duration::from_millis(millis.unwrap_or(86_400_000))
    }

    /// Removes the configs of promoted topics, which a node without the feature does not know.
    pub(super) fn remove_mirror_configs(&mut self) {
        let mut records = Vec::new();
        for (resource, configs) in self.image.configs_of_kind(ConfigKind::Topic) {
            records.extend(configs.keys().filter(|name| name.starts_with(PREFIX)).map(|name| {
                ConfigRecord {
                    resource_type: resource.kind.code(),
                    resource_name: resource.name.as_str().into(),
                    name: name.as_str().into(),
                    value: None,
                }
            }));
        }

        records.into_iter().for_each(|record| self.push_v0(record));
    }

    /// Drops the mirror configs from the changes of an AlterConfigs request: tools omit the configs that they do not
    /// know, which must not promote a topic.
    pub(super) fn keep_mirror_configs(
        &self,
        resource: &ConfigResource,
        changes: &mut Changes,
    ) -> Outcome {
        let current = self.image.config(resource);
        let mirror_changes = changes.extract_if(.., |(name, _)| name.starts_with(PREFIX));

        for (name, value) in Vec::from_iter(mirror_changes) {
            // Comparing a secret would confirm a guess.
            let is_secret = self.rules.is_sensitive(resource.kind, &name);
            let is_kept = !is_secret && value.as_ref() == current.and_then(|it| it.get(&name));

            if value.is_some() && !is_kept {
                return Err(invalid(format!(
                    "{name} can be changed only with IncrementalAlterConfigs."
                )));
            }
        }
        Ok(())
    }
}

fn is_client_key(key: &str) -> bool {
    key.starts_with("client.")
}

pub(super) fn invalid(text: String) -> ApiError {
    ApiError::new(ErrorCode::InvalidConfig, text)
}
