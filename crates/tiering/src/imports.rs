//! Keeps a read-only partition up to date with the objects of its source.

use std::sync::Arc;

use ottla_config::TopicTieringConfig;
use ottla_metadata::ConfigResource;
use ottla_partitions::Partition;
use ottla_tier::{
    Backup, Import, METADATA_TOPIC, SourcePartition, TopicIdPartition, split_directory,
};
use ottla_types::{ErrorCode, Offset};

use crate::context::Context;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// A leader's imports. Clones share what has been downloaded.
#[derive(Clone)]
pub(crate) struct Importer {
    replica: Arc<Partition>,
    source: Arc<tokio::sync::Mutex<SourcePartition>>,
}

impl Importer {
    pub(crate) fn new(replica: Arc<Partition>) -> Self {
        Self { replica, source: Arc::default() }
    }

    pub(crate) async fn run(
        self,
        context: &Arc<Context>,
        partition: &TopicIdPartition,
    ) -> Result<(), Error> {
        let directories = configured_sources(context, partition);

        // Read the catalog before the listing, as `Import::commit` requires.
        let known = context.metadata.segments(partition.id());
        let mut keys = Vec::new();
        for directory in &directories {
            let prefix = format!("{directory}/{}/", partition.name.partition);
            keys.extend(context.store.list(&prefix).await?);
        }

        let mut source = self.source.lock().await;
        let mut import = source
            .scan((partition.topic_id, &directories), &keys, &context.layout, &context.store)
            .await?;

        let log = self.replica.tier_view().ok_or("the replica is unavailable")?.log;
        if log.has_own_records() {
            return Err("it has records of its own, as if a quorum recovery had made it read-only again; delete its config ottla.tier.source".into());
        }

        if let Some(import) = &mut import {
            import.skip_deleted(&known);
            import.commit((partition, log.log_start), &known, &context.metadata).await?;
        } else if log.log_start < log.local_start {
            confirm_source(context, partition, &directories).await?;
        }

        self.extend_log(context, import).await
    }

    /// Moves the start and the end of the log to those of `import`.
    async fn extend_log(
        &self,
        context: &Arc<Context>,
        import: Option<Import>,
    ) -> Result<(), Error> {
        let (start, end) = match import {
            Some(import) => (import.start, Some(import.end)),
            // The source has deleted all the records that were imported. The replica limits the start to its high
            // watermark.
            None => (Offset(u64::MAX), None),
        };

        let context = context.clone();
        let replica = self.replica.clone();
        let extended = tokio::task::spawn_blocking(move || {
            let is_stopped = context.is_stopped.read();
            if *is_stopped {
                Ok(())
            } else {
                replica.extend_to_import(start, end, context.node.clock.wall())
            }
        });
        match extended.await? {
            Ok(()) | Err(ErrorCode::NotLeaderOrFollower) => Ok(()),
            Err(code) => Err(format!("failed to extend the log: {code}").into()),
        }
    }
}

/// The directories that the partition's topic imports from.
fn configured_sources(context: &Context, partition: &TopicIdPartition) -> Vec<String> {
    let resource = ConfigResource::topic(partition.name.topic.as_str());
    let image = context.node.image.load();
    image.config(&resource).map(|configs| TopicTieringConfig::sources(configs)).unwrap_or_default()
}

/// Fails unless the bucket has the source's backup. A listing is also empty if it is of the wrong bucket.
async fn confirm_source(
    context: &Context,
    partition: &TopicIdPartition,
    directories: &[String],
) -> Result<(), Error> {
    let name = directories.last().and_then(|it| split_directory(it)).map(|(name, _)| name);
    let prefix = name.and_then(|it| it.strip_suffix(partition.name.topic.as_str()));
    if let Some(prefix) = prefix {
        let own = context.node.image.load().topic(METADATA_TOPIC).map(|it| it.id);
        let keys = context.store.list(&Backup::directory(prefix)).await?;
        if keys.iter().filter_map(|key| Backup::parse_key(prefix, key)).any(|id| Some(id) != own) {
            return Ok(());
        }
    }
    Err("the bucket has neither segments nor a backup of the source; if its records have expired, skip them with `ottla topic trim`".into())
}
