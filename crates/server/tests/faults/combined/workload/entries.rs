//! Creates and deletes entries in the metadata log and in `__consumer_offsets`. Each belongs to a group of its own, and
//! is created only once, so no later write hides its loss.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ottla_client::{Admin, AlterOp, ConfigAlteration, ConfigResource, ResourceType};
use ottla_testkit::Random;
use ottla_types::{Offset, PartitionIndex};

use super::pacing_interval;
use crate::combined::context::Context;
use crate::combined::plan::TOPICS;
use crate::combined::violation::ViolationKind::LostUpdate;

const CONFIG_KEY: &str = "consumer.session.timeout.ms";
const CONFIG_VALUE: &str = "12345";

/// A slower creation may have been retried, and its first attempt could then arrive after the deletion.
const MAX_CREATION_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Entry {
    GroupConfig(String),
    GroupOffset(String),
}

impl Entry {
    async fn write(&self, admin: &Admin, exists: bool) -> Result<()> {
        match self {
            Self::GroupConfig(group) => {
                let change = ConfigAlteration {
                    name: CONFIG_KEY.to_owned(),
                    op: if exists { AlterOp::Set } else { AlterOp::Delete },
                    value: exists.then(|| CONFIG_VALUE.to_owned()),
                };
                admin
                    .alter_configs(
                        &ConfigResource::new(ResourceType::Group, group),
                        &[change],
                        false,
                    )
                    .await?;
            }
            Self::GroupOffset(group) if exists => {
                let offsets =
                    BTreeMap::from([((TOPICS[0].to_owned(), PartitionIndex(0)), Offset::ZERO)]);
                admin.alter_group_offsets(group, &offsets).await?;
            }
            Self::GroupOffset(group) => admin.delete_group(group).await?,
        }
        Ok(())
    }

    async fn exists(&self, admin: &Admin) -> Result<bool> {
        match self {
            Self::GroupConfig(group) => {
                let resource = ConfigResource::new(ResourceType::Group, group);
                let configs = admin.describe_configs(&resource, Some(&[CONFIG_KEY]), false).await?;
                Ok(configs.iter().any(|config| config.value.as_deref() == Some(CONFIG_VALUE)))
            }
            Self::GroupOffset(group) => Ok(!admin.group_offsets(group).await?.is_empty()),
        }
    }
}

pub(super) async fn run(context: Arc<Context>, new_entry: fn(String) -> Entry, mut random: Random) {
    let admin = context.admin();
    let mut deletable = Vec::new();
    let mut pace = pacing_interval(600);

    loop {
        pace.tick().await;

        let exists = deletable.is_empty() || !random.once_in(3);
        let entry = if exists {
            new_entry(format!("entry-{:x}", random.next_u64()))
        } else {
            deletable.swap_remove(random.index(deletable.len()))
        };

        context.checker().entries.remove(&entry);
        let started = Instant::now();
        if entry.write(&admin, exists).await.is_err() {
            continue;
        }

        context.log_operation(format!("{entry:?} exists: {exists}"));
        context.checker().entries.insert(entry.clone(), exists);
        if exists && started.elapsed() < MAX_CREATION_TIME {
            deletable.push(entry);
        }
    }
}

/// Succeeds if all confirmed creations and deletions are in effect.
pub(crate) async fn verify(context: &Context) -> Result<()> {
    let admin = context.admin();
    let entries = context.checker().entries.clone();

    for (entry, exists) in entries {
        let change = if exists { "creation" } else { "deletion" };
        let violation = LostUpdate.with_detail(format!("the {change} of {entry:?} is lost"));
        let is_in_effect = entry.exists(&admin).await? == exists;

        // A broker's metadata may lag, but a coordinator must not respond before it has loaded its partition.
        match entry {
            Entry::GroupConfig(_) => ensure!(is_in_effect, violation),
            Entry::GroupOffset(_) => context.require(is_in_effect, violation),
        }
        context.add_to_counter("entries_verified", 1);
    }
    Ok(())
}
