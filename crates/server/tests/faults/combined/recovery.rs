//! Checks that a cluster recovers without intervention once the faults have stopped. Each function is one attempt,
//! which the run retries until it succeeds or the recovery timeout expires; its error reports what is still missing.

use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use ottla_client::{Election, TopicPartition};
use ottla_protocol::MetadataResponse;
use ottla_testkit::Random;
use ottla_types::{NodeId, Offset};

use super::broker_client::{Assignment, BrokerClient, assignments, error_code};
use super::checker::{Isolation, PartitionId};
use super::context::Context;
use super::feature::Feature;
use super::plan::{AUXILIARY_TOPICS, TOPICS};
use super::workload::{self, admin, consumer, groups, share, transactions, writer};

/// A phase may end between the deletion and the creation of a topic, or with its deletion still in flight.
pub(super) async fn create_missing_topics(context: &Context) -> Result<()> {
    let existing = BrokerClient::new(context, context.members()[0]).assignments().await?;

    for topic in &context.plan.topics {
        if !existing.iter().any(|it| it.partition.topic == topic.name) {
            admin::create_topic(context, topic).await?;
        }
    }
    Ok(())
}

/// Succeeds if all topics exist, every partition accepts a write with `acks=all`, and all replicas are in sync.
pub(super) async fn ensure_writable(context: &Arc<Context>, random: &mut Random) -> Result<()> {
    create_missing_topics(context).await?;

    let all = agreed_assignments(context).await?;
    context.set_initial_topic_ids(&all);
    write_to_all(context, &all, random).await?;

    if context.plan.has(Feature::Transactions) {
        transactions::commit_with_each_id(context, random)
            .await
            .context("committing a transaction")?;
    }
    if context.plan.has(Feature::ConsumerGroups) {
        groups::ensure_joinable(context, random).await.context("joining a group")?;
    }
    // Check the ISR again, because only after a write does a full ISR show that the followers are caught up.
    agreed_assignments(context).await.map(drop)
}

pub(super) async fn write_to_all(
    context: &Context,
    all: &[Assignment],
    random: &mut Random,
) -> Result<()> {
    for broker in context.members() {
        let led = Vec::from_iter(
            all.iter().filter(|it| it.leader == Some(broker)).map(|it| it.partition),
        );
        let client = &mut BrokerClient::new(context, broker);
        let failed = writer::write(context, client, &led, writer::Acks::All, random).await?;
        if let Some((partition, code)) = failed.first() {
            bail!(
                "broker {broker} rejects writes to {} partitions, including {partition} with error {}",
                failed.len(),
                code.name()
            );
        }
    }
    Ok(())
}

/// Counts the log directory moves in progress. Fails if the count is not below `limit` or a directory is offline.
pub(super) async fn count_moves(context: &Context, limit: usize) -> Result<usize> {
    let mut moves = Vec::new();
    for broker in context.members() {
        for log_dir in context.admin().describe_log_dirs(broker).await? {
            ensure!(log_dir.error.is_none(), "log directory {} is offline", log_dir.path);
            let futures = log_dir.replicas.iter().filter(|replica| replica.is_future);
            moves.extend(
                futures.map(|it| format!("{}-{} to {}", it.topic, it.partition, log_dir.path)),
            );
        }
    }
    ensure!(moves.len() < limit, "log directory moves are stalled: {moves:?}");
    Ok(moves.len())
}

/// Reads all partitions to their ends and checks them. Returns their assignments.
pub(super) async fn verify_all(context: &Context) -> Result<Vec<Assignment>> {
    let all = agreed_assignments(context).await?;
    let mut clients =
        Vec::from_iter(context.brokers.keys().map(|it| BrokerClient::new(context, *it)));
    for isolation in workload::isolation_levels(context) {
        let mut reads = Vec::new();
        for Assignment { partition, leader, .. } in &all {
            let client =
                clients.iter_mut().find(|it| Some(it.node) == *leader).context("no leader")?;
            reads.push(consumer::read_to_end(context, client, *partition, isolation).await?);
        }
        let compacted =
            context.ok_or_record_violation(context.checker().check_all_partitions(&reads));
        if isolation == Isolation::ReadUncommitted {
            context.set_counter("records_compacted", compacted.unwrap_or_default());
            let trimmed = reads.iter().map(|read| usize::try_from(read.log_start.0).unwrap());
            context.set_counter("offsets_trimmed", trimmed.sum());

            for (Assignment { leader, .. }, read) in all.iter().zip(&reads) {
                let client =
                    clients.iter_mut().find(|it| Some(it.node) == *leader).context("no leader")?;
                consumer::check_lookups(context, client, read).await?;
            }
        }
    }
    Ok(all)
}

/// Makes the replica at this position the leader of each partition, so that [`verify_all`] reads its log.
pub(super) async fn elect_replica(
    context: &Context,
    original: &[Assignment],
    position: usize,
) -> Result<()> {
    let mut targets = Vec::new();
    let mut leaders = Vec::new();

    for Assignment { partition, replicas, .. } in original {
        let mut rotated = replicas.clone();
        rotated.rotate_left(position % replicas.len());

        leaders.push((*partition, Some(rotated[0])));
        targets.push((TopicPartition::new(partition.topic, partition.index), Some(rotated)));
    }

    let admin = context.admin();
    admin.alter_reassignments(&targets, true).await?;
    admin.elect_leaders(Election::Preferred, None).await?;

    for broker in context.members() {
        for Assignment { partition, leader, .. } in all_assignments(context, broker).await? {
            let is_stale = leaders.iter().any(|it| it.0 == partition && it.1 != leader);
            ensure!(!is_stale, "{partition} still has leader {leader:?}");
        }
    }
    Ok(())
}

/// Includes the auxiliary topics.
pub(super) async fn all_assignments(context: &Context, broker: NodeId) -> Result<Vec<Assignment>> {
    let metadata = BrokerClient::new(context, broker).metadata().await?;
    ensure_in_sync(&metadata)?;

    Ok(assignments(&metadata, &[&TOPICS[..], &AUXILIARY_TOPICS].concat()))
}

/// Succeeds if every partition with committed records can be fetched from its leader, even if under-replicated.
pub(super) async fn ensure_readable(context: &Context) -> Result<()> {
    for broker in context.members() {
        let client = &mut BrokerClient::new(context, broker);
        for Assignment { partition, leader, .. } in client.assignments().await? {
            if context.checker().committed_end(partition) == Offset::ZERO {
                continue;
            }
            if leader.with_context(|| format!("{partition} has no leader"))? == broker {
                let position = [(partition, client.log_start(partition).await?)];
                let response = client.fetch(&position, Isolation::ReadUncommitted, 1).await?;
                let code = error_code(response[0].error_code);
                ensure!(
                    code.is_none(),
                    "fetching {partition} from broker {broker}: {}",
                    code.name()
                );
            }
        }
    }
    Ok(())
}

/// Succeeds if the share group has received every committed record that is still in the log.
pub(super) async fn ensure_delivered(context: &Context) -> Result<()> {
    for broker in context.members() {
        let client = &mut BrokerClient::new(context, broker);
        for Assignment { partition, leader, .. } in client.assignments().await? {
            if partition.topic == share::TOPIC && leader.context("no leader")? == broker {
                let log_start = client.log_start(partition).await?;
                context.checker().check_delivered(partition, log_start)?;
            }
        }
    }
    Ok(())
}

/// The workload's partitions, provided that all brokers agree on them and report every partition as fully replicated.
pub(super) async fn agreed_assignments(context: &Context) -> Result<Vec<Assignment>> {
    let mut agreed: Option<Vec<Assignment>> = None;
    for broker in context.members() {
        let metadata = BrokerClient::new(context, broker).metadata().await;
        let metadata = metadata.with_context(|| format!("metadata of broker {broker}"))?;
        ensure!(metadata.brokers.len() == context.members().len(), "a broker is fenced");
        ensure_in_sync(&metadata)?;
        let reported = assignments(&metadata, &TOPICS);
        let ids = |all: &[Assignment]| -> Vec<PartitionId> {
            all.iter().map(|it| it.partition).collect()
        };
        ensure!(
            ids(agreed.get_or_insert_with(|| reported.clone())) == ids(&reported),
            "brokers report different partitions"
        );
        let has_topic = |name: &&str| reported.iter().any(|it| it.partition.topic == *name);
        ensure!(TOPICS.iter().all(has_topic), "a topic is missing");
    }

    let agreed = agreed.context("no brokers")?;
    for Assignment { partition, replicas, .. } in &agreed {
        let factor =
            context.plan.topic(partition.topic).context("unknown topic")?.replication_factor;
        ensure!(
            replicas.len() == usize::from(factor),
            "{partition} is on {replicas:?}, not on {factor} brokers"
        );
    }
    Ok(agreed)
}

fn ensure_in_sync(metadata: &MetadataResponse) -> Result<()> {
    for topic in &metadata.topics {
        for partition in &topic.partitions {
            let is_in_sync = partition.isr_nodes.len() == partition.replica_nodes.len();
            ensure!(
                0 <= partition.leader_id && is_in_sync && partition.offline_replicas.is_empty(),
                "{}-{} has leader {}, replicas {:?}, ISR {:?}, offline replicas {:?}",
                topic.name.as_deref().unwrap_or_default(),
                partition.partition_index,
                partition.leader_id,
                partition.replica_nodes,
                partition.isr_nodes,
                partition.offline_replicas
            );
        }
    }
    Ok(())
}
