//! Examines the topics that this cluster has before a restore.

use ottla_client::{Admin, ConfigResource, ConfigSource, OffsetSpec, ResourceType, TopicMetadata};
use ottla_config::{RawConfigs, TopicTieringConfig};
use ottla_tier::{Catalog, TopicIdPartition, source_directories};
use ottla_types::{TopicId, TopicName, TopicPartition};

use super::plan::{TopicPlan, Unfinished};
use crate::tier::Store;
use crate::tier::offsets::{EARLIEST_LOCAL, Offsets};
use crate::{Exit, Failure, Reporter};

pub(super) async fn overrides(admin: &Admin, topic: &str) -> Result<RawConfigs, Failure> {
    let configs = admin
        .describe_configs(&ConfigResource::new(ResourceType::Topic, topic), None, false)
        .await?;
    Ok(configs
        .into_iter()
        .filter(|it| it.source == ConfigSource::Topic)
        .filter_map(|it| Some((it.name, it.value?)))
        .collect())
}

/// Returns `None` if the topic is restored already, or the source has no records for it. Fails if it is in their way.
pub(super) async fn find_unfinished(
    admin: &Admin,
    topic: &TopicMetadata,
    planned: &TopicPlan,
    directories: &[String],
    store: &Store,
    catalog: &Catalog,
) -> Result<Option<Unfinished>, Failure> {
    let name = &topic.name;
    let configs = overrides(admin, name).await?;

    if let Some(source) = TopicTieringConfig::sources(&configs).last() {
        reject_own_records(admin, topic, catalog).await?;
        if Some(source) == directories.last() {
            return Ok(Some(Unfinished {
                partitions: u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX),
                configs,
            }));
        }
        let text = format!(
            "topic {name} is a read-only topic that follows {source}, which is not this topic in the backup"
        );
        return Err(Failure::new(Exit::Conflict, text)
            .with_hint("Delete it, which deletes no object, and repeat the command."));
    }

    let imported = imported_directories(topic, store, catalog);
    if planned.imports.is_empty() || imported.iter().any(|it| directories.contains(it)) {
        return Ok(None);
    }

    // The imported segments may have expired since.
    let starts = Offsets::look_up(admin, std::slice::from_ref(topic), OffsetSpec::Earliest).await;
    let have_expired = planned.imports.iter().all(|(index, import)| {
        let start = starts.get(name, *index).ok().flatten();
        start.is_some_and(|start| start >= import.end.offset())
    });
    if have_expired {
        return Ok(None);
    }

    let text = format!("topic {name} already exists, and does not have the records in the bucket");
    Err(Failure::new(Exit::Conflict, text).with_hint(
        "Name only the other topics, or delete this one if a client has created it automatically.",
    ))
}

/// The directories from which the catalog has imported segments of this topic.
fn imported_directories(topic: &TopicMetadata, store: &Store, catalog: &Catalog) -> Vec<String> {
    let id = TopicId(topic.id);
    let partitions = topic.partitions.iter().filter_map(|it| {
        let name = TopicPartition::new(TopicName::parse(&topic.name).ok()?, it.index);
        Some((TopicIdPartition::new(id, name), catalog.segments((id, it.index))))
    });
    let partitions: Vec<_> = partitions.collect();

    source_directories(
        &store.layout,
        partitions.iter().map(|(partition, segments)| (partition, &**segments)),
    )
}

/// A quorum recovery can make a restored topic read-only again. Repeating its restore would delete the new records.
async fn reject_own_records(
    admin: &Admin,
    topic: &TopicMetadata,
    catalog: &Catalog,
) -> Result<(), Failure> {
    // In this order, a concurrent import does not look like local records.
    let ends = Offsets::look_up(admin, std::slice::from_ref(topic), OffsetSpec::Latest).await;
    let local_starts = Offsets::look_up(admin, std::slice::from_ref(topic), EARLIEST_LOCAL).await;
    let name = &topic.name;

    for index in topic.partitions.iter().map(|it| it.index) {
        let get = |offsets: &Offsets| {
            offsets.get(name, index).map_err(|text| Failure::new(Exit::Failed, text))
        };
        let has_copies =
            catalog.segments((TopicId(topic.id), index)).iter().any(|it| !it.is_imported());

        if has_copies || get(&local_starts)? < get(&ends)? {
            let text =
                format!("topic {name} is read-only, but has accepted records since its restore");
            let hint = format!(
                "Make it writable again: ottla config alter topic {name} --delete ottla.tier.source"
            );
            return Err(Failure::new(Exit::Conflict, text).with_hint(hint));
        }
    }

    Ok(())
}

/// Takes the topics that the backup does not have.
pub(super) async fn warn_of_read_only(
    admin: &Admin,
    topics: impl Iterator<Item = &TopicMetadata>,
    reporter: &dyn Reporter,
) -> Result<(), Failure> {
    for TopicMetadata { name, .. } in topics.filter(|topic| !topic.internal) {
        if overrides(admin, name).await?.contains_key(TopicTieringConfig::SOURCE) {
            reporter
                .warn(&format!("topic {name} stays read-only, because it is not in the backup"));
        }
    }
    Ok(())
}
