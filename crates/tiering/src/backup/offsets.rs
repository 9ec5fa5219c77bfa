//! Looks up the log start offsets and group offsets of the whole cluster, as a client with the broker's credentials.

use std::collections::BTreeMap;

use ottla_client::{Admin, ClientError, GroupListing, OffsetSpec};
use ottla_metadata::ClusterImage;
use ottla_tier::{Backup, GroupBackup};
use ottla_types::{ErrorCode, Offset};

use super::{Error, connect};
use crate::context::Context;

const TIMEOUTS_MAX: u32 = 3;
const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// Updates the offsets in `backup` as far as possible, and returns an error unless all were.
pub(super) async fn collect(
    context: &Context,
    image: &ClusterImage,
    backup: &mut Backup,
) -> Result<(), Error> {
    let admin = Admin::new(connect(context, image)?);
    let log_starts = collect_log_starts(&admin, image, backup).await;
    collect_groups(&admin, context, backup).await.and(log_starts)
}

async fn collect_log_starts(
    admin: &Admin,
    image: &ClusterImage,
    backup: &mut Backup,
) -> Result<(), Error> {
    let mut failures = Failures::default();
    for (name, saved) in
        rotated(backup.topics.iter_mut().filter(|(_, it)| !it.directories.is_empty()).collect())
    {
        // The start of an offline partition does not move.
        let partitions = image.topic(name).into_iter().flat_map(|topic| topic.partitions.iter());
        let online: Vec<_> = partitions
            .filter(|(_, state)| state.leader.is_some())
            .map(|(index, _)| *index)
            .collect();

        let listed = admin.list_offsets(name, &online, OffsetSpec::Earliest).await;
        for (index, found) in
            listed.or_else(|error| failures.add(error).map(|()| BTreeMap::new()))?
        {
            match found.map(|it| it.offset) {
                // An unclean election can move the start back.
                Ok(Some(Offset::ZERO)) => _ = saved.log_starts.remove(&index.0),
                Ok(start) => saved.log_starts.extend(start.map(|it| (index.0, it.0))),
                Err(error) => failures.add(error.into())?,
            }
        }
    }
    failures.into_result()
}

/// The failures of single lookups, which must not keep the others from being saved.
#[derive(Default)]
struct Failures {
    last: Option<ClientError>,
    timeouts: u32,
}

impl Failures {
    /// Fails once the remaining lookups would probably time out too.
    fn add(&mut self, error: ClientError) -> Result<(), ClientError> {
        self.timeouts += u32::from(matches!(error, ClientError::TimedOut { .. }));
        if self.timeouts >= TIMEOUTS_MAX {
            return Err(error);
        }
        self.last = Some(error);
        Ok(())
    }

    fn into_result(self) -> Result<(), Error> {
        self.last.map_or(Ok(()), |error| Err(error.into()))
    }
}

/// Starts at a random item, so that lasting timeouts do not always exclude the same ones.
fn rotated<T>(mut items: Vec<T>) -> Vec<T> {
    let start = usize::from_be_bytes(ottla_sys::random_bytes()) % items.len().max(1);
    items.rotate_left(start);
    items
}

async fn collect_groups(
    admin: &Admin,
    context: &Context,
    backup: &mut Backup,
) -> Result<(), Error> {
    let coordinators = || {
        let topic = context.node.image.load().topic(OFFSETS_TOPIC).cloned()?;
        Some(topic.partitions.values().map(|it| (it.leader, it.leader_epoch)).collect::<Vec<_>>())
    };
    let Some(before) = coordinators() else { return Ok(()) };

    // Without this permission, ListGroups would omit groups instead of failing.
    let is_denied = admin
        .describe_quorum()
        .await
        .is_err_and(|error| error.code() == Some(ErrorCode::ClusterAuthorizationFailed));
    if is_denied {
        return Err(
            "allow the brokers' principal to describe the cluster, all topics and all groups"
                .into(),
        );
    }

    let listed = admin.list_groups().await?;

    // The list may lack the groups of a coordinator that was offline or has moved. Only a complete one shows deletions.
    let is_complete =
        before.iter().all(|(leader, _)| leader.is_some()) && coordinators() == Some(before);
    if is_complete {
        let ids: std::collections::BTreeSet<_> = listed.iter().map(|group| &group.id).collect();
        backup.groups.retain(|id, _| ids.contains(id));
    }

    let mut failures = Failures::default();
    for group in rotated(listed) {
        match fetch_offsets(admin, &group).await {
            Ok(saved) if saved.offsets.is_empty() => _ = backup.groups.remove(&group.id),
            Ok(saved) => _ = backup.groups.insert(group.id, saved),
            Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => {}
            Err(error) => failures.add(error)?,
        }
    }
    failures.into_result()
}

async fn fetch_offsets(admin: &Admin, group: &GroupListing) -> Result<GroupBackup, ClientError> {
    let mut saved = GroupBackup::default();
    saved.is_share_group = group.kind.eq_ignore_ascii_case("share");
    let offsets: BTreeMap<_, _> = match saved.is_share_group {
        true => admin
            .share_group_offsets(&group.id)
            .await?
            .into_iter()
            .map(|(key, it)| (key, it.start))
            .collect(),
        false => admin
            .group_offsets(&group.id)
            .await?
            .into_iter()
            .map(|(key, it)| (key, it.offset))
            .collect(),
    };
    for ((topic, index), offset) in offsets {
        saved.offsets.entry(topic).or_default().insert(index.0, offset.0);
    }
    Ok(saved)
}
