//! Consumer, share and streams groups.

mod describe;
mod in_flight;
mod log_offsets;
mod offsets;
mod report;
mod reset;

use ottla_client::Admin;

pub use self::describe::describe_group;
pub use self::in_flight::{RecordAction, ShareRecord};
pub use self::offsets::GroupOffsets;
pub use self::report::{GroupReport, InFlightRow, MemberRow, OffsetRow, StreamThread};
pub use self::reset::{OffsetChange, OffsetReset, ResetPlan, ResetPosition, ResetReport};
use crate::suggest::with_suggestion;
use crate::{Exit, Failure};

/// Deletes all offsets that a group has for `topic`, and returns their number. Fails if there are none.
pub async fn delete_topic_offsets(
    admin: &Admin,
    group: &str,
    topic: &str,
) -> Result<usize, Failure> {
    let offsets = GroupOffsets::read(admin, group).await?;
    let topic_keys = offsets.offsets.keys().filter(|(name, _)| name == topic);
    let indexes: Vec<_> = topic_keys.map(|(_, index)| *index).collect();
    if indexes.is_empty() {
        let message = format!("group {group} has no offsets for topic {topic}");
        let topics = offsets.offsets.keys().map(|(name, _)| name.as_str());
        return Err(with_suggestion(topic, topics, Failure::new(Exit::NotFound, message)));
    }

    offsets.delete(admin, group, topic, &indexes).await?;
    Ok(indexes.len())
}

/// If `failure` is that the group does not exist, names its disabled group type or suggests a similar group.
pub async fn add_group_hint(admin: &Admin, id: &str, failure: Failure) -> Failure {
    if failure.exit != Exit::NotFound {
        return failure;
    }
    let groups = admin.list_groups().await.unwrap_or_default();
    let is_feature_gated = |kind: &str| ["share", "streams"].contains(&kind);
    if let Some(kind) =
        groups.iter().find(|it| it.id == id && is_feature_gated(&it.kind)).map(|it| &it.kind)
        && !matches!(admin.describe_share_group(id).await, Ok(Some(_)))
        && !matches!(admin.describe_streams_group(id).await, Ok(Some(_)))
    {
        return Failure::new(
            Exit::NotFound,
            format!("{id} is a {kind} group, but that group type is disabled in this cluster"),
        )
        .with_hint(format!("Enable it with `kafka-features upgrade --feature {kind}.version=1`."));
    }
    with_suggestion(id, groups.iter().map(|group| group.id.as_str()), failure)
}
