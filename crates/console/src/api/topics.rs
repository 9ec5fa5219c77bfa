//! Topics with their offsets and sizes. The number of requests depends on the brokers, not on the topics.

use std::collections::BTreeMap;

use ottla_admin::Failure;
use ottla_admin::topics::require_topic;
use ottla_cli_support::leader_requests::{PartitionResults, list_offsets};
use ottla_client::{OffsetSpec, TopicMetadata};
use ottla_codec::Str;
use ottla_types::{NodeId, Offset, PartitionIndex, Timestamp};
use serde::Deserialize;
use serde_json::json;

use super::cluster::replica_sizes;
use super::{ApiResult, now_ms};
use crate::session::Caller;

/// The ListOffsets timestamp of the last offset in remote storage.
const LATEST_TIERED: OffsetSpec = OffsetSpec::At(Timestamp(-5));

type Offsets = PartitionResults<Option<Offset>>;

#[derive(Deserialize)]
pub(super) struct ListRequest {
    /// Whether to look up offsets and sizes, which takes longer than the names.
    statistics: bool,
}

#[derive(Deserialize)]
pub(super) struct DescribeRequest {
    name: String,
}

pub(super) async fn list(session: &Caller<'_>, request: ListRequest) -> ApiResult {
    let client = session.admin().client().clone();
    let metadata = client.metadata(None, false).await?;

    let (mut starts, mut ends, mut sizes, mut failure) = Default::default();
    if request.statistics {
        (starts, ends, (sizes, failure)) = tokio::join!(
            list_offsets(&client, &metadata.topics, OffsetSpec::Earliest, false),
            list_offsets(&client, &metadata.topics, OffsetSpec::Latest, false),
            replica_sizes(&client, &metadata.brokers, None),
        );
    }

    let row = |topic: &TopicMetadata| {
        let start = sum(&starts, topic);
        let end = sum(&ends, topic);
        // If a broker did not report its sizes, the sum would be too low.
        let size =
            if failure.is_none() { sizes.get(&Str::from(topic.name.as_str())) } else { None };
        json!({
            "name": topic.name,
            "internal": topic.internal,
            "partitions": topic.partitions.len(),
            "replicas": topic.partitions.first().map_or(0, |it| it.replicas.len()),
            "offline": topic.partitions.iter().filter(|it| it.leader.is_none()).count(),
            "underReplicated": topic.partitions.iter().filter(|it| it.isr.len() < it.replicas.len()).count(),
            "records": start.zip(end).map(|(start, end)| end.saturating_sub(start)),
            "end": end,
            "bytes": size.map(|replicas| replicas.values().sum::<u64>()),
        })
    };

    let topics = Vec::from_iter(metadata.topics.iter().map(row));
    let errors = Vec::from_iter(failure.or_else(|| first_failure(&ends)));
    Ok(json!({"atMs": now_ms(), "topics": topics, "errors": errors}))
}

/// The sum of a topic's offsets, if all are known.
fn sum(offsets: &Offsets, topic: &TopicMetadata) -> Option<u64> {
    let mut partitions = offsets.get(&topic.name)?.values();
    partitions.try_fold(0_u64, |sum, offset| sum.checked_add((*offset.as_ref().ok()?)?.0))
}

pub(super) fn offset_of(offsets: &Offsets, topic: &str, index: PartitionIndex) -> Option<u64> {
    Some((*offsets.get(topic)?.get(&index)?.as_ref().ok()?)?.0)
}

fn first_failure(offsets: &Offsets) -> Option<Failure> {
    let mut results = offsets.values().flat_map(BTreeMap::values);
    results.find_map(|result| result.as_ref().err()).map(|error| Failure::from(&**error))
}

pub(super) async fn describe(session: &Caller<'_>, request: DescribeRequest) -> ApiResult {
    let admin = session.admin();
    let client = admin.client();
    let topic = require_topic(&admin, &request.name).await?;
    let brokers = client.metadata(Some(&[]), false).await?.brokers;

    let topics = std::slice::from_ref(&topic);
    let selected = BTreeMap::from([(
        topic.name.as_str(),
        topic.partitions.iter().map(|it| it.index).collect(),
    )]);
    let (copied, starts, ends, (mut sizes, _)) = tokio::join!(
        list_offsets(client, topics, LATEST_TIERED, false),
        list_offsets(client, topics, OffsetSpec::Earliest, false),
        list_offsets(client, topics, OffsetSpec::Latest, false),
        // Sizes need a permission on the cluster, which a topic's users often lack. The page shows them as unknown.
        replica_sizes(client, &brokers, Some(selected)),
    );
    let sizes = sizes.remove(&Str::from(topic.name.as_str())).unwrap_or_default();

    let ids = |ids: &[NodeId]| Vec::from_iter(ids.iter().map(|id| id.0));
    let partitions = topic.partitions.iter().map(|it| {
        let replica_sizes =
            it.replicas.iter().filter_map(|id| sizes.get(&(it.index.to_wire(), *id)).copied());
        json!({
            "partition": it.index.0,
            "leader": it.leader.map(|id| id.0),
            "replicas": ids(&it.replicas),
            "isr": ids(&it.isr),
            "start": offset_of(&starts, &topic.name, it.index),
            "end": offset_of(&ends, &topic.name, it.index),
            "bytes": replica_sizes.reduce(u64::saturating_add),
        })
    });

    Ok(json!({
        "atMs": now_ms(),
        "id": topic.id.to_string(),
        "internal": topic.internal,
        "tiered": topic.partitions.iter().any(|it| offset_of(&copied, &topic.name, it.index).is_some()),
        "partitions": Vec::from_iter(partitions),
        "errors": Vec::from_iter(first_failure(&ends)),
    }))
}
