//! Reads the source's group offsets and high watermarks.

use std::collections::BTreeMap;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use ottla_client::{Admin, ClientError, ClusterMetadata, GroupListing, OffsetSpec, TopicMetadata};
use ottla_mirror::{GroupOffsets, OffsetSnapshot, PartitionName};
use ottla_types::{BoxFuture, ErrorCode, Offset};

use super::{CONCURRENCY, Clusters, concurrently};
use crate::context::{Error, error_text};

/// The memory that the offsets of one snapshot may take.
const SNAPSHOT_BYTES_MAX: usize = 256 << 20;
/// What an entry takes beside its strings.
const ENTRY_BYTES: usize = 100;

/// Keeps the offsets of the topics that `is_selected` accepts. For the groups that `requires_stable` accepts, it waits
/// for the offsets of open transactions.
pub(super) async fn read_offsets(
    clusters: &Clusters,
    snapshot: &mut OffsetSnapshot,
    is_selected: &(dyn Fn(&str) -> bool + Sync),
    requires_stable: &(dyn Fn(&str) -> bool + Sync),
) -> Result<(), Error> {
    let mut groups = clusters.source.list_groups().await?;
    groups.retain(|group| clusters.config.matches_group(&group.id));

    let read = |group: GroupListing| -> BoxFuture<'static, _> {
        let source = clusters.source.clone();
        let requires_stable = requires_stable(&group.id);
        Box::pin(async move { (read_group(&source, &group, requires_stable).await, group) })
    };
    let mut pending = groups.into_iter();
    let mut running = FuturesUnordered::from_iter(pending.by_ref().take(CONCURRENCY).map(read));

    let mut bytes = 0;
    while let Some((result, group)) = running.next().await {
        running.extend(pending.next().map(read));
        bytes += ENTRY_BYTES + group.id.len();

        let groups =
            if is_share_group(&group) { &mut snapshot.share_groups } else { &mut snapshot.groups };
        match result {
            Ok(mut offsets) => {
                offsets.retain(|(topic, _), _| is_selected(topic));
                for ((topic, _), (_, metadata)) in &offsets {
                    bytes += ENTRY_BYTES + topic.len() + metadata.len();
                }
                groups.insert(group.id, offsets);
            }
            Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => {}
            Err(error) => drop(snapshot.failures.insert(group.id, error_text(&error))),
        }

        if bytes > SNAPSHOT_BYTES_MAX {
            return Err("the group offsets exceed 256 MiB; select fewer groups with --group".into());
        }
    }
    Ok(())
}

fn is_share_group(group: &GroupListing) -> bool {
    group.kind.eq_ignore_ascii_case("share")
}

async fn read_group(
    source: &Admin,
    group: &GroupListing,
    requires_stable: bool,
) -> Result<GroupOffsets, ClientError> {
    if is_share_group(group) {
        let offsets = source.share_group_offsets(&group.id).await?;
        return Ok(offsets
            .into_iter()
            .map(|(name, it)| (name, (it.start, String::new())))
            .collect());
    }

    let offsets = match requires_stable {
        true => source.stable_group_offsets(&group.id).await?,
        false => source.group_offsets(&group.id).await?,
    };
    Ok(offsets.into_iter().map(|(name, it)| (name, (it.offset, it.metadata))).collect())
}

/// The list of groups silently lacks those whose coordinator is offline.
pub(super) fn check_coordinators(metadata: &ClusterMetadata) -> Result<(), Error> {
    let partitions =
        metadata.topic("__consumer_offsets").into_iter().flat_map(|topic| &topic.partitions);

    match partitions.into_iter().find(|it| it.leader.is_none()) {
        Some(offline) => {
            Err(format!("the source's __consumer_offsets-{} has no leader", offline.index).into())
        }
        None => Ok(()),
    }
}

/// The high watermark of each partition, or why it is unknown.
pub(super) async fn read_ends(
    source: &Admin,
    topics: Vec<TopicMetadata>,
) -> BTreeMap<PartitionName, Result<Offset, String>> {
    let results = concurrently(topics, |topic| {
        let source = source.clone();
        Box::pin(async move {
            let online = Vec::from_iter(
                topic.partitions.iter().filter(|it| it.leader.is_some()).map(|it| it.index),
            );
            let listed = source.list_offsets(&topic.name, &online, OffsetSpec::Latest).await;

            let end = |index| match listed.as_ref().map(|all| all.get(&index)) {
                Ok(Some(Ok(found))) => {
                    found.offset.ok_or_else(|| "the response has no offset".to_owned())
                }
                Ok(Some(Err(error))) => Err(error_text(error)),
                Ok(None) => Err("it has no leader".to_owned()),
                Err(error) => Err(error_text(error)),
            };
            Vec::from_iter(
                topic.partitions.iter().map(|it| ((topic.name.clone(), it.index), end(it.index))),
            )
        })
    });
    results.await.into_iter().flatten().collect()
}
