//! Finds the topics that depend on remote segments.

use std::collections::BTreeSet;

use ottla_client::{Admin, TopicMetadata};
use ottla_tier::{Catalog, METADATA_TOPIC};
use ottla_types::TopicId;

use super::catalog::CatalogReader;
use crate::topics::topics_with_enabled_config;
use crate::{Exit, Failure, Reporter};

/// Rejects a change that would make remote segments unreadable, if `topic` is their only index.
pub async fn protect_metadata_topic(
    admin: &Admin,
    topic: &str,
    reporter: &dyn Reporter,
) -> Result<(), Failure> {
    if topic != METADATA_TOPIC {
        return Ok(());
    }

    let catalog = CatalogReader::read(admin, reporter).await?.catalog;
    match catalog.partitions().find(|(_, segments)| !segments.is_empty()) {
        None => Ok(()),
        Some((partition, _)) => {
            let text = format!(
                "{METADATA_TOPIC} is the only index of the remote segments, such as those of {}",
                partition.name
            );
            let hint = "First delete the tiered topics or disable their tiering, and wait until their objects are deleted.";
            Err(Failure::new(Exit::Conflict, text).with_hint(hint))
        }
    }
}

/// The names of the existing topics that refer to another cluster's objects.
pub async fn restored_topics(
    admin: &Admin,
    reporter: &dyn Reporter,
) -> Result<Vec<String>, Failure> {
    let catalog = CatalogReader::read(admin, reporter).await?.catalog;
    let has_imports = |topic: &TopicMetadata| {
        topic.partitions.iter().any(|partition| {
            catalog.segments((TopicId(topic.id), partition.index)).iter().any(|it| it.is_imported())
        })
    };

    let topics = tiered_topics(admin, &catalog).await?;
    Ok(topics.into_iter().filter(has_imports).map(|topic| topic.name).collect())
}

/// The existing topics that are tiered or have remote segments, ordered by name.
pub(super) async fn tiered_topics(
    admin: &Admin,
    catalog: &Catalog,
) -> Result<Vec<TopicMetadata>, Failure> {
    let ids: BTreeSet<_> = catalog
        .partitions()
        .filter(|(_, segments)| !segments.is_empty())
        .map(|(partition, _)| partition.topic_id.0)
        .collect();
    let mut topics = admin.client().metadata(None, false).await?.topics;

    // The catalog lacks a topic whose copies all fail, or whose metadata is lost.
    let enabled = topics_with_enabled_config(admin, &topics, &["remote.storage.enable"]).await?;
    topics.retain(|topic| ids.contains(&topic.id) || enabled.contains(&topic.name));
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(topics)
}
