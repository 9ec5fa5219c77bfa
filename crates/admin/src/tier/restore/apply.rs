//! Carries out a restore. Each step can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ottla_cli_support::pluralize;
use ottla_client::{
    Admin, AlterOp, ClientError, ConfigAlteration, ConfigResource, NewTopic, OffsetSpec,
    ResourceType, TopicMetadata,
};
use ottla_codec::Str;
use ottla_config::TopicTieringConfig;
use ottla_protocol::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use ottla_tier::GroupBackup;
use ottla_types::{ErrorCode, Offset, PartitionIndex};

use super::RestoreAction;
use super::plan::{Plan, TopicPlan, Unfinished};
use crate::tier::offsets::Offsets;
use crate::{Exit, Failure, Reporter, Task};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The controller accepts 10,000 partitions, or ACLs, in one request.
const PARTITIONS_PER_REQUEST: u32 = 5000;
const ACLS_PER_REQUEST: usize = 1000;

pub(super) async fn run(
    admin: &Admin,
    plan: &Plan,
    reporter: &dyn Reporter,
) -> Result<Exit, Failure> {
    // First, so that no topic exists without its ACLs.
    for acls in plan.acls.chunks(ACLS_PER_REQUEST) {
        for result in admin.create_acls(acls).await? {
            result.map_err(ClientError::from)?;
        }
    }

    create_topics(admin, plan, false).await?;
    if let Some(schemas) = &plan.schemas {
        schemas.apply(admin).await?;
    }

    let (topics, imported_ends) = wait_for_imports(admin, plan, reporter).await?;
    for topic in plan.topics.iter().filter(|it| it.is_imported()) {
        move_log_starts(admin, topic, &imported_ends).await?;
    }

    let starts = Offsets::look_up(admin, &topics, OffsetSpec::Earliest).await;
    let ends = Offsets::look_up(admin, &topics, OffsetSpec::Latest).await;
    let restored = || plan.topics.iter().filter(|it| it.action == RestoreAction::Restore);

    let mut exit = Exit::Ok;
    for topic in restored().filter(|topic| topic.unfinished.is_some()) {
        if let Some(index) = find_late_start(topic, &starts) {
            reporter.warn(&format!("{}-{index} starts later than the bucket does; to get the earlier records, delete the topic and restore it again", topic.new.name));
            exit = Exit::PartialFailure;
        }
    }

    restore_groups(admin, plan, &starts, &ends, reporter).await?;
    make_writable(admin, restored()).await?;
    Ok(exit)
}

/// The first imported partition whose log starts later here than in the source.
fn find_late_start(topic: &TopicPlan, starts: &Offsets) -> Option<PartitionIndex> {
    topic.imports.keys().copied().find(|index| {
        let start = starts.get(&topic.new.name, *index).ok().flatten();
        start.is_some_and(|start| start > topic.offsets(*index).start)
    })
}

/// Moves the log start offsets to the source's. On a read-only topic, DeleteRecords also moves the end if necessary.
async fn move_log_starts(admin: &Admin, topic: &TopicPlan, ends: &Offsets) -> Result<(), Failure> {
    let name = &topic.new.name;
    let mut starts = BTreeMap::new();
    for index in topic.partitions() {
        let source = topic.offsets(index);
        let end = ends.get(name, index).ok().flatten().unwrap_or_default();
        let start = match (
            topic.action == RestoreAction::Restore && source.end < end,
            topic.imports.contains_key(&index),
        ) {
            (false, _) => source.start,
            // The source has deleted whatever this topic had imported.
            (true, false) => end,
            (true, true) => {
                let text = format!(
                    "{name}-{index} ends at offset {end}, but its segments in the bucket at {}",
                    source.end
                );
                let hint = "If the other cluster is still running, stop it or use --read-only. If it has lost records in an unclean election, delete this topic and repeat the command.";
                return Err(Failure::new(Exit::Conflict, text).with_hint(hint));
            }
        };
        starts.extend((start > Offset::ZERO).then_some((index, Some(start))));
    }

    if starts.is_empty() {
        return Ok(());
    }
    let results = admin.delete_records(name, &starts).await?;
    Ok(results.into_values().try_for_each(|it| it.map(drop)).map_err(ClientError::from)?)
}

/// Gives a read-only topic the source's current partitions and configs.
async fn update_topic(
    admin: &Admin,
    new: &NewTopic,
    old: &Unfinished,
    validate_only: bool,
) -> Result<(), ClientError> {
    if let Some(count) = new.partitions.filter(|count| old.partitions < *count) {
        admin.create_partitions(&new.name, count, validate_only).await?;
    }

    let set = new.configs.iter().filter(|(name, value)| old.configs.get(name) != Some(value));
    let set = set.map(|(name, value)| ConfigAlteration {
        name: name.clone(),
        op: AlterOp::Set,
        value: Some(value.clone()),
    });

    let removed = old.configs.keys().filter(|name| {
        let is_in_source = new.configs.iter().any(|(new_name, _)| new_name == *name);
        !is_in_source && !name.ends_with(".throttled.replicas")
    });
    let removed = removed.map(|name| ConfigAlteration {
        name: name.clone(),
        op: AlterOp::Delete,
        value: None,
    });

    let changes: Vec<_> =
        set.chain(removed).filter(|it| it.name != TopicTieringConfig::SOURCE).collect();
    if changes.is_empty() {
        return Ok(());
    }
    admin
        .alter_configs(
            &ConfigResource::new(ResourceType::Topic, &new.name),
            &changes,
            validate_only,
        )
        .await
}

/// Creates the planned topics, in batches, and updates those that an earlier command has left read-only.
pub(super) async fn create_topics(
    admin: &Admin,
    plan: &Plan,
    validate_only: bool,
) -> Result<(), Failure> {
    let mut batches = Vec::<Vec<NewTopic>>::new();
    let mut partitions_in_batch = 0;
    for topic in plan.topics.iter().filter(|it| it.action != RestoreAction::Skip) {
        if let Some(old) = &topic.unfinished {
            update_topic(admin, &topic.new, old, validate_only).await?;
            continue;
        }

        let count = topic.new.partitions.unwrap_or_default();
        match batches.last_mut() {
            Some(batch) if partitions_in_batch + count <= PARTITIONS_PER_REQUEST => {
                batch.push(topic.new.clone());
                partitions_in_batch += count;
            }
            _ => {
                batches.push(vec![topic.new.clone()]);
                partitions_in_batch = count;
            }
        }
    }

    for batch in batches {
        let results = admin.create_topics(&batch, validate_only).await?;
        let Some(error) = results.into_iter().find_map(Result::err) else { continue };

        let is_about_replicas = error.code == ErrorCode::InvalidReplicationFactor;
        let failure = Failure::from(ClientError::from(error));
        return Err(if is_about_replicas {
            failure.with_hint("Start more brokers, or use --replication-factor.")
        } else {
            failure
        });
    }
    Ok(())
}

/// Waits until the in-sync replicas have all imported offsets. Returns the topics, and their end offsets.
async fn wait_for_imports(
    admin: &Admin,
    plan: &Plan,
    reporter: &dyn Reporter,
) -> Result<(Vec<TopicMetadata>, Offsets), Failure> {
    let planned = || plan.topics.iter().filter(|it| it.action != RestoreAction::Skip);
    let partitions = || planned().flat_map(|topic| topic.partitions().map(move |it| (topic, it)));
    let total = partitions().count();
    let progress = reporter.start(Task::Import, total as u64);

    let timeout = admin.client().options().api_timeout.max(Duration::from_secs(60));
    let mut fewest_pending = total;
    let mut last_progress = Instant::now();
    loop {
        let mut topics = admin.client().metadata(None, false).await?.topics;
        topics.retain(|topic| {
            plan.topics.binary_search_by_key(&&topic.name, |it| &it.new.name).is_ok()
        });
        let ends = Offsets::look_up(admin, &topics, OffsetSpec::Latest).await;

        let pending: Vec<_> = partitions()
            .filter(|&(topic, index)| !is_import_complete(topic, index, &ends))
            .collect();
        progress.set((total - pending.len()) as u64);

        let Some((topic, index)) = pending.first() else {
            progress.finish();
            return Ok((topics, ends));
        };

        if pending.len() < fewest_pending {
            fewest_pending = pending.len();
            last_progress = Instant::now();
        }
        if last_progress.elapsed() > timeout {
            let text = format!(
                "timed out waiting for the import of {}, such as {}-{index}",
                pluralize(pending.len(), "partition"),
                topic.new.name
            );
            let hint = "The brokers keep trying, and log the cause. They need the same bucket and key pairs as the file, and the permission to list and read. Repeat the command to continue.";
            return Err(Failure::new(Exit::Connection, text).with_hint(hint));
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn is_import_complete(topic: &TopicPlan, index: PartitionIndex, ends: &Offsets) -> bool {
    let expected = topic.imports.get(&index).map_or(Offset::ZERO, |import| import.end.offset());
    let end = ends.get(&topic.new.name, index).ok().flatten();
    end.is_some_and(|end| end >= expected)
}

async fn restore_groups(
    admin: &Admin,
    plan: &Plan,
    starts: &Offsets,
    ends: &Offsets,
    reporter: &dyn Reporter,
) -> Result<(), Failure> {
    let skipped_topics = plan
        .topics
        .iter()
        .filter(|it| it.action == RestoreAction::Skip)
        .map(|it| it.new.name.as_str())
        .collect();

    let mut lowered: usize = 0;
    for (id, group) in &plan.groups {
        let result = restore_group(admin, id, group, &skipped_topics, starts, ends).await;
        let is_lowered = result.map_err(|failure| {
            failure.with_hint(format!("Stop the members of group {id}, and repeat the command."))
        })?;
        if is_lowered {
            lowered += 1;
        }
    }

    if lowered > 0 {
        reporter.warn(&format!(
            "{} had read records that are lost, and will continue at the end of the restored ones",
            pluralize(lowered, "group")
        ));
    }
    Ok(())
}

/// Commits the offsets that the group does not have in this cluster, and returns whether one was beyond the end.
async fn restore_group(
    admin: &Admin,
    id: &str,
    group: &GroupBackup,
    skipped: &BTreeSet<&str>,
    starts: &Offsets,
    ends: &Offsets,
) -> Result<bool, Failure> {
    let current = fetch_committed_partitions(admin, id, group).await?;

    let mut offsets = BTreeMap::new();
    let mut is_lowered = false;
    for (topic, partitions) in &group.offsets {
        for (index, offset) in partitions {
            let index = PartitionIndex(*index);
            let offset = Offset(*offset);

            // An offset of the source means nothing in a topic that has other records.
            let is_never_written = || ends.get(topic, index) == Ok(Some(Offset::ZERO));
            let is_unrelated = skipped.contains(topic.as_str()) && !is_never_written();
            if is_unrelated || current.contains(&(topic.clone(), index)) {
                continue;
            }

            let look_up = |offsets: &Offsets| {
                offsets
                    .get(topic, index)
                    .map(Option::unwrap_or_default)
                    .map_err(|text| Failure::new(Exit::Failed, text))
            };
            let start = look_up(starts)?;
            let end = look_up(ends)?;
            is_lowered |= offset > end;
            offsets.insert((topic.clone(), index), offset.min(end).max(start));
        }
    }

    if offsets.is_empty() {
        return Ok(is_lowered);
    }

    if group.is_share_group {
        admin.alter_share_group_offsets(id, &offsets).await?;
    } else {
        admin.alter_group_offsets(id, &offsets).await?;
    }
    Ok(is_lowered)
}

/// The partitions for which the group has an offset in this cluster.
async fn fetch_committed_partitions(
    admin: &Admin,
    id: &str,
    group: &GroupBackup,
) -> Result<BTreeSet<(String, PartitionIndex)>, ClientError> {
    let partitions = if group.is_share_group {
        admin.share_group_offsets(id).await.map(|offsets| offsets.into_keys().collect())
    } else {
        admin.group_offsets(id).await.map(|offsets| offsets.into_keys().collect())
    };

    match partitions {
        Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => Ok(BTreeSet::new()),
        result => result,
    }
}

/// Returns once every broker knows it, because a producer does not retry the rejection of a read-only topic.
async fn make_writable<'a>(
    admin: &Admin,
    topics: impl Iterator<Item = &'a TopicPlan>,
) -> Result<(), Failure> {
    let change = [ConfigAlteration {
        name: TopicTieringConfig::SOURCE.to_owned(),
        op: AlterOp::Delete,
        value: None,
    }];
    let names: Vec<_> = topics.map(|topic| topic.new.name.as_str()).collect();
    for name in &names {
        admin
            .alter_configs(&ConfigResource::new(ResourceType::Topic, *name), &change, false)
            .await?;
    }

    // A broker applies the changes in order, so it has all of them once it has the last.
    if let Some(last) = names.last() {
        wait_until_writable(admin, last).await?;
    }
    Ok(())
}

/// Polls each reachable broker until it describes no source for `topic`. Stops, without an error, after the API timeout.
async fn wait_until_writable(admin: &Admin, topic: &str) -> Result<(), Failure> {
    let configuration_keys = Some(vec![Str::from(TopicTieringConfig::SOURCE)]);
    let resource = DescribeConfigsResource {
        resource_type: ResourceType::Topic.code(),
        resource_name: Str::from(topic),
        configuration_keys,
    };
    let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };

    let started = Instant::now();
    for broker in admin.client().metadata(Some(&[]), false).await?.brokers {
        // A broker that is down or stuck has the change before it leads a partition again.
        while started.elapsed() < admin.client().options().api_timeout
            && let Ok(connection) = admin.client().connect_to_broker(broker.id).await
            && let Ok(response) = connection.send(&request).await
            && response.results.iter().any(|result| !result.configs.is_empty())
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}
