//! A consume-transform-produce loop that feeds itself. Each partition is a counter: a group member reads the value n, and
//! writes n + 1 in the transaction that commits its offset.
//!
//! If a record commits without its offset, or a zombie is not fenced, a value appears twice. If an offset commits
//! without its record, the counter stops.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use ottla_client::{
    ClientError, ConsumedRecord, Consumer, ConsumerOptions, GroupConsumer, GroupProtocol, NewTopic,
    OffsetSpec, Producer, ProducerOptions,
};
use ottla_record::NewRecord;
use ottla_testkit::Random;
use ottla_types::{ErrorCode, Offset, PartitionIndex};
use tokio::task::JoinSet;

use super::admin::create_unless_exists;
use super::groups::{POLL_TIMEOUT, group_options};
use super::pacing_interval;
use super::transactions::TRANSACTION_TIMEOUT;
use crate::combined::context::{Context, RETRY_TIMEOUT, now};
use crate::combined::violation::ViolationKind::{DuplicateRecord, LostRecord};

pub(crate) const TOPIC: &str = "counters";
const GROUP: &str = "incrementers";
const PARTITIONS: [PartitionIndex; 2] = [PartitionIndex(0), PartitionIndex(1)];
const MEMBERS: usize = 2;

/// A new instance of a member uses one of this many transactional ids, so often only the group can fence the old one.
const IDS_PER_MEMBER: u64 = 3;

const GROUP_FENCING_ERRORS: [ErrorCode; 3] =
    [ErrorCode::FencedInstanceId, ErrorCode::IllegalGeneration, ErrorCode::UnknownMemberId];

/// One instance of the application.
struct Processor {
    member: GroupConsumer,
    producer: Producer,
    /// The successors of the values that were read since the last transaction.
    next_values: Vec<(PartitionIndex, u64)>,
}

impl Processor {
    fn new(
        context: &Context,
        protocol: GroupProtocol,
        instance_id: Option<String>,
        transactional_id: String,
    ) -> Self {
        let mut group = group_options(protocol);
        group.instance_id = instance_id;
        let topics = vec![TOPIC.to_owned()];

        let mut options = ProducerOptions::default();
        options.transactional_id = Some(transactional_id);
        options.transaction_timeout = TRANSACTION_TIMEOUT;
        options.delivery_timeout = RETRY_TIMEOUT;

        Self {
            member: GroupConsumer::new(context.client(), GROUP, topics, consumer_options(), group),
            producer: Producer::new(context.client(), options),
            next_values: Vec::new(),
        }
    }

    /// Polls until there are records.
    async fn read(&mut self) -> Result<()> {
        let started = Instant::now();

        while self.next_values.is_empty() {
            ensure!(started.elapsed() < 2 * TRANSACTION_TIMEOUT, "no counter has a new value");

            for record in self.member.poll(POLL_TIMEOUT).await? {
                self.next_values.push((record.partition, parse_value(&record)? + 1));
            }
        }
        Ok(())
    }

    async fn write(&mut self) -> Result<()> {
        for (partition, value) in &self.next_values {
            push_value(&mut self.producer, *partition, *value).await?;
        }

        Ok(self.producer.send_offsets(&self.member.position()).await?)
    }

    async fn commit(&mut self, context: &Context) -> Result<()> {
        self.producer.commit().await?;
        context.log_operation(format!("committed the counter values {:?}", self.next_values));

        for (partition, value) in self.next_values.drain(..) {
            let mut checker = context.checker();
            let confirmed = checker.counter_values.entry(partition).or_default();
            *confirmed = value.max(*confirmed);
        }
        Ok(())
    }

    async fn abort(&mut self) -> Result<()> {
        self.producer.abort().await?;

        self.next_values.clear();
        self.member.rewind_to_committed();
        Ok(())
    }

    /// Runs a few transactions, and stops after a read. The previous instance resumes after the first one.
    async fn process(
        &mut self,
        context: &Context,
        mut zombie: Option<Self>,
        random: &mut Random,
    ) -> Result<()> {
        let mut pace = pacing_interval(400);

        for _ in 0..3 + random.below(15) {
            pace.tick().await;
            self.read().await?;

            if self.write().await.is_err() || random.once_in(5) {
                self.abort().await?;
            } else {
                self.commit(context).await?;
            }

            if let Some(zombie) = zombie.take() {
                zombie.resume(context).await;
            }
        }
        self.read().await
    }

    async fn resume(mut self, context: &Context) {
        let result = match self.write().await {
            Ok(()) => self.commit(context).await,
            failed => failed,
        };
        let Err(error) = result else { return };
        context.log_operation(format!("a zombie failed: {error:#}"));

        let code = error.downcast_ref::<ClientError>().and_then(ClientError::code);
        if code.is_some_and(|code| GROUP_FENCING_ERRORS.contains(&code)) {
            context.add_to_counter("zombies_fenced", 1);
        }
        let _ = self.abort().await;
    }
}

fn consumer_options() -> ConsumerOptions {
    let mut options = ConsumerOptions::default();
    options.reset = Some(OffsetSpec::Earliest);
    options.read_committed = true;
    options
}

fn parse_value(record: &ConsumedRecord) -> Result<u64> {
    Ok(str::from_utf8(record.value.as_ref().context("a counter has no value")?)?.parse()?)
}

async fn push_value(producer: &mut Producer, partition: PartitionIndex, value: u64) -> Result<()> {
    let value = value.to_string();
    let record =
        NewRecord { timestamp: now(), key: None, value: Some(value.as_bytes()), headers: &[] };

    Ok(producer.push(TOPIC, Some(partition), &record, 0).await?)
}

pub(crate) async fn create_topic(context: &Context) -> Result<()> {
    let topic = NewTopic {
        name: TOPIC.to_owned(),
        partitions: Some(PARTITIONS.len().try_into()?),
        replication_factor: Some(context.plan.brokers.min(3).try_into()?),
        configs: vec![("retention.ms".to_owned(), "-1".to_owned())],
        ..NewTopic::default()
    };
    create_unless_exists(context, topic).await
}

/// Must not be repeated.
pub(crate) async fn write_zeros(context: &Context) -> Result<()> {
    let mut producer = Producer::new(context.client(), ProducerOptions::default());
    for partition in PARTITIONS {
        push_value(&mut producer, partition, 0).await?;
    }

    producer.close().await;
    Ok(())
}

pub(super) fn spawn(context: &Arc<Context>, tasks: &mut JoinSet<()>, random: &mut Random) {
    let classic = *random.choose(&[GroupProtocol::Eager, GroupProtocol::Cooperative]);

    for number in 0..MEMBERS {
        let protocol = *random.choose(&[classic, GroupProtocol::Consumer]);
        tasks.spawn(run(context.clone(), number, protocol, Random::new(random.next_u64())));
    }
}

async fn run(context: Arc<Context>, number: usize, protocol: GroupProtocol, mut random: Random) {
    let instance_id = random.once_in(2).then(|| format!("instance-{number}"));
    let mut zombie = None;
    let mut pace = pacing_interval(1000);

    loop {
        pace.tick().await;

        let id = format!("incrementer-{number}-{}", random.below(IDS_PER_MEMBER));
        context.log_operation(format!(
            "starting {id} with {protocol:?} and instance id {instance_id:?}"
        ));
        let mut processor = Processor::new(&context, protocol, instance_id.clone(), id);

        match processor.process(&context, zombie.take(), &mut random).await {
            Ok(()) if random.once_in(2) => zombie = Some(processor),
            _ => drop(processor.member.leave().await),
        }
    }
}

/// Succeeds once a new member has incremented every counter.
pub(crate) async fn increment_all(context: &Context) -> Result<()> {
    let mut processor =
        Processor::new(context, GroupProtocol::Consumer, None, "incrementer".to_owned());
    let mut stalled = PARTITIONS.to_vec();
    let mut pace = pacing_interval(400);
    let started = Instant::now();

    while !stalled.is_empty() {
        ensure!(
            started.elapsed() < 2 * TRANSACTION_TIMEOUT,
            "the counters {stalled:?} are stalled"
        );
        pace.tick().await;

        processor.read().await?;
        stalled.retain(|partition| processor.next_values.iter().all(|it| it.0 != *partition));

        processor.write().await?;
        processor.commit(context).await?;
    }
    Ok(processor.member.leave().await?)
}

/// Succeeds if each partition has every value once, up to the last confirmed one.
pub(crate) async fn verify(context: &Context) -> Result<()> {
    let mut consumer = Consumer::new(context.client(), consumer_options());
    for partition in PARTITIONS {
        consumer.assign(TOPIC, partition, Offset::ZERO);
    }

    let confirmed = context.checker().counter_values.clone();
    let mut counts = BTreeMap::new();
    let started = Instant::now();

    while confirmed.iter().any(|(partition, value)| counts.get(partition) <= Some(value)) {
        let detail =
            format!("{TOPIC} has {counts:?} records, but the values {confirmed:?} are committed");
        ensure!(started.elapsed() < RETRY_TIMEOUT, LostRecord.with_detail(detail));

        for record in consumer.poll(POLL_TIMEOUT).await? {
            let expected = counts.entry(record.partition).or_default();
            let value = parse_value(&record)?;

            let kind = if value < *expected { DuplicateRecord } else { LostRecord };
            let detail = format!(
                "offset {} of {TOPIC}-{} has the value {value}, not {expected}",
                record.offset, record.partition
            );
            context.require(value == *expected, kind.with_detail(detail));

            *expected += 1;
        }
    }
    Ok(())
}
