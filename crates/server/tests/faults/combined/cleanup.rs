//! Checks that retention, compaction and the deletion of remote segments still make progress after the faults.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use ottla_client::ResourceType;

use super::broker_client::Assignment;
use super::context::Context;
use super::plan::TopicPlan;
use super::replicas;
use super::violation::ViolationKind::SpaceNotFreed;
use super::workload::admin::set_configs;

const RETENTION_MS: i64 = 1000;

/// Lets all records of the trimmed topics expire, and makes all closed segments of the compacted ones cleanable.
pub(super) async fn request(context: &Context) -> Result<()> {
    let retention = RETENTION_MS.to_string();

    for topic in &context.plan.topics {
        let mut configs =
            vec![("min.cleanable.dirty.ratio", "0"), ("cleanup.policy", topic.cleanup_policy())];
        if topic.is_trimmed {
            context.checker().policy_mut(topic.name).allow_retention_ms(RETENTION_MS);
            configs.push(("retention.ms", &retention));
        }

        set_configs(context, ResourceType::Topic, topic.name, &configs).await?;
    }
    Ok(())
}

pub(super) fn ensure_replicas_cleaned(context: &Context, assignments: &[Assignment]) -> Result<()> {
    for Assignment { partition, replicas, .. } in assignments {
        let topic = context.plan.topic(partition.topic).context("unknown topic")?;
        if !topic.is_trimmed && !topic.is_compacted {
            continue;
        }

        for broker in replicas {
            let directory =
                replicas::find_partition_directory(*partition, &context.log_dirs[broker])?;
            let mut segments = ottla_testkit::matching_files(&directory, ".log")?;
            let active = segments.pop();

            // A preallocated segment has zeros.
            if topic.is_trimmed {
                let is_empty = std::fs::read(active.context("no segment")?)?
                    .iter()
                    .take(100)
                    .all(|byte| *byte == 0);
                ensure!(
                    is_empty && segments.is_empty(),
                    SpaceNotFreed.with_detail(format!("{directory:?} has expired records"))
                );
            }

            let mut keys = BTreeSet::new();
            for (offset, record) in
                replicas::load_segments(*partition, &directory, segments)?.read.records
            {
                let detail =
                    format!("{directory:?} has an older record with the key of offset {offset}");
                ensure!(keys.insert(record.key), SpaceNotFreed.with_detail(detail));
            }
        }
    }
    Ok(())
}

/// Fails if one of the keys belongs to a segment of a trimmed or deleted topic.
pub(super) fn ensure_store_cleaned(
    context: &Context,
    assignments: &[Assignment],
    keys: &BTreeSet<String>,
) -> Result<()> {
    // Segments that an election has discarded stay for a day.
    let may_stay = |topic: &TopicPlan| !topic.is_trimmed || topic.may_lose_records;

    let mut directories = Vec::new();
    for Assignment { partition, .. } in assignments {
        if context.plan.topic(partition.topic).is_some_and(may_stay) {
            directories.push(format!("/{}-{}/", partition.topic, partition.topic_id));
        }
    }

    for key in keys.iter().filter(|key| key.ends_with(".log")) {
        let is_expected = directories.iter().any(|directory| key.contains(directory));
        ensure!(is_expected, SpaceNotFreed.with_detail(format!("the store still has {key}")));
    }
    Ok(())
}
