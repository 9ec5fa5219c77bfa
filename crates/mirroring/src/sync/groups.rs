//! Reads the source's group offsets and high watermarks.

use std::collections::BTreeMap;

use ottla_client::{Admin, ClientError, ClusterMetadata, GroupListing, OffsetSpec, TopicMetadata};
use ottla_mirror::{GroupOffsets, OffsetSnapshot, PartitionName};
use ottla_types::{ErrorCode, Offset};

use super::{Clusters, concurrently};
use crate::context::{Error, error_text};

/// With `requires_stable`, it waits for the offsets of open transactions.
pub(super) async fn read_offsets(
    clusters: &Clusters,
    snapshot: &mut OffsetSnapshot,
    requires_stable: bool,
) -> Result<(), Error> {
    let mut groups = clusters.source.list_groups().await?;
    groups.retain(|group| clusters.config.matches_group(&group.id));

    let results = concurrently(groups, |group| {
        let source = clusters.source.clone();
        Box::pin(async move { (read_group(&source, &group, requires_stable).await, group) })
    });

    for (result, group) in results.await {
        let groups =
            if is_share_group(&group) { &mut snapshot.share_groups } else { &mut snapshot.groups };
        match result {
            Ok(offsets) => drop(groups.insert(group.id, offsets)),
            Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => {}
            Err(error) => drop(snapshot.failures.insert(group.id, error_text(&error))),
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
