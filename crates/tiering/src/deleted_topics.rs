//! Finds the remote segments of deleted topics. The leader of their partition of `__remote_log_metadata` deletes them,
//! so nothing leaks if the topic's own brokers are down or gone. Kafka does not do that, so if the segments still exist
//! after a longer delay, any broker deletes them.
//!
//! A topic is also unknown after the metadata has been recovered from an older copy. So its segments are deleted only
//! once a broker has found the deletion in its metadata log, and has recorded it in `__remote_log_metadata`.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ottla_codec::Str;
use ottla_protocol::DescribeQuorumRequest;
use ottla_protocol::describe_quorum_request::{PartitionData, TopicData};
use ottla_tier::{Event, MetadataLog, TopicIdPartition};
use ottla_types::{ErrorCode, Offset, TopicId};

use crate::context::Context;

const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(30);

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Finds the topics that a range of the metadata log removes. It may block.
pub type FindRemovedTopics =
    Arc<dyn Fn(Range<Offset>) -> std::io::Result<Vec<TopicId>> + Send + Sync>;

/// Marks the partitions of deleted topics in the catalog. A topic counts as deleted only if the metadata log has a
/// record of its removal, not if it is merely unknown.
pub(crate) async fn record_deletions(context: Arc<Context>, find: FindRemovedTopics) {
    let mut removed = BTreeSet::new();
    let mut searched_to = Offset::ZERO;

    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let is_unmarked =
            |it: &TopicIdPartition| !context.metadata.segments(it.id()).is_partition_deleted();
        let unknown = find_deleted_partitions(&context);
        let Some(first) = unknown.iter().find(|it| is_unmarked(it)) else { continue };

        let end = context.node.image.load().end();
        let find = find.clone();
        let found = tokio::task::spawn_blocking(move || find(searched_to..end)).await;
        match found.unwrap_or_else(|error| Err(error.into())) {
            Ok(found) => {
                removed.extend(found);
                searched_to = end;
            }
            Err(error) => {
                context.warn("failed to read the metadata log; will retry", first, &error)
            }
        }

        for partition in &unknown {
            if removed.contains(&partition.topic_id)
                && is_unmarked(partition)
                && let Err(error) =
                    context.metadata.commit(partition, &[Event::PartitionDeleted]).await
            {
                context.warn(
                    "failed to record the deletion of a topic; will retry",
                    partition,
                    &error,
                );
            }
        }
    }
}

/// The partitions with remote segments whose topic this broker does not know.
pub(crate) fn find_deleted_partitions(context: &Context) -> Vec<TopicIdPartition> {
    let image = context.node.image.load();
    let (empty, found): (Vec<_>, Vec<_>) = {
        let consumed = context.metadata.consumed.read();
        let unknown = consumed
            .catalog
            .partitions()
            .filter(|(it, _)| image.topic_by_id(it.topic_id).is_none());
        unknown
            .map(|(partition, segments)| (partition.clone(), segments.is_empty()))
            .partition(|it| it.1)
    };
    for (partition, _) in empty {
        context.metadata.consumed.write().catalog.remove_if_empty(partition.id());
    }
    found.into_iter().map(|(partition, _)| partition).collect()
}

/// Whether the topic is deleted. It may also be unknown only because this broker's metadata lags, so this waits until
/// the broker has applied everything that the controller has committed.
pub(crate) async fn confirm_deletion(context: &Context, partition: &TopicIdPartition) -> bool {
    let caught_up = tokio::time::timeout(CONFIRMATION_TIMEOUT, catch_up(context)).await;
    match caught_up.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(()) => context.node.image.load().topic_by_id(partition.topic_id).is_none(),
        Err(error) => {
            context.warn(
                "the controller has not confirmed a topic's deletion; keeping its remote segments",
                partition,
                &*error,
            );
            false
        }
    }
}

async fn catch_up(context: &Context) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let topic_name = Str::from_static(ottla_partitions::METADATA_TOPIC);
    let topics =
        vec![TopicData { topic_name, partitions: vec![PartitionData { partition_index: 0 }] }];
    let response = context.controller.send(&DescribeQuorumRequest { topics }).await?;
    let quorum = response.topics.first().and_then(|topic| topic.partitions.first());
    let committed =
        quorum.filter(|it| it.error_code == 0).and_then(|it| Offset::from_wire(it.high_watermark));
    let Some(committed) = committed else {
        let code = ErrorCode::from_code(quorum.map_or(response.error_code, |it| it.error_code));
        return Err(format!(
            "DescribeQuorum failed with {}",
            code.unwrap_or(ErrorCode::UnknownServerError)
        )
        .into());
    };
    context.node.published.subscribe().wait_for(|published| committed <= *published).await?;
    Ok(())
}
