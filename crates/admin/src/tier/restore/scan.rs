//! Reads the manifests of the selected topics, as the brokers will.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};
use ottla_tier::{Import, ReadError, SourcePartition, StoreError, TopicIdPartition, verify_key};
use ottla_types::{PartitionIndex, TopicId, TopicName, TopicPartition};

use super::source::Source;
use crate::tier::{Store, store_failure};
use crate::{Exit, Failure, Reporter, Task};

const CONCURRENT_SCANS: usize = 16;

/// Returns the segments by topic and partition.
pub(super) async fn scan<'a>(
    store: &Store,
    source: &'a Source,
    reporter: &dyn Reporter,
) -> Result<BTreeMap<&'a str, BTreeMap<PartitionIndex, Import>>, Failure> {
    let mut scans = Vec::new();
    for (name, topic) in &source.backup.topics {
        let topic_name = TopicName::parse(name).map_err(|error| {
            Failure::new(Exit::Failed, format!("the backup is corrupt: {error}"))
        })?;

        let listed = topic.directories.iter().filter_map(|it| source.listing.manifests.get(it));
        let mut keys: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for (index, found) in listed.flatten() {
            keys.entry(*index).or_default().extend_from_slice(found);
        }

        for (index, keys) in keys.into_iter().filter(|(index, _)| index.0 < topic.partitions) {
            let partition = TopicIdPartition::new(
                TopicId::default(),
                TopicPartition::new(topic_name.clone(), index),
            );
            scans.push(async move {
                let scanned = scan_partition(store, &partition, &topic.directories, &keys).await;
                (name.as_str(), index, scanned)
            });
        }
    }

    let progress = reporter.start(Task::ReadManifests, scans.len() as u64);
    let mut scans = stream::iter(scans).buffer_unordered(CONCURRENT_SCANS);
    let mut imports = BTreeMap::<_, BTreeMap<_, _>>::new();
    while let Some((name, index, scanned)) = scans.next().await {
        let import = scanned.map_err(|error| scan_failure(name, index, &error))?;
        imports.entry(name).or_default().extend(import.map(|import| (index, import)));
        progress.advance(1);
    }

    progress.finish();
    Ok(imports)
}

fn scan_failure(name: &str, index: PartitionIndex, error: &ReadError) -> Failure {
    let hint = match error {
        ReadError::Store(error @ StoreError::Failed(_)) => return store_failure(error),
        ReadError::KeyUnavailable { .. } => {
            "Add the other cluster's key pairs to rsm.config.encryption.*, in this file and on all brokers."
        }
        _ => "If the segment is lost, move its .rsm-manifest object away, and restore without it.",
    };
    Failure::new(Exit::Failed, format!("cannot restore {name}-{index}: {error}")).with_hint(hint)
}

async fn scan_partition(
    store: &Store,
    partition: &TopicIdPartition,
    directories: &[String],
    keys: &[String],
) -> Result<Option<Import>, ReadError> {
    let import = SourcePartition::default()
        .scan((partition.topic_id, directories), keys, &store.layout, &store.bucket)
        .await?;
    // The scan has needed the newest key pair, and the oldest segment needs the oldest.
    if let Some(oldest) = import.as_ref().and_then(|it| it.segments.first()) {
        match verify_key(oldest, partition, &store.layout, &store.bucket).await {
            // A running source has just deleted it.
            Ok(()) | Err(ReadError::Store(StoreError::NotFound(_))) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(import)
}
