//! Finds the remote segments of deleted topics. The leader of their partition of `__remote_log_metadata` deletes them,
//! so nothing leaks if the topic's own brokers are down or gone. Kafka does not do that, so if the segments still exist
//! after a longer delay, any broker deletes them.

use std::time::Duration;

use ottla_codec::Str;
use ottla_protocol::DescribeQuorumRequest;
use ottla_protocol::describe_quorum_request::{PartitionData, TopicData};
use ottla_tier::TopicIdPartition;
use ottla_types::{ErrorCode, Offset};

use crate::context::Context;

const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(30);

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
