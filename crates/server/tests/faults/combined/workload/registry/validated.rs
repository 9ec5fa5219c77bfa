//! Producers of a topic with payload validation. They use the newest schema id, which its leader may not know yet.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use ottla_client::{NewTopic, Producer, ProducerOptions, Receipt};
use ottla_record::{BatchBuilder, Compression, NewRecord};
use ottla_testkit::Random;
use ottla_types::{ErrorCode, PartitionIndex};

use crate::combined::broker_client::{BrokerClient, assignments};
use crate::combined::context::{Context, RETRY_TIMEOUT, now};
use crate::combined::violation::ViolationKind::{FatalProduceError, PhantomRecord};
use crate::combined::workload::admin::create_unless_exists;
use crate::combined::workload::pacing_interval;
use crate::combined::workload::writer::Acks;

pub(crate) const TOPIC: &str = "validated";
pub(crate) const SUBJECT: &str = "validated-value";

const UNKNOWN_ID: u32 = 1_000_000;

pub(crate) async fn create_topic(context: &Context) -> Result<()> {
    let configs = [
        ("confluent.value.schema.validation", "true"),
        ("ottla.schema.validation.level", "payload"),
        ("retention.ms", "-1"),
    ];
    let topic = NewTopic {
        name: TOPIC.to_owned(),
        partitions: Some(1),
        replication_factor: Some(context.plan.brokers.min(3).try_into()?),
        configs: configs.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
        ..NewTopic::default()
    };
    create_unless_exists(context, topic).await
}

pub(super) async fn produce_valid(context: Arc<Context>, mut random: Random) {
    let mut producer = new_producer(context.clone());
    let mut pace = pacing_interval(700);

    loop {
        pace.tick().await;

        for _ in 0..=random.below(3) {
            let index = context.checker().validated.sent_count();
            let value = encode(newest_id(&context), index);
            context.checker().validated.register(value.clone());

            let record =
                NewRecord { timestamp: now(), key: None, value: Some(&value), headers: &[] };
            let _ = producer.push(TOPIC, Some(PartitionIndex(0)), &record, index as u64).await;
        }
    }
}

fn new_producer(context: Arc<Context>) -> Producer {
    let mut options = ProducerOptions::default();
    options.delivery_timeout = RETRY_TIMEOUT;
    options.create_topics = false;
    // Each record is a batch, so that several requests are in flight.
    options.batch_bytes = 1;

    Producer::with_receipts(context.client(), options, move |receipt: &Receipt| {
        if let Err(error) = &receipt.result {
            let violation = FatalProduceError.with_detail(format!("a valid record: {error}"));
            context.require(error.code() != Some(ErrorCode::InvalidRecord), violation);
        }

        let Ok(Some(base)) = receipt.result else { return };
        for (delta, tag) in (0..).zip(&receipt.tags) {
            context.checker().validated.acknowledge((*tag).try_into().unwrap(), base.plus(delta));
        }
        context.add_to_counter("records_validated", receipt.tags.len());
    })
}

pub(super) async fn produce_invalid(context: Arc<Context>, mut random: Random) {
    let mut pace = pacing_interval(1500);

    loop {
        pace.tick().await;
        let _ = send_invalid_record(&context, &mut random).await;
    }
}

async fn send_invalid_record(context: &Context, random: &mut Random) -> Result<()> {
    let mut client = BrokerClient::new(context, *random.choose(&context.members()));
    let assignment = assignments(&client.metadata().await?, &[TOPIC]).pop().context("no topic")?;
    let mut leader = BrokerClient::new(context, assignment.leader.context("no leader")?);

    let valid = encode(newest_id(context), 1000);
    let values = [encode(UNKNOWN_ID, 0), valid.slice(..valid.len() - 1), valid.slice(5..)];
    let value = random.choose(&values);

    let mut batch = BatchBuilder::new(Compression::None);
    batch.push_pair(now(), None, Some(value));
    let result = leader.produce(Acks::All, &[(assignment.partition, batch.build()?)]).await?[0];

    let violation = PhantomRecord.with_detail(format!("validation has accepted {value:?}"));
    context.require(result.is_err(), violation);
    context.add_to_counter("invalid_records", (result == Err(ErrorCode::InvalidRecord)).into());
    Ok(())
}

fn newest_id(context: &Context) -> u32 {
    let newest = context.checker().registry.registered().find(|it| it.subject == SUBJECT);
    newest.expect("the subject is registered before clients start").id.try_into().unwrap()
}

/// The magic byte, the schema id, and an Avro record with one long.
fn encode(id: u32, number: usize) -> Bytes {
    let mut bytes = vec![0];
    bytes.extend(id.to_be_bytes());

    let mut zigzag = number * 2;
    while zigzag >= 0x80 {
        bytes.push(u8::try_from(zigzag & 0x7f).unwrap() | 0x80);
        zigzag >>= 7;
    }
    bytes.push(u8::try_from(zigzag).unwrap());
    bytes.into()
}
