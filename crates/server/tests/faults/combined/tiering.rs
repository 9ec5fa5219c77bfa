//! Checks that tiering keeps up, and that a new cluster gets the tiered records from the store.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::run_with_timeout;
use ottla_types::Offset;
use serde_json::Value;

use super::broker_client::{Assignment, BrokerClient};
use super::checker::{Isolation, PartitionId, PartitionRead};
use super::context::Context;
use super::feature::Feature;
use super::operator::COMMAND_TIMEOUT;
use super::violation::ViolationKind;
use super::workload::{self, admin, consumer};
use super::{imports, recovery, replicas};

/// With `local.retention.bytes=1`, a closed segment stays only while the active one is empty.
const MAX_LOCAL_SEGMENTS: usize = 2;

/// The offset below which each partition's records are only in the store.
pub(super) type LocalStarts = BTreeMap<PartitionId, Offset>;

/// Succeeds if the leaders of all tiered topics have deleted their old segments. `rejected` is the topic that the store
/// rejects, while the operator keeps working.
pub(super) async fn ensure_caught_up(
    context: &Context,
    rejected: Option<&str>,
) -> Result<LocalStarts> {
    for topic in context.plan.topics.iter().filter(|topic| topic.toggles_tiering) {
        admin::set_tiering_enabled(context, topic.name, true).await?;
    }
    if context.plan.has(Feature::TieringChanges) {
        for topic in context.plan.topics.iter().filter(|topic| topic.is_tiered) {
            admin::set_tiering_mode(context, topic.name, admin::TIERING_MODES[0]).await?;
        }
    }

    let mut starts = LocalStarts::new();

    for Assignment { partition, leader, .. } in
        BrokerClient::new(context, context.members()[0]).assignments().await?
    {
        let topic = context.plan.topic(partition.topic).context("unknown topic")?;
        let may_lag = rejected.is_some_and(|name| name == topic.name || topic.toggles_tiering);
        if !topic.is_tiered || may_lag {
            continue;
        }

        let leader = leader.with_context(|| format!("{partition} has no leader"))?;
        let directory = replicas::find_partition_directory(partition, &context.log_dirs[&leader])?;
        let segments = ottla_testkit::matching_files(&directory, ".log")?;
        ensure!(
            segments.len() <= MAX_LOCAL_SEGMENTS,
            "{directory:?} still has {} segments",
            segments.len()
        );

        starts.insert(partition, replicas::first_base_offset(&segments)?);
    }
    Ok(starts)
}

/// Runs `ottla tier check --json`.
pub(super) fn run_check(
    context: &Context,
    command: &mut Command,
    allowed_orphans: &BTreeSet<String>,
) -> Result<()> {
    let output = run_with_timeout(command, "", COMMAND_TIMEOUT)?;
    let report: Value =
        serde_json::from_str(&output.stdout).with_context(|| output.stderr.clone())?;

    let problems = report["problems"].as_array().with_context(|| report.to_string())?;
    ensure!(
        output.code == Some(0) || !problems.is_empty(),
        "ottla tier check failed: {}",
        output.stderr
    );

    for problem in problems {
        // A read-only topic notices late that its source has deleted objects.
        let is_imported =
            problem["partition"].as_str().is_some_and(|it| it.starts_with(imports::TOPIC));
        if is_imported && problem["kind"] == "missing" && context.plan.topics[0].is_trimmed {
            continue;
        }

        let is_allowed =
            problem["detail"].as_str().is_some_and(|key| allowed_orphans.contains(key));
        ensure!(is_allowed && problem["kind"] == "orphan", "ottla tier check reports {problem}");
    }
    Ok(())
}

/// Reads the restored partitions as if they were the lost ones.
pub(super) async fn verify_restored(context: &Context, lost: &LocalStarts) -> Result<()> {
    let restored = recovery::agreed_assignments(context).await?;

    for (partition, local_start) in lost {
        let found = restored.iter().find(|it| it.partition.has_same_name(*partition));
        let found = found.with_context(|| format!("{partition} was not restored"))?;
        let client = &mut BrokerClient::new(context, found.leader.context("no leader")?);
        context.checker().set_successor(*partition, found.partition);

        for isolation in workload::isolation_levels(context) {
            let mut read =
                consumer::read_to_end(context, client, found.partition, isolation).await?;

            let own_start = context.checker().committed_start(found.partition);
            if let Some(start) = own_start {
                let mut own = read.clone();
                own.records.retain(|(offset, _)| *offset >= start);
                // The checker does not count the restored bytes towards `retention.bytes`.
                own.log_start = Offset::ZERO;
                context.ok_or_record_violation(context.checker().check_read(&own));

                read.records.retain(|(offset, _)| *offset < start);
                read.log_start = read.log_start.min(*local_start);
            }

            // The topic ids and the leader epochs are new.
            read.partition = *partition;
            read.epochs.clear();
            check_restored_read(context, read, *local_start);
        }
    }
    Ok(())
}

fn check_restored_read(context: &Context, mut read: PartitionRead, local_start: Offset) {
    let detail = format!(
        "{} was tiered up to {local_start}, but is restored up to {}",
        read.partition, read.range.end
    );
    context.require(read.range.end >= local_start, ViolationKind::LostRecord.with_detail(detail));

    // Until a partition's first copy after a rollback or an unclean election, the store continues with the discarded records.
    let has_unclean_elections =
        context.plan.topic(read.partition.topic).is_some_and(|topic| topic.may_lose_records);
    if has_unclean_elections || context.plan.has(Feature::ClusterRestore) {
        read.records.retain(|(offset, _)| *offset < local_start);
    }

    // A restore aborts the transactions whose markers were not copied, with markers at the offsets of lost records.
    let records_end = read.records.last().map_or(read.range.start, |(offset, _)| offset.next());
    read.range.end = match read.isolation {
        Isolation::ReadUncommitted => read.range.end.min(records_end.max(local_start)),
        Isolation::ReadCommitted => read.range.start,
    };

    context.ok_or_record_violation(context.checker().check_read(&read));
    context.add_to_counter("records_restored", read.records.len());
}
