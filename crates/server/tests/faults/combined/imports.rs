//! A read-only topic that imports the remote segments of the first topic, as a standby cluster would.

use anyhow::{Context as _, Result, ensure};
use ottla_client::NewTopic;

use super::broker_client::{Assignment, BrokerClient, assignments};
use super::checker::Isolation;
use super::context::Context;
use super::store::PREFIX;
use super::tiering::LocalStarts;
use super::workload::{self, admin, consumer};

pub(super) const TOPIC: &str = "imported";

pub(super) async fn create_topic(context: &Context) -> Result<()> {
    let source = &context.plan.topics[0];
    let directory = format!("{PREFIX}/{}-{}", source.name, context.stable_topic_id(source.name));

    let topic = NewTopic {
        name: TOPIC.to_owned(),
        partitions: Some(source.partitions.min(2)),
        replication_factor: Some(source.replication_factor),
        configs: vec![
            ("remote.storage.enable".to_owned(), "true".to_owned()),
            ("ottla.tier.source".to_owned(), directory),
        ],
        ..NewTopic::default()
    };
    admin::create_unless_exists(context, topic).await
}

/// Succeeds if the topic has all remote records of its source, and no others.
pub(super) async fn verify(context: &Context, local_starts: &LocalStarts) -> Result<()> {
    let metadata = BrokerClient::new(context, context.members()[0]).metadata().await?;
    let sources = assignments(&metadata, &[context.plan.topics[0].name]);

    let imported = assignments(&metadata, &[TOPIC]);
    ensure!(!imported.is_empty(), "topic {TOPIC} is missing");

    let connect = |assignment: &Assignment| {
        assignment.leader.map(|leader| BrokerClient::new(context, leader)).context("no leader")
    };

    for (imported, source) in imported.iter().zip(&sources) {
        let log_start = connect(source)?.log_start(source.partition).await?;
        let remote = log_start..local_starts[&source.partition];

        // Without objects, an import needs the backup of another cluster.
        if remote.is_empty() {
            continue;
        }

        let client = &mut connect(imported)?;
        for isolation in workload::isolation_levels(context) {
            let mut read =
                consumer::read_to_end(context, client, imported.partition, isolation).await?;

            // The leader epochs are those of the importing partition.
            read.partition = source.partition;
            read.epochs.clear();
            context.ok_or_record_violation(context.checker().check_read(&read));

            let is_complete = read.range.start <= remote.start && remote.end <= read.range.end;
            ensure!(
                is_complete || isolation == Isolation::ReadCommitted,
                "{} has the offsets {:?}, but the store has {remote:?}",
                imported.partition,
                read.range
            );
            context.add_to_counter("records_imported", read.records.len());
        }
    }
    Ok(())
}
