//! The dead letter topic of the share group.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use ottla_client::{ConsumedRecord, Consumer, ConsumerOptions, NewTopic, ResourceType};
use ottla_types::{Offset, PartitionIndex};

use super::admin::{create_unless_exists, set_configs};
use super::groups::POLL_TIMEOUT;
use super::share;
use crate::combined::context::{Context, REQUEST_TIMEOUT};
use crate::combined::violation::ViolationKind::LostRecord;

pub(crate) const UPGRADE: &str = "cluster features --upgrade share.version=2";
const TOPIC: &str = "dlq.orders";

pub(crate) async fn configure(context: &Context) -> Result<()> {
    let topic = NewTopic {
        name: TOPIC.to_owned(),
        partitions: Some(1),
        replication_factor: Some(context.plan.brokers.min(3).try_into()?),
        configs: vec![
            ("errors.deadletterqueue.group.enable".to_owned(), "true".to_owned()),
            ("retention.ms".to_owned(), "-1".to_owned()),
        ],
        ..NewTopic::default()
    };
    create_unless_exists(context, topic).await?;

    let configs = [
        ("errors.deadletterqueue.topic.name", TOPIC),
        ("errors.deadletterqueue.copy.record.enable", "true"),
    ];
    set_configs(context, ResourceType::Group, share::GROUP, &configs).await
}

/// Succeeds if the topic has a record for each confirmed rejection.
pub(crate) async fn verify(context: &Context) -> Result<()> {
    let mut consumer = Consumer::new(context.client(), ConsumerOptions::default());
    consumer.assign(TOPIC, PartitionIndex(0), Offset::ZERO);

    let mut missing = context.checker().rejections.clone();
    let started = Instant::now();

    while !missing.is_empty() {
        ensure!(
            started.elapsed() < REQUEST_TIMEOUT,
            LostRecord.with_detail(format!("{TOPIC} lacks the rejected records {missing:?}"))
        );

        for record in consumer.poll(POLL_TIMEOUT).await? {
            let partition = PartitionIndex(header(&record, "__dlq.errors.partition")?.parse()?);
            let offset = Offset(header(&record, "__dlq.errors.offset")?.parse()?);

            missing.remove(&(partition, offset));
            context.add_to_counter("dead_letters", 1);
        }
    }
    Ok(())
}

fn header<'a>(record: &'a ConsumedRecord, name: &str) -> Result<&'a str> {
    let found = record.headers.iter().find(|(key, _)| key == name);
    let value = found
        .and_then(|(_, value)| value.as_ref())
        .with_context(|| format!("{name} is missing"))?;

    Ok(str::from_utf8(value)?)
}
