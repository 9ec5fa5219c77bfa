//! Creates the mirror's topics, and keeps their partition counts and configs up to date.

use std::collections::BTreeMap;

use ottla_client::{
    Admin, AlterOp, ClientError, ClusterMetadata, ConfigAlteration, ConfigResource, NewTopic,
    ResourceType, TopicMetadata,
};
use ottla_config::{MirrorConfig, RawConfigs, validate_topic_config};
use ottla_metadata::mirror::{COPIED_CONFIGS, MirrorLink, SOURCE};
use ottla_mirror::{COPIED_KEYS, OffsetSnapshot, TIMESTAMP_DIFFERENCE, plan_topic_configs};
use ottla_types::{ErrorCode, TopicId, TopicName};

use super::{Clusters, LocalTopics, Syncer, concurrently};
use crate::context::{Error, error_text};

/// The controller creates at most 10,000 partitions in one request.
const PARTITIONS_PER_REQUEST: usize = 5_000;
const WARNINGS_MAX: usize = 20;
/// No config that is read has a longer value.
const CONFIG_LEN_MAX: usize = 512;

/// The source's topics that the mirror copies.
#[derive(Default)]
pub(super) struct Selection {
    /// Those that exist here, or are about to.
    pub(super) topics: BTreeMap<String, TopicMetadata>,
    /// The names of those that must be created.
    new: Vec<String>,
    skipped: BTreeMap<String, String>,
}

impl Selection {
    pub(super) fn has_new_topics(&self) -> bool {
        !self.new.is_empty()
    }

    /// Drops the offsets of other topics, and the groups that have none left.
    pub(super) fn retain_offsets(&self, snapshot: &mut OffsetSnapshot) {
        for groups in [&mut snapshot.groups, &mut snapshot.share_groups] {
            groups.retain(|_, offsets| {
                offsets.retain(|(topic, _), _| self.topics.contains_key(topic));
                !offsets.is_empty()
            });
        }
    }
}

impl Syncer {
    pub(super) fn select_topics(
        &self,
        clusters: &Clusters,
        local: &LocalTopics,
        metadata: &ClusterMetadata,
    ) -> Selection {
        let config = &clusters.config;
        let image = self.context.node.image.load();
        let mut selection = Selection::default();

        for topic in
            metadata.topics.iter().filter(|it| it.error.is_none() && !it.partitions.is_empty())
        {
            let name = &topic.name;
            match local.get(name) {
                Some(known)
                    if known.mirror.is_promoted() || is_recreated(&known.mirror.link, topic) =>
                {
                    continue;
                }
                Some(_) => {}
                None if config.is_closed || topic.internal || !config.matches_topic(name) => {
                    continue;
                }
                None if TopicName::parse(name).is_err() => continue,
                // The last round may have created it after `local` was read.
                None if image
                    .mirror_topic(name)
                    .is_some_and(|it| it.link.mirror == config.name) => {}
                None if image.topic(name).is_some() => {
                    selection.skipped.insert(
                        name.clone(),
                        "this cluster has another topic with this name".to_owned(),
                    );
                    continue;
                }
                None => selection.new.push(name.clone()),
            }
            selection.topics.insert(name.clone(), topic.clone());
        }
        selection
    }

    /// Topics that cannot be created are removed from `selection`.
    pub(super) async fn sync_topics(
        &mut self,
        clusters: &Clusters,
        local: &LocalTopics,
        selection: &mut Selection,
        is_full: bool,
    ) -> Result<(), Error> {
        let names = if is_full {
            selection.topics.keys().cloned().collect()
        } else {
            selection.new.clone()
        };
        let source_configs = describe_configs(&clusters.source, names).await?;
        self.create_topics(clusters, selection, &source_configs).await?;
        self.report.status.skipped_topics.clone_from(&selection.skipped);

        for (name, topic) in &selection.topics {
            let count = u32::try_from(topic.partitions.len())?;
            if local
                .get(name)
                .is_some_and(|it| it.metadata.partitions.len() < topic.partitions.len())
            {
                clusters.target.create_partitions(name, count, false).await?;
            }
        }

        if is_full {
            self.update_configs(clusters, &source_configs).await?;
        }
        Ok(())
    }

    async fn create_topics(
        &self,
        clusters: &Clusters,
        selection: &mut Selection,
        source_configs: &BTreeMap<String, RawConfigs>,
    ) -> Result<(), Error> {
        let mut requests: Vec<Vec<NewTopic>> = Vec::new();
        let mut partitions = PARTITIONS_PER_REQUEST;

        for topic in
            std::mem::take(&mut selection.new).iter().filter_map(|name| selection.topics.get(name))
        {
            partitions += topic.partitions.len();
            if partitions > PARTITIONS_PER_REQUEST {
                requests.push(Vec::new());
                partitions = topic.partitions.len();
            }

            let link = MirrorLink::new(
                &clusters.config.name,
                TopicId(topic.id),
                self.context.node.clock.wall(),
            );
            let configs = source_configs.get(&topic.name).cloned().unwrap_or_default();
            requests.last_mut().expect("one was added").push(new_topic(
                &clusters.config,
                topic,
                &configs,
                &link,
            ));
        }

        for request in requests {
            let results = clusters.target.create_topics(&request, false).await?;

            for (topic, error) in
                request.iter().zip(results).filter_map(|(topic, it)| Some((topic, it.err()?)))
            {
                // The next round finds out whose it is. Offsets may depend on a topic whose creation is only delayed.
                if matches!(
                    error.code,
                    ErrorCode::TopicAlreadyExists | ErrorCode::InvalidReplicationFactor
                ) {
                    return Err(error.into());
                }
                selection.topics.remove(&topic.name);
                selection.skipped.insert(topic.name.clone(), error_text(&error));
            }
        }
        Ok(())
    }

    async fn update_configs(
        &mut self,
        clusters: &Clusters,
        source_configs: &BTreeMap<String, RawConfigs>,
    ) -> Result<(), Error> {
        let image = self.context.node.image.load_full();
        let mut warnings = Vec::new();

        for (name, source) in source_configs {
            let current = image
                .config(&ottla_metadata::ConfigResource::topic(name.as_str()))
                .cloned()
                .unwrap_or_default();
            let copied = current.get(COPIED_CONFIGS).map_or("", String::as_str);
            let mut plan = plan_topic_configs(source, &current, copied);

            if !plan.hidden.is_empty() {
                warnings.push(format!(
                    "the source hides {} of topic {name}; nothing expires until you set them",
                    plan.hidden.join(", ")
                ));
            }
            if !current.contains_key(SOURCE) || (plan.changes.is_empty() && plan.copied == copied) {
                continue;
            }

            // The controller rejects this config after a promotion, and with it the others.
            plan.changes.insert(COPIED_CONFIGS.to_owned(), plan.copied);
            let changes = plan.changes.into_iter().map(|(name, value)| ConfigAlteration {
                name,
                op: AlterOp::Set,
                value: Some(value),
            });
            let resource = ConfigResource::new(ResourceType::Topic, name.as_str());

            match clusters.target.alter_configs(&resource, &Vec::from_iter(changes), false).await {
                Err(error) if error.code() == Some(ErrorCode::InvalidConfig) => {
                    warnings.push(error_text(&error))
                }
                other => other?,
            }
        }

        warnings.truncate(WARNINGS_MAX);
        self.report.status.warnings = warnings;
        Ok(())
    }
}

pub(super) fn is_recreated(link: &MirrorLink, topic: &TopicMetadata) -> bool {
    !link.source_topic.0.is_zero() && !topic.id.is_zero() && link.source_topic.0 != topic.id
}

/// The effective configs of the source's topics. They are empty if the source hides them.
pub(super) async fn describe_configs(
    source: &Admin,
    names: Vec<String>,
) -> Result<BTreeMap<String, RawConfigs>, Error> {
    let results = concurrently(names, |name| {
        let source = source.clone();
        Box::pin(async move {
            let resource = ConfigResource::new(ResourceType::Topic, name.as_str());
            let entries = match source.describe_configs(&resource, None, false).await {
                Ok(entries) => entries,
                Err(ClientError::Unsupported { .. }) => Vec::new(),
                Err(error) if error.code() == Some(ErrorCode::TopicAuthorizationFailed) => {
                    Vec::new()
                }
                Err(error) => return Err(error),
            };

            // A value that this cluster does not accept counts as hidden.
            let is_usable = |(key, value): &(String, String)| match COPIED_KEYS
                .contains(&key.as_str())
            {
                true => key.starts_with("retention.") || validate_topic_config(key, value).is_ok(),
                false => key == SOURCE || key == TIMESTAMP_DIFFERENCE,
            };
            let values = entries.into_iter().filter_map(|entry| Some((entry.name, entry.value?)));
            let values = values.filter(|(_, value)| value.len() <= CONFIG_LEN_MAX);
            Ok((name, values.filter(is_usable).collect()))
        })
    });
    Ok(results.await.into_iter().collect::<Result<_, _>>()?)
}

fn new_topic(
    config: &MirrorConfig,
    topic: &TopicMetadata,
    source_configs: &RawConfigs,
    link: &MirrorLink,
) -> NewTopic {
    let mut configs = config.topic_configs.clone();
    let plan = plan_topic_configs(source_configs, &configs, "");
    configs.extend(plan.changes);

    // A compacted topic cannot be tiered.
    if configs.get("cleanup.policy").is_some_and(|policy| policy.contains("compact")) {
        configs
            .retain(|key, _| !key.starts_with("remote.") && !key.starts_with("local.retention."));
    }
    configs.insert(COPIED_CONFIGS.to_owned(), plan.copied);
    configs.insert(SOURCE.to_owned(), link.to_string());

    NewTopic {
        name: topic.name.clone(),
        partitions: u32::try_from(topic.partitions.len()).ok(),
        replication_factor: config.replication_factor,
        configs: configs.into_iter().collect(),
        ..NewTopic::default()
    }
}
