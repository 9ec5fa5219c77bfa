//! Reuses a few group ids for groups of different types, which read any topic while their offsets are changed and deleted.
//! Most requests are rejected. Afterwards, each id must still be usable.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ottla_client::{
    Admin, ConsumerOptions, GroupConsumer, GroupProtocol, ShareConsumer, ShareOptions,
};
use ottla_testkit::Random;
use ottla_types::{ErrorCode, Offset, PartitionIndex};

use super::groups::{POLL_TIMEOUT, group_options};
use super::pacing_interval;
use crate::combined::context::{Context, RETRY_TIMEOUT};
use crate::combined::plan::TOPICS;
use crate::combined::violation::ViolationKind::LostUpdate;

pub(super) const CLIENTS: usize = 2;
const GROUPS: [&str; 3] = ["reused-1", "reused-2", "reused-3"];
const MEMBERSHIP_TIME: Duration = Duration::from_millis(1500);

#[derive(Clone, Copy, Debug)]
enum GroupAction {
    Consume(GroupProtocol),
    ConsumeShared,
    Delete,
    DeleteOffsets,
    DeleteShareOffsets,
    ResetShareOffsets,
}

const ACTIONS: [GroupAction; 9] = [
    GroupAction::Consume(GroupProtocol::Eager),
    GroupAction::Consume(GroupProtocol::Consumer),
    GroupAction::ConsumeShared,
    GroupAction::ConsumeShared,
    GroupAction::Delete,
    GroupAction::Delete,
    GroupAction::DeleteOffsets,
    GroupAction::DeleteShareOffsets,
    GroupAction::ResetShareOffsets,
];

pub(super) async fn run(context: Arc<Context>, mut random: Random) {
    let admin = context.admin();
    let mut pace = pacing_interval(300);

    loop {
        pace.tick().await;

        let action = *random.choose(&ACTIONS);
        let group = *random.choose(&GROUPS);
        let topic = *random.choose(&TOPICS);

        let result = perform(&admin, action, group, topic, &mut random).await;
        let result = result.map_err(|error| error.to_string());
        context.log_operation(format!("{action:?} of group {group} on {topic}: {result:?}"));
    }
}

async fn perform(
    admin: &Admin,
    action: GroupAction,
    group: &str,
    topic: &str,
    random: &mut Random,
) -> Result<()> {
    let client = admin.client().clone();
    let topics = vec![topic.to_owned()];
    let end = Instant::now() + MEMBERSHIP_TIME;

    match action {
        GroupAction::Consume(protocol) => {
            let mut options = group_options(protocol);
            options.pattern = random.once_in(3).then(|| TOPICS[2..].join("|"));

            let mut member =
                GroupConsumer::new(client, group, topics, ConsumerOptions::default(), options);
            while Instant::now() < end {
                member.poll(POLL_TIMEOUT).await?;
            }

            member.commit().await?;
            member.leave().await?;
        }
        GroupAction::ConsumeShared => {
            let mut member = ShareConsumer::new(client, group, topics, ShareOptions::default());
            while Instant::now() < end {
                member.poll(POLL_TIMEOUT).await?;
            }

            member.close().await?;
        }
        GroupAction::Delete => admin.delete_group(group).await?,
        GroupAction::DeleteOffsets => {
            admin.delete_group_offsets(group, topic, &[PartitionIndex(0)]).await?
        }
        GroupAction::DeleteShareOffsets => admin.delete_share_group_offsets(group, topic).await?,
        GroupAction::ResetShareOffsets => {
            let offsets = BTreeMap::from([((topic.to_owned(), PartitionIndex(0)), Offset::ZERO)]);
            admin.alter_share_group_offsets(group, &offsets).await?;
        }
    }
    Ok(())
}

/// Succeeds if each group can be deleted, and a new share group with its id gets a start offset for every topic.
pub(crate) async fn ensure_reusable(context: &Context) -> Result<()> {
    let admin = context.admin();

    for group in GROUPS {
        if let Err(error) = admin.delete_group(group).await {
            ensure!(error.code() == Some(ErrorCode::GroupIdNotFound), error);
        }

        let offsets = admin.group_offsets(group).await?;
        ensure!(
            offsets.is_empty(),
            LostUpdate.with_detail(format!("the deleted group {group} has {offsets:?}"))
        );
    }

    for group in GROUPS {
        await_share_offsets(&admin, group).await?;
        admin.delete_group(group).await?;
    }
    Ok(())
}

async fn await_share_offsets(admin: &Admin, group: &str) -> Result<()> {
    let mut missing = TOPICS.map(str::to_owned).to_vec();
    let mut member =
        ShareConsumer::new(admin.client().clone(), group, missing.clone(), ShareOptions::default());
    let started = Instant::now();

    while !missing.is_empty() {
        ensure!(
            started.elapsed() < RETRY_TIMEOUT,
            "share group {group} has no offsets of {missing:?}"
        );
        member.poll(POLL_TIMEOUT).await?;

        let offsets = admin.share_group_offsets(group).await?;
        missing.retain(|topic| !offsets.contains_key(&(topic.clone(), PartitionIndex(0))));
    }
    Ok(member.close().await?)
}

/// Fails if one of the groups has returned since [`ensure_reusable`].
pub(crate) async fn ensure_deleted(context: &Context) -> Result<()> {
    for group in context.admin().list_groups().await? {
        ensure!(
            !GROUPS.contains(&group.id.as_str()),
            LostUpdate.with_detail(format!("the deleted {group:?} exists"))
        );
    }
    Ok(())
}
